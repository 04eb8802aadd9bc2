//! Disputes in step-synchronous training. `m1` is the honest provider unless a test says otherwise.

use super::cluster::{MemberFault, StepCluster, expected_weights};
use crate::{
    common::language::steps::step_spec,
    sim::{
        jobs::{check_escrow, check_refunded, models},
        referee::{OUTAGE_S, refereed_market, staked_market},
    },
};
use matrixai_proto::v1::dispute_case::Claim;
use matrixai_state::{
    closing::CloseReason,
    disputes::{DisputeRow, Subject, Verdict},
    jobs::JobState,
};

/// The duration of the rentals, in seconds. A job that is left with one owner ends with its rental.
const RENTAL_S: u64 = 120;

fn start(machines: usize, ordered: u32) -> StepCluster {
    let sim = refereed_market(machines, machines);
    StepCluster::start_for(sim, ordered, step_spec(160, false, 0), RENTAL_S)
}

/// Asserts that a job is settled with a correct model of at least `segments` segments, and that its
/// honest member is paid for them.
#[track_caller]
fn assert_paid(cluster: &mut StepCluster, honest: &str, segments: u32, case: &str) {
    assert_eq!(cluster.until_closed(), JobState::Settled, "{case}: {}", cluster.row().reason);
    assert!(cluster.summary().verified >= segments, "{case}: {:?}", cluster.summary());
    cluster.assert_correct_model();
    cluster.sim.assert_paid_in_full(cluster.job, honest);
    check_escrow(&cluster.sim, cluster.job);
}

fn first_subject(cluster: &StepCluster) -> Subject {
    cluster.sim.world.state.disputes().next().unwrap().subject
}

#[test]
fn honest_members_have_no_dispute() {
    let mut cluster = start(3, 2);
    cluster.until_closed();
    cluster.assert_settled(160);
    assert_eq!((cluster.sim.verdicts(), cluster.sim.refused), (vec![], vec![]));
}

#[test]
fn a_buyer_that_controls_all_other_members_pays_the_honest_one() {
    use MemberFault::*;
    let faults = [
        CopiesRecords,
        FalseFingerprints,
        FalseWeights,
        OtherRecords,
        ReportsNoChecks,
        ReportsNoCheckpoints,
        DeliversNothing,
    ];
    // Each variant says whether the accomplices' workers play, and whether they then move.
    for (fault, (play, moves)) in faults
        .into_iter()
        .flat_map(|of| [(true, true), (true, false), (false, false)].map(|by| (of, by)))
    {
        let mut sim = if play { refereed_market(3, 3) } else { staked_market(3, 3) };
        sim.upgrade("m1");
        for name in ["m2", "m3"] {
            sim.run(name, "capacity containers=none step_sync=yes");
            sim.behaviour(name).mute_dispute = !moves;
        }
        let mut cluster = StepCluster::start_for(sim, 3, step_spec(160, false, 0), RENTAL_S);
        cluster.until_verified(1);
        // An older worker's objection cannot be decided, so it rolls back the unverified segments.
        let can_roll_back = !play && fault == CopiesRecords;
        let due =
            if can_roll_back { cluster.summary().verified } else { cluster.row().rounds_done() };
        ["m2", "m3"].into_iter().for_each(|name| cluster.inject(name, fault));
        assert_paid(&mut cluster, "m1", due, &format!("{fault:?} {play} {moves}"));
    }
}

#[test]
fn one_honest_member_convicts_false_shares() {
    let mut cluster = start(2, 2);
    cluster.until_verified(1);
    cluster.inject("m2", MemberFault::FalseShares);
    assert_paid(&mut cluster, "m1", 1, "");
    assert!(matches!(first_subject(&cluster), Subject::Shares(..)));
    cluster.sim.assert_convicted(cluster.job, "m2");
}

#[test]
fn one_honest_member_convicts_a_false_checkpoint() {
    for [liar, honest] in [["m1", "m2"], ["m2", "m1"]] {
        let mut cluster = start(2, 2);
        cluster.until_verified(1);
        cluster.inject(liar, MemberFault::FalseWeights);
        assert_paid(&mut cluster, honest, 1, liar);
        assert!(matches!(first_subject(&cluster), Subject::Checkpoint(_)));
        cluster.sim.assert_convicted(cluster.job, liar);
    }
}

