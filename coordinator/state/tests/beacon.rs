//! Tests of the beacon that need more than a scenario: that no choice of the leader changes a value or a
//! sample, and that no change of members stops the rounds for good.
#![allow(clippy::unwrap_used)]

use crate::{
    common::{TestGenesis, World, beacon_voter, language::run_lines},
    format::check,
    verification::{MACHINES, market},
};
use matrixai_proto::v1::{self, command::Kind, update_beacon::Step};
use matrixai_protocol::vrf::dkg;
use matrixai_state::{
    Outcome, Refusal,
    beacon::EraReport,
    ids::{Hash, NodeId},
};
use proptest::{collection::vec, prelude::*};
use std::{collections::BTreeSet, fmt::Write as _};

const FIRST_ERA: EraReport = EraReport { era: [0; 32], nonce: [0; 8] };

/// Returns a cluster whose next round uses a threshold key.
fn keyed(nodes: u64) -> World {
    let mut world = World::new(&TestGenesis { nodes, ..TestGenesis::default() });
    world.generate_beacon_key(&voters(&world));
    world.beat();
    assert!(world.state.beacon_key().is_some());
    world
}

fn voters(world: &World) -> Vec<u64> {
    world.state.voters().map(|row| row.id.0).collect()
}

/// Returns the values that the next round can have with any subset of the voters' shares.
fn possible_values(world: &World) -> BTreeSet<Hash> {
    let Kind::Beat(all) = world.beat_of(&voters(world)) else { unreachable!("it builds a round") };
    let value = |mask: u32| {
        let chosen = all.shares.iter().enumerate().filter(|(at, _)| (mask >> at) & 1 == 1);
        let shares = chosen.map(|(_, share)| share.clone()).collect();
        let (mut fork, sender) = (world.fork(), format!("n{}", voters(world)[0]));
        let outcome = fork.submit_one(&sender, Kind::Beat(v1::Beat { number: all.number, shares }));
        (outcome == Outcome::DONE).then(|| fork.state.beacon().1)
    };
    (0..1 << all.shares.len()).filter_map(value).collect()
}

/// Lets each of these voters submit the step that is due for it.
fn do_duties(world: &mut World, nodes: &[u64], era: EraReport) {
    for node in nodes {
        if let Some(update) = beacon_voter(*node).due_update(&world.state, era, world.now_ms) {
            let outcome = world.submit_one(&format!("n{node}"), Kind::UpdateBeacon(update));
            assert_eq!(outcome, Outcome::DONE, "node {node}");
        }
    }
}

/// Proposes a round with the shares of these voters, and returns whether it was accepted.
fn try_round(world: &mut World, nodes: &[u64]) -> bool {
    let round = world.beat_of(nodes);
    world.submit_one(&format!("n{}", nodes[0]), round) == Outcome::DONE
}

fn add_voter(world: &mut World) -> u64 {
    let id = world.state.nodes().count() as u64 + 1;
    run_lines(
        world,
        &format!(
            "admin: propose do=add_node key=n{id} port={id} => done
             n{id}: announce version=7 => done
             admin: propose do=promote node={id} => done"
        ),
    );
    id
}

/// Submits a voter's dealing with an invalid share for the holder at this position.
fn deal_falsely(world: &mut World, dealer: u64, victim: usize) {
    let Some(Step::Deal(mut deal)) = beacon_voter(dealer).dealing(&world.state) else { panic!() };
    deal.dealing[(dkg::threshold(voters(world).len()) + 1 + victim) * 32] ^= 1;
    let update = Kind::UpdateBeacon(v1::UpdateBeacon { step: Some(Step::Deal(deal)) });
    assert_eq!(world.submit_one(&format!("n{dealer}"), update), Outcome::DONE);
}

#[test]
fn every_set_of_shares_gives_the_same_value_once_there_is_a_key() {
    for (nodes, without_key) in [(2, 1), (3, 4), (4, 5), (5, 16)] {
        let world = World::new(&TestGenesis { nodes, ..TestGenesis::default() });
        assert_eq!(possible_values(&world).len(), without_key, "{nodes} voters");
        assert_eq!(possible_values(&keyed(nodes)).len(), 1, "{nodes} voters");
    }
}

