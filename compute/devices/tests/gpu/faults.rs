//! Faulty devices are found before their results are used, and the mock finds faulty kernels.

use crate::support::{driver, mock_gpu};
use matrixai_devices::{ComputeDevice, DeviceError, ExactGpu, qualify, trials::Trial};
use matrixai_kernels::{Stopped, Unthrottled, gpu::DriverError};
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

#[test]
fn one_flipped_bit_or_a_skipped_launch_of_any_kernel_but_a_tuned_one_withdraws_the_device() {
    let Some(driver) = driver() else { return };
    assert_eq!(ExactGpu::kernels().count(), 50);
    mock_gpu(&driver);
    // Only the tests of the products that have two variants depend on the variant in use.
    let assert_noticed = |kernel: &str, error: &DeviceError| {
        let is_noticed =
            matches!(error, DeviceError::WrongAnswer(test) if !test.starts_with("the product of"));
        assert!(is_noticed, "{kernel}: {error}");
    };
    for kernel in ExactGpu::kernels() {
        // A skipped launch could hide behind the results of the self-test, so it begins afterwards.
        let gpu = ExactGpu::open_baseline(0, 1.0).unwrap();
        driver.inject(kernel).unwrap();
        let failure = gpu.confirm().expect_err(kernel);
        assert_noticed(kernel, &failure);
        driver.inject(&format!("flip {kernel}")).unwrap();
        assert_noticed(kernel, &ExactGpu::open(0, 1.0).expect_err(kernel));
        driver.inject("").unwrap();
        assert_eq!(gpu.confirm(), Err(failure), "a withdrawn device stays withdrawn");
    }
}

#[test]
fn planted_races_overruns_and_misalignments_are_found() {
    let Some(driver) = driver() else { return };
    let racing =
        ["product", "product_narrow", "quantised", "attend", "attend_one", "cross_entropy"];
    let reading = ["product", "norm", "adamw", "attend"];
    for (fault, kernels, code) in
        [("race", &racing[..], 719), ("overrun", &reading, 700), ("misaligned", &reading, 716)]
    {
        for kernel in kernels {
            let gpu = mock_gpu(&driver);
            driver.inject(&format!("{fault} exact_{kernel}")).unwrap();
            assert_eq!(
                gpu.confirm(),
                Err(DeviceError::Driver(DriverError(code))),
                "{fault} {kernel}"
            );
            driver.inject("").unwrap();
        }
    }
}

#[test]
fn only_a_sound_device_qualifies() {
    let Some(driver) = driver() else { return };
    mock_gpu(&driver);
    qualify(1, 1.0, true).unwrap();
    driver.inject("flip exact_rope").unwrap();
    assert_eq!(
        qualify(1, 1.0, true).unwrap_err(),
        DeviceError::WrongAnswer("attention".to_owned())
    );
}

#[test]
fn a_device_that_flushes_subnormal_numbers_is_refused() {
    let Some(driver) = driver() else { return };
    let gpu = mock_gpu(&driver);
    driver.inject("subnormals").unwrap();
    let refusal = DeviceError::WrongAnswer("subnormal numbers".to_owned());
    assert_eq!(gpu.confirm().as_ref(), Err(&refusal));
    assert_eq!(ExactGpu::open_baseline(0, 1.0).unwrap_err(), refusal);
}

#[test]
fn a_withdrawal_wakes_the_task_that_waits_for_it() {
    struct Woken(AtomicBool);
    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let Some(driver) = driver() else { return };
    let (gpu, woken) = (mock_gpu(&driver), Arc::new(Woken(AtomicBool::new(false))));
    let (waker, mut withdrawn) = (Waker::from(Arc::clone(&woken)), pin!(gpu.withdrawn()));
    let mut context = Context::from_waker(&waker);
    assert!(withdrawn.as_mut().poll(&mut context).is_pending() && !woken.0.load(Ordering::Relaxed));
    driver.inject("flip exact_norm").unwrap();
    let failure = gpu.confirm().unwrap_err();
    assert!(woken.0.load(Ordering::Relaxed));
    assert_eq!(withdrawn.poll(&mut context), Poll::Ready(&failure));
}

#[test]
fn a_lost_device_stops_its_models() {
    let Some(driver) = driver() else { return };
    let (trial, device) = (Trial::llama(), ComputeDevice::Gpu(mock_gpu(&driver)));
    let (mut engine, trainer) =
        (trial.engine(&device, 9).unwrap(), trial.trainer().on_device(&device).unwrap());
    engine.step(&mut Unthrottled).unwrap();
    driver.inject("lost exact_attend_one").unwrap();
    assert_eq!(engine.step(&mut Unthrottled), Err(Stopped));
    assert!(matches!(engine.model().device_failure(), Some(DeviceError::Driver(_))));
    assert!(trainer.confirm().is_err() && trial.train(&device).is_err());
}

#[test]
fn a_lack_of_memory_fails_only_the_model_that_meets_it() {
    let Some(driver) = driver() else { return };
    let (trial, device) = (Trial::llama(), ComputeDevice::Gpu(mock_gpu(&driver)));
    let expected = trial.train(&ComputeDevice::Cpu);
    // The limits run out at many different allocations.
    let outcomes = (0..24).map(|step| {
        driver.inject(&format!("memory {}", step * 41_000)).unwrap();
        [trial.trainer().on_device(&device).err(), trial.engine(&device, 1).err()]
    });
    let errors: Vec<_> = outcomes.flatten().flatten().collect();
    assert!(
        errors.len() > 10 && errors.iter().all(|error| *error == DeviceError::OutOfMemory),
        "{errors:?}"
    );
    driver.inject("").unwrap();
    assert_eq!(trial.train(&device), expected);
}
