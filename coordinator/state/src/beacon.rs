//! The beacon, which is the ledger's source of randomness (protocol.md §0a).
//!
//! Each beacon round carries the shares of a majority of the voters over the previous round's
//! value R. Every proof is verified here, because all randomness in the protocols derives from the
//! beacon. *R after X* means the value of the second round applied after event X, because the
//! contributors to the first round could already have known X.
//!
//! The shares are those of a threshold VRF, so every majority gives the same value and the leader has
//! no choice. Until the voters have generated their first key (`keys.rs`), and in a cluster with one
//! voter, the shares are VRF proofs of the node keys.

pub(crate) mod beats;
mod eras;
pub(crate) mod keys;
pub(crate) mod ranking;
pub(crate) mod round;
pub(crate) mod tables;
mod voter;

pub use crate::rows::{
    beacon::{BeaconKey, EraReport},
    time::Beacon,
};
pub use voter::BeaconVoter;

use crate::{ids::JobId, state::State};

/// The maximum number of jobs that one beacon round advances. The others go first in the next
/// round, and keep the value of their own.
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
