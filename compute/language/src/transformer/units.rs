//! The passes of one sequence in parts that are small enough for a referee (protocol.md §2.7). Each
//! part needs only a few tensors, and together they give the bits of a whole pass.
//!
//! The output head is divided into *tiles* of consecutive rows. A tile that is not the last must
//! have a multiple of [`BLOCK`] rows, so that it ends where a block of a sum does.

pub mod optimiser;

pub use super::{
    rounding::combined_digest,
    sampler::draw_token,
    store::widened,
    witness::{Witness, canonical, row_bits},
};

use super::{
    attention::Attention,
    cpu::{CpuLayers, CpuScratch},
    extended::{Channels, ExtendedLayers},
    initialisation::initialise_from,
    layers::{Columns, Layers, Normalised},
    micro_batch::MicroBatch,
    pass::{Activations, Pass},
    store::ParameterStore,
};
use matrixai_kernels::{
    Stopped,
    exact::{BLOCK, Floats, Matrix, MatrixMut, PoolScope},
};
use matrixai_model::{
    plan::{Initialiser, Linear, Plan, TensorId},
    weights::StoredTensor,
};
use matrixai_protocol::{Hash, philox::Draw};
use std::{collections::BTreeMap, ops::Range};

/// The number of rows in a *band*. Bands start where the blocks of sums over a sequence do, so any
/// operation except attention can be applied to one band after another.
pub const BAND_ROWS: usize = BLOCK;

/// Some of a model's tensors, and the gradients that the trainable ones have accumulated.
#[derive(Debug)]
pub struct PartialModel<'a> {
    plan: &'a Plan,
    store: ParameterStore,
    /// The gradients of the trainable tensors, in the order in which these were given.
    pub gradients: Vec<f32>,
    attention: Attention,
    scratch: CpuScratch,
}

impl<'a> PartialModel<'a> {
    /// Holds these tensors. `gradients` must have one entry for each value in `trained`.
    #[must_use]
    pub fn new(
        plan: &'a Plan,
        frozen: Vec<(TensorId, StoredTensor)>,
        trained: &[(TensorId, StoredTensor)],
        gradients: Vec<f32>,
    ) -> Self {
        let store = ParameterStore::of_tensors(plan, frozen, trained);
        Self {
            plan,
            store,
            gradients,
            attention: Attention::new(plan),
            scratch: Default::default(),
        }
    }

