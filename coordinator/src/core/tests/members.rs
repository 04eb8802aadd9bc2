//! Tests of membership changes, and of how a removed node stops.

use super::*;
use matrixai_consensus::{MemberChange, Members, Progress};

/// Builds a Raft membership by decoding it, because learners cannot be constructed through the
/// public API.
fn members(voters: &[u64], learners: &[u64]) -> Members {
    let field = |number: u8, ids: &[u64]| -> Vec<u8> {
        ids.iter().flat_map(|id| [number << 3, u8::try_from(*id).unwrap()]).collect()
    };
    Members::decode(&[field(1, voters), field(2, learners)].concat()).unwrap()
}

fn progress(all: &[(u64, u64)]) -> Vec<Progress> {
    all.iter()
        .map(|(id, matched)| Progress {
            id: *id,
            matched: *matched,
            active: true,
            needs_snapshot: false,
        })
        .collect()
}

fn admin(harness: &mut Harness, action: v1::admin_action::Kind) {
    let action = Some(v1::AdminAction { kind: Some(action) });
    let expires_ms = WALL + harness.now + 60_000;
    harness.submit(1, &signer(9), vec![Kind::Propose(v1::Propose { action, expires_ms })]);
    harness.commit();
}

fn changes(actions: Vec<Action>) -> Vec<MemberChange> {
    let change = |action| match action {
        Action::ChangeMembers(change) => Some(change),
        _ => None,
    };
    actions.into_iter().filter_map(change).collect()
}

#[test]
fn a_leader_brings_raft_to_what_the_admins_want_one_step_at_a_time() {
    use v1::admin_action::Kind as Admin;
    let mut harness = Harness::leader();
    let raft = |voters: &[u64], learners: &[u64], far: &[(u64, u64)]| Event::Members {
        members: members(voters, learners),
        progress: progress(far),
        commit: 10_000,
    };
    harness.on(raft(&[1, 2, 3], &[], &[(1, 10_000), (2, 10_000), (3, 9_999)]));
    assert!(changes(harness.advance(1_000)).is_empty(), "state and raft agree");

    let key = signer(4).public_key().to_vec();
    admin(
        &mut harness,
        Admin::AddNode(v1::AddNode { key, grpc: "a:1".to_owned(), web: "a:2".to_owned() }),
    );
    let actions = harness.advance(400);
    let linked = actions
        .iter()
        .any(|action| matches!(action, Action::Driver(DriverAction::Links(links)) if links.iter().any(|a| a.id == 4)));
    assert!(linked, "{actions:?}");
    assert_eq!(
        changes(actions),
        [MemberChange { learners: vec![4], ..MemberChange::default() }],
        "the change is proposed once until the retry delay passes"
    );

    // The learner becomes a voter once it has caught up and the administrators have promoted it.
    harness.on(raft(&[1, 2, 3], &[4], &[(1, 10_000), (2, 10_000), (3, 9_999), (4, 10)]));
    admin(&mut harness, Admin::PromoteNode(v1::PromoteNode { node: 4 }));
    assert!(changes(harness.advance(2_000)).is_empty(), "the learner lags too far behind");
    harness.on(raft(&[1, 2, 3], &[4], &[(1, 10_000), (2, 10_000), (3, 9_999), (4, 9_500)]));
    assert_eq!(
        changes(harness.advance(400)),
        [MemberChange { voters: vec![4], ..MemberChange::default() }]
    );
    harness.on(raft(&[1, 2, 3, 4], &[], &[(1, 10_000), (2, 10_000), (3, 9_999), (4, 10_000)]));

    // A follower is removed. Its link stays until it has left the Raft membership.
    admin(&mut harness, Admin::RemoveNode(v1::RemoveNode { node: 2 }));
    assert_eq!(
        changes(harness.advance(400)),
        [MemberChange { removed: vec![2], ..MemberChange::default() }]
    );
    harness.on(raft(&[1, 3, 4], &[], &[(1, 10_000), (3, 9_999), (4, 10_000)]));
    let links: Vec<Vec<PeerAddress>> = harness
        .advance(400)
        .into_iter()
        .filter_map(|action| match action {
            Action::Driver(DriverAction::Links(links)) => Some(links),
            _ => None,
        })
        .collect();
    assert_eq!(links.last().unwrap().iter().map(|address| address.id).collect::<Vec<_>>(), [3, 4]);

    // The leader itself is removed, and first transfers leadership to the most up-to-date voter.
    admin(&mut harness, Admin::RemoveNode(v1::RemoveNode { node: 1 }));
    let actions = harness.advance(400);
    assert!(
        actions.iter().any(|action| matches!(action, Action::TransferLeader { to: 4 })),
        "{actions:?}"
    );
    assert!(
        !actions.iter().any(|action| matches!(action, Action::Stop(_))),
        "it serves until it is out"
    );
    harness.on(Event::Role { role: Role::Follower, leader: 4 });
    harness.on(raft(&[3, 4], &[], &[]));
    let actions = harness.advance(400);
    assert!(
        !actions.iter().any(|action| matches!(action, Action::Stop(_))),
        "the others may need its vote: {actions:?}"
    );
    let stops = |actions: Vec<Action>| {
        actions
            .iter()
            .any(|action| matches!(action, Action::Stop(reason) if reason.contains("node 1")))
    };
    harness.on(Event::Refused { by: 3, reason: PeerRefusal::Removed });
    assert!(!stops(harness.advance(50_000)), "3 alone can elect nobody, and 4 may not know yet");
    assert!(stops(harness.advance(10_000)), "4 may be gone for good");
}

