//! Tracks the unstarted tasks of array leases, so that they can be returned when other machines
//! would finish them sooner (work stealing).

use super::{pending::PendingTasks, stop::PendingStop};
use crate::agent::{Array, ReturnChunks};
use matrixai_protocol::array::TaskChunks;
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

/// The number of leases remembered, which is more than a machine holds at once.
const LEASES_MAX: usize = 512;

/// The registry of this machine's most recent array leases.
#[derive(Debug, Clone, Default)]
pub(crate) struct Leases(Arc<Mutex<Registry>>);

#[derive(Debug, Default)]
struct Registry {
    entries: VecDeque<LeaseEntry>,
    /// The maximum grace period and the low-priority flag, which apply to leases that start while
    /// the worker is stopping.
    stopping: Option<(Duration, bool)>,
}

#[derive(Debug)]
struct LeaseEntry {
    job: [u8; 20],
    attempt: u32,
    state: LeaseProgress,
    /// Whether the lease's running tasks have been asked to stop.
    stop_requested: bool,
}

#[derive(Debug)]
enum LeaseProgress {
    /// The lease has not started. When it does, it ends before this chunk.
    Truncated(u32),
    /// The lease is running or has finished. The last field is the job's grace period in seconds.
    Started(TaskChunks, Weak<Mutex<PendingTasks>>, u32),
}

impl Leases {
    /// Registers a starting lease, and removes any chunks that were already returned.
    pub(super) fn begin(&self, array: &Array, pending: &Arc<Mutex<PendingTasks>>) {
        let chunks = array.spec.chunks();
        let started = LeaseProgress::Started(chunks, Arc::downgrade(pending), array.spec.grace_s);
        let (before, stopping) = self.replace(array.job, array.attempt, started);
        let mut pending = pending.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(LeaseProgress::Truncated(end)) = before {
            pending.end = pending.end.min(chunks.start(end)).max(pending.next);
        }
        if let Some((maximum, lowest_priority)) = stopping {
            pending.stop.signal(PendingStop::from_worker(
                array.spec.grace_s,
                maximum,
                lowest_priority,
            ));
            truncate(&mut pending, chunks, 0);
        }
    }

    /// Returns unstarted chunks to the scheduler. The result is the lease's new end, and the
    /// earlier chunks that are also returned.
    pub(crate) fn give_back(&self, request: &ReturnChunks) -> (u32, Vec<u32>) {
        let started = {
            let mut registry = self.registry();
            let mut entries = registry.entries.iter_mut();
            entries
                .find(|lease| (lease.job, lease.attempt) == (request.job, request.attempt))
                .and_then(|lease| {
                    lease.stop_requested |= request.stop;
                    match &lease.state {
                        LeaseProgress::Truncated(_) => None,
                        LeaseProgress::Started(chunks, pending, _) => {
                            Some((*chunks, pending.upgrade()))
                        }
                    }
                })
        };
        match started {
            Some((chunks, Some(pending))) => {
                let mut pending = pending.lock().unwrap_or_else(PoisonError::into_inner);
                if request.stop {
                    pending.stop.signal(PendingStop::from_ledger(request));
                    pending.must_return = true;
                }
                pending.steal_requested = true;
                let end = truncate(&mut pending, chunks, request.from);
                // A chunk with several tasks may have partly started, so only single-task chunks
                // are returned individually.
                let before = if chunks.block_tasks == 1 {
                    pending.take_back(chunks.start(request.from))
                } else {
                    Vec::new()
                };
                (end, before.into_iter().filter_map(|task| u32::try_from(task).ok()).collect())
            }
            // The lease has finished, so no chunks of tasks are returned to the scheduler.
            Some((_, None)) => (u32::MAX, Vec::new()),
            None => {
                self.replace(request.job, request.attempt, LeaseProgress::Truncated(request.from));
                (request.from, Vec::new())
            }
        }
    }

    /// Whether a lease's running tasks have been asked to stop.
    pub(super) fn is_stopping(&self, array: &Array) -> bool {
        self.registry().entries.iter().any(|lease| {
            (lease.job, lease.attempt) == (array.job, array.attempt) && lease.stop_requested
        })
    }

    /// Stops all leases with a grace period of at most `maximum`, for a shutdown or pause. Nothing
    /// starts until `resume` is called.
    pub(crate) fn stop_all(&self, maximum: Duration, lowest_priority: bool) {
        let mut registry = self.registry();
        registry.stopping = Some((maximum, lowest_priority));
        for lease in &mut registry.entries {
            lease.stop_requested = true;
            if let LeaseProgress::Started(chunks, pending, grace_s) = &lease.state
                && let Some(pending) = pending.upgrade()
            {
                let mut pending = pending.lock().unwrap_or_else(PoisonError::into_inner);
                pending.stop.signal(PendingStop::from_worker(*grace_s, maximum, lowest_priority));
                truncate(&mut pending, *chunks, 0);
            }
        }
    }

