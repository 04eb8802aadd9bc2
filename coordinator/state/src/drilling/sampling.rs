//! Quorum sampling: the beacon alone decides which machines get which work unit. No machine chooses
//! its units or its partners.

use super::{
    batches, credibility,
    decide::{lacks_members, on_quorum_short},
    default_campaign, inquiry, reassign, unconfirmed,
};
use crate::{
    context::Context,
    ids::{AccountId, CampaignId, Hash, MachineId, UnitId},
    leases,
    machines::qualities::measured_by,
    power,
    rows::drilling::{
        CampaignRow, REDUNDANCY_MIN, REPLICAS_MAX, Replica, ReplicaState, UNITS_RETAINED_MAX,
        UnitOrigin, UnitRow, UnitState,
    },
    state::State,
};
use matrixai_protocol::{
    drilling::{Workload, assignment_draw, unit_seed},
    philox::Draw,
};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of quorums and replacements sampled in one beacon round.
const DRAWS_PER_BEAT_MAX: usize = 64;
/// The maximum number of benchmark work units queued for one machine.
const DRILLS_WAITING_MAX: usize = 16;
/// The maximum number of machines examined for one quorum. If this many do not yield a quorum, they
/// have too few distinct owners.
const CANDIDATES_SEEN_MAX: usize = 1_024;
/// The size of the cohort from which a beacon round's quorums are sampled in networks of at least
/// [`COHORT_NETWORK_MIN`] machines. The cohort is sampled first, so each of its machines gets
/// several units at a time, which it computes and commits as a batch (`batches.rs`). For any one
/// unit, all quorums remain equally likely.
const COHORT_SIZE: usize = 32;
const COHORT_NETWORK_MIN: usize = 4 * COHORT_SIZE;
/// The placeholder that replaces a benchmark work unit's id in the random seed when a cohort of
/// machines is sampled.
const NO_UNIT: UnitId = UnitId([0; 20]);
/// The maximum number of times that one machine is sampled for one unit. The second attempt, after
/// a forfeit, serves networks that have no other machine.
const ATTEMPTS_OF_A_MACHINE_MAX: usize = 2;

/// A machine that may be sampled for a benchmark work unit, with the free capacity of its queue of
/// such units.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    machine: MachineId,
    owner: AccountId,
    parties: [AccountId; 2],
    ram_bytes: u64,
    capacity: usize,
}

impl Candidate {
    fn of(state: &State, machine: MachineId) -> Option<Self> {
        // A member of a step-synchronous job would keep its quorum waiting until the job ends.
        let row = state
            .machines
            .get(&machine)
            .filter(|row| row.drills() && !state.is_step_member(row))?;
        if state.power.get(&machine).is_some_and(|row| row.eligible_from_ms() > state.head.now_ms())
        {
            return None;
        }
        let queue = state.queues.get(&machine);
        let waiting = queue.map_or(0, |queue| queue.drills.len());
        // A machine that has not answered a request for the per-row digests of an earlier result
        // gets no new benchmark work units.
        let capacity = DRILLS_WAITING_MAX.checked_sub(waiting).filter(|capacity| *capacity > 0);
        let capacity = capacity.filter(|_| queue.is_none_or(|queue| queue.rows.is_empty()))?;
        Some(Self {
            machine,
            owner: row.owner,
            parties: state.beneficiaries(row.owner),
            ram_bytes: row.inventory.ram_bytes,
            capacity,
        })
    }

    fn has_memory_for(&self, state: &State, workload: &Workload) -> bool {
        unconfirmed::has_memory_for(state, (self.machine, self.ram_bytes), workload)
    }

    /// Returns the parties that profit from this machine: its owner's and the payee's. Members of a
    /// quorum have no such party in common.
    pub(super) fn parties(&self) -> [AccountId; 2] {
        self.parties
    }
}

