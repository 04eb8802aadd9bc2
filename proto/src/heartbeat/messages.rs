//! The bytes that heartbeats sign and authenticate, and the key exchange. Every use of a key has its
//! own label.

use crate::v1::{HeartbeatGrant, HeartbeatProof, HeartbeatReply};
use matrixai_protocol::{Hash, sha256};
use ring::{
    agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral},
    hmac,
    rand::SystemRandom,
};

/// An HMAC key, which its `Debug` output does not reveal.
pub(super) struct Secret(pub(super) [u8; 32]);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

impl Secret {
    pub(super) fn mac(&self, message: &[u8]) -> [u8; 32] {
        let mut mac = [0; 32];
        mac.copy_from_slice(hmac::sign(&self.key(), message).as_ref());
        mac
    }

    /// Compares a MAC in constant time.
    pub(super) fn verifies(&self, message: &[u8], mac: &[u8]) -> bool {
        hmac::verify(&self.key(), message, mac).is_ok()
    }

    fn key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.0)
    }
}

/// One party's ephemeral X25519 key pair.
#[derive(Debug)]
pub(super) struct KeyExchange {
    private: EphemeralPrivateKey,
    pub(super) share: [u8; 32],
}

impl KeyExchange {
    /// Generates a key pair, or returns `None` if the random source fails.
    pub(super) fn new() -> Option<Self> {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).ok()?;
        let share = private.compute_public_key().ok()?.as_ref().try_into().ok()?;
        Some(Self { private, share })
    }

    /// Encrypts or decrypts a secret with a one-time pad that is derived from the exchange. The
    /// coordinator's signature authenticates the ciphertext. Returns `None` for an invalid share.
    pub(super) fn apply_pad(self, other_share: &[u8], secret: &[u8; 32]) -> Option<[u8; 32]> {
        let pad = agree_ephemeral(
            self.private,
            &UnparsedPublicKey::new(&X25519, other_share),
            |shared| sha256(&[b"MatrixAI/heartbeat-pad/v1", shared]),
        );
        let pad = pad.ok()?;
        Some(std::array::from_fn(|at| secret[at] ^ pad[at]))
    }
}

/// Returns the command id of a claim that comes with this key share. Released coordinators ignore
/// the id, so one signature serves both them and the key exchange.
pub(super) fn claim_id(share: &[u8]) -> [u8; 16] {
    let hash = sha256(&[b"MatrixAI/heartbeat-share/v1", share]);
    std::array::from_fn(|at| hash[at])
}

/// Returns the hash that a coordinator signs to challenge a machine at a ledger time.
pub(super) fn challenge_digest(machine: &[u8; 20], at_ms: u64) -> Hash {
    sha256(&[b"MatrixAI/heartbeat/v1", machine, &at_ms.to_le_bytes()])
}

/// Returns the hash that a coordinator signs to answer a machine's key share at a ledger time.
pub(super) fn grant_digest(
    machine: &[u8; 20],
    machine_share: &[u8; 32],
    grant: &HeartbeatGrant,
    at_ms: u64,
) -> Hash {
    sha256(&[
        b"MatrixAI/heartbeat-grant/v1",
        machine,
        machine_share,
        &sha256(&[&grant.key_share]),
        &sha256(&[&grant.encrypted_secret]),
        &at_ms.to_le_bytes(),
    ])
}

/// Returns the bytes that a proof's MAC covers. The secret is specific to the machine's key.
pub(super) fn proof_bytes(proof: &HeartbeatProof) -> Vec<u8> {
    [
        b"MatrixAI/heartbeat-proof/v1".as_slice(),
        &proof.challenge_ms.to_le_bytes(),
        &proof.pause_ms.to_le_bytes(),
        &[u8::from(proof.is_busy)],
    ]
    .concat()
}

/// Returns the bytes that the MAC of the reply to a proof covers.
pub(super) fn reply_bytes(proof_mac: &[u8], at_ms: u64, reply: &HeartbeatReply) -> Vec<u8> {
    let mut bytes = [
        b"MatrixAI/heartbeat-reply/v1".as_slice(),
        proof_mac,
        &at_ms.to_le_bytes(),
        &reply.pause_ms.to_le_bytes(),
    ]
    .concat();
    for key in &reply.assignments {
        bytes.extend_from_slice(&sha256(&[key.as_bytes()]));
    }
    bytes
}
