//! Tests of the heartbeat protocol between a client and a server, and with released peers.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::{
    envelope::{HEARTBEAT, Signer},
    v1::{HeartbeatProof, HeartbeatReply, HeartbeatRequest},
    voters::Voters,
};
use matrixai_protocol::{Hash, blocks::is_signed, ids::machine_id, sha256};

const CLUSTER: Hash = [7; 32];
const PAUSE_MS: u64 = 60_000;

/// A machine and a voter whose local and ledger clocks all show `now`.
struct Pair {
    machine: Signer,
    node: Signer,
    voters: Voters,
    client: HeartbeatClient,
    server: HeartbeatServer,
    assignments: Vec<String>,
    now: u64,
}

impl Pair {
    fn new() -> Self {
        let [machine, node] = [1, 2].map(|seed| Signer::from_seed([seed; 32]).unwrap());
        Self {
            voters: Voters::new([node.public_key()].into_iter(), 1),
            client: HeartbeatClient::new(&CLUSTER, machine.public_key()),
            server: HeartbeatServer::new().unwrap(),
            assignments: Vec::new(),
            now: 1_000_000,
            machine,
            node,
        }
    }

    /// Creates a pair whose machine has received its secret.
    fn with_secret() -> Self {
        let mut pair = Self::new();
        assert_eq!(pair.exchange(false), None, "the first request answers no challenge");
        pair
    }

    /// Advances the time until the next request is due, and returns that request.
    fn request(&mut self, is_busy: bool) -> HeartbeatRequest {
        self.now = self.now.max(self.client.due_at().unwrap());
        let sign = |id, payload| self.machine.seal(CLUSTER, HEARTBEAT, id, 0, payload);
        self.client.request(is_busy, self.now, sign)
    }

    fn answer(&self, request: &HeartbeatRequest) -> Option<(HeartbeatReply, Option<Heartbeat>)> {
        let request = self.server.authenticate(&CLUSTER, request)?;
        assert_eq!(request.key, self.machine.public_key());
        Some(request.answer(&self.node, self.now, PAUSE_MS, self.assignments.clone()))
    }

    /// Performs one call, and returns the heartbeat that the server counts.
    fn exchange(&mut self, is_busy: bool) -> Option<Heartbeat> {
        let request = self.request(is_busy);
        let Some((reply, heartbeat)) = self.answer(&request) else {
            self.client.on_failure(true);
            return None;
        };
        let reading = self.client.on_reply(reply, &self.voters).unwrap();
        assert_eq!((reading.voter, reading.ledger_ms), (self.node.public_key(), self.now));
        assert_eq!(reading.assignments, self.assignments);
        heartbeat
    }

    fn wait_ms(&self) -> u64 {
        self.client.due_at().unwrap() - self.now
    }
}

#[test]
fn the_pause_grows_with_the_network_and_the_validity_with_the_pause() {
    assert_eq!([0, 750, 3_000, 100_000].map(pause_ms), [0, 0, 2_000, 60_000]);
    assert_eq!([0, 500, 2_000, 60_000].map(validity_ms), [1_500, 1_500, 6_000, 70_000]);
    assert_eq!(validity_ms(u64::MAX), 70_000);
}

#[test]
fn an_idle_machine_signs_once_and_then_pauses() {
    let mut pair = Pair::with_secret();
    assert_eq!(pair.wait_ms(), 0);
    assert_eq!(pair.exchange(false).unwrap().pause_ms, PAUSE_MS);
    assert!((INTERVAL_MS + 1..=PAUSE_MS).contains(&pair.wait_ms()), "the first pause is staggered");
    for _ in 0..2 {
        assert_eq!(pair.exchange(false).unwrap().pause_ms, PAUSE_MS);
        assert_eq!(pair.wait_ms(), PAUSE_MS);
    }
    assert_eq!(pair.request(false).claim, None);
}

#[test]
fn an_assignment_that_either_side_knows_prevents_a_pause() {
    let mut pair = Pair::with_secret();
    pair.exchange(false);
    pair.client.resume();
    assert_eq!(pair.wait_ms(), INTERVAL_MS);
    let busy = pair.exchange(true).unwrap();
    assert_eq!((busy.is_busy, busy.pause_ms, pair.wait_ms()), (true, 0, INTERVAL_MS));
    pair.assignments = vec!["lease".to_owned()];
    assert_eq!((pair.exchange(false).unwrap().pause_ms, pair.wait_ms()), (0, INTERVAL_MS));
}

#[test]
fn a_machine_that_became_busy_during_a_call_declines_the_pause() {
    let mut pair = Pair::with_secret();
    let request = pair.request(false);
    pair.client.resume();
    let (reply, _) = pair.answer(&request).unwrap();
    assert!(pair.client.on_reply(reply, &pair.voters).is_some());
    assert_eq!(pair.wait_ms(), INTERVAL_MS);
}

#[test]
fn a_failed_call_keeps_the_secret_and_is_repeated_after_the_interval() {
    let mut pair = Pair::with_secret();
    pair.exchange(false);
    pair.request(false);
    pair.client.on_failure(false);
    assert_eq!(pair.wait_ms(), INTERVAL_MS);
    assert!(pair.exchange(false).is_some());
}

#[test]
fn a_changed_proof_is_refused() {
    let changes: [fn(&mut HeartbeatProof); 6] = [
        |proof| proof.machine_key[0] ^= 1,
        |proof| proof.challenge_ms += 1,
        |proof| proof.pause_ms += 1,
        |proof| proof.is_busy = true,
        |proof| proof.mac[0] ^= 1,
        |proof| proof.mac.clear(),
    ];
    let mut pair = Pair::with_secret();
    let request = pair.request(false);
    for change in changes {
        let mut changed = request.clone();
        change(changed.proof.as_mut().unwrap());
        assert!(pair.answer(&changed).is_none());
    }
    assert!(pair.answer(&HeartbeatRequest::default()).is_none());
}

