//! A training in int8 has the deadlines of f32, and a machine's claim about its speed in int8 changes
//! neither them nor its pay.

use super::cluster::{MemberFault, StepCluster};
use crate::{
    common::language::{command_of, steps::step_spec},
    sim::{Sim, jobs::run_until_computing, referee::staked_market},
};
use matrixai_protocol::{
    language::{BaseModel, E12, Lora, ModelFile, Precision, Projection},
    spec::{Model, TrainingSpec},
};
use matrixai_state::{Outcome, Task, assignments::MemberTask, jobs::JobState};

/// The cases as (precision, claimed speed in int8 in per cent).
const CASES: [(Precision, u32); 3] =
    [(Precision::F32, 0), (Precision::Int8, 25), (Precision::Int8, 800)];

/// Turns a specification into a LoRA training whose segments last longer than the shortest lease.
fn lora(spec: matrixai_proto::v1::TrainingSpec, precision: Precision) -> TrainingSpec {
    let mut spec = TrainingSpec::try_from(spec).unwrap();
    let Model::Language(language) = &mut spec.model else { unreachable!() };
    let file = ModelFile { name: "model.safetensors".to_owned(), sha256: [1; 32], bytes: 100 };
    (language.decoder.width, language.decoder.inner) = (512, 1_024);
    language.base = Some(BaseModel { hub: None, files: vec![file] });
    language.lora =
        Some(Lora { rank: 1, alpha_e12: E12, targets: vec![Projection::Query], start: None });
    language.options.precision = precision;
    spec
}

fn market(int8_percent: u32) -> Sim {
    let mut sim = staked_market(2, 2);
    let line = format!(
        "capacity containers=none step_sync=yes disputes=yes training_options=yes \
         int8_percent={int8_percent}"
    );
    for name in ["m1", "m2"] {
        assert_eq!(sim.send(name, command_of(&sim.world, name, &line, "")), Outcome::DONE);
    }
    sim
}

fn start((precision, int8_percent): (Precision, u32)) -> StepCluster {
    StepCluster::start(market(int8_percent), 2, (&lora(step_spec(64, false, 0), precision)).into())
}

/// Asserts that the times of all cases are equal apart from rounding, and well above the shortest lease.
#[track_caller]
fn assert_as_in_f32([in_f32, slow, fast]: [u64; 3]) {
    assert!(
        in_f32 > 120_000 && slow == fast && slow.abs_diff(in_f32) < 100,
        "{in_f32} {slow} {fast}"
    );
}

#[test]
fn rounds_and_their_replays_have_the_leases_of_f32() {
    let times_ms = CASES.map(|(precision, int8_percent)| {
        let mut sim = market(int8_percent);
        let spec = lora(crate::language_models::spec(2, 1, 0), precision);
        let job = sim.submit(2, (&spec).into(), 3_600);
        run_until_computing(&mut sim, job, 0);
        let lease = &sim.job(job).members[0].leases[0];
        let training_ms = lease.deadline_ms - lease.granted_ms;
        let replay_ms = |sim: &Sim| {
            let mut replays = sim.world.state.replays_of(job);
            replays.find(|of| of.granted_ms > 0).map(|of| of.due_ms - of.granted_ms)
        };
        sim.until("a replay runs", |sim| replay_ms(sim).is_some());
        [training_ms, replay_ms(&sim).unwrap()]
    });
    assert_as_in_f32(times_ms.map(|[training_ms, _]| training_ms));
    assert_as_in_f32(times_ms.map(|[_, replay_ms]| replay_ms));
}

#[test]
fn checks_of_steps_have_the_deadlines_of_f32() {
    assert_as_in_f32(CASES.map(|case| {
        let mut cluster = start(case);
        ["m1", "m2"]
            .into_iter()
            .for_each(|name| cluster.inject(name, MemberFault::ReportsNoChecks));
        let due_ms = |cluster: &StepCluster| {
            let assignments = cluster.sim.world.state.assignments(cluster.sim.world.machine("m1"));
            let mut checks = assignments.into_iter();
            checks.find(|of| matches!(of.task, Task::Member(MemberTask::Check { .. })))
        };
        cluster.until("a check is assigned", |cluster| due_ms(cluster).is_some());
        due_ms(&cluster).unwrap().deadline_ms - cluster.row().matched_ms
    }));
}

#[test]
fn the_parties_of_a_dispute_have_the_time_of_f32() {
    assert_as_in_f32(CASES.map(|case| {
        let mut cluster = start(case);
        cluster.inject("m2", MemberFault::FalseShares);
        cluster.until("a dispute opens", |of| of.sim.world.state.disputes().next().is_some());
        cluster.sim.world.state.disputes().next().unwrap().parties[0].allowance_ms
    }));
}

#[test]
fn the_claim_does_not_change_the_pay() {
    let [slow, fast] = [25, 800].map(|int8_percent| {
        let mut cluster = start((Precision::Int8, int8_percent));
        assert_eq!(cluster.until_closed(), JobState::Settled);
        cluster.member("m1").paid_training
    });
    assert!(!slow.is_zero() && slow == fast);
}
