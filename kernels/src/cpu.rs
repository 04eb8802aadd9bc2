//! The reference kernels, each a short file of safe Rust that the compiler auto-vectorises.

mod bytes;
mod fgemm;
mod igemm;
pub(crate) mod memwalk;
mod qmlp;

use matrixai_protocol::drilling::{Kernel, Workload};

use crate::throttle::{Stopped, Throttle, ThrottleTicker};

pub(crate) use qmlp::activate;

/// Computes a workload's row digests in order. The result is empty for a WebAssembly workload,
/// which only its program can compute.
pub(crate) fn rows(
    workload: &Workload,
    seed: &[u8; 32],
    throttle: &mut dyn Throttle,
) -> Result<Vec<u64>, Stopped> {
    let key = Workload::key(&workload.header(seed));
    let [a, b, c, d, e, ..] = *workload.params();
    let size = |param: u32| param as usize;
    let ticker = &mut ThrottleTicker::new(throttle);
    match workload.kernel() {
        Kernel::Igemm => igemm::rows(key, (size(a), size(b), size(c)), d, ticker),
        Kernel::Fgemm if e == 0 => {
            fgemm::rows::<false>(key, (size(a), size(b), size(c)), d, ticker)
        }
        Kernel::Fgemm => fgemm::rows::<true>(key, (size(a), size(b), size(c)), d, ticker),
        Kernel::Memwalk => memwalk::rows(key, workload.table_words() as usize, b, c, ticker),
        Kernel::Qmlp => qmlp::rows(key, (size(a), size(b)), c, d, ticker),
        Kernel::Program => Ok(Vec::new()),
    }
}
