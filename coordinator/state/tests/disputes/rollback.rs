//! The replays of a convicted member's other segments, and the rollback of a training in rounds. The
//! members are the honest `m1` and the liar `m2`, and `m3` is their verifier.

use crate::{
    language_models,
    sim::{Sim, jobs::*, referee::refereed_market, reports},
};
use matrixai_proto::v1;
use matrixai_state::{
    Task,
    closing::CloseReason,
    ids::JobId,
    jobs::{JobState, Member},
    verdicts::ReplayState,
};

const ROUNDS: u32 = 5;

/// Returns an MLP and a language model with the smallest samples that they may have.
fn specs() -> [v1::TrainingSpec; 2] {
    [reports::spec(2, ROUNDS, 0), language_models::spec(2, ROUNDS, 0)]
}

/// Runs a job until `m2` has been convicted of a false model after four rounds. It has falsified its deltas
/// in `false_rounds` before that.
fn convicted_late(spec: v1::TrainingSpec, false_rounds: &[u32]) -> (Sim, JobId) {
    let mut sim = refereed_market(3, 3);
    let job = start(&mut sim, 2, spec, JobState::Training);
    for round in 0..ROUNDS - 1 {
        run_until_computing(&mut sim, job, round);
        sim.behaviour("m2").lie_delta = false_rounds.contains(&round);
    }
    sim.behaviour("m2").lie_reduce = true;
    sim.until("m2 is convicted", |sim| sim.convicted() == ["m2"]);
    assert_eq!(sim.job(job).state, JobState::Training);
    (sim, job)
}

fn until_rolled_back(sim: &mut Sim) {
    sim.until("the job is rolled back", |sim| sim.count("job.rolled_back") == 1);
}

fn member<'a>(sim: &'a Sim, job: JobId, name: &str) -> &'a Member {
    sim.job(job).members.iter().find(|of| of.machine == sim.world.machine(name)).unwrap()
}

/// Returns the rounds of the segments of `m2` whose replays have this state.
fn replayed_rounds(sim: &Sim, job: JobId, state: ReplayState) -> Vec<u32> {
    let replays = sim.world.state.replays_of(job).filter(|of| of.state == state);
    replays.filter(|of| of.prover == sim.world.machine("m2")).map(|of| of.round).collect()
}

fn cancel(sim: &mut Sim, job: JobId) {
    let cancel = v1::command::Kind::CancelJob(v1::CancelJob { job: job.0.into() });
    assert_eq!(outcome_name(sim.send("buyer", cancel)), "done");
}

#[test]
fn correct_segments_of_a_convicted_member_are_replayed_and_kept() {
    for spec in specs() {
        let (mut sim, job) = convicted_late(spec, &[]);
        assert_eq!(sim.until_closed(job), JobState::Settled);
        assert_eq!(replayed_rounds(&sim, job, ReplayState::Equal), [0, 1, 2, 3]);
        let sampled = sim.world.state.sample_of(job).count() as u32;
        assert_eq!((sampled, sim.count("job.rolled_back")), (sim.job(job).spec.spot_checks + 2, 0));
        sim.assert_paid_in_full(job, "m1");
        check_escrow(&sim, job);
    }
}

#[test]
fn a_training_returns_to_the_model_before_the_first_false_segment() {
    let cases: [&[u32]; 3] = [&[2], &[1, 3], &[0, 2]];
    for (spec, false_rounds) in specs().iter().flat_map(|of| cases.map(|rounds| (of, rounds))) {
        let (mut sim, job) = convicted_late(spec.clone(), false_rounds);
        until_rolled_back(&mut sim);
        let (kept, discarded_ms) = (false_rounds[0], member(&sim, job, "m1").trained_ms);
        assert_eq!(models(&sim, job), expected_models(2, kept));

        assert_eq!(sim.until_closed(job), JobState::Settled, "{false_rounds:?}");
        assert_eq!(sim.world.state.rollback_rounds(job), [kept]);
        assert_eq!(models(&sim, job), expected_models(2, ROUNDS));
        assert_eq!(replayed_rounds(&sim, job, ReplayState::Equal), Vec::from_iter(0..kept));
        let tasks = ["m1", "m2"].map(|name| member(&sim, job, name).tasks);
        assert_eq!(tasks, [2 * ROUNDS - kept, kept]);
        assert!(member(&sim, job, "m1").trained_ms > discarded_ms);
        sim.assert_paid_in_full(job, "m1");
        sim.assert_convicted(job, "m2");
        check_chain(&sim, job);
        check_escrow(&sim, job);
    }
}

#[test]
fn the_checked_work_is_paid_if_the_repeated_training_ends_without_a_proof() {
    for spec in specs() {
        let (mut sim, job) = convicted_late(spec, &[2]);
        until_rolled_back(&mut sim);
        let checked = member(&sim, job, "m1").clone();
        (sim.stores_artifacts, sim.behaviour("m3").mute_replay) = (false, true);
        assert_eq!(sim.until_closed(job), JobState::Rejected);
        assert_eq!(sim.job(job).closed, Some(CloseReason::ProofRejected));
        let honest = member(&sim, job, "m1");
        assert!(honest.trained_ms > checked.trained_ms, "the repeated rounds are not paid");
        assert_eq!(Some(honest.paid_training), honest.price_per_hour.rent_paid(checked.trained_ms));
        check_escrow(&sim, job);
    }
}

