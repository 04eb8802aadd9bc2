//! Signs envelopes and claims with the machine key. This is the only module that holds the key, the
//! cluster ID and the envelope lifetime.

use crate::artifacts::Lease;
use crate::clock::Clock;
use matrixai_encryption::{Cipher, KeyPurpose, Tampered, open_secret};
use matrixai_proto::v1::SealedKey;
use matrixai_proto::{
    envelope::{
        ARTIFACT_PUT, COMMANDS, GRADIENTS, HEARTBEAT, READ, SESSION, STREAM_OPEN, SignatureError,
        Signer, random,
    },
    v1::{Envelope, PutClaim, ReadClaim, SessionClaim, StreamAnswer, StreamClaim},
};
use matrixai_protocol::{
    Hash,
    blocks::{self, BlockHeader},
    verification::AnswerCommitment,
    vrf,
};
use prost::Message as _;
use std::sync::Arc;

/// The lifetime of an envelope in ledger ms. It is half of the ledger's maximum, because the
/// estimate of ledger time may be off.
const ENVELOPE_LIFETIME_MS: u64 = 300_000;

#[derive(Debug)]
pub(crate) struct Sealer {
    signer: Signer,
    cluster_id: Hash,
    clock: Arc<Clock>,
}

impl Sealer {
    pub(crate) fn new(signer: Signer, cluster_id: Hash, clock: Arc<Clock>) -> Self {
        Self { signer, cluster_id, clock }
    }

    pub(crate) fn cluster_id(&self) -> &Hash {
        &self.cluster_id
    }

    pub(crate) fn machine_key(&self) -> [u8; 32] {
        self.signer.public_key()
    }

    /// Returns the estimated ledger time, in ms.
    pub(crate) fn ledger_ms(&self) -> u64 {
        self.clock.ledger_ms()
    }

    /// Returns the ledger time at which an envelope signed now expires.
    pub(crate) fn expires_ms(&self) -> u64 {
        self.clock.ledger_ms().saturating_add(ENVELOPE_LIFETIME_MS)
    }

    /// Signs commands under a given ID, so that the ledger recognises a resend.
    pub(crate) fn commands(&self, id: [u8; 16], payload: Vec<u8>) -> Envelope {
        self.signer.seal(self.cluster_id, COMMANDS, id, self.expires_ms(), payload)
    }

    /// Signs the claim with which the worker opens a session with a coordinator.
    pub(crate) fn session(&self, claim: &SessionClaim) -> Result<Envelope, SignatureError> {
        Ok(self.signer.seal(
            self.cluster_id,
            SESSION,
            random()?,
            self.expires_ms(),
            claim.encode_to_vec(),
        ))
    }

    /// Signs the answer to a coordinator's challenge, which shows that this machine is online. The
    /// command id binds the claim to a key exchange.
    pub(crate) fn heartbeat(&self, id: [u8; 16], challenge: Vec<u8>) -> Envelope {
        self.signer.seal(self.cluster_id, HEARTBEAT, id, 0, challenge)
    }

    /// Signs the endpoint at which this machine waits for the caller with the key `caller`.
    pub(crate) fn stream_answer(&self, answer: StreamAnswer, caller: &[u8]) -> StreamAnswer {
        StreamAnswer {
            signature: self.signer.sign_raw(&answer.digest(&self.cluster_id, caller)).to_vec(),
            ..answer
        }
    }

    /// Opens a job's key that was sealed to this machine.
    pub(crate) fn open_job_key(&self, sealed: &SealedKey) -> Result<Cipher, Tampered> {
        open_secret(sealed, KeyPurpose::Job(&self.cluster_id), &self.signer).map(Cipher::new)
    }

    /// Returns an id for the holder of a public key, which nobody but this machine can compute.
    pub(crate) fn secret_id(&self, key: &[u8]) -> [u8; 20] {
        matrixai_protocol::ids::derive(&[b"MatrixAI/tenant/v1", self.signer.seed(), key])
    }

    /// Returns the estimated ledger time in ms.
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.ledger_ms()
    }

    /// Signs the claim that an artifact upload belongs to this machine, or to the array job of the
    /// given lease.
    pub(crate) fn put(
        &self,
        hash: &Hash,
        size: u64,
        lease: Option<Lease>,
        vault: Option<matrixai_protocol::array::Vault>,
    ) -> Result<Envelope, SignatureError> {
        let (job, attempt) =
            lease.map(|(job, attempt)| (job.to_vec(), attempt)).unwrap_or_default();
        let claim = PutClaim {
            sha256: hash.to_vec(),
            size,
            job,
            attempt,
            vault: vault.map(Vec::from).unwrap_or_default(),
            secret: false,
        };
        Ok(self.signer.seal(
            self.cluster_id,
            ARTIFACT_PUT,
            random()?,
            self.expires_ms(),
            claim.encode_to_vec(),
        ))
    }

    /// Signs the claim that this machine reads an artifact for a job, or reads the job's standard
    /// input.
    pub(crate) fn read(&self, subject: &[u8], job: [u8; 20]) -> Result<Envelope, SignatureError> {
        let claim = ReadClaim { subject: subject.to_vec(), job: job.to_vec() };
        Ok(self.signer.seal(
            self.cluster_id,
            READ,
            random()?,
            self.expires_ms(),
            claim.encode_to_vec(),
        ))
    }

    /// Signs the claim with which this machine attaches to the aggregator of a training job.
    pub(crate) fn gradients(&self, job: [u8; 20]) -> Result<Envelope, SignatureError> {
        let claim = ReadClaim { subject: job.to_vec(), job: job.to_vec() }.encode_to_vec();
        Ok(self.signer.seal(self.cluster_id, GRADIENTS, random()?, self.expires_ms(), claim))
    }

    /// Signs the claim with which this machine calls another one of its gang.
    pub(crate) fn stream(&self, claim: &StreamClaim) -> Result<Envelope, SignatureError> {
        let claim = claim.encode_to_vec();
        Ok(self.signer.seal(self.cluster_id, STREAM_OPEN, random()?, self.expires_ms(), claim))
    }

    /// Signs the commitment to an answer that this machine sends over a stream.
    pub(crate) fn receipt(&self, job: &[u8; 20], commitment: &AnswerCommitment) -> [u8; 64] {
        self.signer.sign_raw(&commitment.statement(&self.cluster_id, job))
    }

    /// Returns this machine's lottery ticket, a VRF proof, for the election with input `alpha`.
    pub(crate) fn ticket(&self, alpha: &Hash) -> [u8; vrf::PROOF_BYTES] {
        vrf::prove(self.signer.seed(), alpha)
    }

    /// Signs a block of log entries, for which this machine was elected as a writer.
    pub(crate) fn statement(
        &self,
        header: &BlockHeader,
        ticket: &[u8],
        checked: &Hash,
    ) -> [u8; 64] {
        self.signer.sign_raw(&blocks::statement(&header.hash(&self.cluster_id), ticket, checked))
    }

    /// Returns the proof of possession of the machine key, which the owner includes in the
    /// enrolment.
    pub(crate) fn possession(&self, owner: &[u8; 20]) -> [u8; 64] {
        let mut bytes = b"MatrixAI/enrol/v1".to_vec();
        bytes.extend_from_slice(&self.cluster_id);
        bytes.extend_from_slice(owner);
        self.signer.sign_raw(&bytes)
    }
}
