//! Selects the implementation of each kernel on this machine: the fastest one that passes the
//! known-answer tests.

use std::sync::Arc;

use matrixai_protocol::drilling::{Kernel, Workload};

use crate::gpu::{GpuError, Gpus};
use crate::{Compute, Reference, SimdKernels, Stopped, Throttle, selftest_of};

/// The result of one implementation's known-answer tests for one kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SelfTestResult {
    /// The name of the kernel implementation that was tested.
    pub path: &'static str,
    pub kernel: Kernel,
    /// Whether all answers were correct. An implementation that fails is never used for this
    /// kernel.
    pub passed: bool,
}

/// Dispatches each kernel to the implementation selected for it.
#[derive(Debug, Clone)]
pub struct KernelDispatcher {
    self_tests: Vec<SelfTestResult>,
    /// The CPU implementations, fastest first and the reference last.
    paths: Vec<Candidate>,
    gpus: Option<GpuOffload>,
}

/// The kernels that are offloaded to GPUs.
#[derive(Debug, Clone)]
struct GpuOffload {
    gpus: Arc<Gpus>,
    kernels: Vec<Kernel>,
    on_error: fn(&GpuError),
}

#[derive(Debug, Clone, Copy)]
enum Candidate {
    Fast(SimdKernels),
    Reference(Reference),
}

impl Candidate {
    fn compute(&self) -> &dyn Compute {
        match self {
            Candidate::Fast(fast) => fast,
            Candidate::Reference(reference) => reference,
        }
    }
}

impl KernelDispatcher {
    /// Runs the known-answer tests of every implementation that this CPU supports, which takes a
    /// few milliseconds each. SIMD implementations use `threads` threads, including the caller's.
    #[must_use]
    pub fn new(threads: usize) -> Self {
        let fast = SimdKernels::available(threads).into_iter().map(Candidate::Fast);
        let paths: Vec<_> = fast.chain([Candidate::Reference(Reference)]).collect();
        let results_of = |compute: &dyn Compute| {
            let path = compute.name();
            selftest_of(compute).into_iter().map(move |(kernel, passed)| SelfTestResult {
                path,
                kernel,
                passed,
            })
        };
        let self_tests = paths.iter().flat_map(|path| results_of(path.compute())).collect();
        Self { self_tests, paths, gpus: None }
    }

    /// Offloads these kernels to the GPUs that support them. If the GPUs fail on a work unit, the
    /// CPU computes it and `on_error` receives the error.
    #[must_use]
    pub fn with_gpus(
        mut self,
        gpus: Arc<Gpus>,
        kernels: &[Kernel],
        on_error: fn(&GpuError),
    ) -> Self {
        self.gpus = Some(GpuOffload { gpus, kernels: kernels.to_vec(), on_error });
        self
    }

    fn offload(&self, kernel: Kernel) -> Option<&GpuOffload> {
        let supports =
            |gpus: &&GpuOffload| gpus.kernels.contains(&kernel) && gpus.gpus.path(kernel).is_some();
        self.gpus.as_ref().filter(supports)
    }

    /// Returns the name of the implementation that computes a kernel, or `None` if the kernel is
    /// disabled.
    #[must_use]
    pub fn path(&self, kernel: Kernel) -> Option<&'static str> {
        let gpus = self.offload(kernel).and_then(|gpus| gpus.gpus.path(kernel));
        gpus.map(crate::gpu::GpuVariant::name).or_else(|| self.of(kernel).map(Compute::name))
    }

    /// Returns all self-test results, grouped by implementation with the fastest first.
    #[must_use]
    pub fn self_tests(&self) -> &[SelfTestResult] {
        &self.self_tests
    }

    /// Returns the kernels for which no implementation passes the self-test. This machine must not
    /// compute them.
    #[must_use]
    pub fn disabled(&self) -> Vec<Kernel> {
        Kernel::BUILT_IN.into_iter().filter(|&kernel| self.of(kernel).is_none()).collect()
    }

    /// Returns the CPU implementation of a kernel, or `None` if all of them failed the self-test.
    #[must_use]
    pub fn of(&self, kernel: Kernel) -> Option<&dyn Compute> {
        let passed = |path: &str| {
            self.self_tests
                .iter()
                .any(|result| result.kernel == kernel && result.passed && result.path == path)
        };
        self.paths.iter().map(Candidate::compute).find(|compute| passed(compute.name()))
    }
}

impl Compute for KernelDispatcher {
    fn name(&self) -> &'static str {
        "cpu"
    }

    /// Computes the row digests. A disabled kernel falls back to the reference, since the caller
    /// should have checked [`KernelDispatcher::disabled`].
    fn rows(
        &self,
        workload: &Workload,
        seed: &[u8; 32],
        throttle: &mut dyn Throttle,
    ) -> Result<Vec<u64>, Stopped> {
        if let Some(offload) =
            self.offload(workload.kernel()).filter(|of| of.gpus.supports(workload))
        {
            match offload.gpus.rows(workload, seed, throttle) {
                Ok(rows) => return Ok(rows),
                Err(GpuError::Stopped(stopped)) => return Err(stopped),
                Err(error) => (offload.on_error)(&error),
            }
            // The host's memory must not stand in for the GPU's.
            if crate::gpu::measures_memory(workload) {
                return Err(Stopped);
            }
        }
        self.of(workload.kernel()).unwrap_or(&Reference).rows(workload, seed, throttle)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_fastest_correct_implementation_is_selected() {
        let mut dispatcher = KernelDispatcher::new(1);
        assert!(
            dispatcher.self_tests().iter().all(|result| result.passed),
            "{:?}",
            dispatcher.self_tests()
        );
        assert_eq!(dispatcher.disabled(), []);
        let fastest = dispatcher.self_tests()[0].path;
        assert_eq!(dispatcher.of(Kernel::Igemm).unwrap().name(), fastest);
        // An implementation that fails one known answer is replaced by the next one, for that
        // kernel only.
        for result in dispatcher
            .self_tests
            .iter_mut()
            .filter(|result| result.kernel == Kernel::Igemm && result.path != "reference")
        {
            result.passed = false;
        }
        assert_eq!(dispatcher.of(Kernel::Igemm).unwrap().name(), "reference");
        assert_eq!(dispatcher.of(Kernel::Fgemm).unwrap().name(), fastest);
        dispatcher.self_tests.iter_mut().for_each(|result| result.passed = false);
        assert_eq!(dispatcher.disabled(), Kernel::BUILT_IN);
    }
}
