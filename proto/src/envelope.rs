//! Signed envelopes: which bytes are signed, and how signatures are created and verified.

use crate::v1::Envelope;

/// Method of an envelope that carries a [`crate::v1::Batch`].
pub const COMMANDS: &str = "commands";
/// Method of an envelope that carries a [`crate::v1::SessionClaim`].
pub const SESSION: &str = "session";
/// The method of a claim with which a machine answers a coordinator's challenge, to show that it is online.
pub const HEARTBEAT: &str = "heartbeat";
/// Method of an envelope that carries a [`crate::v1::PutClaim`].
pub const ARTIFACT_PUT: &str = "artifact.put";
/// Method of an envelope that carries a [`crate::v1::ReadClaim`].
pub const READ: &str = "read";
/// The method of a claim without a payload, with which a caller shows that it belongs to a closed network.
pub const MEMBER: &str = "member";
/// The gRPC metadata key under which a request carries that claim, as an encoded envelope.
pub const MEMBER_METADATA: &str = "matrixai-member-bin";
/// The maximum time by which that claim's expiry may be ahead of ledger time, in ms. It can be long, because
/// each use checks that the key is still valid.
pub const MEMBER_AHEAD_MS_MAX: u64 = 86_400_000;
/// Method of an envelope with which a job's owner writes the job's standard input.
pub const STDIN_WRITE: &str = "stdin.write";
/// The method of a claim with which a job's owner opens a stream to one of its tasks, or a
/// machine to another one of its gang.
pub const STREAM_OPEN: &str = "stream.open";
/// The method of a ticket with which a coordinator admits the parties of a stream to its relay.
pub const RELAY: &str = "relay";
/// The method of a member's claim to exchange gradients with a training job's aggregator.
pub const GRADIENTS: &str = "gradients";
/// Method of an envelope that carries a [`crate::v1::PeerClaim`].
pub const PEER: &str = "peer";
/// Method of an envelope that carries a [`crate::v1::TransferClaim`].
pub const TRANSFER_LEADER: &str = "transfer_leader";
/// Method of an envelope that carries a [`crate::v1::FoundingClaim`].
pub const FOUND: &str = "found";
/// Method of an envelope that carries a [`crate::v1::JoinClaim`].
pub const JOIN: &str = "join";
/// Method of an envelope in which a coordinator vouches for a closed [`crate::v1::Job`].
pub const ATTESTATION: &str = "attestation";
/// The method of a coordinator's signature on the record of an inference job.
pub const INFERENCE_ATTESTATION: &str = "attestation.inference";

/// The maximum time by which an envelope's expiry may be ahead of ledger time, in ms.
pub const EXPIRY_AHEAD_MS_MAX: u64 = 600_000;
/// The maximum size of an envelope's payload in bytes, which fits the maximum number of commands.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// The maximum size of one command in the log, in bytes.
pub const COMMAND_BYTES_MAX: usize = 64 << 10;

const DOMAIN: &[u8] = b"MatrixAI/envelope/v1\0";

/// Returns the bytes that an envelope's signature covers (see `Envelope` in ledger.proto).
pub fn signed_bytes(envelope: &Envelope) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(DOMAIN.len() + 128 + envelope.payload.len());
    bytes.extend_from_slice(DOMAIN);
    bytes.extend_from_slice(&envelope.cluster_id);
    bytes.extend_from_slice(&envelope.key);
    bytes.extend_from_slice(&(envelope.method.len() as u32).to_le_bytes());
    bytes.extend_from_slice(envelope.method.as_bytes());
    bytes.extend_from_slice(&envelope.command_id);
    bytes.extend_from_slice(&envelope.expires_ms.to_le_bytes());
    bytes.extend_from_slice(&envelope.payload);
    bytes
}

#[cfg(feature = "signing")]
mod key_cache;
#[cfg(feature = "signing")]
mod verify;

#[cfg(feature = "signing")]
pub use key_cache::KnownKeys;
#[cfg(feature = "signing")]
pub use signing::{SignatureError, Signer};
#[cfg(feature = "signing")]
pub use verify::{verify, verify_all};

#[cfg(feature = "signing")]
mod signing {
    use super::signed_bytes;
    use crate::v1::Envelope;
    use ring::{
        rand::{SecureRandom, SystemRandom},
        signature::{Ed25519KeyPair, KeyPair},
    };

    /// The reason why an envelope's signature could not be verified or created.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
    pub enum SignatureError {
        /// A field has the wrong length, which would make the signed bytes ambiguous.
        #[error("{0} of an envelope must be {1} bytes long")]
        Length(&'static str, usize),
        /// The signature does not match the key and the signed bytes.
        #[error("the envelope's signature does not match its key and contents")]
        Wrong,
        /// The private key's seed is unusable.
        #[error("an ed25519 seed must be 32 bytes long")]
        Seed,
    }

    /// An Ed25519 private key that signs envelopes.
    pub struct Signer {
        seed: [u8; 32],
        pair: Ed25519KeyPair,
    }

    impl std::fmt::Debug for Signer {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("Signer").finish_non_exhaustive()
        }
    }

    impl Signer {
        /// Creates a signer from a 32-byte seed (the private key of RFC 8032).
        ///
        /// # Errors
        /// Returns [`SignatureError::Seed`] if `ring` rejects the seed.
        pub fn from_seed(seed: [u8; 32]) -> Result<Self, SignatureError> {
            let pair =
                Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| SignatureError::Seed)?;
            Ok(Self { seed, pair })
        }

        /// Generates a new key from the operating system's random source.
        ///
        /// # Errors
        /// Returns [`SignatureError::Seed`] if the random source fails.
        pub fn generate() -> Result<Self, SignatureError> {
            Self::from_seed(random()?)
        }

        /// Returns the private seed, for writing to a key file.
        pub fn seed(&self) -> &[u8; 32] {
            &self.seed
        }

        /// Returns the public key.
        pub fn public_key(&self) -> [u8; 32] {
            let mut key = [0; 32];
            key.copy_from_slice(self.pair.public_key().as_ref());
            key
        }

        /// Signs bytes that already include their own domain separation tag, such as the proof of
        /// possession at enrolment.
        pub fn sign_raw(&self, bytes: &[u8]) -> [u8; 64] {
            let mut signature = [0; 64];
            signature.copy_from_slice(self.pair.sign(bytes).as_ref());
            signature
        }

        /// Creates and signs an envelope with the given command id.
        pub fn seal(
            &self,
            cluster_id: [u8; 32],
            method: &str,
            command_id: [u8; 16],
            expires_ms: u64,
            payload: Vec<u8>,
        ) -> Envelope {
            let mut envelope = Envelope {
                cluster_id: cluster_id.to_vec(),
                key: self.public_key().to_vec(),
                method: method.to_owned(),
                command_id: command_id.to_vec(),
                expires_ms,
                payload,
                signature: Vec::new(),
            };
            envelope.signature = self.sign_raw(&signed_bytes(&envelope)).to_vec();
            envelope
        }
    }

    /// Returns random bytes from the operating system, for command ids, salts and seeds.
    ///
    /// # Errors
    /// Returns [`SignatureError::Seed`] if the random source fails.
    pub fn random<const N: usize>() -> Result<[u8; N], SignatureError> {
        let mut bytes = [0; N];
        SystemRandom::new().fill(&mut bytes).map_err(|_| SignatureError::Seed)?;
        Ok(bytes)
    }
}

#[cfg(feature = "signing")]
pub use signing::random;
