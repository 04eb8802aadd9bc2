//! Selects the reports that count towards a quorum: those of the current voters.

use crate::{rows::reserve::ReporterRow, state::State};

/// Returns the summaries of the current voters' reports, in any era.
pub(super) fn reporters(state: &State) -> impl Iterator<Item = &ReporterRow> {
    state.voters().filter_map(|node| state.reserve.reporters.get(&node.id))
}

/// Returns one value of each current voter that reports in the ledger's era, in ascending order.
pub(super) fn sorted<T: Ord>(state: &State, value: impl Fn(&ReporterRow) -> Option<T>) -> Vec<T> {
    let era = state.reserve.head().era;
    let mut values: Vec<T> =
        reporters(state).filter(|row| row.era == era).filter_map(value).collect();
    values.sort_unstable();
    values
}

/// Returns the highest value that a quorum of voters has reached in the ledger's era.
pub(super) fn reached_by_quorum(state: &State, value: fn(&ReporterRow) -> u64) -> Option<u64> {
    let values = sorted(state, |row| Some(value(row)));
    values.get(values.len().checked_sub(state.reserve_quorum())?).copied()
}
