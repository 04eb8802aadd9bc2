//! Solo work units, which a machine computes alone whenever it is idle. They determine its weight
//! in block elections (protocol.md §6.1).
//!
//! The inputs are derived from the machine's key, so results cannot be shared. After the machine
//! has committed to a digest, the beacon samples one unit in n, and the coordinators recompute one
//! of its rows as in any spot check (`inquiry.rs`). If the row is correct, the unit counts n times.
//! A machine that computes only a fraction of the rows passes only that fraction of the checks, and
//! is suspended when it fails one.

use super::{inquiry, sampling};
use crate::{
    context::Context,
    ids::{CampaignId, Hash, MachineId, UnitId},
    outcome::Refusal,
    rows::{
        blocks::{OwnKey, OwnRow, OwnUnit},
        drilling::{Replica, ReplicaState, UnitOrigin, UnitRow, UnitState},
        inquiries::{Judgement, Method, Party},
    },
    state::State,
};
use matrixai_protocol::{
    blocks::{own_seed, own_workload},
    drilling::canary_draw,
};

/// The bounds in ms on a solo unit's target duration, which is a tenth of the block interval.
/// Shorter units would fill the log, and longer ones would be lost to interruptions.
const UNIT_MS: (u64, u64) = (2_000, 60_000);
/// The minimum average time in ms between two checks by the coordinators: across all machines, and
/// for one machine when units are long.
const CHECK_EVERY_MS: u64 = 500;
const CHECK_OF_A_MACHINE_MS: u64 = 8_000;
/// A machine gets no further solo unit while this many of its units wait for their beacon round, or
/// this many row challenges are unanswered.
const WAITING_MAX: u32 = 4;
/// The maximum number of solo units processed in one beacon round. The remaining units go first in
/// the next round.
const DRAWN_PER_BEAT_MAX: usize = 4_096;
/// A benchmark work unit that a machine computes alone uses at most the machine's memory divided by
/// this number.
const MEMORY_PARTS: u64 = 4;

impl State {
    /// Returns the number and size of the solo unit that a machine should compute now, if it is
    /// idle.
    pub(crate) fn own_unit(&self, machine: MachineId) -> Option<(u64, u32)> {
        let idle =
            self.machines.get(&machine).is_some_and(|row| row.slot.is_none() && row.is_free());
        eligible_progress(self, machine).filter(|_| idle).map(|row| (row.number, row.size))
    }

    /// Returns the artifacts with the per-row result digests of the benchmark work units that
    /// machines computed alone and that passed their check.
    pub fn checked_own_rows(&self) -> impl Iterator<Item = Hash> {
        let own =
            self.drilling.units.iter().filter(|(_, row)| matches!(row.source, UnitOrigin::Own(_)));
        let parties =
            own.filter_map(|(_, row)| row.inquiry.as_ref()).flat_map(|inquiry| &inquiry.parties);
        parties.filter(|party| party.judgement == Judgement::Right).filter_map(|party| party.rows)
    }
}

/// Returns a machine's progress through the benchmark work units that it computes alone, if it may
/// commit to the result of the next one.
fn eligible_progress(state: &State, machine: MachineId) -> Option<OwnRow> {
    if !state.has_blocks() || !state.machines.get(&machine)?.drills() {
        return None;
    }
    let row = state.drilling.own.get(&machine).copied().unwrap_or_default();
    let unanswered = state.queues.get(&machine).map_or(0, |queue| queue.rows.len());
    (row.waiting < WAITING_MAX && unanswered < WAITING_MAX as usize).then_some(row)
}

fn unit_ms(state: &State) -> u64 {
    (state.block_ms() / 10).clamp(UNIT_MS.0, UNIT_MS.1)
}

/// Returns the size that would have met the target duration `unit_ms`, given that `size` took
/// `took_ms`.
fn shrunk(size: u32, took_ms: u64, unit_ms: u64) -> u32 {
    size.saturating_sub(took_ms.checked_div(unit_ms).and_then(u64::checked_ilog2).unwrap_or(0))
}

