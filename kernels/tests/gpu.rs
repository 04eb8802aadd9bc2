//! End-to-end tests of the GPU code on machines without a GPU. cust runs on the mock driver, which
//! interprets the shipped PTX on the CPU. The expected results come from the reference, which
//! the mock does not use.
#![allow(clippy::unwrap_used)]

use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::{env, fs};

use matrixai_kernels::gpu::{
    self, DriverError, GpuError, Gpus, MockDriver, OpenError, Peak, list_gpus,
};
use matrixai_kernels::{Compute as _, KernelDispatcher, Reference, Stopped, Throttle, Unthrottled};
use matrixai_protocol::drilling::{Kernel, Workload};

const SEED: [u8; 32] = [9; 32];

/// The test workloads. Their shapes lie around every tile and panel size, and some have more
/// products than one batch.
const UNITS: [(Kernel, &[u32]); 15] = [
    (Kernel::Igemm, &[1, 1, 1, 1]),
    (Kernel::Igemm, &[129, 257, 65, 2]),
    (Kernel::Igemm, &[2, 16, 128, 3]),
    (Kernel::Igemm, &[3, 5, 5000, 1]),
    (Kernel::Fgemm, &[1, 1, 1, 1, 1]),
    (Kernel::Fgemm, &[129, 130, 17, 2, 0]),
    (Kernel::Fgemm, &[2, 5, 1000, 3, 1]),
    (Kernel::Memwalk, &[8, 0, 3]),
    (Kernel::Memwalk, &[14, 7, 2]),
    (Kernel::Memwalk, &[14, 3, 2, 5]),
    // In this case, each lane of the memory benchmark has more steps than fit in one GPU kernel
    // launch.
    (Kernel::Memwalk, &[18, 1, 1]),
    (Kernel::Qmlp, &[1, 1, 1, 1]),
    (Kernel::Qmlp, &[130, 33, 3, 6]),
    (Kernel::Qmlp, &[5, 257, 2, 9]),
    (Kernel::Qmlp, &[3, 64, 5, 8]),
];

fn workload(kernel: Kernel, params: &[u32]) -> Workload {
    let mut all = [0; 8];
    all[..params.len()].copy_from_slice(params);
    Workload::new(kernel, all).unwrap()
}

/// This is a single test, since a process can open only one driver and building the mock takes
/// seconds.
#[test]
fn the_mock_driver_runs_every_kernel() {
    let directory = tempfile::tempdir().unwrap();
    let driver = match MockDriver::new(Path::new(env!("CARGO_TARGET_TMPDIR")), directory.path()) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            writeln!(io::stderr(), "SKIPPED: the mock GPU driver needs a C++ compiler").unwrap();
            return;
        }
        built => built.unwrap(),
    };
    errors_keep_the_code_of_the_driver(&driver);
    let gpus = Gpus::mocked(&driver.library());
    both_pass_the_self_tests(&gpus);
    results_match_the_reference(&gpus);
    peak_loops_run(&gpus);
    cancellation_stops_the_gpus(&gpus);
    oversized_units_fall_back_to_the_cpu(gpus);

    // With a faulty tensor core kernel, the ordinary cores are used instead.
    driver.inject("igemm_mma").unwrap();
    let gpus = Gpus::mocked(&driver.library()).limited(0.5);
    assert_eq!(gpus.path(Kernel::Igemm), Some(gpu::GpuVariant::Cores));
    assert_eq!(gpus.path(Kernel::Qmlp), Some(gpu::GpuVariant::TensorCores));
    results_match_the_reference(&gpus);

    a_device_that_turns_faulty_gives_no_result(&driver);
    a_lost_device_is_not_used_again(&gpus, &driver);
    assert!(Gpus::find().all().is_empty(), "a process has one driver");
}

