//! Proof of drilling, the protocol's verified benchmarking (§1). This module defines the workloads,
//! their cost and credit, their seeds and the commitments to their results, which is all that a
//! coordinator needs. The kernels are implemented in the package `kernels`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::credit::{KAPPA_DENSE_Q32, KAPPA_READ_Q32, KAPPA_STEP_Q32, credit_micro_ut};
use crate::philox::{Draw, key_of, mix64};
use crate::{Hash, Sha256, sha256};

/// The domain tag in the first 16 bytes of every workload header.
const HEADER_TAG: &[u8; 16] = b"MatrixAI/PoD/v1\0";
/// The size of a workload header in bytes: 16 for the tag, 8 for the kernel, 32 for the seed and 8
/// x 4 for the parameters.
pub const HEADER_BYTES: usize = 88;
/// The maximum memory that a workload may need, in bytes, unless its purpose is to measure memory.
pub const MEMORY_BYTES_MAX: u64 = 4 << 30;
/// The maximum memory of a memwalk workload in bytes. The limit is higher because memwalk is used
/// to measure memory.
pub const TABLES_BYTES_MAX: u64 = 128 << 30;
/// The base-2 logarithm of the number of parallel lanes in a `memwalk` memory benchmark that is
/// sized to fill memory.
const FILLING_Q: u32 = 10;
/// The maximum number of operations in a benchmark workload.
pub const OPS_MAX: u64 = 1 << 50;
/// The maximum length of an int8 dot product whose sum fits in an `i32`: 128 * 128 * 131071 < 2^31.
pub const IGEMM_K_MAX: u32 = 131_071;
/// The maximum layer width of qmlp, chosen so that the sum and its rounding term fit in an `i32`.
pub const QMLP_WIDTH_MAX: u32 = 65_536;
/// The minimum number of words in one lane's block of memwalk (§1.5). With shorter blocks,
/// recomputing an element would cost little more than storing it.
pub const MEMWALK_BLOCK_MIN: u64 = 1024;
/// Tables with fewer than 2^20 words fit in the CPU cache and serve only as tests. Such tables may
/// have shorter blocks, as the published test vector does.
const MEMWALK_TEST_P: u32 = 20;
const MEMWALK_TEST_BLOCK_MIN: u64 = 128;

/// The step limit per row of a custom benchmark (drilling) program is counted in multiples of this
/// many steps.
pub const STEPS: u64 = 1_000;
/// The maximum memory of a custom benchmark (drilling) program, in WebAssembly pages of 64 KiB.
pub const PAGES_MAX: u32 = 256;
/// The maximum size of a custom benchmark (drilling) program, in bytes.
pub const PROGRAM_BYTES_MAX: u64 = 64 << 10;
/// The number of workload parameters that hold a prefix of the program's hash.
const HASH_PREFIX_WORDS: usize = 5;

/// The kernels that the verified benchmarks (drilling) run (§1.5).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kernel {
    /// An exact int8 matrix multiplication.
    Igemm,
    /// An f32 matrix multiplication with a fixed summation order.
    Fgemm,
    /// A chain of dependent random memory reads.
    Memwalk,
    /// A quantised multilayer perceptron (MLP).
    Qmlp,
    /// A project's own program that the administrators have approved
    /// (docs/decisions/0020-programs-as-units.md).
    Program,
}

impl Kernel {
    /// The kernels that every machine can run without downloading a program, in the order of the
    /// specification.
    pub const BUILT_IN: [Kernel; 4] = [Kernel::Igemm, Kernel::Fgemm, Kernel::Memwalk, Kernel::Qmlp];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Kernel::Igemm => "igemm",
            Kernel::Fgemm => "fgemm",
            Kernel::Memwalk => "memwalk",
            Kernel::Qmlp => "qmlp",
            Kernel::Program => "program",
        }
    }

    /// Returns the kernel with the given name, or `None` if there is no such kernel.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::BUILT_IN.into_iter().chain([Kernel::Program]).find(|kernel| kernel.as_str() == text)
    }

    /// Returns the kernel's name padded with zeros, as it appears in the workload header.
    #[must_use]
    pub fn tag(self) -> [u8; 8] {
        let mut tag = [0; 8];
        let name = self.as_str().as_bytes();
        tag[..name.len()].copy_from_slice(name);
        tag
    }
}

