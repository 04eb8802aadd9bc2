//! Units that a machine has alone, whenever it has nothing else to do: they give it its weight (protocol.md §6.1).
//!
//! Their inputs follow from its key, so nobody can share a result. Once it has committed to a digest the beacon draws one unit in n, and
//! the coordinators compute a row of that as in any spot check (`inquiry.rs`). If the row is right, the unit counts n times. Whoever
//! computes a part of the rows passes as rarely as that, and is suspended otherwise.

use super::{draw, inquiry};
use crate::{
    context::Context,
    ids::{CampaignId, Hash, MachineId, UnitId},
    outcome::Refusal,
    rows::{
        blocks::{OwnKey, OwnRow, OwnUnit},
        drilling::{Replica, ReplicaState, Source, UnitRow, UnitState},
        inquiries::{Judgement, Method, Party},
    },
    state::State,
};
use matrixai_protocol::{
    blocks::{own_seed, own_workload},
    drilling::canary_draw,
};

/// A unit should take a tenth of a block, within these bounds, ms: shorter ones fill the log, longer ones are lost to interruptions.
const UNIT_MS: (u64, u64) = (2_000, 60_000);
/// Coordinators check a unit in so many ms at most, and of one machine no more often than in so many where units are long.
const CHECK_EVERY_MS: u64 = 500;
const CHECK_OF_A_MACHINE_MS: u64 = 8_000;
/// Units of a machine that wait for their beat, and those whose rows it has not shown, before it is given no more.
const WAITING_MAX: u32 = 4;
/// Units that one beat decides about; the others are first at the next one.
const DRAWN_PER_BEAT_MAX: usize = 4_096;
/// A unit takes at most one part in so many of a machine's memory.
const MEMORY_PARTS: u64 = 4;

impl State {
    /// Number and size of the own unit that a machine is to compute now, if it is idle.
    pub(crate) fn own_unit(&self, machine: MachineId) -> Option<(u64, u32)> {
        let idle = self.machines.get(&machine).is_some_and(|row| row.slot.is_none() && row.is_free());
        next(self, machine).filter(|_| idle).map(|row| (row.number, row.size))
    }

    /// The artifacts with the rows of own units that were found right.
    pub fn checked_own_rows(&self) -> impl Iterator<Item = Hash> {
        let own = self.drilling.units.iter().filter(|(_, row)| matches!(row.source, Source::Own(_)));
        let parties = own.filter_map(|(_, row)| row.inquiry.as_ref()).flat_map(|inquiry| &inquiry.parties);
        parties.filter(|party| party.judgement == Judgement::Right).filter_map(|party| party.rows)
    }
}

/// The row of a machine that may commit to its next unit.
fn next(state: &State, machine: MachineId) -> Option<OwnRow> {
    if !state.has_blocks() || !state.machines.get(&machine)?.drills() {
        return None;
    }
    let row = state.drilling.own.get(&machine).copied().unwrap_or_default();
    let unshown = state.queues.get(&machine).map_or(0, |queue| queue.rows.len());
    (row.waiting < WAITING_MAX && unshown < WAITING_MAX as usize).then_some(row)
}

fn unit_ms(state: &State) -> u64 {
    (state.block_ms() / 10).clamp(UNIT_MS.0, UNIT_MS.1)
}

/// The size that would have taken the right time, where this one has taken too long.
fn shrunk(size: u32, took_ms: u64, unit_ms: u64) -> u32 {
    size.saturating_sub(took_ms.checked_div(unit_ms).and_then(u64::checked_ilog2).unwrap_or(0))
}