    pub(crate) fn resume(&self) {
        self.registry().stopping = None;
    }

    /// Replaces a lease's state. Returns its previous state and the settings of the current
    /// `stop_all`, if any.
    fn replace(
        &self,
        job: [u8; 20],
        attempt: u32,
        state: LeaseProgress,
    ) -> (Option<LeaseProgress>, Option<(Duration, bool)>) {
        let mut registry = self.registry();
        let entries = &mut registry.entries;
        let at = entries.iter().position(|lease| (lease.job, lease.attempt) == (job, attempt));
        let before = at.and_then(|at| entries.remove(at)).map(|lease| lease.state);
        entries.push_back(LeaseEntry { job, attempt, state, stop_requested: false });
        if entries.len() > LEASES_MAX {
            // Many short reruns can start beside one long lease, which must remain stoppable.
            let is_inactive = |lease: &LeaseEntry| match &lease.state {
                LeaseProgress::Started(_, pending, _) => pending.strong_count() == 0,
                LeaseProgress::Truncated(_) => true,
            };
            entries.remove(entries.iter().position(is_inactive).unwrap_or(0));
        }
        (before, registry.stopping)
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Truncates a lease before chunk `from`, or after the last started chunk if that is later, since
/// chunks are reported whole. Returns the new end.
fn truncate(pending: &mut PendingTasks, chunks: TaskChunks, from: u32) -> u32 {
    let started = pending.next.div_ceil(u64::from(chunks.block_tasks.max(1)));
    let end = u32::try_from(started).unwrap_or(u32::MAX).max(from);
    pending.end = pending.end.min(chunks.start(end));
    end
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_protocol::array::{ArraySpec, Program};

    const JOB: [u8; 20] = [1; 20];

    /// Returns a lease of chunks 10 to 20, each with two tasks.
    fn lease(attempt: u32) -> Array {
        let tasks = 2 * matrixai_protocol::array::CHUNKS_MAX;
        let spec = ArraySpec { tasks, ..ArraySpec::default() };
        let program = Arc::new(Program::default());
        Array {
            is_encrypted: false,
            listings: Vec::new(),
            volumes: Vec::new(),
            job: JOB,
            owner: [2; 20],
            attempt,
            first: 10,
            end: 20,
            reported: Vec::new(),
            parts: Vec::new(),
            unproven: false,
            replaces: false,
            accepts_cannot_start: false,
            verified: false,
            mesh: None,
            any_order: true,
            spec,
            program,
            speculative: false,
            hosts: Vec::new(),
            guest: false,
            since_ms: 0,
            checkpoint: None,
            custody: None,
            agreement: None,
        }
    }

    fn pending(next: u64) -> Arc<Mutex<PendingTasks>> {
        Arc::new(Mutex::new(PendingTasks::new(next, 40)))
    }

    #[test]
    fn a_running_lease_outlasts_many_short_ones() {
        let (leases, running) = (Leases::default(), pending(20));
        leases.begin(&lease(1), &running);
        (0..LEASES_MAX as u32).for_each(|check| leases.begin(&lease(!check), &pending(20)));
        leases.stop_all(Duration::ZERO, false);
        assert!(running.lock().unwrap().stop.is_set());
    }

    #[test]
    fn started_chunks_are_not_returned() {
        let (leases, running) = (Leases::default(), pending(20));
        leases.begin(&lease(1), &running);
        let request = |attempt, from| {
            leases
                .give_back(&ReturnChunks {
                    job: JOB,
                    attempt,
                    from,
                    stop: false,
                    keep: false,
                    grace_s: 0,
                })
                .0
        };
        running.lock().unwrap().next = 25;
        assert_eq!(request(1, 15), 15);
        assert_eq!(running.lock().unwrap().end, 30);
        // The lease's 13th chunk of tasks has started, so it cannot be returned.
        assert_eq!(request(1, 11), 13);
        assert_eq!(running.lock().unwrap().end, 26);
        drop(running);
        assert_eq!(request(1, 11), u32::MAX, "the lease has finished");

        // A lease that is still queued when its chunks are returned is truncated when it starts.
        assert_eq!(request(2, 12), 12);
        let running = pending(20);
        leases.begin(&lease(2), &running);
        assert_eq!(running.lock().unwrap().end, 24);
    }
}
