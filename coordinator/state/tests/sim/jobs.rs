//! Shared helpers for job tests: market setup, waiting for job states, and final assertions.

use super::{Sim, reports};
use matrixai_proto::v1;
use matrixai_protocol::training::{challenge, challenged, leaf, merkle_root, optstate_hash};
use matrixai_state::{
    Outcome, Task,
    closing::CloseReason,
    ids::{Hash, JobId, MachineId},
    jobs::{JobState, MemberStatus, Stage},
    money::{MAI, Money},
    verdicts::ReplayState,
};

/// The speeds of three different machines, in operations per second.
pub const MIXED_SPEEDS: [u64; 3] = [256_000_000, 128_000_000, 64_000_000];
/// A spot check count above the number of segments, so that all are replayed.
pub const REPLAY_ALL: u32 = 1_000;

pub fn outcome_name(outcome: Outcome) -> &'static str {
    outcome.to_parts().1
}

/// Returns a network of measured machines, of which the first `offered` are for rent.
pub fn market(speeds: &[u64], offered: usize) -> Sim {
    let mut sim = Sim::new(speeds);
    sim.measure();
    sim.offer_all(offered);
    sim
}

/// Submits a job for `machines` machines and runs the simulation until the job reaches `state`.
pub fn start(sim: &mut Sim, machines: u32, spec: v1::TrainingSpec, state: JobState) -> JobId {
    let job = sim.submit(machines, spec, 3_600);
    sim.until(state.as_str(), |sim| sim.job(job).state == state);
    job
}

pub fn run_until_computing(sim: &mut Sim, job: JobId, round: u32) {
    sim.until("the round is open", |sim| {
        let row = sim.job(job);
        (row.stage, row.round, row.state) == (Stage::Computing, round, JobState::Training)
    });
}

/// Runs until a round is in progress, with some of its tasks done and some not.
pub fn mid_round(sim: &mut Sim, job: JobId, round: u32) {
    run_until_computing(sim, job, round);
    sim.until("some tasks are done", |sim| sim.job(job).tasks_done >= 2);
    assert!(sim.job(job).tasks_done < sim.job(job).spec.virtual_workers);
}

/// Asserts that a job's hold balances exactly, and that members and outside verifiers received all
/// that was paid.
pub fn check_escrow(sim: &Sim, job: JobId) {
    let hold = sim.world.state.hold(job).unwrap();
    let sum = hold.paid.units() + hold.fees.units() + hold.refunded.units();
    assert_eq!(hold.held.units(), sum, "held = paid + fees + refunded");
    let row = sim.job(job);
    let members: u128 = row.members.iter().map(|member| member.paid().units()).sum();
    let outsiders: u128 = row.external_verifiers.iter().map(|outsider| outsider.paid.units()).sum();
    assert_eq!(hold.paid.units(), members + outsiders);
    assert_eq!(hold.fees.units(), hold.paid.units() / 100, "one percent, rounded down");
    assert!(!hold.open);
    sim.world.finish();
}

pub fn check_refunded(sim: &Sim, job: JobId, reason: CloseReason) {
    assert_eq!(sim.job(job).closed, Some(reason));
    check_escrow(sim, job);
    let hold = sim.world.state.hold(job).unwrap();
    assert_eq!((hold.paid, hold.refunded), (Money::ZERO, hold.held));
    assert_eq!(sim.balance("buyer").units(), 100 * MAI);
    assert!(
        sim.workers.iter().all(|worker| sim.world.state.machine(worker.id).unwrap().job.is_none())
    );
}

/// Returns the hashes of a job's models, which do not depend on the machines that trained them.
pub fn models(sim: &Sim, job: JobId) -> Vec<Hash> {
    sim.world.state.rounds_of(job).map(|round_row| round_row.model.weights).collect()
}

/// Returns the chain of model hashes that a training job must produce, computed without any
/// machine.
pub fn expected_models(workers: u32, rounds: u32) -> Vec<Hash> {
    let mut before = reports::reduced(&None, &[]);
    let mut models = vec![before.0];
    for round in 0..rounds {
        let deltas: Vec<Hash> =
            (0..workers).map(|worker| reports::delta(round, worker, &before.0)).collect();
        before = reports::reduced(&Some(before), &deltas);
        models.push(before.0);
    }
    models
}

