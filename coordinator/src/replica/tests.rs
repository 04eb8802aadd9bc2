//! Tests of three replicas and their appliers on one thread, using the production code with
//! in-memory logs and a simulated network.

#![allow(clippy::unwrap_used)]

mod harness;

use super::*;
use crate::{
    archive::{Archive, ArchiveEntry, archiver::Archiver},
    core::Reply,
    files::OsFiles,
    quorum::Role,
    reads::ReadMode,
};
use harness::{TestCluster, create, signer};
use matrixai_consensus::StoreError;
use matrixai_state::{ids::Hash, rules};

/// Returns a cluster with an elected leader, and the leader's id.
fn cluster_with_leader() -> (TestCluster, u64) {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect_leader();
    (cluster, leader)
}

#[test]
fn a_command_is_answered_once_applied_and_is_on_every_replica() {
    let (mut cluster, leader) = cluster_with_leader();
    cluster.submit(leader, 1, &signer(50), create());
    assert!(cluster.replies(leader).is_empty(), "nothing is answered before it is applied");
    cluster.settle();
    let replies = cluster.replies(leader);
    let [(1, Reply::Decided { outcomes, .. })] = replies.as_slice() else { panic!("{replies:?}") };
    assert!(outcomes[0].to_parts().0 == 0, "{outcomes:?}");
    cluster.advance(500);
    let roots: Vec<Hash> = cluster.views().iter().map(|view| view.root()).collect();
    assert!(
        cluster
            .views()
            .iter()
            .all(|view| view.accounts().count() == cluster.views()[0].accounts().count())
    );
    assert!(roots.windows(2).all(|pair| pair[0] == pair[1]), "{roots:?}");
}

#[test]
fn a_coordinator_cannot_acknowledge_entries_in_the_name_of_another() {
    let (mut cluster, leader) = cluster_with_leader();
    let committed = cluster.replica(leader).stats().committed;
    let silent = cluster.other(leader);
    cluster.partition(silent);
    // The leader's own messages pass, but its follower's replies arrive from the wrong peer.
    cluster.impostor = Some(leader);
    cluster.submit(leader, 1, &signer(50), create());
    cluster.settle();
    assert_eq!(cluster.replica(leader).stats().committed, committed);

    cluster.impostor = None;
    cluster.advance(200);
    assert!(cluster.replica(leader).stats().committed > committed);
}

#[test]
fn a_follower_refuses_submissions() {
    let (mut cluster, leader) = cluster_with_leader();
    let follower = cluster.other(leader);
    cluster.submit(follower, 7, &signer(50), create());
    cluster.settle();
    assert_eq!(cluster.replies(follower), [(7, Reply::NotLeader)]);
}

#[test]
fn commits_continue_while_the_applier_is_slow_and_replies_wait() {
    let (mut cluster, leader) = cluster_with_leader();
    cluster.hold_applier(leader, true);
    let before = cluster.replica(leader).stats();
    for caller in 0..5 {
        cluster.submit(leader, caller, &signer(50 + u8::try_from(caller).unwrap()), create());
        cluster.settle();
    }
    let during = cluster.replica(leader).stats();
    assert!(during.committed >= before.committed + 5, "the log goes on: {before:?} {during:?}");
    assert_eq!(during.applied, before.applied);
    assert!(cluster.replies(leader).is_empty());
    cluster.hold_applier(leader, false);
    cluster.settle();
    assert_eq!(cluster.replies(leader).len(), 5);
}

#[test]
fn a_restarted_coordinator_has_caught_up_only_once_it_has_applied_its_log() {
    let (mut cluster, leader) = cluster_with_leader();
    let follower = cluster.other(leader);
    entries(&mut cluster, leader, 5);
    cluster.restart(follower);
    cluster.hold_applier(follower, true);
    cluster.advance(5_000);
    assert!(matches!(cluster.replica(follower).catch_up, CatchUp::Replaying { .. }));
    cluster.hold_applier(follower, false);
    cluster.advance(200);
    assert_eq!(cluster.replica(follower).catch_up, CatchUp::Done);
}

#[test]
fn a_stalled_applier_causes_refusals_with_bounded_memory() {
    let (mut cluster, leader) = cluster_with_leader();
    cluster.hold_applier(leader, true);
    // Large entries first fill the applier's backlog and then the pending queue.
    for caller in 0..300 {
        cluster.submit_large(leader, caller);
        cluster.settle();
    }
    let held = cluster.held_bytes(leader);
    assert!(held <= APPLYING_BYTES_MAX + (16 << 20), "{held} bytes wait at the applier");
    let full = cluster.replies(leader).iter().filter(|(_, reply)| *reply == Reply::Full).count();
    assert!(full > 0, "somebody is refused");
    cluster.hold_applier(leader, false);
    cluster.settle();
    let decided = cluster
        .replies(leader)
        .iter()
        .filter(|(_, reply)| matches!(reply, Reply::Decided { .. }))
        .count();
    assert_eq!(decided + full, 300, "everybody else is answered once it goes on");
}

