//! The auditor for language model training jobs.

use super::EvidenceFile;
use super::{
    auditor::ProofAuditor,
    error::ProofError,
    steps::{StepReplayer, failure_of},
    transcript::{EvidenceReader, Transcript},
};
use crate::{condition::Condition, language, trajectory::Curves};
use matrixai_kernels::{Stopped, Unthrottled};
use matrixai_language::{
    rounds::{
        checkpoint::{self, DeltaSum, LanguageCheckpoint},
        excerpt::Excerpt,
        run::TrainingRun,
        segment,
    },
    steps::{
        checkpoint::uses_step_losses,
        recorded_rewards::{append_to_excerpt, split_excerpt},
    },
    tokens::TokenDataset,
    transformer::Transformer,
};
use matrixai_model::WeightFile;
use matrixai_protocol::{reading::CheckpointReading, sha256};
use matrixai_training::{segment::Segment, weights::Weights};
use std::fmt;
use std::ops::Range;

const UNTHROTTLED: &str = "an unthrottled computation cannot be cancelled";

pub struct LanguageAuditor<'a> {
    transcript: &'a Transcript,
    evidence: &'a EvidenceReader<'a>,
    tokens: TokenDataset,
    model: Transformer,
    /// The initial trainable parameters that the spec determines. `last` holds those at the end of
    /// the chain.
    first: Weights,
    last: Weights,
}

impl<'a> LanguageAuditor<'a> {
    /// Loads the job's model and dataset. `base` and `adapter` are the files that the spec names,
    /// whose hashes the caller must have verified.
    ///
    /// # Errors
    /// Fails if the dataset or the final weights are missing or altered, or if a file does not
    /// match the spec.
    pub fn new(
        transcript: &'a Transcript,
        evidence: &'a EvidenceReader<'a>,
        base: &[&[u8]],
        adapter: Option<&[u8]>,
        threads: usize,
    ) -> Result<Self, ProofError> {
        let copy = |bytes: &[u8]| WeightFile::from(bytes.to_vec());
        let base: Vec<_> = base.iter().copied().map(copy).collect();
        Self::from_files(transcript, evidence, &base, adapter.map(copy).as_ref(), threads)
    }

    /// Works like [`LanguageAuditor::new`], but does not copy the files.
    ///
    /// # Errors
    /// Fails in the same cases as [`LanguageAuditor::new`].
    pub fn from_files(
        transcript: &'a Transcript,
        evidence: &'a EvidenceReader<'a>,
        base: &[WeightFile],
        adapter: Option<&WeightFile>,
        threads: usize,
    ) -> Result<Self, ProofError> {
        let tokens = tokens(transcript, evidence)?;
        // The weights are read before the model is built, so that a small forged spec cannot make
        // us allocate gigabytes.
        let last = transcript.read_weights(transcript.context.spec.rounds, evidence)?;
        let training_run = TrainingRun::new(&transcript.context, &tokens);
        let model = Transformer::from_files(
            training_run.language,
            base,
            adapter,
            &training_run.weights_seed(),
            threads,
        );
        let model = model.map_err(|error| ProofError::BaseModel(error.to_string()))?;
        Ok(Self {
            transcript,
            evidence,
            first: Weights::new(model.trained().to_vec()),
            last,
            tokens,
            model,
        })
    }

    /// Returns the model with the weights of the training job's last checkpoint.
    pub fn trained_model(&mut self) -> &Transformer {
        self.model.restart(self.last.as_slice());
        &self.model
    }

    fn weights(&self, round: u32) -> Result<Weights, ProofError> {
        if round == 0 {
            Ok(self.first.clone())
        } else {
            self.transcript.read_weights(round, self.evidence)
        }
    }

