//! The forward and backward passes of linear layers, LoRA adapters and norms, over the rows of
//! several sequences at once.

use super::store::ParameterStore;
use matrixai_kernels::{
    Stopped,
    exact::{BLOCK, Floats, Matrix, MatrixMut, PoolScope, Product},
};
use matrixai_model::plan::{Linear, Norm, TensorId};
use std::{borrow::Cow, iter, ops::Range};

/// The cost per element that is reported to the throttle, in matrix product operations. `LIGHT`
/// applies to copies and additions, and `HEAVY` to non-linear functions.
pub(super) const LIGHT: usize = 24;
pub(super) const HEAVY: usize = 80;
/// The number of matrix columns that one thread sums over all rows.
const STRIP_COLUMNS: usize = 384;

/// The resources that every layer uses: threads, parameters, gradients and scratch buffers.
pub(super) struct Layers<'a> {
    pub(super) scope: PoolScope<'a>,
    pub(super) store: &'a ParameterStore,
    /// The gradients of all trainable parameters.
    pub(super) gradients: &'a mut [f32],
    pub(super) scratch: &'a mut [Floats; 2],
}

/// A norm's output, and the activations saved for its backward pass.
#[derive(Debug, Default)]
pub(super) struct NormActivations {
    pub(super) y: Floats,
    normalised: Normalised,
}

/// The normalised vectors before a norm's weight and bias, and their scale factors.
#[derive(Debug, Default)]
pub(super) struct Normalised {
    unit: Floats,
    factors: Floats,
}

