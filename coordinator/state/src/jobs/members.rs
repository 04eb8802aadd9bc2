//! The members of a training job: the machines that it has rented.

use crate::{
    beacon,
    command::arrays::Abilities,
    context::Context,
    earning,
    ids::{JobId, MachineId},
    power::speeds,
    rows::{
        jobs::{JobState, Member, MemberStatus},
        market::MatchedMachine,
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::spec::TrainingSpec;

/// The number of copies of an MLP that a member holds at once: weights, outer momentum, delta and
/// gradient.
const MODEL_COPIES: u64 = 4;
/// The size of one model parameter, in bytes.
const PARAMETER_BYTES: u64 = 4;

/// Returns the minimum memory for a training job, in bytes: its data set plus the copies of its
/// model.
pub(crate) fn memory_bytes(spec: &TrainingSpec) -> u64 {
    let copies = spec.parameters().saturating_mul(PARAMETER_BYTES).saturating_mul(MODEL_COPIES);
    let of_language = || Some(spec.language_needs()?.memory_bytes);
    of_language().unwrap_or_else(|| spec.dataset_bytes.saturating_add(copies))
}

/// A training job's requirements for each machine. The estimates visit every layer of a model, so a search
/// computes them once for all offers.
#[derive(Clone, Copy)]
pub(crate) struct MemberNeeds {
    language: Option<matrixai_protocol::spec::WorkerNeeds>,
    memory_bytes: u64,
}

impl MemberNeeds {
    pub(crate) fn of(spec: &TrainingSpec) -> Self {
        let language = spec.language_needs();
        Self {
            language,
            memory_bytes: language.map_or_else(|| memory_bytes(spec), |needs| needs.memory_bytes),
        }
    }

    /// Returns whether a machine's worker supports the job's model and options on the device whose speed
    /// was measured, and has the memory that it needs for the job.
    pub(crate) fn are_met_by(self, state: &State, machine: MachineId) -> bool {
        let abilities = state.abilities(machine);
        let needed =
            match self.language.filter(|_| !abilities.contains(Abilities::TRAINING_OPTIONS)) {
                Some(needs) => needs.older_worker_bytes,
                None => Some(self.memory_bytes),
            };
        let ram_bytes = state.machines.get(&machine).map_or(0, |row| row.inventory.ram_bytes);
        let is_able = self.language.is_none_or(|needs| {
            let required = Abilities::default()
                .with(Abilities::BUYER_REWARDS, needs.has_buyer_rewards)
                .with(Abilities::EXTENDED_MODELS, needs.has_extended_model);
            abilities.contains(required)
                && !(needs.is_cpu_only && abilities.contains(Abilities::MODELS_ON_GPU))
        });
        is_able && needed.is_some_and(|needed| needed <= ram_bytes)
    }
}

/// Starts a job for which the market has found all machines. The machines' rows already name the
/// job, and the hold has been lowered to the agreed price.
pub(crate) fn matched(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    mut machines: Vec<MatchedMachine>,
) {
    machines.sort_unstable_by_key(|matched| matched.machine);
    let members = machines.iter().filter_map(|matched| member(state, matched)).collect();
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    row.state = JobState::Seeding;
    row.reason = String::new();
    row.matched_ms = ctx.now_ms;
    row.members = members;
    // A rental counts as expired only after its end time.
    let due_ms = row.rental_end_ms().saturating_add(1);
    state.timers.set(due_ms, Timer::Job(job));
    earning::job_matched(state, job);
    let seeded = state.beats.newest().after_now();
    beacon::wait_for(state, job, seeded);
}

/// Adds a machine that was rented after the match to a job's members.
pub(crate) fn add(state: &mut State, job: JobId, matched: &MatchedMachine) {
    let member = member(state, matched);
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    row.members.extend(member);
    earning::job_matched(state, job);
}

fn member(state: &State, matched: &MatchedMachine) -> Option<Member> {
    let row = state.machines.get(&matched.machine)?;
    Some(Member {
        machine: matched.machine,
        owner: matched.owner,
        key: row.key,
        offer: matched.offer,
        price_per_hour: matched.price_per_hour,
        speed_matched: speeds::fgemm(state, matched.machine),
        status: MemberStatus::Active,
        failures: 0,
        tasks: 0,
        cpu_us: 0,
        trained_ms: 0,
        unpaid_ms: 0,
        verified_ms: 0,
        paid_training: Default::default(),
        paid_verification: Default::default(),
        leases: Vec::new(),
        vote: None,
    })
}
