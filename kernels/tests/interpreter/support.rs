//! Runs a piece of PTX as the body of a kernel.

use cust::context::Context;
use cust::device::Device;
use cust::error::CudaResult;
use cust::launch;
use cust::memory::{AsyncCopyDestination as _, DeviceBuffer};
use cust::module::Module;
use cust::stream::{Stream, StreamFlags};
use matrixai_kernels::gpu::{MockDriver, list_gpus};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

/// The kernel `probe` takes an input and an output array. Before its body, `%thread` is the thread
/// in the block, `%in` and `%out` are the arrays, and `%own_in` and `%own_out` are the words of the
/// thread's number in them. `%tile` is the start of 4 KiB of shared memory, and `%own_tile` is the
/// thread's word of it.
const PROLOGUE: &str = "
.version 7.0
.target sm_80
.address_size 64
.const .align 4 .u32 primes[4] = {2, 3, 5, 7};
.visible .entry probe(.param .u64 input, .param .u64 output) {
    .reg .pred %p<4>;
    .reg .b16 %h<4>;
    .reg .b32 %r<16>, %a, %b, %c, %d, %thread, %tile, %own_tile;
    .reg .b64 %w<4>, %in, %out, %own_in, %own_out;
    .shared .align 16 .b8 tile[4096];
    ld.param.u64 %in, [input];
    ld.param.u64 %out, [output];
    mov.u32 %thread, %tid.x;
    mov.u32 %tile, tile;
    mad.wide.u32 %own_in, %thread, 4, %in;
    mad.wide.u32 %own_out, %thread, 4, %out;
    mad.lo.u32 %own_tile, %thread, 4, %tile;
";
/// The instructions of the prologue, and the final `ret`.
pub(crate) const FRAME_INSTRUCTIONS: u64 = 8;
/// The length of both arrays.
pub(crate) const WORDS: usize = 1024;

static DRIVER: LazyLock<Option<Mutex<MockDriver>>> = LazyLock::new(|| {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
    match MockDriver::new(cache, &tempfile::tempdir_in(cache).unwrap().keep()) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            // The test harness would hide the output of `eprintln!`.
            io::stderr().write_all(b"SKIPPED: the mock GPU driver needs a C++ compiler\n").unwrap();
            None
        }
        built => Some(Mutex::new(built.unwrap())),
    }
});

/// A device with a stream. The fields are dropped in this order.
pub(crate) struct Probe {
    pub(crate) stream: Stream,
    _context: Context,
    mock: Option<MutexGuard<'static, MockDriver>>,
}

impl Probe {
    /// Opens the mock's Ampere, unless the test must be skipped. A process has only one driver, so
    /// there is no mock if a real GPU is tested.
    pub(crate) fn mock() -> Option<Self> {
        let driver = std::env::var_os("MATRIXAI_TEST_GPU").is_none().then(|| DRIVER.as_ref())??;
        let driver = driver.lock().unwrap_or_else(PoisonError::into_inner);
        driver.inject("").unwrap();
        list_gpus(Some(&driver.library())).unwrap();
        Some(Self::open(1, Some(driver)))
    }

    /// Opens a real GPU if `MATRIXAI_TEST_GPU` is set, and otherwise the mock.
    pub(crate) fn any() -> Option<Self> {
        if std::env::var_os("MATRIXAI_TEST_GPU").is_none() {
            return Self::mock();
        }
        list_gpus(None).unwrap();
        Some(Self::open(0, None))
    }

    fn open(ordinal: u32, mock: Option<MutexGuard<'static, MockDriver>>) -> Self {
        let context = Context::new(Device::get_device(ordinal).unwrap()).unwrap();
        Self {
            stream: Stream::new(StreamFlags::NON_BLOCKING, None).unwrap(),
            _context: context,
            mock,
        }
    }

    pub(crate) fn driver(&self) -> &MockDriver {
        self.mock.as_ref().unwrap()
    }

    pub(crate) fn module(&self, body: &str) -> CudaResult<Module> {
        Module::from_ptx(format!("{PROLOGUE}{body}\nret;\n}}\n"), &[])
    }

    /// Returns an array that starts with these words and continues with zeros.
    pub(crate) fn upload(&self, words: &[u32]) -> DeviceBuffer<u32> {
        let mut words = words.to_vec();
        words.resize(WORDS, 0);
        // SAFETY: the copy fills the whole array, and ends before its source is dropped.
        let array = unsafe {
            let mut array = DeviceBuffer::uninitialized(WORDS).unwrap();
            array.async_copy_from(&words, &self.stream).unwrap();
            array
        };
        self.stream.synchronize().unwrap();
        array
    }

    pub(crate) fn download(&self, array: &DeviceBuffer<u32>) -> CudaResult<Vec<u32>> {
        let mut words = vec![0; WORDS];
        // SAFETY: the copy ends before its destination is used.
        unsafe { array.async_copy_to(&mut words, &self.stream)? };
        self.stream.synchronize().map(|()| words)
    }

    /// Runs a body in a grid of blocks and threads, and returns the output array.
    pub(crate) fn run(
        &self,
        [blocks, threads]: [u32; 2],
        body: &str,
        input: &[u32],
    ) -> CudaResult<Vec<u32>> {
        // This clears the mock's error from an earlier kernel.
        cust::init(cust::CudaFlags::empty())?;
        let (module, stream) = (self.module(body)?, &self.stream);
        let (input, output) = (self.upload(input), self.upload(&[]));
        // SAFETY: the arguments are those of the prologue. Only the mock runs faulty bodies.
        unsafe {
            launch!(module.probe<<<blocks, threads, 0, stream>>>(input.as_device_ptr(), output.as_device_ptr()))?;
        }
        self.download(&output)
    }
}

/// Returns reproducible words whose bits look random.
pub(crate) fn noise(count: usize) -> Vec<u32> {
    let mut draw = matrixai_protocol::philox::Draw::new(&[5; 32], 0);
    (0..count).map(|_| draw.next_u32()).collect()
}
