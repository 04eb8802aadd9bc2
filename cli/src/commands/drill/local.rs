//! Runs the drilling kernels locally, without a cluster: digests, self-tests, and each code path's
//! speed relative to the CPU's peak.

use super::calibration;
use crate::{
    args::Device,
    output::{self, Format},
};
use matrixai_client::{Error, Result};
use matrixai_devices::{KnownAnswer, WrongAnswers, check_known_answers};
use matrixai_kernels::{
    self as kernels, Compute, KernelDispatcher, Microbenchmark, Reference, SimdKernels, Unthrottled,
};
use matrixai_protocol::drilling::{Kernel, Workload};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The length of a benchmark work unit's seed, in bytes.
pub(super) const SEED_BYTES: usize = 32;

/// Resolves a thread count, where 0 means one per available core.
pub(super) fn threads(requested: usize) -> usize {
    if requested > 0 {
        requested
    } else {
        std::thread::available_parallelism().map_or(1, Into::into)
    }
}

fn workload(kernel: &str, params: &[u32]) -> Result<Workload> {
    Workload::named(kernel, params).map_err(|error| Error::usage(error.to_string()))
}

pub(super) fn seed(hex: &str) -> Result<[u8; SEED_BYTES]> {
    let mut seed = [0; SEED_BYTES];
    hex::decode_to_slice(hex, &mut seed)
        .map_err(|_| Error::usage("a seed must have 64 hex digits"))?;
    Ok(seed)
}

/// Computes one benchmark work unit locally and prints its result digest.
pub(super) fn digest(
    format: Format,
    (kernel, params): (&str, &[u32]),
    seed_hex: &str,
    device: Device,
    requested: usize,
) -> Result<()> {
    let (workload, seed) = (workload(kernel, params)?, seed(seed_hex)?);
    let chosen;
    let compute: &dyn Compute = match device {
        Device::Gpu | Device::Mock => return super::gpu::digest(format, &workload, &seed, device),
        Device::Reference => &Reference,
        Device::Cpu => {
            chosen = KernelDispatcher::new(threads(requested));
            let none = || {
                Error::local(
                    "drill",
                    format!(
                        "no implementation of {kernel} on this machine passes its known-answer \
                         tests"
                    ),
                )
            };
            chosen.of(workload.kernel()).ok_or_else(none)?
        }
    };
    let start = Instant::now();
    let digest = compute
        .run(&workload, &seed, &mut Unthrottled)
        .map_err(|error| Error::local("drill", error))?;
    show_digest(format, (&workload, &seed), compute.name(), &digest, start.elapsed());
    Ok(())
}

pub(super) fn show_digest(
    format: Format,
    (workload, seed): (&Workload, &[u8; SEED_BYTES]),
    path: &str,
    digest: &[u8; 32],
    took: Duration,
) {
    let digest = hex::encode(digest);
    let value = json!({
        "kernel": workload.kernel().as_str(), "params": workload.params(), "seed": hex::encode(seed), "path": path,
        "digest": digest, "ops": workload.ops(), "seconds": took.as_secs_f64(),
    });
    output::show(format, &value, || digest);
}

/// Runs the known-answer tests of a worker on every code path of this CPU.
pub(super) fn selftest(format: Format) -> Result<()> {
    let chosen = KernelDispatcher::new(threads(0));
    let trials: Vec<Value> = chosen
        .self_tests()
        .iter()
        .map(|trial| json!({ "path": trial.path, "kernel": trial.kernel.as_str(), "right": trial.passed }))
        .collect();
    let start = Instant::now();
    let answers = check_known_answers();
    let seconds = start.elapsed().as_secs_f64();
    let describe = |KnownAnswer { path, test, hash, is_right }: &KnownAnswer| json!({ "path": path, "test": test, "hash": hash, "right": is_right });
    let described: Vec<Value> = answers.iter().map(describe).collect();
    let value = json!({ "trials": trials, "known_answers": described, "seconds": seconds });
    output::show(format, &value, || {
        let row = |trial: &kernels::SelfTestResult| {
            vec![
                trial.path.to_owned(),
                trial.kernel.to_string(),
                if trial.passed { "right" } else { "WRONG" }.to_owned(),
            ]
        };
        let drilling = output::table(
            &["path", "kernel", "known answers"],
            &chosen.self_tests().iter().map(row).collect::<Vec<_>>(),
        );
        format!("{drilling}\n{}", answer_table(&answers))
    });
    WrongAnswers::check(&answers).map_err(|error| Error::local("drill", error))?;
    match chosen.disabled().as_slice() {
        [] => Ok(()),
        disabled => Err(Error::local(
            "drill",
            format!("no implementation on this machine computes {} correctly", names(disabled)),
        )),
    }
}

