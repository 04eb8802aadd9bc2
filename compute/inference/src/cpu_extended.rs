//! The operations of extended layers on the CPU.

use crate::{
    backend::{DeltaLayer, ExtendedOperations, PerLayerWeights, SequenceChunk},
    cpu::{CpuBackend, CpuBuffer, HEAVY, LIGHT},
    cpu_attention::CpuKvPages,
};
use matrixai_kernels::{
    Stopped,
    exact::{MatrixMut, PoolScope, logistic},
};
use matrixai_model::plan::ExtendedAttention;
use std::ops::Range;

/// The number of logits that one task caps.
const CAP_TASK_ELEMENTS: usize = 1 << 15;

impl ExtendedOperations<Self> for CpuBackend {
    fn copy_columns(&mut self, x: &CpuBuffer, columns: Range<usize>, out: &mut CpuBuffer) {
        let x = x.matrix();
        let mut out = out.reshape(x.rows(), columns.len());
        (0..x.rows()).for_each(|row| out.row(row).copy_from_slice(&x.row(row)[columns.clone()]));
    }

    fn concatenate(&mut self, parts: [&CpuBuffer; 2], out: &mut CpuBuffer) {
        let [left, right] = parts.map(CpuBuffer::matrix);
        let mut out = out.reshape(left.rows(), left.columns() + right.columns());
        for row in 0..left.rows() {
            let (first, second) = out.row(row).split_at_mut(left.columns());
            first.copy_from_slice(left.row(row));
            second.copy_from_slice(right.row(row));
        }
    }

    fn scale(
        &mut self,
        scope: &mut PoolScope<'_>,
        factor: f32,
        x: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        scope.rows([x.matrix_mut()], LIGHT, &|simd, _, [x]| simd.scale(x, factor))
    }

    fn soft_cap(
        &mut self,
        scope: &mut PoolScope<'_>,
        cap: f32,
        x: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        scope.each(x.values.chunks_mut(CAP_TASK_ELEMENTS), |thread, x| {
            thread.instructions.soft_cap(x, cap);
            thread.record_ops(HEAVY * x.len())
        })
    }

    fn gate_rows(
        &mut self,
        scope: &mut PoolScope<'_>,
        gates: &CpuBuffer,
        x: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        scope.rows([x.matrix_mut()], LIGHT, &|simd, row, [x]| {
            simd.scale(x, logistic(gates.values[row]))
        })
    }

    fn arrange(
        &mut self,
        scope: &mut PoolScope<'_>,
        layer: &ExtendedAttention,
        (projected, shared): (&CpuBuffer, Option<&CpuBuffer>),
        out: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        let (projected, shared) = (projected.matrix(), shared.map(CpuBuffer::matrix));
        scope.rows(
            [out.reshape(projected.rows(), layer.arranged_width())],
            LIGHT,
            &|_, row, [out]| {
                layer.arrange(projected.row(row), shared.map_or(&[], |of| of.row(row)), out);
            },
        )
    }

    fn gate_heads(
        &mut self,
        scope: &mut PoolScope<'_>,
        layer: &ExtendedAttention,
        projected: &CpuBuffer,
        x: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        let projected = projected.matrix();
        scope.rows([x.matrix_mut()], HEAVY, &|simd, row, [x]| {
            layer.gates().for_each(|[head, gate]| {
                simd.sigmoid_gate(&mut x[head], &projected.row(row)[gate])
            });
        })
    }

    fn delta_net(
        &mut self,
        scope: &mut PoolScope<'_>,
        (layer, cache): (&DeltaLayer<Self>, &mut CpuKvPages),
        batch: &[SequenceChunk<'_>],
        projected: &CpuBuffer,
        out: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        let (x, width) = (projected.matrix(), layer.heads[0].value_width());
        let mut out = out.reshape(x.rows(), layer.heads.len() * width);
        let slots = layer.first_slot..layer.first_slot + layer.heads.len();
        // Each chunk writes its checkpoints in order, and then the state after its last token.
        let written = batch.iter().flat_map(|chunk| {
            chunk.state.checkpoints.iter().map(|of| &of.pages[..]).chain([chunk.state.to])
        });
        cache.with_states(slots.clone(), written, |cache, states| {
            let (mut states, mut tasks, mut top) = (states.into_iter(), Vec::new(), 0);
            for chunk in batch {
                let rows = top..top + chunk.tokens.len();
                let (x, mut out) =
                    (x.part(rows.clone(), 0..x.columns()), out.take_rows(rows.len()));
                let mut targets: Vec<_> = states
                    .by_ref()
                    .take(chunk.state.checkpoints.len() + 1)
                    .map(Vec::into_iter)
                    .collect();
                for (head, slot) in layer.heads.iter().zip(slots.clone()) {
                    let start = (chunk.position > 0).then(|| cache.state(chunk.state.from, slot));
                    let targets: Vec<_> = targets.iter_mut().filter_map(Iterator::next).collect();
                    tasks.push((head, (chunk, x), (start, targets), out.take_columns(width)));
                }
                top = rows.end;
            }
            scope.each(
                tasks.into_iter(),
                |thread, (head, (chunk, x), (mut start, targets), out)| {
                    let ends =
                        chunk.state.checkpoints.iter().map(|of| of.position - chunk.position);
                    let (mut out, mut done): (MatrixMut<'_>, _) = (out, 0);
                    for (state, end) in targets.into_iter().zip(ends.chain([x.rows()])) {
                        match start {
                            Some(start) => state.copy_from_slice(start),
                            None => state.fill(0.0),
                        }
                        if done < end {
                            let (x, out) =
                                (x.part(done..end, 0..x.columns()), out.take_rows(end - done));
                            head.forward(thread, x, state, Some(out))?;
                        }
                        (start, done) = (Some(&*state), end);
                    }
                    Ok(())
                },
            )
        })
    }

    fn embed_per_layer(
        &mut self,
        scope: &mut PoolScope<'_>,
        weights: &PerLayerWeights<Self>,
        batch: &[SequenceChunk<'_>],
        projected: &mut CpuBuffer,
    ) -> Result<(), Stopped> {
        let (table, ids) =
            (weights.table.matrix(), Vec::from_iter(batch.iter().flat_map(|chunk| chunk.tokens)));
        scope.rows([projected.matrix_mut()], HEAVY, &|simd, row, [projected]| {
            let mut found = vec![0.0; projected.len()];
            simd.widen(&table, *ids[row] as usize, 0, &mut found);
            weights.plan.combine(simd, projected, &mut found, &weights.norm.weight);
        })
    }
}
