//! Trainings and inference on the machines that one owner has lent to the buyer.
#![allow(clippy::unwrap_used)]

use crate::{
    common::language::{self, command_of, steps::step_spec},
    sim::{
        Sim,
        jobs::{REPLAY_ALL, check_escrow, expected_models, mid_round, models, outcome_name},
        reports::spec,
    },
    steps::cluster::StepCluster,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    Outcome, Task,
    ids::JobId,
    jobs::{JobState, MemberStatus},
    verdicts::ReplayState,
};

/// Returns a network of measured machines `m1`, `m2`, …, which `lab` has lent to `buyer`.
fn lab(machines: usize) -> Sim {
    let mut sim = Sim::new(&[]);
    let names: Vec<String> = (1..=machines).map(|number| format!("m{number}")).collect();
    names.iter().for_each(|name| sim.join_as(name, "lab", 256_000_000));
    // One owner has no quorum, so the coordinators recompute units until each machine is measured. The rest stay open.
    sim.campaign(8 * machines as u32, 2, 0);
    sim.patience_ms = 120_000;
    sim.until("all are measured", |sim| names.iter().all(|name| sim.fgemm(name).is_some()));
    sim.run_for(3_000);
    for name in &names {
        say(&mut sim, name, "capacity containers=none step_sync=yes disputes=yes");
    }
    say(&mut sim, "lab", "lend to=buyer");
    say(&mut sim, "buyer", "borrow of=lab");
    sim
}

/// Sends a command of the scenario language, which must succeed, and returns the id that it has created.
#[track_caller]
fn say(sim: &mut Sim, signer: &str, text: &str) -> JobId {
    match sim.send(signer, command_of(&sim.world, signer, text, "")) {
        Outcome::Done { id } => JobId(id.unwrap_or_default()),
        other => panic!("{text}: {other:?}"),
    }
}

fn training(machines: u32, spec: v1::TrainingSpec, query: &str) -> v1::SubmitTraining {
    let (price_limit, total_limit, query) = ("0".to_owned(), "0".to_owned(), query.to_owned());
    let order = v1::OrderTerms {
        machines,
        price_limit,
        total_limit,
        duration_s: 3_600,
        start_deadline_s: 60,
        query,
    };
    v1::SubmitTraining {
        name: "job".into(),
        spec: Some(spec),
        order: Some(order),
        in_house: true,
        ..Default::default()
    }
}

fn submit(sim: &mut Sim, command: v1::SubmitTraining) -> JobId {
    let Outcome::Done { id: Some(id) } = sim.send("buyer", Kind::SubmitTraining(command)) else {
        panic!("refused")
    };
    JobId(id)
}

/// Returns the query that admits only one machine.
fn only(sim: &Sim, name: &str) -> String {
    format!("machine == \"{}\"", sim.world.machine(name))
}

fn cancel(sim: &mut Sim, signer: &str, job: JobId) -> &'static str {
    outcome_name(sim.send(signer, Kind::CancelJob(v1::CancelJob { job: job.0.to_vec() })))
}

/// Describes all balances, and each machine's computing power and election weight.
fn earnings(sim: &Sim) -> String {
    let state = &sim.world.state;
    let money = Vec::from_iter(state.accounts().map(|row| (row.balance, row.held)));
    let power = sim.workers.iter().map(|worker| state.power(worker.id).unwrap());
    let power = Vec::from_iter(power.map(|row| (row.training_micro_ut, row.drilling_micro_ut)));
    format!("{money:?} {power:?} {:?}", Vec::from_iter(state.weights()))
}

/// Asserts that a job has settled, has earned nobody anything, and has returned its machines.
#[track_caller]
fn assert_settled_for_nothing(sim: &Sim, job: JobId, before: &str) {
    let state = &sim.world.state;
    assert_eq!(sim.job(job).state, JobState::Settled, "{}", sim.job(job).reason);
    assert_eq!(earnings(sim), before);
    assert!(state.hold(job).unwrap().held.is_zero() && state.machines().all(|row| row.is_free()));
    assert!(state.loans_of(sim.world.account("lab")).all(|(_, loan)| loan.cores == 0));
    check_escrow(sim, job);
}

