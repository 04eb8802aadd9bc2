//! Step-synchronous training with honest members: agreement, pay, delivery and early ends.
#![allow(clippy::unwrap_used, unreachable_pub)]

mod buyer_rewards;
mod cheating;
pub(crate) mod cluster;
mod disputes;
mod failures;
mod int8;
mod owners;

use crate::{
    common::{
        language::{command_of, steps::step_spec},
        restored, snapshot_of,
    },
    sim::jobs::{check_chain, check_refunded, market, outcome_name},
};
use cluster::{MemberFault, StepCluster, expected_weights, step_market};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    Outcome, Task, assignments::MemberTask, closing::CloseReason, jobs::JobState, money::Money,
};

/// Starts a job of `steps` steps on `ordered` of `machines` machines, all of which are for rent.
fn start(machines: usize, ordered: u32, steps: u32) -> StepCluster {
    StepCluster::start(step_market(machines, machines), ordered, step_spec(steps, false, 0))
}

fn send(cluster: &mut StepCluster, name: &str, report: Box<v1::CheckpointReached>) -> &'static str {
    outcome_name(cluster.sim.send(name, Kind::CheckpointReached(report)))
}

#[test]
fn any_number_of_machines_settles_with_the_same_model() {
    for ordered in 1..=3 {
        let mut cluster = start(4, ordered, 160);
        let computing = cluster.view().members.iter().filter(|member| member.computes).count();
        assert_eq!(
            (computing as u32, cluster.view().members.len() as u32),
            (ordered, ordered.max(2))
        );
        cluster.until_closed();
        cluster.assert_settled(160);
        check_chain(&cluster.sim, cluster.job);
        assert_eq!(cluster.sim.count("job.verified"), 5);
        assert!(cluster.sim.refused.is_empty(), "{:?}", cluster.sim.refused);
        assert_eq!(cluster.summary().checked_tokens, cluster.summary().tokens / 16);
        for member in &cluster.row().members {
            let credit = cluster.sim.world.state.power(member.machine).unwrap().training_micro_ut;
            assert!(member.paid() > Money::ZERO);
            assert_eq!([member.paid_training > Money::ZERO, credit > 0], [member.tasks > 0; 2]);
        }
    }
}

#[test]
fn last_segment_may_be_shorter() {
    let mut cluster = start(2, 2, 65);
    cluster.until_closed();
    cluster.assert_settled(65);
    assert_eq!(cluster.row().spec.steps_of(2), 44..65);
}

#[test]
fn only_workers_that_support_it_are_matched() {
    let mut sim = market(&[256_000_000; 2], 2);
    let job = sim.submit(2, step_spec(32, false, 0), 3_600);
    assert_eq!(sim.job(job).order.query.to_string().matches("step_sync").count(), 1);
    for name in ["m1", "m2"] {
        assert_eq!(sim.job(job).state, JobState::Waiting);
        sim.send(name, command_of(&sim.world, name, "capacity containers=none step_sync=yes", ""));
    }
    assert_eq!(sim.job(job).state, JobState::Seeding);
    let too_many = command_of(&sim.world, "buyer", "submit machines=33 steps=32", "");
    assert_eq!(outcome_name(sim.send("buyer", too_many)), "bad_spec");
}

#[test]
fn single_machine_waits_for_a_verifier_from_the_market() {
    let mut cluster = StepCluster::start(step_market(2, 1), 1, step_spec(64, false, 0));
    (0..5).for_each(|_| cluster.tick());
    assert!(cluster.row().reason.contains("two owners"));
    assert_eq!(cluster.sim.count("job.round"), 0, "one member cannot agree with itself");
    cluster.sim.offer("m2", 21);
    cluster.tick();
    assert_eq!(cluster.row().members.len(), 1, "the offer is above the price limit");
    cluster.sim.offer("m2", 1);
    cluster.until_closed();
    cluster.assert_settled(64);
    assert_eq!((cluster.member("m2").tasks, cluster.sim.count("job.recruited")), (0, 1));
}

#[test]
fn reports_may_arrive_in_any_order_and_twice() {
    let mut cluster = start(2, 2, 192);
    (0..3).for_each(|_| cluster.compute_segment());
    for (name, round) in
        [("m1", 3), ("m2", 2), ("m1", 1), ("m2", 3), ("m1", 2), ("m2", 1), ("m1", 0)]
    {
        let report = cluster.checkpoint(name, round);
        assert_eq!(send(&mut cluster, name, report), "done");
    }
    let second = v1::CheckpointReached { weights: vec![1; 32], ..*cluster.checkpoint("m1", 2) };
    assert_eq!(send(&mut cluster, "m1", second.into()), "done", "the first report counts");
    assert_eq!(cluster.sim.count("job.round"), 0);
    let report = cluster.checkpoint("m2", 0);
    send(&mut cluster, "m2", report);
    assert_eq!((cluster.sim.count("job.round"), cluster.row().rounds_done()), (4, 3));
    cluster.until_closed();
    cluster.assert_settled(192);
    assert_eq!(cluster.summary().rollbacks, 0);
}

