//! Recomputes a whole proof: the checkpoint chain from the log's record of each round, and the
//! training itself from only the spec and the data. The CLI uses it for audits, and tests compare
//! the cluster's results with it.

use matrixai_protocol::Hash;
use matrixai_protocol::spec::TrainingSpec;
use matrixai_protocol::training::{leaf, merkle_root, optstate_hash};
use thiserror::Error;

use crate::Context;
use crate::dataset::Dataset;
use crate::model::correct;
use crate::reduce::{ReduceError, Reducer, initial};
use crate::segment::run_segment;
use crate::throttle::{Stopped, ThrottleFn};
use crate::weights::Weights;

/// The hashes that one leaf of the chain commits to. Checkpoint 0 has no deltas. Later ones have
/// one per virtual worker, in order, with the key of the machine that computed it. In a
/// step-synchronous job, the deltas are the machines' commitments to the preceding segment, and the
/// momentum is AdamW's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub weights: Hash,
    pub momentum: Hash,
    pub deltas: Vec<Hash>,
    pub machine_keys: Vec<[u8; 32]>,
}

/// The leaves of a proof of training's checkpoint chain, and their committed Merkle root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    pub leaves: Vec<Hash>,
    pub root: Hash,
}

/// Computes the proof's hash chain over all model checkpoints, from round 0 to the last round.
#[must_use]
pub fn chain(spec: &TrainingSpec, checkpoints: &[Checkpoint]) -> Chain {
    let mut leaves: Vec<Hash> = Vec::with_capacity(checkpoints.len());
    for (round, checkpoint) in (0u32..).zip(checkpoints) {
        let prev = leaves.last().copied().unwrap_or([0; 32]);
        let opt = optstate_hash(&checkpoint.momentum, &checkpoint.deltas, &checkpoint.machine_keys);
        leaves.push(leaf(
            round.into(),
            spec.steps_before(round).into(),
            &checkpoint.weights,
            &opt,
            &prev,
        ));
    }
    let root = merkle_root(&leaves);
    Chain { leaves, root }
}

/// The reason why a training job could not be recomputed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecomputeError {
    #[error(transparent)]
    Stopped(#[from] Stopped),
    #[error("round {round}: {error}")]
    Diverged { round: u32, error: ReduceError },
}

/// The result of recomputing a training job.
#[derive(Clone, Debug, PartialEq)]
pub struct RecomputedTraining {
    pub checkpoints: Vec<Checkpoint>,
    pub chain: Chain,
    pub weights: Weights,
    /// The number of correct predictions on the validation rows with the initial weights.
    /// `correct_last` is the number with the final weights.
    pub correct_first: u32,
    pub correct_last: u32,
}

/// Recomputes a training job from start to end. `key_of(round, v)` returns the key of the machine
/// that computed a segment according to the log. The keys are bound into the leaves but do not
/// affect the weights.
///
/// # Errors
/// Fails if the throttle cancels the computation or a round diverges.
pub fn recompute(
    ctx: &Context,
    data: &Dataset,
    key_of: &dyn Fn(u32, u32) -> [u8; 32],
    throttle: &mut ThrottleFn<'_>,
) -> Result<RecomputedTraining, RecomputeError> {
    let spec = &ctx.spec;
    let (mut theta, mut momentum) = initial(ctx);
    let correct_first = correct(spec, &theta, &data.validation, throttle)?;
    let start = Checkpoint {
        weights: theta.hash(),
        momentum: momentum.hash(),
        deltas: vec![],
        machine_keys: vec![],
    };
    let mut checkpoints = vec![start];
    for round in 0..spec.rounds {
        let diverged = |error| RecomputeError::Diverged { round, error };
        let mut reducer = Reducer::new(spec);
        let (mut deltas, mut machine_keys) = (Vec::new(), Vec::new());
        for v in 0..spec.virtual_workers {
            let segment = run_segment(ctx, data, &theta, round, v, throttle)?;
            let delta =
                Weights::from_bytes(spec, &segment.delta).expect("a segment's delta fits its spec");
            reducer.add(&delta).map_err(diverged)?;
            deltas.push(segment.delta_hash);
            machine_keys.push(key_of(round, v));
        }
        (theta, momentum) = reducer.finish(&theta, &momentum).map_err(diverged)?;
        checkpoints.push(Checkpoint {
            weights: theta.hash(),
            momentum: momentum.hash(),
            deltas,
            machine_keys,
        });
    }
    let correct_last = correct(spec, &theta, &data.validation, throttle)?;
    let chain = chain(spec, &checkpoints);
    Ok(RecomputedTraining { checkpoints, chain, weights: theta, correct_first, correct_last })
}
