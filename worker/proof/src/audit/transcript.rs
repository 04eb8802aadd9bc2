//! The ledger's record of a training job, the evidence files that it names, and the checks that
//! need only hashes.

use super::error::ProofError;
use crate::condition::Condition;
use matrixai_protocol::{
    Hash,
    reading::{CheckpointReading, further},
    sha256,
    training::{challenge, challenged},
};
use matrixai_training::{
    Context,
    verify::{Chain, Checkpoint, chain},
    weights::Weights,
};
use std::fmt::Display;

/// An evidence file of a proof, identified by name and hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvidenceFile {
    pub name: String,
    pub sha256: Hash,
}

/// A function that returns an evidence file's unverified contents, or the reason why it cannot.
pub type EvidenceReader<'a> = dyn Fn(&EvidenceFile) -> Result<Vec<u8>, String> + 'a;

/// The claims about a finished training job. The rest of this module assumes that
/// [`Transcript::validate`] has passed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transcript {
    pub cluster_id: Hash,
    pub context: Context,
    pub checkpoints: Vec<Checkpoint>,
    /// The evaluation of each checkpoint of a language model. It is empty for an MLP.
    pub readings: Vec<CheckpointReading>,
    /// An MLP's number of correct predictions with the first and the last weights, and its number
    /// of validation rows.
    pub accuracy: [u32; 3],
    pub committed: Chain,
    /// The value R of the randomness beacon that followed the commitment to the checkpoint chain's
    /// Merkle root.
    pub challenge_beacon: Hash,
    /// The replayed segments in ascending order, each with the Merkle root of its trace.
    pub replays: Vec<(u64, Hash)>,
}

impl EvidenceFile {
    /// Reads the file and verifies its hash.
    ///
    /// # Errors
    /// Fails if the file is missing or has a different hash.
    pub fn read(&self, evidence: &EvidenceReader<'_>) -> Result<Vec<u8>, ProofError> {
        let bytes = evidence(self).map_err(|reason| self.unusable(reason))?;
        if sha256(&[&bytes]) == self.sha256 {
            Ok(bytes)
        } else {
            Err(ProofError::Altered(self.name.clone()))
        }
    }

    pub(super) fn unusable(&self, reason: impl Display) -> ProofError {
        ProofError::Unusable { name: self.name.clone(), why: reason.to_string() }
    }
}

impl Transcript {
    /// Checks the transcript's structure.
    ///
    /// # Errors
    /// Fails if the spec exceeds a cluster's limits or a list does not have the length that the
    /// spec requires.
    pub fn validate(&self) -> Result<(), ProofError> {
        let spec = &self.context.spec;
        spec.validate().map_err(|error| ProofError::Malformed(error.to_string()))?;
        let count = spec.rounds as usize + 1;
        let is_whole = |(round, checkpoint): (usize, &Checkpoint)| {
            let deltas = if round == 0 { 0 } else { spec.virtual_workers as usize };
            checkpoint.deltas.len() == deltas && checkpoint.machine_keys.len() == deltas
        };
        let lists = [
            (
                "checkpoints",
                self.checkpoints.len() == count && self.committed.leaves.len() == count,
            ),
            ("readings", self.readings.len() == spec.language().map_or(0, |_| count)),
            ("deltas", self.checkpoints.iter().enumerate().all(is_whole)),
            ("replays", self.replays.iter().all(|&(segment, _)| segment < spec.segments())),
        ];
        let wrong = lists.into_iter().find(|(_, fits)| !fits);
        wrong.map_or(Ok(()), |(list, _)| {
            Err(ProofError::Malformed(format!("its {list} do not match the job's spec")))
        })
    }

    /// Computes the chain's leaves and root from the checkpoints and their evaluations (protocol.md
    /// §2.4).
    #[must_use]
    pub fn chain(&self) -> Chain {
        let mut bound = self.checkpoints.clone();
        for (checkpoint, reading) in bound.iter_mut().zip(&self.readings) {
            checkpoint.momentum = reading.bound_to(&checkpoint.momentum);
        }
        chain(&self.context.spec, &bound)
    }