#[test]
fn a_job_completes_with_a_recruit_after_a_conviction() {
    use MemberFault::{CopiesRecords, FalseShares, FalseWeights};
    for fault in [FalseShares, FalseWeights, CopiesRecords] {
        let mut cluster = start(3, 2);
        cluster.inject("m2", fault);
        assert_paid(&mut cluster, "m1", 5, &format!("{fault:?}"));
        cluster.sim.assert_convicted(cluster.job, "m2");
    }
}

#[test]
fn a_verifier_with_false_fingerprints_is_named_and_forces_no_rollback() {
    let mut cluster = start(3, 2);
    cluster.inject("m2", MemberFault::FalseFingerprints);
    assert_paid(&mut cluster, "m1", 5, "");
    assert!(matches!(first_subject(&cluster), Subject::Fingerprints(..)));
    assert_eq!(cluster.sim.verdicts()[0], Some(Verdict::DefenderLost));
    cluster.sim.assert_convicted(cluster.job, "m2");
    assert_eq!((cluster.summary().rollbacks, cluster.sim.count("job.false_total")), (0, 0));
}

#[test]
fn a_prover_and_its_verifier_cannot_blame_the_aggregator() {
    let mut cluster = start(5, 5);
    for name in ["m2", "m3", "m4", "m5"] {
        cluster.inject(name, MemberFault::FalseFingerprints);
        cluster.inject(name, MemberFault::RepeatsFalseFingerprints);
    }
    assert_paid(&mut cluster, "m1", 3, "");
    assert_eq!((cluster.summary().rollbacks, cluster.sim.count("job.false_total")), (0, 0));
    let state = &cluster.sim.world.state;
    let is_about_an_accomplice = |row: &DisputeRow| match row.case().claim {
        Some(Claim::Shares(of)) => of.prover != cluster.member("m1").machine.0,
        _ => false,
    };
    assert!(state.disputes().any(is_about_an_accomplice));
}

#[test]
fn an_accomplice_that_loses_on_purpose_forces_no_rollback() {
    let mut cluster = start(3, 3);
    cluster.sim.behaviour("m2").mute_dispute = true;
    cluster.inject("m3", MemberFault::SlandersAccomplices);
    assert_paid(&mut cluster, "m1", 3, "");
    let verdicts = cluster.sim.verdicts();
    assert!(verdicts.contains(&Some(Verdict::DefenderLost)), "{verdicts:?}");
    assert_eq!((cluster.summary().rollbacks, cluster.sim.convicted()), (0, vec!["m3"]));
}

#[test]
fn a_job_waits_for_an_absent_member_that_can_defend_an_accomplices_shares() {
    for returns in [true, false] {
        let mut cluster = start(3, 3);
        cluster.sim.behaviour("m2").mute_dispute = true;
        cluster.inject("m3", MemberFault::SlandersAccomplices);
        cluster.until("a dispute is open", |of| !of.sim.verdicts().is_empty());
        cluster.sim.kill("m1");
        let agreed = cluster.row().rounds_done();
        cluster.until("m2 has lost", |of| of.sim.verdicts().iter().any(Option::is_some));
        (0..OUTAGE_S - 10).for_each(|_| cluster.tick());
        assert_eq!(cluster.sim.count("job.false_share"), 0);
        if returns {
            cluster.sim.revive("m1");
            assert_paid(&mut cluster, "m1", agreed, "");
        } else {
            cluster.until_closed();
        }
        assert_eq!(cluster.has_event("job.false_share", "no member defends"), !returns);
    }
}

#[test]
fn a_false_initial_checkpoint_that_was_agreed_without_the_honest_member_is_discarded() {
    let mut sim = staked_market(3, 3);
    ["m1", "m2"].into_iter().for_each(|name| sim.upgrade(name));
    sim.run("m3", "capacity containers=none step_sync=yes");
    let mut cluster = StepCluster::start_for(sim, 3, step_spec(160, false, 0), RENTAL_S);
    for name in ["m2", "m3"] {
        cluster.inject(name, MemberFault::FalseInitialWeights);
        cluster.inject(name, MemberFault::ReportsNoChecks);
    }
    cluster.sim.kill("m1");
    cluster.until("checkpoint 0 is agreed", |of| of.sim.count("job.round") > 0);
    cluster.sim.revive("m1");
    assert_paid(&mut cluster, "m1", 1, "");
    assert_eq!((cluster.member("m1").failures, cluster.sim.convicted()), (0, vec!["m2"]));
    assert_eq!(models(&cluster.sim, cluster.job)[0], expected_weights(0));
}

