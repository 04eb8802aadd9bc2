//! Runs the drilling kernels on NVIDIA GPUs through cust. No NVIDIA software is needed to build or
//! start the program: the driver is loaded on demand, and without one there are no GPUs.
//!
//! `description` lists the GPUs, `device` opens one, `module` holds the kernels' PTX, `unit` turns
//! a work unit into a sequence of launches, `launch` performs them, and `duty_cycle` idles a GPU in
//! between. `exact` has the operators of language models. The kernels themselves are in `cuda/`.
//! Products and batches are split by rows among all GPUs, whereas `memwalk` runs on one GPU because
//! its lanes read each other's words. Every GPU runs the known-answer tests itself and is not used
//! for a kernel that it fails.
//!
//! A run on the mock driver (`mock`) proves nothing about real hardware.
//! `matrixai drill selftest --gpu` reports how a real GPU performs.

mod description;
mod device;
mod driver_error;
mod duty_cycle;
pub mod exact;
mod launch;
mod mock;
mod module;
mod peak;
mod unit;

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use crate::cuda::error::CudaError;
use matrixai_protocol::Hash;
use matrixai_protocol::drilling::{Kernel, Workload, digest};

use crate::selftest::{Case, cases};
use crate::throttle::{Stopped, Throttle};
pub use description::{ComputeMode, GpuDescription, list_gpus};
use device::Device;
pub use driver_error::DriverError;
pub use mock::{MockCounts, MockDriver, MockGpu, MockTraffic, build_mock_driver};
pub use peak::Peak;
use unit::UnitShare;

/// The interval at which the throttle is polled for cancellation while GPUs compute.
const TICK: Duration = Duration::from_millis(1);

/// The kind of GPU cores that a kernel variant runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GpuVariant {
    /// Tensor cores, which multiply int8 with `mma`.
    TensorCores,
    /// Ordinary CUDA cores, which multiply int8 with `dp4a` and do all other work.
    Cores,
}

impl GpuVariant {
    /// Returns the variants in which a kernel is implemented, fastest first.
    #[must_use]
    pub const fn of(kernel: Kernel) -> &'static [GpuVariant] {
        match kernel {
            Kernel::Igemm | Kernel::Qmlp => &[GpuVariant::TensorCores, GpuVariant::Cores],
            Kernel::Fgemm | Kernel::Memwalk => &[GpuVariant::Cores],
            Kernel::Program => &[],
        }
    }

    /// Returns the variant's name for logs and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            GpuVariant::TensorCores => "cuda-mma",
            GpuVariant::Cores => "cuda",
        }
    }
}

/// The reason why a GPU computation produced no result.
#[derive(Debug, thiserror::Error)]
pub enum GpuError {
    #[error(transparent)]
    Stopped(#[from] Stopped),
    /// No working GPU has passed the known-answer tests for this kernel.
    #[error("no GPU of this machine supports the kernel {0}")]
    None(Kernel),
    /// A GPU that had passed its known-answer tests has failed them after a work unit.
    #[error("a GPU has begun to give wrong answers for the kernel {0}")]
    WrongAnswer(Kernel),
    /// The CUDA driver returned an error.
    #[error("the CUDA driver reports: {0}")]
    Driver(DriverError),
}

impl From<CudaError> for GpuError {
    fn from(error: CudaError) -> Self {
        Self::Driver(error.into())
    }
}

/// The result of one GPU's known-answer tests for one kernel variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GpuSelfTestResult {
    pub kernel: Kernel,
    pub path: GpuVariant,
    /// Whether all answers were correct. A variant that fails is never used on that GPU.
    pub passed: bool,
}

/// A GPU with the results of its self-tests.
#[derive(Debug)]
pub struct Gpu {
    device: Device,
    self_tests: Vec<GpuSelfTestResult>,
    /// Whether the GPU has failed since its self-tests. A broken CUDA context does not recover.
    lost: AtomicBool,
}

impl Gpu {
    fn new(device: Device) -> Self {
        let mut gpu = Self { device, self_tests: Vec::new(), lost: AtomicBool::new(false) };
        let paths = Kernel::BUILT_IN
            .into_iter()
            .flat_map(|kernel| GpuVariant::of(kernel).iter().map(move |&path| (kernel, path)));
        gpu.self_tests = paths
            .map(|(kernel, path)| GpuSelfTestResult {
                kernel,
                path,
                passed: gpu.passes_self_test(kernel, path),
            })
            .collect();
        gpu
    }

