//! Drawing quorums: which machines get which unit, by the beacon alone. No machine picks its units or its partners.

use super::{
    CampaignRow, REDUNDANCY_MIN, REPLICAS_MAX, Replica, ReplicaState, UNITS_KEPT_MAX, UnitRow, UnitState,
    again::{self, Source},
    credibility,
    decide::{shorten, wants_members},
    inquiry, sets, standing, unconfirmed,
};
use crate::{
    accounts::keys,
    context::Context,
    ids::{AccountId, CampaignId, Hash, MachineId, UnitId},
    leases,
    machines::qualities::measured_by,
    power,
    state::State,
};
use matrixai_protocol::{
    drilling::{Workload, assignment_draw, unit_seed},
    philox::Draw,
};
use std::collections::{BTreeMap, BTreeSet};

/// Quorums and replacements drawn at one beat.
const DRAWS_PER_BEAT_MAX: usize = 64;
/// Drills that may wait for a machine.
const DRILLS_WAITING_MAX: usize = 16;
/// Machines looked at for one quorum: where so many of them fail, their owners are too few.
const CANDIDATES_SEEN_MAX: usize = 1_024;
/// In a network of at least [`GATHERED_OF_MIN`] machines a beat's quorums are drawn from so many of them, who are drawn first: so each is
/// given several units at a time, which it computes in one go and commits to together (`sets.rs`). For each unit any quorum is
/// as likely as any other, as it would be without.
const GATHERED: usize = 32;
const GATHERED_OF_MIN: usize = 4 * GATHERED;
/// What stands for a unit where a beat's draw is no unit's.
const NO_UNIT: UnitId = UnitId([0; 20]);
/// How often one machine may be drawn for one unit: once more after it forfeited, in networks that have no other.
const ATTEMPTS_OF_A_MACHINE_MAX: usize = 2;

/// A machine that may be drawn, with the drills it still has room for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    machine: MachineId,
    owner: AccountId,
    payee: AccountId,
    ram_bytes: u64,
    room: usize,
}

impl Candidate {
    fn of(state: &State, machine: MachineId) -> Option<Self> {
        let row = state.machines.get(&machine).filter(|row| row.drills())?;
        if state.power.get(&machine).is_some_and(|row| row.drawn_from_ms() > state.head.now_ms()) {
            return None;
        }
        let queue = state.queues.get(&machine);
        let waiting = queue.map_or(0, |queue| queue.drills.len());
        // Whoever has something to show is given nothing more before.
        let room = DRILLS_WAITING_MAX.checked_sub(waiting).filter(|room| *room > 0);
        let room = room.filter(|_| queue.is_none_or(|queue| queue.rows.is_empty()))?;
        let payee = keys::payee(state, row.owner);
        Some(Self { machine, owner: row.owner, payee, ram_bytes: row.inventory.ram_bytes, room })
    }

    fn holds(&self, state: &State, workload: &Workload) -> bool {
        unconfirmed::holds(state, (self.machine, self.ram_bytes), workload)
    }

    /// Who gains by what it does: members of a quorum have none in common.
    pub(super) fn parties(&self) -> [AccountId; 2] {
        [self.owner, self.payee]
    }
}

/// Every machine that is there, in order of id: the dense index that draws are over. What is to be known of one is looked up when
/// it is drawn.
#[derive(Debug)]
pub(super) struct Pool {
    machines: Vec<MachineId>,
    /// By place; none for those that may not be drawn now.
    candidates: BTreeMap<usize, Option<Candidate>>,
    /// Places that this beat's quorums are drawn from first (see [`GATHERED`]); none in small networks.
    gathered: Vec<usize>,
    /// Machines without an accepted unit that have hardly been drawn.
    newcomers: Vec<MachineId>,
    /// Those whose queues have got longer.
    drawn: BTreeSet<MachineId>,
}

