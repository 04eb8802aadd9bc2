//! The command with which voters maintain the beacon's key and input.

use crate::{
    ids::{Hash, NodeId},
    rows::beacon::EraReport,
};
use matrixai_protocol::vrf::PROOF_BYTES;

/// A step in the maintenance of the beacon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpdateBeacon {
    /// The signer contributes to the generation of a key.
    Deal {
        /// The id of the key.
        key_id: Hash,
        /// The encoded dealing.
        dealing: Vec<u8>,
    },
    /// The signer proves that a dealing contains an invalid share for it.
    Complain {
        /// The id of the key that includes the dealing.
        key_id: Hash,
        /// The coordinator that made the dealing.
        dealer: NodeId,
        /// The Diffie-Hellman value that decrypts the share, with its proof.
        proof: [u8; PROOF_BYTES],
    },
    /// The next key, which has this id, takes effect because the current one has stalled.
    Activate(Hash),
    /// The signer runs in another era than the one that the ledger records.
    ReportEra(EraReport),
}