    fn passes_self_test(&self, kernel: Kernel, path: GpuVariant) -> bool {
        cases(kernel).all(|Case { workload, seed, digest }| {
            self.run(path, &workload, &seed, &AtomicBool::new(false))
                .is_ok_and(|found| found == digest)
        })
    }

    /// Returns the driver's number of this GPU, as in `cuda:N`.
    #[must_use]
    pub const fn ordinal(&self) -> u32 {
        self.device.ordinal
    }

    /// Returns the GPU's name as the driver reports it.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.device.name
    }

    /// Returns the size of the GPU's memory in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.device.memory_bytes
    }

    /// Returns the compute capability, such as (8, 0), and the number of multiprocessors.
    #[must_use]
    pub fn architecture(&self) -> ((i32, i32), u32) {
        (self.device.capability, self.device.multiprocessors)
    }

    /// Returns the peak memory bandwidth in bytes per second, or 0 if the driver does not report
    /// it.
    #[must_use]
    pub fn memory_bytes_per_s(&self) -> u64 {
        self.device.memory_bytes_per_s
    }

    /// Returns the GPU's self-test results for each kernel variant.
    #[must_use]
    pub fn self_tests(&self) -> &[GpuSelfTestResult] {
        &self.self_tests
    }

    /// Returns the fastest variant of a kernel that passed the self-test, or `None` if there is
    /// none or the GPU has failed.
    #[must_use]
    pub fn path(&self, kernel: Kernel) -> Option<GpuVariant> {
        let passed =
            self.self_tests.iter().find(|result| result.passed && result.kernel == kernel)?;
        (!self.lost.load(Ordering::Relaxed)).then_some(passed.path)
    }

    /// Computes a work unit's digest on this GPU with the given variant, even one that failed its
    /// self-test. It is used for self-tests and reports.
    ///
    /// # Errors
    /// Returns the driver's error, or `Stopped` once `stop` is set. `stop` is polled about every
    /// 100 ms.
    pub fn run(
        &self,
        path: GpuVariant,
        workload: &Workload,
        seed: &[u8; 32],
        stop: &AtomicBool,
    ) -> Result<Hash, GpuError> {
        let rows = self.part(&UnitShare {
            workload,
            seed,
            path,
            rows: 0..shared_rows(workload),
            stop,
            idle_ratio: 0.0,
        })?;
        Ok(digest(&workload.header(seed), &rows))
    }

    /// Computes a part and then repeats the kernel's known-answer tests, so that a GPU that has
    /// become faulty commits to nothing.
    fn confirmed_part(&self, part: &UnitShare<'_>) -> Result<Vec<u64>, GpuError> {
        let (rows, kernel) = (self.part(part)?, part.workload.kernel());
        if self.passes_self_test(kernel, part.path) {
            return Ok(rows);
        }
        self.lost.store(true, Ordering::Relaxed);
        Err(GpuError::WrongAnswer(kernel))
    }

    fn part(&self, part: &UnitShare<'_>) -> Result<Vec<u64>, GpuError> {
        let result = part.compute(&self.device);
        // Running out of memory on a large benchmark work unit does not mean that the GPU is
        // broken.
        if matches!(result, Err(GpuError::Driver(error)) if error != DriverError::OUT_OF_MEMORY) {
            self.lost.store(true, Ordering::Relaxed);
        }
        result
    }
}

/// The reason why a GPU of this machine is not among its [`Gpus`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    #[error("the CUDA driver cannot be initialised: {0}")]
    Driver(DriverError),
    #[error("cuda:{0} cannot be opened: {1}")]
    Device(u32, DriverError),
}

/// The GPUs on which this process drills.
#[derive(Debug, Default)]
pub struct Gpus {
    all: Vec<Gpu>,
    failures: Vec<OpenError>,
    /// The ratio of idle time to working time, which limits the GPUs' duty cycle.
    idle_ratio: f64,
    /// The number of the GPU that computes language models. Its speed at `fgemm` and its memory
    /// stand for the machine's.
    model_gpu: Option<u32>,
}

impl Gpus {
    /// Finds this machine's GPUs and runs the known-answer tests on each. That takes about a
    /// second, and longer the first time while the driver compiles the PTX.
    #[must_use]
    pub fn find() -> Self {
        Self::with_driver(None)
    }

