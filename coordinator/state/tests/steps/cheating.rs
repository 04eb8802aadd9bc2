//! Step-synchronous training in which older workers and aggregators lie.

use super::{
    cluster::{MemberFault, StepCluster, step_market},
    start,
};
use crate::{common::language::steps::step_spec, sim::jobs::check_refunded};
use matrixai_protocol::{philox::Draw, sha256};
use matrixai_state::{
    closing::CloseReason,
    jobs::{JobState, MemberStatus},
    money::Money,
    steps::UNDECIDED_ROLLBACKS_MAX,
};

/// Returns the names of the members that have forfeited their pay.
pub fn dismissed(cluster: &StepCluster) -> Vec<&str> {
    let members = &cluster.row().members;
    let is_guilty =
        |id| members.iter().any(|of| (of.machine, of.status) == (id, MemberStatus::Guilty));
    let workers = cluster.sim.workers.iter().filter(|worker| is_guilty(worker.id));
    workers.map(|worker| worker.name.as_str()).collect()
}

/// Asserts that only this member has lost a vote, which has cost its pay and has not suspended it.
pub fn assert_outvoted(cluster: &StepCluster, name: &str) {
    let member = cluster.member(name);
    assert_eq!((dismissed(cluster), member.paid()), (vec![name], Money::ZERO));
    assert!(cluster.sim.world.state.machines().all(|row| !row.proven_wrong()));
    assert!(cluster.has_event("job.outvoted", &member.machine.to_string()));
}

#[test]
fn lying_prover_is_outvoted_and_replaced() {
    let mut cluster = start(4, 3, 320);
    cluster.until_verified(2);
    cluster.inject("m2", MemberFault::FalseShares);
    cluster.until_closed();
    cluster.assert_settled(320);
    assert_outvoted(&cluster, "m2");
    assert!(cluster.has_event("job.false_share", &cluster.member("m2").machine.to_string()));
    assert_eq!(cluster.summary().rollbacks, 1);
    assert!(cluster.member("m4").paid_training > Money::ZERO);
}

#[test]
fn dispute_between_two_members_recruits_a_third() {
    let mut cluster = start(3, 2, 96);
    cluster.inject("m1", MemberFault::FalseShares);
    cluster.until_closed();
    cluster.assert_settled(96);
    assert_outvoted(&cluster, "m1");
    assert_eq!((cluster.summary().rollbacks, cluster.sim.count("job.promoted")), (2, 1));
}

#[test]
fn prover_that_does_not_endorse_a_false_share_is_only_removed() {
    let mut cluster = start(3, 3, 96);
    let aggregator = cluster.summary().aggregator;
    cluster.inject("m1", MemberFault::FalseShares);
    cluster.inject("m1", MemberFault::Disowns);
    cluster.until_closed();
    cluster.assert_settled(96);
    assert_eq!((cluster.member("m1").status, dismissed(&cluster)), (MemberStatus::Left, vec![]));
    assert_ne!(cluster.summary().aggregator, aggregator, "it could have forged the share");
}

#[test]
fn shares_that_are_not_endorsed_are_not_paid() {
    let mut cluster = start(2, 2, 64);
    cluster.inject("m1", MemberFault::Disowns);
    cluster.until_closed();
    cluster.assert_settled(64);
    assert_eq!(cluster.member("m1").paid_training, Money::ZERO);
}

#[test]
fn verifier_that_copies_the_records_is_outvoted_without_a_rollback() {
    let mut cluster = start(3, 3, 160);
    cluster.inject("m3", MemberFault::CopiesRecords);
    cluster.until_closed();
    cluster.assert_settled(160);
    assert_outvoted(&cluster, "m3");
    assert_eq!(cluster.summary().rollbacks, 0);
}

#[test]
fn verifiers_that_contradict_each_other_convict_nobody() {
    let mut cluster = start(3, 3, 96);
    cluster.inject("m1", MemberFault::FalseShares);
    cluster.inject("m2", MemberFault::CopiesRecords);
    cluster.until("a verdict", |of| of.summary().rollbacks > 0 || !dismissed(of).is_empty());
    // The copying verifier may be caught on the honest third member's shares first.
    assert!(dismissed(&cluster).iter().all(|name| *name == "m2"));
    assert_eq!(cluster.sim.count("job.false_share"), 0);
}

