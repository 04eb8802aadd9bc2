//! The run queue: the order in which an account's array jobs get machines.

use super::member_shares;
use crate::{
    ids::{AccountId, JobId},
    rows::arrays::RunQueueKey,
    state::State,
};
use std::ops::RangeInclusive;

/// The maximum number of an account's jobs that a machine considers before it stays idle.
pub(super) const QUEUE_SCANNED_MAX: usize = 64;

/// Returns whether a gang is among the jobs at the front of an account's run queue.
pub(super) fn has_waiting_gang(state: &State, owner: AccountId) -> bool {
    let turns = state.arrays.run_queue.range(keys_of(owner)).take(QUEUE_SCANNED_MAX);
    turns.filter_map(|((.., job), ())| state.arrays.rows.get(job)).any(|row| row.spec.gang)
}

/// Returns the key range of an account's jobs in the run queue.
pub(super) fn keys_of(owner: AccountId) -> RangeInclusive<RunQueueKey> {
    (owner, 0, 0, JobId([0; 20]))..=(owner, u32::MAX, u64::MAX, JobId([0xff; 20]))
}

/// Updates a job's index entries. A job is in the run queue if it has pending chunks and may run,
/// and among the work stealing candidates if it is live and has none.
pub(super) fn reindex(state: &mut State, job: JobId) {
    let Some(row) = state.arrays.rows.get(&job) else { return };
    let (turn, has_pending) = (row.queue_key(), row.waiting > 0);
    let (in_queue, in_tails) = (has_pending && row.may_run(), !has_pending && row.state.is_live());
    if in_queue != state.arrays.run_queue.contains(&turn) {
        let _ = if in_queue {
            state.arrays.run_queue.insert(turn, ())
        } else {
            state.arrays.run_queue.remove(&turn)
        };
        member_shares::reindex(state, turn, in_queue);
    }
    // Avoid needless writes, because a write copies a page of table rows that is shared with other
    // copies of the state.
    if in_tails != state.arrays.tails.contains(&turn) {
        let _ = if in_tails {
            state.arrays.tails.insert(turn, ())
        } else {
            state.arrays.tails.remove(&turn)
        };
    }
}
