//! Runners for language model training (protocol.md §2.8): segments, checkpoints and replays. Each
//! uses all the cores available to this worker.
//!
//! Checkpoints stay on the machine's own disk until the verdict (`store.rs`), and normally only
//! deltas are transferred. Missing data is downloaded or recomputed (`recovery.rs`).

pub(super) mod disputed;
mod recovery;
mod shards;
pub(super) mod steps;
mod store;
mod trainer;

pub(crate) use store::TrainingStore;
pub(super) use store::ledger_job;
pub(super) use trainer::{base_files, hub_failure};

use super::{
    failure::Failure,
    job::{ALL_E6, Job},
    replay::UNREPRODUCIBLE,
    train,
};
use crate::agent::{PublishArtifacts, Reduce, Replay, Train};
use matrixai_language::rounds::{
    checkpoint,
    excerpt::{EXCERPT_BYTES_MAX, Excerpt},
};
use matrixai_proof::language::conditions;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{Hash, reading::CheckpointReading, sha256};
use std::{
    sync::{Arc, atomic::AtomicU32},
    time::Duration,
};
use trainer::ModelHandle;

/// How long a standby member waits for a segment's prover to upload what the verifier needs.
const STANDBY: Duration = Duration::from_secs(10);
/// The timeout for publishing artifacts, after which no machine is waiting for them.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A language model's checkpoint in the form in which it is reported to the ledger.
struct Reduced {
    weights: Hash,
    momentum: Hash,
    reading: CheckpointReading,
    excerpt: Vec<u8>,
}

pub(super) async fn train(job: &Job, task: &Train) -> Result<(), Failure> {
    let trainer = ModelHandle::acquire(job, &task.context).await?;
    let start = Arc::new(recovery::weights(&trainer, task.round, &task.weights).await?);
    let reported = AtomicU32::new(0);
    for &virtual_worker in &task.virtual_workers {
        let mut segment = trainer.segment(Arc::clone(&start), task.round, virtual_worker).await?;
        let delta: Arc<[u8]> = std::mem::take(&mut segment.delta).into();
        trainer.store(Arc::clone(&delta)).await?;
        job.artifacts.put_transient(&segment.delta_hash, delta).await.map_err(Failure::internal)?;
        train::report(job, task, virtual_worker, segment, trainer.take_cpu_us(), &reported).await?;
    }
    Ok(())
}

pub(super) async fn reduce(job: &Job, task: &Reduce) -> Result<(), Failure> {
    let trainer = ModelHandle::acquire(job, &task.context).await?;
    let Reduced { weights, momentum, reading, excerpt } = reduced(&trainer, task).await?;
    if let Some(before) = task.before.filter(|_| reading.diverged_at.is_some()) {
        recovery::confirm_divergence(&trainer, task.round - 1, &before, &task.deltas).await?;
    }
    job.store(&reading.excerpt, excerpt).await?;
    let report = v1::RoundReduced {
        job: task.context.job.to_vec(),
        round: task.round,
        attempt: task.attempt,
        weights: weights.to_vec(),
        momentum: momentum.to_vec(),
        cpu_us: trainer.take_cpu_us(),
        reading: Some(reading.into()),
        ..Default::default()
    };
    job.report(0, Kind::RoundReduced(report), None, ALL_E6).await
}

