//! The MLP (multilayer perceptron) with its forward pass, backward pass and accuracy. It has ReLU
//! between layers, and uses softmax cross-entropy for classification or squared error for
//! regression.
//!
//! During computation a layer's weights are stored as `[in][out]`, so that the product's register
//! tiles run along the outputs. The canonical external order is `[out][in]`. The layout does not
//! affect the order of any sum, which always ascends in the summed index (inputs in the forward
//! pass, outputs in the backward pass, and rows for gradients).

use matrixai_protocol::spec::TrainingSpec;

use crate::dataset::{Labels, Rows};
use crate::math::{
    Matrix, Scratch, argmax, column_square_sums, column_sums, gemm, softmax, transpose,
};
use crate::throttle::{Meter, Stopped, ThrottleFn, unthrottled};
use crate::weights::Weights;

/// The number of rows per forward pass during evaluation.
const ACCURACY_ROWS: usize = 64;

/// One layer's values, which may be weights, gradients or momenta.
#[derive(Clone, Debug)]
pub(crate) struct Layer {
    pub(crate) inputs: usize,
    pub(crate) outputs: usize,
    /// The weight matrix as `[in][out]`.
    pub(crate) weights: Vec<f32>,
    pub(crate) bias: Vec<f32>,
}

/// All layers of an MLP in the internal layout.
#[derive(Clone, Debug)]
pub(crate) struct Net {
    pub(crate) layers: Vec<Layer>,
}

/// The activations saved for the backward pass, and reusable scratch buffers.
#[derive(Debug, Default)]
pub(crate) struct PassBuffers {
    /// The outputs of each layer as `[row][out]`: activations after ReLU, and for the last layer
    /// the logits (later the probabilities).
    outputs: Vec<Vec<f32>>,
    /// The gradient with respect to a layer's pre-activations, as `[row][out]`.
    output_gradients: Vec<f32>,
    /// The transpose of `output_gradients`. The next field holds the transposed gradient with
    /// respect to the layer's inputs.
    output_gradients_transposed: Vec<f32>,
    input_gradients_transposed: Vec<f32>,
    scratch: Scratch,
}

impl Net {
    /// Returns an MLP whose parameters are all +0.
    pub(crate) fn zeros(spec: &TrainingSpec) -> Self {
        let layer = |(inputs, outputs)| {
            let (inputs, outputs) = (inputs as usize, outputs as usize);
            Layer {
                inputs,
                outputs,
                weights: vec![0.0; inputs * outputs],
                bias: vec![0.0; outputs],
            }
        };
        Self { layers: spec.layer_dims().into_iter().map(layer).collect() }
    }

    /// Converts weights of the spec's shape into the internal layout.
    pub(crate) fn from_weights(spec: &TrainingSpec, weights: &Weights) -> Self {
        assert_eq!(weights.len() as u64, spec.parameters(), "weights fit the spec");
        let mut net = Self::zeros(spec);
        let mut rest = weights.as_slice();
        for layer in &mut net.layers {
            let (weight, after) = rest.split_at(layer.weights.len());
            let (bias, after) = after.split_at(layer.outputs);
            transpose(weight, layer.inputs, &mut layer.weights);
            layer.bias.copy_from_slice(bias);
            rest = after;
        }
        net
    }

    /// Converts the MLP's parameters from the internal layout back into canonical order.
    pub(crate) fn to_weights(&self) -> Weights {
        let count = self.layers.iter().map(|layer| layer.weights.len() + layer.outputs).sum();
        let mut numbers = vec![0.0; count];
        let mut at = 0;
        for layer in &self.layers {
            let bias = at + layer.weights.len();
            transpose(&layer.weights, layer.outputs, &mut numbers[at..bias]);
            numbers[bias..bias + layer.outputs].copy_from_slice(&layer.bias);
            at = bias + layer.outputs;
        }
        Weights::new(numbers)
    }

    /// Runs the forward pass on row-major features. The logits are then available from
    /// `buffers.logits()`.
    pub(crate) fn forward(
        &self,
        rows: &[f32],
        buffers: &mut PassBuffers,
        meter: &mut Meter<'_>,
    ) -> Result<(), Stopped> {
        buffers.outputs.resize_with(self.layers.len(), Vec::new);
        let last = self.layers.len() - 1;
        for (l, layer) in self.layers.iter().enumerate() {
            let (before, after) = buffers.outputs.split_at_mut(l);
            let inputs = before.last().map_or(rows, Vec::as_slice);
            let outputs = &mut after[0];
            outputs.resize(inputs.len() / layer.inputs * layer.outputs, 0.0);
            let x = Matrix::new(inputs, layer.inputs);
            gemm(x, &layer.weights, layer.outputs, outputs, &mut buffers.scratch, meter)?;
            add_bias(outputs, &layer.bias);
            if l < last {
                relu(outputs);
            }
        }
        Ok(())
    }

