//! Checks that replicas are deterministic. Applying the same entry must have the same effects and
//! seal the same tiles on every replica, and their state roots must be equal at every epoch close and at
//! the end.

use super::{AppliedEntry, CheckResult, ensure};
use matrixai_state::{
    Applied, Outcome,
    effect::EnvelopeResult,
    ids::{CommandId, Hash, Key},
};
use std::{collections::BTreeMap, fmt::Debug};

const NAME: &str = "state roots equal";

/// The number of bits reserved for an envelope's position within an entry.
const POSITION_BITS: u32 = 14;

/// Encodes an entry's index and an envelope's position in it as one number.
pub fn log_position(index: u64, at: u64) -> u64 {
    index << POSITION_BITS | at.min((1 << POSITION_BITS) - 1)
}

/// Describes the first difference between two lists.
fn first_difference<T: PartialEq + Debug>(left: &[T], right: &[T]) -> Option<String> {
    let longest = left.len().max(right.len());
    let differs = (0..longest).find(|at| left.get(*at) != right.get(*at))?;
    Some(format!("{:?} and {:?}", left.get(differs), right.get(differs)))
}

/// Records the effects of each entry and the state root of each epoch.
#[derive(Debug, Default)]
pub struct RootChecker {
    applied: Vec<Applied>,
    epochs: BTreeMap<u64, Hash>,
}

impl RootChecker {
    /// Records the effects of the next entry, which was applied for the first time.
    pub fn applied_first(&mut self, applied: &Applied) {
        self.applied.push(applied.clone());
    }

    /// Checks an entry that was applied again.
    ///
    /// # Errors
    /// Fails if its effects differ from the first application.
    pub fn applied_again(&mut self, seen: AppliedEntry<'_>) -> CheckResult {
        let known = &self.applied[seen.entry.index as usize - 1];
        ensure(NAME, known == seen.applied, || {
            let differs = first_difference(&known.results, &seen.applied.results)
                .or_else(|| first_difference(&known.movements, &seen.applied.movements))
                .or_else(|| first_difference(&known.events, &seen.applied.events))
                .or_else(|| first_difference(&known.tiles, &seen.applied.tiles));
            format!(
                "entry {} had other effects on node {}: {differs:?}",
                seen.entry.index, seen.node
            )
        })
    }

    /// Returns the effects of applying the log entry at an index.
    pub fn at(&self, index: u64) -> Option<&Applied> {
        self.applied.get(usize::try_from(index.checked_sub(1)?).ok()?)
    }

    /// Returns the log position at which each envelope first succeeded.
    pub fn log_positions(&self) -> BTreeMap<(Key, CommandId), u64> {
        let mut log_positions = BTreeMap::new();
        for (index, applied) in (1..).zip(&self.applied) {
            let done = |result: &&EnvelopeResult| {
                matches!(result.outcomes.last(), Some(Outcome::Done { .. }))
            };
            for (at, result) in (0..).zip(&applied.results).filter(|(_, result)| done(result)) {
                log_positions
                    .entry((result.key, result.command_id))
                    .or_insert(log_position(index, at));
            }
        }
        log_positions
    }

    /// Returns an envelope's log position, as a hint for the linearizability search.
    pub fn position_of(&self, index: u64, envelope: &(Key, CommandId)) -> u64 {
        let results = self.at(index).map(|applied| applied.results.as_slice()).unwrap_or_default();
        let at = results.iter().position(|result| (result.key, result.command_id) == *envelope);
        log_position(index, at.map_or(0, |at| at as u64))
    }

    /// Checks the state root that a node computed for an epoch.
    ///
    /// # Errors
    /// Fails if another node computed a different root.
    pub fn computed(&mut self, node: u64, epoch: u64, root: Hash) -> CheckResult {
        let known = *self.epochs.entry(epoch).or_insert(root);
        ensure(NAME, known == root, || format!("node {node} has another root for epoch {epoch}"))
    }

    /// Checks the final state roots of all nodes.
    ///
    /// # Errors
    /// Fails if two roots differ.
    pub fn at_end(&self, roots: &[(u64, Hash)]) -> CheckResult {
        let differs = roots.windows(2).find(|pair| pair[0].1 != pair[1].1);
        ensure(NAME, differs.is_none(), || format!("at the end the roots differ: {differs:?}"))
    }
}