#[test]
fn a_member_needed_for_the_quorum_is_not_removed() {
    use v1::admin_action::Kind as Admin;
    let mut harness = Harness::leader();
    let raft = |answers: &[u64]| Event::Members {
        members: members(&[1, 2, 3], &[]),
        progress: [1, 2, 3]
            .map(|id| Progress {
                id,
                matched: 10_000,
                active: answers.contains(&id),
                needs_snapshot: false,
            })
            .into(),
        commit: 10_000,
    };
    let left = |harness: &mut Harness| {
        changes(harness.advance(2_000)).first().map(|change| change.removed.clone())
    };
    harness.on(raft(&[1, 3]));
    admin(&mut harness, Admin::RemoveNode(v1::RemoveNode { node: 3 }));
    assert_eq!(left(&mut harness), None, "of 1 and 2 only one would answer");
    harness.on(raft(&[1, 2, 3]));
    assert_eq!(left(&mut harness), Some(vec![3]));
    harness.on(raft(&[1, 3]));
    admin(&mut harness, Admin::RemoveNode(v1::RemoveNode { node: 2 }));
    assert_eq!(left(&mut harness), Some(vec![2]), "the unresponsive member is removed first");
}

#[test]
fn a_voter_pending_removal_still_counts_for_the_clock() {
    use v1::admin_action::Kind as Admin;
    let mut harness = Harness::leader();
    admin(&mut harness, Admin::RemoveNode(v1::RemoveNode { node: 3 }));
    // Node 2 is lost, so node 3 cannot be removed. After a restart, nodes 1 and 3 form the quorum
    // and their clocks count.
    let mut harness = Harness::started(1, harness.state);
    let raft = Event::Members {
        members: members(&[1, 2, 3], &[]),
        progress: progress(&[(3, 1)]),
        commit: 1,
    };
    harness.on(raft);
    harness.on(Event::Role { role: Role::Leader, leader: 1 });
    harness.advance(1_000);
    harness.status(3, PeerStatus::default());
    harness.advance(400);
    harness.submit(
        1,
        &signer(9),
        vec![Kind::FaucetDraw(v1::FaucetDraw { amount: "1".to_owned() })],
    );
    let draws = harness.commands().into_iter().filter(|kind| matches!(kind, Kind::FaucetDraw(_)));
    assert_eq!(draws.count(), 1, "the quorum is there, so it serves");
}

#[test]
fn a_node_that_slept_through_its_removal_believes_a_majority() {
    let mut harness = Harness::new(3);
    harness.on(Event::Members {
        members: members(&[1, 2, 3], &[]),
        progress: Vec::new(),
        commit: 5,
    });
    harness.on(Event::Refused { by: 1, reason: PeerRefusal::Removed });
    let stops =
        |actions: Vec<Action>| actions.iter().any(|action| matches!(action, Action::Stop(_)));
    assert!(!stops(harness.advance(1_000)), "one may be wrong");
    harness.on(Event::Refused { by: 2, reason: PeerRefusal::Removed });
    assert!(stops(harness.advance(1_000)));
}