impl Layers<'_> {
    /// Writes x · W + b plus the LoRA term to `y`. `low_rank` saves (α / rank) · A · x for the
    /// backward pass.
    pub(super) fn linear(
        &mut self,
        layer: &Linear,
        x: &[f32],
        low_rank: &mut Floats,
        mut y: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let (x, rows, outputs) = (Matrix::new(x, layer.inputs), y.rows(), layer.outputs);
        self.scope
            .multiply(Product::new(x, self.store.forward(layer)), y.part(0..rows, 0..outputs))?;
        if let Some(bias) = layer.bias.map(|id| self.store.values(id)) {
            self.scope
                .rows([y.part(0..rows, 0..outputs)], LIGHT, &|simd, _, [y]| simd.add(y, bias))?;
        }
        let Some(adapter) = layer.adapter else { return Ok(()) };
        let a = Matrix::new(self.store.values(adapter.a), layer.inputs);
        let b = Matrix::new(self.store.values(adapter.b), adapter.rank);
        self.scope
            .multiply(Product::of(x, a.transposed()), shaped(low_rank, rows, adapter.rank))?;
        let widened = Product::of(Matrix::new(low_rank, adapter.rank), b.transposed());
        self.scope.multiply(widened, shaped(&mut self.scratch[0], rows, outputs))?;
        self.scope.instructions().scale(low_rank, adapter.scale);
        let change = Matrix::new(&self.scratch[0], outputs);
        self.scope
            .rows([y], LIGHT, &|simd, row, [y]| simd.add_scaled(y, adapter.scale, change.row(row)))
    }

    /// Runs a linear layer's backward pass. It accumulates the parameter gradients in row blocks
    /// that end at `ends`, and writes or adds the gradient of x to `dx`. `g` is the gradient of y.
    pub(super) fn linear_backward(
        &mut self,
        layer: &Linear,
        (x, low_rank): (&[f32], &[f32]),
        g: Matrix<'_>,
        ends: &[usize],
        (dx, adds): (&mut [f32], bool),
    ) -> Result<(), Stopped> {
        let x = Matrix::new(x, layer.inputs);
        let [mut separate, mut low_rank_gradient] = std::mem::take(self.scratch);
        self.add_gradient(layer.weight, if layer.is_input_major { [x, g] } else { [g, x] }, ends)?;
        if let Some(bias) = layer.bias {
            self.add_column_sums(bias, g, None, ends)?;
        }
        // A layer's blocks must be summed before they are added to those of other layers, so only a
        // single block may be added in place.
        let in_place = !adds || (layer.outputs <= BLOCK && layer.adapter.is_none());
        let own = if in_place { &mut *dx } else { separate.fit(dx.len()) };
        let product = Product::new(g, self.store.backward(layer));
        self.scope.multiply(
            if adds && in_place { product.accumulating() } else { product },
            MatrixMut::new(own, layer.inputs),
        )?;
        if let Some(adapter) = layer.adapter {
            let a = Matrix::new(self.store.values(adapter.a), layer.inputs);
            let b = Matrix::new(self.store.values(adapter.b), adapter.rank);
            self.scope.multiply(
                Product::of(g, b),
                shaped(&mut low_rank_gradient, g.rows(), adapter.rank),
            )?;
            self.scope.instructions().scale(&mut low_rank_gradient, adapter.scale);
            let low_rank_gradient = Matrix::new(&low_rank_gradient, adapter.rank);
            self.add_gradient(adapter.b, [g, Matrix::new(low_rank, adapter.rank)], ends)?;
            self.add_gradient(adapter.a, [low_rank_gradient, x], ends)?;
            self.scope.multiply(
                Product::of(low_rank_gradient, a).accumulating(),
                MatrixMut::new(own, layer.inputs),
            )?;
        }
        if !in_place {
            self.add(dx, Matrix::new(&separate, layer.inputs))?;
        }
        *self.scratch = [separate, low_rank_gradient];
        Ok(())
    }

    pub(super) fn norm(
        &mut self,
        norm: &Norm,
        x: &[f32],
        saved: &mut NormActivations,
    ) -> Result<(), Stopped> {
        let (weight, bias) =
            (&*norm_weight(self.store, norm), norm.bias.map(|id| self.store.values(id)));
        let (x, width) = (Matrix::new(x, weight.len()), weight.len());
        let NormActivations { y, normalised: Normalised { unit, factors } } = saved;
        let results = [(y, width), (unit, width), (factors, 1)];
        self.scope.rows(
            results.map(|(buffer, width)| shaped(buffer, x.rows(), width)),
            2 * LIGHT,
            &|simd, row, [y, unit, factor]| {
                factor[0] = simd.norm(x.row(row), weight, bias.is_some(), norm.epsilon, unit, y);
                if let Some(bias) = bias {
                    simd.add(y, bias);
                }
            },
        )
    }

    /// Runs a norm's backward pass. It accumulates the parameter gradients and adds the input
    /// gradient to `dx`. The output gradient `g` is overwritten.
    pub(super) fn norm_backward(
        &mut self,
        norm: &Norm,
        saved: &NormActivations,
        g: &mut [f32],
        ends: &[usize],
        dx: &mut [f32],
    ) -> Result<(), Stopped> {
        let (weight, saved) = (&*norm_weight(self.store, norm), &saved.normalised);
        let (unit, width) = (Matrix::new(&saved.unit, weight.len()), weight.len());
        self.add_column_sums(norm.weight, Matrix::new(g, width), Some(unit), ends)?;
        if let Some(bias) = norm.bias {
            self.add_column_sums(bias, Matrix::new(g, width), None, ends)?;
        }
        self.scope.rows(
            [MatrixMut::new(g, width), MatrixMut::new(dx, width)],
            2 * LIGHT,
            &|simd, row, [g, dx]| {
                simd.norm_backward(
                    g,
                    weight,
                    norm.bias.is_some(),
                    unit.row(row),
                    saved.factors[row],
                );
                simd.add(dx, g);
            },
        )
    }

    /// Applies RMSNorm in place. A row of `x` may hold several heads, which are normalised
    /// separately with the same weight.
    pub(super) fn norm_in_place(
        &mut self,
        norm: &Norm,
        x: MatrixMut<'_>,
        saved: &mut Normalised,
    ) -> Result<(), Stopped> {
        let weight = &*norm_weight(self.store, norm);
        let (rows, columns, width) = (x.rows(), x.columns(), weight.len());
        let buffers = [
            x,
            shaped(&mut self.scratch[0], rows, width),
            shaped(&mut saved.unit, rows, columns),
            shaped(&mut saved.factors, rows, columns / width),
        ];
        self.scope.rows(buffers, 2 * LIGHT, &|simd, _, [x, input, unit, factors]| {
            for ((x, unit), factor) in x.chunks_mut(width).zip(unit.chunks_mut(width)).zip(factors)
            {
                input.copy_from_slice(x);
                *factor = simd.norm(input, weight, false, norm.epsilon, unit, x);
            }
        })
    }

    /// Runs the backward pass of [`Layers::norm_in_place`]. It accumulates the weight's gradient
    /// and turns the output gradient `g` into the input gradient.
    pub(super) fn norm_in_place_backward(
        &mut self,
        norm: &Norm,
        saved: &Normalised,
        (g, row_width, columns): (&mut [f32], usize, Range<usize>),
        ends: &[usize],
    ) -> Result<(), Stopped> {
        let weight = &*norm_weight(self.store, norm);
        let (rows, width) = (0..g.len() / row_width, weight.len());
        let unit = Matrix::new(&saved.unit, columns.len());
        let factors = Matrix::new(&saved.factors, columns.len() / width);
        let own = Matrix::new(g, row_width).part(rows.clone(), columns.clone());
        self.add_column_sums(norm.weight, own, Some(unit), ends)?;
        let mut g = MatrixMut::new(g, row_width);
        self.scope.rows([g.part(rows, columns)], 2 * LIGHT, &|simd, row, [g]| {
            let heads = g.chunks_mut(width).zip(unit.row(row).chunks(width));
            for ((g, unit), factor) in heads.zip(factors.row(row)) {
                simd.norm_backward(g, weight, false, unit, *factor);
            }
        })
    }

    pub(super) fn add(&mut self, to: &mut [f32], x: Matrix<'_>) -> Result<(), Stopped> {
        self.scope.rows([MatrixMut::new(to, x.columns())], LIGHT, &|simd, row, [to]| {
            simd.add(to, x.row(row))
        })
    }

    /// Adds leftᵀ · right to a matrix's gradient, unless the matrix is frozen.
    fn add_gradient(
        &mut self,
        id: TensorId,
        [left, right]: [Matrix<'_>; 2],
        ends: &[usize],
    ) -> Result<(), Stopped> {
        let Some(gradient) = self.store.gradient(id, self.gradients) else { return Ok(()) };
        self.scope.multiply(
            Product::of(left.transposed(), right).in_blocks(ends).accumulating(),
            MatrixMut::new(gradient, right.columns()),
        )
    }

    /// Adds the column sums of `g`, or of `g` · `factors`, to a vector's gradient, unless the
    /// vector is frozen. If a row holds several heads, each of them counts as a further row of the
    /// same block.
    fn add_column_sums(
        &mut self,
        id: TensorId,
        g: Matrix<'_>,
        factors: Option<Matrix<'_>>,
        ends: &[usize],
    ) -> Result<(), Stopped> {
        let Some(gradient) = self.store.gradient(id, self.gradients) else { return Ok(()) };
        let width = gradient.len();
        self.scope.each(
            gradient.chunks_mut(STRIP_COLUMNS).enumerate(),
            |thread, (strip, totals)| {
                let heads = (strip * STRIP_COLUMNS..g.columns()).step_by(width);
                for (&start, &end) in [0].iter().chain(ends).zip(ends) {
                    let sums = &mut [0.0; STRIP_COLUMNS][..totals.len()];
                    for (row, first) in
                        (start..end).flat_map(|row| iter::repeat(row).zip(heads.clone()))
                    {
                        match factors {
                            Some(factors) => thread.instructions.add_products(
                                sums,
                                &g.row(row)[first..],
                                &factors.row(row)[first..],
                            ),
                            None => thread.instructions.add(sums, &g.row(row)[first..]),
                        }
                    }
                    thread.instructions.add(totals, sums);
                    thread.record_ops(LIGHT * (end - start) * heads.len() * totals.len())?;
                }
                Ok(())
            },
        )
    }
}

/// Returns the factors by which a norm multiplies its normalised input.
fn norm_weight<'a>(store: &'a ParameterStore, norm: &Norm) -> Cow<'a, [f32]> {
    let weight = store.values(norm.weight);
    if norm.has_offset { weight.iter().map(|w| 1.0 + w).collect() } else { weight.into() }
}

/// Resizes a buffer and views it as a matrix that is about to be written.
pub(super) fn shaped(buffer: &mut Floats, rows: usize, columns: usize) -> MatrixMut<'_> {
    MatrixMut::new(buffer.fit(rows * columns), columns)
}