    /// Checks the computed chain against the committed one.
    ///
    /// # Errors
    /// Fails if a leaf or the root differs.
    pub fn check_chain(&self) -> Result<(), ProofError> {
        let own = self.chain();
        match own
            .leaves
            .iter()
            .zip(&self.committed.leaves)
            .position(|(own, committed)| own != committed)
        {
            Some(leaf) => Err(ProofError::Leaf(leaf)),
            None if own.root != self.committed.root => Err(ProofError::Root),
            None => Ok(()),
        }
    }

    /// Returns the segments that the root and the beacon select for replay, in ascending order. For
    /// a language model, a failed condition adds further segments.
    #[must_use]
    pub fn challenged_segments(&self, condition_failed: bool) -> Vec<u64> {
        let spec = &self.context.spec;
        let rho = challenge(
            &self.cluster_id,
            &self.context.job,
            &self.committed.root,
            &self.challenge_beacon,
        );
        let mut drawn = challenged(&rho, spec.segments(), spec.spot_checks);
        if condition_failed && spec.language().is_some() {
            drawn.extend(further(&rho, spec.segments(), &drawn));
            drawn.sort_unstable();
        }
        drawn
    }

    /// Checks that the right segments were replayed.
    ///
    /// # Errors
    /// Fails if the replayed segments differ from the selected ones. Replaying the further segments
    /// without need is harmless and is accepted.
    pub fn check_challenge(&self, conditions: &[Condition]) -> Result<(), ProofError> {
        let found: Vec<u64> = self.replays.iter().map(|&(segment, _)| segment).collect();
        let drawn = self.challenged_segments(conditions.iter().any(Condition::failed));
        if found == drawn || found == self.challenged_segments(true) {
            Ok(())
        } else {
            Err(ProofError::Challenge { found, drawn })
        }
    }

    /// Returns the round and the virtual worker of a segment, both counted from 0.
    #[must_use]
    pub fn round_and_worker(&self, segment: u64) -> (u32, u32) {
        let workers = u64::from(self.context.spec.virtual_workers);
        ((segment / workers) as u32, (segment % workers) as u32)
    }

    #[must_use]
    pub fn data(&self) -> EvidenceFile {
        EvidenceFile { name: "data".to_owned(), sha256: self.context.spec.dataset }
    }

    /// Reads the weights of the checkpoint after `round` rounds.
    ///
    /// # Errors
    /// Fails if the file is missing or altered, or does not hold finite weights for the spec's
    /// model.
    pub fn read_weights(
        &self,
        round: u32,
        evidence: &EvidenceReader<'_>,
    ) -> Result<Weights, ProofError> {
        let evidence_file = self.weights(round);
        let weights = Weights::from_bytes(&self.context.spec, &evidence_file.read(evidence)?);
        let weights = weights.map_err(|error| evidence_file.unusable(error))?;
        if weights.is_finite() {
            Ok(weights)
        } else {
            Err(evidence_file.unusable("a weight is NaN or infinite"))
        }
    }

    pub(super) fn weights(&self, round: u32) -> EvidenceFile {
        EvidenceFile {
            name: format!("weights-{round:04}"),
            sha256: self.checkpoints[round as usize].weights,
        }
    }

    pub(super) fn excerpts(&self) -> impl Iterator<Item = EvidenceFile> {
        let readings = self.readings.iter().enumerate();
        readings.map(|(round, reading)| EvidenceFile {
            name: format!("excerpt-{round:04}"),
            sha256: reading.excerpt,
        })
    }

    /// Compares the hash of a locally computed weight delta with the one in the committed
    /// checkpoint chain.
    pub(super) fn check_delta(
        &self,
        (round, worker): (u32, u32),
        delta: &Hash,
    ) -> Result<(), ProofError> {
        if self.checkpoints[round as usize + 1].deltas[worker as usize] == *delta {
            return Ok(());
        }
        Err(ProofError::Delta(
            u64::from(round) * u64::from(self.context.spec.virtual_workers) + u64::from(worker),
        ))
    }

    /// Compares a locally computed model checkpoint with the one in the committed checkpoint chain.
    pub(super) fn check_checkpoint(
        &self,
        round: u32,
        weights: &Weights,
        momentum: &Weights,
    ) -> Result<(), ProofError> {
        let claimed = &self.checkpoints[round as usize];
        let equal = claimed.weights == weights.hash() && claimed.momentum == momentum.hash();
        if equal { Ok(()) } else { Err(ProofError::Checkpoint(round)) }
    }
}