#[test]
fn shares_of_the_node_keys_are_refused_once_there_is_a_key() {
    let mut world = keyed(3);
    let alpha = world.state.beacon_input();
    let share = |node| {
        let proof = matrixai_protocol::vrf::prove(&crate::common::node_seed(node), &alpha);
        v1::BeatShare { node, proof: proof.to_vec() }
    };
    let round = v1::Beat { number: 2, shares: (1..=3).map(share).collect() };
    world.now_ms += 3_600_000;
    assert_eq!(world.submit_one("n1", Kind::Beat(round)), Refusal::BadShare.into());
}

#[test]
fn a_new_key_cannot_replace_a_value_that_the_leader_knows() {
    let mut world = keyed(4);
    add_voter(&mut world);
    let known = possible_values(&world);
    world.generate_beacon_key(&[1, 2, 5]);
    assert!(world.state.next_beacon_key().is_some() && world.state.needs_every_beat());
    assert_eq!((known.len(), possible_values(&world)), (1, known.clone()));
    world.beat();
    assert_eq!(world.state.beacon_key().unwrap().holders.len(), 5);
    world.finish();
}

#[test]
fn a_new_key_takes_over_after_a_time_if_the_old_holders_have_failed() {
    let mut world = keyed(3);
    let alive = [1, add_voter(&mut world), add_voter(&mut world)];
    do_duties(&mut world, &alive, FIRST_ERA);
    // Two intervals between rounds and five seconds must pass.
    world.now_ms += 6_999;
    run_lines(&mut world, "n1: beacon step=activate => stale_beacon_update");
    do_duties(&mut world, &alive, FIRST_ERA);
    assert!(!try_round(&mut world, &alive));
    world.now_ms += 1;
    do_duties(&mut world, &alive, FIRST_ERA);
    assert!(try_round(&mut world, &alive));
    world.finish();
}

#[test]
fn a_dealer_of_an_invalid_share_is_banned_and_the_others_replace_the_key() {
    let mut world = World::new(&TestGenesis { nodes: 4, ..TestGenesis::default() });
    deal_falsely(&mut world, 4, 2);
    world.generate_beacon_key(&[1, 2]);
    // Node 3 was away during the generation, and the dealer now withholds its own share.
    assert!(try_round(&mut world, &[1, 2, 4]) && try_round(&mut world, &[1, 2, 4]));
    assert!(!try_round(&mut world, &[1, 2, 3]));
    do_duties(&mut world, &[3], FIRST_ERA);
    assert_eq!(world.state.faulty_dealers().collect::<Vec<_>>(), [NodeId(4)]);
    assert_eq!(beacon_voter(4).dealing(&world.state), None);
    do_duties(&mut world, &[3, 1], FIRST_ERA);
    world.now_ms += 7_000;
    do_duties(&mut world, &[1], FIRST_ERA);
    assert!(try_round(&mut world, &[1, 2, 3]));
    assert_eq!(possible_values(&world).len(), 1);
    world.finish();
}

#[test]
fn a_key_with_an_invalid_share_is_dropped_before_its_first_round() {
    let mut world = keyed(3);
    add_voter(&mut world);
    deal_falsely(&mut world, 4, 0);
    world.generate_beacon_key(&[2, 3]);
    do_duties(&mut world, &[1], FIRST_ERA);
    assert!(world.state.next_beacon_key().is_none() && world.state.needs_beacon_key());
    assert!(try_round(&mut world, &[1, 2]) && try_round(&mut world, &[1, 2]));
}

#[test]
fn a_running_voter_decrypts_a_new_key_that_has_the_group_key_of_an_earlier_one() {
    let (mut world, mut voter) = (World::new(&TestGenesis::default()), beacon_voter(1));
    deal_falsely(&mut world, 3, 0);
    world.generate_beacon_key(&[2]);
    assert!(try_round(&mut world, &[2, 3]));
    let group_key = world.state.beacon_key().unwrap().group_key;
    assert_eq!(voter.prove(&world.state), None);
    // The same voters return, and the same dealers share the same secrets with other dealings.
    add_voter(&mut world);
    world.generate_beacon_key(&[2, 3, 4]);
    run_lines(&mut world, "admin: propose do=remove node=4 => done");
    world.generate_beacon_key(&[2, 3]);
    assert!(try_round(&mut world, &[2, 3]));
    assert_eq!(world.state.beacon_key().unwrap().group_key, group_key);
    assert!(world.state.is_beacon_share(NodeId(1), &voter.prove(&world.state).unwrap()));
    assert_eq!(voter.due_update(&world.state, FIRST_ERA, world.now_ms), None);
}

