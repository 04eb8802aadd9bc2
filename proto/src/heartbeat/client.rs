//! A machine's side of the heartbeats to one coordinator address. All local times are monotonic and
//! in ms.

use super::{
    messages::{
        KeyExchange, Secret, challenge_digest, claim_id, grant_digest, proof_bytes, reply_bytes,
    },
    pace::{INTERVAL_MS, PAUSE_MS_MAX},
};
use crate::{
    v1::{Envelope, HeartbeatProof, HeartbeatReply, HeartbeatRequest},
    voters::Voters,
};
use matrixai_protocol::{Hash, blocks::is_signed, ids::machine_id};

/// The number of consecutive requests that may be sent without waiting for the interval. After a
/// coordinator's restart these are the signed request and the first proof. The limit keeps a
/// dishonest coordinator from making the machine sign in a loop.
const IMMEDIATE_REQUESTS_MAX: u8 = 2;

/// Builds a machine's heartbeats to one address, verifies the replies, and schedules the next call.
#[derive(Debug)]
pub struct HeartbeatClient {
    machine_key: [u8; 32],
    machine: [u8; 20],
    /// The challenge that the next signed request answers.
    signed_challenge: Vec<u8>,
    credential: Option<Credential>,
    in_flight: Option<Sent>,
    sent_at: u64,
    due_at: u64,
    immediate_requests: u8,
    /// Whether the machine has been idle since it sent the newest request.
    may_pause: bool,
    /// Whether a pause preceded the newest request.
    has_paused: bool,
}

/// A voter's secret, with the time and the pause of its newest reply.
#[derive(Debug)]
struct Credential {
    voter: [u8; 32],
    secret: Secret,
    challenge_ms: u64,
    pause_ms: u64,
}

#[derive(Debug)]
enum Sent {
    Signed(Option<KeyExchange>),
    Proof { mac: [u8; 32] },
}

/// The contents of a reply that a voter has authenticated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading {
    pub voter: [u8; 32],
    pub ledger_ms: u64,
    /// The pause that the voter has granted, or 0.
    pub pause_ms: u64,
    /// The keys of the machine's assignments. They are only hints, because the signature of a reply
    /// to a signed request does not cover them.
    pub assignments: Vec<String>,
}

impl HeartbeatClient {
    /// Creates a client whose first request is due.
    pub fn new(cluster_id: &Hash, machine_key: [u8; 32]) -> Self {
        Self {
            machine_key,
            machine: machine_id(cluster_id, &machine_key),
            signed_challenge: Vec::new(),
            credential: None,
            in_flight: None,
            sent_at: 0,
            due_at: 0,
            immediate_requests: 0,
            may_pause: false,
            has_paused: false,
        }
    }

    /// Returns the local time at which the next request is due, or `None` while one is in flight.
    pub fn due_at(&self) -> Option<u64> {
        self.in_flight.is_none().then_some(self.due_at)
    }

    /// Ends the current pause, and declines one that the reply to a request in flight may grant.
    ///
    /// A machine must call this on all its clients before any of them sends a busy request. That
    /// request shortens the validity of its heartbeats, and several addresses may lead to one voter.
    pub fn resume(&mut self) {
        self.may_pause = false;
        self.due_at = self.due_at.min(self.sent_at + INTERVAL_MS);
    }

    /// Returns the next request. Without a secret, it calls `sign` with the command id and the
    /// payload of the claim. The caller must report the result of the call.
    pub fn request(
        &mut self,
        is_busy: bool,
        now: u64,
        sign: impl FnOnce([u8; 16], Vec<u8>) -> Envelope,
    ) -> HeartbeatRequest {
        self.has_paused = self.due_at > self.sent_at + INTERVAL_MS;
        (self.sent_at, self.due_at, self.may_pause) = (now, now + INTERVAL_MS, !is_busy);
        if let Some(Credential { secret, challenge_ms, pause_ms, .. }) = &self.credential {
            let proof = HeartbeatProof {
                machine_key: self.machine_key.to_vec(),
                challenge_ms: *challenge_ms,
                pause_ms: *pause_ms,
                is_busy,
                mac: Vec::new(),
            };
            let mac = secret.mac(&proof_bytes(&proof));
            self.in_flight = Some(Sent::Proof { mac });
            let proof = Some(HeartbeatProof { mac: mac.to_vec(), ..proof });
            return HeartbeatRequest { proof, ..HeartbeatRequest::default() };
        }
        let exchange = KeyExchange::new();
        let key_share = exchange.as_ref().map(|own| own.share.to_vec()).unwrap_or_default();
        let claim = sign(claim_id(&key_share), std::mem::take(&mut self.signed_challenge));
        self.in_flight = Some(Sent::Signed(exchange));
        HeartbeatRequest { claim: Some(claim), key_share, proof: None }
    }

