//! Which tasks of a lease are still to be run.

use super::{ending::Told, trial::Trial};
use crate::agent::Array;
use matrixai_proto::v1::TaskRecord;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

/// What no launcher has.
#[derive(Debug)]
pub(super) struct Left {
    pub(super) next: u64,
    pub(super) end: u64,
    /// Runs of tasks between them that are not to be run, in order.
    passed: VecDeque<Range<u64>>,
    /// Tasks that were handed out before, and the number of their next attempt.
    pub(super) again: Vec<(u64, u32)>,
    /// Tasks that launchers have and have not begun.
    pub(super) ahead: usize,
    /// What came of the last attempt of those that failed.
    pub(super) failed: BTreeMap<u64, TaskRecord>,
    /// Tasks are handed out one by one, since one of them ended its launcher.
    pub(super) alone: bool,
    /// Whether the program works on this machine.
    pub(super) trial: Trial,
    /// Whether the agent knows that all have begun.
    pub(super) told: bool,
    /// Once it is given nothing more is begun, and what has begun is told to end.
    pub(super) ending: Told,
    /// The ledger waits for what has not been reported then.
    pub(super) owed: bool,
    /// Another machine waited for what had not begun.
    pub(super) asked: bool,
    /// Since then tasks came back that a launcher had not begun.
    pub(super) came_back: bool,
    /// How often a launcher ended while one of these tasks ran in it alone.
    buried: BTreeMap<u64, u32>,
}

impl Left {
    /// The tasks from one index to another.
    pub(super) fn new(next: u64, end: u64) -> Self {
        Self {
            next,
            end,
            passed: VecDeque::new(),
            again: Vec::new(),
            ahead: 0,
            failed: BTreeMap::new(),
            alone: false,
            trial: Trial::Over,
            told: false,
            ending: Told::new(),
            owed: false,
            asked: false,
            came_back: false,
            buried: BTreeMap::new(),
        }
    }

    /// The tasks of a lease that are not reported, but for those that are known to be done.
    pub(super) fn of(array: &Array, known: &[TaskRecord]) -> Self {
        let blocks = array.spec.chunks();
        let mut left = Self::new(blocks.start(array.first), blocks.start(array.end));
        let mut passed: Vec<Range<u64>> = known.iter().map(|record| record.index..record.index + 1).collect();
        let mut behind = array.first;
        for run in array.left() {
            passed.push(blocks.start(behind)..blocks.start(run.start));
            behind = run.end;
        }
        passed.push(blocks.start(behind)..left.end);
        passed.sort_unstable_by_key(|run| run.start);
        left.passed = passed.into();
        left.pass();
        left
    }

    /// Goes on to the next task that is to be run.
    fn pass(&mut self) {
        while let Some(run) = self.passed.front().filter(|run| run.start <= self.next).cloned() {
            self.passed.pop_front();
            self.next = run.end.min(self.end).max(self.next);
        }
    }

    /// The next task that was not handed out before.
    pub(super) fn take(&mut self) -> Option<u64> {
        let index = self.next;
        self.next += u64::from(index < self.end);
        self.pass();
        (index < self.end).then_some(index)
    }

    /// A task was not begun: if it was the last that was handed out, it is as if it never had been.
    pub(super) fn hand_back(&mut self, index: u64, attempt: u32) {
        self.again.push((index, attempt));
        while let Some(at) = self.again.iter().position(|task| *task == (self.next.wrapping_sub(1), 1)) {
            self.again.swap_remove(at);
            self.next -= 1;
        }
    }

    /// Takes out what others can have, of tasks from this one on that are before those that never were handed out.
    pub(super) fn take_back(&mut self, from: u64) -> Vec<u64> {
        self.again.extract_if(.., |(index, attempt)| *index >= from && *attempt == 1).map(|(index, _)| index).collect()
    }

    /// Whether a launcher can have a task now.
    pub(super) fn has_some(&self) -> bool {
        let some = self.next < self.end || !self.again.is_empty();
        some && !self.ending.is_given() && !self.trial.has_failed()
    }

    /// Notes that a task's launcher ended with it; answers how often one did.
    pub(super) fn bury(&mut self, index: u64) -> u32 {
        let count = self.buried.entry(index).or_default();
        *count += 1;
        *count
    }
}
