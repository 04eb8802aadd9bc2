//! Step-synchronous training with several machines of one owner, which never count as independent.

use super::{
    cheating::{assert_outvoted, dismissed},
    cluster::{MemberFault, StepCluster, step_market_of},
};
use crate::common::language::{command_of, steps::step_spec};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{Outcome, jobs::JobState, money::Money, steps::AGGREGATOR_GRACE_MS};

/// The owners of the machines `m1` to `m5`, in order of price.
const OWNERS: [u8; 5] = [1, 1, 1, 2, 3];
const OF_FIRST_OWNER: [&str; 3] = ["m1", "m2", "m3"];
const STEPS: u32 = 160;

fn start(offered: usize, ordered: u32) -> StepCluster {
    StepCluster::start(step_market_of(&OWNERS, offered), ordered, step_spec(STEPS, false, 0))
}

fn members(cluster: &StepCluster) -> Vec<String> {
    let all = cluster.row().members.iter();
    let mut names: Vec<_> = all.map(|member| cluster.sim.name_of(member.machine)).collect();
    names.sort();
    names
}

fn settle(cluster: &mut StepCluster) {
    cluster.until_closed();
    cluster.assert_settled(STEPS);
}

#[test]
fn machines_of_one_owner_train_together_and_are_checked_by_another_owner() {
    let mut cluster = start(4, 4);
    settle(&mut cluster);
    assert_eq!(members(&cluster), ["m1", "m2", "m3", "m4"]);
    assert_eq!(cluster.sim.count("job.recruited"), 0);
    assert!(cluster.row().members.iter().all(|member| member.paid_training > Money::ZERO));
}

#[test]
fn further_owners_come_before_cheaper_machines() {
    assert_eq!(members(&start(5, 3)), ["m1", "m4", "m5"]);
    assert_eq!(members(&start(5, 4)), ["m1", "m2", "m4", "m5"]);
}

#[test]
fn machines_of_a_single_owner_are_not_matched() {
    let mut sim = step_market_of(&OWNERS, 3);
    let job = sim.submit(3, step_spec(STEPS, false, 0), 3_600);
    assert_eq!(sim.job(job).state, JobState::Waiting);
}

#[test]
fn the_budget_must_cover_the_further_machines() {
    // The job has 60 MAI. Eight hours of m1 and m4 cost 40, with m2 56, and with m3 as well 80.
    for (ordered, rented) in [(3, 3), (4, 0)] {
        let mut sim = step_market_of(&OWNERS, 4);
        let job = sim.submit(ordered, step_spec(STEPS, false, 0), 8 * 3_600);
        assert_eq!(sim.job(job).members.len(), rented);
    }
}

#[test]
fn an_owner_with_most_machines_cannot_outvote_the_others() {
    for fault in [MemberFault::FalseWeights, MemberFault::FalseShares, MemberFault::CopiesRecords] {
        let mut cluster = start(4, 4);
        OF_FIRST_OWNER.into_iter().for_each(|name| cluster.inject(name, fault));
        assert_ne!(cluster.until_closed(), JobState::Settled, "{fault:?}");
        assert!(dismissed(&cluster).is_empty(), "{fault:?}");
    }
}

#[test]
fn a_tie_between_two_owners_recruits_a_third_owner() {
    let mut cluster = start(4, 3);
    cluster.sim.offer("m5", 5);
    ["m1", "m2"].into_iter().for_each(|name| cluster.inject(name, MemberFault::FalseWeights));
    cluster.until("a machine is recruited", |cluster| cluster.row().members.len() > 3);
    assert_eq!(members(&cluster), ["m1", "m2", "m4", "m5"]);
    settle(&mut cluster);
    assert_eq!(dismissed(&cluster), ["m1", "m2"]);
}

#[test]
fn one_faulty_machine_is_outvoted_without_its_owners_other_machines() {
    let mut cluster = start(4, 4);
    cluster.inject("m2", MemberFault::FalseWeights);
    settle(&mut cluster);
    assert_outvoted(&cluster, "m2");
}

#[test]
fn two_results_with_a_majority_convict_nobody() {
    let mut cluster = start(5, 5);
    ["m1", "m4"].into_iter().for_each(|name| cluster.inject(name, MemberFault::FalseWeights));
    assert_eq!(cluster.until_closed(), JobState::Failed);
    assert!(dismissed(&cluster).is_empty());
}

#[test]
fn an_owner_that_is_left_alone_agrees_on_nothing() {
    let mut cluster = start(4, 4);
    cluster.sim.kill("m4");
    (0..10).for_each(|_| cluster.tick());
    assert!(cluster.row().rounds_done() == 0 && cluster.row().reason.contains("two owners"));
    cluster.sim.revive("m4");
    settle(&mut cluster);
}

#[test]
fn a_lost_machine_is_replaced_by_another_of_the_same_owner() {
    let mut cluster = start(4, 3);
    cluster.sim.kill("m2");
    settle(&mut cluster);
    assert!(cluster.member("m3").paid_training > Money::ZERO);
}

#[test]
fn one_owner_cannot_confirm_the_delivery() {
    let mut cluster = start(4, 4);
    cluster.inject("m4", MemberFault::DeliversNothing);
    cluster.until("the job is trained", |cluster| cluster.row().state != JobState::Training);
    (0..5).for_each(|_| cluster.tick());
    assert_eq!(cluster.row().state, JobState::Verifying);
    cluster.clear_faults();
    settle(&mut cluster);
}

#[test]
fn one_owner_can_neither_replace_the_aggregator_nor_reject_the_data() {
    let mut cluster = start(4, 4);
    let (job, aggregator) = (cluster.job.0, cluster.view().aggregator);
    cluster.sim.skip(AGGREGATOR_GRACE_MS);
    for name in OF_FIRST_OWNER {
        let (attempt, reason) = (cluster.attempt(name), "bad_data".to_owned());
        let lost = v1::AggregatorLost { job: job.into(), attempt };
        let failed = v1::TaskFailed { job: job.into(), attempt, reason, ..Default::default() };
        for report in [Kind::AggregatorLost(lost), Kind::TaskFailed(failed)] {
            assert_eq!(cluster.sim.send(name, report), Outcome::DONE);
        }
    }
    assert_eq!((cluster.row().state, cluster.view().aggregator), (JobState::Training, aggregator));
}

#[test]
fn members_of_a_pool_train_together_but_cannot_outvote_or_verify_each_other() {
    let pooled = || {
        let mut sim = step_market_of(&[1, 2, 3, 4], 4);
        for (owner, text) in
            [("t1", "create_pool price=1MAI"), ("t2", "join machine=m2"), ("t3", "join machine=m3")]
        {
            let command = command_of(&sim.world, owner, text, "");
            assert!(matches!(sim.send(owner, command), Outcome::Done { .. }), "{text}");
        }
        StepCluster::start(sim, 4, step_spec(STEPS, false, 0))
    };
    let mut honest = pooled();
    settle(&mut honest);
    let state = &honest.sim.world.state;
    assert!(state.pool("lab").is_some_and(|pool| pool.income.fees > Money::ZERO));
    let outsider = honest.sim.world.machine("m4");
    for (_, check) in
        state.share_checks(honest.job).filter(|(_, check)| check.work.machine != outsider)
    {
        assert_eq!(check.verifier, Some(outsider));
    }

    let mut colluding = pooled();
    ["m1", "m2", "m3"]
        .into_iter()
        .for_each(|name| colluding.inject(name, MemberFault::FalseWeights));
    assert_ne!(colluding.until_closed(), JobState::Settled);
    assert!(dismissed(&colluding).is_empty());
}
