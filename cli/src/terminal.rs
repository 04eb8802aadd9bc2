//! The observer through which the client library's notices and progress reach the terminal.

use crate::output;
use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use matrixai_client::{
    Client, Notice, Observer, Result, TransferDirection, TransferObserver, format::short_id,
};
use matrixai_transport::Dialer;
use std::sync::Arc;

/// The minimum size for showing a progress bar. Smaller transfers end before one could be read.
const BAR_BYTES_MIN: u64 = 32 << 20;

/// The smallest download of a model's file for which a progress bar is shown.
const MODEL_BAR_BYTES_MIN: u64 = 4 << 20;

/// An observer that prints notices to standard error and draws progress bars.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Terminal;

/// The progress bar of a transfer, which is cleared when it is dropped.
#[derive(Debug)]
struct TransferBar(ProgressBar);

/// Connects a client that reports to the terminal.
pub(crate) async fn connect(addresses: &[String], dialer: Dialer) -> Result<Client> {
    Client::builder(addresses).dialer(dialer).observer(Terminal).connect().await
}

/// Returns the terminal as a shared observer, for work that is done before a client exists.
pub(crate) fn observer() -> Arc<dyn Observer> {
    Arc::new(Terminal)
}

impl Observer for Terminal {
    fn notice(&self, notice: Notice) {
        match &notice {
            Notice::Outage { job, .. } => output::note(&format!(
                "{notice}, and this command keeps retrying. If you stop it, `matrixai job watch \
                 {}` follows the job again.",
                short_id(job)
            )),
            Notice::PathsNotSent(_) => output::note(&output::one_line(&notice.to_string())),
            Notice::TooFewSignatures(error) => output::note(&format!(
                "Run `matrixai proof make` again to collect more signatures. With the current \
                 ones, {error:#}."
            )),
            Notice::Replaying { .. } | Notice::Recomputing { .. } => {
                output::hint(&notice.to_string())
            }
            _ => output::note(&notice.to_string()),
        }
    }

    fn model_download(&self, file: &str, present: u64, bytes: u64) -> Box<dyn TransferObserver> {
        if bytes < MODEL_BAR_BYTES_MIN {
            return Box::new(TransferBar(ProgressBar::hidden()));
        }
        output::note(&format!("Fetching {file} ({})", HumanBytes(bytes)));
        let style = ProgressStyle::with_template("{wide_bar} {bytes}, {bytes_per_sec}, {eta} left");
        let bar = ProgressBar::new(bytes)
            .with_position(present)
            .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
            .with_finish(ProgressFinish::AndClear);
        Box::new(TransferBar(bar))
    }

    fn transfer(&self, direction: TransferDirection, bytes: u64) -> Box<dyn TransferObserver> {
        match direction {
            TransferDirection::Upload => labelled_bar("sending", bytes),
            TransferDirection::Download => labelled_bar("fetching", bytes),
        }
    }

    fn tokenization(&self, bytes: u64) -> Box<dyn TransferObserver> {
        labelled_bar("tokenizing", bytes)
    }
}

fn labelled_bar(label: &'static str, bytes: u64) -> Box<dyn TransferObserver> {
    if bytes < BAR_BYTES_MIN {
        return Box::new(TransferBar(ProgressBar::hidden()));
    }
    let style = ProgressStyle::with_template(
        "{msg} {wide_bar} {bytes}/{total_bytes}, {bytes_per_sec}, {eta}",
    );
    let bar = ProgressBar::new(bytes)
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        .with_message(label)
        .with_finish(ProgressFinish::AndClear);
    Box::new(TransferBar(bar))
}

impl TransferObserver for TransferBar {
    fn transferred(&self, bytes: u64) {
        self.0.inc(bytes);
    }

    /// Removes the bytes from the total, since counting them would inflate the rate.
    fn skipped(&self, bytes: u64) {
        self.0.dec_length(bytes);
    }
}
