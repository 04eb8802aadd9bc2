//! A Gated DeltaNet over a micro-batch, with one task for each head. In a tree, every branch starts from the
//! state after the prefix, and the gradients of those states are added in the order of the branches.

use super::{CpuLayers, shaped};
use crate::transformer::{costs::LIGHT, micro_batch::MicroBatch};
use matrixai_kernels::{
    Stopped,
    exact::{Floats, Matrix, MatrixMut},
};
use matrixai_model::plan::DeltaTensors;

impl CpuLayers<'_> {
    /// Writes the concatenated outputs of all heads. With a KV cache, the micro-batch must be a single
    /// sequence, and the layer's part of the cache holds the heads' states.
    pub(super) fn delta_net(
        &mut self,
        (tensors, layer, micro_batch): (&DeltaTensors, usize, &MicroBatch),
        x: Matrix<'_>,
        out: &mut [f32],
    ) -> Result<(), Stopped> {
        let (heads, mut own) = (tensors.heads(|id| self.store.values(id)), Vec::new());
        let (width, floats) = (heads[0].value_width(), heads[0].state_floats());
        let starts = self.kv_cache.as_mut().map_or(&mut own, |cache| cache.block(layer));
        starts.resize(heads.len() * floats, 0.0);
        let mut out = MatrixMut::new(out, heads.len() * width);
        let tasks = heads
            .iter()
            .zip(starts.chunks_exact_mut(floats))
            .map(|task| (task, out.take_columns(width)));
        self.scope.each(tasks, |thread, ((head, start), mut out)| {
            let mut state = Floats::zeros(floats);
            for rows in &micro_batch.sequences {
                state.copy_from_slice(start);
                let (x, out) = (x.part(rows.clone(), 0..x.columns()), out.take_rows(rows.len()));
                head.forward(thread, x, &mut state, Some(out))?;
                if rows.end == micro_batch.prefix || rows.end == micro_batch.rows() {
                    start.copy_from_slice(&state);
                }
            }
            Ok(())
        })
    }

    /// Adds the gradient of the projections `x` to the zeros in `to`. The heads that share a query and a key
    /// add their terms in order.
    pub(super) fn delta_net_backward(
        &mut self,
        (tensors, micro_batch): (&DeltaTensors, &MicroBatch),
        (x, g): (Matrix<'_>, &[f32]),
        to: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let heads = tensors.heads(|id| self.store.values(id));
        let (width, inputs, floats) =
            (heads[0].value_width(), heads[0].inputs(), heads[0].state_floats());
        let (g, prefix) = (Matrix::new(g, heads.len() * width), micro_batch.prefix);
        let mut terms = shaped(&mut self.scratch.extended[0], x.rows(), heads.len() * inputs);
        let tasks = heads.iter().enumerate().map(|task| (task, terms.take_columns(inputs)));
        self.scope.each(tasks, |thread, ((index, head), mut to)| {
            let [mut start, mut of_start, mut of_state] = [floats; 3].map(Floats::zeros);
            let part = |rows: &std::ops::Range<usize>| {
                (
                    x.part(rows.clone(), 0..x.columns()),
                    g.part(rows.clone(), index * width..(index + 1) * width),
                )
            };
            head.forward(thread, part(&(0..prefix)).0, &mut start, None)?;
            for rows in micro_batch.sequences.iter().filter(|rows| rows.start >= prefix) {
                let (x, g) = part(rows);
                of_state.fill(0.0);
                head.backward(
                    thread,
                    (x, &start),
                    (g, &mut of_state),
                    to.part(rows.clone(), 0..inputs),
                )?;
                thread.instructions.add(&mut of_start, &of_state);
            }
            if prefix == 0 {
                return Ok(());
            }
            let (x, g) = part(&(0..prefix));
            start.fill(0.0);
            head.backward(thread, (x, &start), (g, &mut of_start), to.part(0..prefix, 0..inputs))
        })?;
        let terms = Matrix::new(&self.scratch.extended[0], heads.len() * inputs);
        self.scope.rows([to], LIGHT, &|simd, row, [to]| {
            let mut rest = terms.row(row);
            for columns in heads.iter().flat_map(|head| head.input_columns()) {
                let own;
                (own, rest) = rest.split_at(columns.len());
                simd.add(&mut to[columns], own);
            }
        })
    }
}
