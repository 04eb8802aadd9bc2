//! Tests of which machines count as online, and of the silence that is recorded for lost machines.

use super::*;
use crate::core::liveness::SLICE_MAX;

impl Harness {
    /// Delivers a status in which node 2 reports a session with this machine.
    fn report_session(&mut self, machine: MachineId) {
        let sessions = vec![HeldSession { machine: machine.0.to_vec(), round_trip_us: 400 }];
        self.status(2, PeerStatus { sessions, ..PeerStatus::default() });
    }

    /// Creates a leader that has proposed one machine as online.
    fn with_machine() -> (Self, MachineId) {
        let mut harness = Self::leader();
        let machine = harness.machine(1);
        harness.report_session(machine);
        harness.advance(REVIEW_INTERVAL_MS);
        (harness, machine)
    }

    /// Returns the silence, in milliseconds, of each machine that is proposed as lost.
    fn silences(&self) -> Vec<u64> {
        let silent =
            |kind| if let Kind::MachineLost(lost) = kind { Some(lost.silent_ms) } else { None };
        self.commands().into_iter().filter_map(silent).collect()
    }
}

#[test]
fn a_machine_is_online_while_somebody_holds_its_session() {
    let (mut harness, machine) = Harness::with_machine();
    assert!(
        matches!(&harness.commands()[..], [Kind::MachineOnline(online)] if online.round_trip_us == 400)
    );
    harness.commit();
    assert!(harness.state.machine(machine).unwrap().online);
    harness.report_session(machine);
    harness.advance(REVIEW_INTERVAL_MS);
    assert!(harness.commands().is_empty(), "nothing has changed");

    harness.advance(TIMEOUT_MS - REVIEW_INTERVAL_MS - 1);
    assert!(harness.commands().is_empty());
    harness.advance(REVIEW_INTERVAL_MS + 1);
    assert!(
        matches!(harness.silences()[..], [ms] if (TIMEOUT_MS..=TIMEOUT_MS + REVIEW_INTERVAL_MS).contains(&ms))
    );
    harness.commit();
    assert!(!harness.state.machine(machine).unwrap().online);
}

#[test]
fn a_new_leader_waits_a_whole_timeout_before_it_declares_a_loss() {
    let (mut harness, _) = Harness::with_machine();
    harness.commit();
    harness.advance(TIMEOUT_MS - REVIEW_INTERVAL_MS - 100);
    harness.on(Event::Role { role: Role::Follower, leader: 2 });
    harness.on(Event::Role { role: Role::Leader, leader: 1 });
    harness.advance(TIMEOUT_MS - 1);
    assert!(harness.commands().is_empty());
    harness.advance(REVIEW_INTERVAL_MS);
    assert_eq!(harness.silences().len(), 1);
}

#[test]
fn machines_are_not_paid_for_a_time_without_coordinators() {
    let (mut before, _) = Harness::with_machine();
    before.commit();
    let mut harness = Harness::started(1, before.state);
    harness.now = before.now + 90_000;
    harness.status(2, PeerStatus::default());
    harness.advance(0);
    harness.on(Event::Role { role: Role::Leader, leader: 1 });
    harness.advance(TIMEOUT_MS + REVIEW_INTERVAL_MS);
    assert!(
        matches!(harness.silences()[..], [ms] if (90_000..90_000 + 2 * TIMEOUT_MS).contains(&ms))
    );
}

#[test]
fn machines_are_paid_for_the_time_that_a_new_leader_has_yet_to_apply() {
    let (mut harness, _) = Harness::with_machine();
    harness.commit();
    harness.on(Event::Role { role: Role::Follower, leader: 2 });
    // The other leader proposes entries for 90 seconds, none of which is applied here before this
    // node becomes leader.
    harness.advance(90_000);
    harness.on(Event::Role { role: Role::Leader, leader: 1 });
    let last = LogEntry {
        now_ms: WALL + harness.now - TICK_MS,
        rules_version: harness.state.rules_version(),
        envelopes: vec![],
    };
    harness.proposed.insert(0, (0, last));
    harness.commit();
    harness.advance(TIMEOUT_MS + REVIEW_INTERVAL_MS);
    assert!(
        matches!(harness.silences()[..], [ms] if (TIMEOUT_MS..3 * TIMEOUT_MS).contains(&ms)),
        "{:?}",
        harness.silences()
    );
}

#[test]
fn a_stalled_leader_declares_no_machine_lost() {
    let (mut harness, machine) = Harness::with_machine();
    harness.commit();
    harness.advance(TIMEOUT_MS - REVIEW_INTERVAL_MS - 100);
    harness.stall(60_000);
    assert!(harness.commands().is_empty());
    harness.report_session(machine);
    harness.advance(REVIEW_INTERVAL_MS);
    assert!(harness.commands().is_empty());
}