#[test]
fn machines_of_one_owner_train_in_rounds_and_check_each_other() {
    for wanted in [1, 3, 5] {
        let mut sim = lab(3);
        let before = earnings(&sim);
        let job = submit(&mut sim, training(wanted, spec(6, 2, 1), ""));
        sim.until_closed(job);
        assert_settled_for_nothing(&sim, job, &before);
        assert_eq!(sim.job(job).members.len(), wanted.min(3) as usize);
        assert_eq!(models(&sim, job), expected_models(6, 2));
        let replays = Vec::from_iter(sim.world.state.replays_of(job));
        assert!(replays.len() >= 2 && sim.job(job).accuracy.is_some());
        assert!(
            replays
                .iter()
                .all(|of| of.state == ReplayState::Equal && of.verifier != Some(of.prover))
        );
    }
}

#[test]
fn a_single_machine_settles_unchecked_without_waiting_for_a_verifier() {
    let mut sim = lab(2);
    let (before, command) = (earnings(&sim), training(3, spec(2, 2, 1), &only(&sim, "m1")));
    let job = submit(&mut sim, command);
    // The deadline for a verifier is ten minutes.
    sim.patience_ms = 60_000;
    sim.until_closed(job);
    assert_settled_for_nothing(&sim, job, &before);
    assert!(sim.world.state.replays_of(job).all(|replay| replay.state == ReplayState::Unchecked));
}

#[test]
fn a_faulty_machine_is_caught_by_its_siblings_and_its_rounds_are_repeated() {
    let mut sim = lab(3);
    sim.behaviour("m2").lie_delta = true;
    let job = submit(&mut sim, training(3, spec(3, 2, REPLAY_ALL), ""));
    assert_eq!(sim.until_closed(job), JobState::Settled, "{}", sim.job(job).reason);
    assert_eq!(sim.standing(job, "m2"), MemberStatus::Guilty);
    assert_eq!(models(&sim, job), expected_models(3, 2));
}

#[test]
fn a_job_in_rounds_survives_the_loss_of_a_machine() {
    let mut sim = lab(3);
    let before = earnings(&sim);
    let job = submit(&mut sim, training(3, spec(6, 3, 1), ""));
    mid_round(&mut sim, job, 1);
    sim.kill("m3");
    sim.until_closed(job);
    assert_settled_for_nothing(&sim, job, &before);
}

#[test]
fn a_step_synchronous_job_is_checked_by_a_second_machine_if_there_is_one() {
    for (wanted, is_alone, members) in [(3, false, 3), (1, false, 2), (2, true, 1)] {
        let mut sim = lab(3);
        let (before, query) =
            (earnings(&sim), if is_alone { only(&sim, "m1") } else { String::new() });
        let job = submit(&mut sim, training(wanted, step_spec(96, false, 0), &query));
        let mut cluster = StepCluster::of(sim, job);
        cluster.until_closed();
        assert_settled_for_nothing(&cluster.sim, job, &before);
        cluster.assert_correct_model();
        assert_eq!((cluster.row().members.len(), cluster.row().spec.steps()), (members, 96));
        let mut checks = cluster.sim.world.state.share_checks(job);
        assert!(checks.all(|(_, check)| (check.verifier == Some(check.work.machine)) == is_alone));
    }
}

#[test]
fn a_step_synchronous_job_continues_on_its_last_machine() {
    let mut sim = lab(2);
    let before = earnings(&sim);
    let job = submit(&mut sim, training(2, step_spec(160, false, 0), ""));
    let mut cluster = StepCluster::of(sim, job);
    cluster.until_verified(1);
    cluster.sim.kill("m2");
    cluster.until_closed();
    assert_settled_for_nothing(&cluster.sim, job, &before);
    assert_eq!(cluster.row().spec.steps(), 160);
}

/// Lets a machine report the tasks that it has of an array job, and returns whether it had any.
fn finish_tasks(sim: &mut Sim, name: &str) -> bool {
    !language::answer(&mut sim.world, name).is_empty()
}

fn has_tasks(sim: &Sim, name: &str) -> bool {
    let assignments = sim.world.state.assignments(sim.world.machine(name));
    assignments.iter().any(|assignment| matches!(assignment.task, Task::Array { .. }))
}

/// Finishes the tasks that a machine has, including the queued ones, and returns whether it then gets no more.
fn drains(sim: &mut Sim, name: &str) -> bool {
    (0..8).any(|_| !finish_tasks(sim, name))
}

