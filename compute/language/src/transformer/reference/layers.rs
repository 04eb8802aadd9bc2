//! The reference forward and backward passes of linear layers, LoRA adapters, norms, activation
//! functions and the loss.

use super::{
    functions::{gelu, log, sigmoid},
    sums::{Matrix, add, add_column_products, add_product, dot, softmax, sum, weight_product},
};
use matrixai_protocol::language::Precision;

/// The values of each tensor, in the order of the weights file.
pub(crate) type Tensors = Vec<Vec<f32>>;

/// A linear layer, `y = x·W + b`. Llama's files store W as outputs × inputs, and GPT-2's as inputs
/// × outputs.
#[derive(Clone, Copy)]
pub(crate) struct Linear {
    pub(crate) weight: usize,
    pub(crate) bias: Option<usize>,
    pub(crate) outputs: usize,
    pub(crate) is_input_major: bool,
    pub(crate) adapter: Option<Adapter>,
    pub(crate) precision: Precision,
}

/// A LoRA adapter: `y = fma(scale, B·(A·x), x·W + b)`, where A is rank × inputs and B is outputs ×
/// rank.
#[derive(Clone, Copy)]
pub(crate) struct Adapter {
    pub(crate) a: usize,
    pub(crate) b: usize,
    pub(crate) rank: usize,
    /// The LoRA adapter's scale, α / rank, with the division done in f64.
    pub(crate) scale: f32,
}

impl Adapter {
    fn matrices<'a>(&self, weights: &'a Tensors) -> [Matrix<'a>; 2] {
        [
            Matrix::new(&weights[self.a], weights[self.a].len() / self.rank),
            Matrix::new(&weights[self.b], self.rank),
        ]
    }

    fn forward(&self, weights: &Tensors, x: Matrix<'_>, y: &mut [f32]) {
        let [a, b] = self.matrices(weights);
        let (mut low_rank, mut change) = (vec![0.0; x.rows * self.rank], vec![0.0; y.len()]);
        add_product(x, a.transposed(), &mut low_rank);
        add_product(Matrix::new(&low_rank, self.rank), b.transposed(), &mut change);
        y.iter_mut().zip(change).for_each(|(y, change)| *y = self.scale.mul_add(change, *y));
    }

    /// Runs the backward pass. The scale is applied to the low-rank values, and the adapter's
    /// contribution is added to `dx` after that of W.
    fn backward(
        &self,
        weights: &Tensors,
        gradients: &mut Tensors,
        x: Matrix<'_>,
        g: Matrix<'_>,
        dx: &mut [f32],
    ) {
        let [a, b] = self.matrices(weights);
        let (mut low_rank, mut low_rank_gradient) =
            (vec![0.0; x.rows * self.rank], vec![0.0; x.rows * self.rank]);
        add_product(x, a.transposed(), &mut low_rank);
        add_product(g, b, &mut low_rank_gradient);
        low_rank.iter_mut().chain(&mut low_rank_gradient).for_each(|number| *number *= self.scale);
        let low_rank_gradient = Matrix::new(&low_rank_gradient, self.rank);
        add_product(g.transposed(), Matrix::new(&low_rank, self.rank), &mut gradients[self.b]);
        add_product(low_rank_gradient.transposed(), x, &mut gradients[self.a]);
        add_product(low_rank_gradient, a, dx);
    }
}