impl fmt::Display for Kernel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The number of parameters of a benchmark kernel.
pub const PARAMS: usize = 8;

/// The reason why a kernel name and its parameters do not form a valid workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WorkloadError {
    #[error("the kernel must be igemm, fgemm, memwalk, qmlp or program")]
    Kernel,
    #[error("a kernel has at most {PARAMS} parameters")]
    Count,
    #[error("parameter {name} of {kernel} is {value}, must be {min} to {max}")]
    Range { kernel: Kernel, name: &'static str, value: u32, min: u32, max: u32 },
    #[error("parameter {index} of {kernel} is not used and must be 0")]
    Unused { kernel: Kernel, index: usize },
    #[error("{kernel} would need {bytes} bytes of memory, more than {max}")]
    Memory { kernel: Kernel, bytes: u128, max: u64 },
    #[error("{kernel} would take {ops} operations, more than {OPS_MAX}")]
    Ops { kernel: Kernel, ops: u128 },
    #[error("memwalk blocks of {words} words are too short: at least {min}")]
    Block { words: u64, min: u64 },
}

/// A kernel with validated parameters. Together with a seed, a workload fully determines a
/// computation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "RawWorkload", into = "RawWorkload")]
pub struct Workload {
    kernel: Kernel,
    params: [u32; 8],
}

/// The serialised form of a `Workload`, before validation.
#[derive(Serialize, Deserialize)]
struct RawWorkload {
    kernel: Kernel,
    params: [u32; 8],
}

impl TryFrom<RawWorkload> for Workload {
    type Error = WorkloadError;
    fn try_from(raw: RawWorkload) -> Result<Self, WorkloadError> {
        Workload::new(raw.kernel, raw.params)
    }
}

impl From<Workload> for RawWorkload {
    fn from(workload: Workload) -> Self {
        RawWorkload { kernel: workload.kernel, params: workload.params }
    }
}

/// The cost of a set of kernel parameters, in integers wide enough to hold it before the limits are
/// checked.
struct Cost {
    ops: u128,
    rows: u128,
    bytes: u128,
}

impl Workload {
    /// Builds a workload from a kernel's name and its leading parameters. The remaining parameters
    /// are 0.
    ///
    /// # Errors
    /// Fails if the kernel is unknown or there are too many parameters, and otherwise as
    /// [`Workload::new`] does.
    pub fn named(kernel: &str, given: &[u32]) -> Result<Self, WorkloadError> {
        let kernel = Kernel::parse(kernel).ok_or(WorkloadError::Kernel)?;
        let mut params = [0; PARAMS];
        params.get_mut(..given.len()).ok_or(WorkloadError::Count)?.copy_from_slice(given);
        Self::new(kernel, params)
    }

    /// Builds a workload that runs the program with this hash for `rows` rows. Each row takes
    /// `steps` thousand steps ([`STEPS`]) and `pages` pages of memory.
    ///
    /// # Errors
    /// Fails as [`Workload::new`] does.
    pub fn of_program(
        program: &Hash,
        rows: u32,
        steps: u32,
        pages: u32,
    ) -> Result<Self, WorkloadError> {
        let [a, b, c, d, e] = name(program);
        Self::new(Kernel::Program, [a, b, c, d, e, rows, steps, pages])
    }

    /// Returns whether the workload runs the program with this hash.
    #[must_use]
    pub fn is_of(&self, program: &Hash) -> bool {
        self.kernel == Kernel::Program && self.params[..HASH_PREFIX_WORDS] == name(program)
    }

