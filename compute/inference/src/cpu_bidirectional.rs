//! An encoder's attention on the CPU, in which every token of a text sees all others.

use crate::backend::SequenceChunk;
use matrixai_kernels::{
    Stopped,
    exact::{Floats, Matrix, MatrixMut, PoolScope, Product, ProductScratch, ThreadContext},
};
use std::sync::{Mutex, PoisonError};

/// The number of queries whose attention weights exist at a time on each thread.
const QUERY_ROWS: usize = 96;
/// The softmax kernel needs rows that are padded to a multiple of this length.
const SOFTMAX_LANES: usize = 16;

/// The attention buffers that no thread is using.
#[derive(Debug, Default)]
pub(crate) struct BidirectionalAttention(Mutex<Vec<HeadScratch>>);

#[derive(Debug, Default)]
struct HeadScratch {
    scores: Floats,
    product: ProductScratch,
}

impl BidirectionalAttention {
    /// Computes the attention within each text, with one task for each text and head.
    pub(crate) fn attend(
        &self,
        scope: &mut PoolScope<'_>,
        texts: &[SequenceChunk<'_>],
        (heads, scale): (usize, f32),
        qkv: Matrix<'_>,
        mut out: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let (width, head_width) = (out.columns(), out.columns() / heads);
        let (mut tasks, mut top) = (Vec::with_capacity(texts.len() * heads), 0);
        for rows in texts.iter().map(|text| text.tokens.len()) {
            let mut out = out.take_rows(rows);
            for head in 0..heads {
                let firsts = [0, 1, 2].map(|part| part * width + head * head_width);
                let inputs = firsts.map(|at| qkv.part(top..top + rows, at..at + head_width));
                tasks.push((inputs, out.take_columns(head_width)));
            }
            top += rows;
        }
        let unused = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        scope.each(tasks.into_iter(), |thread, (inputs, out)| {
            let mut scratch = unused().pop().unwrap_or_default();
            let outcome = attend_head(thread, &mut scratch, inputs, scale, out);
            unused().push(scratch);
            outcome
        })
    }
}

/// Writes softmax(scale · Q · Kᵀ) · V to `out`.
fn attend_head(
    thread: &mut ThreadContext<'_>,
    HeadScratch { scores, product }: &mut HeadScratch,
    [queries, keys, values]: [Matrix<'_>; 3],
    scale: f32,
    mut out: MatrixMut<'_>,
) -> Result<(), Stopped> {
    let (simd, tokens, width) = (thread.instructions, keys.rows(), keys.columns());
    let pitch = tokens.next_multiple_of(SOFTMAX_LANES);
    let record_ops = &mut |ops| thread.record_ops(ops);
    for top in (0..tokens).step_by(QUERY_ROWS) {
        let out = out.take_rows(QUERY_ROWS);
        let (rows, scores) = (out.rows(), scores.fit(out.rows() * pitch));
        Product::of(queries.part(top..top + rows, 0..width), keys.transposed()).compute(
            simd,
            MatrixMut::new(scores, pitch).part(0..rows, 0..tokens),
            product,
            record_ops,
        )?;
        for row in scores.chunks_exact_mut(pitch) {
            simd.softmax(row, tokens, scale);
        }
        let weights = Matrix::new(scores, pitch).part(0..rows, 0..tokens);
        Product::of(weights, values).compute(simd, out, product, record_ops)?;
    }
    Ok(())
}