/// Returns a table with the number of right answers on each path, and a row for each wrong one.
fn answer_table(answers: &[KnownAnswer]) -> String {
    let mut rows = Vec::new();
    for of_path in answers.chunk_by(|one, next| one.path == next.path) {
        let row = |test: &str, outcome: &str| [of_path[0].path, test, outcome].map(String::from);
        let (right, wrong): (Vec<_>, Vec<_>) = of_path.iter().partition(|answer| answer.is_right);
        rows.push(row(&format!("{} of {}", right.len(), of_path.len()), "right").to_vec());
        rows.extend(wrong.iter().map(|answer| row(&answer.test, "WRONG").to_vec()));
    }
    output::table(&["path", "tests of models and WASI programs", "known answers"], &rows)
}

fn names(kernels: &[Kernel]) -> String {
    kernels.iter().map(|kernel| kernel.as_str()).collect::<Vec<_>>().join(", ")
}

/// Measures every code path that passes its known-answer tests, on one thread and on all, and every
/// GPU, each against its peak.
pub(super) fn bench(format: Format, rounds: usize, requested: usize) -> Result<()> {
    let mut counts = vec![1, threads(requested)];
    counts.dedup();
    let mut devices = Vec::new();
    for count in counts {
        let trials = KernelDispatcher::new(count);
        for fast in SimdKernels::available(count) {
            let right = |kernel| {
                trials
                    .self_tests()
                    .iter()
                    .any(|t| t.passed && t.kernel == kernel && t.path == fast.name())
            };
            let requested = Kernel::BUILT_IN.into_iter().filter(|&kernel| right(kernel));
            let kernels: Vec<Value> = requested
                .flat_map(|kernel| kernel_rows(fast, kernel, rounds.max(1)))
                .collect::<Result<_>>()?;
            devices.push(json!({ "name": fast.name(), "threads": count, "kernels": kernels }));
        }
    }
    devices.extend(super::gpu::bench(rounds.max(1))?);
    let cores = calibration::cores(threads(requested));
    let value = json!({ "devices": devices, "calibration": calibration::value(&cores) });
    output::show(format, &value, || {
        let rows: Vec<Vec<String>> = devices.iter().flat_map(table_rows).collect();
        let table = output::table(
            &["device", "threads", "kernel", "Gop/s", "peak", "fraction", "of the unit"],
            &rows,
        );
        format!("{table}\n{}", calibration::text(&cores))
    });
    Ok(())
}

fn table_rows(device: &Value) -> Vec<Vec<String>> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let number = |value: &Value, by: f64, digits: usize| {
        format!("{:.digits$}", value.as_f64().unwrap_or_default() / by)
    };
    let kernels = device["kernels"].as_array().map(Vec::as_slice).unwrap_or_default();
    let row = |kernel: &Value| {
        vec![
            text(&device["name"]),
            device["threads"]
                .as_u64()
                .map_or_else(|| "–".to_owned(), |threads| threads.to_string()),
            text(&kernel["kernel"]),
            number(&kernel["ops_per_s"], 1e9, 3),
            number(&kernel["peak"], 1e9, 3),
            number(&kernel["fraction"], 1.0, 2),
            number(&kernel["unit_fraction"], 1.0, 2),
        ]
    };
    kernels.iter().map(row).collect()
}