/// Draws what is due at the beat that was just applied: first replacements, then what others left in dispute, then new
/// units, the campaign that has waited longest first.
pub(crate) fn on_beat(state: &mut State, ctx: &mut Context) {
    standing::renew(state, ctx);
    let short = take_short(state);
    let mut left = DRAWS_PER_BEAT_MAX.saturating_sub(short.len());
    let again = again::take_due(state, left);
    left = left.saturating_sub(again.len());
    let mut due = due_campaigns(state, ctx.now_ms);
    if short.is_empty() && again.is_empty() && due.is_empty() {
        return;
    }
    let mut pool = Pool::of(state);
    for unit in short {
        replace(state, ctx, &mut pool, unit);
    }
    for unit in again {
        again::draw(state, ctx, &mut pool, unit);
    }
    // Round by round, so that no campaign takes all draws.
    while left > 0 && !due.is_empty() {
        due.retain(|campaign| {
            let drawn = left > 0 && draw_unit(state, ctx, &mut pool, *campaign);
            left = left.saturating_sub(usize::from(drawn));
            drawn && is_due(state, ctx.now_ms, *campaign)
        });
    }
    // Only now, so that a free slot gets several at once.
    for machine in pool.drawn {
        ctx.look_for_work(machine);
    }
}

impl Pool {
    fn of(state: &State) -> Self {
        let machines: Vec<MachineId> = state.machines.online().iter().map(|(machine, ())| *machine).collect();
        let mut gathered = Vec::new();
        if machines.len() >= GATHERED_OF_MIN {
            let mut draw = assignment_draw(&state.beats.newest().r, &NO_UNIT.0);
            gathered = (0..GATHERED).map(|_| draw.below(machines.len() as u64) as usize).collect();
            gathered.sort_unstable();
            gathered.dedup();
        }
        let newcomers = state.drilling.newcomers.iter().map(|(machine, ())| *machine).collect();
        Self { machines, candidates: BTreeMap::new(), gathered, newcomers, drawn: BTreeSet::new() }
    }

    /// The machine at a place, if it may be drawn.
    fn at(&mut self, state: &State, place: usize) -> Option<Candidate> {
        let machine = *self.machines.get(place)?;
        *self.candidates.entry(place).or_insert_with(|| Candidate::of(state, machine))
    }

    /// Who is looked at first: a newcomer if there is one, so that it soon has a speed; where memory is measured, a machine whose own it
    /// would be.
    fn first(&mut self, state: &State, workload: &Workload, draw: &mut Draw) -> Option<MachineId> {
        if !workload.measures_memory() {
            let place = draw.below(self.newcomers.len().max(1) as u64) as usize;
            return (place < self.newcomers.len()).then(|| self.newcomers.swap_remove(place));
        }
        let bytes = workload.memory_bytes();
        let range = (bytes, MachineId([0; 20]))..=(measured_by(bytes), MachineId([0xff; 20]));
        let claimed = |machine: &MachineId| {
            let row = state.machines.get(machine).filter(|row| row.online);
            row.is_some_and(|row| !row.has_memory_measured(state.power.get(machine)))
        };
        let all = state.machines.by_memory().range(range).take(CANDIDATES_SEEN_MAX).map(|((_, machine), _)| *machine);
        let open: Vec<MachineId> = all.filter(claimed).collect();
        open.get(draw.below(open.len().max(1) as u64) as usize).copied()
    }

    /// Up to `wanted` machines that have nobody in common, with room and memory, as places in the pool, in the order drawn.
    /// The first gains most by it (see [`Pool::first`]); the others are anybody, so that newcomers are not among themselves.
    pub(super) fn choose(
        &mut self,
        state: &State,
        unit: &UnitId,
        wanted: usize,
        workload: &Workload,
        passes: impl Fn(&Candidate) -> bool,
    ) -> Vec<usize> {
        let mut draw = assignment_draw(&state.beats.newest().r, &unit.0);
        let (mut seen, mut parties) = (BTreeSet::new(), BTreeSet::new());
        let mut chosen = Vec::with_capacity(wanted);
        let first = self.first(state, workload, &mut draw);
        let mut first = first.and_then(|machine| self.machines.binary_search(&machine).ok());
        while chosen.len() < wanted && seen.len() < self.machines.len().min(CANDIDATES_SEEN_MAX) {
            // As long as half of those gathered have not been looked at: then one of them soon comes.
            let gathered = seen.len() < self.gathered.len() / 2;
            let among = if gathered { self.gathered.len() } else { self.machines.len() };
            let place = first.take().unwrap_or_else(|| {
                let drawn = draw.below(among as u64) as usize;
                self.gathered.get(drawn).copied().filter(|_| gathered).unwrap_or(drawn)
            });
            if !seen.insert(place) {
                continue;
            }
            let Some(candidate) = self.at(state, place) else { continue };
            let apart = candidate.parties().iter().all(|party| !parties.contains(party));
            if candidate.room > 0 && apart && passes(&candidate) && candidate.holds(state, workload) {
                parties.extend(candidate.parties());
                chosen.push(place);
            }
        }
        chosen
    }
}

