//! Runs the drilling kernels and language models on this machine's GPUs: digests, speeds, and a
//! report to share with people who lack such a GPU.

use super::{
    gpu_models::ModelReport,
    local::{SEED_BYTES, median, rate, row, show_digest},
};
use crate::{
    args::Device,
    output::{self, Format},
};
use matrixai_client::{Error, Result};
use matrixai_devices::{allows_tuned_kernels, mock_driver};
use matrixai_kernels::{
    Compute as _, Reference, Unthrottled,
    gpu::{Gpu, GpuError, GpuVariant, Gpus, Peak, build_mock_driver},
};
use matrixai_protocol::drilling::{Kernel, Workload};
use serde_json::{Value, json};
use std::{fs, io, sync::atomic::AtomicBool, time::Instant};

/// The fixed seed of the benchmark work units that are run locally as tests.
const SEED: [u8; SEED_BYTES] = [7; SEED_BYTES];
/// The minimum duration of a peak measurement. A shorter one would mostly measure the kernel
/// launch.
const PEAK_S_MIN: f64 = 0.02;
/// The number of benchmark runs whose median speed is reported.
const ROUNDS: usize = 3;
/// The bytes moved per step of the `memwalk` memory benchmark: one sector read and one word
/// written.
const BYTES_PER_STEP: f64 = 40.0;

/// The work units (size class S) on which a GPU is compared with the reference. A mock GPU gets
/// tiny ones whose sizes are not multiples of the tile size.
const AGREEMENT: [(Kernel, [u32; 5], [u32; 5]); 5] = [
    (Kernel::Igemm, [1024, 1024, 1024, 16, 0], [130, 260, 70, 3, 0]),
    (Kernel::Fgemm, [1024, 1024, 1024, 8, 0], [130, 131, 19, 3, 0]),
    // This test case is smaller, because the reference implementation may need a function call for
    // every fused multiply-add.
    (Kernel::Fgemm, [1024, 1024, 1024, 1, 1], [130, 131, 19, 3, 1]),
    (Kernel::Memwalk, [23, 10, 4, 0, 0], [14, 7, 2, 0, 0]),
    (Kernel::Qmlp, [256, 1024, 16, 10, 0], [130, 70, 2, 8, 0]),
];

/// The benchmark work units for speed measurements, which keep a large GPU busy for at least
/// several milliseconds.
const SPEED: [(Kernel, &str, [u32; 5]); 5] = [
    (Kernel::Igemm, "igemm", [4096, 4096, 4096, 32, 0]),
    (Kernel::Qmlp, "qmlp", [8192, 4096, 16, 11, 0]),
    (Kernel::Fgemm, "fgemm fma=0", [4096, 4096, 4096, 8, 0]),
    (Kernel::Fgemm, "fgemm fma=1", [4096, 4096, 4096, 8, 1]),
    (Kernel::Memwalk, "memwalk", [27, 17, 2, 0, 0]),
];

fn unit(kernel: Kernel, params: [u32; 5]) -> Result<Workload> {
    let mut all = [0; 8];
    all[..params.len()].copy_from_slice(&params);
    Workload::new(kernel, all).map_err(|error| Error::local("drill", error))
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::local("drill", error)
}

/// Opens this machine's GPUs, and reports those that cannot be opened.
fn real_gpus() -> Gpus {
    let gpus = Gpus::find();
    gpus.failures().iter().for_each(|error| output::note(&error.to_string()));
    gpus
}

/// Loads the mock GPUs. Unless the environment names their driver, it is built in a private temporary
/// directory. That is removed once the driver is loaded, as far as the system allows it.
fn mock_gpus() -> Result<Gpus> {
    if let Some(library) = mock_driver() {
        return Ok(Gpus::mocked(&library));
    }
    let folder = std::env::temp_dir().join(format!("matrixai-mock-{}", std::process::id()));
    let built = matrixai_platform::fs::create_private_dir(&folder)
        .and_then(|()| build_mock_driver(&folder));
    let gpus = built.map(|library| Gpus::mocked(&library));
    if !matches!(&gpus, Err(error) if error.kind() == io::ErrorKind::AlreadyExists) {
        fs::remove_dir_all(&folder).ok();
    }
    gpus.map_err(|error| failed(format!("build the mock driver: {error}")))
}

