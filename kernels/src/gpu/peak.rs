//! Measures a GPU's peak throughput on registers only, with the instructions that each kernel uses.

use std::sync::atomic::AtomicBool;

use crate::cuda::memory::DeviceBuffer;
use crate::cuda::module::Module;
use matrixai_protocol::drilling::Kernel;

use super::duty_cycle::DutyCycle;
use super::launch::{Queue, allocate};
use super::{Gpu, GpuError, GpuVariant};

/// The number of threads per block. `BLOCKS` is the number of blocks per multiprocessor, several
/// times the kernels' occupancy.
const THREADS: usize = 256;
const BLOCKS: usize = 8;

/// The benchmark loops of `cuda/peak.cu`, loaded on one GPU.
#[derive(Debug)]
pub struct Peak<'a> {
    gpu: &'a Gpu,
    out: DeviceBuffer<u32>,
    module: Module,
}

impl<'a> Peak<'a> {
    /// Loads the benchmark loops on a GPU.
    ///
    /// # Errors
    /// Returns the CUDA driver's error.
    pub fn new(gpu: &'a Gpu) -> Result<Self, GpuError> {
        gpu.device.make_current()?;
        let out = allocate(THREADS * BLOCKS * gpu.device.multiprocessors as usize)?;
        Ok(Self { gpu, out, module: gpu.device.modules.load_peaks()? })
    }

    /// Runs the benchmark loop for a kernel's instructions for `steps` steps, and returns the
    /// number of operations. Returns 0 for kernels that are not bound by arithmetic, such as
    /// `memwalk`.
    ///
    /// # Errors
    /// Returns the CUDA driver's error.
    pub fn run(
        &self,
        kernel: Kernel,
        path: GpuVariant,
        fused: bool,
        steps: u32,
    ) -> Result<u64, GpuError> {
        // One step is 16 instructions of 8192 operations per warp, or 64 instructions of 8 or 2
        // operations per thread.
        let (name, ops) = match (kernel, path, fused) {
            (Kernel::Memwalk | Kernel::Program, ..) => return Ok(0),
            (Kernel::Igemm | Kernel::Qmlp, GpuVariant::TensorCores, _) => {
                ("peak_mma", 16 * 8192 / 32)
            }
            (Kernel::Igemm | Kernel::Qmlp, GpuVariant::Cores, _) => ("peak_dp4a", 64 * 8),
            (Kernel::Fgemm, _, true) => ("peak_fused", 64 * 2),
            (Kernel::Fgemm, _, false) => ("peak_rounded", 64 * 2),
        };
        self.gpu.device.make_current()?;
        let stop = AtomicBool::new(false);
        let duty_cycle = DutyCycle::new(&stop, 0.0);
        let mut queue = Queue::new(&duty_cycle)?;
        queue.peak(&self.module.get_function(name)?, &self.out, steps)?;
        queue.wait()?;
        Ok(ops * u64::from(steps) * self.out.len() as u64)
    }
}
