//! Computes when the state next needs a log entry if no command arrives. The leader uses this to
//! slow the beacon of an idle cluster. No state transition depends on it.

use crate::{rows::machines::MachineRow, state::State};

impl State {
    /// Returns whether the cluster needs beacon rounds at the full rate.
    ///
    /// Emission and blocks are scheduled in epochs, so a cluster that has either always needs them.
    /// Otherwise they are needed while work is in progress, because bills and deadlines are
    /// computed from the time of the newest entry, and while anything is waiting for randomness.
    pub fn needs_every_beat(&self) -> bool {
        let emits =
            !self.genesis.economy.emission_of(self.closed_epochs().saturating_add(1)).is_zero();
        let works = |row: &MachineRow| row.slot.is_some() || !row.is_free();
        emits
            || self.has_blocks()
            || self.open_block().is_some()
            || self.beats.is_awaited()
            || self.next_beacon_key().is_some()
            || self.arrays.has_leases()
            || self.market.has_rentals_or_backlog()
            || self.online_rows().any(works)
            || self.drilling_due_ms().is_some_and(|due_ms| due_ms <= self.now_ms())
    }

    /// Returns the ledger time, in ms, at which the next timer, hold or drilling work unit falls
    /// due. A log entry is needed to process it.
    pub fn next_due_ms(&self) -> Option<u64> {
        let timer_ms = self.timers.first().map(|(due_ms, _)| due_ms);
        [timer_ms, self.ledger.first_hold_expiry_ms(), self.drilling_due_ms()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns when the next drilling work unit is due. An open campaign needs no entry unless a
    /// machine that drills is online.
    fn drilling_due_ms(&self) -> Option<u64> {
        let drills = |machine| self.machines.get(&machine).is_some_and(MachineRow::drills);
        let measures =
            self.genesis.benchmarks_newcomers && self.drilling.newcomer_ids().any(drills);
        let due_ms = if measures { Some(0) } else { self.drilling.next_draw_ms() };
        due_ms.filter(|_| self.online_rows().any(MachineRow::drills))
    }

    fn online_rows(&self) -> impl Iterator<Item = &MachineRow> {
        self.online_machines().filter_map(|machine| self.machines.get(&machine))
    }
}