fn due_campaigns(state: &State, now_ms: u64) -> Vec<CampaignId> {
    let mut due: Vec<(u64, CampaignId)> = state
        .drilling
        .drawing
        .iter()
        .filter(|(id, ())| is_due(state, now_ms, **id))
        .filter_map(|(id, ())| state.drilling.campaigns.get(id).map(|row| (row.drawn_ms, *id)))
        .collect();
    due.sort_unstable();
    due.into_iter().map(|(_, id)| id).collect()
}

fn is_due(state: &State, now_ms: u64, campaign: CampaignId) -> bool {
    state.drilling.campaigns.get(&campaign).is_some_and(|row| {
        row.drawn < row.units
            && state.beats.newest().number >= row.first_beat
            && (row.drawn == 0 || now_ms >= row.drawn_ms.saturating_add(row.interval_ms))
    })
}

/// Draws a campaign's next unit; `false` when too few machines can take it.
fn draw_unit(state: &mut State, ctx: &mut Context, pool: &mut Pool, campaign: CampaignId) -> bool {
    let Some(row) = state.drilling.campaigns.get(&campaign).cloned() else { return false };
    let number = row.made();
    let id = UnitId::of(campaign, number);
    let wanted = row.redundancy as usize;
    let mut chosen = pool.choose(state, &id, wanted, &row.workload, |_| true);
    let unconfirmed = chosen.len() < wanted;
    if unconfirmed {
        let lacks = |one: Candidate| unconfirmed::lacks_speed(state, one.machine, row.workload.kernel());
        chosen.retain(|place| pool.at(state, *place).is_some_and(lacks));
        if chosen.is_empty() || !unconfirmed::may_be_drawn(state, &row) {
            return false;
        }
    }
    if row.adaptive {
        let drawn = chosen.iter().filter_map(|place| pool.at(state, *place));
        let right = drawn.map(|one| state.power.get(&one.machine).map_or(0, |power| power.consecutive_valid));
        chosen.truncate(credibility::enough(right, REDUNDANCY_MIN as usize));
    }
    let seed = unit_seed(&state.beats.newest().r, &id.0);
    let workload = row.workload;
    count_drawn(state, ctx.now_ms, &row);
    let drawn = Drawn { id, campaign, number, workload, seed, source: Source::Campaign, unconfirmed };
    make(state, ctx, pool, drawn, &chosen);
    again::spot_check(state, ctx, pool, id);
    true
}

/// What is known of a unit when its machines are chosen.
pub(super) struct Drawn {
    pub(super) id: UnitId,
    pub(super) campaign: CampaignId,
    pub(super) number: u32,
    pub(super) workload: Workload,
    pub(super) seed: Hash,
    pub(super) source: Source,
    pub(super) unconfirmed: bool,
}

/// Makes a unit for the chosen machines.
pub(super) fn make(state: &mut State, ctx: &mut Context, pool: &mut Pool, drawn: Drawn, chosen: &[usize]) {
    let Drawn { id, campaign, number, workload, seed, source, unconfirmed } = drawn;
    let unit = UnitRow {
        id,
        campaign,
        number,
        workload,
        seed,
        beat: state.beats.newest().number,
        beacon: state.beats.newest().r,
        source,
        unconfirmed,
        state: UnitState::Open,
        quorum: u32::try_from(chosen.len()).unwrap_or(u32::MAX),
        replicas: Vec::new(),
        short_since_ms: None,
        reveal_by_ms: 0,
        decided_ms: 0,
        inquiry: None,
    };
    keep(state, ctx, unit);
    join(state, ctx, pool, id, chosen);
}

/// Keeps a new unit, in the place of the oldest if there are enough.
pub(super) fn keep(state: &mut State, ctx: &mut Context, unit: UnitRow) {
    state.drilling.unit_order.insert((ctx.index, unit.id), ());
    state.drilling.units.insert(unit.id, unit);
    forget_oldest(state, ctx);
}