#[test]
fn accomplices_cannot_keep_the_false_shares_of_a_convicted_prover() {
    let mut cluster = start(3, 3);
    cluster.inject("m2", MemberFault::FalseShares);
    cluster.inject("m3", MemberFault::ConfirmsAnything);
    assert_paid(&mut cluster, "m1", 3, "");
    assert_eq!(cluster.sim.convicted(), ["m2", "m3"]);
}

/// Starts a job whose second member has an older worker.
fn start_with_an_older_worker() -> StepCluster {
    let mut sim = staked_market(2, 2);
    sim.upgrade("m1");
    sim.run("m2", "capacity containers=none step_sync=yes");
    StepCluster::start_for(sim, 2, step_spec(160, false, 0), RENTAL_S)
}

#[test]
fn false_fingerprints_of_an_older_worker_are_replaced() {
    let mut cluster = start_with_an_older_worker();
    cluster.inject("m2", MemberFault::FalseFingerprints);
    assert_paid(&mut cluster, "m1", 5, "");
    assert_eq!((cluster.summary().rollbacks, cluster.sim.verdicts()), (0, vec![]));
}

#[test]
fn an_older_worker_that_keeps_objecting_leaves_the_job() {
    let mut cluster = start_with_an_older_worker();
    cluster.inject("m2", MemberFault::CopiesRecords);
    assert_paid(&mut cluster, "m1", 3, "");
    assert!(cluster.has_event("job.disputed", "cannot open a dispute"));
    assert_eq!(cluster.summary().rollbacks, 1);
}

#[test]
fn a_buyer_pays_for_the_steps_that_its_accomplice_has_received_but_not_reported() {
    let mut cluster = start(2, 2);
    cluster.until_verified(1);
    cluster.inject("m2", MemberFault::ReportsNoCheckpoints);
    (0..5).for_each(|_| cluster.tick());
    let agreed = cluster.row().rounds_done();
    assert_eq!(cluster.cancel(), "done");
    let completed = cluster.row().spec.rounds;
    assert!(completed > agreed, "{completed} segments are completed and {agreed} agreed");
    cluster.sim.kill("m2");
    assert_paid(&mut cluster, "m1", completed, "");
    assert_eq!(cluster.sim.count("job.unconfirmed") as u32, completed - agreed);
}

#[test]
fn a_machine_that_never_had_a_second_owner_beside_it_is_not_paid() {
    let sim = refereed_market(2, 1);
    let mut cluster = StepCluster::start_for(sim, 1, step_spec(160, false, 0), RENTAL_S);
    assert_eq!(cluster.until_closed(), JobState::Expired);
    check_refunded(&cluster.sim, cluster.job, CloseReason::Expired);
}

#[test]
fn a_lying_aggregator_costs_no_member_anything() {
    let mut cluster = start(2, 2);
    cluster.until_verified(1);
    let aggregator = cluster.summary().aggregator;
    cluster.lying_nodes.insert(aggregator);
    assert_paid(&mut cluster, "m1", 5, "");
    assert!(cluster.has_event("job.false_total", &format!("coordinator {aggregator} ")));
    assert_eq!(cluster.sim.verdicts(), []);
    cluster.sim.assert_paid_in_full(cluster.job, "m2");
}

/// A member that does not endorse its shares has no game to play, so its accomplice gets to vote.
#[test]
fn accomplices_cannot_outvote_a_verifier_that_plays() {
    let mut cluster = start(3, 3);
    cluster.until_verified(1);
    for name in ["m2", "m3"] {
        for fault in [MemberFault::FalseShares, MemberFault::Disowns, MemberFault::ConfirmsAnything]
        {
            cluster.inject(name, fault);
        }
    }
    assert_eq!(cluster.until_closed(), JobState::Settled);
    assert!(cluster.has_event("job.disputed", &cluster.member("m1").machine.to_string()));
    cluster.sim.assert_paid_in_full(cluster.job, "m1");
}
