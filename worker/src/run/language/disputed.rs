//! Gathers the inputs from which a disputed part of a training is computed again. An MLP needs only
//! the first steps of this, because the coordinators store all its checkpoints and deltas.

use super::shards::ShardFetcher;
use super::{
    recovery,
    steps::board::Board,
    trainer::{ModelHandle, base_files},
};
use crate::{
    agent::TrainingState,
    run::{failure::Failure, job::Job},
};
use matrixai_language::tokens::{SHARD_BYTES_MAX, shards_of};
use matrixai_model::WeightFile;
use matrixai_proto::v1::{self, dispute_case::Claim};
use matrixai_protocol::{Hash, MODEL_BYTES_MAX};
use matrixai_referee::{Input, Inputs};
use matrixai_training::Context;
use std::{collections::BTreeMap, sync::Arc};

/// The inputs of a claim about a training.
#[derive(Debug, Default)]
pub(in crate::run) struct TrainingInputs {
    files: BTreeMap<Hash, WeightFile>,
    /// For a step-synchronous job, the board that has the disputed segment, and that segment.
    steps: Option<(Arc<Board>, u32)>,
    /// The shards of the training set, which are fetched when the game reaches them.
    shards: Option<(Vec<Hash>, ShardFetcher)>,
}

impl TrainingInputs {
    /// Returns the files that have been gathered so far.
    pub(in crate::run) fn files(&self) -> Vec<WeightFile> {
        self.files.values().cloned().collect()
    }
}

impl Inputs for TrainingInputs {
    fn get(&self, input: Input) -> Option<WeightFile> {
        match input {
            Input::File(hash) => self.files.get(&hash).cloned().or_else(|| {
                self.shards
                    .as_ref()
                    .filter(|(listed, _)| listed.contains(&hash))?
                    .1
                    .download(&hash, SHARD_BYTES_MAX)
            }),
            Input::Records => self
                .steps
                .as_ref()
                .and_then(|(board, segment)| board.encoded_records(*segment))
                .map(Into::into),
            Input::Total(step) => {
                self.steps.as_ref().and_then(|(board, _)| board.encoded_total(step)).map(Into::into)
            }
        }
    }
}

/// Returns the inputs of a claim, from this disk, from the coordinators or by recomputing them.
pub(in crate::run) async fn inputs(
    job: &Job,
    context: &Arc<Context>,
    claim: &Claim,
) -> Result<TrainingInputs, Failure> {
    let (spec, mut inputs) = (&context.spec, TrainingInputs::default());
    let recorded = match claim {
        Claim::Shares(claim) => claim.recorded.as_ref(),
        Claim::Checkpoint(claim) => claim.recorded.as_ref(),
        _ => None,
    };
    if let Some(recorded) = recorded {
        // After a restart, the lease receives the unverified steps from the aggregator again.
        let board = job.env.trainings.latest_board();
        let board = board.filter(|board| board.has_segment(context.job, recorded.segment));
        let board = board.ok_or_else(|| {
            Failure::internal("this member does not have the segment's steps yet")
        })?;
        inputs.steps = Some((board, recorded.segment));
    }
    let dataset = job
        .artifacts
        .map(&spec.dataset, spec.dataset_bytes)
        .await
        .map_err(Failure::from_download)?;
    inputs.shards = shards_of(dataset.bytes()).map(|listed| (listed, ShardFetcher::new(job)));
    inputs.files.insert(spec.dataset, dataset);
    if let Some(language) = spec.language() {
        let names = language.base.iter().flat_map(|base| &base.files).map(|file| file.sha256);
        let files = base_files(job, language.base.as_ref()).await?;
        inputs.files.extend(names.zip(files));
        if let Some(adapter) = language.adapter() {
            inputs.files.insert(adapter.sha256, job.fetch_mapped(adapter).await?);
        }
    }
    let mut has_recovered = false;
    for hash in named_inputs(claim, spec.language().is_some()) {
        let hash = to_hash(hash)?;
        let mut file = load(job, context, &hash).await;
        if file.is_err()
            && spec.language().is_some()
            && !std::mem::replace(&mut has_recovered, true)
        {
            recover(job, context, claim).await?;
            file = load(job, context, &hash).await;
        }
        inputs.files.insert(hash, file?);
    }
    Ok(inputs)
}

/// Returns the checkpoints and deltas that a claim names. Every machine computes a language model's
/// checkpoint 0 itself.
fn named_inputs(claim: &Claim, is_language: bool) -> Vec<&Vec<u8>> {
    fn both(hashes: &v1::CheckpointHashes) -> [&Vec<u8>; 2] {
        [&hashes.weights, &hashes.optimiser]
    }
    match claim {
        Claim::Segment(claim) if is_language && claim.round == 0 => Vec::new(),
        Claim::Segment(claim) => vec![&claim.weights],
        Claim::Reduction(claim) => claim
            .before
            .iter()
            .filter(|_| !is_language || claim.round > 1)
            .flat_map(both)
            .chain(&claim.deltas)
            .collect(),
        Claim::Accuracy(claim) => vec![&claim.first, &claim.last],
        Claim::Shares(v1::SharesClaim { recorded, .. })
        | Claim::Checkpoint(v1::CheckpointClaim { recorded, .. }) => {
            recorded.iter().flat_map(|recorded| &recorded.start).flat_map(both).collect()
        }
        Claim::Answer(_) | Claim::Task(_) | Claim::Storage(_) => Vec::new(),
    }
}

async fn load(job: &Job, context: &Context, hash: &Hash) -> Result<WeightFile, Failure> {
    match job.env.trainings.read(context.job, *hash).await {
        Some(bytes) => Ok(bytes.to_vec().into()),
        None => job.artifacts.map(hash, MODEL_BYTES_MAX).await.map_err(Failure::from_download),
    }
}

/// Recomputes the checkpoint and the deltas that a claim about a training in rounds starts from, and
/// stores them on this disk.
async fn recover(job: &Job, context: &Arc<Context>, claim: &Claim) -> Result<(), Failure> {
    match claim {
        Claim::Segment(claim) => {
            let trainer = ModelHandle::acquire(job, context).await?;
            let weights =
                recovery::weights(&trainer, claim.round, &to_hash(&claim.weights)?).await?;
            trainer.store(weights.to_bytes().into()).await.map(drop)
        }
        Claim::Reduction(v1::ReductionClaim {
            round: round @ 1..,
            before: Some(before),
            deltas,
            ..
        }) => {
            let trainer = ModelHandle::acquire(job, context).await?;
            let expected = TrainingState {
                weights: to_hash(&before.weights)?,
                momentum: to_hash(&before.optimiser)?,
            };
            let before = recovery::checkpoint(&trainer, round - 1, &expected).await?;
            trainer.store_checkpoint(&before).await?;
            let deltas: Vec<Hash> =
                deltas.iter().map(|delta| to_hash(delta)).collect::<Result<_, _>>()?;
            recovery::next(&trainer, before, round - 1, &deltas).await.map(drop)
        }
        _ => Ok(()),
    }
}

fn to_hash(bytes: &[u8]) -> Result<Hash, Failure> {
    bytes.try_into().map_err(Failure::bad_data)
}
