//! Retires the machines that have been offline or revoked for 90 days, and reinstates those that return.
//!
//! A machine's main row stays in the state, and so do its speeds, its credit and its track records. Its
//! identity, its owner, a revocation and a bad record therefore never depend on a record being available.
//! The rows that retire are the declarations of its worker, which repeats them in every session, its
//! daily power, its empty queue, and the envelope with which its owner has enrolled or confirmed it.
//! Only that envelope has to come back, which a `Recall` does.

use super::append::append;
use crate::{
    arrays::authorisations,
    budgets::{self, MACHINE_BYTES, RETIRED_MACHINE_BYTES},
    command::arrays::Abilities,
    context::Context,
    ids::{Hash, MachineId},
    invariants::ensure,
    job_rows::RetiredRows,
    market::index_sync,
    part,
    rows::{machines::MachineRow, records::RetiredMachine},
    state::State,
};
use matrixai_proto::v1::{self, RecordKind};
use std::{
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
};

/// The time for which a machine must be offline or revoked before it retires, in ms.
pub const MACHINE_ABSENCE_MS: u64 = 90 * 86_400_000;
/// The number of machines that one log entry examines.
const EXAMINED_MAX: usize = 16;
/// The bytes that a machine's retirement returns to its owner's budget, apart from its envelope.
const RELEASED_BYTES: u64 = MACHINE_BYTES - RETIRED_MACHINE_BYTES;

impl State {
    /// Returns the position of a machine's record if the machine has retired and has not returned.
    pub fn machine_record(&self, machine: MachineId) -> Option<u64> {
        self.records.machines.get(&machine).map(|row| row.position)
    }

    /// Returns the position of the record from which a `Recall` can restore the envelope that names a
    /// machine's owner, unless the state has such an envelope or never had one.
    pub fn retired_envelope(&self, machine: MachineId) -> Option<u64> {
        self.records.envelopes.get(&machine).copied()
    }
}

/// Examines the next few machines in order of id, and retires those that have departed. A sweep needs
/// neither a timer for each lost connection nor a migration of the machines that are already offline.
pub(crate) fn sweep(state: &mut State, ctx: &mut Context) {
    if ctx.now_ms.saturating_sub(state.genesis.created_ms) < MACHINE_ABSENCE_MS {
        return;
    }
    let start = state.records.swept.get(&()).copied().map_or(Unbounded, Excluded);
    let mut rows = state.machines.rows().range((start, Unbounded));
    let (mut departed, mut last) = (Vec::new(), None);
    for (machine, row) in rows.by_ref().take(EXAMINED_MAX) {
        departed.extend(can_retire(state, ctx.now_ms, row).then_some(*machine));
        last = Some(*machine);
    }
    let has_more = rows.next().is_some();
    match last.filter(|_| has_more) {
        Some(last) => state.records.swept.insert((), last),
        None => state.records.swept.remove(&()),
    };
    for machine in departed {
        retire(state, ctx, machine);
    }
}

fn can_retire(state: &State, now_ms: u64, row: &MachineRow) -> bool {
    let machine = row.id;
    !row.online
        && now_ms.saturating_sub(row.seen_ms) >= MACHINE_ABSENCE_MS
        && !state.records.machines.contains(&machine)
        && row.is_free()
        && row.slot.is_none()
        && state.capacity(machine).is_none_or(|of| of.user.is_none() && of.additional.is_empty())
        && state.stake(machine).is_none_or(|of| of.locked.is_zero())
        && state.weight(machine).is_none_or(|of| of.deposit.is_zero())
        && state.disputes_of(machine).next().is_none()
        && state.market.offers_of(machine).next().is_none()
        && state.pools.member(machine).is_none()
}

fn retire(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some((owner, is_revoked)) = state.machine(machine).map(|row| (row.owner, row.revoked))
    else {
        return;
    };
    let (position, plays_disputes) = (state.records_end(), state.plays_disputes(machine));
    let mut rows = RetiredRows::default();
    state.machines.take_declarations(machine, &mut rows);
    state.arrays.take_capacity(machine, &mut rows);
    state.queues.take_if_empty(machine, &mut rows);
    state.power.take_days(machine, &mut rows);
    let has_envelope = authorisations::take(state, machine, &mut rows);
    if is_revoked {
        state.records.forget_envelope(machine);
    } else if has_envelope {
        state.records.envelopes.insert(machine, position);
    }
    state.records.machines.insert(machine, RetiredMachine { position, plays_disputes });
    budgets::release(state, owner, RELEASED_BYTES);
    append(state, ctx, (RecordKind::Machine, machine.0), None, rows);
}

/// Ends the retirement of a machine that comes online or declares its capacity. Its owner is charged
/// again, but no budget refuses the machine's return.
pub(crate) fn reinstate(state: &mut State, now_ms: u64, machine: MachineId) {
    let Some(retired) = state.records.machines.remove(&machine) else { return };
    let abilities = Abilities::default().with(Abilities::DISPUTES, retired.plays_disputes);
    state.machines.set_abilities(machine, abilities);
    // A declaration can precede the report that the machine is online, and must not retire again meanwhile.
    state.machines.set_seen(&machine, now_ms);
    if let Some(owner) = state.machine(machine).map(|row| row.owner) {
        budgets::charge(state, now_ms, owner, RELEASED_BYTES);
    }
}

/// Keeps the envelope in a machine's proven record in the state again.
pub(super) fn restore_envelope(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    record: &v1::Record,
) {
    type Row = (Hash, (u32, Arc<[u8]>));
    state.records.forget_envelope(machine);
    for page in record.tables.iter().filter(|page| page.table == "kept_envelopes") {
        // The state machine has written every proven record, so its rows are valid.
        for (hash, (_, envelope)) in part::decode::<Vec<Row>>(&page.rows).unwrap_or_default() {
            authorisations::restore(state, ctx.now_ms, machine, (hash, envelope));
        }
    }
    // The worker may have declared its abilities while the envelope was absent.
    let abilities = state.abilities(machine);
    let confirmed = abilities.with(Abilities::CONFIRMED, abilities.contains(Abilities::DECRYPTS));
    if state.machines.set_abilities(machine, confirmed) {
        index_sync::machine_changed(state, ctx, machine);
    }
}

/// Checks that a retired machine is offline and has none of the rows that retire, and that a machine's
/// envelope is not both in the state and waiting for a `Recall`.
pub(super) fn check(state: &State) -> Result<(), String> {
    for (&machine, retired) in state.records.machines.iter() {
        let is_offline = state.machine(machine).is_some_and(|row| !row.online);
        ensure(is_offline && retired.position < state.records_end(), || {
            format!("retired machine {machine} is unknown, is online or has no record")
        })?;
        let has_rows = state.machines.has_declarations(machine)
            || state.capacity(machine).is_some()
            || !state.power_days(&[machine]).is_empty();
        ensure(!has_rows, || {
            format!("retired machine {machine} has rows that should have retired")
        })?;
    }
    for (&machine, &position) in state.records.envelopes.iter() {
        let is_valid = state.machine(machine).is_some()
            && position < state.records_end()
            && state.authorisations(machine.0).next().is_none();
        ensure(is_valid, || {
            format!("the retired envelope of machine {machine} has no record, or was replaced")
        })?;
    }
    Ok(())
}
