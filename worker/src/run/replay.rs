//! A verifier's replay: recomputes one segment from its inputs, given by hash, and evaluates the
//! first and last models on the validation set. The prover's claim is not an input, so it cannot be
//! copied. Models that only one machine computed are recomputed too.

use super::{
    failure::Failure,
    job::{ALL_E6, Job},
    reduce,
    train::check_pace,
};
use crate::agent::Replay;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::Hash;
use matrixai_training::{model::correct, segment::run_segment, weights::Weights};
use std::sync::Arc;

/// The fingerprint reported for a model that cannot be recomputed. It matches no real model.
pub(super) const UNREPRODUCIBLE: Hash = [0; 32];

pub(super) async fn run(job: &Job, replay: &Replay) -> Result<(), Failure> {
    let data = job.dataset(&replay.context).await?;
    let theta = job.fetch_weights(&replay.context, &replay.weights).await?;
    let (context, rows, round, v) =
        (Arc::clone(&replay.context), Arc::clone(&data), replay.round, replay.virtual_worker);
    let (segment, segment_us) = job
        .compute(move |pacer| {
            run_segment(&context, &rows, &theta, round, v, &mut || check_pace(pacer)).ok()
        })
        .await?;
    let first = job.fetch_weights(&replay.context, &replay.first).await?;
    let last = job.fetch_weights(&replay.context, &replay.last).await?;
    let total = data.validation.len();
    let (context, rows) = (Arc::clone(&replay.context), data);
    let ((first_correct, last_correct), evaluation_us) = job
        .compute(move |pacer| {
            let mut count = |model: &Weights| {
                correct(&context.spec, model, &rows.validation, &mut || check_pace(pacer)).ok()
            };
            Some((count(&first)?, count(&last)?))
        })
        .await?;
    let (mut remade, mut remaking_us, mut false_delta) = (Vec::new(), 0, None);
    for reduce in &replay.remake {
        let (fingerprint, cpu_us) = match reduce::remake(job, reduce).await {
            Err(Failure::FalseDelta(virtual_worker, delta)) => {
                false_delta = Some(v1::FalseDelta { virtual_worker, delta: delta.into() });
                (UNREPRODUCIBLE, 0)
            }
            // A verifier that only lacks an input fails instead, because it could not play a dispute.
            Err(failure @ Failure::BadData(_)) => {
                tracing::warn!(?failure, "failed to recompute a model");
                (UNREPRODUCIBLE, 0)
            }
            created => created?,
        };
        remade.push(fingerprint.to_vec());
        remaking_us += cpu_us;
    }
    let replayed = v1::SegmentReplayed {
        job: replay.context.job.to_vec(),
        segment: replay.segment,
        attempt: replay.attempt,
        trace_root: segment.trace_root.to_vec(),
        delta: segment.delta_hash.to_vec(),
        first_correct,
        last_correct,
        validation_total: u32::try_from(total).unwrap_or(u32::MAX),
        cpu_us: segment_us.saturating_add(evaluation_us).saturating_add(remaking_us),
        remade,
        false_delta,
        ..Default::default()
    };
    job.report(0, Kind::SegmentReplayed(replayed), None, ALL_E6).await
}
