//! Binds a job's key to the work that its buyer has ordered, and encrypts the gradients of that work.
//!
//! Losses are public. A coordinator that could exchange the model of a training would read its data from them.

use crate::{Cipher, Tampered};
use matrixai_proto::{bounded, v1};
use prost::Message as _;

/// Returns the subject of a training's terms, which is its masked spec. The number of rounds is left out, because the
/// ledger lowers it when a job ends early. The subject of an inference job is its masked bundle hash.
pub fn training_subject(masked: &v1::TrainingSpec) -> Vec<u8> {
    v1::TrainingSpec { rounds: 0, ..masked.clone() }.encode_to_vec()
}

fn block_place(job: &[u8; 20], machine: &[u8; 20], step: u32, index: u32) -> Vec<u8> {
    [&job[..], machine, &step.to_le_bytes(), &index.to_le_bytes()].concat()
}

impl Cipher {
    /// Encrypts the terms of the job with this subject.
    pub fn encrypt_terms(&self, subject: &[u8], terms: &v1::TrustTerms) -> Vec<u8> {
        self.encrypt_from("terms", subject, terms.encode_to_vec(), 0)
    }

    /// Decrypts a job's terms.
    ///
    /// # Errors
    /// Fails unless the key's holder has written them for this subject.
    pub fn decrypt_terms(
        &self,
        subject: &[u8],
        encrypted: &[u8],
    ) -> Result<v1::TrustTerms, Tampered> {
        bounded::decode(&self.decrypt_from("terms", subject, encrypted.into(), 0)?)
            .map_err(|_| Tampered)
    }

    /// Encrypts the coded block `index` of a machine's share in a step.
    pub fn encrypt_gradient(
        &self,
        (job, machine): (&[u8; 20], &[u8; 20]),
        (step, index): (u32, u32),
        coded: Vec<u8>,
    ) -> Vec<u8> {
        self.encrypt_from("gradient", &block_place(job, machine, step, index), coded, 0)
    }

    /// Decrypts a block of a share.
    ///
    /// # Errors
    /// Fails if the block was changed, or belongs to another place.
    pub fn decrypt_gradient(
        &self,
        (job, machine): (&[u8; 20], &[u8; 20]),
        (step, index): (u32, u32),
        block: Vec<u8>,
    ) -> Result<Vec<u8>, Tampered> {
        self.decrypt_from("gradient", &block_place(job, machine, step, index), block, 0)
    }
}
