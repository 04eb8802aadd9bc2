//! Prints the variants that the first GPU chooses, and the speeds of both on the shapes of an 8B model.
//!
//! ```text
//! cargo run --release -p matrixai-devices --example gpu_speed [-- products]
//! ```
//!
//! With `products`, the whole model is left out. `matrixai drill selftest --gpu` reports the same figures.

use matrixai_devices::{
    DeviceChoice, mock_driver,
    speed::{SpeedScale, measure_model, measure_products},
};
use std::{error::Error, io::Write as _, time::Instant};

fn main() -> Result<(), Box<dyn Error>> {
    let has_model = match std::env::args().nth(1).as_deref() {
        None => true,
        Some("products") => false,
        Some(_) => return Err("usage: gpu_speed [products]".into()),
    };
    let (mut out, start) = (std::io::stdout(), Instant::now());
    let device = DeviceChoice::Cuda(0).select(1.0)?.device;
    let gpu = device.gpu().ok_or("the chosen device is not a GPU")?;
    writeln!(out, "{} has passed its self-test in {:.2?}.", gpu.name(), start.elapsed())?;
    let start = Instant::now();
    gpu.confirm()?;
    writeln!(out, "A repetition of the known answers takes {:.2?}.", start.elapsed())?;
    if let Some(bytes_per_s) = gpu.memory_bytes_per_s() {
        writeln!(out, "The nominal memory bandwidth is {:.0} GB/s.", bytes_per_s as f64 / 1e9)?;
    }
    let scale = mock_driver().map_or(SpeedScale::Full, |_| SpeedScale::Simulated);
    if scale == SpeedScale::Simulated {
        writeln!(out, "The GPU is a mock, so the shapes are tiny and all times are simulated.")?;
    }
    for speed in measure_products(gpu, scale)? {
        writeln!(out, "{speed}")?;
    }
    if has_model {
        writeln!(out, "{}", measure_model(gpu, scale)?)?;
    }
    // The choices come last, because the comparisons on these shapes may have changed them.
    for choice in gpu.variants() {
        let times =
            choice.times.map(|of| format!(" ({:.1?} against {:.1?})", of.tuned, of.baseline));
        writeln!(out, "{choice}{}", times.unwrap_or_default())?;
    }
    Ok(())
}
