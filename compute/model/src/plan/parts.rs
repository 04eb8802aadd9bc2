//! Tensors, and the linear layers, adapters and norms that consist of them.

use matrixai_protocol::language::{DeltaNet, E12};
use std::ops::Range;

/// The way in which a tensor is initialised before the first training step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Initialiser {
    /// The tensor's initial values are loaded from a weight file.
    Loaded,
    /// The values are sampled from ½N(+2s, s²) + ½N(−2s, s²), where s is `deviation`.
    Mixture {
        deviation: f32,
    },
    /// The tensor's initial values are sampled uniformly within ± `bound`.
    Uniform {
        bound: f32,
    },
    Constant(f32),
}

/// A tensor's name, shape, initialisation and range among the trainable parameters.
#[derive(Debug, Clone, PartialEq)]
pub struct TensorInfo {
    pub name: String,
    pub shape: Vec<usize>,
    pub range: Range<usize>,
    pub initialiser: Initialiser,
}

/// An index into [`Plan::tensors`].
pub type TensorId = usize;

/// A linear layer, `y = x · W + b`.
#[derive(Debug, Clone, Copy)]
pub struct Linear {
    pub weight: TensorId,
    pub bias: Option<TensorId>,
    pub adapter: Option<Adapter>,
    pub inputs: usize,
    pub outputs: usize,
    /// Whether W is stored as inputs × outputs, as in GPT-2's blocks.
    pub is_input_major: bool,
}

/// A LoRA adapter. A is rank × inputs and B is outputs × rank, regardless of how W is stored.
#[derive(Debug, Clone, Copy)]
pub struct Adapter {
    pub a: TensorId,
    pub b: TensorId,
    pub rank: usize,
    /// The LoRA adapter's scale, α / rank.
    pub scale: f32,
    /// The base model's order of heads, if it differs from the adapter's.
    pub order: Option<HeadOrder>,
}

/// A normalisation layer, which is LayerNorm if it has a bias and RMSNorm otherwise.
#[derive(Debug, Clone, Copy)]
pub struct Norm {
    pub weight: TensorId,
    pub bias: Option<TensorId>,
    pub epsilon: f32,
    /// Whether the norm multiplies by 1 + w, rounded to f32, instead of its weight w.
    pub has_offset: bool,
}

/// The order in which a GGUF file stores a Gated DeltaNet's value heads along one side of a matrix.
#[derive(Debug, Clone, Copy)]
pub struct HeadOrder {
    pub(super) net: DeltaNet,
    /// The index at which the heads begin, and the number of indices in each.
    pub(super) first: usize,
    pub(super) width: usize,
    /// The adapter's matrix that has this side, and the number of its values that each index spans.
    pub tensor: TensorId,
    pub(super) stride: usize,
}

/// Converts a hyperparameter from units of 10⁻¹² to a floating-point number.
pub fn fraction(e12: u64) -> f64 {
    e12 as f64 / E12 as f64
}

impl Initialiser {
    pub(super) fn with_mean_square(square: f32) -> Self {
        Self::Mixture { deviation: (square / 5.0).sqrt() }
    }
}

impl Linear {
    /// Describes a matrix of outputs × inputs without a bias or an adapter.
    pub(super) const fn plain(weight: TensorId, inputs: usize, outputs: usize) -> Self {
        Self { weight, bias: None, adapter: None, inputs, outputs, is_input_major: false }
    }
}

impl HeadOrder {
    /// Yields the range of each head in the adapter's matrix, in the base model's order and in the adapter's.
    fn blocks(self, values: usize) -> impl Iterator<Item = [Range<usize>; 2]> {
        let (heads, keys) = (self.net.value_heads as usize, self.net.key_heads as usize);
        let (first, length) = (self.first * self.stride, self.width * self.stride);
        (0..values).step_by(first + heads * length).flat_map(move |row| {
            let block =
                move |head: usize| row + first + head * length..row + first + (head + 1) * length;
            (0..heads)
                .map(move |head| [head, head % keys * (heads / keys) + head / keys].map(block))
        })
    }

    /// Returns the adapter's matrix in the order of the base model.
    #[must_use]
    pub fn to_stored(self, values: &[f32]) -> Vec<f32> {
        let mut stored = values.to_vec();
        self.blocks(values.len()).for_each(|[to, from]| stored[to].copy_from_slice(&values[from]));
        stored
    }

    /// Reverses [`HeadOrder::to_stored`].
    pub fn restore(self, stored: &[f32], values: &mut [f32]) {
        values.copy_from_slice(stored);
        self.blocks(stored.len()).for_each(|[from, to]| values[to].copy_from_slice(&stored[from]));
    }
}
