//! Step-synchronous training with members and aggregators that are lost or late.

use super::{
    cluster::{MemberFault, StepCluster, expected_weights},
    start,
};
use crate::sim::jobs::check_refunded;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    Outcome, Task,
    assignments::MemberTask,
    closing::CloseReason,
    jobs::{FAILURES_MAX, JobState, MemberStatus},
    money::Money,
    steps::AGGREGATOR_GRACE_MS,
};

fn fail(cluster: &mut StepCluster, name: &str, attempt: u32) {
    let (job, reason) = (cluster.job.0.to_vec(), "internal".to_owned());
    let failed = v1::TaskFailed { job, attempt, reason, ..v1::TaskFailed::default() };
    assert_eq!(cluster.sim.send(name, Kind::TaskFailed(failed)), Outcome::DONE);
}

#[test]
fn lost_member_is_replaced_from_the_last_verified_checkpoint() {
    let mut cluster = start(4, 3, 320);
    cluster.until_verified(2);
    cluster.inject("m4", MemberFault::ReportsNoCheckpoints);
    cluster.sim.kill("m1");
    cluster.until("a machine is recruited", |cluster| cluster.row().members.len() == 4);
    let verified = cluster.summary().verified;
    let Task::Member(MemberTask::Train { round, start, .. }) = cluster.tasks("m4")[0] else {
        panic!("the recruit has no lease")
    };
    assert_eq!((round, start.unwrap().0), (verified, expected_weights(32 * verified)));
    let uploads = |cluster: &StepCluster| -> Vec<bool> {
        let tasks = ["m2", "m3"].into_iter().flat_map(|name| cluster.tasks(name));
        let standby = tasks.filter_map(|task| match task {
            Task::Show { kept, standby, .. } if start == Some((kept[0], kept[1])) => Some(standby),
            _ => None,
        });
        standby.collect()
    };
    assert!(matches!(uploads(&cluster)[..], [true, false] | [false, true]));
    (0..10).for_each(|_| cluster.tick());
    assert_eq!(cluster.summary().verified, verified, "the recruit still needs these steps");
    cluster.clear_faults();
    cluster.tick();
    assert!(uploads(&cluster).is_empty());
    cluster.until_closed();
    cluster.assert_settled(320);
    assert_eq!(cluster.summary().rollbacks, 0);
    assert!(["m1", "m4"].iter().all(|name| cluster.member(name).paid_training > Money::ZERO));
}

#[test]
fn lost_member_gets_a_new_lease_when_it_returns() {
    let mut cluster = start(2, 2, 320);
    cluster.until_verified(1);
    let attempt = cluster.attempt("m1");
    cluster.sim.kill("m1");
    cluster.until("it is lost", |cluster| cluster.member("m1").status == MemberStatus::Lost);
    (0..200).for_each(|_| cluster.tick());
    cluster.sim.revive("m1");
    cluster.tick();
    assert!(cluster.attempt("m1") > attempt);
    cluster.until_closed();
    cluster.assert_settled(320);
    assert!(cluster.row().members.iter().all(|member| member.failures == 0));
    assert_eq!(cluster.summary().rollbacks, 0);
}

#[test]
fn late_member_fails_until_it_is_left_out() {
    for fault in [MemberFault::ReportsNoCheckpoints, MemberFault::ReportsNoChecks] {
        let mut cluster = start(3, 2, 96);
        cluster.inject("m1", fault);
        while cluster.member("m1").status != MemberStatus::Left {
            (0..4).for_each(|_| cluster.tick());
            cluster.sim.skip(50_000);
            assert_eq!(cluster.row().state, JobState::Training);
        }
        cluster.until_closed();
        cluster.assert_settled(96);
        assert_eq!(["m1", "m2"].map(|name| cluster.member(name).failures), [FAILURES_MAX, 0]);
    }
}

