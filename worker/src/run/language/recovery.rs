//! Obtains checkpoints and deltas from this disk or a coordinator, or recomputes them. Each is a
//! deterministic function of the job and the beacon, so a recomputed one must match the hash in the
//! ledger.

use super::trainer::ModelHandle;
use crate::{agent::TrainingState, run::failure::Failure};
use matrixai_language::rounds::{
    checkpoint::{DeltaSum, LanguageCheckpoint},
    delta::{self, BadDelta},
};
use matrixai_proto::v1;
use matrixai_protocol::Hash;
use matrixai_training::weights::Weights;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// The time to wait for a checkpoint that another member is uploading, in addition to its transfer
/// time at 10 Mbit/s.
const UPLOAD_WAIT: Duration = Duration::from_secs(15);
const LINK_BYTES_PER_S: u64 = 1_250_000;

/// Returns the weights of the checkpoint after `round` rounds.
pub(super) async fn weights(
    trainer: &ModelHandle<'_>,
    round: u32,
    hash: &Hash,
) -> Result<Weights, Failure> {
    if round > 0
        && let Some(weights) = await_weights(trainer, hash).await?
    {
        return Ok(weights);
    }
    Ok(rebuild(trainer, round).await?.weights)
}

/// Returns the checkpoint after `round` rounds, including its outer momentum.
pub(super) async fn checkpoint(
    trainer: &ModelHandle<'_>,
    round: u32,
    expected: &TrainingState,
) -> Result<LanguageCheckpoint, Failure> {
    if round > 0
        && let Some(weights) = await_weights(trainer, &expected.weights).await?
        && let Some(momentum) = await_weights(trainer, &expected.momentum).await?
    {
        return Ok(LanguageCheckpoint { weights, momentum, diverged_at: None });
    }
    rebuild(trainer, round).await
}

/// Computes the checkpoint after a round (counted from 0), from the previous checkpoint and these
/// deltas.
pub(super) async fn next(
    trainer: &ModelHandle<'_>,
    before: LanguageCheckpoint,
    round: u32,
    deltas: &[Hash],
) -> Result<LanguageCheckpoint, Failure> {
    let mut sum = DeltaSum::new(&trainer.course());
    for (virtual_worker, hash) in (0..).zip(deltas) {
        let delta = match try_load(trainer, hash, delta::bytes(trainer.course().language)).await {
            Ok(Some(delta)) => delta,
            // Only a coordinator claims that the delta is too large, so recompute it instead of
            // accusing a member.
            Ok(None) | Err(Failure::BadData(_)) => {
                tracing::warn!(round, virtual_worker, "a delta is unavailable; recomputing it");
                recompute_delta(trainer, before.weights.clone(), (round, virtual_worker), hash)
                    .await?
            }
            Err(failure) => return Err(failure),
        };
        let added =
            trainer.compute(move |course, _, _| Some(sum.add(course, &delta).map(|()| sum)));
        sum = added.await?.map_err(|BadDelta| Failure::FalseDelta(virtual_worker, *hash))?;
    }
    trainer.compute(move |course, _, _| Some(before.next(course, &sum))).await
}

/// Recomputes the first segment of a round (counted from 0) that is claimed to have diverged. The
/// claim is only five bytes and ends the training job, so it must be verified.
pub(super) async fn confirm_divergence(
    trainer: &ModelHandle<'_>,
    round: u32,
    before: &TrainingState,
    deltas: &[Hash],
) -> Result<(), Failure> {
    for (virtual_worker, hash) in (0..).zip(deltas) {
        if trainer.read_stored(hash).await.is_some_and(|delta| delta::is_divergence(&delta)) {
            let start = weights(trainer, round, &before.weights).await?;
            return recompute_delta(trainer, start, (round, virtual_worker), hash).await.map(drop);
        }
    }
    Ok(())
}

async fn recompute_delta(
    trainer: &ModelHandle<'_>,
    start: Weights,
    (round, virtual_worker): (u32, u32),
    hash: &Hash,
) -> Result<Arc<[u8]>, Failure> {
    let segment = trainer.segment(Arc::new(start), round, virtual_worker).await?;
    if segment.delta_hash != *hash {
        return Err(Failure::FalseDelta(virtual_worker, *hash));
    }
    let delta: Arc<[u8]> = segment.delta.into();
    trainer.store(Arc::clone(&delta)).await?;
    Ok(delta)
}

