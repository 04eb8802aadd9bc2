//! Stored rows of the beacon's threshold keys, of its era, and of the values of past rounds.

use crate::ids::{Hash, Key, NodeId};
use serde::{Deserialize, Serialize};

/// A threshold key of the beacon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeaconKey {
    /// The hash of the voters for which the key was generated.
    pub id: Hash,
    /// The public key, which is the sum of the dealings' constant terms.
    pub group_key: Key,
    /// The coordinators that hold a share, in order of id, each with its verification key.
    pub holders: Vec<(NodeId, Key)>,
    /// The dealings that make up the key, each with its dealer. They contain the encrypted shares, so
    /// a holder needs no secret besides its node key.
    pub(crate) dealings: Vec<(NodeId, Vec<u8>)>,
    /// The ledger time, in ms, from which the key may take effect before its first round is reached.
    pub activation_ms: u64,
}

/// A dealing for a key that is not complete yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Dealing {
    pub(crate) key_id: Hash,
    pub(crate) bytes: Vec<u8>,
}

/// The era of a cluster that has been restored or recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Era {
    pub(crate) era: Hash,
    /// A value that is part of every round's input, and that no earlier history had.
    pub(crate) salt: Hash,
}

/// A voter's statement that it runs in another era than the one that the ledger records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraReport {
    /// The voter's era.
    pub era: Hash,
    /// A random value, which distinguishes two restores of the same backup.
    pub nonce: [u8; 8],
}

/// The random values of one round.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RoundValues {
    /// The round's value R.
    pub(crate) r: Hash,
    /// The value that samples solo work units, if the round has one.
    pub(crate) solo: Option<Hash>,
}