#[test]
fn reads_are_linearizable_on_any_node_and_bounded_ones_ask_the_quorum_only_when_due() {
    let (mut cluster, leader) = cluster_with_leader();
    let follower = cluster.other(leader);
    cluster.submit(leader, 1, &signer(50), create());
    cluster.settle();
    cluster.on(follower, Input::View { reader: 1, mode: ReadMode::Linearizable });
    cluster.settle();
    let views = cluster.read(follower);
    assert_eq!(views.len(), 1);
    assert!(views[0].1.index() >= cluster.replica(leader).view().index());

    // A partitioned node still answers reads whose staleness bound it can meet, and no others.
    cluster.partition(follower);
    cluster.on(follower, Input::View { reader: 2, mode: ReadMode::Bounded { age_ms: 1_000 } });
    cluster.on(follower, Input::View { reader: 3, mode: ReadMode::Linearizable });
    cluster.settle();
    assert_eq!(cluster.read(follower).iter().map(|(reader, _)| *reader).collect::<Vec<_>>(), [2]);
    cluster.advance(1_100);
    cluster.on(follower, Input::View { reader: 4, mode: ReadMode::Bounded { age_ms: 1_000 } });
    cluster.settle();
    assert!(cluster.read(follower).is_empty(), "its view may be older than that");
    cluster.advance(6_000);
    assert_eq!(cluster.refused(follower), [(3, ReadRefusal::TimedOut), (4, ReadRefusal::TimedOut)]);
}

#[test]
fn callers_of_a_lost_leader_are_told_that_the_outcome_is_unknown() {
    let (mut cluster, leader) = cluster_with_leader();
    cluster.partition(leader);
    cluster.submit(leader, 1, &signer(50), create());
    cluster.advance(3_000);
    assert_eq!(cluster.replies(leader), [(1, Reply::LeadershipLost)]);
    cluster.heal();
    cluster.advance(3_000);
    let roots: Vec<Hash> = cluster.views().iter().map(|view| view.root()).collect();
    assert!(roots.windows(2).all(|pair| pair[0] == pair[1]), "{roots:?}");
}

#[test]
fn a_restart_rebuilds_the_state_from_the_log() {
    let (mut cluster, leader) = cluster_with_leader();
    for caller in 0..4 {
        cluster.submit(leader, caller, &signer(50 + u8::try_from(caller).unwrap()), create());
        cluster.settle();
    }
    let follower = cluster.other(leader);
    let root = cluster.replica(leader).view().root();
    cluster.restart(follower);
    assert_eq!(cluster.replica(follower).view().index(), 0);
    // The restarted node learns the commit index from the leader's next heartbeat.
    cluster.advance(500);
    assert_eq!(cluster.replica(follower).view().root(), root);
}

/// A compaction policy that takes snapshots frequently.
const FREQUENT: compaction::CompactionPolicy =
    compaction::CompactionPolicy { log_bytes: usize::MAX, log_entries: 10, tail_entries: 3 };

/// Applies `count` entries of one command each.
fn entries(cluster: &mut TestCluster, leader: u64, count: u64) {
    for caller in 0..count {
        cluster.submit(leader, caller, &signer(50), create());
        cluster.settle();
    }
}

#[test]
fn nothing_is_acknowledged_before_it_is_written() {
    let (mut cluster, leader) = cluster_with_leader();
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for id in &others {
        cluster.hold_writer(*id, true);
    }
    cluster.submit(leader, 1, &signer(50), create());
    cluster.settle();
    assert!(cluster.replies(leader).is_empty(), "one disk of three is no quorum");
    cluster.hold_writer(others[0], false);
    cluster.advance(100);
    assert_eq!(cluster.replies(leader).len(), 1, "two of three are");
}

#[test]
fn envelopes_that_arrive_during_a_write_share_an_entry() {
    let (mut cluster, leader) = cluster_with_leader();
    cluster.hold_writer(leader, true);
    let before = cluster.replica(leader).node().status().last;
    for caller in 0..20 {
        cluster.submit(leader, caller, &signer(50 + u8::try_from(caller).unwrap()), create());
        cluster.settle();
    }
    let entries = cluster.replica(leader).node().status().last - before;
    assert_eq!(entries, PROPOSED_WRITES_MAX as u64, "the rest waits");
    cluster.hold_writer(leader, false);
    cluster.advance(100);
    assert_eq!(cluster.replies(leader).len(), 20);
    let entries = cluster.replica(leader).node().status().last - before;
    assert_eq!(entries, PROPOSED_WRITES_MAX as u64 + 1, "in one entry");
}

