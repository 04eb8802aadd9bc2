//! The beacon, which is the ledger's source of randomness (protocol.md §0a).
//!
//! Each beacon round carries the VRF proofs of a majority of the voters over the previous round's
//! value R. Every proof is verified here, because all randomness in the protocols derives from the
//! beacon. *R after X* means the value of the second round applied after event X, because the
//! contributors to the first round could already have known X.
//!
//! Every majority's shares are valid and give another value, so a dishonest coordinator can bias a
//! round by its choice of shares.

pub(crate) mod beats;
pub(crate) mod tables;

pub use crate::rows::time::Beacon;

use crate::{ids::JobId, state::State};

/// The maximum number of jobs that one beacon round advances. The others go first in the next
/// round.
const JOBS_PER_BEAT_MAX: usize = 64;

/// Schedules `job` to advance at beacon round `number`, or at the first later round that is not
/// full.
pub(crate) fn wait_for(state: &mut State, job: JobId, number: u64) {
    state.beats.awaiting.insert((number, job), ());
}

/// Removes a job from all the beacon rounds for which it waits.
pub(crate) fn cancel_waits(state: &mut State, job: JobId) {
    let own = state.beats.awaiting.iter().map(|(key, ())| *key).filter(|(_, of)| *of == job);
    for key in own.collect::<Vec<_>>() {
        state.beats.awaiting.remove(&key);
    }
}
