//! One row's digest by itself, from the seed alone: what settles who was wrong when two results differ (§1.1 step 5).
//!
//! It costs the row's share of the operations and the making of whatever the row is multiplied by: 1/m of an `igemm` or
//! `fgemm` product and all of its B, 1/b of a `qmlp` and all of its weights. Nothing larger than a row is kept, so a referee
//! needs no memory for it. Rows of `memwalk` follow from the whole table: whoever doubts one walks again.

use matrixai_protocol::drilling::{Kernel, Workload};

use crate::cpu::activate;
use crate::digest;
use crate::fill::Tensor;
use crate::pace::{OPS_PER_DIGESTED_VALUE, OPS_PER_FILLED_BYTE, OPS_PER_MUL_ADD, Pace, Pacer, Stopped};

/// The digest of row `row` of a workload; none where there is no such row, or where a row cannot be had alone.
///
/// # Errors
/// `Stopped` as soon as a tick says so.
pub fn row(workload: &Workload, seed: &[u8; 32], row: u64, pace: &mut dyn Pace) -> Result<Option<u64>, Stopped> {
    if row >= workload.rows() {
        return Ok(None);
    }
    let key = Workload::key(&workload.header(seed));
    let [a, b, c, d, e, ..] = *workload.params();
    let size = |param: u32| param as usize;
    let pacer = &mut Pacer::new(pace);
    let digest = match workload.kernel() {
        Kernel::Igemm => igemm(key, row, (u64::from(a), size(b), size(c)), pacer)?,
        Kernel::Fgemm => fgemm(key, row, (u64::from(a), size(b), size(c)), e == 1, pacer)?,
        Kernel::Qmlp => qmlp(key, row, size(b), (c, d), pacer)?,
        Kernel::Memwalk | Kernel::Program => return Ok(None),
    };
    Ok(Some(digest))
}

fn igemm(key: [u32; 2], row: u64, (m, n, k): (u64, usize, usize), pacer: &mut Pacer<'_>) -> Result<u64, Stopped> {
    let product = (row / m) as u32;
    let mut a = vec![0; k];
    Tensor::new(key, 0, product).bytes_paced(row % m * k as u64, &mut a, pacer)?;
    let mut values = vec![0; n];
    multiply(&a, Tensor::new(key, 1, product), &mut values, pacer)?;
    Ok(digest::of_ints(row, 0, &values))
}

/// The chain of each output: +0, then its products with q ascending, rounded as `fma` says.
fn fgemm(
    key: [u32; 2],
    row: u64,
    (m, n, k): (u64, usize, usize),
    fma: bool,
    pacer: &mut Pacer<'_>,
) -> Result<u64, Stopped> {
    let product = (row / m) as u32;
    let (mut a, mut b, mut sums) = (vec![0.0; k], vec![0.0f32; n], vec![0.0f32; n]);
    Tensor::new(key, 0, product).floats(row % m * k as u64, &mut a);
    for (q, a) in (0u64..).zip(a) {
        Tensor::new(key, 1, product).floats(q * n as u64, &mut b);
        for (sum, b) in sums.iter_mut().zip(&b) {
            *sum = if fma { f32::mul_add(a, *b, *sum) } else { *sum + a * *b };
        }
        pacer.work(n as u64 * (4 * OPS_PER_FILLED_BYTE + OPS_PER_MUL_ADD))?;
    }
    pacer.work(n as u64 * OPS_PER_DIGESTED_VALUE)?;
    Ok(digest::of_floats(row, 0, &sums))
}

fn qmlp(
    key: [u32; 2],
    row: u64,
    width: usize,
    (depth, shift): (u32, u32),
    pacer: &mut Pacer<'_>,
) -> Result<u64, Stopped> {
    let (mut x, mut sums) = (vec![0; width], vec![0; width]);
    Tensor::new(key, 0, 0).bytes_paced(row * width as u64, &mut x, pacer)?;
    for layer in 0..depth {
        multiply(&x, Tensor::new(key, 2, layer), &mut sums, pacer)?;
        for (value, sum) in x.iter_mut().zip(&sums) {
            *value = activate(*sum, shift);
        }
    }
    Ok(digest::of_bytes(row, 0, &x))
}

/// The products of `a` with the rows of a tensor, which are as long as it.
fn multiply(a: &[i8], rows: Tensor, out: &mut [i32], pacer: &mut Pacer<'_>) -> Result<(), Stopped> {
    let mut b = vec![0; a.len()];
    for (value, first) in out.iter_mut().zip((0u64..).step_by(a.len())) {
        rows.bytes_paced(first, &mut b, pacer)?;
        let dot = |sum: i32, (a, b): (&i8, &i8)| sum.wrapping_add(i32::from(*a) * i32::from(*b));
        *value = a.iter().zip(&b).fold(0, dot);
        pacer.work(2 * a.len() as u64)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![set_memory_limit(clippy::unwrap_used)]
    use super::*;
    use crate::{Compute as _, Reference, Unpaced};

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
            let whole = Reference.rows(&workload, &seed, &mut Unpaced).unwrap();
            let alone =
                (0..workload.rows()).map(|number| row(&workload, &seed, number, &mut Unpaced).unwrap().unwrap());
            assert_eq!(alone.collect::<Vec<_>>(), whole, "{kernel}");
            assert_eq!(row(&workload, &seed, workload.rows(), &mut Unpaced), Ok(None));
        }
        let walk = Workload::new(Kernel::Memwalk, [12, 5, 2, 0, 0, 0, 0, 0]).unwrap();
        assert_eq!(row(&walk, &seed, 0, &mut Unpaced), Ok(None));
    }
}
