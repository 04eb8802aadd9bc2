//! The ledger's record of a training job, the evidence files that it names, and the checks that
//! need only hashes.

use super::{checks::RecordedChecks, error::ProofError};
use crate::condition::Condition;
use matrixai_language::steps::recorded_rewards::split_excerpt;
use matrixai_protocol::{
    ARTIFACT_BYTES_MAX, Hash,
    reading::{CheckpointReading, further},
    sha256,
    steps::{MEMBERS_MAX, checked_steps},
    training::{challenge, challenged},
};
use matrixai_training::{
    Context,
    verify::{Chain, Checkpoint, chain},
    weights::Weights,
};
use std::{collections::BTreeSet, fmt::Display};

/// An upper bound on the number of trainable tensors in one layer of a language model, and on the
/// number outside its layers.
const TENSORS_PER_LAYER_MAX: u64 = 32;

/// An evidence file of a proof, identified by name and hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvidenceFile {
    pub name: String,
    pub sha256: Hash,
    /// The largest size that the file can have. A reader must refuse a larger one.
    pub bytes_max: u64,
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
    /// of validation rows. All are 0 if the verifiers have not established an accuracy.
    pub accuracy: [u32; 3],
    pub committed: Chain,
    /// The value R of the randomness beacon that followed the commitment to the checkpoint chain's
    /// Merkle root. A step-synchronous job has one value per segment in `checks` instead.
    pub challenge_beacon: Hash,
    /// The replayed segments in ascending order, each with the Merkle root of its trace or
    /// [`Transcript::NO_TRACE`]. It is empty for a step-synchronous job.
    pub replays: Vec<(u64, Hash)>,
    /// The checks of a step-synchronous job's shares.
    pub checks: RecordedChecks,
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
    /// The trace root of a challenged segment that no verifier has replayed. An audit can compare
    /// only the delta of such a segment.
    pub const NO_TRACE: Hash = [0xff; 32];

    /// Returns the challenged segments that no verifier has replayed, in ascending order.
    #[must_use]
    pub fn unchecked_segments(&self) -> Vec<u64> {
        let unchecked = self.replays.iter().filter(|(_, root)| *root == Self::NO_TRACE);
        unchecked.map(|&(segment, _)| segment).collect()
    }

    /// Returns whether the record claims an MLP's accuracy.
    #[must_use]
    pub fn has_accuracy(&self) -> bool {
        self.accuracy != [0; 3]
    }

    /// Checks the transcript's structure.
    ///
    /// # Errors
    /// Fails if the spec exceeds a cluster's limits or a list does not have the length that the
    /// spec requires.
    pub fn validate(&self) -> Result<(), ProofError> {
        let spec = &self.context.spec;
        spec.validate().map_err(|error| ProofError::Malformed(error.to_string()))?;
        let (count, is_step) = (spec.rounds as usize + 1, spec.sync.is_step());
        let is_whole = |(round, checkpoint): (usize, &Checkpoint)| {
            let (deltas, keys) = (checkpoint.deltas.len(), &checkpoint.machine_keys);
            let is_expected = match (round, is_step) {
                (0, _) => deltas == 0,
                (_, false) => deltas == spec.virtual_workers as usize,
                (_, true) => {
                    (1..=MEMBERS_MAX).contains(&deltas) && BTreeSet::from_iter(keys).len() == deltas
                }
            };
            is_expected && keys.len() == deltas
        };
        // A divergence ends a step-synchronous job.
        let continues_after_divergence = is_step
            && self.readings.iter().rev().skip(1).any(|reading| reading.diverged_at.is_some());
        let is_replayable = |&(segment, _): &(u64, Hash)| !is_step && segment < spec.segments();
        let lists = [
            (
                "checkpoints",
                self.checkpoints.len() == count && self.committed.leaves.len() == count,
            ),
            ("readings", self.readings.len() == spec.language().map_or(0, |_| count)),
            ("readings", !continues_after_divergence),
            ("beacons", self.checks.beacons.len() == if is_step { count - 1 } else { 0 }),
            (
                if is_step { "commitments" } else { "deltas" },
                self.checkpoints.iter().enumerate().all(is_whole),
            ),
            ("replays", self.replays.iter().all(is_replayable)),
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

    /// Returns the segments that an audit replays, in ascending order. They are those that the
    /// cluster replayed, or the first and the last of a step-synchronous job.
    #[must_use]
    pub fn replayed_segments(&self) -> Vec<u64> {
        let spec = &self.context.spec;
        if spec.sync.is_step() {
            return BTreeSet::from([0, spec.segments() - 1]).into_iter().collect();
        }
        self.replays.iter().map(|&(segment, _)| segment).collect()
    }

    /// Returns the checkpoints from which replays start and which the evidence must therefore hold.
    /// The spec determines checkpoint 0, so that one needs no file.
    pub(super) fn stored_starts(&self) -> BTreeSet<u32> {
        let segments = self.replayed_segments().into_iter();
        segments
            .map(|segment| self.round_and_worker(segment).0)
            .filter(|&round| round > 0)
            .collect()
    }

    /// Returns the steps that the beacon selected for checking in a segment, counted from 0. It is
    /// empty unless a step-synchronous job has this segment.
    #[must_use]
    pub fn checked_steps(&self, round: u32) -> Vec<u32> {
        let Some(beacon) = self.checks.beacons.get(round as usize) else { return Vec::new() };
        let leaf = &self.committed.leaves[round as usize + 1];
        let rho = challenge(&self.cluster_id, &self.context.job, leaf, beacon);
        checked_steps(&rho, self.context.spec.steps_of(round))
    }

    /// Checks that the right segments were replayed or, in a step-synchronous job, that another
    /// machine has checked every commitment. Failed conditions add no checks to such a job.
    ///
    /// # Errors
    /// Fails if the replayed segments differ from the selected ones. Replaying the further segments
    /// without need is harmless and is accepted.
    pub fn check_challenge(&self, conditions: &[Condition]) -> Result<(), ProofError> {
        if self.context.spec.sync.is_step() {
            return self.checks.cover(&self.checkpoints);
        }
        let found = self.replayed_segments();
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
        EvidenceFile {
            name: "data".to_owned(),
            sha256: self.context.spec.dataset,
            bytes_max: ARTIFACT_BYTES_MAX,
        }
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
            bytes_max: 4 * self.context.spec.parameters(),
        }
    }

    /// Returns the file with AdamW's state at a checkpoint of a step-synchronous job. It has a
    /// header of 16 bytes, and two f32 for each tensor and for each parameter.
    pub(super) fn optimiser(&self, round: u32) -> EvidenceFile {
        let spec = &self.context.spec;
        let layers = spec.language().map_or(0, |language| u64::from(language.decoder.layers));
        EvidenceFile {
            name: format!("optimiser-{round:04}"),
            sha256: self.checkpoints[round as usize].momentum,
            bytes_max: 16 + 8 * (TENSORS_PER_LAYER_MAX * (layers + 1) + spec.parameters()),
        }
    }

    pub(super) fn excerpts(&self) -> impl Iterator<Item = EvidenceFile> {
        let readings = self.readings.iter().enumerate();
        readings.map(|(round, reading)| EvidenceFile {
            name: format!("excerpt-{round:04}"),
            sha256: reading.excerpt,
            bytes_max: ARTIFACT_BYTES_MAX,
        })
    }

    /// Reads the entries of the buyer's rewards in the segment before a checkpoint. Other jobs have none.
    pub(super) fn read_rewards(
        &self,
        round: u32,
        evidence: &EvidenceReader<'_>,
    ) -> Result<Vec<u8>, ProofError> {
        let spec = &self.context.spec;
        let has_entries = spec.language().is_some_and(|of| of.options.buyer_rewards.is_some());
        let Some(file) = self.excerpts().nth(round as usize).filter(|_| has_entries) else {
            return Ok(Vec::new());
        };
        Ok(split_excerpt(spec, round, &file.read(evidence)?).1.to_vec())
    }

    /// Compares a locally computed evaluation of a checkpoint with the one in the chain.
    pub(super) fn check_reading(
        &self,
        round: u32,
        recomputed: &CheckpointReading,
    ) -> Result<(), ProofError> {
        match &self.readings[round as usize] {
            claimed if recomputed.excerpt != claimed.excerpt => Err(ProofError::Excerpt(round)),
            claimed if recomputed != claimed => Err(ProofError::Metrics(round)),
            _ => Ok(()),
        }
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
