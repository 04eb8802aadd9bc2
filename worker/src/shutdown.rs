//! Graceful shutdown. The worker stops accepting work, asks running tasks to exit, and waits until
//! they have and until finished work is reported. Interrupted tasks run again on other machines.

use crate::{
    agent::Event,
    availability::{Urgency, WorkerStatus, wait_for_status},
    cancel::Cancel,
    mailbox::Mailbox,
    run::RunnerEnv,
};
use matrixai_platform::{
    power::{self, PowerState},
    signals::{Hangup, StopSignals},
};
use std::time::Duration;
use tokio::sync::watch;

/// The maximum grace period when the machine is paused so that its owner can use it.
const PAUSE_GRACE: Duration = Duration::from_secs(30);
/// The maximum grace period when the worker shuts down, which is the longest that a job may
/// request.
const STOP_GRACE: Duration = Duration::from_secs(300);
/// The additional time allowed after the grace period for storing results and receiving
/// acknowledgements.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that running tasks get to exit. It depends on the urgency of the pause, if there is one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GracePeriod(Option<Urgency>);

impl GracePeriod {
    /// Begins the grace period of a worker that is paused, or that is shutting down while it has this
    /// status. Urgent pauses stop the computation here, before anything waits for the disk or the network.
    pub(crate) async fn begin(status: WorkerStatus, mailbox: &Mailbox, env: &RunnerEnv) -> Self {
        let period = Self(status.urgency());
        if period.0 >= Some(Urgency::Yielding) {
            period.stop_tasks(mailbox, env).await;
            env.compute.budget().halt();
            // The agent runs on this thread, and must cancel its tasks before the caller syncs a file.
            tokio::task::yield_now().await;
        }
        period
    }

    pub(crate) const fn is_zero(self) -> bool {
        self.limit().is_zero()
    }

    /// Asks all tasks to exit. Returns when the worker can leave without losing work, when the
    /// timeout expires, or when `status` becomes an immediate pause.
    pub(crate) async fn drain(
        self,
        (mailbox, env): (&Mailbox, &RunnerEnv),
        drained: &Cancel,
        status: &mut watch::Receiver<WorkerStatus>,
    ) {
        self.stop_tasks(mailbox, env).await;
        let immediate = async {
            wait_for_status(status, |now| now.urgency() >= Some(Urgency::Yielding)).await;
            env.compute.budget().halt();
            wait_for_status(status, |now| now.urgency() == Some(Urgency::Immediate)).await;
        };
        tokio::select! {
            () = drained.wait() => {}
            () = immediate => tracing::info!("killing the remaining tasks immediately"),
            () = tokio::time::sleep(self.limit() + REPORT_TIMEOUT) => tracing::warn!("some tasks did not exit within the grace period"),
        }
    }

    /// Cancels all work except array tasks, and asks those to exit if they have a grace period. They
    /// spend that of a pause at the lowest CPU priority.
    async fn stop_tasks(self, mailbox: &Mailbox, env: &RunnerEnv) {
        mailbox.send(Event::ShuttingDown).await;
        if !self.is_zero() {
            env.leases.stop_all(self.limit(), self.0.is_some());
        }
    }

    const fn limit(self) -> Duration {
        match self.0 {
            None => STOP_GRACE,
            Some(Urgency::Graceful | Urgency::Yielding) => PAUSE_GRACE,
            Some(Urgency::Immediate) => Duration::ZERO,
        }
    }
}

/// Returns a future that completes at the first request to stop, such as SIGTERM or Ctrl-C, or when the
/// user's session ends. A further request ends the process.
pub(crate) fn signals() -> std::io::Result<impl Future<Output = ()>> {
    let (mut signals, mut power) = (StopSignals::listen(Hangup::Leave)?, power::watch_state()?);
    Ok(async move {
        tokio::select! {
            _ = signals.recv() => {}
            Ok(_) = power.wait_for(|state| *state == PowerState::SessionEnding) => {}
        }
        tokio::spawn(async move {
            signals.recv().await;
            // Exiting is safe: everything acknowledged is on disk, and launchers exit with this
            // process.
            tracing::info!("received a second shutdown signal; exiting immediately");
            std::process::exit(0);
        });
    })
}