/// Prints the result digest of one benchmark work unit, computed by all GPUs together.
pub(super) fn digest(
    format: Format,
    workload: &Workload,
    seed: &[u8; SEED_BYTES],
    device: Device,
) -> Result<()> {
    let mock = matches!(device, Device::Mock);
    let gpus = if mock { mock_gpus()? } else { real_gpus() };
    let start = Instant::now();
    let digest = gpus.run(workload, seed, &mut Unthrottled).map_err(failed)?;
    let path = gpus.path(workload.kernel()).map_or("", GpuVariant::name);
    let path = if mock { format!("mock {path}") } else { path.to_owned() };
    show_digest(format, (workload, seed), &path, &digest, start.elapsed());
    Ok(())
}

/// Returns the `drill bench` results for every GPU and code path; empty if there is no GPU.
pub(super) fn bench(rounds: usize) -> Result<Vec<Value>> {
    let gpus = real_gpus();
    let both = |gpu| [GpuVariant::TensorCores, GpuVariant::Cores].map(|path| (gpu, path));
    let device = |(gpu, path): (&Gpu, GpuVariant)| -> Result<Value> {
        let kernels = measure_speeds(gpu, path, rounds).map_err(failed)?;
        Ok(
            json!({ "name": format!("{}, {}", gpu.name(), path.name()), "threads": null, "kernels": kernels }),
        )
    };
    gpus.all().iter().flat_map(both).map(device).collect()
}

/// Measures the speed of whole benchmark work units and the GPU's peak speed, interleaving the two
/// measurements.
fn measure_speeds(
    gpu: &Gpu,
    path: GpuVariant,
    rounds: usize,
) -> std::result::Result<Vec<Value>, GpuError> {
    let right = |kernel| {
        gpu.self_tests()
            .iter()
            .any(|trial| trial.kernel == kernel && trial.path == path && trial.passed)
    };
    let loops = Peak::new(gpu)?;
    let mut rows = Vec::new();
    for (kernel, name, params) in SPEED.into_iter().filter(|(kernel, ..)| right(*kernel)) {
        let Ok(unit) = unit(kernel, params) else { continue };
        let run = || gpu.run(path, &unit, &SEED, &AtomicBool::new(false)).map(|_| unit.ops());
        // The first run is a warm-up. A benchmark work unit that is too large for this GPU is
        // skipped.
        if run().is_err() {
            continue;
        }
        let (mut peaks, mut units) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            peaks.push(match kernel {
                Kernel::Memwalk => gpu.memory_bytes_per_s() as f64 / BYTES_PER_STEP,
                _ => peak(&loops, kernel, path, params[4] == 1)?,
            });
            units.push(rate(|| run().unwrap_or(0)));
        }
        let unit = median(units);
        rows.push(row(name, unit, median(peaks), unit));
    }
    Ok(rows)
}

/// Measures the peak operations per second of a loop that uses only registers.
fn peak(
    loops: &Peak<'_>,
    kernel: Kernel,
    path: GpuVariant,
    fused: bool,
) -> std::result::Result<f64, GpuError> {
    let mut steps = 1 << 10;
    loop {
        let start = Instant::now();
        let ops = loops.run(kernel, path, fused, steps)?;
        let took = start.elapsed().as_secs_f64();
        if took >= PEAK_S_MIN || steps >= 1 << 24 {
            return Ok(ops as f64 / took);
        }
        steps *= 4;
    }
}