/// A number of machines that fills two slices and a part of a third.
const CROWD: usize = 2 * SLICE_MAX + 100;

impl Harness {
    /// Creates a leader that has a measured session with each of so many machines. The sessions are
    /// numbered from 0.
    fn with_crowd(machines: usize) -> Self {
        let mut harness = Self::leader();
        let keys: Vec<_> = (0..machines)
            .map(|number| matrixai_protocol::sha256(&[&number.to_le_bytes()]))
            .collect();
        for (owner, keys) in (100..).zip(keys.chunks(250)) {
            let inventory = v1::Inventory { cores: 1, ram_bytes: 1 << 33, ..Default::default() };
            let enrol = |key: &[u8; 32]| {
                Kind::EnrolMachine(v1::EnrolMachine {
                    machine_key: key.to_vec(),
                    possession: vec![1; 64],
                    inventory: Some(inventory.clone()),
                })
            };
            let commands = create().into_iter().chain(keys.iter().map(enrol)).collect();
            harness.submit(0, &signer(owner), commands);
        }
        harness.commit();
        for (session, key) in (0..).zip(&keys) {
            let machine = MachineId::of_key(harness.state.cluster_id(), key);
            harness.on(Event::SessionOpened { session, machine, holding: Vec::new() });
            harness.on(Event::SessionMeasured { session, round_trip_us: 400 });
        }
        harness
    }

    /// Commits the proposals of each review for `ms`, and returns their numbers of commands, omitting
    /// the reviews that proposed nothing.
    fn changes_per_review(&mut self, ms: u64) -> Vec<usize> {
        let review = |_| {
            self.advance(REVIEW_INTERVAL_MS);
            let changes = self.commands().len();
            self.commit();
            changes
        };
        (0..ms / REVIEW_INTERVAL_MS).map(review).filter(|changes| *changes > 0).collect()
    }
}

#[test]
fn a_review_checks_only_a_slice_of_a_large_network() {
    let mut harness = Harness::with_crowd(CROWD);
    assert_eq!(harness.changes_per_review(3 * TIMEOUT_MS), [SLICE_MAX, SLICE_MAX, 100]);
    assert_eq!(harness.state.online_machines().count(), CROWD);

    // A restarted leader knows the machines only from the state.
    let mut restarted = Harness::started(1, harness.state.clone());
    restarted.now = harness.now;
    restarted.status(2, PeerStatus::default());
    restarted.on(Event::Role { role: Role::Leader, leader: 1 });

    for session in 0..CROWD as u64 {
        harness.on(Event::SessionClosed { session });
    }
    for mut leader in [harness, restarted] {
        let losses = leader.changes_per_review(3 * TIMEOUT_MS);
        assert!(losses.iter().all(|losses| *losses <= SLICE_MAX), "{losses:?}");
        assert_eq!(leader.state.online_machines().count(), 0);
        assert_eq!(leader.core.liveness.len(), 0, "the lost machines are forgotten");
    }
}

#[test]
fn a_large_network_keeps_the_full_beacon_rate() {
    let mut harness = Harness::with_crowd(SLICE_MAX + 1);
    harness.changes_per_review(2 * REVIEW_INTERVAL_MS);
    // A smaller idle cluster would slow down after 20 rounds.
    assert_eq!(rounds_within(&mut harness, 24), 24);
}

#[test]
fn the_session_lists_of_a_large_network_are_short_and_keep_every_machine_online() {
    let mut follower = Harness::with_crowd(CROWD);
    follower.on(Event::Role { role: Role::Follower, leader: 2 });
    let mut leader = Harness::started(2, follower.state.clone());
    leader.on(Event::Role { role: Role::Leader, leader: 2 });
    let mut changes = 0;
    for _ in 0..3 * TIMEOUT_MS / REVIEW_INTERVAL_MS {
        for action in follower.advance(REVIEW_INTERVAL_MS) {
            if let Action::Driver(DriverAction::Broadcast(status)) = action {
                assert!(status.sessions.len() <= SLICE_MAX);
                // The beacon's shares are left out, so that the leader proposes nothing else.
                leader.status(1, PeerStatus { share: Vec::new(), ..status });
            }
        }
        changes += leader.changes_per_review(REVIEW_INTERVAL_MS).iter().sum::<usize>();
    }
    assert_eq!((changes, leader.state.online_machines().count()), (CROWD, CROWD));
}