#[test]
fn impossible_reports_are_refused() {
    type Change = fn(&mut v1::CheckpointReached);
    let mut cluster = start(3, 2, 192);
    cluster.compute_segment();
    let changes: [(Change, &str); 9] = [
        (|report| report.attempt += 100, "stale_attempt"),
        (|report| report.round = 5, "wrong_round"),
        (|report| report.round = 0, "bad_figures"),
        (|report| report.contributions.reverse(), "bad_figures"),
        (|report| report.contributions[0].examples += 1, "bad_figures"),
        (|report| report.contributions[0].tokens += 1, "bad_figures"),
        (|report| report.contributions[0].machine = vec![0; 20], "bad_figures"),
        (|report| report.contributions = vec![report.contributions[0].clone(); 129], "malformed"),
        (|report| report.reading = None, "malformed"),
    ];
    for (change, refusal) in changes {
        let mut report = cluster.checkpoint("m1", 1);
        change(&mut report);
        assert_eq!(send(&mut cluster, "m1", report), refusal);
    }
    let report = cluster.checkpoint("m1", 1);
    assert_eq!(send(&mut cluster, "m3", report), "not_a_member");
    let early = v1::ModelDelivered { job: cluster.job.0.to_vec(), attempt: cluster.attempt("m1") };
    assert_eq!(outcome_name(cluster.sim.send("m1", Kind::ModelDelivered(early))), "wrong_state");
}

#[test]
fn snapshot_keeps_every_stage_of_a_job() {
    let mut cluster = start(3, 3, 96);
    while !cluster.row().state.closed() {
        let state = &cluster.sim.world.state;
        let restored = restored(&snapshot_of(state)).unwrap();
        assert_eq!(restored.part_hashes(), state.part_hashes());
        assert_eq!(restored.step_job(cluster.job), state.step_job(cluster.job));
        for worker in &cluster.sim.workers {
            assert_eq!(restored.assignments(worker.id), state.assignments(worker.id));
        }
        cluster.tick();
    }
    cluster.assert_settled(96);
}

#[test]
fn members_are_not_sampled_for_drilling_and_lose_no_standing() {
    let mut sim = step_market(5, 2);
    let campaign = sim.campaign(40, 3, 0);
    let mut cluster = StepCluster::start(sim, 2, step_spec(32_000, false, 0));
    cluster.until("the other machines have decided all units", |cluster| {
        let row = cluster.sim.world.state.campaign(campaign).unwrap();
        row.accepted + row.rejected + row.void == row.units
    });
    assert!(cluster.summary().verified > 0 && cluster.row().state == JobState::Training);
    assert_eq!(cluster.sim.count("unit.forfeited"), 0);
    for member in &cluster.row().members {
        assert_eq!(cluster.sim.world.state.power(member.machine).unwrap().missed, 0);
    }
}

#[test]
fn members_are_billed_for_their_tokens_but_not_beyond_the_elapsed_time() {
    let mut cluster = start(2, 2, 160);
    cluster.sim.run_for(20_000);
    cluster.until_closed();
    let (spec, member) = (&cluster.row().spec, cluster.member("m1"));
    let nominal_ms = (5 * spec.task_ops() / 2 * 1_000).div_ceil(member.speed_matched);
    assert_eq!((member.trained_ms, member.verified_ms), (nominal_ms, nominal_ms.div_ceil(16)));

    // One machine alone would need more than the simulated second for each segment.
    let mut cluster = start(2, 1, 96);
    cluster.until_closed();
    assert!(cluster.row().spec.task_ops() > cluster.member("m1").speed_matched);
    assert_eq!(cluster.member("m1").trained_ms, 3_000);
}

#[test]
fn seeded_job_earns_pay_but_no_power() {
    let mut cluster = StepCluster::start(step_market(2, 2), 2, step_spec(64, true, 0));
    cluster.until_closed();
    for member in &cluster.row().members {
        assert!(member.paid_training > Money::ZERO);
        assert_eq!(cluster.sim.world.state.power(member.machine).unwrap().training_micro_ut, 0);
    }
}