#[test]
fn a_leader_unknown_to_a_member_transfers_leadership_to_a_known_voter() {
    use v1::admin_action::Kind as Admin;
    let mut harness = Harness::new(5);
    harness.on(Event::Role { role: Role::Leader, leader: 5 });
    for id in [4, 5] {
        let (key, grpc, web) =
            (signer(id).public_key().to_vec(), format!("a{id}:1"), format!("a{id}:2"));
        admin(&mut harness, Admin::AddNode(v1::AddNode { key, grpc, web }));
        admin(&mut harness, Admin::PromoteNode(v1::PromoteNode { node: u64::from(id) }));
    }
    let far = [(1, 9_000), (2, 9_999), (3, 10), (4, 10_000), (5, 10_000)];
    let raft = Event::Members {
        members: members(&[1, 2, 3, 4, 5], &[]),
        progress: progress(&far),
        commit: 10_000,
    };
    harness.on(raft);
    let to = |actions: Vec<Action>| {
        let office = |action: &Action| match action {
            Action::TransferLeader { to } => Some(*to),
            _ => None,
        };
        actions.iter().find_map(office)
    };
    let refused = |harness: &mut Harness, by, knows| {
        harness.on(Event::Refused { by, reason: PeerRefusal::Unknown { highest_known: knows } });
    };
    refused(&mut harness, 3, 3);
    assert_eq!(
        to(harness.advance(2_000)),
        None,
        "a previously introduced member has not had time to read the log"
    );
    assert_eq!(to(harness.advance(4_000)), None, "it has not been refused for a while");
    refused(&mut harness, 9, 3);
    assert_eq!(to(harness.advance(1_000)), None, "a non-member needs no introduction");
    refused(&mut harness, 3, 3);
    assert_eq!(
        to(harness.advance(400)),
        Some(2),
        "the most up-to-date voter that the member knows"
    );
    harness.advance(4_000);
    refused(&mut harness, 3, 0);
    assert_eq!(to(harness.advance(2_000)), None, "the member knows no remaining voter");

    // Node 2 is to be removed, which needs node 3, and node 1 lags. Node 2 may still make the
    // introduction.
    admin(&mut harness, Admin::RemoveNode(v1::RemoveNode { node: 2 }));
    let far = [(1, 10), (2, 9_999), (3, 10), (4, 10), (5, 10_000)];
    let raft = Event::Members {
        members: members(&[1, 2, 3, 4, 5], &[]),
        progress: progress(&far),
        commit: 10_000,
    };
    harness.on(raft);
    refused(&mut harness, 3, 3);
    assert_eq!(to(harness.advance(1_500)), Some(2));
}

/// Regression test for seed 52190. Node 3 was offline while nodes 4 and 5 joined, and a new leader
/// that it refused immediately removed the last voter that it knew.
#[test]
fn the_last_voter_known_to_a_member_introduces_it_before_removal() {
    use v1::admin_action::Kind as Admin;
    let mut harness = Harness::new(5);
    harness.on(Event::Role { role: Role::Leader, leader: 5 });
    for id in [4, 5] {
        let (key, grpc, web) =
            (signer(id).public_key().to_vec(), format!("a{id}:1"), format!("a{id}:2"));
        admin(&mut harness, Admin::AddNode(v1::AddNode { key, grpc, web }));
        admin(&mut harness, Admin::PromoteNode(v1::PromoteNode { node: u64::from(id) }));
    }
    for node in [1, 2] {
        admin(&mut harness, Admin::RemoveNode(v1::RemoveNode { node }));
    }
    let raft = |voters: &[u64]| Event::Members {
        members: members(voters, &[3]),
        progress: progress(&voters.iter().map(|id| (*id, 10_000)).collect::<Vec<_>>()),
        commit: 10_000,
    };
    harness.on(Event::Role { role: Role::Follower, leader: 0 });
    harness.on(Event::Role { role: Role::Leader, leader: 5 });
    harness.on(raft(&[1, 2, 4, 5]));
    assert!(
        changes(harness.advance(1_500)).is_empty(),
        "a member that does not know this leader has not had time to refuse it"
    );
    let refused = |harness: &mut Harness, ms: u64| {
        let once = |_| {
            harness.on(Event::Refused { by: 3, reason: PeerRefusal::Unknown { highest_known: 3 } });
            harness.advance(500)
        };
        (0..ms / 500).flat_map(once).collect::<Vec<_>>()
    };
    let left = changes(refused(&mut harness, 1_000));
    assert_eq!(left, [MemberChange { removed: vec![1], ..MemberChange::default() }], "2 is left");
    harness.on(raft(&[2, 4, 5]));
    let actions = refused(&mut harness, 4_000);
    assert!(
        actions.iter().any(|action| matches!(action, Action::TransferLeader { to: 2 })),
        "{actions:?}"
    );
    assert!(changes(actions).is_empty(), "it is still needed");
    let left = changes(harness.advance(5_000));
    assert_eq!(
        left.first().map(|change| change.removed.as_slice()),
        Some([2].as_slice()),
        "3 has read"
    );
}

