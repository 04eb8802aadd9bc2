//! Elections whose candidates are not fixed before the beacon's value is known.
//!
//! A leader knows a round's value before it proposes the round, and can first log its accomplices'
//! offers and pauses. If the value selected a position in the list of candidates, adding or removing
//! other machines would move an accomplice to that position. Here the value gives each machine a
//! rank that is independent of the other candidates (rendezvous hashing). An accomplice then wins
//! only if it would also have won with all the accomplices' machines taking part.

use crate::{ids::MachineId, state::State};
use matrixai_protocol::philox::{Draw, mix64};

/// A random order of all machines.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ranking(u64);

impl Ranking {
    /// Draws a ranking. Returns `None` while the beacon has no threshold key: the leader then chooses or
    /// foresees the values themselves, and an election draws a position instead.
    pub(crate) fn draw(state: &State, draw: &mut Draw) -> Option<Self> {
        state.beacon_key().map(|_| Self(draw.next_u64()))
    }

    /// Returns a machine's rank. The candidate with the lowest rank is elected.
    pub(crate) fn of(self, machine: MachineId) -> u64 {
        let (words, _) = machine.0.as_chunks::<8>();
        words.iter().fold(self.0, |rank, word| mix64(rank ^ u64::from_le_bytes(*word)))
    }
}
