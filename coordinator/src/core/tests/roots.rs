//! Scenarios in which coordinators attest state roots and compare them.

use super::*;
use matrixai_state::{ids::NodeId, roots::EpochAttestation};

/// Closes an epoch with two beacon rounds, and returns its number and closing index.
fn closed_epoch(harness: &mut Harness) -> (u64, u64) {
    harness.beacon_round();
    harness.beacon_round();
    let row = harness.state.epochs().next_back().unwrap();
    (row.epoch, row.index)
}

#[test]
fn the_leader_attests_root_and_segment_until_the_log_has_them() {
    let mut harness = Harness::leader();
    let (epoch, index) = closed_epoch(&mut harness);
    harness.on(Event::ArchiveSealed { epoch, index, hash: [6; 32] });
    assert!(harness.commands().is_empty(), "there is no root yet");
    harness.on(Event::RootComputed { epoch, index, root: [4; 32] });
    assert!(matches!(&harness.commands()[..], [Kind::AttestRoot(_)]));
    harness.commit();
    let attested = EpochAttestation { node: NodeId(1), root: [4; 32], segment: Some([6; 32]) };
    assert_eq!(harness.state.epochs().next_back().unwrap().attested, [attested]);
    harness.advance(10_000);
    assert!(!harness.commands().iter().any(|kind| matches!(kind, Kind::AttestRoot(_))));
}

#[test]
fn a_late_archive_hash_delays_the_root_only_briefly() {
    let mut harness = Harness::leader();
    let (epoch, index) = closed_epoch(&mut harness);
    harness.on(Event::RootComputed { epoch, index, root: [4; 32] });
    let attestations = |harness: &Harness| {
        harness.commands().into_iter().filter(|kind| matches!(kind, Kind::AttestRoot(_))).count()
    };
    assert_eq!(attestations(&harness), 0);
    harness.advance(1_000);
    assert_eq!(attestations(&harness), 1);
    harness.commit();
    let segment =
        |harness: &Harness| harness.state.epochs().next_back().unwrap().attested[0].segment;
    assert_eq!(segment(&harness), None);
    harness.on(Event::ArchiveSealed { epoch, index, hash: [6; 32] });
    harness.commit();
    assert_eq!(segment(&harness), Some([6; 32]));
}

#[test]
fn a_follower_relays_its_root_again_when_it_does_not_arrive() {
    let mut leader = Harness::leader();
    let (epoch, index) = closed_epoch(&mut leader);
    let mut harness = Harness::new(2);
    harness.on(Event::Role { role: Role::Follower, leader: 1 });
    harness.on(Event::Applied { state: Some(Arc::new(leader.state.clone())), entries: vec![] });
    let relayed = |actions: &[Action]| {
        actions.iter().filter(|action| matches!(action, Action::Relay(_))).count()
    };
    harness.on(Event::ArchiveSealed { epoch, index, hash: [6; 32] });
    assert_eq!(relayed(&harness.on(Event::RootComputed { epoch, index, root: [4; 32] })), 1);
    assert_eq!(relayed(&harness.advance(1_000)), 0);
    assert_eq!(relayed(&harness.advance(2_000)), 1);
    assert_eq!(relayed(&harness.on(Event::Role { role: Role::Follower, leader: 3 })), 0);
    assert_eq!(relayed(&harness.advance(REVIEW_INTERVAL_MS)), 1, "a new leader is told at once");
}

#[test]
fn a_node_that_differs_from_the_majority_stops() {
    for (own_root, own_segment, differing) in
        [([4; 32], [6; 32], [5; 32]), ([5; 32], [4; 32], [6; 32])]
    {
        let mut harness = Harness::leader();
        let (epoch, index) = closed_epoch(&mut harness);
        harness.on(Event::ArchiveSealed { epoch, index, hash: own_segment });
        harness.on(Event::RootComputed { epoch, index, root: own_root });
        for (node, stops) in [(2, false), (3, true)] {
            let root = v1::AttestRoot { epoch, index, root: vec![5; 32], segment: vec![6; 32] };
            harness.submit(node.into(), &signer(node), vec![Kind::AttestRoot(root)]);
            let actions = harness.commit();
            let stop = actions.iter().find_map(|action| match action {
                Action::Stop(reason) => Some(reason),
                _ => None,
            });
            assert_eq!(stop.is_some(), stops);
            assert!(stop.is_none_or(
                |reason| reason.contains("epoch 1") && reason.contains(&hex::encode(differing))
            ));
        }
    }
}
