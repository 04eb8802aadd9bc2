//! How often an idle cluster beats. Beats and the attestations that follow them are nearly all that such a cluster logs, and they
//! consist of proofs and signatures that no compression shrinks. So the leader proposes them rarely while nothing needs them.
//!
//! Jobs do not wait for this. A command is logged at once, and the beat that it needs is then overdue and follows immediately.

use matrixai_state::{Applied, Signer, State};

/// Time between two beats of an idle cluster, ms. With three coordinators that makes about 5 MB a day in the log and the archive. It
/// stays below the minute after which `cluster status` calls the ledger's time and the clocks apart.
pub(crate) const IDLE_BEAT_MS: u64 = 30_000;
/// The full rate continues for this many epochs after any activity, so that its entries are promptly sealed and attested.
const TRAILING_EPOCHS: u64 = 3;
/// The full rate also continues for at least this long, ms.
const TRAILING_MS_MIN: u64 = 20_000;

/// Whether the cluster is idle, as far as this coordinator has seen.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Beats that were applied since the last activity.
    quiet_beats: u64,
    /// A log index, whether its state needs every beat, and the ledger time at which it next needs an entry.
    needs: Option<(u64, bool, Option<u64>)>,
}

impl Pace {
    /// Notes an applied entry. Commands of coordinators and machines are routine, and count only through what the state then needs.
    pub(super) fn applied(&mut self, state: &State, entry: &Applied) {
        let by_account = |key| matches!(state.key_role(key), Some(Signer::Account(_)));
        if self.quiet_beats > 0 && entry.results.iter().any(|result| by_account(&result.key)) {
            self.wake();
        }
    }

    /// Notes an applied beat.
    pub(super) fn beat(&mut self) {
        self.quiet_beats = self.quiet_beats.saturating_add(1);
    }

    /// Returns to the full rate.
    pub(super) fn wake(&mut self) {
        self.quiet_beats = 0;
    }

    /// Whether a beat that is due at the full rate should still wait. The last one was applied `waited_ms` ago.
    pub(super) fn defers(&mut self, state: &State, ledger_ms: u64, waited_ms: u64) -> bool {
        let known = self.needs.filter(|(index, ..)| *index == state.index());
        let needs = known.unwrap_or_else(|| (state.index(), state.needs_every_beat(), state.next_due_ms()));
        let (_, every_beat, due_ms) = *self.needs.insert(needs);
        if every_beat {
            self.wake();
        }
        let genesis = state.genesis_config();
        let trailing_beats = (TRAILING_EPOCHS * u64::from(genesis.epoch_beats)).max(TRAILING_MS_MIN / genesis.beat_ms);
        self.quiet_beats >= trailing_beats && waited_ms < IDLE_BEAT_MS && due_ms.is_none_or(|due_ms| ledger_ms < due_ms)
    }
}
