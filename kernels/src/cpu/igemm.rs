//! K1 `igemm`: an exact int8 matrix product, the basic operation of quantised inference (§1.5). Its
//! parameters are m, n, k and T.
//!
//! For t < T, A_t[m][k] = fill(0, t), Bt_t[n][k] = fill(1, t), and C_t[i][j] is the sum of
//! A[i][q] * B[j][q] in i32. The row number is t*m+i.
//!
//! See `bytes` for the roofline of a core. With 2mnk operations on (m + n)k bytes, the kernel is
//! compute bound from n = 64. Generating the inputs costs about 1 ns per byte once per product, and
//! digests cost about 2 ns per element, which together is 3% at n = 1024.

use super::bytes::{COLUMNS, ROWS_A, Scratch, multiply};
use crate::digest;
use crate::fill::Tensor;
use crate::throttle::{OPS_PER_DIGESTED_VALUE, Stopped, ThrottleTicker};

pub(super) fn rows(
    key: [u32; 2],
    (m, n, k): (usize, usize, usize),
    times: u32,
    ticker: &mut ThrottleTicker<'_>,
) -> Result<Vec<u64>, Stopped> {
    let mut digests = Vec::new();
    let mut scratch = Scratch::default();
    let (mut a, mut b) = (vec![0; ROWS_A.min(m) * k], vec![0; n * k]);
    for t in 0..times {
        Tensor::new(key, 1, t).bytes_throttled(0, &mut b, ticker)?;
        // A is generated block by block, so only the part being multiplied is in memory.
        for first in (0..m).step_by(ROWS_A) {
            let a = &mut a[..ROWS_A.min(m - first) * k];
            Tensor::new(key, 0, t).bytes_throttled((first * k) as u64, a, ticker)?;
            let row = u64::from(t) * m as u64 + first as u64;
            digests.extend(block(row, a, &b, k, &mut scratch, ticker)?);
        }
    }
    Ok(digests)
}

/// Returns the row digests of a block of A times all of B. The block's first row has the number
/// `row`.
fn block(
    row: u64,
    a: &[i8],
    b: &[i8],
    k: usize,
    scratch: &mut Scratch,
    ticker: &mut ThrottleTicker<'_>,
) -> Result<Vec<u64>, Stopped> {
    let mut digests = vec![0u64; a.len() / k];
    for (b, column) in b.chunks(COLUMNS * k).zip((0u64..).step_by(COLUMNS)) {
        let c = multiply(a, b, k, scratch, ticker)?;
        for ((digest, values), row) in
            digests.iter_mut().zip(c.chunks_exact(b.len() / k)).zip(row..)
        {
            *digest = digest.wrapping_add(digest::of_ints(row, column, values));
            ticker.record_ops(values.len() as u64 * OPS_PER_DIGESTED_VALUE)?;
        }
    }
    Ok(digests)
}
