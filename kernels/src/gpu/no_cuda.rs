//! The part of cust's interface that `gpu` uses, for a build without the feature `cuda`.
//!
//! Every constructor reports that there is no device, and every handle is uninhabited. The GPU paths
//! of this and all dependent packages therefore compile unchanged, and can never be reached.
#![allow(unsafe_code, dead_code, non_camel_case_types, non_snake_case)]
#![allow(clippy::missing_safety_doc, clippy::too_many_arguments, clippy::upper_case_acronyms)]

use error::{CudaError, CudaResult};
use std::convert::Infallible;

/// Defines functions and methods that fail because there is no device.
macro_rules! no_device {
    ($($(@$unsafe:ident)? fn $name:ident($($parameters:tt)*) -> $value:ty;)*) => {$(
        pub(crate) $($unsafe)? fn $name($($parameters)*) -> crate::cuda::error::CudaResult<$value> {
            Err(crate::cuda::error::CudaError::NoDevice)
        }
    )*};
}

macro_rules! launch {
    ($function:ident<<<$grid:expr, $block:expr, $shared:expr, $stream:ident>>>($($argument:expr),*)) => {
        crate::cuda::launch_nothing((&$function, &$grid, &$block, &$shared, &$stream, $(&$argument,)*))
    };
}

pub(crate) use launch;

pub(crate) unsafe fn launch_nothing<T>(_: T) -> CudaResult<()> {
    Err(CudaError::NoDevice)
}

pub(crate) struct CudaFlags;

impl CudaFlags {
    pub(crate) const fn empty() -> Self {
        Self
    }
}

no_device! { fn init(_: CudaFlags) -> (); }

pub(crate) mod error {
    /// The values are the driver's codes.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum CudaError {
        OutOfMemory = 2,
        NoDevice = 100,
        NoBinaryForGpu = 209,
        LaunchOutOfResources = 701,
        UnknownError = 999,
    }

    pub(crate) type CudaResult<T> = Result<T, CudaError>;
}

pub(crate) mod device {
    #[derive(Debug, Clone, Copy)]
    pub(crate) enum Device {}

    pub(crate) enum DeviceAttribute {
        ComputeCapabilityMajor,
        ComputeCapabilityMinor,
        ComputeMode,
        GlobalMemoryBusWidth,
        MemoryClockRate,
        MultiprocessorCount,
        PciBusId,
        PciDeviceId,
        PciDomainId,
    }

    impl Device {
        no_device! {
            fn num_devices() -> u32;
            fn get_device(_: u32) -> Self;
            fn name(self) -> String;
            fn total_memory(self) -> usize;
            fn get_attribute(self, _: DeviceAttribute) -> i32;
        }

        pub(crate) const fn as_raw(self) -> i32 {
            match self {}
        }
    }
}

pub(crate) mod context {
    #[derive(Debug)]
    pub(crate) struct Context(super::Infallible);

    pub(crate) enum ContextFlags {
        SCHED_BLOCKING_SYNC,
    }

    pub(crate) struct CurrentContext;

    impl Context {
        no_device! {
            fn new(_: super::device::Device) -> Self;
            fn set_flags(&self, _: ContextFlags) -> ();
        }
    }

    impl CurrentContext {
        no_device! {
            fn set_current(_: &Context) -> ();
            fn synchronize() -> ();
        }
    }
}

pub(crate) mod module {
    #[derive(Debug)]
    pub(crate) struct Module(super::Infallible);

    impl Module {
        no_device! {
            fn from_ptx(_: &str, _: &[()]) -> Self;
            fn get_function(&self, _: &str) -> super::function::Function<'_>;
        }
    }
}

pub(crate) mod function {
    #[derive(Debug)]
    pub(crate) struct Function<'a>(&'a super::module::Module);

    impl Function<'_> {
        pub(crate) const fn to_raw(&self) -> *mut std::ffi::c_void {
            std::ptr::null_mut()
        }
    }

    pub(crate) struct GridSize;

    impl GridSize {
        pub(crate) const fn xyz(_: u32, _: u32, _: u32) -> Self {
            Self
        }
    }
}

pub(crate) mod stream {
    #[derive(Debug)]
    pub(crate) struct Stream(super::Infallible);

    pub(crate) enum StreamFlags {
        DEFAULT,
        NON_BLOCKING,
    }

    pub(crate) enum StreamWaitEventFlags {
        DEFAULT,
    }

    impl Stream {
        no_device! {
            fn new(_: StreamFlags, _: Option<i32>) -> Self;
            fn synchronize(&self) -> ();
            fn wait_event(&self, _: super::event::Event, _: StreamWaitEventFlags) -> ();
        }

        pub(crate) const fn as_inner(&self) -> super::sys::CUstream {
            match self.0 {}
        }
    }
}

pub(crate) mod event {
    pub(crate) struct Event(super::Infallible);

    pub(crate) enum EventFlags {
        DISABLE_TIMING,
    }

    impl Event {
        no_device! {
            fn new(_: EventFlags) -> Self;
            fn record(&self, _: &super::stream::Stream) -> ();
        }
    }
}

pub(crate) mod memory {
    use super::{Infallible, stream::Stream};
    use std::marker::PhantomData;

    pub(crate) trait DeviceCopy: Copy {}

    impl<T: Copy> DeviceCopy for T {}