/// Makes room for a unit when more than enough are kept; one that is not decided yet stays and is looked at next time.
fn forget_oldest(state: &mut State, ctx: &mut Context) {
    let Some((key, ())) =
        state.drilling.unit_order.first().filter(|_| state.drilling.unit_order.len() > UNITS_KEPT_MAX)
    else {
        return;
    };
    let key = *key;
    if state.drilling.units.get(&key.1).is_none_or(|unit| unit.state.decided()) {
        state.drilling.unit_order.remove(&key);
        if let Some(unit) = state.drilling.units.remove(&key.1) {
            inquiry::forget(state, ctx, &unit);
        }
    }
}

fn count_drawn(state: &mut State, now_ms: u64, row: &CampaignRow) {
    let Some(campaign) = state.drilling.campaigns.get_mut(&row.id) else { return };
    campaign.drawn = campaign.drawn.saturating_add(1);
    campaign.drawn_ms = now_ms;
    if campaign.drawn >= campaign.units {
        state.drilling.drawing.remove(&row.id);
    }
}

/// Units that lack members, oldest wish first.
fn take_short(state: &mut State) -> Vec<UnitId> {
    let last = (state.beats.newest().number, UnitId([0xff; 20]));
    let keys: Vec<(u64, UnitId)> =
        state.drilling.short_units.range(..=last).take(DRAWS_PER_BEAT_MAX).map(|(key, ())| *key).collect();
    for key in &keys {
        state.drilling.short_units.remove(key);
    }
    keys.into_iter().map(|(_, unit)| unit).collect()
}

/// Draws the members that a unit lacks; what cannot be drawn now is tried again at the next beat, until it is time to go
/// on without.
fn replace(state: &mut State, ctx: &mut Context, pool: &mut Pool, id: UnitId) {
    let Some(unit) = state.drilling.units.get(&id).filter(|unit| unit.state == UnitState::Open) else { return };
    let owners = unit.active().map(|replica| replica.owner);
    let parties: BTreeSet<AccountId> = owners.flat_map(|owner| [owner, keys::payee(state, owner)]).collect();
    let mut attempts: BTreeMap<MachineId, usize> = BTreeMap::new();
    for replica in &unit.replicas {
        let count = attempts.entry(replica.machine).or_default();
        *count = count.saturating_add(1);
    }
    let room = REPLICAS_MAX.saturating_sub(unit.replicas.len());
    let lacking = (unit.quorum as usize).saturating_sub(unit.active().count()).min(room);
    let workload = unit.workload;
    let chosen = pool.choose(state, &id, lacking, &workload, |candidate| {
        candidate.parties().iter().all(|party| !parties.contains(party))
            && attempts.get(&candidate.machine).is_none_or(|count| *count < ATTEMPTS_OF_A_MACHINE_MAX)
    });
    join(state, ctx, pool, id, &chosen);
    if wants_members(state, id) {
        shorten(state, ctx, id);
    }
}

/// Makes the chosen machines members of a unit.
fn join(state: &mut State, ctx: &mut Context, pool: &mut Pool, id: UnitId, chosen: &[usize]) {
    for index in chosen {
        let candidate = pool.candidates.get_mut(index).and_then(Option::as_mut);
        let (Some(candidate), Some(unit)) = (candidate, state.drilling.units.get_mut(&id)) else { continue };
        candidate.room = candidate.room.saturating_sub(1);
        let attempt = u32::try_from(unit.replicas.len().saturating_add(1)).unwrap_or(u32::MAX);
        let (machine, owner) = (candidate.machine, candidate.owner);
        let before_ops = sets::before_ops(state.queues.get(&machine), unit.workload.kernel());
        unit.replicas.push(Replica {
            machine,
            owner,
            attempt,
            state: ReplicaState::Waiting,
            drawn_ms: ctx.now_ms,
            granted_ms: 0,
            committed_ms: 0,
            elapsed_us: 0,
            before_ops,
            commitment: None,
            digest: None,
        });
        power::drawn(state, machine);
        leases::queue_mut(state, machine).drills.push((id, attempt));
        pool.drawn.insert(machine);
    }
}