#[test]
fn a_leader_that_is_to_leave_lets_others_read_first() {
    use v1::admin_action::Kind as Admin;
    let mut harness = Harness::leader();
    admin(&mut harness, Admin::RemoveNode(v1::RemoveNode { node: 1 }));
    let far = [(1, 10_000), (2, 10_000), (3, 10_000)];
    harness.on(Event::Members {
        members: members(&[1, 2, 3], &[]),
        progress: progress(&far),
        commit: 10_000,
    });
    let transfers =
        |actions: Vec<Action>| actions.iter().any(|of| matches!(of, Action::TransferLeader { .. }));
    assert!(!transfers(harness.advance(4_000)));
    assert!(transfers(harness.advance(2_000)));
}

#[test]
fn a_node_of_another_era_than_a_majority_stops() {
    let mut harness = Harness::new(3);
    let stops = |actions: Vec<Action>| {
        actions.iter().any(|action| matches!(action, Action::Stop(reason) if reason.contains("different snapshots")))
    };
    harness.on(Event::Refused { by: 1, reason: PeerRefusal::OtherEra });
    assert!(!stops(harness.advance(1_000)), "a single peer may itself be in the wrong era");
    assert!(!stops(harness.advance(5_000)));
    harness.on(Event::Refused { by: 2, reason: PeerRefusal::OtherEra });
    assert!(!stops(harness.advance(1_000)), "the first one has listened again since");
    harness.on(Event::Refused { by: 1, reason: PeerRefusal::OtherEra });
    assert!(stops(harness.advance(1_000)));
}

/// One of three members runs on old data and the administrators remove another. The two working
/// members must keep running.
#[test]
fn a_voter_pending_removal_still_counts_for_the_era_majority() {
    let mut harness = Harness::leader();
    harness.on(Event::Members {
        members: members(&[1, 2, 3], &[]),
        progress: progress(&[(2, 1)]),
        commit: 1,
    });
    admin(&mut harness, v1::admin_action::Kind::RemoveNode(v1::RemoveNode { node: 2 }));
    for _ in 0..5 {
        harness.on(Event::Refused { by: 3, reason: PeerRefusal::OtherEra });
        let stopped = harness.advance(1_000).iter().any(|action| matches!(action, Action::Stop(_)));
        assert!(!stopped);
    }
}

#[test]
fn a_duplicate_that_a_majority_keeps_refusing_stops() {
    let stops = |actions: Vec<Action>| {
        actions.iter().any(
            |action| matches!(action, Action::Stop(reason) if reason.contains("another process")),
        )
    };
    let mut harness = Harness::new(3);
    let mut refused = |by: &[u64], ms: u64| {
        let mut stopped = false;
        for _ in 0..ms / 500 {
            for by in by {
                harness.on(Event::Refused { by: *by, reason: PeerRefusal::Duplicate });
            }
            stopped |= stops(harness.advance(500));
        }
        stopped
    };
    assert!(!refused(&[1, 2], 4_000), "a process that ended a moment ago may still be heard");
    assert!(!refused(&[], 4_000));
    assert!(!refused(&[1, 2], 4_000), "it begins anew after a silence");
    assert!(!refused(&[1], 10_000), "one alone may be wrong");
    assert!(refused(&[1, 2], 7_000));
}
