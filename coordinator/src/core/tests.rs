//! Scenario tests of the core with the real state machine. They feed in events and check actions,
//! without threads or clocks.

#![allow(clippy::unwrap_used)]

mod beacon;
mod liveness;
mod members;
mod roots;

use super::*;
use matrixai_proto::{
    envelope::{COMMANDS, Signer},
    v1::{Envelope, HeldSession},
};
use matrixai_state::{Outcome, ids::AccountId, rules};
use std::collections::BTreeSet;

const WALL: u64 = 1_900_000_000_000;
const BEAT_MS: u64 = 1_000;
const TIMEOUT_MS: u64 = 3_000;
const TICK_MS: u64 = 50;

fn signer(seed: u8) -> Signer {
    Signer::from_seed([seed; 32]).unwrap()
}

fn genesis() -> Vec<u8> {
    let node = |id: u64| v1::GenesisNode {
        id,
        key: signer(u8::try_from(id).unwrap()).public_key().to_vec(),
        grpc: format!("127.0.0.1:{}", 7_000 + id),
        web: format!("127.0.0.1:{}", 8_000 + id),
    };
    v1::Genesis {
        format: 1,
        network: "test".to_owned(),
        test_network: true,
        nodes: (1..=3).map(node).collect(),
        admin_keys: vec![signer(9).public_key().to_vec()],
        faucet_daily: "1000".to_owned(),
        faucet_total: "100000".to_owned(),
        fee_bp: 100,
        beat_ms: BEAT_MS,
        r0: vec![7; 32],
        machine_timeout_ms: TIMEOUT_MS,
        epoch_beats: 2,
        created_ms: WALL,
        ..v1::Genesis::default()
    }
    .encode_to_vec()
}

/// A test harness: a core with a log that commits only when the test says so.
struct Harness {
    core: Core,
    state: State,
    index: u64,
    now: u64,
    commands: u64,
    proposed: Vec<(u64, LogEntry)>,
}

impl Harness {
    /// Creates node `me` of three, which has received the other nodes' clock readings.
    fn new(me: u64) -> Self {
        let mut harness = Self::isolated(me);
        for from in 1..=3 {
            if from != me {
                harness.status(from, PeerStatus::default());
            }
        }
        harness.advance(0);
        harness
    }

    /// Creates a node like `new`, but one that has not heard from any peer.
    fn isolated(me: u64) -> Self {
        Self::started(me, State::genesis(&genesis()).unwrap())
    }

    /// Creates a node that has just restarted with the given applied state.
    fn started(me: u64, state: State) -> Self {
        let config = CoreConfig {
            me,
            cluster_id: *state.cluster_id(),
            introduced: Vec::new(),
            signer: signer(u8::try_from(me).unwrap()),
            boot: [5; 8],
            beat_ms: BEAT_MS,
            machine_timeout_ms: TIMEOUT_MS,
            rules: rules::FIRST,
        };
        let core = Core::new(config, Arc::new(state.clone()));
        let index = state.index();
        Self { core, state, index, now: 0, commands: 0, proposed: Vec::new() }
    }

    /// Creates node 1 as the leader.
    fn leader() -> Self {
        let mut harness = Self::new(1);
        harness.on(Event::Role { role: Role::Leader, leader: 1 });
        harness
    }

    /// Feeds in an event, collects the resulting proposals and returns the other actions.
    fn on(&mut self, event: Event) -> Vec<Action> {
        let mut actions = self.core.on(event, self.now);
        actions.append(&mut self.core.on(Event::Flush { capacity: usize::MAX }, self.now));
        actions.retain(|action| match action {
            Action::Propose { number, entry, .. } => {
                self.proposed.push((*number, LogEntry::decode(entry.as_slice()).unwrap()));
                false
            }
            _ => true,
        });
        actions
    }

    /// Advances all clocks by `ms`, one tick at a time.
    fn advance(&mut self, ms: u64) -> Vec<Action> {
        let end = self.now + ms;
        let mut actions = Vec::new();
        loop {
            self.now = end.min(self.now + TICK_MS);
            let wall_ms = WALL + self.now;
            actions.append(&mut self.on(Event::Tick { wall_ms }));
            if self.now == end {
                return actions;
            }
        }
    }

