//! Lets a local training job finish its current step and save its weights when it receives a stop
//! signal.

use crate::output;
use futures::future::select_all;
use matrixai_client::{Error, Result};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::signal::unix::{SignalKind, signal};

/// Signals within this time count as one, because `timeout` and shells signal both a process and
/// its group.
const SAME_REQUEST: Duration = Duration::from_secs(1);
/// The status that a shell reports for a process that Ctrl-C has killed.
const KILLED_STATUS: i32 = 130;

#[derive(Debug)]
pub(super) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Catches Ctrl-C, SIGTERM and the loss of the terminal from now on. A second request ends the
    /// process at once.
    pub(super) fn catch() -> Result<Self> {
        let hangup = (!ignores_hangup()).then(SignalKind::hangup);
        let signals = [SignalKind::interrupt(), SignalKind::terminate()]
            .into_iter()
            .chain(hangup)
            .map(signal);
        let mut signals = signals
            .collect::<std::io::Result<Vec<_>>>()
            .map_err(|error| Error::local("catch Ctrl-C", error))?;
        let requested = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&requested);
        tokio::spawn(async move {
            let mut first = None::<Instant>;
            while select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv())))
                .await
                .0
                .is_some()
            {
                match first {
                    None => {
                        first = Some(Instant::now());
                        flag.store(true, Ordering::Relaxed);
                        output::note(
                            "The training stops after this step. Press Ctrl-C again to quit \
                             without saving.",
                        );
                    }
                    Some(first) if first.elapsed() > SAME_REQUEST => {
                        std::process::exit(KILLED_STATUS)
                    }
                    Some(_) => {}
                }
            }
        });
        Ok(Self(requested))
    }

    pub(super) fn is_requested(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Whether the process runs under `nohup`. A handler would undo that and stop the training at
/// logout.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    // SIGHUP is signal 1. Where the mask is unknown, the signal keeps its disposition.
    mask.is_none_or(|mask| mask & 1 == 1)
}
