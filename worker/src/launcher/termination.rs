//! Graceful termination of a task that has timed out or been stopped: its process group gets
//! SIGTERM, and SIGKILL only after a grace period in which it can save its state.

use super::wire::StopRequest;
use rustix::process::{Pid, Signal, kill_process_group, setpriority_pgrp, test_kill_process_group};
use std::time::{Duration, Instant};

/// The niceness of a process that runs only when the CPU is otherwise idle.
const LOWEST_PRIORITY: i32 = 19;

/// The termination state of a running task.
#[derive(Debug)]
pub(super) struct Termination {
    /// The leader of the task's process group.
    task: Pid,
    /// The task's time limit, and the grace period that follows it.
    limit: Option<Instant>,
    grace: Duration,
    /// The time at which the task is killed, once termination has started.
    kill_at: Option<Instant>,
    stop: Option<StopRequest>,
    timed_out: bool,
}

impl Termination {
    pub(super) const fn new(task: Pid, limit: Option<Instant>, grace: Duration) -> Self {
        Self { task, limit, grace, kill_at: None, stop: None, timed_out: false }
    }

    /// Whether the task must be killed now. Starts the grace period if the time limit has been
    /// reached.
    pub(super) fn should_kill(&mut self, now: Instant) -> bool {
        if !self.has_started() && self.limit.is_some_and(|limit| now >= limit) {
            self.timed_out = true;
            self.start_grace(now, self.grace);
        }
        self.kill_at.is_some_and(|kill_at| now >= kill_at)
    }

    /// Returns the next deadline: the end of the grace period, or else the time limit.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.kill_at.or(self.limit)
    }

    /// Applies a stop request from the worker. A later request can only shorten the grace period.
    pub(super) fn apply_stop(&mut self, stop: Option<StopRequest>, now: Instant) {
        let Some(stop) = stop.filter(|stop| self.stop != Some(*stop)) else { return };
        self.stop = Some(stop);
        if stop.lowest_priority {
            // Ignore the error, which means that the group has no process of this user.
            setpriority_pgrp(Some(self.task), LOWEST_PRIORITY).ok();
        }
        self.start_grace(now, Duration::from_millis(stop.grace_ms));
    }

    fn start_grace(&mut self, now: Instant, grace: Duration) {
        let (kill_at, already_started) = (now + grace, self.has_started());
        self.kill_at = Some(self.kill_at.map_or(kill_at, |before| before.min(kill_at)));
        if !already_started && !grace.is_zero() {
            // A stopped process needs SIGCONT to handle SIGTERM. Errors mean that the group is
            // already gone.
            kill_process_group(self.task, Signal::TERM).ok();
            kill_process_group(self.task, Signal::CONT).ok();
        }
    }

    pub(super) const fn has_started(&self) -> bool {
        self.kill_at.is_some()
    }

    /// Whether all processes of the task's group have exited and been reaped.
    pub(super) fn group_has_exited(&self) -> bool {
        test_kill_process_group(self.task).is_err()
    }

    /// Whether the task exceeded its time limit.
    pub(super) const fn is_timed_out(&self) -> bool {
        self.timed_out
    }

    /// Whether the task was preempted, so that its result is discarded and it runs again.
    pub(super) fn is_preempted(&self) -> bool {
        !self.timed_out && self.stop.is_some_and(|stop| !stop.keep)
    }
}