#[test]
fn a_replayed_proof_counts_only_while_its_challenge_is_recent() {
    for (earlier_proofs, age_ms_max) in [(0, 3_000), (1, 71_500)] {
        let mut pair = Pair::with_secret();
        for _ in 0..earlier_proofs {
            pair.exchange(false);
        }
        let (issued_ms, request) = (pair.now, pair.request(false));
        pair.now = issued_ms + age_ms_max;
        assert!(pair.answer(&request).unwrap().1.is_some());
        pair.now += 1;
        let (reply, heartbeat) = pair.answer(&request).unwrap();
        assert_eq!((reply.pause_ms, heartbeat), (0, None));
    }
}

#[test]
fn a_changed_or_replayed_reply_is_ignored() {
    let changes: [fn(&mut HeartbeatReply, HeartbeatReply); 4] = [
        |reply, _| reply.challenge[0] ^= 1,
        |reply, _| reply.pause_ms += 1,
        |reply, _| reply.assignments.push("lease".to_owned()),
        |reply, earlier| *reply = earlier,
    ];
    for change in changes {
        let mut pair = Pair::with_secret();
        let request = pair.request(false);
        let (earlier, _) = pair.answer(&request).unwrap();
        pair.client.on_reply(earlier.clone(), &pair.voters).unwrap();
        let request = pair.request(false);
        let (mut reply, _) = pair.answer(&request).unwrap();
        change(&mut reply, earlier);
        assert_eq!(pair.client.on_reply(reply, &pair.voters), None);
        assert_eq!(pair.wait_ms(), INTERVAL_MS);
    }
}

#[test]
fn a_proxy_can_replace_neither_key_share() {
    let mut pair = Pair::new();
    let request = pair.request(false);
    let replaced = HeartbeatRequest { key_share: vec![9; 32], ..request.clone() };
    assert_eq!(pair.answer(&replaced).unwrap().0.grant, None);

    let (mut reply, _) = pair.answer(&request).unwrap();
    reply.grant.as_mut().unwrap().key_share = vec![9; 32];
    pair.client.on_reply(reply, &pair.voters);
    assert_eq!(pair.request(false).proof, None);
}

#[test]
fn a_coordinator_that_is_no_known_voter_gets_signed_answers() {
    let mut pair = Pair::new();
    let request = pair.request(false);
    let (reply, _) = pair.answer(&request).unwrap();
    assert_eq!(pair.client.on_reply(reply, &Voters::default()), None);
    assert_eq!(pair.exchange(false).unwrap().pause_ms, 0);
}

#[test]
fn a_restarted_coordinator_counts_a_heartbeat_without_delay() {
    let mut pair = Pair::with_secret();
    pair.exchange(false);
    pair.server = HeartbeatServer::new().unwrap();
    assert_eq!(pair.exchange(false), None);
    let refused_ms = pair.now;
    assert_eq!(pair.exchange(false), None);
    assert_eq!(pair.exchange(false).unwrap().replied_ms, refused_ms);
}

#[test]
fn a_coordinator_that_refuses_every_proof_causes_no_busy_loop() {
    let mut pair = Pair::with_secret();
    let started = pair.now;
    for _ in 0..10 {
        pair.server = HeartbeatServer::new().unwrap();
        pair.exchange(false);
    }
    assert_eq!(pair.now - started, 8 * INTERVAL_MS);
}

#[test]
fn a_released_worker_is_answered_as_before() {
    let mut pair = Pair::new();
    let machine = machine_id(&CLUSTER, &pair.machine.public_key());
    let claim = |payload| HeartbeatRequest {
        claim: Some(pair.machine.seal(CLUSTER, HEARTBEAT, [0; 16], 0, payload)),
        ..HeartbeatRequest::default()
    };
    let (reply, _) = pair.answer(&claim(Vec::new())).unwrap();
    let (challenge, key) = (reply.challenge.clone(), pair.node.public_key());
    assert_eq!(reply, HeartbeatReply { challenge, key: key.to_vec(), ..Default::default() });
    let digest = sha256(&[b"MatrixAI/heartbeat/v1", &machine, &pair.now.to_le_bytes()]);
    assert!(is_signed(&key, &digest, &reply.challenge[8..]));

    let (answer, unsigned) = (claim(reply.challenge), claim(pair.now.to_le_bytes().to_vec()));
    pair.now += 3_000;
    assert_eq!(pair.answer(&unsigned).unwrap().1, None);
    assert_eq!(pair.answer(&answer).unwrap().1.unwrap().pause_ms, 0);
    pair.now += 1;
    assert_eq!(pair.answer(&answer).unwrap().1, None);
}

#[test]
fn a_released_coordinator_gets_a_signed_answer_at_every_interval() {
    let mut pair = Pair::new();
    for number in 0..3 {
        // A released coordinator sees only the claim.
        let request = HeartbeatRequest { claim: pair.request(false).claim, ..Default::default() };
        let (reply, heartbeat) = pair.answer(&request).unwrap();
        assert_eq!(heartbeat.is_some(), number > 0);
        assert_eq!(pair.client.on_reply(reply, &pair.voters).unwrap().ledger_ms, pair.now);
        assert_eq!(pair.wait_ms(), INTERVAL_MS);
    }
}
