//! The auditor for MLP training jobs.

use super::{
    auditor::ProofAuditor,
    error::ProofError,
    transcript::{EvidenceReader, Transcript},
};
use crate::{condition::Condition, perceptron, trajectory::Curves};
use matrixai_protocol::Hash;
use matrixai_training::{
    dataset::Dataset,
    init,
    reduce::{Reducer, initial},
    segment::{Segment, run_segment},
    throttle::unthrottled,
    weights::Weights,
};
use std::fmt;

pub struct PerceptronAuditor<'a> {
    transcript: &'a Transcript,
    evidence: &'a EvidenceReader<'a>,
    data: Dataset,
}

impl<'a> PerceptronAuditor<'a> {
    /// Loads the job's dataset.
    ///
    /// # Errors
    /// Fails if the dataset is missing, altered or does not match the spec.
    pub fn new(
        transcript: &'a Transcript,
        evidence: &'a EvidenceReader<'a>,
    ) -> Result<Self, ProofError> {
        let evidence_file = transcript.data();
        let data = Dataset::parse(&evidence_file.read(evidence)?, &transcript.context.spec);
        Ok(Self {
            transcript,
            evidence,
            data: data.map_err(|error| evidence_file.unusable(error))?,
        })
    }

    pub(super) fn rounds_read(&self) -> Vec<u32> {
        perceptron::rounds_read(&self.transcript.context.spec, &self.data.validation)
    }

    fn train(&self, start: &Weights, (round, worker): (u32, u32)) -> Segment {
        run_segment(&self.transcript.context, &self.data, start, round, worker, &mut unthrottled)
            .expect("an unthrottled computation cannot be cancelled")
    }
}

impl ProofAuditor for PerceptronAuditor<'_> {
    fn conditions(&self) -> Result<(Vec<Condition>, Curves), ProofError> {
        let Transcript { context, checkpoints, .. } = self.transcript;
        let read = self
            .rounds_read()
            .into_iter()
            .map(|round| self.transcript.read_weights(round, self.evidence));
        let read = read.collect::<Result<Vec<Weights>, ProofError>>()?;
        let hashes: Vec<Hash> = checkpoints.iter().map(|checkpoint| checkpoint.weights).collect();
        let (mut conditions, curves) =
            perceptron::conditions(context, &self.data.validation, &read, &hashes);
        conditions.insert(0, Condition::start(&init::weights(context).hash(), &hashes[0]));
        Ok((conditions, curves))
    }

    fn check_metrics(&mut self) -> Result<(), ProofError> {
        if !self.transcript.has_accuracy() {
            return Ok(());
        }
        let (spec, rows) = (&self.transcript.context.spec, &self.data.validation);
        let [first, last, total] = self.transcript.accuracy;
        [(0, first), (spec.rounds, last)].into_iter().try_for_each(|(round, claimed)| {
            let recomputed = perceptron::correct(
                spec,
                &self.transcript.read_weights(round, self.evidence)?,
                rows,
            );
            if recomputed == claimed && rows.len() == total as usize {
                Ok(())
            } else {
                Err(ProofError::Metrics(round))
            }
        })
    }

    fn segment(&mut self, coordinates: (u32, u32)) -> Result<Segment, ProofError> {
        let start = match coordinates.0 {
            0 => init::weights(&self.transcript.context),
            round => self.transcript.read_weights(round, self.evidence)?,
        };
        Ok(self.train(&start, coordinates))
    }

    fn recompute(&mut self) -> Result<(), ProofError> {
        let spec = &self.transcript.context.spec;
        let (mut weights, mut momentum) = initial(&self.transcript.context);
        self.transcript.check_checkpoint(0, &weights, &momentum)?;
        for round in 0..spec.rounds {
            let (mut reducer, diverged) =
                (Reducer::new(spec), |_| ProofError::Checkpoint(round + 1));
            for worker in 0..spec.virtual_workers {
                let recomputed = self.train(&weights, (round, worker));
                self.transcript.check_delta((round, worker), &recomputed.delta_hash)?;
                reducer
                    .add(
                        &Weights::from_bytes(spec, &recomputed.delta)
                            .expect("a delta fits its spec"),
                    )
                    .map_err(diverged)?;
            }
            (weights, momentum) = reducer.finish(&weights, &momentum).map_err(diverged)?;
            self.transcript.check_checkpoint(round + 1, &weights, &momentum)?;
        }
        Ok(())
    }
}

impl fmt::Debug for PerceptronAuditor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PerceptronAuditor").finish_non_exhaustive()
    }
}