#[test]
fn a_dealer_cannot_force_a_new_key_by_convicting_itself() {
    let mut world = World::new(&TestGenesis::default());
    deal_falsely(&mut world, 3, 2);
    world.generate_beacon_key(&[1]);
    let complaint = beacon_voter(3).due_update(&world.state, FIRST_ERA, 0).unwrap();
    assert!(matches!(complaint.step, Some(Step::Complain(_))));
    assert_eq!(world.submit_one("n3", Kind::UpdateBeacon(complaint)), Refusal::BadComplaint.into());
}

#[test]
fn no_restore_repeats_the_values_of_another_history() {
    for nodes in [1, 4] {
        let mut backup = World::new(&TestGenesis { nodes, ..TestGenesis::default() });
        backup.generate_beacon_key(&voters(&backup));
        backup.beat();
        let mut values = possible_values(&backup);
        // Two restores of one backup have the same era.
        for nonce in [[1; 8], [2; 8]] {
            let (mut world, own) = (backup.fork(), EraReport { era: [9; 32], nonce });
            let majority = &voters(&backup)[..backup.state.majority()];
            do_duties(&mut world, &majority[1..], own);
            assert_eq!(world.state.beacon_input(), backup.state.beacon_input(), "a minority");
            do_duties(&mut world, &majority[..1], own);
            assert_eq!(world.state.beacon_era(), own.era);
            values.extend(possible_values(&world));
            world.finish();
        }
        assert_eq!(values.len(), 3, "{nodes} voters");
    }
}

/// Returns the market of `verification.rs`, with a threshold key and only `m1` online.
fn keyed_market() -> World {
    let mut world = market();
    world.generate_beacon_key(&[1, 2]);
    run_lines(
        &mut world,
        "beats 1
         n1: lost machine=m2 ; lost machine=m3 ; lost machine=rig1 => done ; done ; done",
    );
    world
}

#[test]
fn a_full_round_postpones_samples_but_does_not_change_them() {
    let mut world = keyed_market();
    let names: Vec<String> = (0..70).map(|job| format!("j{job}")).collect();
    let mut alone = Vec::new();
    for name in &names {
        let lines = format!(
            "bob: array model=inference vault={name} bundle=b tasks=40 at_once=40 share=100000 => done as {name}
             m1: blocks job={name} => done"
        );
        run_lines(&mut world, &lines);
        alone.push(world.fork());
    }
    let sample = |world: &World, name: &str| -> Vec<u32> {
        world.state.answer_checks(world.job(name)).map(|check| check.task).collect()
    };
    run_lines(&mut world, "beats 2");
    let postponed = |name: &&String| sample(&world, name).is_empty();
    let postponed: Vec<&String> = names.iter().filter(postponed).collect();
    assert_eq!(postponed.len(), 6);
    run_lines(&mut world, "beats 1");
    // A job is also sampled in a history that ends with it, in which the round is not full.
    let earlier = names.iter().zip(alone).take(64).filter(|(name, _)| postponed.contains(name));
    let mut compared = 0;
    for (name, mut history) in earlier {
        run_lines(&mut history, "beats 2");
        assert_eq!((sample(&world, name).len(), sample(&world, name)), (4, sample(&history, name)));
        compared += 1;
    }
    assert!(compared > 0);
    assert!(world.state.part_hashes().iter().all(|(name, _)| *name != "beacon_values"));
}

#[test]
fn removing_a_candidate_does_not_move_a_check_between_the_others() {
    let mut start = keyed_market();
    run_lines(
        &mut start,
        "bob: array model=inference vault=v bundle=b tasks=40 at_once=40 share=1000000 => done as j
         m1: blocks job=j => done
         n1: online machine=m2 ; online machine=m3 ; online machine=rig1 => done ; done ; done
         beats 1",
    );
    let verifiers = |lines: &str| {
        let mut world = start.fork();
        run_lines(&mut world, lines);
        world.state.answer_checks(world.job("j")).filter_map(|of| of.verifier).collect::<Vec<_>>()
    };
    let all = verifiers("beats 1");
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 3);
    for absent in &MACHINES[1..] {
        let others = verifiers(&format!("n1: lost machine={absent} => done\nbeats 1"));
        assert_eq!(others.len(), all.len());
        for (before, after) in all.iter().zip(others) {
            assert_eq!(*before == after, *before != start.machine(absent), "without {absent}");
        }
    }
}

