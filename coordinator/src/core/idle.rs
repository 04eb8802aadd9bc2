//! Slows the beacon on an idle cluster. Beacon rounds and their attestations make up nearly all of
//! an idle cluster's log, and their proofs and signatures are incompressible, so the leader
//! proposes them rarely while nothing needs them.
//!
//! This does not delay jobs. A command is logged immediately, and the beacon round that it needs is
//! then overdue and follows at once.

use super::liveness::SLICE_MAX;
use matrixai_state::{Applied, Signer, State};

/// The interval between beacon rounds on an idle cluster, in milliseconds. With three coordinators
/// this adds about 5 MB a day to the log and the archive. It is below the one minute at which
/// `cluster status` reports clock skew.
pub(crate) const IDLE_BEACON_INTERVAL_MS: u64 = 30_000;
/// The full rate continues for this many epochs after any activity, so that its entries are
/// promptly sealed and attested.
const TRAILING_EPOCHS: u64 = 3;
/// The minimum time for which the full rate continues after any activity, in milliseconds.
const TRAILING_MS_MIN: u64 = 20_000;

/// Tracks whether the cluster is idle, as seen by this coordinator.
#[derive(Debug, Default)]
pub(super) struct IdleTracker {
    /// The number of rounds of the randomness beacon that were applied since the cluster's last
    /// activity.
    idle_rounds: u64,
    /// A cache for one log index: whether that state needs every beacon round, and the ledger time
    /// at which it next needs an entry.
    needs: Option<(u64, bool, Option<u64>)>,
}

impl IdleTracker {
    /// Records an applied entry. Only accounts' commands count as activity; those of coordinators
    /// and machines matter only through what the state then needs.
    pub(super) fn applied(&mut self, state: &State, entry: &Applied) {
        let by_account = |key| state.key_role(key).and_then(Signer::member).is_some();
        if self.idle_rounds > 0 && entry.results.iter().any(|result| by_account(&result.key)) {
            self.wake();
        }
    }

    /// Records that a round of the randomness beacon was applied.
    pub(super) fn on_round(&mut self) {
        self.idle_rounds = self.idle_rounds.saturating_add(1);
    }

    /// Returns the randomness beacon, which slows down on an idle cluster, to its full rate.
    pub(super) fn wake(&mut self) {
        self.idle_rounds = 0;
    }

    /// Whether a beacon round that is due at the full rate should still wait. The last round was
    /// applied `waited_ms` ago.
    pub(super) fn defers(&mut self, state: &State, ledger_ms: u64, waited_ms: u64) -> bool {
        // Finding out whether a cluster is idle takes a visit to every online machine, which would
        // delay Raft's heartbeats in a large network.
        if state.online_machines().nth(SLICE_MAX).is_some() {
            self.wake();
            return false;
        }
        let known = self.needs.filter(|(index, ..)| *index == state.index());
        let needs =
            known.unwrap_or_else(|| (state.index(), state.needs_every_beat(), state.next_due_ms()));
        let (_, every_beat, due_ms) = *self.needs.insert(needs);
        if every_beat {
            self.wake();
        }
        let genesis = state.genesis_config();
        let trailing_beats = (TRAILING_EPOCHS * u64::from(genesis.epoch_beats))
            .max(TRAILING_MS_MIN / genesis.beat_ms);
        self.idle_rounds >= trailing_beats
            && waited_ms < IDLE_BEACON_INTERVAL_MS
            && due_ms.is_none_or(|due_ms| ledger_ms < due_ms)
    }
}