/// Records a machine's commitment to the result of a benchmark work unit that it computed alone,
/// and issues its next unit.
pub(crate) fn commit(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    number: u64,
    size: u32,
    digest: Hash,
) -> Result<(), Refusal> {
    if !state.has_blocks() {
        return Err(Refusal::NoBlocks);
    }
    let row =
        eligible_progress(state, machine).filter(|row| (row.number, row.size) == (number, size));
    let row = row.ok_or(Refusal::StaleAttempt)?;
    let (unit_ms, took_ms) = (unit_ms(state), ctx.now_ms.saturating_sub(row.since_ms));
    let memory_max_bytes =
        state.machines.get(&machine).map_or(0, |row| row.inventory.ram_bytes / MEMORY_PARTS);
    let (larger, quick) = (size.saturating_add(1), took_ms < unit_ms / 2);
    let grows = quick
        && own_workload(larger).is_some_and(|workload| workload.memory_bytes() <= memory_max_bytes);

    // A machine that keeps finishing its benchmark work units quickly must not be checked more
    // often than other machines.
    let every_ms = if quick && !grows {
        took_ms.max(state.genesis.beat_ms / 2).clamp(1, unit_ms)
    } else {
        unit_ms
    };
    let of_all = state.machines.online().len().saturating_mul(CHECK_EVERY_MS).div_ceil(every_ms);
    let of_one = unit_ms.div_ceil(CHECK_OF_A_MACHINE_MS).saturating_mul(unit_ms).div_ceil(every_ms);
    let one_in = u32::try_from(of_all.max(of_one)).unwrap_or(u32::MAX);
    let key = (state.beats.newest().after_now(), machine, number);
    state.drilling.own_draws.insert(key, OwnUnit { size, digest, one_in });

    let size = if grows { larger } else { shrunk(size, took_ms, unit_ms) };
    let (number, waiting) = (number.saturating_add(1), row.waiting.saturating_add(1));
    state.drilling.own.insert(machine, OwnRow { number, size, since_ms: ctx.now_ms, waiting });
    ctx.notify_machine(machine);
    Ok(())
}

/// Handles the start or end of a lease in a machine's slot. The machine may now be idle, or the lease
/// may have interrupted its solo unit, the benchmark that it computes alone while idle. A machine that
/// cannot finish a unit between two interruptions gets a smaller one.
pub(crate) fn on_slot_changed(state: &mut State, ctx: &mut Context, machine: MachineId) {
    if !state.has_blocks() {
        return;
    }
    ctx.notify_machine(machine);
    let busy = state.machines.get(&machine).is_some_and(|row| row.slot.is_some());
    let Some(row) = state.drilling.own.get(&machine).copied().filter(|_| busy) else { return };
    let size = shrunk(row.size, ctx.now_ms.saturating_sub(row.since_ms), unit_ms(state));
    if size != row.size {
        state.drilling.own.insert(machine, OwnRow { size, since_ms: ctx.now_ms, ..row });
    }
}

/// Samples which of the solo units waiting for this beacon round are checked. If the round produced
/// no randomness, none is checked, because sampling again would give the leader a second chance to
/// influence the outcome.
pub(crate) fn on_beacon_round(state: &mut State, ctx: &mut Context) {
    let last = (state.beats.newest().number, MachineId([0xff; 20]), u64::MAX);
    let due = state.drilling.own_draws.range(..=last).take(DRAWN_PER_BEAT_MAX);
    for (key, unit) in due.map(|(key, unit)| (*key, *unit)).collect::<Vec<_>>() {
        let (round, machine, _) = key;
        let randomness = state.beats.values_of(round).solo;
        state.drilling.own_draws.remove(&key);
        if let Some(row) = state.drilling.own.get_mut(&machine) {
            if row.waiting >= WAITING_MAX {
                ctx.notify_machine(machine);
            }
            row.waiting = row.waiting.saturating_sub(1);
        }
        if let Some((row, sampled)) =
            randomness.and_then(|randomness| sampled(state, ctx, &randomness, key, unit))
        {
            let (id, party) = (
                row.id,
                Party { machine, digest: unit.digest, rows: None, judgement: Judgement::Open },
            );
            sampling::store_unit(state, ctx, row);
            inquiry::open(state, ctx, id, Method::Sample(sampled), vec![party]);
        }
    }
}

/// If the beacon samples this solo unit, returns a `UnitRow` for the inquiry and the index of the
/// row to recompute.
fn sampled(
    state: &State,
    ctx: &Context,
    randomness: &Hash,
    (_, machine, number): OwnKey,
    unit: OwnUnit,
) -> Option<(UnitRow, u64)> {
    let machine_row =
        state.machines.get(&machine).filter(|row| !row.revoked && !row.proven_wrong())?;
    let (seed, beacon) =
        (own_seed(&state.cluster_id, &machine_row.key, number), state.beats.newest());
    let id = UnitId(*seed.first_chunk()?);
    let mut draw = canary_draw(randomness, &id.0);
    let workload = own_workload(unit.size).filter(|_| draw.below(unit.one_in.into()) == 0)?;
    let replica = Replica {
        machine,
        owner: machine_row.owner,
        attempt: 1,
        state: ReplicaState::Revealed,
        drawn_ms: ctx.now_ms,
        granted_ms: 0,
        committed_ms: 0,
        elapsed_us: 0,
        before_ops: 0,
        commitment: None,
        digest: Some(unit.digest),
    };
    let row = UnitRow {
        id,
        campaign: CampaignId::STANDING,
        number: u32::try_from(number).unwrap_or(u32::MAX),
        workload,
        seed,
        beat: beacon.number,
        beacon: beacon.r,
        source: UnitOrigin::Own(unit.one_in),
        unconfirmed: false,
        state: UnitState::Accepted,
        quorum: 1,
        replicas: vec![replica],
        short_since_ms: None,
        reveal_by_ms: 0,
        decided_ms: ctx.now_ms,
        inquiry: None,
    };
    Some((row, draw.below(workload.rows())))
}