#[test]
fn a_member_need_not_open_the_traces_of_the_kept_rounds_again() {
    let (mut sim, job) = convicted_late(reports::spec(2, ROUNDS, REPLAY_ALL), &[2]);
    until_rolled_back(&mut sim);
    let checked_ms = member(&sim, job, "m1").trained_ms;
    sim.behaviour("m1").mute_open = true;
    assert_eq!(sim.until_closed(job), JobState::Settled);
    let honest = member(&sim, job, "m1");
    assert_eq!(honest.trained_ms - honest.unpaid_ms, checked_ms);
    check_escrow(&sim, job);
}

#[test]
fn a_buyer_that_cancels_after_a_rollback_pays_for_the_discarded_work() {
    for (kept, end) in [(0, JobState::Rejected), (2, JobState::Settled)] {
        let (mut sim, job) = convicted_late(reports::spec(2, ROUNDS, 0), &[kept]);
        until_rolled_back(&mut sim);
        cancel(&mut sim, job);
        assert_eq!((sim.until_closed(job), models(&sim, job)), (end, expected_models(2, kept)));
        sim.assert_paid_in_full(job, "m1");
        check_escrow(&sim, job);
    }
}

#[test]
fn a_cancelled_training_with_a_false_segment_is_rejected() {
    let (mut sim, job) = convicted_late(reports::spec(2, ROUNDS, 0), &[2]);
    cancel(&mut sim, job);
    assert_eq!((sim.until_closed(job), sim.count("job.rolled_back")), (JobState::Rejected, 0));
    assert_eq!(replayed_rounds(&sim, job, ReplayState::Unequal), [2]);
    sim.assert_paid_in_full(job, "m1");
    check_escrow(&sim, job);
}

#[test]
fn verifiers_that_stall_after_the_sample_cannot_void_the_honest_work() {
    let (mut sim, job) = convicted_late(reports::spec(2, ROUNDS, 0), &[]);
    sim.until("the sample is decided", |sim| sim.count("job.challenged") == 2);
    sim.stores_artifacts = false;
    ["m1", "m3"].into_iter().for_each(|name| sim.behaviour(name).mute_replay = true);
    assert_eq!(sim.until_closed(job), JobState::Settled);
    assert!(!replayed_rounds(&sim, job, ReplayState::Unchecked).is_empty());
    sim.assert_paid_in_full(job, "m1");
    check_escrow(&sim, job);
}

#[test]
fn a_late_reduction_of_the_discarded_rounds_is_refused() {
    let mut sim = refereed_market(3, 3);
    let job = start(&mut sim, 2, reports::spec(2, ROUNDS, 0), JobState::Training);
    // The closure returns the report that `m1` owes for the model after three rounds.
    let third_model = |sim: &mut Sim| {
        let owed = |sim: &Sim| {
            let mut all = sim.world.state.assignments(sim.world.machine("m1")).into_iter();
            all.find(|of| matches!(of.task, Task::Reduce { round: 3, .. }))
        };
        sim.behaviour("m1").mute_reduce = true;
        sim.until("the third round is being reduced", |sim| owed(sim).is_some());
        sim.behaviour("m1").mute_reduce = false;
        reports::report(&sim.world.state, &sim.workers[0], &owed(sim).unwrap()).unwrap()
    };
    run_until_computing(&mut sim, job, 2);
    sim.behaviour("m2").lie_delta = true;
    let discarded = third_model(&mut sim);
    run_until_computing(&mut sim, job, 3);
    (sim.behaviour("m2").lie_delta, sim.behaviour("m2").lie_reduce) = (false, true);
    until_rolled_back(&mut sim);

    assert_ne!(third_model(&mut sim), discarded);
    assert_eq!(outcome_name(sim.send("m1", discarded)), "stale_attempt");
    assert_eq!(sim.until_closed(job), JobState::Settled);
    assert_eq!(models(&sim, job), expected_models(2, ROUNDS));
}

#[test]
fn a_training_is_rolled_back_again_after_a_second_conviction() {
    let mut sim = refereed_market(4, 4);
    let job = start(&mut sim, 3, reports::spec(3, ROUNDS, 0), JobState::Training);
    for (count, (liar, false_round)) in (1..).zip([("m2", 1), ("m3", 2)]) {
        run_until_computing(&mut sim, job, false_round);
        sim.behaviour(liar).lie_delta = true;
        run_until_computing(&mut sim, job, false_round + 1);
        (sim.behaviour(liar).lie_delta, sim.behaviour(liar).lie_reduce) = (false, true);
        sim.until("the job is rolled back", |sim| sim.count("job.rolled_back") == count);
    }
    assert_eq!(sim.until_closed(job), JobState::Settled);
    assert_eq!(sim.world.state.rollback_rounds(job), [1, 2]);
    assert_eq!(
        (sim.convicted(), models(&sim, job)),
        (vec!["m2", "m3"], expected_models(3, ROUNDS))
    );
    sim.assert_paid_in_full(job, "m1");
    check_chain(&sim, job);
    check_escrow(&sim, job);
}
