//! The attention of a micro-batch on a GPU. The kernels know only whole sequences, so each branch of a
//! tree is copied behind its prefix, and the two are computed as one sequence, which is called a path.

use super::{GpuLayers, GpuScratch};
use crate::transformer::micro_batch::MicroBatch;
use matrixai_kernels::gpu::exact::{
    BatchSequence, DeviceArray, DeviceAttention, DeviceBatch, DeviceMatrix, GpuStream,
};
use matrixai_model::plan::Plan;
use std::ops::Range;

impl GpuLayers<'_> {
    /// Writes the attention's output for queries and keys to which RoPE has been applied.
    pub(super) fn attend_rotated(
        &mut self,
        (block, micro_batch): (usize, &MicroBatch),
        arrays: [&DeviceArray; 2],
    ) {
        let (on, [qkv, out]) =
            (self.on, arrays.map(|all| all.matrix(all.len() / micro_batch.rows())));
        let GpuScratch { batch, attention, kinds, path, .. } = &mut *self.scratch;
        let layer = (self.tensors.plan, kinds[self.tensors.plan.decoder.layer_kind(block)].0);
        if micro_batch.prefix == 0 {
            return on.attend(&causal(layer, batch, qkv), attention, out);
        }
        for rows in &micro_batch.sequences {
            let (past, [path_qkv, path_out, ..]) = (micro_batch.past(rows), &mut path.arrays);
            load(on, past + rows.len(), &mut path.batch);
            let path_qkv = joined(on, qkv, (past, rows), path_qkv);
            let path_out = on.shaped(path_out, path_qkv.rows(), out.columns());
            on.attend(&causal(layer, &path.batch, path_qkv), attention, path_out);
            on.copy(path_out.row_range(past..path_out.rows()), out.row_range(rows.clone()));
        }
    }

    /// Writes the gradient of the input after RoPE to the last array, which has that input's length.
    pub(super) fn attend_rotated_backward(
        &mut self,
        (block, micro_batch): (usize, &MicroBatch),
        arrays: [&DeviceArray; 4],
    ) {
        let [qkv, out, g, to] = arrays.map(|all| all.matrix(all.len() / micro_batch.rows()));
        let (on, GpuScratch { batch, attention, kinds, path, .. }) = (self.on, &mut *self.scratch);
        let layer = (self.tensors.plan, kinds[self.tensors.plan.decoder.layer_kind(block)].0);
        if micro_batch.prefix == 0 {
            return on.attend_backward(&causal(layer, batch, qkv), attention, [out, g], to);
        }
        for rows in &micro_batch.sequences {
            let (past, [path_qkv, path_out, path_g, path_to]) =
                (micro_batch.past(rows), &mut path.arrays);
            let own = past..past + rows.len();
            load(on, own.end, &mut path.batch);
            // The prefix's queries get their gradient once, as a path of their own.
            on.fit(path_g, own.end * g.columns());
            on.fill(path_g, 0);
            let path_g = path_g.matrix(g.columns());
            on.copy(g.row_range(rows.clone()), path_g.row_range(own.clone()));
            let inputs = causal(layer, &path.batch, joined(on, qkv, (past, rows), path_qkv));
            let saved = [joined(on, out, (past, rows), path_out), path_g];
            let path_to = on.shaped(path_to, own.end, to.columns());
            on.attend_backward(&inputs, attention, saved, path_to);
            on.copy(path_to.row_range(own), to.row_range(rows.clone()));
            if past > 0 {
                let [terms, sums] = [path_to, to]
                    .map(|all| all.row_range(0..past).column_range(out.columns()..to.columns()));
                on.add(terms, sums);
            }
        }
    }
}

/// Describes the attention of a layer with this sliding window.
fn causal<'a>(
    (plan, window): (&Plan, usize),
    batch: &'a DeviceBatch,
    qkv: DeviceMatrix<'a>,
) -> DeviceAttention<'a> {
    DeviceAttention {
        batch,
        qkv,
        cache: None,
        key_heads: plan.decoder.key_heads as usize,
        width: plan.decoder.head_width as usize,
        window,
        is_causal: true,
        scale: plan.score_scale(),
        sinks: None,
    }
}

/// Makes a batch consist of one sequence with this many rows.
fn load(on: &GpuStream, rows: usize, batch: &mut DeviceBatch) {
    on.load_batch([BatchSequence { tokens: &vec![0; rows], position: 0, pages: &[] }], batch);
}

/// Copies the first `past` rows of a matrix, followed by those of a branch.
fn joined<'a>(
    on: &GpuStream,
    all: DeviceMatrix<'_>,
    (past, rows): (usize, &Range<usize>),
    to: &'a mut DeviceArray,
) -> DeviceMatrix<'a> {
    let to = on.shaped(to, past + rows.len(), all.columns());
    if past > 0 {
        on.copy(all.row_range(0..past), to.row_range(0..past));
    }
    on.copy(all.row_range(rows.clone()), to.row_range(past..to.rows()));
    to
}
