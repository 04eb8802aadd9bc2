//! The mock driver, which the tests of one process take turns to use.

use matrixai_devices::{ComputeDevice, ExactGpu, TunedKernel, Variant};
use matrixai_kernels::gpu::{MockDriver, list_gpus};
use std::{
    io::{self, ErrorKind, Write as _},
    path::Path,
    sync::{LazyLock, Mutex, MutexGuard, PoisonError},
};

static DRIVER: LazyLock<Option<Mutex<MockDriver>>> = LazyLock::new(|| {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let directory = tempfile::tempdir_in(cache).unwrap().keep();
    match MockDriver::new(cache, &directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            // The test harness would hide the output of `eprintln!`.
            io::stderr().write_all(b"SKIPPED: the mock GPU driver needs a C++ compiler\n").unwrap();
            None
        }
        built => Some(Mutex::new(built.unwrap())),
    }
});

/// Returns the mock driver without any fault, or reports the test as skipped if it cannot be built.
pub(crate) fn driver() -> Option<MutexGuard<'static, MockDriver>> {
    let driver = DRIVER.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
    driver.inject("").unwrap();
    Some(driver)
}

/// Opens the first mock GPU anew, as after a reset.
pub(crate) fn mock_gpu(driver: &MockDriver) -> ExactGpu {
    assert_eq!(list_gpus(Some(&driver.library())).unwrap().len(), 2);
    ExactGpu::open(0, 1.0).unwrap()
}

/// Runs a test with this machine's GPU if `MATRIXAI_TEST_GPU` is set, and otherwise with a mock one.
/// No tuned kernel may turn out to be faulty.
pub(crate) fn with_sound_gpu(name: &str, test: impl FnOnce(&ExactGpu)) {
    let wants_mock = std::env::var_os("MATRIXAI_TEST_GPU").is_none();
    let mock = wants_mock.then(driver).flatten();
    if wants_mock && mock.is_none() {
        return;
    }
    let real = || {
        let first = list_gpus(None).unwrap().into_iter().find(|gpu| !gpu.is_too_old).unwrap();
        ExactGpu::open(first.ordinal, 1.0).unwrap()
    };
    let gpu = mock.as_deref().map_or_else(real, mock_gpu);
    test(&gpu);
    for choice in gpu.variants() {
        assert!(!choice.is_fallback(), "{name}: {choice}");
    }
}

/// Runs a test with the CPU and with a real or a mock GPU, and asserts that its results are equal.
/// If the test reaches a tuned kernel, it runs in both variants.
pub(crate) fn assert_agreement<T: PartialEq + std::fmt::Debug>(
    name: &str,
    run: impl Fn(&ComputeDevice) -> T,
) {
    with_sound_gpu(name, |gpu| {
        let expected = run(&ComputeDevice::Cpu);
        let check = |variant| {
            let found = run(&ComputeDevice::Gpu(gpu.forcing(variant)));
            assert_eq!(found, expected, "{name} in the variant {variant:?}");
        };
        check(Variant::Tuned);
        if TunedKernel::ALL.into_iter().any(|kernel| gpu.has_run_unchecked(kernel)) {
            check(Variant::Baseline);
        }
    });
}