    /// Runs the backward pass after `forward` on the same `rows`, and fills `gradients` with the
    /// gradients of the mean loss for `labels`.
    pub(crate) fn backward(
        &self,
        rows: &[f32],
        labels: &Labels,
        buffers: &mut PassBuffers,
        gradients: &mut Net,
        meter: &mut Meter<'_>,
    ) -> Result<(), Stopped> {
        let PassBuffers {
            outputs,
            output_gradients,
            output_gradients_transposed,
            input_gradients_transposed,
            scratch,
        } = buffers;
        loss_gradients(outputs.last_mut().expect("a net has layers"), labels, output_gradients);
        for (l, layer) in self.layers.iter().enumerate().rev() {
            let inputs = if l == 0 { rows } else { &outputs[l - 1] };
            let gradient = &mut gradients.layers[l];
            let x = Matrix::new(inputs, layer.inputs).transposed();
            gemm(x, output_gradients, layer.outputs, &mut gradient.weights, scratch, meter)?;
            column_sums(output_gradients, &mut gradient.bias);
            if l > 0 {
                // The product is computed transposed, [in][row] = [in][out] · [out][row], because
                // transposing the gradients twice is cheaper than transposing the weights in every
                // step.
                output_gradients_transposed.resize(output_gradients.len(), 0.0);
                transpose(output_gradients, layer.outputs, output_gradients_transposed);
                input_gradients_transposed.resize(inputs.len(), 0.0);
                let w = Matrix::new(&layer.weights, layer.outputs);
                gemm(
                    w,
                    output_gradients_transposed,
                    labels.len(),
                    input_gradients_transposed,
                    scratch,
                    meter,
                )?;
                output_gradients.resize(inputs.len(), 0.0);
                transpose(input_gradients_transposed, labels.len(), output_gradients);
                relu_backward(output_gradients, inputs);
            }
        }
        Ok(())
    }

    /// Returns the sum of the squares of all values. Each output's weights are summed over the
    /// inputs, and those sums are added in order of layer and output, with a layer's biases after
    /// its weights.
    pub(crate) fn square_sum(&self, sums: &mut Vec<f32>) -> f32 {
        let mut total = 0.0;
        for layer in &self.layers {
            sums.resize(layer.outputs, 0.0);
            column_square_sums(&layer.weights, sums);
            for &sum in sums.iter() {
                total += sum;
            }
            for &b in &layer.bias {
                total += b * b;
            }
        }
        total
    }

    /// Calls `f` on each tensor together with the corresponding tensors of two networks of the same
    /// shape.
    pub(crate) fn update_with(
        &mut self,
        a: &mut Net,
        b: &Net,
        mut f: impl FnMut(&mut [f32], &mut [f32], &[f32]),
    ) {
        for ((mine, a), b) in self.layers.iter_mut().zip(&mut a.layers).zip(&b.layers) {
            f(&mut mine.weights, &mut a.weights, &b.weights);
            f(&mut mine.bias, &mut a.bias, &b.bias);
        }
    }
}

impl PassBuffers {
    /// Returns the last layer's outputs as `[row][class]`.
    pub(crate) fn logits(&self) -> &[f32] {
        self.outputs.last().map_or(&[], Vec::as_slice)
    }
}

fn add_bias(outputs: &mut [f32], bias: &[f32]) {
    for row in outputs.chunks_exact_mut(bias.len()) {
        for (z, &b) in row.iter_mut().zip(bias) {
            *z += b;
        }
    }
}

/// Applies ReLU. NaN is propagated, so that a diverged network cannot look healthy.
fn relu(outputs: &mut [f32]) {
    for z in outputs {
        *z = if *z < 0.0 { 0.0 } else { *z };
    }
}

/// The backward pass of ReLU, which zeroes the gradient wherever the activation is not positive.
fn relu_backward(output_gradients: &mut [f32], activations: &[f32]) {
    for (gradient, &a) in output_gradients.iter_mut().zip(activations) {
        *gradient = if a > 0.0 { *gradient } else { 0.0 };
    }
}

