//! Kernel launches with copies of their arguments, which can be started later or compared.
#![allow(unsafe_code)]

use std::ffi::c_void;
use std::ops::Range;
use std::ptr;

use crate::cuda::sys::{self, CUDA_KERNEL_NODE_PARAMS, CUstream};

use crate::gpu::DriverError;

/// The number of threads in every block (`THREADS` in `cuda/exact/real.cuh`).
pub(super) const THREADS: usize = 256;

/// A value that is passed to a kernel. Its layout must be that of the kernel's parameter. It should
/// have no implicit padding, whose arbitrary bytes would make equal launches appear to differ.
pub(super) trait Argument {}
impl<T: Copy> Argument for T {}

#[derive(Debug, Clone, Default)]
pub(super) struct LaunchList {
    launches: Vec<Launch>,
    /// The index in `words` at which each argument starts.
    starts: Vec<usize>,
    /// The bytes of all arguments, each padded with zeros to whole words.
    words: Vec<u64>,
}

#[derive(Debug, Clone)]
struct Launch {
    /// The address of the driver's handle of the kernel.
    function: usize,
    grid: [u32; 3],
    /// The launch's parts of `LaunchList::starts` and `LaunchList::words`.
    starts: Range<usize>,
    words: Range<usize>,
}

impl LaunchList {
    pub(super) const fn len(&self) -> usize {
        self.launches.len()
    }

    pub(super) fn clear(&mut self) {
        self.launches.clear();
        self.starts.clear();
        self.words.clear();
    }

    /// Appends a launch, whose arguments must have the sizes of the kernel's parameters.
    pub(super) fn push(&mut self, function: usize, grid: [u32; 3], arguments: &[&dyn Argument]) {
        let (first_start, first_word) = (self.starts.len(), self.words.len());
        for argument in arguments {
            let (start, bytes) = (self.words.len(), size_of_val(*argument));
            self.starts.push(start);
            self.words.resize(start + bytes.div_ceil(8), 0);
            let to = self.words[start..].as_mut_ptr().cast::<u8>();
            // SAFETY: both ranges have this many bytes. An argument's padding is uninitialised, but
            // the compiler must assume that the empty assembly has written every byte, so the words
            // can be compared. Padding that differs costs only a needless update of a graph's node.
            unsafe {
                to.copy_from_nonoverlapping(ptr::from_ref(*argument).cast(), bytes);
                std::arch::asm!("/* {0} */", in(reg) to, options(nostack, preserves_flags));
            }
        }
        let (starts, words) = (first_start..self.starts.len(), first_word..self.words.len());
        self.launches.push(Launch { function, grid, starts, words });
    }

    /// Whether both lists launch the same kernels in the same order.
    pub(super) fn has_kernels_of(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|list| list.launches.iter().map(|one| one.function));
        self.len() == other.len() && own.eq(others)
    }

    /// Whether a launch has another grid or other arguments in a list with the same kernels.
    pub(super) fn differs_at(&self, index: usize, other: &Self) -> bool {
        let (own, others) = (&self.launches[index], &other.launches[index]);
        own.grid != others.grid
            || self.words[own.words.clone()] != other.words[others.words.clone()]
    }

    /// Passes a launch to a call of the driver, which must copy the arguments before it returns.
    pub(super) fn with_parameters<T>(
        &self,
        index: usize,
        call: impl FnOnce(&CUDA_KERNEL_NODE_PARAMS) -> T,
    ) -> T {
        let Launch { function, grid: [x, y, z], starts, .. } = self.launches[index].clone();
        let address = |start: &usize| self.words[*start..].as_ptr().cast_mut().cast();
        let mut addresses: Vec<*mut c_void> = self.starts[starts].iter().map(address).collect();
        call(&CUDA_KERNEL_NODE_PARAMS {
            func: ptr::with_exposed_provenance_mut(function),
            gridDimX: x,
            gridDimY: y,
            gridDimZ: z,
            blockDimX: THREADS as u32,
            blockDimY: 1,
            blockDimZ: 1,
            sharedMemBytes: 0,
            kernelParams: addresses.as_mut_ptr(),
            extra: ptr::null_mut(),
        })
    }

    /// Starts the launches one by one, and stops at the first that the driver refuses.
    pub(super) fn launch_each(&self, on: CUstream) -> Result<(), DriverError> {
        (0..self.len()).try_for_each(|index| {
            DriverError::check(self.with_parameters(index, |of| {
                let (x, y, z, list) = (of.gridDimX, of.gridDimY, of.gridDimZ, of.kernelParams);
                // SAFETY: the arguments have the right sizes, and a kernel reaches only device memory.
                unsafe {
                    sys::cuLaunchKernel(of.func, x, y, z, of.blockDimX, 1, 1, 0, on, list, of.extra)
                }
            }))
        })
    }
}
