//! Defines the order of every sum: in matrix products, over positions and along a row.

use super::functions::exp;
use matrixai_kernels::exact::int8_dot;
use matrixai_protocol::language::Precision;

/// The number of terms of a dot product that share one accumulator. The block sums of a longer dot
/// product are added in order.
pub(crate) const BLOCK: usize = 256;

/// A strided matrix view whose element (i, j) is `data[i * row_step + j * column_step]`.
#[derive(Clone, Copy)]
pub(crate) struct Matrix<'a> {
    pub(crate) data: &'a [f32],
    pub(crate) rows: usize,
    columns: usize,
    row_step: usize,
    column_step: usize,
}

impl<'a> Matrix<'a> {
    pub(crate) fn new(data: &'a [f32], columns: usize) -> Self {
        assert_eq!(data.len() % columns, 0);
        Matrix { data, rows: data.len() / columns, columns, row_step: columns, column_step: 1 }
    }

    pub(crate) fn transposed(self) -> Self {
        Matrix {
            rows: self.columns,
            columns: self.rows,
            row_step: self.column_step,
            column_step: self.row_step,
            ..self
        }
    }

    fn at(self, row: usize, column: usize) -> f32 {
        self.data[row * self.row_step + column * self.column_step]
    }
}

/// Computes `out[i][j] += Σ a[i][k] · b[k][j]`. Each block of k is accumulated from +0 with fused
/// multiply-add, and the block sums are added to `out` in order.
pub(crate) fn add_product(a: Matrix<'_>, b: Matrix<'_>, out: &mut [f32]) {
    for (i, row) in out.chunks_exact_mut(b.columns).enumerate() {
        for (j, total) in row.iter_mut().enumerate() {
            for start in (0..a.columns).step_by(BLOCK) {
                let mut sum = 0.0;
                for k in start..a.columns.min(start + BLOCK) {
                    sum = a.at(i, k).mul_add(b.at(k, j), sum);
                }
                *total += sum;
            }
        }
    }
}

/// Returns the product of activations with frozen weights. In int8, `int8_dot` defines each result.
pub(crate) fn weight_product(x: Matrix<'_>, w: Matrix<'_>, precision: Precision) -> Vec<f32> {
    let mut out = vec![0.0; x.rows * w.columns];
    if precision == Precision::F32 {
        add_product(x, w, &mut out);
        return out;
    }
    for (index, total) in out.iter_mut().enumerate() {
        let (i, j) = (index / w.columns, index % w.columns);
        let (row, column): (Vec<_>, Vec<_>) = (0..w.rows).map(|k| (x.at(i, k), w.at(k, j))).unzip();
        *total = int8_dot(0.0, &row, &column);
    }
    out
}

/// Computes `out[j] += Σ a[i][j] · b[i][j]` over the rows of one sequence, in the same blocks as a
/// matrix product. Each position has `heads` consecutive rows, and a block counts positions.
pub(crate) fn add_column_products(a: &[f32], b: &[f32], heads: usize, out: &mut [f32]) {
    let (width, block) = (out.len(), BLOCK * heads);
    for (a, b) in a.chunks(block * width).zip(b.chunks(block * width)) {
        let mut sums = vec![0.0_f32; width];
        for (a, b) in a.chunks_exact(width).zip(b.chunks_exact(width)) {
            for ((sum, a), b) in sums.iter_mut().zip(a).zip(b) {
                *sum = a.mul_add(*b, *sum);
            }
        }
        add(out, &sums);
    }
}

pub(crate) fn add(to: &mut [f32], x: &[f32]) {
    for (to, x) in to.iter_mut().zip(x) {
        *to += x;
    }
}

/// Returns Σ x[i] · y[i] along a row. Each piece of 4,096 elements is summed in 16 lanes, which are
/// then reduced pairwise.
pub(crate) fn dot(x: &[f32], y: &[f32]) -> f32 {
    let mut total = 0.0;
    for (x, y) in x.chunks(4096).zip(y.chunks(4096)) {
        let mut lanes = [0.0_f32; 16];
        for (x, y) in x.chunks(16).zip(y.chunks(16)) {
            for ((lane, x), y) in lanes.iter_mut().zip(x).zip(y) {
                *lane = x.mul_add(*y, *lane);
            }
        }
        total += fold(lanes);
    }
    total
}

/// Returns Σ x[i] along a row, in the same order as [`dot`].
pub(crate) fn sum(x: &[f32]) -> f32 {
    let mut total = 0.0;
    for x in x.chunks(4096) {
        let mut lanes = [0.0_f32; 16];
        for x in x.chunks(16) {
            add(&mut lanes, x);
        }
        total += fold(lanes);
    }
    total
}

fn fold(mut lanes: [f32; 16]) -> f32 {
    for half in [8, 4, 2, 1] {
        for l in 0..half {
            lanes[l] += lanes[l + half];
        }
    }
    lanes[0]
}

/// Turns a row into its softmax and returns the largest entry and the sum of the exponentials.
pub(crate) fn softmax(row: &mut [f32]) -> (f32, f32) {
    let top = row.iter().fold(f32::NEG_INFINITY, |top, &x| if x > top { x } else { top });
    for x in row.iter_mut() {
        *x = exp(*x - top);
    }
    let total = sum(row);
    for x in row.iter_mut() {
        *x /= total;
    }
    (top, total)
}