impl Linear {
    /// Returns the linear layer's weight matrix W as inputs × outputs.
    fn matrix<'a>(&self, weights: &'a Tensors) -> Matrix<'a> {
        let weight = &weights[self.weight];
        if self.is_input_major {
            Matrix::new(weight, self.outputs)
        } else {
            Matrix::new(weight, weight.len() / self.outputs).transposed()
        }
    }

    pub(crate) fn forward(&self, weights: &Tensors, x: &[f32]) -> Vec<f32> {
        let w = self.matrix(weights);
        let x = Matrix::new(x, w.rows);
        let mut y = weight_product(x, w, self.precision);
        if let Some(bias) = self.bias {
            y.chunks_exact_mut(self.outputs).for_each(|y| add(y, &weights[bias]));
        }
        if let Some(adapter) = self.adapter {
            adapter.forward(weights, x, &mut y);
        }
        y
    }

    /// Accumulates the gradients of W and b, and returns the gradient of x. `g` is the gradient of
    /// y.
    pub(crate) fn backward(
        &self,
        weights: &Tensors,
        gradients: &mut Tensors,
        x: &[f32],
        g: &[f32],
    ) -> Vec<f32> {
        let w = self.matrix(weights);
        let (x, g) = (Matrix::new(x, w.rows), Matrix::new(g, self.outputs));
        let (left, right) = if self.is_input_major { (x, g) } else { (g, x) };
        add_product(left.transposed(), right, &mut gradients[self.weight]);
        if let Some(bias) = self.bias {
            add_product(Matrix::new(&vec![1.0; g.rows], g.rows), g, &mut gradients[bias]);
        }
        let mut dx = weight_product(g, w.transposed(), self.precision);
        if let Some(adapter) = self.adapter {
            adapter.backward(weights, gradients, x, g, &mut dx);
        }
        dx
    }
}

/// Applies several linear layers to the same input and concatenates their outputs in each row.
pub(crate) fn forward_all(
    layers: &[Linear],
    weights: &Tensors,
    x: &[f32],
    rows: usize,
) -> Vec<f32> {
    let parts: Vec<_> = layers.iter().map(|layer| layer.forward(weights, x)).collect();
    let mut y = Vec::with_capacity(parts.iter().map(Vec::len).sum());
    for row in 0..rows {
        for (part, layer) in parts.iter().zip(layers) {
            y.extend_from_slice(&part[row * layer.outputs..][..layer.outputs]);
        }
    }
    y
}

/// Runs the backward pass of `forward_all`. The layers' input gradients are summed in layer order.
pub(crate) fn backward_all(
    layers: &[Linear],
    weights: &Tensors,
    gradients: &mut Tensors,
    x: &[f32],
    g: &[f32],
) -> Vec<f32> {
    let width = layers.iter().map(|layer| layer.outputs).sum();
    let mut dx = vec![0.0; x.len()];
    let mut first = 0;
    for layer in layers {
        let g = columns(g, width, first, layer.outputs);
        add(&mut dx, &layer.backward(weights, gradients, x, &g));
        first += layer.outputs;
    }
    dx
}

pub(crate) fn columns(x: &[f32], width: usize, first: usize, count: usize) -> Vec<f32> {
    x.chunks_exact(width).flat_map(|row| &row[first..first + count]).copied().collect()
}

/// A normalisation layer, which is LayerNorm if `centred` is set and RMSNorm otherwise.
#[derive(Clone, Copy)]
pub(crate) struct Norm {
    pub(crate) weight: usize,
    pub(crate) bias: Option<usize>,
    pub(crate) centred: bool,
    pub(crate) epsilon: f32,
    /// Whether the norm multiplies by 1 + w instead of its weight w.
    pub(crate) has_offset: bool,
    /// The number of vectors per position, which is 1 unless the norm applies to attention heads.
    pub(crate) heads: usize,
}

/// The activations that a norm saves for the backward pass: the normalised rows before weight and
/// bias, and their scale factors.
pub(crate) struct NormActivations {
    unit: Vec<f32>,
    factors: Vec<f32>,
}

impl Norm {
    fn factors(&self, weights: &Tensors) -> Vec<f32> {
        weights[self.weight].iter().map(|&w| if self.has_offset { 1.0 + w } else { w }).collect()
    }