/// Checks the hashes of the beacon's tables while a key serves, a dealer is banned, a generation is
/// incomplete, and a second restore is being reported.
#[test]
fn beacon_rows_keep_their_bytes() {
    let mut world = World::new(&TestGenesis::default());
    deal_falsely(&mut world, 3, 0);
    world.generate_beacon_key(&[2]);
    world.beat();
    do_duties(&mut world, &[1], FIRST_ERA);
    add_voter(&mut world);
    run_lines(
        &mut world,
        "n1: beacon ; beacon step=era era=1 => done ; done
         n2: beacon step=era era=1 => done
         n4: beacon step=era era=1 ; beacon step=era era=2 => done ; done
         n1: beat shares=2,3 => done",
    );
    let mut now = String::new();
    for (name, hash) in world.state.part_hashes() {
        if name.starts_with("beacon") || name == "faulty_dealers" {
            writeln!(now, "{name} {}", hex::encode(hash)).unwrap();
        }
    }
    assert_eq!(now.lines().count(), 6);
    check("beacon_rows", include_str!("golden/beacon_rows.txt"), &now);
}

/// An event in the life of a cluster. A number selects one of the current voters.
#[derive(Debug, Clone, Copy)]
enum Event {
    Add,
    Remove(usize),
    Fail(usize),
    DealFalsely(usize, usize),
    DoDuty(usize),
    Round,
    Restore,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        2 => Just(Event::Add),
        2 => (0..7_usize).prop_map(Event::Remove),
        2 => (0..7_usize).prop_map(Event::Fail),
        2 => (0..7_usize, 0..7_usize).prop_map(|(dealer, victim)| Event::DealFalsely(dealer, victim)),
        8 => (0..7_usize).prop_map(Event::DoDuty),
        3 => Just(Event::Round),
        1 => Just(Event::Restore),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::common::campaign_size(40, 2_000) as u32))]

    /// A voter that deals falsely counts as failed from then on. A majority always remains, as the log needs.
    #[test]
    fn the_beacon_resumes_after_any_history_that_the_log_survives(
        nodes in 1..=4_u64,
        events in vec(event(), 0..30),
    ) {
        let mut world = World::new(&TestGenesis { nodes, ..TestGenesis::default() });
        world.is_fast = true;
        let (mut alive, mut era) = (voters(&world), FIRST_ERA);
        for event in events {
            let all = voters(&world);
            let pick = |number: usize| all[number % all.len()];
            let others = |node: u64| alive.iter().filter(|of| **of != node).count();
            let can_fail = |node: u64| others(node) > all.len() / 2;
            match event {
                Event::Add if all.len() < 7 => alive.push(add_voter(&mut world)),
                Event::Remove(at) if others(pick(at)) > (all.len() - 1) / 2 => {
                    run_lines(&mut world, &format!("admin: propose do=remove node={} => done", pick(at)));
                    alive.retain(|node| *node != pick(at));
                }
                Event::Fail(at) if can_fail(pick(at)) => alive.retain(|node| *node != pick(at)),
                Event::DealFalsely(at, victim)
                    if can_fail(pick(at)) && beacon_voter(pick(at)).dealing(&world.state).is_some() =>
                {
                    deal_falsely(&mut world, pick(at), victim % all.len());
                    alive.retain(|node| *node != pick(at));
                }
                Event::DoDuty(at) => do_duties(&mut world, &[alive[at % alive.len()]], era),
                Event::Round => {
                    try_round(&mut world, &alive);
                }
                Event::Restore => era.era[0] += 1,
                _ => {}
            }
        }
        // Each faulty dealer can cost one complaint, one generation and one activation.
        for _ in 0..12 {
            world.now_ms += 7_000;
            do_duties(&mut world, &alive, era);
        }
        prop_assert!(!world.state.needs_beacon_key() && world.state.beacon_era() == era.era);
        prop_assert!(try_round(&mut world, &alive) && try_round(&mut world, &alive));
        prop_assert_eq!(world.state.beacon_key().is_some(), voters(&world).len() > 1);
    }
}