    /// Returns the simulated GPUs of a mock driver. The set is empty if this process has already
    /// opened another driver.
    #[must_use]
    pub fn mocked(library: &std::path::Path) -> Self {
        Self::with_driver(Some(library))
    }

    fn with_driver(library: Option<&std::path::Path>) -> Self {
        match list_gpus(library) {
            Ok(gpus) => Self::open(&gpus),
            Err(error) => Self { failures: vec![OpenError::Driver(error)], ..Self::default() },
        }
    }

    /// Opens only these GPUs, which [`list_gpus`] has returned, and runs the known-answer tests on
    /// each. GPUs that are too old are skipped.
    #[must_use]
    pub fn open<'a>(gpus: impl IntoIterator<Item = &'a GpuDescription>) -> Self {
        let mut opened = Self::default();
        for gpu in gpus.into_iter().filter(|gpu| !gpu.is_too_old) {
            match Device::new(gpu.ordinal) {
                Ok(device) => opened.all.push(Gpu::new(device)),
                Err(error) => opened.failures.push(OpenError::Device(gpu.ordinal, error.into())),
            }
        }
        opened
    }

    /// Returns the errors with which the driver or single GPUs could not be opened.
    #[must_use]
    pub fn failures(&self) -> &[OpenError] {
        &self.failures
    }

    /// Makes the GPU with this number compute `fgemm` alone, and also the work units that measure
    /// memory, which otherwise refer to the host's.
    #[must_use]
    pub fn with_models_on(self, ordinal: u32) -> Self {
        Self { model_gpu: Some(ordinal), ..self }
    }

    /// Stops using the GPU with this number, which has failed at other work.
    pub fn withdraw(&self, ordinal: u32) {
        let failed = self.all.iter().filter(|gpu| gpu.ordinal() == ordinal);
        failed.for_each(|gpu| gpu.lost.store(true, Ordering::Relaxed));
    }

    /// Whether a work unit is meant for these GPUs.
    pub(crate) fn supports(&self, workload: &Workload) -> bool {
        self.model_gpu.is_some() || !measures_memory(workload)
    }

    /// Limits work units to the fraction `share` of each GPU's time, which must be above 0 and at
    /// most 1.
    #[must_use]
    pub fn limited(self, share: f64) -> Self {
        Self { idle_ratio: share.recip() - 1.0, ..self }
    }

    /// Returns all GPUs in the driver's order.
    #[must_use]
    pub fn all(&self) -> &[Gpu] {
        &self.all
    }

    /// Returns the variant that computes a kernel, or `None` if no GPU can compute it.
    #[must_use]
    pub fn path(&self, kernel: Kernel) -> Option<GpuVariant> {
        self.all.iter().find_map(|gpu| gpu.path(kernel))
    }

    /// Computes a work unit's digest on all GPUs that support its kernel.
    ///
    /// # Errors
    /// Fails in the same cases as [`Gpus::rows`].
    pub fn run(
        &self,
        workload: &Workload,
        seed: &[u8; 32],
        throttle: &mut dyn Throttle,
    ) -> Result<Hash, GpuError> {
        Ok(digest(&workload.header(seed), &self.rows(workload, seed, throttle)?))
    }

    /// Computes a work unit's row digests on all GPUs that support its kernel. `throttle` is ticked
    /// every millisecond.
    ///
    /// # Errors
    /// Returns `Stopped` after a cancellation, once the launches in progress have ended. Returns
    /// `Driver` if a GPU failed; later calls use only the other GPUs.
    pub fn rows(
        &self,
        workload: &Workload,
        seed: &[u8; 32],
        throttle: &mut dyn Throttle,
    ) -> Result<Vec<u64>, GpuError> {
        let kernel = workload.kernel();
        if !self.supports(workload) {
            return Err(GpuError::None(kernel));
        }
        let capable = self.all.iter().filter_map(|gpu| Some((gpu, gpu.path(kernel)?)));
        let mut capable: Vec<_> = capable.collect();
        if let Some(ordinal) = self.model_gpu
            && (kernel == Kernel::Fgemm || measures_memory(workload))
        {
            capable.retain(|(gpu, _)| gpu.ordinal() == ordinal);
        }
        // The `memwalk` memory benchmark runs on a single GPU, because its parallel lanes read each
        // other's words.
        if kernel == Kernel::Memwalk {
            capable.sort_by_key(|(gpu, _)| std::cmp::Reverse(gpu.memory_bytes()));
            capable.truncate(1);
        }
        let total = shared_rows(workload);
        capable.truncate(total as usize);
        if capable.is_empty() {
            return Err(GpuError::None(kernel));
        }
        let (stop, count) = (&AtomicBool::new(false), capable.len() as u32);
        let cut = |n: u32| (u64::from(total) * u64::from(n) / u64::from(count)) as u32;
        let parts = capable.iter().zip(0..).map(|(&(gpu, path), n)| {
            let rows = cut(n)..cut(n + 1);
            (gpu, UnitShare { workload, seed, path, rows, stop, idle_ratio: self.idle_ratio })
        });
        let parts: Vec<_> = parts.collect();
        let results = run_concurrently(&parts, stop, throttle)?;
        let ranges: Vec<_> = parts.iter().map(|(_, part)| part.rows.clone()).collect();
        Ok(interleave(&ranges, &results))
    }
}

