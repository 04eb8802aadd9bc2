//! Lets a local training job finish its current step and save its weights when it receives a stop
//! signal.

use crate::output;
use matrixai_client::{Error, Result};
use matrixai_platform::signals::{Hangup, StopSignals};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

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
        let mut signals = StopSignals::listen(Hangup::CatchUnlessIgnored)
            .map_err(|error| Error::local("catch Ctrl-C", error))?;
        let requested = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&requested);
        tokio::spawn(async move {
            let mut first = None::<Instant>;
            loop {
                signals.recv().await;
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