    fn training_run(&self) -> TrainingRun<'_> {
        TrainingRun::new(&self.transcript.context, &self.tokens)
    }

    /// Reads the shards from which these rounds take their examples.
    fn attach_shards(&self, rounds: Range<u32>) -> Result<(), ProofError> {
        let (run, shards) = (self.training_run(), self.tokens.shards());
        for (position, file) in
            shard_files(run, rounds).filter(|(position, _)| shards.get(*position).is_none())
        {
            shards
                .attach(position, file.read(self.evidence)?.into(), run.language)
                .map_err(|error| file.unusable(error))?;
        }
        Ok(())
    }

    fn train(&mut self, start: &Weights, coordinates: (u32, u32)) -> Segment {
        let training_run = TrainingRun::new(&self.transcript.context, &self.tokens);
        segment::run(
            &training_run,
            &mut self.model,
            start.as_slice(),
            coordinates,
            &mut Unthrottled,
        )
        .expect(UNTHROTTLED)
    }

    fn check_reading(
        &mut self,
        round: u32,
        weights: &Weights,
        diverged_at: Option<u32>,
    ) -> Result<(), ProofError> {
        let training_run = TrainingRun::new(&self.transcript.context, &self.tokens);
        // A training loss that comes from the steps is checked when their segment is replayed.
        let is_from_steps = training_run.spec.sync.is_step()
            && uses_step_losses(&training_run)
            && round > 0
            && diverged_at.is_none();
        let loss_e6 = is_from_steps.then(|| self.transcript.readings[round as usize].loss_e6);
        let recomputed = checkpoint::evaluate_with_loss(
            &training_run,
            &mut self.model,
            weights.as_slice(),
            (loss_e6, diverged_at),
            &mut Unthrottled,
        );
        let recomputed = recomputed.map_err(|Stopped| failure_of(&self.model))?;
        let entries = self.transcript.read_rewards(round, self.evidence)?;
        let waited_ms = self.transcript.readings[round as usize].waited_ms();
        let (recomputed, _) = append_to_excerpt(recomputed, (&entries, waited_ms));
        // The same holds for the tally of the steps.
        let steps = self.transcript.readings[round as usize].tallies.filter(|_| round > 0);
        self.transcript.check_reading(
            round,
            &recomputed.with_steps(steps.map(|of| of.steps).unwrap_or_default()),
        )
    }

    fn step_replayer(&mut self) -> StepReplayer<'_> {
        StepReplayer {
            transcript: self.transcript,
            evidence: self.evidence,
            training_run: TrainingRun::new(&self.transcript.context, &self.tokens),
            model: &mut self.model,
            first: self.first.as_slice(),
        }
    }

    fn recompute_rounds(&mut self, mut kept: Option<&mut Vec<Vec<u8>>>) -> Result<(), ProofError> {
        let spec = &self.transcript.context.spec;
        self.attach_shards(0..spec.rounds)?;
        if spec.sync.is_step() {
            return self.step_replayer().recompute();
        }
        let mut recomputed = LanguageCheckpoint::first(self.first.as_slice());
        self.check_checkpoint(0, &recomputed)?;
        for round in 0..spec.rounds {
            if let Some(kept) = &mut kept {
                **kept = vec![recomputed.weights.to_bytes(), recomputed.momentum.to_bytes()];
            }
            let mut deltas = DeltaSum::new(&self.training_run());
            for worker in 0..spec.virtual_workers {
                let segment = self.train(&recomputed.weights, (round, worker));
                self.transcript.check_delta((round, worker), &segment.delta_hash)?;
                deltas.add(&self.training_run(), &segment.delta).expect("a delta fits its course");
                if let Some(kept) = &mut kept {
                    kept.push(segment.delta);
                }
            }
            recomputed = recomputed.next(&self.training_run(), &deltas);
            self.check_checkpoint(round + 1, &recomputed)?;
        }
        Ok(())
    }

    fn check_checkpoint(
        &mut self,
        round: u32,
        recomputed: &LanguageCheckpoint,
    ) -> Result<(), ProofError> {
        self.transcript.check_checkpoint(round, &recomputed.weights, &recomputed.momentum)?;
        self.check_reading(round, &recomputed.weights, recomputed.diverged_at)
    }
}