pub(crate) fn measures_memory(workload: &Workload) -> bool {
    workload.kernel() == Kernel::Memwalk && workload.measures_memory()
}

/// Returns the number of rows that can be split among GPUs: those of each product, or of the batch.
/// `memwalk` cannot be split and counts as one row.
fn shared_rows(workload: &Workload) -> u32 {
    if workload.kernel() == Kernel::Memwalk { 1 } else { workload.params()[0] }
}

/// Runs each GPU's share on its own thread, while the calling thread ticks the throttle.
fn run_concurrently(
    parts: &[(&Gpu, UnitShare<'_>)],
    stop: &AtomicBool,
    throttle: &mut dyn Throttle,
) -> Result<Vec<Vec<u64>>, GpuError> {
    thread::scope(|scope| {
        let (done, finished) = mpsc::channel::<()>();
        let work = |(gpu, part): &(&Gpu, UnitShare<'_>), done: mpsc::Sender<()>| {
            let rows = gpu.confirmed_part(part);
            if rows.is_err() {
                stop.store(true, Ordering::Relaxed);
            }
            drop(done);
            rows
        };
        let threads: Vec<_> = parts
            .iter()
            .map(|part| {
                let done = done.clone();
                scope.spawn(move || work(part, done))
            })
            .collect();
        drop(done);
        let mut stopped = Ok(());
        // The loop ends when the last sender is dropped.
        while finished.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
            if stopped.is_ok() {
                stopped = throttle.tick();
                stop.fetch_or(stopped.is_err(), Ordering::Relaxed);
            }
        }
        let results =
            threads.into_iter().map(|thread| thread.join().expect("this thread does not panic"));
        let results: Vec<_> = results.collect();
        stopped?;
        // A GPU that failed has stopped the others, so its error is the one to report.
        let (stopped, mut others): (Vec<_>, Vec<_>) =
            results.into_iter().partition(|result| matches!(result, Err(GpuError::Stopped(_))));
        if let Some(failed) = others.iter().position(Result::is_err) {
            return others.swap_remove(failed).map(|_| Vec::new());
        }
        others.into_iter().chain(stopped).collect()
    })
}

/// Merges the GPUs' row digests into row order. Each GPU's result holds its rows of the first
/// product, then of the second, and so on.
fn interleave(ranges: &[Range<u32>], results: &[Vec<u64>]) -> Vec<u64> {
    let [rows] = results else {
        let products = results[0].len() / ranges[0].len();
        let of_product = |product: usize| {
            let parts = ranges.iter().zip(results);
            parts.flat_map(move |(range, rows)| {
                rows[product * range.len()..][..range.len()].iter().copied()
            })
        };
        return (0..products).flat_map(of_product).collect();
    };
    rows.clone()
}

impl fmt::Display for Gpu {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ((major, minor), multiprocessors) = self.architecture();
        let gib = self.memory_bytes() as f64 / f64::from(1 << 30);
        write!(
            f,
            "{}, sm_{major}{minor}, {multiprocessors} multiprocessors, {gib:.0} GiB",
            self.name()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_of_several_gpus_are_interleaved_product_by_product() {
        assert_eq!(
            interleave(&[0..2, 2..3], &[vec![0, 1, 10, 11], vec![2, 12]]),
            [0, 1, 2, 10, 11, 12]
        );
        assert_eq!(interleave(std::slice::from_ref(&(0..1)), &[vec![5, 6, 7]]), [5, 6, 7]);
    }
}
