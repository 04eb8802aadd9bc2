//! The operations of extended layers on a GPU.

use crate::{
    backend::{DeltaLayer, ExtendedOperations, PerLayerWeights, SequenceChunk},
    cuda::{CudaBackend, CudaBuffer},
    cuda_attention::{CudaKvPages, device_norm},
};
use matrixai_kernels::{Stopped, exact::PoolScope, gpu::exact::UnarrangedHeads};
use matrixai_model::plan::ExtendedAttention;
use std::ops::Range;

impl ExtendedOperations<Self> for CudaBackend {
    fn copy_columns(&mut self, x: &CudaBuffer, columns: Range<usize>, out: &mut CudaBuffer) {
        let x = x.matrix().column_range(columns);
        self.on.copy(x, self.reshape(out, x.rows(), x.columns()));
    }

    fn concatenate(&mut self, parts: [&CudaBuffer; 2], out: &mut CudaBuffer) {
        let [left, right] = parts.map(CudaBuffer::matrix);
        let out = self.reshape(out, left.rows(), left.columns() + right.columns());
        self.on.copy(left, out.column_range(0..left.columns()));
        self.on.copy(right, out.column_range(left.columns()..out.columns()));
    }

    fn scale(
        &mut self,
        _: &mut PoolScope<'_>,
        factor: f32,
        x: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        self.on.scale(x.matrix(), factor, x.matrix());
        Ok(())
    }

    fn soft_cap(
        &mut self,
        _: &mut PoolScope<'_>,
        cap: f32,
        x: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        self.on.soft_cap(cap, x.matrix());
        Ok(())
    }

    fn gate_rows(
        &mut self,
        _: &mut PoolScope<'_>,
        gates: &CudaBuffer,
        x: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        self.on.gate_rows(gates.matrix(), x.matrix());
        Ok(())
    }

    fn arrange(
        &mut self,
        _: &mut PoolScope<'_>,
        layer: &ExtendedAttention,
        (projected, shared): (&CudaBuffer, Option<&CudaBuffer>),
        out: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        let (projected, [queries, keys, _]) = (projected.matrix(), layer.columns());
        let end = queries.end * (1 + usize::from(layer.has_gate));
        // The keys come first and the values last, and both may be the same columns.
        let rest = projected.column_range(end..projected.columns());
        let rest = shared.map_or(rest, CudaBuffer::matrix);
        let heads = UnarrangedHeads {
            queries: projected.column_range(0..end),
            has_gates: layer.has_gate,
            keys: rest.column_range(0..keys.len()),
            values: rest.column_range(rest.columns() - keys.len()..rest.columns()),
            width: layer.shape.head_width as usize,
        };
        self.on.arrange(&heads, self.reshape(out, projected.rows(), layer.arranged_width()));
        Ok(())
    }

    fn gate_heads(
        &mut self,
        _: &mut PoolScope<'_>,
        layer: &ExtendedAttention,
        projected: &CudaBuffer,
        x: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        self.on.gate_heads(projected.matrix(), layer.shape.head_width as usize, x.matrix());
        Ok(())
    }

    fn delta_net(
        &mut self,
        _: &mut PoolScope<'_>,
        (layer, cache): (&DeltaLayer<Self>, &mut CudaKvPages),
        _: &[SequenceChunk<'_>],
        projected: &CudaBuffer,
        out: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        let (x, states) = (projected.matrix(), (&self.states, cache.state_slots(layer.first_slot)));
        let out = self.reshape(out, x.rows(), layer.heads.output_width());
        self.on.run_delta_net(&layer.heads, states, x, &mut self.spare, out);
        Ok(())
    }

    fn embed_per_layer(
        &mut self,
        _: &mut PoolScope<'_>,
        weights: &PerLayerWeights<Self>,
        batch: &[SequenceChunk<'_>],
        projected: &mut CudaBuffer,
    ) -> Result<(), Stopped> {
        let (table, mut ids) = (weights.table.view(), batch.iter().flat_map(|chunk| chunk.tokens));
        assert!(ids.all(|id| (*id as usize) < table.rows()), "the tokens exist");
        let (x, [of_projection, of_row, of_sum]) =
            (projected.matrix(), weights.plan.scales(weights.norm.weight.len()));
        self.on.scale(x, of_projection, x);
        self.on.norm(&device_norm(&weights.norm), [x; 2], None);
        self.on.embed(table, self.batch.ids(), (of_row, true), x);
        self.on.scale(x, of_sum, x);
        Ok(())
    }
}