/// Recomputes the proof's Merkle root from the rows, as an auditor would, and compares it.
pub fn check_chain(sim: &Sim, job: JobId) {
    let (state, row) = (&sim.world.state, sim.job(job));
    let mut previous = [0; 32];
    let mut leaves = Vec::new();
    for round_row in state.rounds_of(job) {
        let tasks =
            round_row.round.checked_sub(1).into_iter().flat_map(|round| state.tasks_of(job, round));
        let (deltas, keys): (Vec<Hash>, Vec<Hash>) =
            tasks.map(|(_, task)| (task.delta, state.machine(task.machine).unwrap().key)).unzip();
        let momentum = round_row.model.momentum;
        let bound = state
            .reading(job, round_row.round)
            .map_or(momentum, |reading| reading.bound_to(&momentum));
        let opt = optstate_hash(&bound, &deltas, &keys);
        let step = u64::from(round_row.round * row.spec.steps_per_round);
        previous = leaf(round_row.round.into(), step, &round_row.model.weights, &opt, &previous);
        leaves.push(previous);
    }
    assert_eq!(row.root, Some(merkle_root(&leaves)));
}

/// Asserts that the challenge follows from the beacon and that no owner verified their own work.
pub fn check_replays(sim: &Sim, job: JobId) {
    let (state, row) = (&sim.world.state, sim.job(job));
    let rho =
        challenge(state.cluster_id(), &job.0, &row.root.unwrap(), &row.challenge_beacon.unwrap());
    let segments: Vec<u64> = state.replays_of(job).map(|replay| replay.segment).collect();
    assert_eq!(segments, challenged(&rho, row.spec.segments(), row.spec.spot_checks));
    for replay in state.replays_of(job) {
        assert_eq!(replay.state, ReplayState::Equal);
        let owner = |machine: MachineId| state.machine(machine).unwrap().owner;
        assert_ne!(owner(replay.prover), owner(replay.verifier.unwrap()));
        assert_eq!(replay.opened, replay.report.as_ref().map(|report| report.trace_root));
    }
}

/// Returns the machines that computed training segments but never opened their commitments to them.
pub fn unopened_provers(sim: &Sim, job: JobId) -> Vec<MachineId> {
    let replays = sim.world.state.replays_of(job);
    replays
        .filter(|replay| replay.state == ReplayState::Unopened)
        .map(|replay| replay.prover)
        .collect()
}

/// Asserts the outcome for a machine that never opened its commitments: the job is settled, and
/// only that machine's training is unpaid.
pub fn check_unopened(sim: &Sim, job: JobId, machine: &str) {
    let id = sim.world.machine(machine);
    let unopened_provers = unopened_provers(sim, job);
    assert!(!unopened_provers.is_empty() && unopened_provers.iter().all(|prover| *prover == id));
    for member in &sim.job(job).members {
        let power = sim.world.state.power(member.machine).unwrap();
        let silent = member.machine == id;
        assert_eq!(member.paid_training == Money::ZERO, silent);
        assert_eq!(power.training_micro_ut == 0, silent);
        assert_eq!(member.unpaid_ms == member.trained_ms, silent);
    }
    assert_eq!(sim.standing(job, machine), MemberStatus::Active, "silence is no proof of guilt");
    check_escrow(sim, job);
}

/// Returns a machine's current training assignment as (round, attempt, virtual workers).
pub fn train_lease(sim: &Sim, machine: &str) -> Option<(u32, u32, Vec<u32>)> {
    sim.world.state.assignments(sim.world.machine(machine)).into_iter().find_map(|assignment| {
        match assignment.task {
            Task::Train { round, attempt, virtual_workers, .. } => {
                Some((round, attempt, virtual_workers))
            }
            Task::Drill { .. }
            | Task::Reveal { .. }
            | Task::Reduce { .. }
            | Task::Replay { .. }
            | Task::Open { .. }
            | Task::Show { .. }
            | Task::CheckAnswer { .. }
            | Task::Rerun { .. }
            | Task::Dispute { .. }
            | Task::Member(_)
            | Task::Block(_)
            | Task::Array { .. }
            | Task::ReturnBlocks { .. }
            | Task::ShowRows { .. }
            | Task::Begin { .. } => None,
        }
    })
}
