//! A segment is one virtual worker's inner optimisation for one round, and is the unit that is
//! leased, paid and replayed. It depends only on the round's checkpoint, since AdamW restarts in
//! every round.

use super::{delta, merkle, run::TrainingRun};
use crate::transformer::Transformer;
use matrixai_kernels::{Stopped, Throttle};
use matrixai_protocol::{
    Hash,
    reading::{mark, stride},
    sha256,
    training::{merkle_root, trace_leaf},
};
use matrixai_training::segment::Segment;

/// Trains a virtual worker for one round, both counted from 0, starting from the checkpoint's
/// weights `start`. The segment's trace has one leaf per trace point, and one for a divergence.
///
/// # Errors
/// Returns `Stopped` if the throttle cancels the computation.
pub fn run(
    training_run: &TrainingRun<'_>,
    model: &mut Transformer,
    start: &[f32],
    (round, virtual_worker): (u32, u32),
    throttle: &mut dyn Throttle,
) -> Result<Segment, Stopped> {
    let steps = training_run.spec.steps_per_round;
    let (mut trace, mut diverged_at) = (Vec::new(), None);
    model.restart(start);
    let mut sampler = training_run.sampler();
    for done in 0..steps {
        let batch = sampler
            .try_batch(u64::from(round) * u64::from(steps) + u64::from(done), virtual_worker)?;
        if !model.step(&batch, training_run.rate(round, done), throttle)?.finite {
            trace.push(trace_leaf(done.into(), &[0; 32], &[0; 32]));
            diverged_at = Some(done);
            break;
        }
        if (done + 1).is_multiple_of(stride(steps)) || done + 1 == steps {
            trace.push(state_leaf(model, done + 1, throttle)?);
        }
    }
    let delta = diverged_at.map_or_else(
        || delta::between(training_run.language, start, model.trained()),
        delta::diverged,
    );
    let marks = trace.iter().map(mark).collect();
    Ok(Segment { delta_hash: sha256(&[&delta]), delta, trace_root: merkle_root(&trace), marks })
}

fn state_leaf(
    model: &Transformer,
    steps: u32,
    throttle: &mut dyn Throttle,
) -> Result<Hash, Stopped> {
    let [first, second] = model.moments();
    let moments = sha256(&[&merkle::root(first, throttle)?, &merkle::root(second, throttle)?]);
    Ok(trace_leaf(steps.into(), &merkle::root(model.trained(), throttle)?, &moments))
}