/// The population for sampling: all online machines, densely indexed in order of id. A machine's
/// details are loaded only when it is sampled.
#[derive(Debug)]
pub(super) struct CandidatePool {
    machines: Vec<MachineId>,
    /// Cached candidates by pool index; `None` for machines that are not eligible now.
    candidates: BTreeMap<usize, Option<Candidate>>,
    /// The pool indices from which this round's quorums are sampled first (see [`COHORT_SIZE`]);
    /// empty in small networks.
    cohort: Vec<usize>,
    /// The machines that have no accepted benchmark result yet and have rarely been sampled.
    newcomers: Vec<MachineId>,
    /// The machines that were given benchmark work units in this round of the randomness beacon.
    drawn: BTreeSet<MachineId>,
}

/// Assigns the work that is due in the beacon round just applied: first replacement members, then
/// disputed units, then new units, starting with the campaign that has waited longest.
pub(crate) fn on_beacon_round(state: &mut State, ctx: &mut Context) {
    default_campaign::renew(state, ctx);
    let short = take_short(state);
    let mut left = DRAWS_PER_BEAT_MAX.saturating_sub(short.len());
    let again = reassign::take_due(state, left);
    left = left.saturating_sub(again.len());
    let mut due = due_campaigns(state, ctx.now_ms);
    if short.is_empty() && again.is_empty() && due.is_empty() {
        return;
    }
    let mut pool = CandidatePool::of(state);
    for unit in short {
        replace(state, ctx, &mut pool, unit);
    }
    for unit in again {
        reassign::draw(state, ctx, &mut pool, unit);
    }
    // Campaigns take turns, so that none uses up the round's whole budget.
    while left > 0 && !due.is_empty() {
        due.retain(|campaign| {
            let drawn = left > 0 && draw_unit(state, ctx, &mut pool, *campaign);
            left = left.saturating_sub(usize::from(drawn));
            drawn && is_due(state, ctx.now_ms, *campaign)
        });
    }
    // Scheduling happens last, so that an idle machine gets several benchmark work units at once.
    for machine in pool.drawn {
        ctx.schedule_machine(machine);
    }
}

impl CandidatePool {
    fn of(state: &State) -> Self {
        let machines: Vec<MachineId> =
            state.machines.online().iter().map(|(machine, ())| *machine).collect();
        let mut cohort = Vec::new();
        if machines.len() >= COHORT_NETWORK_MIN {
            let mut draw = assignment_draw(&state.beats.newest().r, &NO_UNIT.0);
            cohort = (0..COHORT_SIZE).map(|_| draw.below(machines.len() as u64) as usize).collect();
            cohort.sort_unstable();
            cohort.dedup();
        }
        let newcomers = state.drilling.newcomers.iter().map(|(machine, ())| *machine).collect();
        Self { machines, candidates: BTreeMap::new(), cohort, newcomers, drawn: BTreeSet::new() }
    }

    /// Returns the machine at an index of the sampling pool, if it is eligible for a benchmark work
    /// unit.
    fn candidate_at(&mut self, state: &State, index: usize) -> Option<Candidate> {
        let machine = *self.machines.get(index)?;
        *self.candidates.entry(index).or_insert_with(|| Candidate::of(state, machine))
    }

    /// Picks the first candidate for a quorum: a new machine if there is one, so that its speed is
    /// measured soon. For a memory benchmark, picks a machine whose claimed memory this workload
    /// would verify.
    fn first_candidate(
        &mut self,
        state: &State,
        workload: &Workload,
        draw: &mut Draw,
    ) -> Option<MachineId> {
        if !workload.measures_memory() {
            let index = draw.below(self.newcomers.len().max(1) as u64) as usize;
            return (index < self.newcomers.len()).then(|| self.newcomers.swap_remove(index));
        }
        let bytes = workload.memory_bytes();
        let range = (bytes, MachineId([0; 20]))..=(measured_by(bytes), MachineId([0xff; 20]));
        let claimed = |machine: &MachineId| {
            let row = state.machines.get(machine).filter(|row| row.online);
            row.is_some_and(|row| !row.has_memory_measured(state.power.get(machine)))
        };
        let all = state
            .machines
            .by_memory()
            .range(range)
            .take(CANDIDATES_SEEN_MAX)
            .map(|((_, machine), _)| *machine);
        let open: Vec<MachineId> = all.filter(claimed).collect();
        open.get(draw.below(open.len().max(1) as u64) as usize).copied()
    }

