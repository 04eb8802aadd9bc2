//! Graceful shutdown. The worker stops accepting work, asks running tasks to exit, and waits until
//! they have and until finished work is reported. Interrupted tasks run again on other machines.

use crate::{
    agent::Event, availability::WorkerStatus, cancel::Cancel, mailbox::Mailbox, run::Leases,
};
use std::time::Duration;

/// The maximum grace period when the machine is paused so that its owner can use it.
const PAUSE_GRACE: Duration = Duration::from_secs(30);
/// The maximum grace period when the worker shuts down, which is the longest that a job may
/// request.
const STOP_GRACE: Duration = Duration::from_secs(300);
/// The additional time allowed after the grace period for storing results and receiving
/// acknowledgements.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum time that running tasks get to exit, and whether they run at the lowest CPU priority
/// meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GracePeriod {
    limit: Duration,
    lowest_priority: bool,
}

impl GracePeriod {
    /// Returns the grace period for a worker that is paused, or that is shutting down while it has
    /// this status.
    pub(crate) const fn for_status(status: WorkerStatus) -> Self {
        match status {
            WorkerStatus::Paused { immediate: true, .. } => {
                Self { limit: Duration::ZERO, lowest_priority: false }
            }
            WorkerStatus::Paused { immediate: false, .. } => {
                Self { limit: PAUSE_GRACE, lowest_priority: true }
            }
            WorkerStatus::Working | WorkerStatus::Draining(_) => {
                Self { limit: STOP_GRACE, lowest_priority: false }
            }
        }
    }

    pub(crate) const fn is_zero(&self) -> bool {
        self.limit.is_zero()
    }

    /// Asks all tasks to exit. Returns when the worker can leave without losing work, when the
    /// timeout expires, or when `immediate` completes.
    pub(crate) async fn drain(
        self,
        mailbox: &Mailbox,
        leases: &Leases,
        drained: &Cancel,
        immediate: impl Future<Output = ()>,
    ) {
        mailbox.send(Event::ShuttingDown).await;
        leases.stop_all(self.limit, self.lowest_priority);
        tokio::select! {
            () = drained.wait() => {}
            () = immediate => tracing::info!("killing the remaining tasks immediately"),
            () = tokio::time::sleep(self.limit + REPORT_TIMEOUT) => tracing::warn!("some tasks did not exit within the grace period"),
        }
    }
}

/// Returns a future that completes at the first SIGTERM or Ctrl-C. A second signal ends the
/// process.
pub(crate) fn signals() -> std::io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut next = async move || {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    Ok(async move {
        next().await;
        tokio::spawn(async move {
            next().await;
            // Exiting is safe: everything acknowledged is on disk, and launchers exit with this
            // process.
            tracing::info!("received a second shutdown signal; exiting immediately");
            std::process::exit(0);
        });
    })
}
