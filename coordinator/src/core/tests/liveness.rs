//! Tests of which machines count as online, and of the silence that is recorded for lost machines.

use super::*;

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
