//! Counts the positions that voters have reported.
//!
//! Voters report different positions, because each writes in batches of its own. A position's hash
//! covers the whole log before it, so a report counts for every earlier entry too. It counts only once
//! this node has the entry, since a hash says nothing about a chain that is not known.

use super::messages::{Committee, Position, Signed};
use std::collections::{BTreeMap, VecDeque};

/// The number of one voter's reports that wait for entries. Keeping only the newest would starve a node
/// that is always slightly behind.
const WAITING_MAX: usize = 16;

/// The reports of one kind.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// Each voter's newest report that lies on this node's log.
    reached: BTreeMap<u64, Signed>,
    waiting: BTreeMap<u64, VecDeque<Signed>>,
}

impl Tally {
    /// Returns whether a voter's report would add anything.
    pub(crate) fn is_new(&self, voter: u64, position: &Position) -> bool {
        let is_waiting = |queue: &VecDeque<Signed>| queue.iter().any(|of| of.position == *position);
        self.reached.get(&voter).is_none_or(|of| of.position.index < position.index)
            && !self.waiting.get(&voter).is_some_and(is_waiting)
    }

    pub(crate) fn add(&mut self, report: Signed) {
        let queue = self.waiting.entry(report.by.voter).or_default();
        queue.truncate(WAITING_MAX - 1);
        queue.push_back(report);
    }

    /// Counts the waiting reports up to the index `last` that lie on the log, and forgets the others up to
    /// there. Voters repeat their reports, so one that arrives before a truncation is not lost.
    pub(crate) fn settle(&mut self, last: u64, is_on_log: impl Fn(&Position) -> bool) {
        for (voter, queue) in &mut self.waiting {
            let reached = &mut self.reached;
            queue.retain(|report| {
                let index = report.position.index;
                let is_newer = reached.get(voter).is_none_or(|of| of.position.index < index);
                if index <= last && is_newer && is_on_log(&report.position) {
                    reached.insert(*voter, report.clone());
                }
                index > last
            });
        }
    }

    /// Forgets the reports about the entries from `index` on, which have left the log.
    pub(crate) fn truncate(&mut self, index: u64) {
        self.reached.retain(|_, report| report.position.index < index);
    }

    pub(crate) fn reached(&self) -> impl Iterator<Item = &Signed> {
        self.reached.values()
    }

    /// Returns the highest index that `needed` members of a committee have reached, or 0. With a term,
    /// only reports about entries of that term count.
    pub(crate) fn index(&self, needed: usize, committee: &Committee, term: Option<u64>) -> u64 {
        let reports = committee.voters.keys().filter_map(|voter| self.reached.get(voter));
        let reports = reports.filter(|of| term.is_none_or(|term| of.position.term == term));
        nth_highest(needed, reports.map(|of| of.position.index))
    }

    /// Returns the highest index that an honest member has reported, whether or not this node has it.
    pub(crate) fn announced(&self, committee: &Committee) -> u64 {
        let highest = |voter: &u64| {
            let reports =
                self.waiting.get(voter).into_iter().flatten().chain(self.reached.get(voter));
            reports.map(|of| of.position.index).max()
        };
        nth_highest(committee.one_honest(), committee.voters.keys().filter_map(highest))
    }
}

fn nth_highest(rank: usize, indices: impl Iterator<Item = u64>) -> u64 {
    let mut indices: Vec<u64> = indices.collect();
    indices.sort_unstable();
    indices.len().checked_sub(rank).map_or(0, |at| indices[at])
}
