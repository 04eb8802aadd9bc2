//! Runs the known-answer tests at startup. They decide whether the worker may accept work at all, and
//! select the implementations of the benchmark (drilling) kernels.

use crate::hardware;
use matrixai_devices::{WrongAnswers, check_known_answers};
use matrixai_kernels::{KernelDispatcher, gpu::Gpus};
use matrixai_protocol::drilling::Kernel;
use std::{sync::Arc, time::Instant};

/// The drilling kernels that run on GPUs if the machine has any. Jobs are split by the speed of
/// `fgemm`, so that kernel runs on a GPU only if language models do.
const GPU_KERNELS: [Kernel; 3] = [Kernel::Igemm, Kernel::Memwalk, Kernel::Qmlp];

/// Checks the arithmetic of training, inference and WASI programs on every code path of this CPU.
/// A worker that failed these tests would be convicted in its first dispute, so it does not start.
pub(crate) fn check_arithmetic() -> Result<(), WrongAnswers> {
    let start = Instant::now();
    let answers = check_known_answers();
    WrongAnswers::check(&answers)?;
    let (tests, milliseconds) = (answers.len(), start.elapsed().as_millis());
    tracing::info!(tests, milliseconds, "the CPU gives all known answers");
    Ok(())
}

/// Runs the known-answer tests of all kernels for every implementation available on this machine,
/// on all cores, and logs the implementations that fail.
pub(crate) fn tested_kernels(gpus: &Arc<Gpus>, has_models_on_gpu: bool) -> KernelDispatcher {
    for gpu in gpus.all() {
        tracing::info!(%gpu, "found a GPU");
        for trial in gpu.self_tests().iter().filter(|trial| !trial.passed) {
            let (kernel, path) = (trial.kernel, trial.path.name());
            tracing::error!(%gpu, %kernel, path, "the GPU failed a kernel's known-answer test and \
                will not be used for that kernel");
        }
    }
    let offloaded: Vec<_> =
        GPU_KERNELS.into_iter().chain(has_models_on_gpu.then_some(Kernel::Fgemm)).collect();
    let chosen = KernelDispatcher::new(hardware::cores() as usize).with_gpus(Arc::clone(gpus), &offloaded, |error| {
        tracing::warn!(%error, "the GPUs failed to compute a work unit; falling back to the CPU");
    });
    for trial in chosen.self_tests().iter().filter(|trial| !trial.passed) {
        tracing::error!(kernel = %trial.kernel, path = trial.path, "a kernel implementation failed \
            its known-answer test on this machine and will not be used");
    }
    for kernel in Kernel::BUILT_IN {
        match chosen.path(kernel) {
            Some(path) => {
                tracing::info!(%kernel, path, "selected the implementation of a drilling kernel")
            }
            None => {
                tracing::error!(%kernel, "every implementation of this kernel failed its \
                    known-answer test; the kernel is disabled")
            }
        }
    }
    chosen
}
