//! The exact int8 matrix product at the core of `igemm` and `qmlp`: C[i][j] = sum over q of
//! A[i][q] * B[j][q], with both operands contiguous along q.
//!
//! Bytes are widened to i16 once per use, so that the inner loop is the 16-bit pairwise
//! multiply-add that every x86-64 CPU has (pmaddwd, which sums two exact products into 32 bits, and
//! never the saturating pmaddubsw). The loop is written as a dot product with 16 partial sums,
//! because the compiler vectorises that form. It does not vectorise tiles of several dot products,
//! which would need fewer loads.
//!
//! Roofline: a core with two loads per cycle starts one multiply-add of 8 pairs per cycle. That is
//! 16 operations, or 48 Gop/s at 3 GHz, and twice that with 256-bit vectors. Rows of A come from L2
//! once for every 4 rows of B: 2 bytes for 8 operations, or 4 B per cycle.

use std::ops::Range;

use crate::throttle::{Stopped, ThrottleTicker};

/// The number of partial sums in a dot product.
const LANES: usize = 16;
/// The number of rows of B that a row of A is multiplied with while it is in L1.
const TILE: usize = 4;
/// The block size along the inner dimension, a multiple of `LANES`. Four widened rows of B take 16
/// KiB and stay in L1.
const DEPTH: usize = 2048;
/// The number of rows of A that a caller should pass at a time. 64 widened rows of `DEPTH` take 256
/// KiB and stay in L2.
pub(super) const ROWS_A: usize = 64;
/// The number of rows of B (columns of C) that a caller should pass at a time. With `ROWS_A` rows,
/// the product takes 256 KiB.
pub(super) const COLUMNS: usize = 1024;

/// Scratch buffers for the widened rows and the product, reused between calls.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    a: Vec<i16>,
    b: Vec<i16>,
    c: Vec<i32>,
}

/// Multiplies `a` and `b`, whose rows have length `k`, and returns the product in the scratch
/// buffer with one row per row of `a`.
///
/// Sums wrap on overflow, but no kernel overflows because k * 128 * 128 < 2^31.
pub(super) fn multiply<'s>(
    a: &[i8],
    b: &[i8],
    k: usize,
    scratch: &'s mut Scratch,
    ticker: &mut ThrottleTicker<'_>,
) -> Result<&'s [i32], Stopped> {
    let (m, n) = (a.len() / k, b.len() / k);
    scratch.c.clear();
    scratch.c.resize(m * n, 0);
    for from in (0..k).step_by(DEPTH) {
        let to = k.min(from + DEPTH);
        let stride = (to - from).next_multiple_of(LANES);
        widen(a, k, from..to, stride, &mut scratch.a);
        for (b, column) in b.chunks(TILE * k).zip((0..).step_by(TILE)) {
            widen(b, k, from..to, stride, &mut scratch.b);
            for (a, row) in scratch.a.chunks_exact(stride).zip(scratch.c.chunks_exact_mut(n)) {
                for (b, value) in scratch.b.chunks_exact(stride).zip(&mut row[column..]) {
                    *value = value.wrapping_add(dot(a, b));
                }
            }
            ticker.record_ops((2 * m * TILE * stride) as u64)?;
        }
    }
    Ok(&scratch.c)
}

/// Widens the given columns of every row to i16, zero-padded to `stride`.
fn widen(rows: &[i8], k: usize, columns: Range<usize>, stride: usize, out: &mut Vec<i16>) {
    out.clear();
    out.resize(rows.len() / k * stride, 0);
    for (row, out) in rows.chunks_exact(k).zip(out.chunks_exact_mut(stride)) {
        for (wide, &byte) in out.iter_mut().zip(&row[columns.clone()]) {
            *wide = i16::from(byte);
        }
    }
}

/// Returns the dot product of two rows whose length is a multiple of `LANES`.
fn dot(a: &[i16], b: &[i16]) -> i32 {
    let mut sums = [0i32; LANES];
    for (a, b) in a.as_chunks::<LANES>().0.iter().zip(b.as_chunks::<LANES>().0) {
        for lane in 0..LANES {
            sums[lane] =
                sums[lane].wrapping_add(i32::from(a[lane]).wrapping_mul(i32::from(b[lane])));
        }
    }
    sums.iter().fold(0, |sum, &lane| sum.wrapping_add(lane))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::throttle::Unthrottled;

    fn product(a: &[i8], b: &[i8], k: usize) -> Vec<i32> {
        let mut scratch = Scratch::default();
        multiply(a, b, k, &mut scratch, &mut ThrottleTicker::new(&mut Unthrottled))
            .unwrap()
            .to_vec()
    }

    #[test]
    fn the_extremes_fit_at_the_longest_inner_product() {
        let k = matrixai_protocol::drilling::IGEMM_K_MAX as usize;
        assert_eq!(product(&vec![-128; 3 * k], &vec![-128; 2 * k], k), [16_384 * 131_071; 6]);
        assert_eq!(product(&vec![-128; k], &vec![127; 5 * k], k), [-16_256 * 131_071; 5]);
    }

    #[test]
    fn any_shape_is_the_plain_sum() {
        let value = |i: usize| (i.wrapping_mul(2_654_435_761) >> 7) as i8;
        for (m, n, k) in [
            (1, 1, 1),
            (2, 4, 16),
            (3, 5, 17),
            (65, 9, 31),
            (2, 3, DEPTH),
            (3, 6, DEPTH + 1),
            (1, 2, 5000),
        ] {
            let a: Vec<i8> = (0..m * k).map(value).collect();
            let b: Vec<i8> = (0..n * k).map(|i| value(i + 99)).collect();
            let plain = |i: usize, j: usize| {
                (0..k).map(|q| i32::from(a[i * k + q]) * i32::from(b[j * k + q])).sum()
            };
            let expect: Vec<i32> = (0..m * n).map(|at| plain(at / n, at % n)).collect();
            assert_eq!(product(&a, &b, k), expect, "{m} {n} {k}");
        }
    }
}