    /// Returns a program's steps per row in thousands and its memory in pages, or zeros for any
    /// other kernel.
    #[must_use]
    pub const fn steps_and_pages(&self) -> (u32, u32) {
        if matches!(self.kernel, Kernel::Program) {
            (self.params[6], self.params[7])
        } else {
            (0, 0)
        }
    }

    /// Builds a workload from a kernel and its parameters, of which the unused ones must be 0. The
    /// parameters are m, n, k, T for igemm; m, n, k, T, fma for fgemm; p, q, R, e for memwalk; and
    /// b, d, D, s for qmlp. A program takes five words of its hash, then rows, thousands of steps,
    /// and pages.
    ///
    /// # Errors
    /// Fails if a parameter is out of range, or if the memory or the operation count exceeds its
    /// limit.
    pub fn new(kernel: Kernel, params: [u32; 8]) -> Result<Self, WorkloadError> {
        // Each entry gives the name, minimum and maximum of a parameter.
        let ranges: &[(&'static str, u32, u32)] = match kernel {
            Kernel::Igemm => {
                &[("m", 1, 1 << 20), ("n", 1, 1 << 20), ("k", 1, IGEMM_K_MAX), ("T", 1, 1 << 20)]
            }
            Kernel::Fgemm => &[
                ("m", 1, 1 << 20),
                ("n", 1, 1 << 20),
                ("k", 1, 1 << 20),
                ("T", 1, 1 << 20),
                ("fma", 0, 1),
            ],
            Kernel::Memwalk => &[("p", 8, 32), ("q", 0, 21), ("R", 1, 1 << 20), ("e", 0, 31)],
            Kernel::Qmlp => {
                &[("b", 1, 1 << 20), ("d", 1, QMLP_WIDTH_MAX), ("D", 1, 1 << 16), ("s", 1, 24)]
            }
            Kernel::Program => &[
                ("hash", 0, u32::MAX),
                ("hash", 0, u32::MAX),
                ("hash", 0, u32::MAX),
                ("hash", 0, u32::MAX),
                ("hash", 0, u32::MAX),
                ("rows", 1, 1 << 16),
                ("steps", 1, 1 << 20),
                ("pages", 0, PAGES_MAX),
            ],
        };
        for (&value, &(name, min, max)) in params.iter().zip(ranges) {
            if value < min || value > max {
                return Err(WorkloadError::Range { kernel, name, value, min, max });
            }
        }
        if let Some(index) = (ranges.len()..params.len()).find(|&i| params[i] != 0) {
            return Err(WorkloadError::Unused { kernel, index });
        }
        if kernel == Kernel::Memwalk {
            check_blocks(&params)?;
        }
        let cost = cost(kernel, &params);
        if cost.ops > u128::from(OPS_MAX) {
            return Err(WorkloadError::Ops { kernel, ops: cost.ops });
        }
        let max = if kernel == Kernel::Memwalk { TABLES_BYTES_MAX } else { MEMORY_BYTES_MAX };
        if cost.bytes > u128::from(max) {
            return Err(WorkloadError::Memory { kernel, bytes: cost.bytes, max });
        }
        Ok(Self { kernel, params })
    }

    /// Returns the largest single-round memwalk that fits in `bytes` of memory. From 16 MiB
    /// upwards, the workload uses 97 to 100 % of that memory.
    #[must_use]
    pub fn filling(bytes: u64) -> Option<Self> {
        let sizes = (8..=32)
            .rev()
            .flat_map(|p| (0..32).rev().map(move |e| [p, FILLING_Q, 1, e, 0, 0, 0, 0]));
        sizes
            .filter_map(|params| Self::new(Kernel::Memwalk, params).ok())
            .find(|of| of.memory_bytes() <= bytes)
    }

    /// Returns whether the workload serves to measure a machine's memory, which is the case when it
    /// needs more than ordinary workloads may.
    #[must_use]
    pub fn measures_memory(&self) -> bool {
        self.memory_bytes() > MEMORY_BYTES_MAX
    }

    /// Returns the number of words in each table of the `memwalk` memory benchmark, which is 2^p *
    /// (1 + e/32).
    #[must_use]
    pub const fn table_words(&self) -> u64 {
        table_words(&self.params)
    }

    #[must_use]
    pub const fn kernel(&self) -> Kernel {
        self.kernel
    }

    #[must_use]
    pub const fn params(&self) -> &[u32; 8] {
        &self.params
    }

    /// Returns the workload's difficulty, which is at most `OPS_MAX`. The difficulty counts
    /// arithmetic operations, or random reads for memwalk, or steps for a program.
    #[must_use]
    pub fn ops(&self) -> u64 {
        cost(self.kernel, &self.params).ops as u64
    }

    /// Returns the number of row digests that make up the result's digest.
    #[must_use]
    pub fn rows(&self) -> u64 {
        cost(self.kernel, &self.params).rows as u64
    }

    /// Returns the bytes needed at one time for the inputs, one product's output and the row
    /// digests. An implementation may use a small multiple of this for widened copies of the
    /// inputs, but the size of memwalk's tables is exact.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        cost(self.kernel, &self.params).bytes as u64
    }

