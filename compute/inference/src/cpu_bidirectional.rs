//! An encoder's attention on the CPU, in which every token of a text sees all others.

use crate::backend::SequenceChunk;
use matrixai_kernels::{
    Stopped,
    exact::{Floats, Matrix, MatrixMut, PoolScope, Product, ProductScratch, ThreadContext},
};
use matrixai_model::encoder::RELATIVE_BUCKETS;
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
    /// The bias for each offset of a key from its query, from the most negative offset on.
    biases: Vec<f32>,
    product: ProductScratch,
}

impl BidirectionalAttention {
    /// Computes the attention within each text, with one task for each text and head.
    pub(crate) fn attend(
        &self,
        scope: &mut PoolScope<'_>,
        texts: &[SequenceChunk<'_>],
        heads: (usize, f32),
        qkv: Matrix<'_>,
        out: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        self.attend_with_bias(scope, texts, (heads, None), qkv, out)
    }

    /// Works like [`Self::attend`], with an optional relative attention bias, which has a row for
    /// each bucket and a column for each head.
    pub(crate) fn attend_with_bias(
        &self,
        scope: &mut PoolScope<'_>,
        texts: &[SequenceChunk<'_>],
        ((heads, scale), bias): ((usize, f32), Option<&[f32]>),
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
                tasks.push((head, inputs, out.take_columns(head_width)));
            }
            top += rows;
        }
        let unused = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        scope.each(tasks.into_iter(), |thread, (head, inputs, out)| {
            let mut scratch = unused().pop().unwrap_or_default();
            scratch.biases.clear();
            if let Some(bias) = bias {
                let tokens = inputs[0].rows() as i64;
                let buckets = (1 - tokens..tokens).map(relative_bucket);
                scratch.biases.extend(buckets.map(|bucket| bias[bucket * heads + head]));
            }
            let outcome = attend_head(thread, &mut scratch, inputs, scale, out);
            unused().push(scratch);
            outcome
        })
    }
}

/// Returns the bucket of a key's position minus its query's, as in T5 (Raffel et al., arXiv
/// 1910.10683). Each direction has 8 buckets for the distances below 8, and 8 logarithmic ones.
fn relative_bucket(offset: i64) -> usize {
    const PER_DIRECTION: u64 = RELATIVE_BUCKETS as u64 / 2;
    let distance = offset.unsigned_abs();
    // The definition 8 + ⌊8 · log(d / 8) / log(128 / 8)⌋ equals ⌊log₂ d²⌋ + 2, which is exact.
    let bucket = if distance < 8 { distance } else { u64::from((distance * distance).ilog2()) + 2 };
    (bucket.min(PER_DIRECTION - 1) + if offset > 0 { PER_DIRECTION } else { 0 }) as usize
}

/// Writes softmax(scale · Q · Kᵀ + bias) · V to `out`. There is no bias if `biases` is empty.
fn attend_head(
    thread: &mut ThreadContext<'_>,
    HeadScratch { scores, biases, product }: &mut HeadScratch,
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
        for (query, row) in (top..).zip(scores.chunks_exact_mut(pitch)) {
            if biases.is_empty() {
                simd.softmax(row, tokens, scale);
            } else {
                simd.scale(&mut row[..tokens], scale);
                simd.add(&mut row[..tokens], &biases[tokens - 1 - query..][..tokens]);
                simd.softmax(row, tokens, 1.0);
            }
        }
        let weights = Matrix::new(scores, pitch).part(0..rows, 0..tokens);
        Product::of(weights, values).compute(simd, out, product, record_ops)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::relative_bucket;

    #[test]
    fn buckets_equal_those_of_pytorch_at_all_distances() {
        // These are the smallest distances of the buckets of `MPNetEncoder.relative_position_bucket`.
        let starts = [0, 1, 2, 3, 4, 5, 6, 7, 8, 12, 16, 23, 32, 46, 64, 91];
        assert_eq!(relative_bucket(0), 0);
        for distance in 1..=1 << 16 {
            let bucket = starts.partition_point(|start| *start <= distance) - 1;
            assert_eq!([-distance, distance].map(relative_bucket), [bucket, bucket + 16]);
        }
    }
}
