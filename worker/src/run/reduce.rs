//! Computes the model after a round, which every member does independently: it adds all deltas in
//! order of their virtual workers, or creates the initial weights for round 0. Both artifacts of
//! the new state are stored before the round is reported.

use super::{
    failure::Failure,
    job::{ALL_E6, Job, hash, weights_bytes},
    train::check_pace,
};
use crate::agent::Reduce;
use futures::{StreamExt as _, TryStreamExt as _};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{Hash, sha256};
use matrixai_training::{
    Context,
    dataset::Dataset,
    model::correct,
    reduce::{Reducer, initial},
    segment::run_segment,
    weights::Weights,
};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::mpsc;

/// The number of weight deltas that are downloaded concurrently, and queued to be summed.
const FETCHES_MAX: usize = 4;

/// The result of a reduction, which combines a training round's weight deltas into the next
/// checkpoint.
struct Reduction {
    weights: Vec<u8>,
    momentum: Vec<u8>,
    watch_correct: u32,
    watch_total: u32,
}

pub(super) async fn run(job: &Job, reduce: &Reduce) -> Result<(), Failure> {
    let (reduction, cpu_us) = reduce_model(job, reduce).await?;
    let ((weights, weights_bytes), (momentum, momentum_bytes)) =
        tokio::join!(hash(reduction.weights), hash(reduction.momentum));
    tokio::try_join!(job.store(&weights, weights_bytes), job.store(&momentum, momentum_bytes))?;
    let reduced = v1::RoundReduced {
        job: reduce.context.job.to_vec(),
        round: reduce.round,
        attempt: reduce.attempt,
        weights: weights.to_vec(),
        momentum: momentum.to_vec(),
        watch_correct: reduction.watch_correct,
        watch_total: reduction.watch_total,
        cpu_us,
        reading: None,
    };
    job.report(0, Kind::RoundReduced(reduced), None, ALL_E6).await
}

/// Recomputes a model that another machine computed without a cross-check. Returns its fingerprint
/// and the CPU time used.
pub(super) async fn remake(job: &Job, reduce: &Reduce) -> Result<(Hash, u64), Failure> {
    let (reduction, cpu_us) = reduce_model(job, reduce).await?;
    let ((weights, _), (momentum, _)) =
        tokio::join!(hash(reduction.weights), hash(reduction.momentum));
    Ok((sha256(&[&job.mask().apply(weights), &job.mask().apply(momentum)]), cpu_us))
}

async fn reduce_model(job: &Job, reduce: &Reduce) -> Result<(Reduction, u64), Failure> {
    let data = job.dataset(&reduce.context).await?;
    match reduce.before {
        None => first(job, reduce, data).await,
        Some(before) => {
            let weights = job.fetch_weights(&reduce.context, &before.weights).await?;
            let momentum = job.fetch_weights(&reduce.context, &before.momentum).await?;
            match step(job, reduce, Arc::clone(&data), weights.clone(), momentum.clone()).await {
                Err(Failure::LostInput(_) | Failure::BadData(_)) => {
                    recompute_unusable_deltas(job, reduce, &data, &weights).await?;
                    step(job, reduce, data, weights, momentum).await
                }
                stepped => stepped,
            }
        }
    }
}

/// Recomputes and stores each delta that is missing or cannot be added. A member could otherwise end
/// the job for everyone by reporting such a delta.
async fn recompute_unusable_deltas(
    job: &Job,
    reduce: &Reduce,
    data: &Arc<Dataset>,
    start: &Weights,
) -> Result<(), Failure> {
    for (virtual_worker, hash) in (0..).zip(&reduce.deltas) {
        match job.fetch_weights(&reduce.context, hash).await {
            Ok(delta) if Reducer::new(&reduce.context.spec).add(&delta).is_ok() => continue,
            Ok(_) | Err(Failure::LostInput(_) | Failure::BadData(_)) => {}
            Err(failure) => return Err(failure),
        }
        let (context, data, start, round) =
            (Arc::clone(&reduce.context), Arc::clone(data), start.clone(), reduce.round - 1);
        let computing = job.compute(move |pacer| {
            run_segment(&context, &data, &start, round, virtual_worker, &mut || check_pace(pacer))
                .ok()
        });
        let (segment, _) = computing.await?;
        if segment.delta_hash != *hash {
            return Err(Failure::FalseDelta(virtual_worker, *hash));
        }
        job.store(hash, segment.delta).await?;
    }
    Ok(())
}