    /// Advances time in one jump, as if this process had stalled.
    fn stall(&mut self, ms: u64) {
        self.now += ms;
        let wall_ms = WALL + self.now;
        self.on(Event::Tick { wall_ms });
    }

    /// Delivers another coordinator's status, with a clock that agrees with this node's.
    fn status(&mut self, from: u64, status: PeerStatus) {
        let status = PeerStatus { clock_ms: WALL + self.now, ..status };
        self.on(Event::Status { from, status });
    }

    /// Commits all pending proposals and returns the resulting actions.
    fn commit(&mut self) -> Vec<Action> {
        let mut entries = Vec::new();
        for (_, entry) in std::mem::take(&mut self.proposed) {
            self.index += 1;
            entries.push(self.state.apply(self.index, &entry.encode_to_vec()));
        }
        self.on(Event::Applied { state: Some(Arc::new(self.state.clone())), entries })
    }

    /// Returns the commands that are proposed but not yet committed.
    fn commands(&self) -> Vec<Kind> {
        let envelopes = self.proposed.iter().flat_map(|(_, entry)| &entry.envelopes);
        envelopes
            .flat_map(|bytes| {
                let envelope = Envelope::decode(bytes.as_slice()).unwrap();
                v1::Batch::decode(envelope.payload.as_slice()).unwrap().commands
            })
            .filter_map(|command| command.kind)
            .collect()
    }

    fn seal(&mut self, by: &Signer, kinds: Vec<Kind>) -> PendingEnvelope {
        self.commands += 1;
        let mut command_id = [0; 16];
        command_id[..8].copy_from_slice(&self.commands.to_le_bytes());
        let commands = kinds.into_iter().map(|kind| v1::Command { kind: Some(kind) }).collect();
        let payload = v1::Batch { commands, linked: false, project: String::new() }.encode_to_vec();
        let hash = matrixai_protocol::sha256(&[&payload]);
        let expires_ms = WALL + self.now + 60_000;
        let envelope = by.seal(*self.state.cluster_id(), COMMANDS, command_id, expires_ms, payload);
        PendingEnvelope {
            id: (by.public_key(), command_id),
            payload: hash,
            bytes: envelope.encode_to_vec(),
        }
    }

    fn submit(&mut self, caller: Caller, by: &Signer, kinds: Vec<Kind>) -> Vec<Action> {
        let envelope = self.seal(by, kinds);
        self.on(Event::Submitted { caller, envelope })
    }

    /// Creates an account and enrols a machine for it.
    fn machine(&mut self, seed: u8) -> MachineId {
        let (owner, machine) = (signer(100 + seed), signer(200 + seed));
        let inventory = v1::Inventory { cores: 1, ram_bytes: 1 << 33, ..v1::Inventory::default() };
        let enrol = v1::EnrolMachine {
            machine_key: machine.public_key().to_vec(),
            possession: vec![1; 64],
            inventory: Some(inventory),
        };
        self.submit(
            0,
            &owner,
            vec![Kind::CreateAccount(v1::CreateAccount::default()), Kind::EnrolMachine(enrol)],
        );
        self.commit();
        MachineId::of_key(self.state.cluster_id(), &machine.public_key())
    }

    /// Returns another node's status containing its share for the next beacon round.
    fn share(&self, node: u64) -> PeerStatus {
        let (number, r) = self.state.beacon();
        let alpha = matrixai_protocol::beacon::alpha(self.state.cluster_id(), number + 1, &r);
        let share =
            matrixai_protocol::vrf::prove(&[u8::try_from(node).unwrap(); 32], &alpha).to_vec();
        PeerStatus { beat: number + 1, share, ..PeerStatus::default() }
    }

    /// Drives the next round of the randomness beacon to completion.
    fn beacon_round(&mut self) -> Vec<Action> {
        let share = self.share(2);
        self.status(2, share);
        self.advance(BEAT_MS);
        self.commit()
    }
}

fn replies(actions: &[Action]) -> Vec<(Caller, &Reply)> {
    actions
        .iter()
        .filter_map(|action| match action {
            Action::Driver(DriverAction::Reply { caller, reply }) => Some((*caller, reply)),
            _ => None,
        })
        .collect()
}

fn create() -> Vec<Kind> {
    vec![Kind::CreateAccount(v1::CreateAccount::default())]
}