/// Measures one kernel, giving one row, or one per rounding mode for `fgemm`. Sizes are those of
/// class S, with fewer products.
fn kernel_rows(fast: SimdKernels, kernel: Kernel, rounds: usize) -> Vec<Result<Value>> {
    let dense = |name: &str, mut parts: Microbenchmark, params: [u32; 8]| -> Result<Value> {
        let unit = Workload::new(kernel, params).map_err(|error| Error::local("drill", error))?;
        let (mut peaks, mut products, mut units) = (Vec::new(), Vec::new(), Vec::new());
        // The three measurements are interleaved, so that other load on the machine affects them
        // equally.
        for _ in 0..rounds {
            peaks.push(rate(|| parts.peak()));
            products.push(rate(|| parts.product()));
            units.push(rate(|| run(fast, &unit)));
        }
        Ok(row(name, median(products), median(peaks), median(units)))
    };
    match kernel {
        Kernel::Igemm => {
            vec![dense("igemm", fast.int8_benchmark(), [1024, 1024, 1024, 8, 0, 0, 0, 0])]
        }
        Kernel::Qmlp => vec![dense("qmlp", fast.int8_benchmark(), [256, 1024, 16, 10, 0, 0, 0, 0])],
        Kernel::Fgemm => vec![
            dense("fgemm fma=0", fast.float_benchmark(false), [1024, 1024, 1024, 4, 0, 0, 0, 0]),
            dense("fgemm fma=1", fast.float_benchmark(true), [1024, 1024, 1024, 4, 1, 0, 0, 0]),
        ],
        Kernel::Memwalk => vec![memwalk_row(fast, rounds)],
        // Benchmarks that are WebAssembly programs are measured by `drill program` instead.
        Kernel::Program => Vec::new(),
    }
}

/// Measures memwalk against a plain hand-written walk. Extra rounds add only walking time, so the
/// walk's speed is derived from the difference between one and three rounds.
fn memwalk_row(fast: SimdKernels, rounds: usize) -> Result<Value> {
    let unit = |r| {
        let workload = Workload::new(Kernel::Memwalk, SimdKernels::walk_params(r));
        workload.map_err(|error| Error::local("drill", error))
    };
    let (short, long) = (unit(1)?, unit(3)?);
    let [table, mut next] = SimdKernels::walk_tables();
    let (mut peaks, mut walks, mut units) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        peaks.push(rate(|| fast.plain_walk(&table, &mut next)));
        let (one, three) = (rate(|| run(fast, &short)), rate(|| run(fast, &long)));
        let seconds = long.ops() as f64 / three - short.ops() as f64 / one;
        walks.push((long.ops() - short.ops()) as f64 / seconds);
        units.push(three);
    }
    Ok(row("memwalk", median(walks), median(peaks), median(units)))
}

pub(super) fn row(kernel: &str, ops_per_s: f64, peak: f64, unit: f64) -> Value {
    json!({
        "kernel": kernel, "ops_per_s": ops_per_s, "peak": peak, "fraction": ops_per_s / peak, "unit_fraction": unit / peak,
    })
}

/// Runs a benchmark work unit without a throttle and returns its operation count.
fn run(fast: SimdKernels, unit: &Workload) -> u64 {
    let digest = fast.run(unit, &[7; SEED_BYTES], &mut Unthrottled);
    if std::hint::black_box(digest).is_ok() { unit.ops() } else { 0 }
}

/// Times `work`, which returns its operation count, and returns operations per second.
pub(super) fn rate(mut work: impl FnMut() -> u64) -> f64 {
    let start = Instant::now();
    let ops = work();
    ops as f64 / start.elapsed().as_secs_f64()
}

pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn invalid_workloads_are_refused() {
        let assert_error = |result: Result<Workload>, part: &str| {
            let text = result.unwrap_err().to_string();
            assert!(text.contains(part), "{text}");
        };
        assert_error(workload("ngemm", &[1]), "must be igemm");
        assert_error(workload("igemm", &[0, 1, 1, 1]), "parameter m");
        assert_error(workload("igemm", &[1; 9]), "at most 8");
        assert!(seed("00").is_err() && seed(&"zz".repeat(32)).is_err());
        assert_eq!(seed(&"07".repeat(32)).unwrap(), [7; 32]);
        assert_eq!(workload("igemm", &[64, 64, 64, 1]).unwrap().ops(), 2 << 18);
    }

    #[test]
    fn the_median_is_in_the_middle() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(Vec::new()), 0.0);
    }
}