#[test]
fn verifier_that_cannot_check_is_replaced() {
    let mut cluster = start(3, 3, 96);
    cluster.inject("m1", MemberFault::ReportsNoChecks);
    let check = |cluster: &StepCluster| {
        cluster.tasks("m1").into_iter().find_map(|task| match task {
            Task::Member(MemberTask::Check { attempt, .. }) => Some(attempt),
            _ => None,
        })
    };
    cluster.until("it has a check", |cluster| check(cluster).is_some());
    let attempt = check(&cluster).unwrap();
    fail(&mut cluster, "m1", attempt);
    assert_eq!((check(&cluster), cluster.member("m1").failures), (None, 1));
    cluster.clear_faults();
    cluster.until_closed();
    cluster.assert_settled(96);
}

#[test]
fn job_fails_when_all_members_are_gone_for_good() {
    let mut cluster = start(2, 2, 96);
    for name in ["m1", "m2"].repeat(FAILURES_MAX as usize) {
        let attempt = cluster.attempt(name);
        fail(&mut cluster, name, attempt);
    }
    check_refunded(&cluster.sim, cluster.job, CloseReason::ProviderLost);
}

#[test]
fn cut_job_without_a_verifier_ends_with_its_verified_segments() {
    let mut cluster = start(2, 2, 320);
    cluster.until_verified(2);
    cluster.sim.kill("m1");
    cluster.until("it is lost", |cluster| cluster.member("m1").status == MemberStatus::Lost);
    assert_eq!(cluster.cancel(), "done");
    assert!(cluster.row().spec.rounds > 2);
    cluster.sim.skip(1_000_000);
    cluster.until_closed();
    cluster.assert_settled(64);
}

#[test]
fn silent_aggregator_causes_a_rollback() {
    let mut cluster = start(2, 2, 96);
    cluster.tick();
    let before = cluster.view();
    cluster.sim.skip(100_000);
    let after = cluster.view();
    assert_eq!((after.epoch, after.aggregator), (1, before.aggregator % 3 + 1));
    assert!(after.members.iter().zip(&before.members).all(|(new, old)| new.attempt > old.attempt));
    assert_eq!(cluster.row().rounds_done(), 0);
    cluster.until_closed();
    cluster.assert_settled(96);
}

#[test]
fn majority_replaces_a_lost_aggregator_without_a_rollback() {
    let mut cluster = start(3, 3, 96);
    let before = cluster.view();
    let report = |cluster: &mut StepCluster, name: &str| {
        let (job, attempt) = (cluster.job.0.to_vec(), cluster.attempt(name));
        let lost = Kind::AggregatorLost(v1::AggregatorLost { job, attempt });
        assert_eq!(cluster.sim.send(name, lost), Outcome::DONE);
        cluster.view().aggregator
    };
    let (first, next) = (before.aggregator, before.aggregator % 3 + 1);
    assert_eq!(["m1", "m2"].map(|name| report(&mut cluster, name)), [first; 2]);
    cluster.sim.skip(AGGREGATOR_GRACE_MS);
    let aggregators = ["m1", "m1", "m2", "m3", "m1"].map(|name| report(&mut cluster, name));
    assert_eq!(aggregators, [first, first, next, next, next]);
    assert_eq!((cluster.view().epoch, cluster.view().members), (0, before.members));
}

#[test]
fn a_job_misses_no_deadline_while_its_checkpoints_cannot_be_stored() {
    for fault in [MemberFault::ReportsNoCheckpoints, MemberFault::DeliversNothing] {
        let mut cluster = start(2, 2, 320);
        cluster.until_verified(1);
        let report = |cluster: &mut StepCluster, text: &str| {
            ["n1", "n2"].into_iter().for_each(|node| cluster.sim.run(node, text));
        };
        report(&mut cluster, "evidence_space full=no checkpoints=refused");
        ["m1", "m2"].into_iter().for_each(|name| cluster.inject(name, fault));
        (0..900).for_each(|_| cluster.tick());
        assert!(!cluster.row().state.closed() && cluster.summary().rollbacks == 0);
        cluster.clear_faults();
        report(&mut cluster, "evidence_space full=no");
        cluster.until_closed();
        cluster.assert_settled(320);
    }
}