#[test]
fn job_with_a_recruit_is_cut_before_it_exceeds_its_hold() {
    let mut sim = step_market(2, 1);
    sim.offer("m2", 20);
    let mut cluster = StepCluster::start_for(sim, 1, step_spec(3_200, false, 0), 30);
    cluster.until_closed();
    assert!(cluster.has_event("job.cut", "reserved funds"));
    cluster.assert_settled(cluster.row().spec.steps());
    for member in &cluster.row().members {
        let rent = |ms| member.price_per_hour.rent_paid(ms).unwrap();
        assert_eq!(member.paid_training, rent(member.trained_ms));
        assert_eq!(member.paid_verification, rent(member.verified_ms));
    }
}

#[test]
fn cancellation_pays_the_agreed_segments() {
    let mut cluster = start(2, 2, 320);
    assert_eq!(cluster.cancel(), "done");
    check_refunded(&cluster.sim, cluster.job, CloseReason::Buyer);

    let mut cluster = start(2, 2, 320);
    cluster.until("four segments are agreed", |cluster| cluster.row().rounds_done() == 4);
    assert!(cluster.summary().verified < 4);
    assert_eq!([cluster.cancel(), cluster.cancel()], ["done", "wrong_state"]);
    cluster.until_closed();
    cluster.assert_settled(128);
}

#[test]
fn patience_divergence_and_the_end_of_the_rental_cut_a_job() {
    let mut cluster = StepCluster::start(step_market(2, 2), 2, step_spec(320, false, 2));
    cluster.until_closed();
    cluster.assert_settled(128);

    let mut cluster = start(2, 2, 320);
    cluster.diverges_at = Some(3);
    cluster.until_closed();
    assert!(cluster.has_event("job.cut", "diverged at step 71"));
    cluster.assert_settled(96);

    let mut cluster = StepCluster::start_for(step_market(2, 2), 2, step_spec(3_200, false, 0), 10);
    cluster.until_closed();
    assert!(cluster.has_event("job.cut", "rental ended"));
    cluster.assert_settled(cluster.row().spec.steps());
}

#[test]
fn job_waits_until_its_deadline_for_a_second_confirmation_of_the_delivery() {
    let mut cluster = start(2, 2, 96);
    cluster.inject("m2", MemberFault::DeliversNothing);
    let uploads = |cluster: &StepCluster| -> Vec<_> {
        let tasks = ["m1", "m2"].into_iter().flat_map(|name| cluster.tasks(name));
        let kept =
            |task| if let Task::Show { kept, .. } = task { kept.first().copied() } else { None };
        tasks.filter_map(kept).collect()
    };
    cluster.until("two segments are agreed", |cluster| cluster.row().rounds_done() == 2);
    assert_eq!(uploads(&cluster), [expected_weights(64)]);
    cluster.until("the job is verified", |cluster| cluster.row().state == JobState::Verifying);
    assert_eq!(uploads(&cluster), [96, 64].map(expected_weights));
    (0..3).for_each(|_| cluster.tick());
    let tasks = cluster.tasks("m2");
    assert!(matches!(tasks[0], Task::Member(MemberTask::Train { .. })));
    let Some(Task::Member(MemberTask::Deliver { artifacts, .. })) = tasks.last() else {
        panic!("{tasks:?}")
    };
    assert_eq!((artifacts.len(), &artifacts[..2]), (3, &[96, 64].map(expected_weights)[..]));
    cluster.sim.skip(700_000);
    assert_eq!(cluster.row().state, JobState::Settled);
}

#[test]
fn job_whose_model_nobody_delivers_is_refunded() {
    let mut cluster = start(2, 2, 96);
    ["m1", "m2"].into_iter().for_each(|name| cluster.inject(name, MemberFault::DeliversNothing));
    cluster.until("the job is verified", |cluster| cluster.row().state == JobState::Verifying);
    cluster.sim.skip(700_000);
    assert_eq!(cluster.row().state, JobState::Failed);
    check_refunded(&cluster.sim, cluster.job, CloseReason::Undecided);
}

#[test]
fn majority_that_reports_bad_data_fails_the_job() {
    let report_bad_data = |cluster: &mut StepCluster, name: &str| {
        let failed = v1::TaskFailed {
            job: cluster.job.0.to_vec(),
            attempt: cluster.attempt(name),
            reason: "bad_data".into(),
            detail: "a token is out of range".into(),
            ..v1::TaskFailed::default()
        };
        assert_eq!(cluster.sim.send(name, Kind::TaskFailed(failed)), Outcome::DONE);
    };
    let mut cluster = start(3, 3, 64);
    ["m1", "m2"].into_iter().for_each(|name| report_bad_data(&mut cluster, name));
    check_refunded(&cluster.sim, cluster.job, CloseReason::BadInput);

    let mut cluster = start(3, 3, 64);
    report_bad_data(&mut cluster, "m3");
    cluster.until_closed();
    cluster.assert_settled(64);
    assert_eq!(cluster.member("m3").failures, 1);
}
