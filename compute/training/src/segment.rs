//! A segment is one virtual worker's round, and is the unit that is leased, paid and replayed.
//!
//! It starts from the round's checkpoint with the inner optimiser's momentum at zero, takes a fixed
//! number of SGD steps over its own shard in an order shuffled for this round, and yields a delta.
//! It also records a trace of state hashes, whose Merkle root the prover seals. A verifier that
//! posts the same root has gone through the same states.

use std::ops::Range;

use matrixai_protocol::Hash;
use matrixai_protocol::spec::TrainingSpec;
use matrixai_protocol::training::{merkle_root, trace_leaf};

use crate::Context;
use crate::dataset::{Dataset, Labels};
use crate::math::millionths;
use crate::model::{Net, PassBuffers};
use crate::throttle::{Meter, Stopped, ThrottleFn};
use crate::weights::Weights;

/// The number of steps between two leaves of the trace. Hashing the weights and momentum (8 bytes
/// per parameter) at every step would cost as much as the step itself on a CPU without SHA
/// instructions. A dispute recomputes at most this many steps.
pub const TRACE_STRIDE: u32 = 16;

/// The cost per parameter of an update and of hashing, in matrix product operations, as reported to
/// the throttle.
const OPS_OF_UPDATE: u64 = 20;
const OPS_OF_HASHES: u64 = 200;

/// The result of a training segment, which is one virtual worker's steps in one round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// The delta theta - theta_v, encoded as [`Weights`]. This is the artifact to upload.
    pub delta: Vec<u8>,
    /// The SHA-256 of `delta`.
    pub delta_hash: Hash,
    /// The Merkle root of the trace, which has a leaf at the start, after every [`TRACE_STRIDE`]
    /// steps, and after the last step.
    pub trace_root: Hash,
    /// The public marks of the trace's leaves. An MLP segment has none.
    pub marks: Vec<u64>,
}

/// Trains virtual worker `v` for round `round` (both counted from 0), starting at checkpoint
/// `theta`. A run that diverges still yields the same delta on every machine, and `reduce` then
/// reports it.
///
/// # Errors
/// Returns `Stopped` if the throttle cancels the computation.
///
/// # Panics
/// Panics if `theta` does not have the spec's length or `v` is not one of the spec's virtual
/// workers.
pub fn run_segment(
    ctx: &Context,
    data: &Dataset,
    theta: &Weights,
    round: u32,
    v: u32,
    throttle: &mut ThrottleFn<'_>,
) -> Result<Segment, Stopped> {
    let spec = &ctx.spec;
    let mut meter = Meter::new(throttle);
    let mut order = RowOrder::new(ctx, data, round, v);
    let mut sgd = Sgd::new(spec, theta);
    let (mut features, mut labels) = (Vec::new(), data.train.labels().empty_like());
    let mut trace = vec![sgd.trace_leaf(0, &mut meter)?];
    for step in 1..=spec.steps_per_round {
        sgd.next_step(&mut order, data, (&mut features, &mut labels), &mut meter)?;
        if step.is_multiple_of(TRACE_STRIDE) || step == spec.steps_per_round {
            trace.push(sgd.trace_leaf(step, &mut meter)?);
        }
    }
    let moved = sgd.net.to_weights();
    let delta = theta.as_slice().iter().zip(moved.as_slice()).map(|(from, to)| from - to).collect();
    let delta = Weights::new(delta).to_bytes();
    let delta_hash = matrixai_protocol::sha256(&[&delta]);
    Ok(Segment { delta, delta_hash, trace_root: merkle_root(&trace), marks: Vec::new() })
}

/// Takes some steps of a segment, counted from 0, and returns the weights and the momentum after
/// them. `state` holds both before the first of these steps.
///
/// # Errors
/// Returns `Stopped` if the throttle cancels the computation.
///
/// # Panics
/// Panics in the same cases as [`run_segment`].
pub fn run_steps(
    (ctx, data): (&Context, &Dataset),
    [weights, momentum]: [&Weights; 2],
    (round, v): (u32, u32),
    steps: Range<u32>,
    throttle: &mut ThrottleFn<'_>,
) -> Result<[Weights; 2], Stopped> {
    let (mut meter, mut order) = (Meter::new(throttle), RowOrder::new(ctx, data, round, v));
    for _ in 0..u64::from(steps.start) * u64::from(ctx.spec.batch) {
        order.next();
    }
    let mut sgd = Sgd::new(&ctx.spec, weights);
    sgd.momentum = Net::from_weights(&ctx.spec, momentum);
    let (mut features, mut labels) = (Vec::new(), data.train.labels().empty_like());
    for _ in steps {
        sgd.next_step(&mut order, data, (&mut features, &mut labels), &mut meter)?;
    }
    Ok([sgd.net.to_weights(), sgd.momentum.to_weights()])
}

