//! The SIMD loops of the gated delta rule and of its gradient. Every sum over the rows of S starts at +0,
//! and takes the rows in order with fused multiply-add.

use super::{Segment, TokenGates};
use crate::exact::{
    lanes::{LANES, Lanes, vectorised},
    rows::fold,
};

type Line = [f32; LANES];

/// The arrays of one token's backward pass.
pub(super) struct TokenGradients<'a> {
    /// The matrix S before the token and after it.
    pub(super) matrices: [&'a [f32]; 2],
    /// The gradient of the padded output.
    pub(super) output: &'a [f32],
    /// The gradient of S after the token, which becomes that of S before it.
    pub(super) matrix: &'a mut [f32],
    /// The gradients of the query, the key and the padded value.
    pub(super) features: &'a mut [f32],
    /// Room for the lanes of the sums that give the first two of those.
    pub(super) lanes: &'a mut [f32],
}

vectorised! {
    /// Advances `matrix` by a segment's tokens, and writes their u and their outputs to `results`. Unless
    /// `matrices` is empty, it receives the matrix after each token.
    pub(super) fn delta_recurrence<V>(segment: &Segment, matrix: &mut [f32], results: &mut [f32], matrices: &mut [f32]) {
        let (lines, results) = (matrix.as_chunks_mut().0, results.as_chunks_mut().0);
        let (matrices, panels, mut panel) = (matrices.as_chunks_mut().0, segment.padded / LANES, 0);
        // Two panels give four independent sums, which hide the latency of a multiply-add.
        while V::SUMS > 6 && panel + 2 <= panels {
            advance::<V, 2>(segment, panel, lines, results, matrices);
            panel += 2;
        }
        for panel in panel..panels {
            advance::<V, 1>(segment, panel, lines, results, matrices);
        }
    }

    /// Runs one token of the recurrence backwards, and returns the gradients of its β and its decay.
    pub(super) fn delta_token_backward<V>(segment: &Segment, token: usize, to: TokenGradients<'_>) -> [f32; 2] {
        let ([query, key, value], recalled) = (segment.token(token), segment.result(token).0);
        let (TokenGates { beta, decay, .. }, rows, zero) = (segment.gates[token], key.len(), V::splat(0.0));
        let (beta, decay, query) = (V::splat(beta), V::splat(decay), &query[..rows]);
        let (of_vectors, of_value) = to.features.split_at_mut(2 * rows);
        to.lanes.fill(0.0);
        let (of_query, of_key) = to.lanes.as_chunks_mut::<LANES>().0.split_at_mut(rows);
        let (of_key, mut of_beta, mut of_decay) = (&mut of_key[..rows], zero, zero);
        for (panel, gradient) in to.matrix.as_chunks_mut::<LANES>().0.chunks_exact_mut(rows).enumerate() {
            let before = &to.matrices[0].as_chunks::<LANES>().0[panel * rows..][..rows];
            let after = &to.matrices[1].as_chunks::<LANES>().0[panel * rows..][..rows];
            let (g, u) = (line::<V>(to.output, panel), line::<V>(recalled, panel));
            let (gradient, error) = (&mut gradient[..rows], line::<V>(value, panel) - decay * u);
            let (mut of_delta, mut through_decay) = (zero, zero);
            for row in 0..rows {
                let sum = V::splat(query[row]).mul_add(g, V::from_array(gradient[row]));
                gradient[row] = sum.to_array();
                of_delta = V::splat(key[row]).mul_add(sum, of_delta);
                through_decay = sum.mul_add(V::from_array(before[row]), through_decay);
                of_query[row] = V::from_array(after[row]).mul_add(g, V::from_array(of_query[row])).to_array();
            }
            let (delta, of_error) = (beta * error, beta * of_delta);
            let of_u = zero - decay * of_error;
            of_value.as_chunks_mut().0[panel] = of_error.to_array();
            of_beta = of_delta.mul_add(error, of_beta);
            of_decay = of_decay + (through_decay - of_error * u);
            for row in 0..rows {
                let sum = V::from_array(gradient[row]);
                let terms = sum.mul_add(delta, V::from_array(of_key[row]));
                of_key[row] = V::from_array(before[row]).mul_add(of_u, terms).to_array();
                gradient[row] = V::splat(key[row]).mul_add(of_u, decay * sum).to_array();
            }
        }
        for (total, lanes) in of_vectors.iter_mut().zip(to.lanes.as_chunks::<LANES>().0) {
            *total = fold(V::from_array(*lanes));
        }
        [fold(of_beta), fold(of_decay)]
    }
}

#[inline(always)]
fn line<V: Lanes>(row: &[f32], panel: usize) -> V {
    V::from_array(row.as_chunks().0[panel])
}

/// Advances `N` panels by all tokens. One pass over a panel updates it, and gives both the token's output
/// and the next token's u.
#[inline(always)]
#[allow(clippy::needless_range_loop)] // counted loops unroll into registers
fn advance<V: Lanes, const N: usize>(
    segment: &Segment,
    first: usize,
    lines: &mut [Line],
    results: &mut [Line],
    matrices: &mut [Line],
) {
    let (rows, panels, tokens) = (segment.key_width, segment.padded / LANES, segment.gates.len());
    let mut rest = &mut lines[first * rows..];
    let mut own: [&mut [Line]; N] = [(); N].map(|()| Default::default());
    for panel in 0..N {
        (own[panel], rest) = std::mem::take(&mut rest).split_at_mut(rows);
    }
    let (zero, key) = (V::splat(0.0), &segment.token(0)[1][..rows]);
    let mut recalled = [zero; N];
    for row in 0..rows {
        for panel in 0..N {
            recalled[panel] =
                V::splat(key[row]).mul_add(V::from_array(own[panel][row]), recalled[panel]);
        }
    }
    for (token, gates) in segment.gates.iter().enumerate() {
        let ([query, key, value], decay) = (segment.token(token), V::splat(gates.decay));
        let (query, key, next) =
            (&query[..rows], &key[..rows], &segment.token((token + 1) % tokens)[1][..rows]);
        let (mut deltas, mut outputs) = ([zero; N], [zero; N]);
        for panel in 0..N {
            deltas[panel] =
                V::splat(gates.beta) * (line::<V>(value, first + panel) - decay * recalled[panel]);
            results[2 * token * panels + first + panel] = recalled[panel].to_array();
        }
        recalled = [zero; N];
        for row in 0..rows {
            for panel in 0..N {
                let updated = V::splat(key[row])
                    .mul_add(deltas[panel], decay * V::from_array(own[panel][row]));
                own[panel][row] = updated.to_array();
                outputs[panel] = V::splat(query[row]).mul_add(updated, outputs[panel]);
                recalled[panel] = V::splat(next[row]).mul_add(updated, recalled[panel]);
            }
        }
        for panel in 0..N {
            results[(2 * token + 1) * panels + first + panel] = outputs[panel].to_array();
            if !matrices.is_empty() {
                matrices[(token * panels + first + panel) * rows..][..rows]
                    .copy_from_slice(own[panel]);
            }
        }
    }
}
