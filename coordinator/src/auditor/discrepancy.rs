//! The first discrepancy that an audit finds: its location, the expected value and the actual
//! value.

use matrixai_state::ids::{CommandId, Key};
use std::fmt;

/// The kind of check that failed. The set of kinds is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiscrepancyKind {
    /// Part of the log source is corrupt, missing or out of order.
    Log,
    /// A log entry is malformed.
    Entry,
    /// An envelope (a signed batch of commands) in a log entry is malformed.
    Envelope,
    /// An envelope belongs to another cluster.
    Cluster,
    /// An envelope's signature is invalid.
    Signature,
    /// The proof that an enrolling account possesses the enrolled key is invalid.
    Possession,
    /// Money was moved, created or destroyed without a matching movement.
    Money,
    /// Another state invariant is violated.
    Invariant,
    /// The log hash at an epoch's close differs from the one that a majority signed.
    Segment,
    /// The state root at an epoch's close differs from the one that a majority signed.
    Root,
}

impl DiscrepancyKind {
    /// Returns the stable, machine-readable name of this kind of discrepancy.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Entry => "entry",
            Self::Envelope => "envelope",
            Self::Cluster => "cluster",
            Self::Signature => "signature",
            Self::Possession => "possession",
            Self::Money => "money",
            Self::Invariant => "invariant",
            Self::Segment => "segment",
            Self::Root => "root",
        }
    }
}

/// Identifies one envelope within a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnvelopeLocation {
    /// The envelope's position in the entry, starting at 0.
    pub position: usize,
    /// The signer's public key; all zeros if it cannot be decoded.
    pub key: Key,
    /// The envelope's command id; all zeros if it cannot be decoded.
    pub command_id: CommandId,
}

/// A discrepancy between the audited log and what a correct log must contain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Discrepancy {
    /// The first entry that may contain the discrepancy.
    pub index: u64,
    /// The last entry that may contain the discrepancy; equal to `index` if the location is exact.
    pub through: u64,
    /// The signed envelope in which the audit found the discrepancy, if any.
    pub envelope: Option<EnvelopeLocation>,
    /// The kind of check that failed.
    pub kind: DiscrepancyKind,
    /// A description of the expected value.
    pub expected: String,
    /// A description of the actual value.
    pub found: String,
}

impl Discrepancy {
    pub(crate) fn entry(
        index: u64,
        kind: DiscrepancyKind,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> Self {
        Self::entries((index, index), kind, expected, found)
    }

    pub(crate) fn entries(
        (index, through): (u64, u64),
        kind: DiscrepancyKind,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> Self {
        Self {
            index,
            through,
            envelope: None,
            kind,
            expected: expected.into(),
            found: found.into(),
        }
    }

    pub(crate) fn envelope(
        index: u64,
        at: EnvelopeLocation,
        kind: DiscrepancyKind,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> Self {
        Self { envelope: Some(at), ..Self::entry(index, kind, expected, found) }
    }

    /// Creates the discrepancy for an entry that arrives out of order.
    pub(crate) fn order(expected: u64, found: u64) -> Self {
        Self::entry(
            expected,
            DiscrepancyKind::Log,
            format!("entry {expected}"),
            format!("entry {found}"),
        )
    }
}

impl fmt::Display for Discrepancy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.index == self.through {
            write!(f, "entry {}", self.index)?;
        } else {
            write!(f, "entries {} to {}", self.index, self.through)?;
        }
        if let Some(EnvelopeLocation { position, key, command_id }) = &self.envelope {
            let (key, id) = (hex::encode(key), hex::encode(command_id));
            write!(f, ", envelope {position} (command {id} of key {key})")?;
        }
        write!(f, ": {}: expected {}, found {}", self.kind.as_str(), self.expected, self.found)
    }
}

impl std::error::Error for Discrepancy {}