/// Tests every GPU and writes the results to a report.
pub(super) fn selftest(format: Format, mock: bool, report: &std::path::Path) -> Result<()> {
    let gpus = if mock { mock_gpus()? } else { real_gpus() };
    if gpus.all().is_empty() && !gpus.failures().is_empty() {
        return Err(failed("no GPU could be opened"));
    }
    if gpus.all().is_empty() {
        return Err(failed(
            "no GPU found: there is no CUDA driver, or no device is of the Turing generation or \
             later",
        ));
    }
    let allows_tuned = allows_tuned_kernels().map_err(failed)?;
    let (mut devices, mut summaries) = (Vec::new(), String::new());
    for gpu in gpus.all() {
        // A tuned kernel could break the context, so the drilling kernels are examined first.
        let mut device = examine(gpu, mock)?;
        let models = ModelReport::examine(gpu.ordinal(), mock, allows_tuned);
        summaries += &models.summary(gpu.name());
        (device["variants"], device["model_speeds"]) = (models.variants(), models.speeds());
        device["models"] = models.tests.into();
        devices.push(device);
    }
    let value = json!({
        "report": "matrixai-gpu-1", "version": env!("CARGO_PKG_VERSION"), "mock": mock, "devices": devices,
    });
    let text =
        serde_json::to_string_pretty(&matrixai_views::sorted(value.clone())).map_err(failed)?;
    fs::write(report, text + "\n")
        .map_err(|error| failed(format!("write {}: {error}", report.display())))?;
    output::show(format, &value, || {
        let mut rows = Vec::new();
        for (gpu, device) in gpus.all().iter().zip(&devices) {
            rows.extend(table_rows(gpu, device));
        }
        let table = output::table(&["device", "path", "unit", "agrees"], &rows);
        let what = if mock {
            "These are mock GPUs: they show nothing about real ones."
        } else {
            "Please send it to the developers."
        };
        format!("{table}\n{summaries}The report is in {}. {what}", report.display())
    });
    let wrong = |device: &Value| {
        let parts = ["agreement", "models"].into_iter().filter_map(|part| device[part].as_array());
        parts.flatten().any(|row| row["agrees"] != true)
    };
    if devices.iter().any(wrong) {
        Err(failed("a GPU gives wrong answers; a worker would not use it for this work"))
    } else {
        Ok(())
    }
}

/// Tests one GPU for known answers, agreement with the reference, and speed.
fn examine(gpu: &Gpu, mock: bool) -> Result<Value> {
    let ((major, minor), multiprocessors) = gpu.architecture();
    let known = gpu
        .self_tests()
        .iter()
        .map(|trial| json!({ "kernel": trial.kernel.as_str(), "path": trial.path.name(), "right": trial.passed }));
    let mut agreement = Vec::new();
    for (kernel, small, tiny) in AGREEMENT {
        let unit = unit(kernel, if mock { tiny } else { small })?;
        let expected = Reference.run(&unit, &SEED, &mut Unthrottled).map_err(failed)?;
        for &path in GpuVariant::of(kernel) {
            let found = gpu.run(path, &unit, &SEED, &AtomicBool::new(false));
            let digest = found.as_ref().map_or_else(ToString::to_string, hex::encode);
            agreement.push(json!({
                "kernel": kernel.as_str(), "params": unit.params(), "path": path.name(), "digest": digest,
                "reference": hex::encode(expected), "agrees": found.is_ok_and(|found| found == expected),
            }));
        }
    }
    let mut speeds = Vec::new();
    // A mock GPU's speeds are meaningless.
    for path in [GpuVariant::TensorCores, GpuVariant::Cores].into_iter().filter(|_| !mock) {
        let kernels = measure_speeds(gpu, path, ROUNDS).map_err(failed)?;
        speeds.push(json!({ "path": path.name(), "kernels": kernels }));
    }
    Ok(json!({
        "name": gpu.name(), "capability": format!("{major}.{minor}"), "multiprocessors": multiprocessors,
        "memory_bytes": gpu.memory_bytes(), "memory_bytes_per_s": gpu.memory_bytes_per_s(),
        "known_answers": known.collect::<Vec<_>>(), "agreement": agreement, "speeds": speeds,
    }))
}

fn table_rows(gpu: &Gpu, device: &Value) -> Vec<Vec<String>> {
    let rows = device["agreement"].as_array().map(Vec::as_slice).unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let row = |row: &Value| {
        let unit = format!("{} {}", text(&row["kernel"]), row["params"]);
        let agrees = if row["agrees"] == true {
            "yes".to_owned()
        } else {
            format!("NO: {}", text(&row["digest"]))
        };
        vec![gpu.name().to_owned(), text(&row["path"]), unit, agrees]
    };
    let of_models = device["models"].as_array().into_iter().flatten().map(|test| {
        let agrees =
            test["error"].as_str().map_or("yes".to_owned(), |error| format!("NO: {error}"));
        vec![gpu.name().to_owned(), "models".to_owned(), text(&test["test"]), agrees]
    });
    rows.iter().map(row).chain(of_models).collect()
}
