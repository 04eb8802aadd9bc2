//! The fast implementations of a CPU: the same bits as the reference, in the instructions that the processor has,
//! found when the program runs, on as many threads as wished.
//!
//! `isa` is the seam: what differs between processors. `product` blocks and packs for it, `team` shares the work out.

/// An expression in which `$isa` is the path's own type: the one place that lists them all.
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
mod product;
mod qmlp;
mod rehearsal;
mod team;

use matrixai_protocol::drilling::{Kernel, Workload};

use crate::Compute;
use crate::pace::{Pace, Stopped};
use isa::Isa;
pub use rehearsal::Rehearsal;
pub(crate) use team::Team;

/// A set of instructions that this processor has.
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

/// The kernels in one set of instructions.
#[derive(Debug, Clone, Copy)]
pub struct Fast {
    path: Path,
    threads: usize,
}

impl Fast {
    /// All that this processor can run, the fastest first; none where it has nothing better than the reference.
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

impl Compute for Fast {
    fn name(&self) -> &'static str {
        on_path!(self.path, isa => name(isa))
    }

    fn rows(&self, workload: &Workload, seed: &[u8; 32], pace: &mut dyn Pace) -> Result<Vec<u64>, Stopped> {
        let team = &mut Team::new(self.threads, pace);
        on_path!(self.path, isa => rows(isa, workload, seed, team))
    }
}

fn name<I: Isa>(_: I) -> &'static str {
    I::NAME
}

/// Row digests of a workload, in order.
fn rows<I: Isa>(isa: I, workload: &Workload, seed: &[u8; 32], team: &mut Team<'_>) -> Result<Vec<u64>, Stopped> {
    let key = Workload::key(&workload.header(seed));
    let [a, b, c, d, e, ..] = *workload.params();
    let size = |param: u32| param as usize;
    match workload.kernel() {
        Kernel::Igemm => igemm::rows(isa, key, (size(a), size(b), size(c)), d, team),
        Kernel::Fgemm => fgemm::rows(isa, key, (size(a), size(b), size(c)), (d, e == 1), team),
        Kernel::Memwalk => memwalk::rows(isa, key, (workload.table_words() as usize, b, c), team),
        Kernel::Qmlp => qmlp::rows(isa, key, (size(a), size(b)), (c, d), team),
        Kernel::Program => Ok(Vec::new()),
    }
}