#[test]
fn a_follower_takes_no_command() {
    let mut harness = Harness::new(2);
    let actions = harness.submit(1, &signer(50), create());
    assert_eq!(replies(&actions), [(1, &Reply::NotLeader)]);
}

#[test]
fn a_caller_is_answered_when_its_entry_is_applied_and_not_before() {
    let mut harness = Harness::leader();
    assert!(replies(&harness.submit(1, &signer(50), create())).is_empty());
    harness.advance(50);
    let account = AccountId::of_key(harness.state.cluster_id(), &signer(50).public_key());
    let actions = harness.commit();
    let outcomes = Arc::from([Outcome::created(account)]);
    assert_eq!(replies(&actions), [(1, &Reply::Decided { index: 1, outcomes })]);
}

#[test]
fn concurrent_envelopes_share_an_entry() {
    let mut harness = Harness::leader();
    for caller in 0..10 {
        let envelope = harness.seal(&signer(50 + caller), create());
        harness.core.on(Event::Submitted { caller: caller.into(), envelope }, 0);
    }
    harness.advance(0);
    assert_eq!(harness.proposed.len(), 1);
    assert_eq!(replies(&harness.commit()).len(), 10);
}

#[test]
fn nothing_is_stamped_before_a_majority_of_clocks_was_heard() {
    let mut harness = Harness::isolated(1);
    harness.on(Event::Role { role: Role::Leader, leader: 1 });
    harness.submit(1, &signer(50), create());
    harness.advance(50);
    assert!(harness.proposed.is_empty());
    harness.status(2, PeerStatus::default());
    harness.advance(50);
    assert_eq!(harness.proposed[0].1.now_ms, WALL + 100);
}

#[test]
fn a_deposed_leader_reports_lost_leadership_and_answers_each_caller_once() {
    let mut harness = Harness::leader();
    harness.submit(1, &signer(50), create());
    let actions = harness.on(Event::Role { role: Role::Follower, leader: 2 });
    assert_eq!(replies(&actions), [(1, &Reply::LeadershipLost)]);
    // The next leader commits the entry after all, so the caller's retry finds the original outcome
    // in the state.
    assert!(replies(&harness.commit()).is_empty());
    assert!(harness.state.key_role(&signer(50).public_key()).is_some());
}

#[test]
fn the_same_envelope_at_another_leader_finds_the_first_outcome() {
    let mut first = Harness::leader();
    let envelope = first.seal(&signer(50), create());
    let again = PendingEnvelope { bytes: envelope.bytes.clone(), ..envelope };
    first.on(Event::Submitted { caller: 1, envelope });
    first.commit();
    let actions = first.on(Event::Submitted { caller: 2, envelope: again });
    assert!(replies(&actions).is_empty());
    let actions = first.commit();
    let [(2, Reply::Decided { index: 1, outcomes })] = replies(&actions)[..] else {
        panic!("{actions:?}")
    };
    assert!(matches!(outcomes[..], [Outcome::Done { id: Some(_) }]));
}

#[test]
fn a_dropped_proposal_frees_its_callers() {
    let mut harness = Harness::leader();
    harness.submit(1, &signer(50), create());
    let (number, _) = harness.proposed.pop().unwrap();
    let actions = harness.on(Event::Dropped { number, reason: Reply::Full });
    assert_eq!(replies(&actions), [(1, &Reply::Full)]);
}

#[test]
fn a_caller_does_not_wait_for_ever() {
    let mut harness = Harness::leader();
    harness.submit(1, &signer(50), create());
    harness.advance(CALLER_TIMEOUT_MS);
    let actions = harness.advance(REVIEW_INTERVAL_MS);
    assert_eq!(replies(&actions), [(1, &Reply::TimedOut)]);
}

#[test]
fn a_beacon_round_waits_for_a_majority_of_shares_and_its_interval() {
    let mut harness = Harness::leader();
    harness.advance(BEAT_MS);
    assert!(harness.commands().is_empty(), "one share of three is no majority");
    let share = harness.share(2);
    harness.status(2, share);
    let share = harness.share(3);
    harness.status(3, share);
    harness.advance(50);
    let [Kind::Beat(beat)] = &harness.commands()[..] else { panic!() };
    assert_eq!(
        beat.shares.iter().map(|share| share.node).collect::<Vec<_>>(),
        [1, 2, 3],
        "every share in time is in"
    );
    harness.advance(50);
    assert_eq!(harness.commands().len(), 1, "one beat at a time");
    harness.commit();
    assert_eq!(harness.state.beacon().0, 1);

    let share = harness.share(2);
    harness.status(2, share);
    harness.advance(BEAT_MS - 1);
    assert!(harness.commands().is_empty(), "the next one is not due yet");
    harness.advance(1);
    assert_eq!(harness.commands().len(), 1);
}