#[test]
fn lying_aggregator_is_named_and_replaced() {
    let mut cluster = start(2, 2, 160);
    cluster.until_verified(1);
    let aggregator = cluster.summary().aggregator;
    cluster.lying_nodes.insert(aggregator);
    cluster.until_closed();
    cluster.assert_settled(160);
    assert!(cluster.has_event("job.false_total", &format!("coordinator {aggregator} ")));
    assert_eq!((cluster.summary().rollbacks, dismissed(&cluster)), (1, vec![]));
}

#[test]
fn dissenter_is_outvoted_only_if_it_has_the_same_records() {
    let mut cluster = start(3, 3, 96);
    cluster.inject("m1", MemberFault::FalseWeights);
    cluster.until_closed();
    cluster.assert_settled(96);
    assert_outvoted(&cluster, "m1");

    let mut cluster = start(3, 3, 96);
    cluster.inject("m1", MemberFault::OtherRecords);
    cluster.until_closed();
    cluster.assert_settled(96);
    assert_eq!((cluster.member("m1").status, dismissed(&cluster)), (MemberStatus::Left, vec![]));
}

#[test]
fn tie_is_broken_by_a_recruit() {
    let mut cluster = start(3, 2, 96);
    cluster.inject("m1", MemberFault::FalseWeights);
    cluster.until_closed();
    cluster.assert_settled(96);
    assert_outvoted(&cluster, "m1");
    assert_eq!(cluster.summary().rollbacks, 1);
}

#[test]
fn job_that_keeps_rolling_back_ends_with_its_verified_segments() {
    let mut cluster = start(2, 2, 320);
    cluster.inject("m1", MemberFault::FalseShares);
    assert_eq!(cluster.until_closed(), JobState::Rejected);
    check_refunded(&cluster.sim, cluster.job, CloseReason::Undecided);
    assert_eq!(cluster.summary().rollbacks, UNDECIDED_ROLLBACKS_MAX - 1);
    assert!(dismissed(&cluster).is_empty(), "one accusation proves nothing");

    let mut cluster = start(2, 2, 320);
    cluster.until("two segments are agreed", |cluster| cluster.row().rounds_done() == 2);
    cluster.lying_nodes.extend(1..=3);
    cluster.until_closed();
    cluster.assert_settled(64);
}

#[test]
fn rollback_after_a_cut_repeats_nothing() {
    let mut cluster = start(3, 3, 320);
    cluster.until("two segments are agreed", |cluster| cluster.row().rounds_done() == 2);
    cluster.inject("m1", MemberFault::FalseShares);
    cluster.tick();
    assert_eq!((cluster.cancel(), cluster.row().spec.rounds), ("done", 3));
    cluster.until_closed();
    cluster.assert_settled(64);
    assert_outvoted(&cluster, "m1");
}

/// Whatever fails, honest machines are not dismissed, and only a correct model is paid for.
#[test]
fn random_faults_never_settle_a_wrong_model() {
    use MemberFault::{CopiesRecords, Disowns, FalseShares, FalseWeights, OtherRecords};
    let mut settled = 0;
    for seed in 0..12u64 {
        let mut draw = Draw::new(&sha256(&[b"steps", &seed.to_le_bytes()]), 0);
        let ordered = 1 + draw.below(4) as u32;
        let mut cluster =
            StepCluster::start_for(step_market(5, 5), ordered, step_spec(256, false, 0), 120);
        let liar = format!("m{}", 1 + draw.below(3));
        for fault in [CopiesRecords, Disowns, FalseShares, FalseWeights, OtherRecords] {
            if draw.below(3) == 0 {
                cluster.inject(&liar, fault);
            }
        }
        cluster.lying_nodes.insert(draw.below(6));
        while !cluster.row().state.closed() {
            let name = format!("m{}", 1 + draw.below(5));
            match (cluster.sim.worker(&name).up, draw.below(8)) {
                (true, 0) => cluster.sim.kill(&name),
                (false, 0..3) => cluster.sim.revive(&name),
                _ => {}
            }
            cluster.tick();
        }
        assert!(dismissed(&cluster).iter().all(|name| *name == liar), "seed {seed}");
        if cluster.row().state == JobState::Settled {
            cluster.assert_settled(cluster.row().spec.steps());
            settled += 1;
        } else {
            check_refunded(&cluster.sim, cluster.job, cluster.row().closed.unwrap());
        }
    }
    assert!(settled >= 8, "only {settled} jobs were settled");
}