#[test]
fn busy_machines_stay_idle_for_a_waiting_training_and_then_return_to_their_tasks() {
    let mut sim = lab(2);
    say(&mut sim, "buyer", "array tasks=1000000");
    let job = submit(&mut sim, training(2, step_spec(32, false, 0), ""));
    assert!(drains(&mut sim, "m1"));
    sim.run_for(2_000);
    assert!(sim.job(job).state == JobState::Waiting && !has_tasks(&sim, "m1"));
    assert!(drains(&mut sim, "m2"));
    let mut cluster = StepCluster::of(sim, job);
    assert_eq!((cluster.until_closed(), cluster.row().members.len()), (JobState::Settled, 2));
    assert!(has_tasks(&cluster.sim, "m1") && has_tasks(&cluster.sim, "m2"));
}

#[test]
fn a_training_that_its_loan_admits_no_machine_keeps_none_idle_and_expires() {
    let mut sim = lab(2);
    say(&mut sim, "lab", "lend to=buyer cores=1");
    let job = submit(&mut sim, training(2, spec(2, 2, 1), ""));
    say(&mut sim, "lab", "array tasks=1000000");
    assert!(has_tasks(&sim, "m1") && !drains(&mut sim, "m1"));
    sim.step_ms = 1_000;
    assert_eq!(sim.until_closed(job), JobState::Expired);
}

#[test]
fn a_loan_of_one_machine_lets_a_step_synchronous_job_start_alone() {
    let mut sim = lab(2);
    say(&mut sim, "lab", "lend to=buyer cores=4");
    let job = submit(&mut sim, training(2, step_spec(32, false, 0), ""));
    let mut cluster = StepCluster::of(sim, job);
    assert_eq!((cluster.until_closed(), cluster.row().members.len()), (JobState::Settled, 1));
}

#[test]
fn the_lender_can_end_a_training_which_keeps_its_complete_rounds() {
    let mut sim = lab(2);
    say(&mut sim, "stranger", "create_account");
    let before = earnings(&sim);
    let job = submit(&mut sim, training(2, spec(6, 5, 1), ""));
    mid_round(&mut sim, job, 2);
    assert_eq!(
        [cancel(&mut sim, "stranger", job), cancel(&mut sim, "lab", job)],
        ["not_your_job", "done"]
    );
    sim.until_closed(job);
    assert_settled_for_nothing(&sim, job, &before);
    assert_eq!(models(&sim, job), expected_models(6, 2));
}

#[test]
fn a_job_needs_an_accepted_loan_and_no_price() {
    let mut sim = lab(2);
    let mut priced = training(1, spec(2, 2, 1), "");
    priced.order.as_mut().unwrap().total_limit = "1".to_owned();
    assert_eq!(outcome_name(sim.send("buyer", Kind::SubmitTraining(priced))), "bad_spec");
    say(&mut sim, "stranger", "create_account");
    say(&mut sim, "lab", "lend to=stranger");
    let free = Kind::SubmitTraining(training(1, spec(2, 2, 1), ""));
    assert_eq!(outcome_name(sim.send("stranger", free)), "no_own_machines");
}

#[test]
fn only_a_job_that_waits_for_no_verifier_is_checked_by_a_machine_of_the_same_owner() {
    for (buyer, wait_s, verifier) in [("bob", 0, "m2"), ("lab", 0, "m2"), ("bob", 20, "none")] {
        let scenario = format!(
            "lab: create_account ; enrol machine=m1 ; enrol machine=m2 => done ; done ; done
             eve: create_account ; enrol machine=m3 => done ; done
             bob: create_account => done
             n1: online machine=m1 => done
             m1: capacity containers=none streams=yes inference=yes => done
             lab: lend to=bob => done
             eve: lend to=bob => done
             bob: borrow of=lab ; borrow of=eve => done ; done
             {buyer}: array model=inference vault=v bundle=b tasks=1 wait={wait_s} => done as a
             n1: online machine=m2 ; online machine=m3 => done ; done
             m1: blocks job=a => done
             m2: capacity containers=none streams=yes inference=yes => done
             m3: capacity containers=none streams=yes inference=yes => done
             beats 2"
        );
        let world = language::world_of(&scenario);
        let job = JobId(world.named("a"));
        let elected = Vec::from_iter(world.state.answer_checks(job).map(|check| check.verifier));
        assert_eq!(
            elected,
            [(verifier != "none").then(|| world.machine(verifier))],
            "{buyer} {wait_s}"
        );
        let is_check =
            |of: &matrixai_state::Assignment| matches!(of.task, Task::CheckAnswer { .. });
        assert_eq!(
            world.state.assignments(world.machine("m2")).iter().any(is_check),
            verifier == "m2"
        );
    }
}
