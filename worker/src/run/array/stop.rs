//! Stops a lease's running tasks early, because the job has ended, the lease is preempted, or the
//! worker is shutting down.

use crate::agent::ReturnChunks;
use std::time::Duration;
use tokio::{sync::watch, time::Instant};

/// The maximum grace period in seconds for stops that the worker initiates because its owner wants
/// the machine back.
pub(super) const GRACE_S_MAX: u32 = 300;
/// The grace period if the ledger specifies none, since the ledger revokes the lease itself in
/// time.
const UNTIL_REVOKED: Duration = Duration::from_secs(matrixai_protocol::array::GRACE_S_MAX as u64);

/// A pending request to stop a lease's running tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PendingStop {
    /// The time at which tasks that are still running are killed.
    pub(super) deadline: Instant,
    /// Whether the stopped tasks' results are reported. Otherwise they run again later.
    pub(super) keep: bool,
    /// Whether the tasks run at the lowest CPU priority until they exit.
    pub(super) lowest_priority: bool,
}

impl PendingStop {
    /// Returns the request to stop a lease's tasks that corresponds to the ledger's request.
    pub(super) fn from_ledger(request: &ReturnChunks) -> Self {
        let grace = Duration::from_secs(request.grace_s.into());
        let grace = if request.keep || !grace.is_zero() { grace } else { UNTIL_REVOKED };
        Self { deadline: Instant::now() + grace, keep: request.keep, lowest_priority: false }
    }

    /// Returns a stop initiated by the worker. The job's grace period `grace_s` is capped at
    /// `maximum`.
    pub(super) fn from_worker(grace_s: u32, maximum: Duration, lowest_priority: bool) -> Self {
        let grace = Duration::from_secs(grace_s.min(GRACE_S_MAX).into()).min(maximum);
        Self { deadline: Instant::now() + grace, keep: false, lowest_priority }
    }

    /// Merges two stops: the earlier deadline applies, and each flag is set if either stop sets it.
    fn merge(self, other: Self) -> Self {
        let (keep, lowest_priority) =
            (self.keep || other.keep, self.lowest_priority || other.lowest_priority);
        Self { deadline: self.deadline.min(other.deadline), keep, lowest_priority }
    }
}

/// Broadcasts a stop request to all slots (one per concurrent task) that run a lease's tasks.
#[derive(Debug)]
pub(super) struct StopSignal(watch::Sender<Option<PendingStop>>);

impl StopSignal {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.borrow().is_some()
    }

    pub(super) fn signal(&self, stop: PendingStop) {
        self.0.send_modify(|known| *known = Some(known.map_or(stop, |known| known.merge(stop))));
    }

    pub(super) fn listen(&self) -> StopListener {
        let mut listener = self.0.subscribe();
        // Also deliver a stop request that was signalled before this listener subscribed.
        listener.mark_changed();
        StopListener(listener)
    }
}

/// Receives the requests to stop a lease's tasks.
#[derive(Debug)]
pub(super) struct StopListener(watch::Receiver<Option<PendingStop>>);

impl StopListener {
    /// Waits for a stop request that this listener has not seen yet.
    pub(super) async fn next(&mut self) -> PendingStop {
        loop {
            let Ok(()) = self.0.changed().await else { return std::future::pending().await };
            if let Some(stop) = *self.0.borrow_and_update() {
                return stop;
            }
        }
    }
}
