//! Stored rows of encrypted jobs and volumes.

use crate::ids::Key;
use serde::{Deserialize, Serialize};

/// The key of a job or a volume, which only its recipient can decrypt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyGrant {
    /// The public key of the account or machine that can decrypt the key.
    pub recipient: Key,
    /// The public key of the account that has sealed it.
    pub sender: Key,
    /// HPKE's output, of which the ledger checks only the length.
    pub ciphertext: Vec<u8>,
}

impl From<&KeyGrant> for matrixai_proto::v1::SealedKey {
    fn from(grant: &KeyGrant) -> Self {
        Self {
            recipient: grant.recipient.into(),
            sender: grant.sender.into(),
            ciphertext: grant.ciphertext.clone(),
        }
    }
}

/// The terms of an encrypted training or inference job, whose hashes are masked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustTermsRow {
    /// The buyer's encrypted statement of the terms, which the machines verify.
    pub encrypted: Vec<u8>,
    /// Whether the parties to a dispute may show its inputs to the referee.
    pub discloses: bool,
}
