//! The checks that the members of a step-synchronous job made while it trained (protocol.md §2.10).

use super::error::ProofError;
use matrixai_protocol::Hash;
use matrixai_training::verify::Checkpoint;
use std::collections::BTreeSet;

/// The ledger's record of a step-synchronous job's checks. It is empty for any other job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordedChecks {
    /// The beacon value R from which each segment's checked steps were sampled.
    pub beacons: Vec<Hash>,
    /// The checks whose result opened the prover's commitment.
    pub passed: Vec<PassedCheck>,
}

/// A recomputation of one machine's shares in the checked steps of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PassedCheck {
    /// The segment, counted from 0.
    pub segment: u64,
    /// The key of the machine that committed to the shares.
    pub prover: [u8; 32],
    /// The key of the machine that recomputed them.
    pub verifier: [u8; 32],
}

impl RecordedChecks {
    /// Requires a passed check by another machine for every commitment in the chain.
    pub(super) fn cover(&self, checkpoints: &[Checkpoint]) -> Result<(), ProofError> {
        let independent = self.passed.iter().filter(|check| check.prover != check.verifier);
        let checked: BTreeSet<_> = independent.map(|check| (check.segment, check.prover)).collect();
        for (segment, checkpoint) in (0..).zip(checkpoints.iter().skip(1)) {
            if !checkpoint.machine_keys.iter().all(|key| checked.contains(&(segment, *key))) {
                return Err(ProofError::Unchecked(segment));
            }
        }
        Ok(())
    }
}
