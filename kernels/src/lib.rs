//! The compute kernels for drilling (verified benchmarking, protocol.md §1.5), which a machine runs
//! to prove its speed. The module `exact` has the bit-reproducible operators for training models
//! (§2.9).
//!
//! `cpu` holds the reference implementation of each kernel, which *defines* the result. A faster
//! implementation (`fast`) is another `Compute`. It must match the reference bit for bit in the
//! known-answer tests (`selftest`) and is disabled otherwise (`KernelDispatcher`), because a wrong
//! result costs its quorum the credit. The same rule applies to GPUs (`gpu`).
//!
//! The crate has no networking, async code or clocks, and no threads that outlive a call except
//! those of an `exact::ThreadPool`. The caller supplies a `Throttle`, which is polled every
//! millisecond or two; both CPU limits and the cancellation of a work unit act through it. `unsafe`
//! appears only in `fast::isa` and `exact` (SIMD intrinsics after feature detection, loads and
//! stores), `system` (two system calls), `c_math` (exported C functions) and `gpu` (driver calls).
#[cfg(target_arch = "x86_64")]
mod c_math;
mod cpu;
#[cfg(not(feature = "cuda"))]
#[path = "gpu/no_cuda.rs"]
mod cuda;
pub mod digest;
mod dispatch;
pub mod exact;
mod fast;
mod fill;
pub mod gpu;
mod pages;
mod program;
mod row;
mod selftest;
mod system;
mod throttle;
pub mod whetstone;

#[cfg(feature = "cuda")]
use cust as cuda;
use matrixai_protocol::Hash;
use matrixai_protocol::drilling::{Workload, digest};

pub use dispatch::{KernelDispatcher, SelfTestResult};
pub use fast::{Microbenchmark, SimdKernels};
pub use program::{Program, ProgramError};
pub use row::row;
pub use selftest::{selftest, selftest_of};
pub use throttle::{Stopped, Throttle, Unthrottled};

/// An implementation of all built-in benchmark kernels, or of the work units of a WebAssembly
/// [`Program`].
pub trait Compute: Send + Sync {
    /// Returns the implementation's name for logs and metrics, such as "avx2".
    fn name(&self) -> &'static str;

    /// Computes the workload's row digests for the seed, in order. They make up the final digest,
    /// and they settle a disagreement row by row (§1.1 step 5). `throttle` is ticked about every 2
    /// ms of work on a full core, or more often.
    ///
    /// # Errors
    /// Returns `Stopped` as soon as a tick does. Partial results are discarded.
    fn rows(
        &self,
        workload: &Workload,
        seed: &[u8; 32],
        throttle: &mut dyn Throttle,
    ) -> Result<Vec<u64>, Stopped>;

    /// Computes the workload's digest for the seed (§1.4).
    ///
    /// # Errors
    /// Fails in the same cases as [`Compute::rows`].
    fn run(
        &self,
        workload: &Workload,
        seed: &[u8; 32],
        throttle: &mut dyn Throttle,
    ) -> Result<Hash, Stopped> {
        let rows = self.rows(workload, seed, throttle)?;
        Ok(digest(&workload.header(seed), &rows))
    }
}

/// The CPU reference implementation. It is single-threaded, runs on any hardware, and uses only
/// baseline instructions unless built for more.
#[derive(Debug, Clone, Copy, Default)]
pub struct Reference;

impl Compute for Reference {
    fn name(&self) -> &'static str {
        "reference"
    }

    fn rows(
        &self,
        workload: &Workload,
        seed: &[u8; 32],
        throttle: &mut dyn Throttle,
    ) -> Result<Vec<u64>, Stopped> {
        cpu::rows(workload, seed, throttle)
    }
}