    /// Returns the credit that each member of a quorum earns for the workload, in micro-ut (§4.1).
    #[must_use]
    pub fn credit_micro_ut(&self) -> u128 {
        let kappa = match self.kernel {
            Kernel::Igemm | Kernel::Fgemm | Kernel::Qmlp => KAPPA_DENSE_Q32,
            Kernel::Memwalk => KAPPA_READ_Q32,
            Kernel::Program => KAPPA_STEP_Q32,
        };
        credit_micro_ut(self.ops(), kappa)
    }

    /// Returns the header that seeds the inputs and prefixes the digest. The header consists of the
    /// tag, kernel, seed and parameters (§1.3).
    #[must_use]
    pub fn header(&self, seed: &[u8; 32]) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        header[..16].copy_from_slice(HEADER_TAG);
        header[16..24].copy_from_slice(&self.kernel.tag());
        header[24..56].copy_from_slice(seed);
        for (slot, param) in header[56..].as_chunks_mut().0.iter_mut().zip(self.params) {
            *slot = param.to_le_bytes();
        }
        header
    }

    /// Returns the Philox key for a header, which is the first 8 bytes of the header's hash.
    #[must_use]
    pub fn key(header: &[u8; HEADER_BYTES]) -> [u32; 2] {
        key_of(&sha256(&[header]))
    }
}

/// Returns the first 160 bits of a program's hash, which identify the program in the workload's
/// parameters.
fn name(program: &Hash) -> [u32; HASH_PREFIX_WORDS] {
    let (words, _) = program.as_chunks::<4>();
    std::array::from_fn(|at| u32::from_le_bytes(words[at]))
}

const fn table_words(params: &[u32; PARAMS]) -> u64 {
    // The table's size exponent p is at least 8 and at most 32, so the shift is in range.
    (32 + params[3] as u64) << (params[0] - 5)
}

fn check_blocks(params: &[u32; PARAMS]) -> Result<(), WorkloadError> {
    let [p, q, _, e, ..] = *params;
    let words = table_words(params) >> q;
    // A table whose size is not a power of two must have long blocks, so that each block is a whole
    // multiple of 32 words.
    let min = if p < MEMWALK_TEST_P && e == 0 { MEMWALK_TEST_BLOCK_MIN } else { MEMWALK_BLOCK_MIN };
    let words = if e == 0 { words } else { (1 << p) >> q };
    if words < min { Err(WorkloadError::Block { words, min }) } else { Ok(()) }
}

