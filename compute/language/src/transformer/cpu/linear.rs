//! The linear layers and their LoRA adapters on the CPU.

use super::{CpuLayers, shaped};
use crate::transformer::{costs::LIGHT, store::ParameterStore};
use matrixai_kernels::{
    Stopped,
    exact::{BLOCK, Floats, Matrix, MatrixMut, Product},
};
use matrixai_model::plan::{Adapter, Linear, TensorId};
use matrixai_protocol::language::Precision;
use std::{borrow::Cow, mem::take};

impl CpuLayers<'_> {
    /// Writes x · W + b for each of the layers to consecutive columns of `y`.
    pub(super) fn project_rows(
        &mut self,
        layers: &[Linear],
        x: Matrix<'_>,
        mut y: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let (rows, is_int8) = (x.rows(), self.plan.options.precision == Precision::Int8);
        if is_int8 {
            let factors: Vec<_> = layers.iter().map(|layer| self.store.forward(layer)).collect();
            let all = y.part(0..rows, 0..y.columns());
            self.scope.multiply_int8(x, &factors, all, &mut self.scratch.quantised)?;
        }
        for layer in layers {
            let mut y = y.take_columns(layer.outputs);
            if !is_int8 {
                let product = Product::new(x, self.store.forward(layer));
                self.scope.multiply(product, y.part(0..rows, 0..layer.outputs))?;
            }
            if let Some(bias) = layer.bias.map(|id| self.store.values(id)) {
                self.scope.rows([y], LIGHT, &|simd, _, [y]| simd.add(y, bias))?;
            }
        }
        Ok(())
    }

    pub(super) fn adapt_rows(
        &mut self,
        layer: &Linear,
        x: Matrix<'_>,
        low_rank: &mut Floats,
        y: Option<MatrixMut<'_>>,
    ) -> Result<(), Stopped> {
        let Some(adapter) = layer.adapter else { return Ok(()) };
        let [a, b] = matrices(self.store, &adapter);
        let (a, b) = (Matrix::new(&a, layer.inputs), Matrix::new(&b, adapter.rank));
        let reduced = shaped(low_rank, x.rows(), adapter.rank);
        self.scope.multiply(Product::of(x, a.transposed()), reduced)?;
        if let Some(y) = y {
            let widened = Product::of(Matrix::new(low_rank, adapter.rank), b.transposed());
            if adapter.rank <= BLOCK {
                self.scope.multiply(widened.scaled_into(adapter.scale), y)?;
            } else {
                let change = shaped(&mut self.scratch.rows, x.rows(), layer.outputs);
                self.scope.multiply(widened, change)?;
                let change = Matrix::new(&self.scratch.rows, layer.outputs);
                self.scope.rows([y], LIGHT, &|simd, row, [y]| {
                    simd.add_scaled(y, adapter.scale, change.row(row))
                })?;
            }
        }
        self.scope.instructions().scale(low_rank, adapter.scale);
        Ok(())
    }

    pub(super) fn linear_rows_backward(
        &mut self,
        layer: &Linear,
        (x, low_rank): (Matrix<'_>, &Floats),
        g: Matrix<'_>,
        ends: &[usize],
        (dx, adds): (&mut [f32], bool),
    ) -> Result<(), Stopped> {
        self.add_gradient(layer.weight, if layer.is_input_major { [x, g] } else { [g, x] }, ends)?;
        if let Some(bias) = layer.bias {
            self.add_column_sums(bias, g, None, ends)?;
        }
        // A layer's terms must be summed before they are added to those of other layers, so only a
        // single block in f32 may be added in place.
        let is_one_block = layer.outputs <= BLOCK
            && layer.adapter.is_none()
            && self.plan.options.precision == Precision::F32;
        let (in_place, mut separate) = (!adds || is_one_block, take(&mut self.scratch.rows));
        let own = if in_place { &mut *dx } else { separate.fit(dx.len()) };
        self.through_weights(layer, g, (MatrixMut::new(own, layer.inputs), adds && in_place))?;
        if let Some(adapter) = layer.adapter {
            let [a, b] = matrices(self.store, &adapter);
            let (a, b) = (Matrix::new(&a, layer.inputs), Matrix::new(&b, adapter.rank));
            let mut buffer = take(&mut self.scratch.low_rank);
            self.scope.multiply(Product::of(g, b), shaped(&mut buffer, g.rows(), adapter.rank))?;
            self.scope.instructions().scale(&mut buffer, adapter.scale);
            let inner = Matrix::new(&buffer, adapter.rank);
            self.reorder_gradient(&adapter, true);
            self.add_gradient(adapter.b, [g, Matrix::new(low_rank, adapter.rank)], ends)?;
            self.add_gradient(adapter.a, [inner, x], ends)?;
            self.reorder_gradient(&adapter, false);
            let own = MatrixMut::new(own, layer.inputs);
            self.scope.multiply(Product::of(inner, a).accumulating(), own)?;
            self.scratch.low_rank = buffer;
        }
        if !in_place {
            self.add_matrix(dx, Matrix::new(&separate, layer.inputs))?;
        }
        self.scratch.rows = separate;
        Ok(())
    }

    /// Brings an adapter's gradient into the base model's order of heads, or back, if the orders differ.
    fn reorder_gradient(&mut self, adapter: &Adapter, to_stored: bool) {
        let Some(order) = adapter.order else { return };
        match self.store.gradient(order.tensor, self.gradients) {
            Some(gradient) if to_stored => gradient.copy_from_slice(&order.to_stored(gradient)),
            Some(gradient) => order.restore(&Vec::from(&*gradient), gradient),
            None => {}
        }
    }

    /// Writes g · Wᵀ to `dx`, or continues the sums in `dx` with its terms if the flag is set.
    pub(in crate::transformer) fn through_weights(
        &mut self,
        layer: &Linear,
        g: Matrix<'_>,
        (dx, continues): (MatrixMut<'_>, bool),
    ) -> Result<(), Stopped> {
        let (weights, scratch) = (self.store.backward(layer), &mut self.scratch.quantised);
        match (self.plan.options.precision, continues) {
            (Precision::F32, false) => self.scope.multiply(Product::new(g, weights), dx),
            (Precision::F32, true) => {
                self.scope.multiply(Product::new(g, weights).accumulating(), dx)
            }
            (Precision::Int8, false) => self.scope.multiply_int8(g, &[weights], dx, scratch),
            (Precision::Int8, true) => self.scope.continue_int8(g, weights, dx, scratch),
        }
    }

    /// Adds leftᵀ · right to a matrix's gradient, unless the matrix is frozen.
    pub(in crate::transformer) fn add_gradient(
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
}

/// Returns an adapter's A and B, in the base model's order of heads.
fn matrices<'a>(store: &'a ParameterStore, adapter: &Adapter) -> [Cow<'a, [f32]>; 2] {
    [adapter.a, adapter.b].map(|id| match adapter.order.filter(|order| order.tensor == id) {
        Some(order) => order.to_stored(store.values(id)).into(),
        None => store.values(id).into(),
    })
}
