//! A coordinator's side of the heartbeats. It keeps nothing for each machine, because it derives
//! every machine's secret from one of its own.

use super::{
    messages::{
        KeyExchange, Secret, challenge_digest, claim_id, grant_digest, proof_bytes, reply_bytes,
    },
    pace::challenge_age_ms_max,
};
use crate::{
    envelope::{self, HEARTBEAT, SignatureError, Signer, random},
    v1::{Envelope, HeartbeatGrant, HeartbeatProof, HeartbeatReply, HeartbeatRequest},
};
use matrixai_protocol::{Hash, ids::machine_id};

/// Authenticates and answers the heartbeats that one coordinator process receives.
#[derive(Debug)]
pub struct HeartbeatServer {
    root: Secret,
}

/// A request that the holder of a key has made. The key need not belong to a machine.
#[derive(Debug)]
pub struct Authenticated<'a> {
    pub key: [u8; 32],
    secret: Secret,
    form: Form<'a>,
}

#[derive(Debug)]
enum Form<'a> {
    Signed { machine: [u8; 20], claim: &'a Envelope, key_share: &'a [u8] },
    Proven(&'a HeartbeatProof),
}

/// A machine's answer to a recent challenge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// The ledger time at which the challenge was issued.
    pub challenge_ms: u64,
    /// The ledger time of the reply.
    pub replied_ms: u64,
    /// The pause that the reply has granted, or 0.
    pub pause_ms: u64,
    /// Whether the machine has declared that it has ended all its pauses.
    pub is_busy: bool,
}

impl HeartbeatServer {
    /// Creates a server with a new secret, which invalidates those of earlier processes.
    ///
    /// # Errors
    /// Fails if the random source fails.
    pub fn new() -> Result<Self, SignatureError> {
        Ok(Self { root: Secret(random()?) })
    }

    /// Verifies a request's MAC or signature, and returns `None` if it is missing or wrong.
    pub fn authenticate<'a>(
        &self,
        cluster_id: &Hash,
        request: &'a HeartbeatRequest,
    ) -> Option<Authenticated<'a>> {
        if let Some(proof) = &request.proof {
            let key: [u8; 32] = proof.machine_key.as_slice().try_into().ok()?;
            let secret = Secret(self.root.mac(&key));
            let is_valid = secret.verifies(&proof_bytes(proof), &proof.mac);
            return is_valid.then_some(Authenticated { key, secret, form: Form::Proven(proof) });
        }
        let claim = request.claim.as_ref().filter(|claim| {
            claim.method == HEARTBEAT
                && claim.cluster_id == cluster_id
                && envelope::verify(claim).is_ok()
        })?;
        let key: [u8; 32] = claim.key.as_slice().try_into().ok()?;
        let machine = machine_id(cluster_id, &key);
        let form = Form::Signed { machine, claim, key_share: &request.key_share };
        Some(Authenticated { key, secret: Secret(self.root.mac(&key)), form })
    }
}

impl Authenticated<'_> {
    /// Returns the reply at the ledger time `now_ms`, and the heartbeat if the request answers a
    /// recent challenge. The reply grants `pause_ms` only to such a proof of an idle machine.
    pub fn answer(
        self,
        signer: &Signer,
        now_ms: u64,
        pause_ms: u64,
        assignments: Vec<String>,
    ) -> (HeartbeatReply, Option<Heartbeat>) {
        let is_recent =
            |at_ms: u64, pause_ms| now_ms.saturating_sub(at_ms) <= challenge_age_ms_max(pause_ms);
        let mut reply = HeartbeatReply { assignments, ..HeartbeatReply::default() };
        let (answered_ms, is_busy) = match self.form {
            Form::Signed { machine, claim, key_share } => {
                // The signature makes a challenge unpredictable, so that a machine's answers cannot
                // be collected in advance.
                let challenge = |at_ms: u64| {
                    let signature = signer.sign_raw(&challenge_digest(&machine, at_ms));
                    [at_ms.to_le_bytes().as_slice(), &signature].concat()
                };
                reply.challenge = challenge(now_ms);
                reply.key = signer.public_key().to_vec();
                if claim.command_id == claim_id(key_share) {
                    reply.grant = grant(signer, &machine, key_share, &self.secret, now_ms);
                }
                let issued_ms = claim.payload.first_chunk().map(|time| u64::from_le_bytes(*time));
                let is_answer =
                    |at_ms: &u64| is_recent(*at_ms, 0) && claim.payload == challenge(*at_ms);
                (issued_ms.filter(is_answer), false)
            }
            // The time alone is a challenge here, because a machine answers only authenticated replies.
            Form::Proven(proof) => {
                let is_answer = is_recent(proof.challenge_ms, proof.pause_ms);
                if is_answer && !proof.is_busy && reply.assignments.is_empty() {
                    reply.pause_ms = pause_ms;
                }
                reply.challenge = now_ms.to_le_bytes().to_vec();
                reply.mac = self.secret.mac(&reply_bytes(&proof.mac, now_ms, &reply)).to_vec();
                (is_answer.then_some(proof.challenge_ms), proof.is_busy)
            }
        };
        let heartbeat = answered_ms.map(|challenge_ms| Heartbeat {
            challenge_ms,
            replied_ms: now_ms,
            pause_ms: reply.pause_ms,
            is_busy,
        });
        (reply, heartbeat)
    }
}

/// Encrypts a machine's secret for the holder of a key share, unless that share is invalid.
fn grant(
    signer: &Signer,
    machine: &[u8; 20],
    machine_share: &[u8],
    secret: &Secret,
    now_ms: u64,
) -> Option<HeartbeatGrant> {
    let machine_share: &[u8; 32] = machine_share.try_into().ok()?;
    let exchange = KeyExchange::new()?;
    let key_share = exchange.share.to_vec();
    let encrypted_secret = exchange.apply_pad(machine_share, &secret.0)?.to_vec();
    let unsigned = HeartbeatGrant { key_share, encrypted_secret, signature: Vec::new() };
    let signature = signer.sign_raw(&grant_digest(machine, machine_share, &unsigned, now_ms));
    Some(HeartbeatGrant { signature: signature.to_vec(), ..unsigned })
}