impl ProofAuditor for LanguageAuditor<'_> {
    fn conditions(&self) -> Result<(Vec<Condition>, Curves), ProofError> {
        let checkpoints = excerpts(self.transcript, self.evidence, &self.training_run())?;
        let mut conditions =
            vec![Condition::start(&self.first.hash(), &self.transcript.checkpoints[0].weights)];
        conditions.extend(language::conditions(&self.training_run(), &checkpoints));
        Ok((conditions, language::curves(&self.training_run(), &checkpoints)))
    }

    fn check_metrics(&mut self) -> Result<(), ProofError> {
        let Transcript { context, readings, .. } = self.transcript;
        for round in [0, context.spec.rounds] {
            self.check_reading(round, &self.weights(round)?, readings[round as usize].diverged_at)?;
        }
        self.transcript.stored_starts().into_iter().try_for_each(|round| {
            let recomputed = Excerpt::encode(
                &self.training_run(),
                self.weights(round)?.as_slice(),
                &mut Unthrottled,
            )
            .expect(UNTHROTTLED);
            let entries = self.transcript.read_rewards(round, self.evidence)?;
            if sha256(&[&recomputed, &entries]) == readings[round as usize].excerpt {
                Ok(())
            } else {
                Err(ProofError::Excerpt(round))
            }
        })
    }

    fn segment(&mut self, coordinates: (u32, u32)) -> Result<Segment, ProofError> {
        self.attach_shards(coordinates.0..coordinates.0 + 1)?;
        Ok(self.train(&self.weights(coordinates.0)?, coordinates))
    }

    fn replay_steps(&mut self, round: u32) -> Result<(), ProofError> {
        self.attach_shards(round..round + 1)?;
        self.step_replayer().replay(round)
    }

    fn recompute(&mut self) -> Result<(), ProofError> {
        self.recompute_rounds(None)
    }

    fn recompute_keeping(&mut self, inputs: &mut Vec<Vec<u8>>) -> Result<(), ProofError> {
        self.recompute_rounds(Some(inputs))
    }
}

impl fmt::Debug for LanguageAuditor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LanguageAuditor").finish_non_exhaustive()
    }
}

pub(super) fn curves(
    transcript: &Transcript,
    evidence: &EvidenceReader<'_>,
) -> Result<Curves, ProofError> {
    let tokens = tokens(transcript, evidence)?;
    let training_run = TrainingRun::new(&transcript.context, &tokens);
    Ok(language::curves(&training_run, &excerpts(transcript, evidence, &training_run)?))
}

/// Returns the shards on which a job was trained.
pub(super) fn shards(
    transcript: &Transcript,
    evidence: &EvidenceReader<'_>,
) -> Result<Vec<EvidenceFile>, ProofError> {
    let (tokens, context) = (tokens(transcript, evidence)?, &transcript.context);
    Ok(shard_files(TrainingRun::new(context, &tokens), 0..context.spec.rounds)
        .map(|(_, file)| file)
        .collect())
}

fn shard_files(
    run: TrainingRun<'_>,
    rounds: Range<u32>,
) -> impl Iterator<Item = (usize, EvidenceFile)> {
    let [first, end] = [rounds.start, rounds.end]
        .map(|round| u64::from(round) * u64::from(run.spec.steps_per_round));
    run.shards_of(first..end).into_iter().map(move |position| {
        let entry = run.tokens.shards().entries()[position];
        (
            position,
            EvidenceFile {
                name: format!("shard-{position}"),
                sha256: entry.hash,
                bytes_max: entry.bytes.into(),
            },
        )
    })
}

fn tokens(
    transcript: &Transcript,
    evidence: &EvidenceReader<'_>,
) -> Result<TokenDataset, ProofError> {
    let language = transcript.context.spec.language();
    let language = language.ok_or_else(|| {
        ProofError::Malformed("its spec is not that of a language model".to_owned())
    })?;
    let evidence_file = transcript.data();
    TokenDataset::parse(&evidence_file.read(evidence)?, language)
        .map_err(|error| evidence_file.unusable(error))
}

fn excerpts(
    transcript: &Transcript,
    evidence: &EvidenceReader<'_>,
    training_run: &TrainingRun<'_>,
) -> Result<Vec<(CheckpointReading, Excerpt)>, ProofError> {
    let files = (0..).zip(transcript.excerpts()).zip(&transcript.readings);
    let parsed = files.map(|((round, evidence_file), reading)| {
        let bytes = evidence_file.read(evidence)?;
        Ok((
            *reading,
            Excerpt::parse(training_run, split_excerpt(training_run.spec, round, &bytes).0)
                .map_err(|error| evidence_file.unusable(error))?,
        ))
    });
    parsed.collect()
}