/// Evaluates the cost formulas of §1.5 in `u128`, so that no parameter value can cause an overflow.
fn cost(kernel: Kernel, params: &[u32; 8]) -> Cost {
    let [a, b, c, d, ..] = params.map(u128::from);
    match kernel {
        Kernel::Igemm => {
            let (m, n, k, times) = (a, b, c, d);
            Cost {
                ops: 2 * m * n * k * times,
                rows: m * times,
                bytes: (m + n) * k + 4 * m * n + 8 * m * times,
            }
        }
        Kernel::Fgemm => {
            let (m, n, k, times) = (a, b, c, d);
            Cost {
                ops: 2 * m * n * k * times,
                rows: m * times,
                bytes: 4 * ((m + n) * k + m * n) + 8 * m * times,
            }
        }
        Kernel::Memwalk => {
            let (words, lanes, rounds) = (u128::from(table_words(params)), 1u128 << params[1], c);
            Cost { ops: words * rounds, rows: lanes, bytes: 16 * words + 8 * lanes }
        }
        Kernel::Qmlp => {
            let (batch, width, depth) = (a, b, c);
            Cost {
                ops: 2 * batch * width * width * depth,
                rows: batch,
                bytes: width * width + 2 * batch * width + 8 * batch,
            }
        }
        Kernel::Program => {
            let [.., rows, steps, pages] = params.map(u128::from);
            Cost { ops: rows * steps * u128::from(STEPS), rows, bytes: (pages << 16) + 8 * rows }
        }
    }
}

/// Returns the digest of one output row (§1.4), which is the sum of the mixed (position, value)
/// pairs. The digest is not linear in the values, so it cannot be obtained without computing the
/// product. It is independent of summation order, so lanes may add in any order. Values are 32-bit
/// patterns, and a row has at most 2^32 columns.
#[must_use]
pub fn row_digest(row: u64, values: impl IntoIterator<Item = u32>) -> u64 {
    values.into_iter().enumerate().fold(0, |sum, (column, value)| {
        let position = (row << 32 | column as u64).wrapping_mul(crate::philox::GOLDEN);
        sum.wrapping_add(mix64(position ^ u64::from(value)))
    })
}

/// Returns the digest of a benchmark result: H(header || row digests, little-endian).
#[must_use]
pub fn digest(header: &[u8], rows: &[u64]) -> Hash {
    let mut hasher = Sha256::with_prefix(header);
    for row in rows {
        hasher.update(&row.to_le_bytes());
    }
    hasher.finish()
}

/// Returns the commitment to a digest (§1.1 step 2). The commitment includes the machine's key, so
/// another machine cannot copy it.
#[must_use]
pub fn commitment(unit: &[u8; 20], key: &[u8; 32], digest: &Hash, salt: &[u8; 32]) -> Hash {
    sha256(&[b"MatrixAI/PoD/commit/v1", unit, key, digest, salt])
}

/// Returns a work unit's seed, derived from the beacon value at the time of assignment, so that
/// nobody can compute the result in advance.
#[must_use]
pub fn unit_seed(r: &Hash, unit: &[u8; 20]) -> [u8; 32] {
    sha256(&[b"MatrixAI/PoD/seed/v1", r, unit])
}

/// Returns the random stream that decides whether a work unit comes with a spot check, and which
/// unit is checked (§1.2, canaries).
#[must_use]
pub fn canary_draw(r: &Hash, unit: &[u8; 20]) -> Draw {
    Draw::new(&sha256(&[b"MatrixAI/PoD/canary/v1", r, unit]), 0)
}

/// Returns the random stream that selects the machines (the quorum) that compute a benchmark work
/// unit (§1.1 step 1).
#[must_use]
pub fn assignment_draw(r: &Hash, unit: &[u8; 20]) -> Draw {
    Draw::new(&sha256(&[b"MatrixAI/PoD/assign/v1", r, unit]), 0)
}

#[cfg(test)]
mod tests;
