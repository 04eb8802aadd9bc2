//! A training in rounds waits while the coordinators cannot store its checkpoints, and is paid afterwards.

use crate::{
    language_models,
    sim::{Sim, jobs::*, referee::refereed_market, reports},
};
use matrixai_state::{ids::JobId, jobs::JobState};

/// A time that exceeds three deadlines of a reduction, and two of a verification, in ms.
const OUTAGE_MS: u64 = 3_000_000;

/// Makes the members unable to store anything, which these coordinators report.
fn fill(sim: &mut Sim, nodes: &[&str], is_full: bool) {
    let report = if is_full { " checkpoints=refused" } else { "" };
    nodes.iter().for_each(|node| sim.run(node, &format!("evidence_space full=no{report}")));
    sim.stores_artifacts = !is_full;
    sim.step_ms = if is_full { 10_000 } else { 100 };
    for worker in &mut sim.workers {
        let behaviour = &mut worker.behaviour;
        (behaviour.mute_train, behaviour.mute_reduce, behaviour.mute_replay) =
            (is_full, is_full, is_full);
    }
}

/// Runs a job until it reaches a state, and then through a time in which these coordinators are full.
fn with_full_stores(is_language: bool, state: JobState, nodes: &[&str]) -> (Sim, JobId) {
    let mut sim = refereed_market(3, 3);
    let spec = if is_language { language_models::spec(2, 4, 0) } else { reports::spec(2, 4, 0) };
    let job = start(&mut sim, 2, spec, state);
    if state == JobState::Training {
        run_until_computing(&mut sim, job, 2);
    }
    fill(&mut sim, nodes, true);
    sim.run_for(OUTAGE_MS);
    (sim, job)
}

#[test]
fn a_training_waits_for_space_and_pays_its_members() {
    for state in [JobState::Training, JobState::Verifying] {
        for is_language in [false, true] {
            let (mut sim, job) = with_full_stores(is_language, state, &["n1", "n2"]);
            assert_eq!((sim.job(job).state, sim.count("job.machine_failed")), (state, 0));
            assert_eq!(sim.count("job.store_full") > 0, state == JobState::Training);
            assert!(!sim.world.state.are_disputes_stalled());
            fill(&mut sim, &["n1", "n2"], false);
            assert_eq!(sim.until_closed(job), JobState::Settled);
            assert_eq!(models(&sim, job), expected_models(2, 4));
            ["m1", "m2"].into_iter().for_each(|name| sim.assert_paid_in_full(job, name));
            check_escrow(&sim, job);
        }
    }
}

#[test]
fn a_deadline_that_passes_just_after_space_has_returned_starts_again() {
    let (mut sim, job) = with_full_stores(false, JobState::Verifying, &["n1", "n2"]);
    let due_ms = sim.job(job).due_ms;
    sim.skip(due_ms - 1 - sim.world.now_ms);
    ["n1", "n2"].into_iter().for_each(|node| sim.run(node, "evidence_space full=no"));
    sim.skip(1);
    assert!(sim.job(job).due_ms > due_ms && sim.world.state.disputes().next().is_none());
    // The excuse does not last.
    assert_eq!(sim.until_closed(job), JobState::Failed);
}

#[test]
fn a_minority_of_full_stores_excuses_nobody() {
    for state in [JobState::Training, JobState::Verifying] {
        let (sim, job) = with_full_stores(false, state, &["n1"]);
        assert_eq!(sim.job(job).state, JobState::Failed);
    }
}