fn errors_keep_the_code_of_the_driver(driver: &MockDriver) {
    let library = driver.library();
    // The codes include those that cust knows, those that only its bindings know, and newer ones.
    for code in (1..=1_000).chain([-1]) {
        driver.inject(&format!("init {code}")).unwrap();
        let expected = if code == 100 { Ok(Vec::new()) } else { Err(DriverError(code)) };
        assert_eq!(list_gpus(Some(&library)), expected);
    }
    driver.inject("init 803").unwrap();
    assert_eq!(
        Gpus::mocked(&library).failures()[0].to_string(),
        "the CUDA driver cannot be initialised: the mock library does not match its kernel module \
         (CUDA error 803; restart the machine if the driver has been upgraded)"
    );
    driver.inject("open 46").unwrap();
    let expected = [0, 1].map(|ordinal| OpenError::Device(ordinal, DriverError(46)));
    assert_eq!(Gpus::mocked(&library).failures(), expected);

    // Listing creates no context, so it succeeds despite the fault.
    let second = &list_gpus(Some(&library)).unwrap()[1];
    assert_eq!(second.uuid, "GPU-02000000-0000-0000-0000-000000000000");
    assert_eq!(second.pci_address, "0000:02:00.0");
    driver.inject("").unwrap();
}

fn both_pass_the_self_tests(gpus: &Gpus) {
    assert_eq!(gpus.all().len(), 2);
    for gpu in gpus.all() {
        assert!(gpu.name().contains("mock"), "{}", gpu.name());
        assert_eq!(gpu.self_tests().len(), 6);
        assert!(gpu.self_tests().iter().all(|trial| trial.passed), "{gpu}: {:?}", gpu.self_tests());
    }
}

fn results_match_the_reference(gpus: &Gpus) {
    for (kernel, params) in UNITS {
        let workload = workload(kernel, params);
        let expected = Reference.run(&workload, &SEED, &mut Unthrottled).unwrap();
        assert_eq!(gpus.run(&workload, &SEED, &mut Unthrottled).unwrap(), expected, "{workload:?}");
    }
}

fn peak_loops_run(gpus: &Gpus) {
    for gpu in gpus.all() {
        let peak = Peak::new(gpu).unwrap();
        for (kernel, path) in Kernel::BUILT_IN
            .iter()
            .flat_map(|&kernel| gpu::GpuVariant::of(kernel).iter().map(move |&path| (kernel, path)))
        {
            let ops = [false, true].map(|fused| peak.run(kernel, path, fused, 2).unwrap());
            assert_eq!(ops.map(|ops| ops > 0), [kernel != Kernel::Memwalk; 2], "{kernel}");
        }
    }
}

/// A throttle that cancels at once and must not be ticked again.
struct Never(bool);

impl Throttle for Never {
    fn tick(&mut self) -> Result<(), Stopped> {
        assert!(!std::mem::replace(&mut self.0, true), "ticked after the stop");
        Err(Stopped)
    }
}

fn cancellation_stops_the_gpus(gpus: &Gpus) {
    let long = workload(Kernel::Memwalk, &[12, 3, 1 << 20]);
    assert!(matches!(gpus.run(&long, &SEED, &mut Never(false)), Err(GpuError::Stopped(Stopped))));
}

fn oversized_units_fall_back_to_the_cpu(gpus: Gpus) {
    // The workload needs two tables of 128 MiB, and a mock GPU has 256 MiB in total.
    let large = workload(Kernel::Memwalk, &[24, 14, 1]);
    assert!(matches!(gpus.run(&large, &SEED, &mut Unthrottled), Err(GpuError::Driver(_))));
    let small = workload(Kernel::Memwalk, &[12, 3, 1]);
    let dispatcher =
        KernelDispatcher::new(1).with_gpus(Arc::new(gpus), &[Kernel::Memwalk], |error| {
            assert_eq!(error.to_string(), "the CUDA driver reports: out of memory (CUDA error 2)");
        });
    assert_eq!(
        (dispatcher.path(Kernel::Memwalk), dispatcher.path(Kernel::Igemm)),
        (Some("cuda"), Some(dispatcher.self_tests()[0].path))
    );
    for workload in [large, small] {
        let expected = Reference.run(&workload, &SEED, &mut Unthrottled).unwrap();
        assert_eq!(dispatcher.run(&workload, &SEED, &mut Unthrottled).unwrap(), expected);
    }
}

