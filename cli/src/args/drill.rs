//! Arguments of the `drill` subcommands.

use clap::Subcommand;
use matrixai_client::duration::milliseconds;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum DrillCommand {
    /// Show drilling campaigns, the newest work units and the random beacon.
    Status {
        /// Number of the newest benchmark work units to list.
        #[arg(long, default_value_t = 20)]
        units: u32,
    },
    /// Explain how a work unit's machines were chosen and how its verdict was reached.
    Explain { unit: String },
    /// Publish a campaign of drilling work units.
    ///
    /// An administrator's campaign starts immediately. Other accounts must fund theirs with
    /// --reward, and it becomes a proposal for the administrators to approve.
    Publish {
        /// Benchmark kernel: igemm, fgemm, memwalk, qmlp or program.
        kernel: String,
        /// Comma-separated kernel parameters, e.g. 512,512,512,34 for fgemm. For `program`, the
        /// number of rows.
        #[arg(value_delimiter = ',')]
        params: Vec<u32>,
        /// WebAssembly module (binary or text) for the `program` kernel. It must export a function
        /// `row`; see `drill program`.
        #[arg(long, value_name = "FILE")]
        program: Option<PathBuf>,
        /// Amount of memory for memwalk to fill, e.g. 15GiB, instead of kernel parameters. This
        /// tests machines that claim up to one ninth more memory and have this much free.
        #[arg(long, value_name = "BYTES", conflicts_with = "params")]
        fills: Option<String>,
        /// Number of benchmark work units to publish.
        #[arg(long, default_value_t = 1)]
        units: u32,
        #[arg(long, default_value_t = 3)]
        redundancy: u32,
        /// Assign a work unit to fewer machines (at least two) when the sampled machines have a
        /// good record of correct results.
        #[arg(long)]
        adaptive: bool,
        /// Minimum time between the assignment of two work units, e.g. 200ms or 5s.
        #[arg(long = "interval", alias = "interval-ms", value_name = "TIME", default_value = "0", value_parser = milliseconds)]
        interval_ms: u64,
        /// Reward per machine for each verified work unit, in MAI, paid from your account. The full
        /// cost is reserved up front and the unspent part is refunded. By default the network's
        /// budget pays.
        #[arg(long, value_name = "AMOUNT")]
        reward: Option<String>,
    },
    /// Measure the cost per row of a WebAssembly drilling program. Needs no cluster.
    ///
    /// The module (binary or text) must export a function `row` that takes a key and a row number
    /// (both i64) and returns the row's digest (i64).
    Program { file: PathBuf },
    /// Compute a work unit on this machine and print its digest. Needs no cluster.
    Digest {
        /// Benchmark kernel: igemm, fgemm, memwalk, qmlp or program.
        kernel: String,
        /// Comma-separated kernel parameters, e.g. 512,512,512,34 for fgemm. For `program`, the
        /// number of rows.
        #[arg(long, value_delimiter = ',')]
        params: Vec<u32>,
        /// WebAssembly module (binary or text) for the `program` kernel.
        #[arg(long, value_name = "FILE")]
        program: Option<PathBuf>,
        /// Seed from which the work unit's input is generated, as 64 hex digits.
        #[arg(long)]
        seed: String,
        #[arg(long, value_enum, default_value_t = Device::Cpu)]
        device: Device,
        /// Number of threads; 0 uses one per CPU core.
        #[arg(long, default_value_t = 0)]
        threads: usize,
    },
    /// Run known-answer tests on every kernel implementation that this machine supports. Needs no
    /// cluster.
    Selftest {
        /// Test the GPUs: also compare results at larger sizes, measure speeds, including those of both
        /// variants of the language models' kernels, and write a report to share with people who lack
        /// such a GPU.
        #[arg(long)]
        gpu: bool,
        /// Test the mock GPU driver instead of real GPUs; needs a C++ compiler.
        #[arg(long, requires = "gpu")]
        mock: bool,
        /// File to write the GPU report to.
        #[arg(long, default_value = "matrixai-gpu.json")]
        report: PathBuf,
    },
    /// Benchmark the kernels against this machine's peak speed, and run Whetstone on each core.
    /// Needs no cluster.
    Bench {
        /// Number of runs; the median is reported.
        #[arg(long, default_value_t = 5)]
        rounds: usize,
        /// Number of threads for the multi-threaded measurement, which follows a single-threaded
        /// one; 0 uses one per CPU core.
        #[arg(long, default_value_t = 0)]
        threads: usize,
    },
}

/// The implementation that computes a digest.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum Device {
    /// The single-threaded reference implementation, which defines the correct result.
    Reference,
    /// The fastest CPU implementation that passes its known-answer tests.
    Cpu,
    /// All GPUs of this machine together.
    Gpu,
    /// Mock GPUs, which run the GPU code on the CPU; needs a C++ compiler.
    Mock,
}
