//! K2 `fgemm`: an f32 matrix product with a prescribed rounding order (§1.5). Its parameters are m,
//! n, k, T and fma.
//!
//! A_t[m][k] = fill(0, t) and B_t[k][n] = fill(1, t) are floats in [-0.5, 0.5). Unlike in igemm, B
//! is not stored transposed. Each output starts at +0 and accumulates its products in ascending q:
//! acc = RN(acc + RN(a * b)), or acc = fma(a, b, acc) if fma is 1. Its row number is t*m+i. Every
//! output has its own accumulator: SIMD vectors run over j, and blocking over q stores and reloads
//! the f32 accumulator, so no bit changes.
//!
//! The micro-tile has 4 x 8 accumulators. With 128-bit vectors that is 8 registers of sums, 2 of B
//! and broadcasts of A, so each q reads 12 floats for 64 flop. Roofline: a core with two
//! multipliers and two adders of 4 lanes (Zen) does 16 flop per cycle, and one where they share two
//! ports (Intel) does 8, which is 48 or 24 Gflop/s at 3 GHz. If FMA instructions are not compiled
//! in, fma = 1 calls the exact `fmaf` for each product, which gives the same result more slowly.

use crate::digest;
use crate::fill::{PIECE, Tensor};
use crate::throttle::{
    OPS_PER_DIGESTED_VALUE, OPS_PER_FILLED_BYTE, OPS_PER_MUL_ADD, Stopped, ThrottleTicker,
};

/// The dimensions of a micro-tile of the matrix product's output.
const TILE_M: usize = 4;
const TILE_N: usize = 8;
/// The block size along q. 8 columns of B take 16 KiB and stay in L1.
const DEPTH: usize = 512;
/// The number of rows of A per block. 64 rows of `DEPTH` take 128 KiB and stay in L2.
const ROWS: usize = 64;
/// The number of columns per block, a multiple of `TILE_N`. With `ROWS` rows, the product takes 256
/// KiB.
const COLUMNS: usize = 1024;

pub(super) fn rows<const FMA: bool>(
    key: [u32; 2],
    (m, n, k): (usize, usize, usize),
    times: u32,
    ticker: &mut ThrottleTicker<'_>,
) -> Result<Vec<u64>, Stopped> {
    let mut digests = Vec::new();
    let (mut a, mut b, mut c) = (Vec::new(), Vec::new(), Vec::new());
    for t in 0..times {
        pack_columns(Tensor::new(key, 1, t), n, k, &mut b, ticker)?;
        for first in (0..m).step_by(ROWS) {
            let count = ROWS.min(m - first);
            pack_rows(Tensor::new(key, 0, t), first, count, k, &mut a, ticker)?;
            let row = u64::from(t) * m as u64 + first as u64;
            let begin = digests.len();
            digests.resize(begin + count, 0u64);
            for (b, column) in b.chunks(COLUMNS * k).zip((0..).step_by(COLUMNS)) {
                let width = multiply::<FMA>(&a, b, k, &mut c, ticker)?;
                let columns = width.min(n - column);
                for ((digest, values), row) in
                    digests[begin..].iter_mut().zip(c.chunks_exact(width)).zip(row..)
                {
                    *digest = digest.wrapping_add(digest::of_floats(
                        row,
                        column as u64,
                        &values[..columns],
                    ));
                    ticker.record_ops(columns as u64 * OPS_PER_DIGESTED_VALUE)?;
                }
            }
        }
    }
    Ok(digests)
}

/// Generates B[k][n] packed as column tiles: a tile's columns at q = 0, then at q = 1, and so on.
/// The padding columns of the last tile stay zero, and their results are ignored.
fn pack_columns(
    tensor: Tensor,
    n: usize,
    k: usize,
    out: &mut Vec<f32>,
    ticker: &mut ThrottleTicker<'_>,
) -> Result<(), Stopped> {
    out.resize(n.next_multiple_of(TILE_N) * k, 0.0);
    let mut piece = [0.0; PIECE];
    for q in 0..k {
        for from in (0..n).step_by(PIECE) {
            let piece = &mut piece[..PIECE.min(n - from)];
            tensor.floats((q * n + from) as u64, piece);
            for (columns, tile) in
                piece.chunks(TILE_N).zip(out[from * k..].chunks_exact_mut(TILE_N * k))
            {
                tile[q * TILE_N..][..columns.len()].copy_from_slice(columns);
            }
            ticker.record_ops(4 * piece.len() as u64 * OPS_PER_FILLED_BYTE)?;
        }
    }
    Ok(())
}