/// Replays a segment as its verifier. Before reporting, it ensures that a quorum holds what the
/// buyer needs to repeat the check, and for the last segment the final model, so that nobody is
/// paid for an undelivered model.
pub(super) async fn replay(job: &Job, task: &Replay) -> Result<(), Failure> {
    let trainer = ModelHandle::acquire(job, &task.context).await?;
    let start = Arc::new(recovery::weights(&trainer, task.round, &task.weights).await?);
    let segment = trainer.segment(Arc::clone(&start), task.round, task.virtual_worker).await?;
    let (mut remade, mut false_delta) = (Vec::new(), None);
    for reduce in &task.remake {
        remade.push(match reduced(&trainer, reduce).await {
            Ok(created) => {
                let [weights, momentum, excerpt] =
                    [created.weights, created.momentum, created.reading.excerpt]
                        .map(|hash| job.mask().apply(hash));
                sha256(&[
                    &weights,
                    &CheckpointReading { excerpt, ..created.reading }.bound_to(&momentum),
                ])
                .to_vec()
            }
            Err(Failure::FalseDelta(virtual_worker, delta)) => {
                false_delta = Some(v1::FalseDelta { virtual_worker, delta: delta.into() });
                UNREPRODUCIBLE.to_vec()
            }
            // A verifier that lacks the inputs could not play the dispute that an objection opens.
            Err(failure) => return Err(failure),
        });
    }
    let artifacts = &job.artifacts;
    if task.round > 0 {
        artifacts
            .deliver(&task.weights, start.to_bytes().into())
            .await
            .map_err(Failure::internal)?;
    }
    let is_last = task.segment + 1 == task.context.spec.segments();
    if is_last {
        let last = recovery::weights(&trainer, task.context.spec.rounds, &task.last).await?;
        artifacts.deliver(&task.last, last.to_bytes().into()).await.map_err(Failure::internal)?;
    }
    let report = v1::SegmentReplayed {
        job: task.context.job.to_vec(),
        segment: task.segment,
        attempt: task.attempt,
        trace_root: segment.trace_root.to_vec(),
        delta: segment.delta_hash.to_vec(),
        marks: job.masked_marks(segment.marks),
        remade,
        false_delta,
        condition_failed: is_last && condition_fails(&trainer).await?,
        cpu_us: trainer.take_cpu_us(),
        ..Default::default()
    };
    job.report(0, Kind::SegmentReplayed(report), None, ALL_E6).await
}

/// Uploads those of the requested artifacts that this member has, in the background so that no
/// other task waits for a slow link.
pub(super) fn publish(job: &Job, task: &PublishArtifacts) {
    let (env, artifacts, task) = (Arc::clone(&job.env), job.artifacts.clone(), task.clone());
    // Skip an optional upload if the previous one is still running, to leave the link to the
    // deltas.
    if task.durable.is_empty() && env.trainings.upload_lock.try_lock().is_err() {
        return;
    }
    tokio::spawn(tokio::time::timeout(PUBLISH_TIMEOUT, async move {
        if task.standby {
            tokio::time::sleep(STANDBY).await;
        }
        let _upload_guard = env.trainings.upload_lock.lock().await;
        for hash in task.durable.iter().chain(&task.transient) {
            let Some(bytes) = env.trainings.read(task.job, *hash).await else { continue };
            let result = if task.durable.contains(hash) {
                artifacts.deliver(hash, bytes).await
            } else {
                artifacts.put_transient(hash, bytes).await
            };
            if let Err(error) = result {
                tracing::warn!(%error, "failed to upload a checkpoint for other members");
            }
        }
    }));
}

async fn reduced(trainer: &ModelHandle<'_>, task: &Reduce) -> Result<Reduced, Failure> {
    let created = match task.before {
        None => trainer.initial_checkpoint(),
        Some(before) => {
            let before = recovery::checkpoint(trainer, task.round - 1, &before).await?;
            recovery::next(trainer, before, task.round - 1, &task.deltas).await?
        }
    };
    let (weights, momentum) = trainer.store_checkpoint(&created).await?;
    let read = trainer.compute(move |course, model, pacer| {
        checkpoint::evaluate(course, model, created.weights.as_slice(), created.diverged_at, pacer)
            .ok()
    });
    let (reading, excerpt) = read.await?;
    trainer.files().check().await?;
    Ok(Reduced { weights, momentum, reading, excerpt })
}

/// Whether any of the six proof-of-training conditions fails. They also fail if the members did not
/// store their checkpoint readings.
async fn condition_fails(trainer: &ModelHandle<'_>) -> Result<bool, Failure> {
    let mut checkpoints = Vec::new();
    for round in trainer.chain().await? {
        let Some(Ok(reading)) = round.reading.map(CheckpointReading::try_from) else {
            return Ok(true);
        };
        let Ok(bytes) = trainer.job.fetch(&reading.excerpt, EXCERPT_BYTES_MAX).await else {
            return Ok(true);
        };
        let Ok(excerpt) = Excerpt::parse(&trainer.course(), &bytes) else { return Ok(true) };
        checkpoints.push((reading, excerpt));
    }
    trainer
        .compute(move |course, _, _| {
            Some(conditions(course, &checkpoints).iter().any(|one| one.failed()))
        })
        .await
}
