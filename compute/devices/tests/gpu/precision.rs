//! The measurement of a GPU's speed in int8. A mock has no meaningful speed, so only its outcome is tested.

use crate::support::{assert_agreement, driver, mock_gpu};
use matrixai_devices::{ComputeDevice, ExactGpu, measure_int8_speedup};

#[test]
fn every_sound_device_is_measured() {
    assert_agreement("the measurement", |device| {
        let speedup = measure_int8_speedup(device);
        assert!(speedup.is_some(), "{device}");
        device.gpu().map_or(Ok(()), ExactGpu::confirm)
    });
}

#[test]
fn a_withdrawn_gpu_has_no_measurement() {
    let Some(driver) = driver() else { return };
    let gpu = mock_gpu(&driver);
    driver.inject("flip exact_norm").unwrap();
    gpu.confirm().unwrap_err();
    assert_eq!(measure_int8_speedup(&ComputeDevice::Gpu(gpu)), None);
}