    #[derive(Debug, Clone, Copy)]
    pub(crate) struct DevicePointer<T>(Infallible, PhantomData<T>);

    #[derive(Debug)]
    pub(crate) struct DeviceBuffer<T>(Infallible, PhantomData<T>);

    #[derive(Debug)]
    pub(crate) struct LockedBuffer<T>(Infallible, PhantomData<T>);

    no_device! { fn mem_get_info() -> (usize, usize); }

    impl<T> DevicePointer<T> {
        pub(crate) const fn as_raw(&self) -> u64 {
            match self.0 {}
        }
    }

    impl<T> DeviceBuffer<T> {
        no_device! {
            @unsafe fn uninitialized(_: usize) -> Self;
            @unsafe fn set_zero_async(&mut self, _: &Stream) -> ();
            @unsafe fn async_copy_to(&self, _: &mut LockedBuffer<T>, _: &Stream) -> ();
        }

        pub(crate) const fn len(&self) -> usize {
            match self.0 {}
        }

        pub(crate) const fn as_device_ptr(&self) -> DevicePointer<T> {
            match self.0 {}
        }
    }

    impl<T> LockedBuffer<T> {
        no_device! {
            fn new(_: &T, _: usize) -> Self;
            @unsafe fn uninitialized(_: usize) -> Self;
        }

        pub(crate) const fn as_mut_slice(&mut self) -> &mut [T] {
            match self.0 {}
        }
    }

    impl<T> std::ops::Deref for LockedBuffer<T> {
        type Target = [T];

        fn deref(&self) -> &[T] {
            match self.0 {}
        }
    }
}

pub(crate) mod sys {
    use std::ffi::c_void;

    pub(crate) type CUstream = *mut c_void;
    pub(crate) type CUgraph = *mut c_void;
    pub(crate) type CUgraphExec = *mut c_void;
    pub(crate) type CUgraphNode = *mut c_void;
    pub(crate) type cudaError_enum = CUresult;

    #[derive(Clone, Copy, PartialEq, Eq)]
    pub(crate) enum CUresult {
        CUDA_SUCCESS = 0,
        CUDA_ERROR_NO_DEVICE = 100,
    }

    pub(crate) enum CUfunction_attribute_enum {
        CU_FUNC_ATTRIBUTE_MAX_DYNAMIC_SHARED_SIZE_BYTES,
    }

    pub(crate) struct CUuuid {
        pub(crate) bytes: [u8; 16],
    }

    pub(crate) struct CUDA_KERNEL_NODE_PARAMS {
        pub(crate) func: *mut c_void,
        pub(crate) gridDimX: u32,
        pub(crate) gridDimY: u32,
        pub(crate) gridDimZ: u32,
        pub(crate) blockDimX: u32,
        pub(crate) blockDimY: u32,
        pub(crate) blockDimZ: u32,
        pub(crate) sharedMemBytes: u32,
        pub(crate) kernelParams: *mut *mut c_void,
        pub(crate) extra: *mut *mut c_void,
    }

    macro_rules! driver_calls {
        ($($name:ident($($parameter:ty),*);)*) => {$(
            pub(crate) const unsafe fn $name($(_: $parameter),*) -> CUresult {
                CUresult::CUDA_ERROR_NO_DEVICE
            }
        )*};
    }

    driver_calls! {
        cuDeviceGetUuid(*mut CUuuid, i32);
        cuFuncSetAttribute(*mut c_void, CUfunction_attribute_enum, i32);
        cuEventCreate(*mut *mut c_void, u32);
        cuEventRecord(*mut c_void, CUstream);
        cuEventElapsedTime(*mut f32, *mut c_void, *mut c_void);
        cuEventDestroy_v2(*mut c_void);
        cuGraphCreate(*mut CUgraph, u32);
        cuGraphAddKernelNode(*mut CUgraphNode, CUgraph, *const CUgraphNode, usize, *const CUDA_KERNEL_NODE_PARAMS);
        cuGraphInstantiateWithFlags(*mut CUgraphExec, CUgraph, u64);
        cuGraphExecKernelNodeSetParams(CUgraphExec, CUgraphNode, *const CUDA_KERNEL_NODE_PARAMS);
        cuGraphLaunch(CUgraphExec, CUstream);
        cuGraphExecDestroy(CUgraphExec);
        cuGraphDestroy(CUgraph);
        cuMemsetD32Async(u64, u32, usize, CUstream);
        cuMemcpyDtoHAsync_v2(*mut c_void, u64, usize, CUstream);
        cuMemcpyHtoDAsync_v2(u64, *const c_void, usize, CUstream);
        cuLaunchKernel(*mut c_void, u32, u32, u32, u32, u32, u32, u32, CUstream, *mut *mut c_void, *mut *mut c_void);
    }
}

/// The functions of `driver/forward.c`.
pub(crate) mod loader {
    use std::ffi::{c_char, c_int};

    pub(crate) const unsafe fn matrixai_cuda_open(_: *const c_char) -> c_int {
        0
    }

    pub(crate) const fn matrixai_cuda_unknown_code() -> c_int {
        super::CudaError::UnknownError as c_int
    }

    pub(crate) const fn matrixai_cuda_error_text(_: c_int) -> *const c_char {
        c"this build has no support for CUDA".as_ptr()
    }
}
