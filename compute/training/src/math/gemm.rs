//! The matrix product of DT32-v1, in which every output is the unfused sequential sum
//! `acc = acc + a * b` from +0 in ascending k.
//!
//! The kernels compute it as a product with a single summation block. They add that block to +0,
//! which changes no bit, because an unfused sum that starts at +0 is never −0.

use matrixai_kernels::exact::{InstructionSet, MatrixMut, Product};
pub(crate) use matrixai_kernels::exact::{Matrix, ProductScratch as Scratch};

use crate::throttle::{Meter, Stopped};

/// Computes `c[m][n] = Σ_k a[m][k] * b[k][n]`, where `c` and `b` are row-major with `n` columns.
pub(crate) fn gemm(
    a: Matrix<'_>,
    b: &[f32],
    n: usize,
    c: &mut [f32],
    scratch: &mut Scratch,
    meter: &mut Meter<'_>,
) -> Result<(), Stopped> {
    let ends = [a.columns()];
    let product = Product::of(a, Matrix::new(b, n)).in_blocks(&ends).unfused();
    let mut spend = |ops| meter.record_ops(ops as u64).map_err(|_| matrixai_kernels::Stopped);
    product
        .compute(InstructionSet::fastest(), MatrixMut::new(c, n), scratch, &mut spend)
        .map_err(|_| Stopped)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "no other machine reproduces the values of a test")]
mod tests {
    use super::*;

    fn numbers(count: usize, seed: u32) -> Vec<f32> {
        let mut x = seed;
        (0..count)
            .map(|_| {
                x = x.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                (x >> 8) as f32 / 16_777_216.0 - 0.5
            })
            .collect()
    }

    fn product(a: Matrix<'_>, b: &[f32], n: usize) -> Vec<f32> {
        let mut c = vec![f32::NAN; a.rows() * n];
        let mut free = || Ok(());
        let done = gemm(a, b, n, &mut c, &mut Scratch::default(), &mut Meter::new(&mut free));
        assert_eq!(done, Ok(()));
        c
    }

    /// The naive reference matrix product, which computes one sequential sum at a time.
    fn reference_product(a: Matrix<'_>, b: &[f32], n: usize) -> Vec<u32> {
        let mut c = Vec::new();
        for row in 0..a.rows() {
            for column in 0..n {
                let mut acc = 0.0f32;
                for k in 0..a.columns() {
                    acc += a.at(row, k) * b[k * n + column];
                }
                c.push(acc.to_bits());
            }
        }
        c
    }

    #[test]
    fn tiles_match_the_reference_in_every_shape() {
        for m in [1, 3, 4, 5, 16] {
            for n in [1, 7, 8, 10, 33] {
                for k in [1, 2, 64, 129, 600] {
                    let (a, b) = (numbers(m * k, 1), numbers(k * n, 2));
                    let a = Matrix::new(&a, k);
                    let got: Vec<u32> = product(a, &b, n).iter().map(|x| x.to_bits()).collect();
                    assert_eq!(got, reference_product(a, &b, n), "{m} x {k} x {n}");
                }
            }
        }
    }

    #[test]
    fn a_transposed_operand_is_the_same_matrix() {
        let (rows, columns, n) = (13, 22, 9);
        let (data, b) = (numbers(rows * columns, 3), numbers(rows * n, 4));
        let seen = Matrix::new(&data, columns).transposed();
        let got: Vec<u32> = product(seen, &b, n).iter().map(|x| x.to_bits()).collect();
        assert_eq!(got, reference_product(seen, &b, n));
    }

    #[test]
    fn a_product_is_not_fused() {
        // a*a = 1 + 2^-11 + 2^-24 rounds to 1 + 2^-11, so the unfused sum is 0; a fused one would
        // keep 2^-24.
        let a = 1.0 + 2f32.powi(-12);
        let got = product(Matrix::new(&[1.0 + 2f32.powi(-11), a], 2), &[-1.0, a], 1);
        assert_eq!(got[0].to_bits(), 0);
    }
}
