//! Tracks the tasks of a lease that still have to run.

use super::{stop::StopSignal, trial::Trial};
use crate::agent::Array;
use matrixai_proto::v1::TaskRecord;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

/// The part of a lease that did not run, and the reason.
#[derive(Debug)]
pub(super) enum Remainder {
    None,
    /// The lease was stopped. The value is the index after the last task that started.
    Stopped(u64),
    /// The program does not work on this machine. The value describes the last failure.
    Failed(String),
}

/// The tasks of a lease that have not been dispatched to a launcher.
#[derive(Debug)]
pub(super) struct PendingTasks {
    pub(super) next: u64,
    pub(super) end: u64,
    /// The sorted ranges of tasks between `next` and `end` that must be skipped.
    skipped: VecDeque<Range<u64>>,
    /// Previously dispatched tasks that must run again, each with its next attempt number.
    pub(super) retries: Vec<(u64, u32)>,
    /// The number of tasks that are queued in launcher processes and have not started.
    pub(super) queued: usize,
    /// The record of the last attempt of each failed task.
    pub(super) failed: BTreeMap<u64, TaskRecord>,
    /// Whether tasks are dispatched one at a time, because one of them killed its launcher.
    pub(super) alone: bool,
    /// The state of the trial that determines whether the program works on this machine.
    pub(super) trial: Trial,
    /// Whether the worker's agent has been notified that all of the lease's tasks have started.
    pub(super) draining_sent: bool,
    /// The lease's stop signal. Once it is set, nothing more starts and running tasks are asked to
    /// exit.
    pub(super) stop: StopSignal,
    /// Whether the ledger requested the stop, and so expects unreported tasks to be returned.
    pub(super) must_return: bool,
    /// Whether the ledger has asked for unstarted tasks on behalf of another machine.
    pub(super) steal_requested: bool,
    /// Whether a launcher process has handed back unstarted tasks since the ledger asked for them
    /// on behalf of another machine.
    pub(super) handed_back: bool,
    /// The number of times that each task killed the launcher in which it ran alone.
    launcher_crashes: BTreeMap<u64, u32>,
}

impl PendingTasks {
    /// Creates the set of pending tasks from index `next` up to `end`.
    pub(super) fn new(next: u64, end: u64) -> Self {
        Self {
            next,
            end,
            skipped: VecDeque::new(),
            retries: Vec::new(),
            queued: 0,
            failed: BTreeMap::new(),
            alone: false,
            trial: Trial::Over,
            draining_sent: false,
            stop: StopSignal::new(),
            must_return: false,
            steal_requested: false,
            handed_back: false,
            launcher_crashes: BTreeMap::new(),
        }
    }

    /// Creates the set of a lease's unreported tasks, excluding those in `known`, which are already
    /// done.
    pub(super) fn for_lease(array: &Array, known: &[TaskRecord]) -> Self {
        let chunks = array.spec.chunks();
        let mut pending = Self::new(chunks.start(array.first), chunks.start(array.end));
        let mut skipped: Vec<Range<u64>> =
            known.iter().map(|record| record.index..record.index + 1).collect();
        let mut previous_end = array.first;
        for run in array.unreported() {
            skipped.push(chunks.start(previous_end)..chunks.start(run.start));
            previous_end = run.end;
        }
        skipped.push(chunks.start(previous_end)..pending.end);
        skipped.sort_unstable_by_key(|run| run.start);
        pending.skipped = skipped.into();
        pending.skip();
        pending
    }

    /// Advances `next`, the index of the next task to dispatch, past the tasks that are skipped.
    fn skip(&mut self) {
        while let Some(run) = self.skipped.front().filter(|run| run.start <= self.next).cloned() {
            self.skipped.pop_front();
            self.next = run.end.min(self.end).max(self.next);
        }
    }

    /// Takes the next task that has never been dispatched.
    pub(super) fn take(&mut self) -> Option<u64> {
        let index = self.next;
        self.next += u64::from(index < self.end);
        self.skip();
        (index < self.end).then_some(index)
    }

    /// Returns an unstarted task to the set. If it was the last one dispatched, it counts as never
    /// dispatched.
    pub(super) fn hand_back(&mut self, index: u64, attempt: u32) {
        self.retries.push((index, attempt));
        while let Some(at) =
            self.retries.iter().position(|task| *task == (self.next.wrapping_sub(1), 1))
        {
            self.retries.swap_remove(at);
            self.next -= 1;
        }
    }

    /// Removes and returns the handed-back first attempts from index `from` on, so that other
    /// machines can run them.
    pub(super) fn take_back(&mut self, from: u64) -> Vec<u64> {
        self.retries
            .extract_if(.., |(index, attempt)| *index >= from && *attempt == 1)
            .map(|(index, _)| index)
            .collect()
    }

    /// Whether a task is ready to be dispatched.
    pub(super) fn has_ready(&self) -> bool {
        let some = self.next < self.end || !self.retries.is_empty();
        some && !self.stop.is_set() && !self.trial.has_failed()
    }

    /// Records that a task killed its launcher, and returns how often it has done so.
    pub(super) fn record_crash(&mut self, index: u64) -> u32 {
        let count = self.launcher_crashes.entry(index).or_default();
        *count += 1;
        *count
    }
}