/// Generates rows `first..first + count` of A[m][k] packed as row tiles, in the same way as
/// `pack_columns`.
fn pack_rows(
    tensor: Tensor,
    first: usize,
    count: usize,
    k: usize,
    out: &mut Vec<f32>,
    ticker: &mut ThrottleTicker<'_>,
) -> Result<(), Stopped> {
    out.resize(count.next_multiple_of(TILE_M) * k, 0.0);
    let mut piece = [0.0; PIECE];
    for (row, lane) in (0..count).zip((0..TILE_M).cycle()) {
        let tile = &mut out[(row - lane) * k..][..TILE_M * k];
        for from in (0..k).step_by(PIECE) {
            let piece = &mut piece[..PIECE.min(k - from)];
            tensor.floats(((first + row) * k + from) as u64, piece);
            for (slot, &value) in
                tile[from * TILE_M..].as_chunks_mut::<TILE_M>().0.iter_mut().zip(piece.iter())
            {
                slot[lane] = value;
            }
            ticker.record_ops(4 * piece.len() as u64 * OPS_PER_FILLED_BYTE)?;
        }
    }
    Ok(())
}

/// Writes the product of packed `a` and `b` into `c` in row-major order, and returns the row
/// length. Both dimensions of `c` are rounded up to whole tiles.
fn multiply<const FMA: bool>(
    a: &[f32],
    b: &[f32],
    k: usize,
    c: &mut Vec<f32>,
    ticker: &mut ThrottleTicker<'_>,
) -> Result<usize, Stopped> {
    let (m, n) = (a.len() / k, b.len() / k);
    c.clear();
    c.resize(m * n, 0.0);
    for from in (0..k).step_by(DEPTH) {
        let depth = DEPTH.min(k - from);
        for (b, column) in b.chunks_exact(TILE_N * k).zip((0..).step_by(TILE_N)) {
            let b = &b[from * TILE_N..][..depth * TILE_N];
            for (a, c) in a.chunks_exact(TILE_M * k).zip(c.chunks_exact_mut(TILE_M * n)) {
                let a = &a[from * TILE_M..][..depth * TILE_M];
                let mut tile = [[0.0; TILE_N]; TILE_M];
                for (accumulators, row) in tile.iter_mut().zip(c.chunks_exact(n)) {
                    accumulators.copy_from_slice(&row[column..column + TILE_N]);
                }
                let tile = micro_kernel::<FMA>(a, b, tile);
                for (accumulators, row) in tile.iter().zip(c.chunks_exact_mut(n)) {
                    row[column..column + TILE_N].copy_from_slice(accumulators);
                }
            }
            ticker
                .record_ops((m * TILE_N * depth) as u64 * if FMA { OPS_PER_MUL_ADD } else { 2 })?;
        }
    }
    Ok(n)
}

/// The micro-kernel, which adds the products of packed operands to 4 x 8 accumulators.
#[inline]
fn micro_kernel<const FMA: bool>(
    a: &[f32],
    b: &[f32],
    mut accumulators: [[f32; TILE_N]; TILE_M],
) -> [[f32; TILE_N]; TILE_M] {
    for (a, b) in a.as_chunks::<TILE_M>().0.iter().zip(b.as_chunks::<TILE_N>().0) {
        for (row, &a) in accumulators.iter_mut().zip(a) {
            for (accumulator, &b) in row.iter_mut().zip(b) {
                *accumulator = if FMA { a.mul_add(b, *accumulator) } else { *accumulator + a * b };
            }
        }
    }
    accumulators
}
