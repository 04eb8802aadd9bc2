//! Runs each product in the variant that `sampling.rs` decides on, or in both.
//!
//! A comparison runs the tuned kernel and then the baseline into the same matrix, and subtracts their
//! checksums on the device. It therefore needs no second matrix, and leaves the baseline's result.
//! The stream's next wait fetches the differences, without a synchronisation of their own.
#![allow(unsafe_code)]

use std::mem;
use std::sync::{MutexGuard, PoisonError};

use crate::cuda::memory::LockedBuffer;
use crate::cuda::sys;

use super::arrays::DeviceMatrix;
use super::launch_list::THREADS;
use super::sampling::{Decision, VariantMode};
use super::step_state::{ChecksumDifferences, Comparisons};
use super::stream::GpuStream;
use super::variants::{PerKernel, TunedKernel, TunedProduct, Variant};

const KERNELS: usize = TunedKernel::ALL.len();

impl GpuStream {
    /// Queues a product. `queue` must overwrite the whole matrix that it is given, with the kernels of
    /// the variant that it is given, and must allocate nothing. It is called twice for a comparison.
    pub(super) fn run_product(
        &self,
        product: TunedProduct,
        out: DeviceMatrix<'_>,
        queue: impl Fn(Variant, DeviceMatrix<'_>),
    ) {
        let sums = self.checksum_differences(product.kernel);
        if self.is_rehearsing() || out.len() == 0 {
            return;
        }
        // The lock is released before any launch, which may have to wait.
        let decision = {
            let step = &mut self.comparisons().step;
            self.device.variants().decide(self.mode, step, product)
        };
        match decision {
            Decision::Run(variant) => queue(variant, out),
            Decision::Compare => {
                queue(Variant::Tuned, out);
                self.add_checksum(out, 1, sums);
                queue(Variant::Baseline, out);
                self.add_checksum(out, -1, sums);
            }
        }
    }

    /// Adds a multiple of a matrix's checksum to the word at an address.
    pub(super) fn add_checksum(&self, x: DeviceMatrix<'_>, factor: i32, address: u64) {
        let grid = [x.rows(), x.columns().div_ceil(16 * THREADS), 1];
        self.launch("exact_checksum", grid, &[&x, &factor, &address]);
    }

    /// Queues the download of the comparisons' outcome, if the step has any. A wait must follow.
    pub(super) fn fetch_comparisons(&self) {
        let Comparisons { step, sums } = &mut *self.comparisons();
        if let Some(sums) = sums.as_mut().filter(|_| step.has_comparisons()) {
            let (to, from) = (sums.on_host.as_mut_slice().as_mut_ptr(), sums.on_device.address());
            // SAFETY: both arrays have this length, and the pinned one is untouched until the wait.
            self.call(|on| unsafe { sys::cuMemcpyDtoHAsync_v2(to.cast(), from, 4 * KERNELS, on) });
        }
    }

    /// Ends the step after a wait, and rejects every tuned kernel that has differed.
    pub(super) fn settle_comparisons(&self) {
        let Comparisons { step, sums } = &mut *self.comparisons();
        let step = mem::take(step);
        // A stream that has failed has skipped launches, so its sums mean nothing.
        if self.failure().is_some() {
            return;
        }
        let differs: PerKernel<bool> = match sums.as_ref().filter(|_| step.has_comparisons()) {
            Some(sums) => TunedKernel::ALL.map(|kernel| sums.on_host[kernel as usize] != 0),
            None => Default::default(),
        };
        self.device.update_variants(|variants| variants.end_step(step, differs));
    }

    /// Returns the address of a kernel's sum, or 0 if this stream will compare nothing.
    fn checksum_differences(&self, kernel: TunedKernel) -> u64 {
        if self.mode == VariantMode::Checked && self.comparisons().sums.is_none() {
            let on_device = self.zeros(KERNELS);
            let on_host = self.attempt(|| Ok(LockedBuffer::new(&0, KERNELS)?));
            self.comparisons().sums =
                on_host.map(|on_host| ChecksumDifferences { on_device, on_host });
        }
        let comparisons = self.comparisons();
        comparisons.sums.as_ref().map_or(0, |of| of.on_device.address() + 4 * kernel as u64)
    }

    fn comparisons(&self) -> MutexGuard<'_, Comparisons> {
        self.comparisons.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