    /// Handles the reply to the request in flight, and returns its contents if a voter has sent it.
    pub fn on_reply(&mut self, reply: HeartbeatReply, voters: &Voters) -> Option<Reading> {
        match self.in_flight.take()? {
            Sent::Signed(exchange) => self.on_signed_reply(reply, exchange, voters),
            Sent::Proof { mac } => self.on_proof_reply(reply, &mac),
        }
    }

    /// Handles the failure of the request in flight. `is_unauthenticated` means that the coordinator
    /// has refused its MAC or signature, as it does after a restart or a downgrade.
    pub fn on_failure(&mut self, is_unauthenticated: bool) {
        self.in_flight = None;
        if is_unauthenticated && self.credential.take().is_some() {
            self.send_immediately();
        }
    }

    fn on_signed_reply(
        &mut self,
        reply: HeartbeatReply,
        exchange: Option<KeyExchange>,
        voters: &Voters,
    ) -> Option<Reading> {
        // A coordinator whose key is not known yet still gets an answer, because it may be a new voter.
        self.signed_challenge.clone_from(&reply.challenge);
        let voter = *voters.keys.iter().find(|key| reply.key == *key)?;
        let (time, signature) = reply.challenge.split_first_chunk()?;
        let ledger_ms = u64::from_le_bytes(*time);
        let secret = reply.grant.zip(exchange).and_then(|(grant, exchange)| {
            let digest = grant_digest(&self.machine, &exchange.share, &grant, ledger_ms);
            let encrypted: &[u8; 32] = grant.encrypted_secret.as_slice().try_into().ok()?;
            if !is_signed(&voter, &digest, &grant.signature) {
                return None;
            }
            exchange.apply_pad(&grant.key_share, encrypted).map(Secret)
        });
        if let Some(secret) = secret {
            self.credential =
                Some(Credential { voter, secret, challenge_ms: ledger_ms, pause_ms: 0 });
            self.signed_challenge = Vec::new();
            self.send_immediately();
        } else if !is_signed(&voter, &challenge_digest(&self.machine, ledger_ms), signature) {
            return None;
        }
        Some(Reading { voter, ledger_ms, pause_ms: 0, assignments: reply.assignments })
    }

    fn on_proof_reply(&mut self, reply: HeartbeatReply, proof_mac: &[u8]) -> Option<Reading> {
        // A reply that fails the verification drops the secret, so the next request is signed.
        let credential = self.credential.take()?;
        let ledger_ms = u64::from_le_bytes(*reply.challenge.first_chunk()?);
        if !credential.secret.verifies(&reply_bytes(proof_mac, ledger_ms, &reply), &reply.mac) {
            return None;
        }
        let (voter, pause_ms) = (credential.voter, reply.pause_ms.min(PAUSE_MS_MAX));
        if self.may_pause {
            // The first pause ends early, at a point that differs for every secret. This spreads a
            // machine's heartbeats over the coordinators, and those of all machines over time.
            let extra_ms = pause_ms.saturating_sub(INTERVAL_MS);
            let phase = u64::from(credential.secret.mac(b"MatrixAI/heartbeat-phase/v1")[0]) + 1;
            self.due_at +=
                if self.has_paused { extra_ms } else { (extra_ms * phase).div_ceil(256) };
        }
        self.credential = Some(Credential { challenge_ms: ledger_ms, pause_ms, ..credential });
        self.immediate_requests = 0;
        Some(Reading { voter, ledger_ms, pause_ms, assignments: reply.assignments })
    }

    fn send_immediately(&mut self) {
        if self.immediate_requests < IMMEDIATE_REQUESTS_MAX {
            self.immediate_requests += 1;
            self.due_at = self.sent_at;
        }
    }
}