/// Advances time with a majority's shares available, and returns the number of beacon rounds
/// applied.
fn rounds_within(harness: &mut Harness, seconds: u64) -> u64 {
    let before = harness.state.beacon().0;
    let mut share = harness.share(2);
    for _ in 0..seconds {
        if share.beat <= harness.state.beacon().0 {
            share = harness.share(2);
        }
        harness.status(2, share.clone());
        harness.advance(BEAT_MS);
        harness.commit();
    }
    harness.state.beacon().0 - before
}

#[test]
fn an_idle_cluster_runs_two_beacon_rounds_a_minute_until_a_user_acts() {
    let mut harness = Harness::leader();
    assert_eq!(rounds_within(&mut harness, 20), 20);
    assert_eq!(rounds_within(&mut harness, 125), 4);
    harness.submit(0, &signer(20), create());
    harness.commit();
    assert_eq!(rounds_within(&mut harness, 10), 10);
}

#[test]
fn an_idle_cluster_makes_an_entry_when_something_falls_due() {
    let mut harness = Harness::leader();
    let to =
        matrixai_state::ids::AccountId::of_key(harness.state.cluster_id(), &signer(9).public_key())
            .0
            .to_vec();
    let draw = Kind::FaucetDraw(v1::FaucetDraw { amount: "10".to_owned() });
    let hold = Kind::HoldFunds(v1::HoldFunds {
        to,
        amount: "5".to_owned(),
        duration_s: 35,
        ..Default::default()
    });
    harness.submit(0, &signer(20), [create(), vec![draw, hold]].concat());
    harness.commit();
    assert_eq!(harness.state.next_due_ms(), Some(WALL + 35_000));
    assert_eq!(rounds_within(&mut harness, 34), 20);
    assert_eq!(rounds_within(&mut harness, 1), 1);
    assert_eq!(harness.state.next_due_ms(), None, "the hold has lapsed on time");
}

#[test]
fn a_cluster_with_an_emission_keeps_the_full_beacon_rate() {
    let economy =
        v1::Economy { emission: "8".to_owned(), halving_epochs: 1_000, ..Default::default() };
    let genesis = v1::Genesis {
        economy: Some(economy),
        ..v1::Genesis::decode(genesis().as_slice()).unwrap()
    };
    let mut harness = Harness::started(1, State::genesis(&genesis.encode_to_vec()).unwrap());
    harness.status(2, PeerStatus::default());
    harness.on(Event::Role { role: Role::Leader, leader: 1 });
    assert_eq!(rounds_within(&mut harness, 40), 40);
}

#[test]
fn a_bad_share_is_left_out() {
    let mut harness = Harness::leader();
    let bad = PeerStatus { share: vec![3; 80], ..harness.share(3) };
    harness.status(3, bad);
    let share = harness.share(2);
    harness.status(2, share);
    harness.advance(BEAT_MS);
    let [Kind::Beat(beat)] = &harness.commands()[..] else { panic!() };
    assert_eq!(beat.shares.len(), 2);
    harness.commit();
    assert_eq!(harness.state.beacon().0, 1);
}

/// Omitting a share that arrived in time is a leader's only way to bias the beacon.
#[test]
fn a_share_that_is_left_out_is_noticed() {
    let Harness { mut core, state, .. } = Harness::new(2);
    let mut beat = |shared: u64, after_ms: u64| {
        core.beacon_rounds.on_applied(&state, shared, after_ms);
        core.beacon_rounds.omissions()
    };
    assert_eq!(
        [beat(0b1010, 1), beat(0b1010, 1 + BEAT_MS), beat(0b1010, 1 + 2 * BEAT_MS)],
        [0, 1, 2]
    );
    // A round that comes early does not count, because the share may not have arrived yet.
    assert_eq!(beat(0b1010, 2 + 2 * BEAT_MS), 2);
    assert_eq!(beat(0b1110, 2 + 3 * BEAT_MS), 0);
}