fn a_device_that_turns_faulty_gives_no_result(driver: &MockDriver) {
    let gpus = Gpus::open(&list_gpus(Some(&driver.library())).unwrap()[1..]);
    let unit = workload(Kernel::Memwalk, &[8, 0, 3]);
    driver.inject("flip memwalk_round").unwrap();
    assert!(matches!(gpus.run(&unit, &SEED, &mut Unthrottled), Err(GpuError::WrongAnswer(_))));
    assert_eq!(gpus.path(Kernel::Igemm), None);
}

fn a_lost_device_is_not_used_again(gpus: &Gpus, driver: &MockDriver) {
    let unit = workload(Kernel::Qmlp, &[1, 64, 2, 8]);
    driver.inject("lost qmlp_mma").unwrap();
    // With one row, only the first working device is used. It fails, then the second one, and then
    // none is left.
    for _ in gpus.all() {
        assert!(matches!(gpus.run(&unit, &SEED, &mut Unthrottled), Err(GpuError::Driver(_))));
    }
    assert!(matches!(gpus.run(&unit, &SEED, &mut Unthrottled), Err(GpuError::None(Kernel::Qmlp))));
    assert_eq!(gpus.path(Kernel::Memwalk), None);
}

fn run_checked(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output
}

/// Returns the libraries in Cargo's build directory, where each is in `PACKAGE/HASH/out`, like this test.
fn libraries() -> Vec<PathBuf> {
    let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().map(|of| of.unwrap().path());
    let build = env::current_exe().unwrap().ancestors().nth(4).unwrap().to_owned();
    let files = list(build).flat_map(list).flat_map(|unit| list(unit.join("out")));
    files.filter(|path| path.extension().is_some_and(|of| of == "rlib" || of == "so")).collect()
}

/// Returns the newest build of this crate's library.
fn kernels(libraries: &[PathBuf]) -> &Path {
    let ours = libraries.iter().filter(|path| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with("libmatrixai_kernels-") && name.ends_with(".rlib")
    });
    ours.max_by_key(|path| path.metadata().unwrap().modified().unwrap()).unwrap()
}

/// Links a program with a stand-in for the real libcuda first on the search path. The program must
/// not depend on that library, or it would not start on machines without a driver.
#[test]
fn a_real_driver_on_the_link_path_is_not_needed() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    let write = |name: &str, text: &str| fs::write(at(name), text).unwrap();
    let calls = concat!(env!("CARGO_MANIFEST_DIR"), "/driver/calls.h");
    write(
        "cuda.c",
        &format!(
            "#define CALL(N, NAME) int NAME(void) {{ return 0; }}\n#include \"{calls}\"\nCALL(2, \
             cuGetErrorString)"
        ),
    );
    run_checked(
        Command::new("cc")
            .args(["-shared", "-fPIC", "-Wl,-soname,a-real-driver", "-o"])
            .arg(at("libcuda.so"))
            .arg(at("cuda.c")),
    );
    let needs = |program: &str| {
        let bytes = fs::read(at(program)).unwrap();
        bytes.windows(b"a-real-driver".len()).any(|window| window == b"a-real-driver")
    };

    write("other.c", "int cuInit(unsigned); int main(void) { return cuInit(0); }");
    run_checked(
        Command::new("cc")
            .arg(at("other.c"))
            .arg("-L")
            .arg(directory.path())
            .args(["-lcuda", "-o"])
            .arg(at("other")),
    );
    assert!(needs("other"), "whoever calls it the usual way needs it");

    write("ours.rs", "fn main() { matrixai_kernels::gpu::Gpus::find(); }");
    let libraries = libraries();
    let mut rustc = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    rustc.arg(at("ours.rs")).args(["--edition", "2024", "-L"]).arg(directory.path());
    for extension in ["rlib", "rmeta"] {
        let file = kernels(&libraries).with_extension(extension);
        rustc.arg("--extern").arg(format!("matrixai_kernels={}", file.display()));
    }
    for library in &libraries {
        rustc.arg("-L").arg(format!("dependency={}", library.parent().unwrap().display()));
    }
    run_checked(rustc.arg("-o").arg(at("ours")));
    assert!(!needs("ours"));
    run_checked(&mut Command::new(at("ours")));
}