    /// Runs a sublayer on `x`, which holds the residual stream and the sublayer's channel or nothing. Returns
    /// those two after the sublayer, and the sublayer's part of a [`Witness`]. With `g`, their gradients after
    /// the sublayer, it returns the gradients of `x` instead. `branches` is as in [`crate::tree::positions`].
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation, as do all other methods.
    pub fn sublayer<'s>(
        &'s mut self,
        scope: PoolScope<'s>,
        (index, branches): (usize, &[usize]),
        (x, g): ([&[f32]; 2], Option<[&[f32]; 2]>),
    ) -> Result<([Vec<f32>; 2], Vec<u64>), Stopped> {
        let micro_batch = MicroBatch::branched(&vec![0; x[0].len() / self.plan.width()], branches);
        let (plan, buffers) = (self.plan, &mut Activations::default());
        let channel = plan.sublayers[index].channel();
        let only = |values: &[f32]| {
            (0..plan.channels.len())
                .map(|of| Floats::from(if Some(of) == channel { values } else { &[] }))
                .collect()
        };
        buffers.channels =
            Channels { values: only(x[1]), gradients: only(g.map_or(&[], |g| g[1])) };
        let mut pass = Pass { plan, layers: self.layers(scope), buffers };
        pass.set_residual(x[0]);
        let witness = pass.sublayer_forward(&micro_batch, index, true)?;
        if let Some([g, _]) = g {
            pass.set_residual(g);
            pass.sublayer_backward(&micro_batch, index)?;
        }
        let Channels { values, gradients } = &pass.buffers.channels;
        let carried =
            channel.map(|channel| if g.is_some() { gradients } else { values }[channel].to_vec());
        Ok(([pass.residual()?, carried.unwrap_or_default()], witness))
    }

    /// Returns each layer's embeddings of the tokens whose own embeddings are `x`. The model's per-layer table
    /// must have one row for each of those tokens.
    pub fn embed_per_layer<'s>(
        &'s mut self,
        scope: PoolScope<'s>,
        x: &[f32],
    ) -> Result<Vec<Vec<f32>>, Stopped> {
        let (plan, ids) = (self.plan, Vec::from_iter(0..(x.len() / self.plan.width()) as u32));
        let mut channels =
            Channels { values: Channels::zeros(&plan.channels, ids.len()), gradients: Vec::new() };
        self.layers(scope).embed_per_layer(&ids, &x.into(), &mut channels)?;
        let first = plan.per_layer.map_or(plan.channels.len(), |of| of.first_channel);
        Ok(channels.values[first..].iter().map(|channel| channel.to_vec()).collect())
    }

    /// Applies the final norm to a band, and returns the rows that have targets.
    pub fn final_norm<'s>(
        &'s mut self,
        scope: PoolScope<'s>,
        x: &[f32],
        targets: &[(usize, u32)],
    ) -> Result<Vec<f32>, Stopped> {
        let (norm, mut layers) = (self.plan.norm, self.layers(scope));
        let (mut y, mut rows) = Default::default();
        layers.norm(&norm, &x.into(), &mut y, &mut Normalised::default())?;
        layers.gather(targets, &y, &mut rows);
        Ok(rows.to_vec())
    }

    /// Returns the gradient of a band before the final norm, from that of the rows with targets.
    pub fn final_norm_backward<'s>(
        &'s mut self,
        scope: PoolScope<'s>,
        (x, g): (&[f32], &[f32]),
        targets: &[(usize, u32)],
    ) -> Result<Vec<f32>, Stopped> {
        let (norm, rows) = (self.plan.norm, x.len() / self.plan.width());
        let (mut layers, mut saved) = (self.layers(scope), Normalised::default());
        let [mut side, mut dx] = [x.len(); 2].map(Floats::zeros);
        layers.norm(&norm, &x.into(), &mut Floats::default(), &mut saved)?;
        layers.scatter(targets, &g.into(), &mut side);
        layers.norm_backward(&norm, &saved, &mut side, &[rows], &mut dx)?;
        Ok(dx.to_vec())
    }

    /// Returns the logits of normalised rows for the tile of the head that this model holds, which
    /// has `outputs` rows.
    pub fn logits<'s>(
        &'s mut self,
        scope: PoolScope<'s>,
        x: &[f32],
        outputs: usize,
    ) -> Result<Vec<f32>, Stopped> {
        let tile = Linear { outputs, ..self.plan.head };
        let mut logits = Floats::zeros(x.len() / tile.inputs * outputs);
        let y = (&mut logits, Columns::all(outputs));
        let (cap, mut layers) = (self.plan.logit_cap(), self.layers(scope));
        layers.project(&[tile], &x.into(), y)?;
        cap.map_or(Ok(()), |cap| layers.cap_logits(cap, (&mut logits, Columns::all(outputs))))?;
        Ok(logits.to_vec())
    }

    /// Adds a tile's part of the gradient of the normalised rows `x` to `dx`, given the gradient `g`
    /// of the tile's logits.
    pub fn logits_backward<'s>(
        &'s mut self,
        scope: PoolScope<'s>,
        (x, g): (&[f32], &[f32]),
        dx: &mut [f32],
    ) -> Result<(), Stopped> {
        let x = Matrix::new(x, self.plan.width());
        let tile = Linear { outputs: g.len() / x.rows(), ..self.plan.head };
        let (g, mut layers) = (Matrix::new(g, tile.outputs), self.layers(scope));
        layers.add_gradient(tile.weight, [g, x], &[x.rows()])?;
        layers.through_weights(&tile, g, (MatrixMut::new(dx, tile.inputs), true))
    }

    /// Returns the loss of each target. `logits` has rows of `pitch` values, which must be a
    /// multiple of 16, and is replaced by the gradient of the losses times any `shares`.
    pub fn cross_entropy<'s>(
        &'s mut self,
        scope: PoolScope<'s>,
        (logits, pitch): (&mut Floats, usize),
        targets: &[(usize, u32)],
        shares: Option<&[f32]>,
    ) -> Result<Vec<f32>, Stopped> {
        let columns = Columns { pitch, range: 0..self.plan.head.outputs };
        let mut losses = vec![0.0; targets.len()];
        let mut layers = self.layers(scope);
        layers.cross_entropy(targets, (logits, columns), shares, &mut losses).map(|()| losses)
    }

    /// Merges a linear layer's adapter into the layer's weights.
    pub fn merge(
        &self,
        mut scope: PoolScope<'_>,
        linear: &Linear,
        weights: &mut [f32],
    ) -> Result<(), Stopped> {
        self.store.merge(linear, weights, &mut scope)
    }

    fn layers<'s>(&'s mut self, scope: PoolScope<'s>) -> CpuLayers<'s> {
        let Self { plan, store, gradients, attention, scratch } = self;
        let (kv_cache, embedded) = (None, BTreeMap::new());
        CpuLayers { plan, scope, store, gradients, scratch, attention, kv_cache, embedded }
    }
}

/// Returns a range of the initial values of the trainable tensor at position `stream` of the layout.
#[must_use]
pub fn initial_values(
    initialiser: Initialiser,
    (seed, stream): (&Hash, usize),
    range: Range<usize>,
) -> Vec<f32> {
    let (mut rng, mut values) = (Draw::new(seed, stream as u32), vec![0.0; range.len()]);
    // Each value takes one word of the stream.
    for _ in 0..range.start {
        rng.next_u32();
    }
    initialise_from(initialiser, rng, &mut values);
    values
}