/// Recomputes a checkpoint by replaying the rounds since the newest available earlier one.
async fn rebuild(trainer: &ModelHandle<'_>, round: u32) -> Result<LanguageCheckpoint, Failure> {
    if round == 0 {
        return Ok(trainer.initial_checkpoint());
    }
    tracing::warn!(round, "a checkpoint is unavailable; recomputing it");
    let chain = trainer.chain().await?;
    let chain = chain.get(..=round as usize).ok_or_else(|| {
        Failure::internal("a round of the training job is missing from the ledger")
    })?;
    let (mut created, mut from) = (trainer.initial_checkpoint(), 0);
    for earlier in (1..round).rev() {
        // Coordinators store only a training job's newest checkpoint.
        if let Some(available) =
            try_load_checkpoint(trainer, &chain[earlier as usize], earlier + 1 == round).await?
        {
            (created, from) = (available, earlier);
            break;
        }
    }
    for (before, entry) in (from..).zip(&chain[from as usize + 1..]) {
        let deltas: Vec<Hash> =
            entry.deltas.iter().map(|delta| hash(delta)).collect::<Result<_, _>>()?;
        let mismatch = || {
            Failure::BadData(format!(
                "checkpoint {} does not match the reduction of its deltas",
                entry.round
            ))
        };
        created = match next(trainer, created, before, &deltas).await {
            // The ledger accepts the accusation that a weight delta is false only for the current
            // training round.
            Err(Failure::FalseDelta(..)) => return Err(mismatch()),
            created => created?,
        };
        if trainer.store_checkpoint(&created).await?
            != (hash(&entry.weights)?, hash(&entry.momentum)?)
        {
            return Err(mismatch());
        }
    }
    Ok(created)
}

async fn try_load_checkpoint(
    trainer: &ModelHandle<'_>,
    entry: &v1::RoundFigure,
    may_download: bool,
) -> Result<Option<LanguageCheckpoint>, Failure> {
    let expected = hash(&entry.weights)?;
    if (may_download || trainer.read_stored(&expected).await.is_some())
        && let Some(weights) = try_load_weights(trainer, &expected).await?
        && let Some(momentum) = try_load_weights(trainer, &hash(&entry.momentum)?).await?
    {
        return Ok(Some(LanguageCheckpoint { weights, momentum, diverged_at: None }));
    }
    Ok(None)
}

/// Downloads weights that another member may still be uploading, waiting for a limited time.
async fn await_weights(trainer: &ModelHandle<'_>, hash: &Hash) -> Result<Option<Weights>, Failure> {
    let transfer_time =
        Duration::from_secs(4 * trainer.context.spec.parameters() / LINK_BYTES_PER_S);
    let until = Instant::now() + UPLOAD_WAIT + transfer_time;
    loop {
        // Each attempt to load the weights asks all coordinators several times, with backoff.
        let loaded = try_load_weights(trainer, hash).await?;
        if loaded.is_some() || Instant::now() >= until {
            return Ok(loaded);
        }
    }
}

async fn try_load_weights(
    trainer: &ModelHandle<'_>,
    hash: &Hash,
) -> Result<Option<Weights>, Failure> {
    let spec = &trainer.context.spec;
    let bytes = try_load(trainer, hash, 4 * spec.parameters()).await?;
    bytes.map(|bytes| Weights::from_bytes(spec, &bytes).map_err(Failure::bad_data)).transpose()
}

/// Returns an artifact from this disk or a coordinator, and stores it locally.
async fn try_load(
    trainer: &ModelHandle<'_>,
    hash: &Hash,
    bytes_max: u64,
) -> Result<Option<Arc<[u8]>>, Failure> {
    if let Some(bytes) = trainer.read_stored(hash).await {
        return Ok(Some(bytes));
    }
    match trainer.job.fetch(hash, bytes_max).await {
        Ok(bytes) => trainer.store(Arc::clone(&bytes)).await.map(|_| Some(bytes)),
        Err(Failure::LostInput(_)) => Ok(None),
        Err(failure) => Err(failure),
    }
}

fn hash(bytes: &[u8]) -> Result<Hash, Failure> {
    bytes
        .try_into()
        .map_err(|_| Failure::internal("the ledger's chain has a hash of the wrong length"))
}