#[test]
fn envelopes_wait_for_an_uncommitted_entry_unless_they_fill_a_batch() {
    let (mut cluster, leader) = cluster_with_leader();
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.hold_writer(id, true);
    }
    let before = cluster.replica(leader).node().last_index();
    for caller in 0..20 {
        cluster.submit(leader, caller, &signer(50 + u8::try_from(caller).unwrap()), create());
        cluster.settle();
    }
    assert_eq!(
        cluster.replica(leader).node().last_index() - before,
        1,
        "the first alone, the rest waits for it"
    );
    let many = u64::try_from(ENTRY_BATCH_BYTES / 100).unwrap();
    for caller in 20..20 + many {
        cluster.submit(leader, caller, &signer(50), create());
    }
    cluster.settle();
    assert_eq!(
        cluster.replica(leader).node().last_index() - before,
        2,
        "so much is worth an entry"
    );
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.hold_writer(id, false);
    }
    cluster.advance(100);
    assert_eq!(cluster.replies(leader).len() as u64, 20 + many);
}

#[test]
fn a_leader_with_a_full_disk_steps_down_and_recovers() {
    let (mut cluster, leader) = cluster_with_leader();
    let (disk, _) = cluster.disk(leader);
    disk.fail_after(Some(0));
    cluster.submit(leader, 1, &signer(50), create());
    cluster.settle();
    assert_ne!(cluster.replica(leader).raft_status().role, Role::Leader, "within the same moment");
    assert!(matches!(cluster.replies(leader).as_slice(), [(1, Reply::LeadershipLost)]));
    let no_space = cluster.disk(leader).1.unwrap();
    assert!(no_space.needed > 0, "{no_space:?}");
    cluster.advance(1_000);
    let next = (1..=3).find(|id| cluster.replica(*id).raft_status().role == Role::Leader).unwrap();
    assert_ne!(next, leader);
    entries(&mut cluster, next, 3);
    assert_eq!(cluster.replies(next).len(), 3, "the others go on");
    let behind = cluster.replica(leader).view().index();
    assert!(behind < cluster.replica(next).view().index());

    disk.fail_after(None);
    cluster.advance(1_000);
    assert_eq!(cluster.disk(leader).1, None);
    assert_eq!(cluster.replica(leader).view().root(), cluster.replica(next).view().root());
    assert_eq!(
        cluster.replica(next).raft_status().role,
        Role::Leader,
        "its return disturbs nobody"
    );
}

#[test]
fn a_leader_without_file_descriptors_steps_down_and_recovers() {
    let (mut cluster, leader) = cluster_with_leader();
    cluster.hold_writer(leader, true);
    cluster.submit(leader, 1, &signer(50), create());
    cluster.settle();
    cluster
        .on(leader, Input::WriteFailed { error: StoreError::NoDescriptors { path: "log".into() } });
    cluster.settle();
    assert_ne!(cluster.replica(leader).raft_status().role, Role::Leader);
    assert_eq!(
        cluster.disk(leader).1.map(|no_space| no_space.needed),
        Some(0),
        "it is no bytes that are missing"
    );
    cluster.advance(1_000);
    assert_eq!(cluster.disk(leader).1, None, "the same write was tried again");
}

#[test]
fn compaction_respects_two_snapshots_the_archive_and_the_tail() {
    let mut cluster = TestCluster::with(3, FREQUENT);
    let leader = cluster.elect_leader();
    entries(&mut cluster, leader, 35);
    assert_eq!(cluster.snapshots(leader).len(), 2);
    assert_eq!(cluster.replica(leader).stats().first, 1, "nothing is sealed");
    cluster.on(leader, Input::Sealed { epoch: 0, through: 1_000, hash: [0; 32] });
    cluster.settle();
    let [older, newest] = cluster.snapshots(leader)[..] else { panic!() };
    let first = cluster.replica(leader).stats().first;
    assert_eq!(first, older.min(newest - FREQUENT.tail_entries) + 1);
    let follower = cluster.other(leader);
    cluster.on(follower, Input::Sealed { epoch: 0, through: 12, hash: [0; 32] });
    cluster.settle();
    assert_eq!(
        cluster.replica(follower).stats().first,
        13,
        "the sealed bound counts where it is the least"
    );
}

/// Runs a cluster for more epochs than a state keeps boundaries for.
fn many_epochs(policy: compaction::CompactionPolicy) -> (TestCluster, u64, u64) {
    let mut cluster = TestCluster::with_beats(3, policy, 200);
    let leader = cluster.elect_leader();
    for _ in 0..600 {
        cluster.advance(100);
        let oldest = cluster.replica(leader).view().epochs().next().map(|row| row.epoch);
        if let Some(oldest) = oldest.filter(|epoch| *epoch > 12) {
            return (cluster, leader, oldest);
        }
    }
    panic!("epochs do not close");
}