async fn first(
    job: &Job,
    reduce: &Reduce,
    data: Arc<Dataset>,
) -> Result<(Reduction, u64), Failure> {
    let context = Arc::clone(&reduce.context);
    job.compute(move |pacer| {
        let (weights, momentum) = initial(&context);
        finish(&context, &data, &weights, &momentum, &mut || check_pace(pacer))
    })
    .await
}

/// Adds the deltas on the compute thread as they arrive, so that only a few are in memory.
async fn step(
    job: &Job,
    reduce: &Reduce,
    data: Arc<Dataset>,
    weights: Weights,
    momentum: Weights,
) -> Result<(Reduction, u64), Failure> {
    let (sender, mut deltas) = mpsc::channel::<Arc<[u8]>>(FETCHES_MAX);
    let context = Arc::clone(&reduce.context);
    let adding = job.compute(move |pacer| {
        let mut reducer = Reducer::new(&context.spec);
        while let Some(bytes) = deltas.blocking_recv() {
            let delta = match Weights::from_bytes(&context.spec, &bytes) {
                Ok(delta) => delta,
                Err(error) => return Some(Err(error.to_string())),
            };
            if let Err(error) = reducer.add(&delta) {
                return Some(Err(error.to_string()));
            }
            if !pacer.proceed() {
                return None;
            }
        }
        match reducer.finish(&weights, &momentum) {
            Ok((weights, momentum)) => {
                finish(&context, &data, &weights, &momentum, &mut || check_pace(pacer)).map(Ok)
            }
            Err(error) => Some(Err(error.to_string())),
        }
    });
    let (fed, added) = tokio::join!(feed(job, reduce, sender), adding);
    // Report a download error first, because it is the cause of any failure to add.
    fed?;
    let (reduction, cpu_us) = added?;
    Ok((reduction.map_err(Failure::BadData)?, cpu_us))
}

/// Downloads deltas a few at a time and forwards them in order.
async fn feed(job: &Job, reduce: &Reduce, sender: mpsc::Sender<Arc<[u8]>>) -> Result<(), Failure> {
    let limit = weights_bytes(&reduce.context);
    // Two virtual workers may have the same delta, so each distinct artifact is downloaded only
    // once.
    let mut first_of: BTreeMap<&Hash, usize> = BTreeMap::new();
    for (v, delta) in reduce.deltas.iter().enumerate() {
        first_of.entry(delta).or_insert(v);
    }
    let mut distinct: Vec<usize> = first_of.values().copied().collect();
    distinct.sort_unstable();
    let fetched = futures::stream::iter(distinct)
        .map(|v| async move { job.fetch(&reduce.deltas[v], limit).await.map(|bytes| (v, bytes)) })
        .buffered(FETCHES_MAX);
    let mut fetched = std::pin::pin!(fetched);
    for (v, delta) in reduce.deltas.iter().enumerate() {
        let bytes = if first_of[delta] == v {
            match fetched.try_next().await? {
                Some((_, bytes)) => bytes,
                None => {
                    return Err(Failure::Internal(
                        "a delta is missing from the list of deltas".to_owned(),
                    ));
                }
            }
        } else {
            job.fetch(delta, limit).await?
        };
        if sender.send(bytes).await.is_err() {
            // The thread that sums the weight deltas has stopped, and reports its own error.
            return Ok(());
        }
    }
    Ok(())
}

fn finish(
    context: &Context,
    data: &Dataset,
    weights: &Weights,
    momentum: &Weights,
    pace: &mut dyn FnMut() -> Result<(), matrixai_training::throttle::Stopped>,
) -> Option<Reduction> {
    let watch_correct = correct(&context.spec, weights, &data.monitor, pace).ok()?;
    Some(Reduction {
        weights: weights.to_bytes(),
        momentum: momentum.to_bytes(),
        watch_correct,
        watch_total: u32::try_from(data.monitor.len()).unwrap_or(u32::MAX),
    })
}