/// Computes the gradient of the mean loss with respect to the last layer's outputs, overwriting
/// `logits`. For cross-entropy it is (p - one-hot label) / rows, and for half the squared error of
/// each output it is (z - value) / rows.
fn loss_gradients(logits: &mut [f32], labels: &Labels, output_gradients: &mut Vec<f32>) {
    let outputs = logits.len() / labels.len();
    let rows = labels.len() as f32;
    match labels {
        Labels::Classes(of) => {
            for (row, &label) in logits.chunks_exact_mut(outputs).zip(of) {
                softmax(row);
                row[usize::from(label)] -= 1.0;
            }
        }
        Labels::Values(values) => {
            for (row, &value) in logits.chunks_exact_mut(outputs).zip(values) {
                for z in row {
                    *z -= value;
                }
            }
        }
    }
    output_gradients.clear();
    output_gradients.extend(logits.iter().map(|&d| d / rows));
}

/// Returns the number of `rows` that the model classifies correctly. For a regression, it returns
/// the number of rows times the fraction of the labels' variance that is explained (R²), rounded
/// down.
///
/// # Errors
/// Returns `Stopped` if the throttle cancels the computation.
///
/// # Panics
/// Panics if the weights do not have the spec's length.
pub fn correct(
    spec: &TrainingSpec,
    weights: &Weights,
    rows: &Rows,
    throttle: &mut ThrottleFn<'_>,
) -> Result<u32, Stopped> {
    match rows.labels() {
        Labels::Classes(of) => {
            let mut hits = 0;
            outputs(spec, weights, rows, throttle, |row, logits| {
                hits += u32::from(argmax(logits) == usize::from(of[row]))
            })?;
            Ok(hits)
        }
        Labels::Values(values) => {
            let mut errors = Sum::default();
            outputs(spec, weights, rows, throttle, |row, heads| {
                let error = mean(heads) - values[row];
                errors.add(error * error);
            })?;
            Ok(explained(errors.total(), values))
        }
    }
}

/// Returns the last layer's outputs for row-major features, row by row: the class logits, or both
/// outputs of a regression.
///
/// # Panics
/// Panics if the weights do not have the spec's length or the features are not whole rows.
#[must_use]
pub fn predict(spec: &TrainingSpec, weights: &Weights, features: Vec<f32>) -> Vec<f32> {
    let rows = Rows::new(features, Labels::default(), spec.perceptron().features as usize);
    let mut all = Vec::with_capacity(rows.len() * spec.perceptron().classes as usize);
    let done = outputs(spec, weights, &rows, &mut unthrottled, |_, outputs| {
        all.extend_from_slice(outputs)
    });
    assert_eq!(done, Ok(()), "an unthrottled computation cannot be cancelled");
    all
}

/// Runs the forward pass on all rows and calls `on_row` with each row's outputs.
fn outputs(
    spec: &TrainingSpec,
    weights: &Weights,
    rows: &Rows,
    throttle: &mut ThrottleFn<'_>,
    mut on_row: impl FnMut(usize, &[f32]),
) -> Result<(), Stopped> {
    let net = Net::from_weights(spec, weights);
    let mut meter = Meter::new(throttle);
    let mut buffers = PassBuffers::default();
    for from in (0..rows.len()).step_by(ACCURACY_ROWS) {
        let to = rows.len().min(from + ACCURACY_ROWS);
        net.forward(rows.block(from, to), &mut buffers, &mut meter)?;
        (from..to)
            .zip(buffers.logits().chunks_exact(spec.perceptron().classes as usize))
            .for_each(|(row, logits)| on_row(row, logits));
    }
    Ok(())
}

fn mean(numbers: &[f32]) -> f32 {
    let mut sum = 0.0;
    for &x in numbers {
        sum += x;
    }
    sum / numbers.len() as f32
}

/// A two-level sum in a fixed order: blocks of [`ACCURACY_ROWS`] terms are summed first, then the
/// block sums. Unlike a single f32 accumulator, it does not stop growing.
#[derive(Debug, Default)]
struct Sum {
    closed: f32,
    open: f32,
    terms: usize,
}

impl Sum {
    fn add(&mut self, x: f32) {
        self.open += x;
        self.terms += 1;
        if self.terms == ACCURACY_ROWS {
            (self.closed, self.open, self.terms) = (self.closed + self.open, 0.0, 0);
        }
    }

    fn total(&self) -> f32 {
        self.closed + self.open
    }
}

/// Returns the number of rows times R² = 1 - errors / (sum of squared deviations from the mean),
/// clamped to between zero and all rows.
fn explained(errors: f32, values: &[f32]) -> u32 {
    let (mut sum, mut spread) = (Sum::default(), Sum::default());
    values.iter().for_each(|&value| sum.add(value));
    let average = sum.total() / values.len() as f32;
    values.iter().for_each(|&value| spread.add((value - average) * (value - average)));
    let share = 1.0 - errors / spread.total();
    // An explained variance of NaN, from a diverged network or constant labels, counts as zero.
    if share > 0.0 { (share * values.len() as f32) as u32 } else { 0 }
}

#[cfg(test)]
mod tests;
