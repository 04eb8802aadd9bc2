//! Recomputes the digest of a single row from the seed, which decides who was wrong when two
//! results differ (§1.1 step 5).
//!
//! The cost is the row's share of the operations plus generating the other operand: 1/m of an
//! `igemm` or `fgemm` product and all of its B, or 1/b of a `qmlp` and all of its weights. Nothing
//! larger than a row is stored, so the verifier needs almost no memory. Rows of `memwalk` depend on
//! the whole table, so verifying one means repeating the whole walk.

use matrixai_protocol::drilling::{Kernel, Workload};

use crate::cpu::activate;
use crate::digest;
use crate::fill::Tensor;
use crate::throttle::{
    OPS_PER_DIGESTED_VALUE, OPS_PER_FILLED_BYTE, OPS_PER_MUL_ADD, Stopped, Throttle, ThrottleTicker,
};

/// Computes the digest of row `row` of a workload. Returns `None` if the row is out of range or the
/// kernel's rows cannot be computed individually.
///
/// # Errors
/// Returns `Stopped` as soon as a tick does.
pub fn row(
    workload: &Workload,
    seed: &[u8; 32],
    row: u64,
    throttle: &mut dyn Throttle,
) -> Result<Option<u64>, Stopped> {
    if row >= workload.rows() {
        return Ok(None);
    }
    let key = Workload::key(&workload.header(seed));
    let [a, b, c, d, e, ..] = *workload.params();
    let size = |param: u32| param as usize;
    let ticker = &mut ThrottleTicker::new(throttle);
    let digest = match workload.kernel() {
        Kernel::Igemm => igemm(key, row, (u64::from(a), size(b), size(c)), ticker)?,
        Kernel::Fgemm => fgemm(key, row, (u64::from(a), size(b), size(c)), e == 1, ticker)?,
        Kernel::Qmlp => qmlp(key, row, size(b), (c, d), ticker)?,
        Kernel::Memwalk | Kernel::Program => return Ok(None),
    };
    Ok(Some(digest))
}

fn igemm(
    key: [u32; 2],
    row: u64,
    (m, n, k): (u64, usize, usize),
    ticker: &mut ThrottleTicker<'_>,
) -> Result<u64, Stopped> {
    let product = (row / m) as u32;
    let mut a = vec![0; k];
    Tensor::new(key, 0, product).bytes_throttled(row % m * k as u64, &mut a, ticker)?;
    let mut values = vec![0; n];
    multiply(&a, Tensor::new(key, 1, product), &mut values, ticker)?;
    Ok(digest::of_ints(row, 0, &values))
}

/// Computes one `fgemm` row. Each output starts at +0 and accumulates its products in ascending q,
/// fused if `fma` is set.
fn fgemm(
    key: [u32; 2],
    row: u64,
    (m, n, k): (u64, usize, usize),
    fma: bool,
    ticker: &mut ThrottleTicker<'_>,
) -> Result<u64, Stopped> {
    let product = (row / m) as u32;
    let (mut a, mut b, mut sums) = (vec![0.0; k], vec![0.0f32; n], vec![0.0f32; n]);
    Tensor::new(key, 0, product).floats(row % m * k as u64, &mut a);
    for (q, a) in (0u64..).zip(a) {
        Tensor::new(key, 1, product).floats(q * n as u64, &mut b);
        for (sum, b) in sums.iter_mut().zip(&b) {
            *sum = if fma { f32::mul_add(a, *b, *sum) } else { *sum + a * *b };
        }
        ticker.record_ops(n as u64 * (4 * OPS_PER_FILLED_BYTE + OPS_PER_MUL_ADD))?;
    }
    ticker.record_ops(n as u64 * OPS_PER_DIGESTED_VALUE)?;
    Ok(digest::of_floats(row, 0, &sums))
}

fn qmlp(
    key: [u32; 2],
    row: u64,
    width: usize,
    (depth, shift): (u32, u32),
    ticker: &mut ThrottleTicker<'_>,
) -> Result<u64, Stopped> {
    let (mut x, mut sums) = (vec![0; width], vec![0; width]);
    Tensor::new(key, 0, 0).bytes_throttled(row * width as u64, &mut x, ticker)?;
    for layer in 0..depth {
        multiply(&x, Tensor::new(key, 2, layer), &mut sums, ticker)?;
        for (value, sum) in x.iter_mut().zip(&sums) {
            *value = activate(*sum, shift);
        }
    }
    Ok(digest::of_bytes(row, 0, &x))
}

/// Computes the dot product of `a` with each row of a tensor whose rows have the same length.
fn multiply(
    a: &[i8],
    rows: Tensor,
    out: &mut [i32],
    ticker: &mut ThrottleTicker<'_>,
) -> Result<(), Stopped> {
    let mut b = vec![0; a.len()];
    for (value, first) in out.iter_mut().zip((0u64..).step_by(a.len())) {
        rows.bytes_throttled(first, &mut b, ticker)?;
        let dot = |sum: i32, (a, b): (&i8, &i8)| sum.wrapping_add(i32::from(*a) * i32::from(*b));
        *value = a.iter().zip(&b).fold(0, dot);
        ticker.record_ops(2 * a.len() as u64)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Compute as _, Reference, Unthrottled};

    #[test]
    fn every_row_is_the_one_of_the_whole() {
        let seed = std::array::from_fn(|i| i as u8);
        for (kernel, params) in [
            (Kernel::Igemm, [3, 5, 17, 2, 0, 0, 0, 0]),
            (Kernel::Fgemm, [3, 9, 6, 2, 0, 0, 0, 0]),
            (Kernel::Fgemm, [2, 7, 11, 1, 1, 0, 0, 0]),
            (Kernel::Qmlp, [4, 64, 3, 8, 0, 0, 0, 0]),
        ] {
            let workload = Workload::new(kernel, params).unwrap();
            let whole = Reference.rows(&workload, &seed, &mut Unthrottled).unwrap();
            let alone = (0..workload.rows())
                .map(|number| row(&workload, &seed, number, &mut Unthrottled).unwrap().unwrap());
            assert_eq!(alone.collect::<Vec<_>>(), whole, "{kernel}");
            assert_eq!(row(&workload, &seed, workload.rows(), &mut Unthrottled), Ok(None));
        }
        let walk = Workload::new(Kernel::Memwalk, [12, 5, 2, 0, 0, 0, 0, 0]).unwrap();
        assert_eq!(row(&walk, &seed, 0, &mut Unthrottled), Ok(None));
    }
}