#[test]
fn a_snapshot_waits_while_the_archive_lags_further_than_a_state_remembers() {
    let (mut cluster, leader, oldest) = many_epochs(FREQUENT);
    let taken = cluster.snapshots(leader);
    let lost = cluster.replica(leader).view().index() - FREQUENT.log_entries;
    assert!(
        taken.iter().all(|index| *index < lost),
        "a snapshot of now has forgotten where epoch 1 ended: {taken:?}"
    );
    cluster.on(leader, Input::Sealed { epoch: oldest - 2, through: 1, hash: [0; 32] });
    cluster.advance(200);
    assert_eq!(cluster.snapshots(leader), taken, "and where the epoch behind this one did");
    let oldest = cluster.replica(leader).view().epochs().next().unwrap().epoch;
    cluster.on(leader, Input::Sealed { epoch: oldest, through: 1, hash: [0; 32] });
    cluster.advance(50);
    assert!(cluster.snapshots(leader).last() > taken.last(), "it follows now");
}

#[test]
fn an_archive_given_all_closings_seals_epochs_that_the_state_has_dropped() {
    let (mut cluster, leader, oldest) = many_epochs(compaction::CompactionPolicy::default());
    let (view, committed) = (cluster.replica(leader).view().clone(), cluster.entries(leader));
    let (batch, _) = Applier::new(
        State::genesis(cluster.genesis()).unwrap(),
        rules::NEWEST,
        0,
        cluster.members(leader),
    )
    .apply(&committed, false);
    let to_entry =
        |one: &Committed| ArchiveEntry { index: one.index, term: one.term, data: one.data.clone() };
    let sealed = |with_closings: bool| {
        let dir = tempfile::tempdir().unwrap();
        let archive = Archive::open(Arc::new(OsFiles), dir.path(), *view.cluster_id()).unwrap();
        let mut archiver = Archiver::new(archive, 0);
        if with_closings {
            batch.closings().for_each(|(epoch, index)| archiver.record_closing(epoch, index));
        }
        archiver.append(&view, committed.iter().map(to_entry)).unwrap().len() as u64
    };
    assert_eq!(sealed(false), 0, "the state alone does not say where the first ended");
    assert!(sealed(true) > oldest);
}

#[test]
fn a_restart_goes_on_from_the_newest_snapshot_and_a_damaged_one_costs_nothing() {
    let mut cluster = TestCluster::with(3, FREQUENT);
    let leader = cluster.elect_leader();
    let follower = cluster.other(leader);
    cluster.on(follower, Input::Sealed { epoch: 0, through: 1_000, hash: [0; 32] });
    entries(&mut cluster, leader, 35);
    cluster.advance(500);
    let root = cluster.replica(leader).view().root();
    let kept = cluster.snapshots(follower);
    cluster.restart(follower);
    assert_eq!(cluster.replica(follower).view().index(), kept[1]);
    cluster.advance(500);
    assert_eq!(cluster.replica(follower).view().root(), root);

    cluster.damage_snapshot(follower);
    cluster.restart(follower);
    assert_eq!(cluster.replica(follower).view().index(), kept[0], "the one before it serves");
    cluster.advance(500);
    assert_eq!(cluster.replica(follower).view().root(), root);
}

#[test]
fn a_member_that_lags_far_behind_fetches_a_snapshot() {
    let mut cluster = TestCluster::with(3, FREQUENT);
    let leader = cluster.elect_leader();
    let follower = cluster.other(leader);
    cluster.partition(follower);
    for id in (1..=3).filter(|id| *id != follower) {
        cluster.on(id, Input::Sealed { epoch: 0, through: 1_000, hash: [0; 32] });
    }
    entries(&mut cluster, leader, 45);
    assert!(
        cluster.replica(leader).stats().first > cluster.replica(follower).stats().committed + 1
    );
    cluster.heal();
    cluster.advance(3_000);
    assert_eq!(cluster.replica(follower).view().root(), cluster.replica(leader).view().root());
    assert!(cluster.replica(follower).stats().first > 30, "its log begins behind the snapshot");
    entries(&mut cluster, leader, 3);
    cluster.restart(follower);
    cluster.advance(500);
    assert_eq!(cluster.replica(follower).view().root(), cluster.replica(leader).view().root());
}

#[test]
fn inputs_and_io_requests_are_small() {
    // Hundreds of each are moved per log entry, so their size matters.
    assert!(size_of::<Input>() <= 512, "{}", size_of::<Input>());
    assert!(size_of::<Io>() <= 512, "{}", size_of::<Io>());
}