    pub(crate) fn forward(&self, weights: &Tensors, x: &[f32]) -> (Vec<f32>, NormActivations) {
        let weight = &self.factors(weights);
        let n = weight.len() as f32;
        let (mut unit, mut factors) = (x.to_vec(), Vec::new());
        for row in unit.chunks_exact_mut(weight.len()) {
            if self.centred {
                let mean = sum(row) / n;
                row.iter_mut().for_each(|x| *x -= mean);
            }
            let factor = 1.0 / (dot(row, row) / n + self.epsilon).sqrt();
            row.iter_mut().for_each(|x| *x *= factor);
            factors.push(factor);
        }
        let mut y = unit.clone();
        for row in y.chunks_exact_mut(weight.len()) {
            row.iter_mut().zip(weight).for_each(|(y, w)| *y *= w);
            if let Some(bias) = self.bias {
                add(row, &weights[bias]);
            }
        }
        (y, NormActivations { unit, factors })
    }

    pub(crate) fn backward(
        &self,
        weights: &Tensors,
        gradients: &mut Tensors,
        saved: &NormActivations,
        g: &[f32],
    ) -> Vec<f32> {
        let weight = &self.factors(weights);
        let n = weight.len() as f32;
        add_column_products(g, &saved.unit, self.heads, &mut gradients[self.weight]);
        if let Some(bias) = self.bias {
            add_column_products(g, &vec![1.0; g.len()], self.heads, &mut gradients[bias]);
        }
        let mut dx = g.to_vec();
        let rows = dx.chunks_exact_mut(weight.len()).zip(saved.unit.chunks_exact(weight.len()));
        for ((h, unit), factor) in rows.zip(&saved.factors) {
            h.iter_mut().zip(weight).for_each(|(h, w)| *h *= w);
            let mean = if self.centred { sum(h) / n } else { 0.0 };
            let slope = dot(h, unit) / n;
            h.iter_mut().zip(unit).for_each(|(h, x)| *h = (*h - mean - x * slope) * factor);
        }
        dx
    }
}

/// The activation function of the feed-forward network.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Activation {
    Gelu,
    /// SwiGLU, silu(gate) · up, where each row holds gate followed by up.
    SwiGlu,
    /// GeGLU, gelu(gate) · up, with the same layout.
    GeGlu,
}

impl Activation {
    pub(crate) fn forward(self, x: &[f32], hidden: usize) -> Vec<f32> {
        match self {
            Activation::Gelu => x.iter().map(|&x| gelu(x).0).collect(),
            Activation::SwiGlu | Activation::GeGlu => {
                let active =
                    |a: f32| if self == Activation::GeGlu { gelu(a).0 } else { a * sigmoid(a) };
                let both = x.chunks_exact(2 * hidden).map(|row| row.split_at(hidden));
                both.flat_map(|(gate, up)| gate.iter().zip(up).map(|(&a, b)| active(a) * b))
                    .collect()
            }
        }
    }

    pub(crate) fn backward(self, x: &[f32], g: &[f32], hidden: usize) -> Vec<f32> {
        if self == Activation::Gelu {
            return x.iter().zip(g).map(|(&x, g)| g * gelu(x).1).collect();
        }
        let mut dx = vec![0.0; x.len()];
        let rows = x.chunks_exact(2 * hidden).zip(dx.chunks_exact_mut(2 * hidden));
        for ((x, dx), g) in rows.zip(g.chunks_exact(hidden)) {
            for i in 0..hidden {
                let (a, b, s) = (x[i], x[hidden + i], sigmoid(x[i]));
                (dx[i], dx[hidden + i]) = if self == Activation::GeGlu {
                    (g[i] * b * gelu(a).1, g[i] * gelu(a).0)
                } else {
                    (g[i] * b * s * (1.0 + a * (1.0 - s)), g[i] * (a * s))
                };
            }
        }
        dx
    }
}

/// Returns the cross-entropy loss of one position and replaces its logits with their gradient,
/// (softmax − one-hot target) · share.
pub(crate) fn cross_entropy(logits: &mut [f32], target: usize, share: f32) -> f32 {
    let wanted = logits[target];
    let (top, total) = softmax(logits);
    logits[target] -= 1.0;
    logits.iter_mut().for_each(|x| *x *= share);
    log(total) + top - wanted
}
