//! Checks that money is conserved. After every entry, the movements must sum to the amount minted
//! minus the amount burned, and the state machine's own invariants are checked periodically.

use super::{CheckResult, FirstApplication, ensure};
use matrixai_state::State;

const NAME: &str = "money conserved";
/// The number of entries between two full invariant checks, each of which scans the whole state.
const FULL_CHECK_INTERVAL: u64 = 1_000;

/// Tracks the sum of all money movements so far.
#[derive(Debug, Default)]
pub struct ConservationChecker {
    moved: i128,
    sequence: u64,
}

impl ConservationChecker {
    /// Checks the money movements of a newly applied entry.
    ///
    /// # Errors
    /// Fails if money appeared or vanished.
    pub fn applied(&mut self, first: FirstApplication<'_>) -> CheckResult {
        for movement in &first.seen.applied.movements {
            self.moved += movement.balance_change + movement.held_change;
            self.sequence += 1;
            let (wanted, found) = (self.sequence, movement.sequence);
            ensure(NAME, wanted == found, || format!("movement {wanted} has the number {found}"))?;
        }
        let made = i128::try_from(first.after.minted().units()).unwrap_or(i128::MAX)
            - i128::try_from(first.after.burned().units()).unwrap_or(i128::MAX);
        let index = first.seen.entry.index;
        ensure(NAME, self.moved == made, || {
            format!("after entry {index} movements sum to {}, not to {made}", self.moved)
        })?;
        if index.is_multiple_of(FULL_CHECK_INTERVAL) {
            Self::check_all_invariants(first.after)
        } else {
            Ok(())
        }
    }

    /// Runs all of the state machine's own invariant checks.
    ///
    /// # Errors
    /// Returns the first invariant that does not hold.
    pub fn check_all_invariants(state: &State) -> CheckResult {
        let broken = state.check_invariants();
        ensure(NAME, broken.is_ok(), || format!("at {}: {broken:?}", state.index()))
    }
}