#[test]
fn a_follower_broadcasts_its_share_and_sessions_immediately_and_then_periodically() {
    let mut harness = Harness::new(2);
    let sent = |actions: &[Action]| {
        actions.iter().find_map(|action| match action {
            Action::Driver(DriverAction::Broadcast(status)) => Some(status.clone()),
            _ => None,
        })
    };
    assert!(
        sent(&harness.advance(TICK_MS)).is_none(),
        "the share was broadcast in the first tick, and the next status is not due"
    );
    harness.on(Event::SessionOpened { session: 1, machine: MachineId([1; 20]), holding: vec![] });
    harness.on(Event::SessionMeasured { session: 1, round_trip_us: 300 });
    let status = sent(&harness.advance(STATUS_INTERVAL_MS)).unwrap();
    assert_eq!((status.beat, status.share.len()), (1, 80));
    assert!((WALL..=WALL + harness.now).contains(&status.clock_ms));
    assert_eq!(status.sessions, [HeldSession { machine: vec![1; 20], round_trip_us: 300 }]);
}

/// Creates a leader with two connected machines and a benchmark (drilling) work unit leased to
/// both.
fn drilling() -> (Harness, [MachineId; 2]) {
    let mut harness = Harness::leader();
    let machines = [harness.machine(1), harness.machine(2)];
    for (session, machine) in (1..).zip(machines) {
        harness.on(Event::SessionOpened { session, machine, holding: vec![] });
        harness.on(Event::SessionMeasured { session, round_trip_us: 300 });
    }
    harness.advance(REVIEW_INTERVAL_MS);
    harness.commit();
    let campaign = v1::PublishCampaign {
        kernel: "igemm".to_owned(),
        params: vec![64, 64, 64, 1, 0, 0, 0, 0],
        units: 1,
        redundancy: 2,
        interval_ms: 0,
        adaptive: false,
        reward: String::new(),
        program: Vec::new(),
    };
    harness.submit(1, &signer(9), vec![Kind::PublishCampaign(campaign)]);
    harness.commit();
    harness.beacon_round();
    (harness, machines)
}

fn sent(actions: &[Action]) -> Vec<(SessionId, String)> {
    let text = |message: &ToWorker| match message {
        ToWorker::Assign { assignment, .. } => format!("do {}", assignment.key),
        ToWorker::Withdraw(key) => format!("stop {key}"),
    };
    actions
        .iter()
        .filter_map(|action| match action {
            Action::Driver(DriverAction::ToWorker { session, message }) => {
                Some((*session, text(message)))
            }
            _ => None,
        })
        .collect()
}

#[test]
fn sessions_receive_their_machines_assignments() {
    let (mut harness, machines) = drilling();
    let owed = sent(&harness.beacon_round());
    assert_eq!(
        owed.iter().map(|(session, _)| *session).collect::<BTreeSet<_>>(),
        BTreeSet::from([1, 2])
    );
    assert!(owed.iter().all(|(_, text)| text.starts_with("do drill/")), "{owed:?}");
    let key = harness.state.assignments(machines[0])[0].key.clone();

    // After a reconnect, current assignments are sent again and stale ones are withdrawn.
    let holding = vec!["drill/old/1".to_owned(), key.clone()];
    let actions = harness.on(Event::SessionOpened { session: 3, machine: machines[0], holding });
    assert!(
        actions.iter().any(|action| matches!(
            action,
            Action::Driver(DriverAction::EndSession { session: 1 })
        )),
        "one session a machine"
    );
    assert_eq!(sent(&actions), [(3, "stop drill/old/1".to_owned()), (3, format!("do {key}"))]);

    // When the lease reaches its deadline, the assignment is withdrawn.
    let mut after = Vec::new();
    while harness.state.assignments(machines[0]).iter().any(|assignment| assignment.key == key) {
        after.extend(sent(&harness.beacon_round()));
        assert!(harness.now < 600_000, "the lease has a deadline");
    }
    assert!(after.contains(&(3, format!("stop {key}"))), "{after:?}");
}

#[test]
fn a_session_whose_actor_stopped_is_removed() {
    let (mut harness, _) = drilling();
    assert_eq!(harness.core.sessions(), 2);
    harness.core.retain_sessions(|session| session == 2);
    assert_eq!(harness.core.sessions(), 1);
}