/// Returns a virtual worker's shard: the entries of the job's row permutation at indices i with i
/// mod V = v. If there are too few rows to shard, it returns all rows, and virtual workers differ
/// only in their row order.
fn shard(ctx: &Context, data: &Dataset, v: u32) -> Vec<u32> {
    let mut permutation: Vec<u32> = (0..data.train.len() as u32).collect();
    if data.shared {
        return permutation;
    }
    ctx.shard_rng().shuffle(&mut permutation);
    permutation.into_iter().skip(v as usize).step_by(ctx.spec.virtual_workers as usize).collect()
}

/// An endless sequence of a shard's rows, reshuffled after each epoch. A batch may straddle two
/// epochs.
struct RowOrder {
    rows: Vec<u32>,
    rng: matrixai_protocol::philox::Draw,
    taken: usize,
}

impl RowOrder {
    fn new(ctx: &Context, data: &Dataset, round: u32, v: u32) -> Self {
        assert!(v < ctx.spec.virtual_workers, "a virtual worker of the spec");
        let rows = shard(ctx, data, v);
        let taken = rows.len();
        Self { rows, rng: ctx.order_rng(v, round), taken }
    }

    fn next(&mut self) -> usize {
        if self.taken == self.rows.len() {
            self.rng.shuffle(&mut self.rows);
            self.taken = 0;
        }
        self.taken += 1;
        self.rows[self.taken - 1] as usize
    }
}

/// The inner optimiser, SGD with momentum. It clips the gradient's norm, adds weight decay, and
/// computes m = μm + g and w = w - ηm, each as a single DT32 operation per element in this order.
struct Sgd {
    net: Net,
    momentum: Net,
    gradients: Net,
    buffers: PassBuffers,
    sums: Vec<f32>,
    parameters: u64,
    batch: u32,
    rate: f32,
    mu: f32,
    decay: f32,
    clip: f32,
}

impl Sgd {
    fn new(spec: &TrainingSpec, theta: &Weights) -> Self {
        let perceptron = spec.perceptron();
        Self {
            net: Net::from_weights(spec, theta),
            momentum: Net::zeros(spec),
            gradients: Net::zeros(spec),
            buffers: PassBuffers::default(),
            sums: Vec::new(),
            parameters: spec.parameters(),
            batch: spec.batch,
            rate: millionths(perceptron.learning_rate_e6),
            mu: millionths(perceptron.momentum_e6),
            decay: millionths(perceptron.weight_decay_e6),
            clip: millionths(perceptron.clip_norm_e6),
        }
    }

    /// Takes a step with the next rows, which are copied into the given buffers.
    fn next_step(
        &mut self,
        order: &mut RowOrder,
        data: &Dataset,
        (features, labels): (&mut Vec<f32>, &mut Labels),
        meter: &mut Meter<'_>,
    ) -> Result<(), Stopped> {
        features.clear();
        labels.clear();
        for _ in 0..self.batch {
            let row = order.next();
            features.extend_from_slice(data.train.row(row));
            labels.push_from(data.train.labels(), row);
        }
        self.step(features, labels, meter)
    }

    fn step(
        &mut self,
        features: &[f32],
        labels: &Labels,
        meter: &mut Meter<'_>,
    ) -> Result<(), Stopped> {
        self.net.forward(features, &mut self.buffers, meter)?;
        self.net.backward(features, labels, &mut self.buffers, &mut self.gradients, meter)?;
        let scale = self.clip_scale();
        let (rate, mu, decay) = (self.rate, self.mu, self.decay);
        self.net.update_with(
            &mut self.momentum,
            &self.gradients,
            |weights, momentum, gradients| {
                for ((w, m), &g) in weights.iter_mut().zip(momentum).zip(gradients) {
                    // A factor of 1 and a term of 0 change no value, so disabled clipping and
                    // weight decay need no branch.
                    let g = g * scale + decay * *w;
                    *m = mu * *m + g;
                    *w -= rate * *m;
                }
            },
        );
        meter.record_ops(OPS_OF_UPDATE * self.parameters)
    }

    /// Returns the factor that scales the gradient down to the clipping norm, or 1 if it is within
    /// the norm or clipping is disabled.
    fn clip_scale(&mut self) -> f32 {
        if self.clip == 0.0 {
            return 1.0;
        }
        let norm = self.gradients.square_sum(&mut self.sums).sqrt();
        if norm > self.clip { self.clip / norm } else { 1.0 }
    }

    fn trace_leaf(&self, step: u32, meter: &mut Meter<'_>) -> Result<Hash, Stopped> {
        let leaf = trace_leaf(
            u64::from(step),
            &self.net.to_weights().hash(),
            &self.momentum.to_weights().hash(),
        );
        meter.record_ops(OPS_OF_HASHES * self.parameters)?;
        Ok(leaf)
    }
}