/// A machine commits to its unit, and has the next.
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
    let row = next(state, machine).filter(|row| (row.number, row.size) == (number, size));
    let row = row.ok_or(Refusal::StaleAttempt)?;
    let (unit_ms, took_ms) = (unit_ms(state), ctx.now_ms.saturating_sub(row.since_ms));
    let room = state.machines.get(&machine).map_or(0, |row| row.inventory.ram_bytes / MEMORY_PARTS);
    let (larger, quick) = (size.saturating_add(1), took_ms < unit_ms / 2);
    let grows = quick && own_workload(larger).is_some_and(|workload| workload.memory_bytes() <= room);

    // A machine whose units stay quick must not be checked more often than others.
    let every_ms = if quick && !grows { took_ms.max(state.genesis.beat_ms / 2).clamp(1, unit_ms) } else { unit_ms };
    let of_all = state.machines.online().len().saturating_mul(CHECK_EVERY_MS).div_ceil(every_ms);
    let of_one = unit_ms.div_ceil(CHECK_OF_A_MACHINE_MS).saturating_mul(unit_ms).div_ceil(every_ms);
    let one_in = u32::try_from(of_all.max(of_one)).unwrap_or(u32::MAX);
    let key = (state.beats.newest().after_now(), machine, number);
    state.drilling.own_draws.insert(key, OwnUnit { size, digest, one_in });

    let size = if grows { larger } else { shrunk(size, took_ms, unit_ms) };
    let (number, waiting) = (number.saturating_add(1), row.waiting.saturating_add(1));
    state.drilling.own.insert(machine, OwnRow { number, size, since_ms: ctx.now_ms, waiting });
    ctx.owed(machine);
    Ok(())
}

/// A machine's slot was looked at: it may be idle now, or have lost its own unit to other work. One that never gets through its unit
/// between two interruptions is given a smaller one.
pub(crate) fn look_at(state: &mut State, ctx: &mut Context, machine: MachineId) {
    if !state.has_blocks() {
        return;
    }
    ctx.owed(machine);
    let busy = state.machines.get(&machine).is_some_and(|row| row.slot.is_some());
    let Some(row) = state.drilling.own.get(&machine).copied().filter(|_| busy) else { return };
    let size = shrunk(row.size, ctx.now_ms.saturating_sub(row.since_ms), unit_ms(state));
    if size != row.size {
        state.drilling.own.insert(machine, OwnRow { size, since_ms: ctx.now_ms, ..row });
    }
}

/// Draws which of the units that wait for this beat are checked. Without randomness none is: a second draw would be the leader's second chance.
pub(crate) fn on_beat(state: &mut State, ctx: &mut Context, randomness: Option<Hash>) {
    let last = (state.beats.newest().number, MachineId([0xff; 20]), u64::MAX);
    let due = state.drilling.own_draws.range(..=last).take(DRAWN_PER_BEAT_MAX);
    for (key, unit) in due.map(|(key, unit)| (*key, *unit)).collect::<Vec<_>>() {
        let (_, machine, _) = key;
        state.drilling.own_draws.remove(&key);
        if let Some(row) = state.drilling.own.get_mut(&machine) {
            if row.waiting >= WAITING_MAX {
                ctx.owed(machine);
            }
            row.waiting = row.waiting.saturating_sub(1);
        }
        if let Some((row, drawn)) = randomness.and_then(|randomness| drawn(state, ctx, &randomness, key, unit)) {
            let (id, party) = (row.id, Party { machine, digest: unit.digest, rows: None, judgement: Judgement::Open });
            draw::keep(state, ctx, row);
            inquiry::open(state, ctx, id, Method::Sample(drawn), vec![party]);
        }
    }
}

/// The unit as inquiries know it, and the row that is computed, if the beacon draws it.
fn drawn(
    state: &State,
    ctx: &Context,
    randomness: &Hash,
    (_, machine, number): OwnKey,
    unit: OwnUnit,
) -> Option<(UnitRow, u64)> {
    let of = state.machines.get(&machine).filter(|row| !row.revoked && !row.proven_wrong())?;
    let (seed, beacon) = (own_seed(&state.cluster_id, &of.key, number), state.beats.newest());
    let id = UnitId(*seed.first_chunk()?);
    let mut draw = canary_draw(randomness, &id.0);
    let workload = own_workload(unit.size).filter(|_| draw.below(unit.one_in.into()) == 0)?;
    let replica = Replica {
        machine,
        owner: of.owner,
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
        source: Source::Own(unit.one_in),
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
