//! The mock driver, which the tests of one process take turns to use.

use matrixai_devices::{ComputeDevice, ExactGpu};
use matrixai_kernels::gpu::{MockDriver, list_gpus};
use std::{
    path::Path,
    sync::{LazyLock, Mutex, MutexGuard, PoisonError},
};

static DRIVER: LazyLock<Mutex<MockDriver>> = LazyLock::new(|| {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let directory = tempfile::tempdir_in(cache).unwrap().keep();
    Mutex::new(MockDriver::new(cache, &directory).expect("the mock driver needs a C++ compiler"))
});

/// Returns the mock driver without any fault.
pub(crate) fn driver() -> MutexGuard<'static, MockDriver> {
    let driver = DRIVER.lock().unwrap_or_else(PoisonError::into_inner);
    driver.inject("").unwrap();
    driver
}

/// Opens the first mock GPU anew, as after a reset.
pub(crate) fn mock_gpu(driver: &MockDriver) -> ExactGpu {
    assert_eq!(list_gpus(Some(&driver.library())).unwrap().len(), 2);
    ExactGpu::open(0, 1.0).unwrap()
}

/// Runs a test with the CPU and with a real or a mock GPU, and asserts that its results are equal.
pub(crate) fn assert_agreement<T: PartialEq + std::fmt::Debug>(
    name: &str,
    run: impl Fn(&ComputeDevice) -> T,
) {
    let mock = std::env::var_os("MATRIXAI_TEST_GPU").is_none().then(driver);
    let real = || {
        let first = list_gpus(None).unwrap().into_iter().find(|gpu| !gpu.is_too_old).unwrap();
        ExactGpu::open(first.ordinal, 1.0).unwrap()
    };
    let gpu = ComputeDevice::Gpu(mock.as_deref().map_or_else(real, mock_gpu));
    assert_eq!(run(&gpu), run(&ComputeDevice::Cpu), "{name}");
}
