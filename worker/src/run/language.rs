//! Tasks of language models (protocol.md §2.8): a segment, a checkpoint, a replay. Each has all the cores that this worker may use.
//!
//! What a machine makes stays on its own disk until the verdict (`stock.rs`), and only deltas travel. What it lacks it fetches, or makes
//! again (`recovery.rs`).

mod learner;
mod recovery;
mod stock;

pub(crate) use stock::TrainingStock;
pub(super) use stock::ledger_job;

use super::{ALL_E6, Failure, Job, replay::UNMADE, train};
use crate::agent::{Reduce, Replay, Show, Train};
use learner::Learner;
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

/// How long a member leaves it to a segment's prover to show what the verifier needs.
const STANDBY: Duration = Duration::from_secs(10);
/// After this nobody waits for what is shown.
const SHOWING_MAX: Duration = Duration::from_secs(3_600);

/// A checkpoint as it is reported.
struct Reduced {
    weights: Hash,
    momentum: Hash,
    reading: CheckpointReading,
    excerpt: Vec<u8>,
}

pub(super) async fn train(job: &Job, task: &Train) -> Result<(), Failure> {
    let learner = Learner::of(job, &task.context).await?;
    let start = Arc::new(recovery::weights(&learner, task.round, &task.weights).await?);
    let reported = AtomicU32::new(0);
    for &virtual_worker in &task.virtual_workers {
        let mut segment = learner.segment(Arc::clone(&start), task.round, virtual_worker).await?;
        let delta: Arc<[u8]> = std::mem::take(&mut segment.delta).into();
        learner.keep(Arc::clone(&delta)).await?;
        job.artifacts.pass(&segment.delta_hash, delta).await.map_err(Failure::internal)?;
        train::report(job, task, virtual_worker, segment, learner.take_cpu_us(), &reported).await?;
    }
    Ok(())
}

pub(super) async fn reduce(job: &Job, task: &Reduce) -> Result<(), Failure> {
    let learner = Learner::of(job, &task.context).await?;
    let Reduced { weights, momentum, reading, excerpt } = reduced(&learner, task).await?;
    if let Some(before) = task.before.filter(|_| reading.diverged_at.is_some()) {
        recovery::confirm_divergence(&learner, task.round - 1, &before, &task.deltas).await?;
    }
    job.store(&reading.excerpt, excerpt).await?;
    let report = v1::RoundReduced {
        job: task.context.job.to_vec(),
        round: task.round,
        weights: weights.to_vec(),
        momentum: momentum.to_vec(),
        cpu_us: learner.take_cpu_us(),
        reading: Some(reading.into()),
        ..Default::default()
    };
    job.report(0, Kind::RoundReduced(report), None, ALL_E6).await
}

/// Before a verifier reports, a quorum holds what the buyer needs to check the same, and from the last segment's the result: nobody is paid
/// for a model that was not delivered.
pub(super) async fn replay(job: &Job, task: &Replay) -> Result<(), Failure> {
    let learner = Learner::of(job, &task.context).await?;
    let start = Arc::new(recovery::weights(&learner, task.round, &task.weights).await?);
    let segment = learner.segment(Arc::clone(&start), task.round, task.virtual_worker).await?;
    let mut remade = Vec::new();
    for reduce in &task.remake {
        remade.push(match reduced(&learner, reduce).await {
            Ok(made) => sha256(&[&made.weights, &made.reading.bound_to(&made.momentum)]).to_vec(),
            Err(Failure::BadData(_) | Failure::FalseDelta(..)) => UNMADE.to_vec(),
            Err(failure) => return Err(failure),
        });
    }
    let artifacts = &job.artifacts;
    if task.round > 0 {
        artifacts.deliver(&task.weights, start.to_bytes().into()).await.map_err(Failure::internal)?;
    }
    let is_last = task.segment + 1 == task.context.spec.segments();
    if is_last {
        let last = recovery::weights(&learner, task.context.spec.rounds, &task.last).await?;
        artifacts.deliver(&task.last, last.to_bytes().into()).await.map_err(Failure::internal)?;
    }
    let report = v1::SegmentReplayed {
        job: task.context.job.to_vec(),
        segment: task.segment,
        attempt: task.attempt,
        trace_root: segment.trace_root.to_vec(),
        delta: segment.delta_hash.to_vec(),
        marks: segment.marks,
        remade,
        condition_failed: is_last && condition_fails(&learner).await?,
        cpu_us: learner.take_cpu_us(),
        ..Default::default()
    };
    job.report(0, Kind::SegmentReplayed(report), None, ALL_E6).await
}

/// Stores what this member has of these artifacts, in the background: no other task waits for a slow link.
pub(super) fn show(job: &Job, task: &Show) {
    let (env, artifacts, task) = (Arc::clone(&job.env), job.artifacts.clone(), task.clone());
    // A link that has not carried the last round's checkpoint yet is left to the deltas.
    if task.kept.is_empty() && env.trainings.link.try_lock().is_err() {
        return;
    }
    tokio::spawn(tokio::time::timeout(SHOWING_MAX, async move {
        if task.standby {
            tokio::time::sleep(STANDBY).await;
        }
        let _link = env.trainings.link.lock().await;
        for hash in task.kept.iter().chain(&task.passing) {
            let Some(bytes) = env.trainings.read(task.job, *hash).await else { continue };
            let shown = if task.kept.contains(hash) {
                artifacts.deliver(hash, bytes).await
            } else {
                artifacts.pass(hash, bytes).await
            };
            if let Err(error) = shown {
                tracing::warn!(%error, "a checkpoint could not be shown");
            }
        }
    }));
}

async fn reduced(learner: &Learner<'_>, task: &Reduce) -> Result<Reduced, Failure> {
    let made = match task.before {
        None => learner.first(),
        Some(before) => {
            let before = recovery::checkpoint(learner, task.round - 1, &before).await?;
            recovery::next(learner, before, task.round - 1, &task.deltas).await?
        }
    };
    let (weights, momentum) = learner.keep_checkpoint(&made).await?;
    let read = learner.compute(move |course, model, pacer| {
        checkpoint::read(course, model, made.weights.as_slice(), made.diverged_at, pacer).ok()
    });
    let (reading, excerpt) = read.await?;
    Ok(Reduced { weights, momentum, reading, excerpt })
}

/// Whether one of the six conditions fails. So they do where the members have not stored what they read.
async fn condition_fails(learner: &Learner<'_>) -> Result<bool, Failure> {
    let mut checkpoints = Vec::new();
    for round in learner.chain().await? {
        let Some(Ok(reading)) = round.reading.map(CheckpointReading::try_from) else { return Ok(true) };
        let Ok(bytes) = learner.job.fetch(&reading.excerpt, EXCERPT_BYTES_MAX).await else { return Ok(true) };
        let Ok(excerpt) = Excerpt::parse(&learner.course(), &bytes) else { return Ok(true) };
        checkpoints.push((reading, excerpt));
    }
    learner.compute(move |course, _, _| Some(conditions(course, &checkpoints).iter().any(|one| one.failed()))).await
}
