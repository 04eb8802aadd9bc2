//! The SIMD implementations of the drilling kernels. They match the reference bit for bit, use the
//! instruction sets detected at run time, and run on any number of threads.
//!
//! `isa` holds everything that differs between CPUs, `product` does the blocking and packing, and
//! `thread_group` distributes the work.

/// Evaluates an expression with `$isa` bound to the concrete type of the instruction set. This is
/// the only place that dispatches over all of them.
macro_rules! on_path {
    ($path:expr, $isa:ident => $do:expr) => {
        match $path {
            #[cfg(target_arch = "x86_64")]
            Path::Avx512($isa) => $do,
            #[cfg(target_arch = "x86_64")]
            Path::Avx512Bw($isa) => $do,
            #[cfg(target_arch = "x86_64")]
            Path::Avx2($isa) => $do,
            #[cfg(target_arch = "aarch64")]
            Path::Neon($isa) => $do,
        }
    };
}

mod fgemm;
mod igemm;
mod isa;
mod memwalk;
mod microbenchmark;
mod product;
mod qmlp;
mod thread_group;

use matrixai_protocol::drilling::{Kernel, Workload};

use crate::Compute;
use crate::throttle::{Stopped, Throttle};
use isa::Isa;
pub use microbenchmark::Microbenchmark;
pub(crate) use thread_group::ThreadGroup;

/// A SIMD instruction set that this CPU supports.
#[derive(Debug, Clone, Copy)]
enum Path {
    #[cfg(target_arch = "x86_64")]
    Avx512(isa::avx512::Avx512<true>),
    #[cfg(target_arch = "x86_64")]
    Avx512Bw(isa::avx512::Avx512<false>),
    #[cfg(target_arch = "x86_64")]
    Avx2(isa::avx2::Avx2),
    #[cfg(target_arch = "aarch64")]
    Neon(isa::neon::Neon),
}

/// The benchmark (drilling) kernels implemented with one SIMD instruction set.
#[derive(Debug, Clone, Copy)]
pub struct SimdKernels {
    path: Path,
    threads: usize,
}

impl SimdKernels {
    /// Lists the SIMD implementations that this CPU supports, fastest first. The list is empty if
    /// only the reference can run.
    #[must_use]
    pub fn available(threads: usize) -> Vec<Self> {
        let mut paths: Vec<Path> = Vec::new();
        #[cfg(target_arch = "x86_64")]
        paths.extend(isa::avx512::Avx512::detect().map(Path::Avx512));
        #[cfg(target_arch = "x86_64")]
        paths.extend(isa::avx512::Avx512::detect().map(Path::Avx512Bw));
        #[cfg(target_arch = "x86_64")]
        paths.extend(isa::avx2::Avx2::detect().map(Path::Avx2));
        #[cfg(target_arch = "aarch64")]
        paths.extend(isa::neon::Neon::detect().map(Path::Neon));
        paths.into_iter().map(|path| Self { path, threads }).collect()
    }
}

impl Compute for SimdKernels {
    fn name(&self) -> &'static str {
        on_path!(self.path, isa => name(isa))
    }

    fn rows(
        &self,
        workload: &Workload,
        seed: &[u8; 32],
        throttle: &mut dyn Throttle,
    ) -> Result<Vec<u64>, Stopped> {
        let thread_group = &mut ThreadGroup::new(self.threads, throttle);
        on_path!(self.path, isa => rows(isa, workload, seed, thread_group))
    }
}

fn name<I: Isa>(_: I) -> &'static str {
    I::NAME
}

/// Computes the digest of each output row of a benchmark workload, in order.
fn rows<I: Isa>(
    isa: I,
    workload: &Workload,
    seed: &[u8; 32],
    thread_group: &mut ThreadGroup<'_>,
) -> Result<Vec<u64>, Stopped> {
    let key = Workload::key(&workload.header(seed));
    let [a, b, c, d, e, ..] = *workload.params();
    let size = |param: u32| param as usize;
    match workload.kernel() {
        Kernel::Igemm => igemm::rows(isa, key, (size(a), size(b), size(c)), d, thread_group),
        Kernel::Fgemm => {
            fgemm::rows(isa, key, (size(a), size(b), size(c)), (d, e == 1), thread_group)
        }
        Kernel::Memwalk => {
            memwalk::rows(isa, key, (workload.table_words() as usize, b, c), thread_group)
        }
        Kernel::Qmlp => qmlp::rows(isa, key, (size(a), size(b)), (c, d), thread_group),
        Kernel::Program => Ok(Vec::new()),
    }
}