    /// Samples up to `wanted` machines that share no owner or payee and have enough queue capacity
    /// and memory. Returns their pool indices in sampling order. The first is the machine that
    /// benefits most (see [`CandidatePool::first_candidate`]); the others are random, so that new
    /// machines do not verify only each other.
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
        let first = self.first_candidate(state, workload, &mut draw);
        let mut first = first.and_then(|machine| self.machines.binary_search(&machine).ok());
        while chosen.len() < wanted && seen.len() < self.machines.len().min(CANDIDATES_SEEN_MAX) {
            // Sample from the cohort only while half of it is unexamined, so that an unexamined
            // member is found quickly.
            let from_cohort = seen.len() < self.cohort.len() / 2;
            let among = if from_cohort { self.cohort.len() } else { self.machines.len() };
            let index = first.take().unwrap_or_else(|| {
                let drawn = draw.below(among as u64) as usize;
                self.cohort.get(drawn).copied().filter(|_| from_cohort).unwrap_or(drawn)
            });
            if !seen.insert(index) {
                continue;
            }
            let Some(candidate) = self.candidate_at(state, index) else { continue };
            let independent = candidate.parties().iter().all(|party| !parties.contains(party));
            if candidate.capacity > 0
                && independent
                && passes(&candidate)
                && candidate.has_memory_for(state, workload)
            {
                parties.extend(candidate.parties());
                chosen.push(index);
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

/// Assigns the next work unit of a benchmark campaign. Returns `false` if too few machines can take
/// it.
fn draw_unit(
    state: &mut State,
    ctx: &mut Context,
    pool: &mut CandidatePool,
    campaign: CampaignId,
) -> bool {
    let Some(row) = state.drilling.campaigns.get(&campaign).cloned() else { return false };
    let number = row.created();
    let id = UnitId::of(campaign, number);
    let wanted = row.redundancy as usize;
    let mut chosen = pool.choose(state, &id, wanted, &row.workload, |_| true);
    let unconfirmed = chosen.len() < wanted;
    if unconfirmed {
        let lacks =
            |one: Candidate| unconfirmed::lacks_speed(state, one.machine, row.workload.kernel());
        chosen.retain(|index| pool.candidate_at(state, *index).is_some_and(lacks));
        if chosen.is_empty() || !unconfirmed::is_allowed(state, &row) {
            return false;
        }
    }
    if row.adaptive {
        let drawn = chosen.iter().filter_map(|index| pool.candidate_at(state, *index));
        let right = drawn
            .map(|one| state.power.get(&one.machine).map_or(0, |power| power.consecutive_valid));
        chosen.truncate(credibility::quorum_size(right, REDUNDANCY_MIN as usize));
    }
    let seed = unit_seed(&state.beats.newest().r, &id.0);
    let workload = row.workload;
    count_drawn(state, ctx.now_ms, &row);
    let drawn =
        NewUnit { id, campaign, number, workload, seed, source: UnitOrigin::Campaign, unconfirmed };
    create_unit(state, ctx, pool, drawn, &chosen);
    reassign::spot_check(state, ctx, pool, id);
    true
}

/// The description of a new benchmark work unit whose machines have been chosen.
pub(super) struct NewUnit {
    pub(super) id: UnitId,
    pub(super) campaign: CampaignId,
    pub(super) number: u32,
    pub(super) workload: Workload,
    pub(super) seed: Hash,
    pub(super) source: UnitOrigin,
    pub(super) unconfirmed: bool,
}

/// Creates a benchmark work unit and assigns it to the chosen machines.
pub(super) fn create_unit(
    state: &mut State,
    ctx: &mut Context,
    pool: &mut CandidatePool,
    drawn: NewUnit,
    chosen: &[usize],
) {
    let NewUnit { id, campaign, number, workload, seed, source, unconfirmed } = drawn;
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
    store_unit(state, ctx, unit);
    add_members(state, ctx, pool, id, chosen);
}

/// Stores a new benchmark work unit, evicting the oldest if the table is full.
pub(super) fn store_unit(state: &mut State, ctx: &mut Context, unit: UnitRow) {
    state.drilling.unit_order.insert((ctx.index, unit.id), ());
    state.drilling.units.insert(unit.id, unit);
    evict_oldest(state, ctx);
}

/// Evicts the oldest unit if more than `UNITS_RETAINED_MAX` are stored. An undecided unit stays and
/// is checked again next time.
fn evict_oldest(state: &mut State, ctx: &mut Context) {
    let Some((key, ())) = state
        .drilling
        .unit_order
        .first()
        .filter(|_| state.drilling.unit_order.len() > UNITS_RETAINED_MAX)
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

/// Removes and returns the benchmark work units that are waiting for more machines, oldest request
/// first.
fn take_short(state: &mut State) -> Vec<UnitId> {
    let last = (state.beats.newest().number, UnitId([0xff; 20]));
    let keys: Vec<(u64, UnitId)> = state
        .drilling
        .short_units
        .range(..=last)
        .take(DRAWS_PER_BEAT_MAX)
        .map(|(key, ())| *key)
        .collect();
    for key in &keys {
        state.drilling.short_units.remove(key);
    }
    keys.into_iter().map(|(_, unit)| unit).collect()
}

/// Samples replacements for a unit's missing members. Any shortfall is retried in the next beacon
/// round, until the unit has to continue without them.
fn replace(state: &mut State, ctx: &mut Context, pool: &mut CandidatePool, id: UnitId) {
    let Some(unit) = state.drilling.units.get(&id).filter(|unit| unit.state == UnitState::Open)
    else {
        return;
    };
    let owners = unit.active().map(|replica| replica.owner);
    let parties: BTreeSet<AccountId> =
        owners.flat_map(|owner| state.beneficiaries(owner)).collect();
    let mut attempts: BTreeMap<MachineId, usize> = BTreeMap::new();
    for replica in &unit.replicas {
        let count = attempts.entry(replica.machine).or_default();
        *count = count.saturating_add(1);
    }
    let capacity = REPLICAS_MAX.saturating_sub(unit.replicas.len());
    let lacking = (unit.quorum as usize).saturating_sub(unit.active().count()).min(capacity);
    let workload = unit.workload;
    let chosen = pool.choose(state, &id, lacking, &workload, |candidate| {
        candidate.parties().iter().all(|party| !parties.contains(party))
            && attempts
                .get(&candidate.machine)
                .is_none_or(|count| *count < ATTEMPTS_OF_A_MACHINE_MAX)
    });
    add_members(state, ctx, pool, id, &chosen);
    if lacks_members(state, id) {
        on_quorum_short(state, ctx, id);
    }
}

/// Adds the chosen machines to those that compute a benchmark work unit.
fn add_members(
    state: &mut State,
    ctx: &mut Context,
    pool: &mut CandidatePool,
    id: UnitId,
    chosen: &[usize],
) {
    for index in chosen {
        let candidate = pool.candidates.get_mut(index).and_then(Option::as_mut);
        let (Some(candidate), Some(unit)) = (candidate, state.drilling.units.get_mut(&id)) else {
            continue;
        };
        candidate.capacity = candidate.capacity.saturating_sub(1);
        let attempt = u32::try_from(unit.replicas.len().saturating_add(1)).unwrap_or(u32::MAX);
        let (machine, owner) = (candidate.machine, candidate.owner);
        let before_ops = batches::before_ops(state.queues.get(&machine), unit.workload.kernel());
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
        power::record_sampled(state, machine);
        leases::queue_mut(state, machine).drills.push((id, attempt));
        pool.drawn.insert(machine);
    }
}
