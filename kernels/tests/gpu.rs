//! The GPUs' path from end to end on machines without one: cust on the mock driver, which runs the kernels' own source on the
//! processor. The reference defines the answers; the mock has never seen it.
#![set_memory_limit(clippy::unwrap_used)]

use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::{env, fs};

use matrixai_kernels::gpu::{self, Gpus, Peak, Trouble, build_mock_driver};
use matrixai_kernels::{Chosen, Compute as _, Pace, Reference, Stopped, Unpaced};
use matrixai_protocol::drilling::{Kernel, Workload};

const SEED: [u8; 32] = [9; 32];

/// Shapes around every tile and panel, and more products than one batch.
const UNITS: [(Kernel, &[u32]); 14] = [
    (Kernel::Igemm, &[1, 1, 1, 1]),
    (Kernel::Igemm, &[129, 257, 65, 2]),
    (Kernel::Igemm, &[2, 16, 128, 3]),
    (Kernel::Igemm, &[3, 5, 5000, 1]),
    (Kernel::Fgemm, &[1, 1, 1, 1, 1]),
    (Kernel::Fgemm, &[129, 130, 17, 2, 0]),
    (Kernel::Fgemm, &[2, 5, 1000, 3, 1]),
    (Kernel::Memwalk, &[8, 0, 3]),
    (Kernel::Memwalk, &[14, 7, 2]),
    // Blocks of more steps than one launch has.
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

/// One test, since a process opens one driver and building it takes seconds.
#[test]
fn the_mock_driver_runs_every_kernel() {
    let folder = tempfile::tempdir().unwrap();
    let library = match build_mock_driver(folder.path()) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            writeln!(io::stderr(), "SKIPPED: the mock GPU driver needs a C++ compiler").unwrap();
            return;
        }
        built => built.unwrap(),
    };
    let gpus = Gpus::mocked(&library);
    both_know_all_answers(&gpus);
    together_they_are_the_reference(&gpus);
    loops_in_registers_run(&gpus);
    a_stop_ends_them(&gpus);
    what_does_not_fit_is_left_to_the_processor(gpus);

    // The tensor cores give nothing: the others are used.
    fs::write(folder.path().join("fault"), "igemm_mma").unwrap();
    let gpus = Gpus::mocked(&library).limited(0.5);
    assert_eq!(gpus.path(Kernel::Igemm), Some(gpu::Path::Cores));
    assert_eq!(gpus.path(Kernel::Qmlp), Some(gpu::Path::TensorCores));
    together_they_are_the_reference(&gpus);

    a_lost_device_is_not_used_again(&gpus, folder.path());
    assert!(Gpus::find().all().is_empty(), "a process has one driver");
}

fn both_know_all_answers(gpus: &Gpus) {
    assert_eq!(gpus.all().len(), 2);
    for gpu in gpus.all() {
        assert!(gpu.name().contains("mock"), "{}", gpu.name());
        assert_eq!(gpu.trials().len(), 6);
        assert!(gpu.trials().iter().all(|trial| trial.right), "{gpu}: {:?}", gpu.trials());
    }
}

fn together_they_are_the_reference(gpus: &Gpus) {
    for (kernel, params) in UNITS {
        let workload = workload(kernel, params);
        let expected = Reference.run(&workload, &SEED, &mut Unpaced).unwrap();
        assert_eq!(gpus.run(&workload, &SEED, &mut Unpaced).unwrap(), expected, "{workload:?}");
    }
}

fn loops_in_registers_run(gpus: &Gpus) {
    for gpu in gpus.all() {
        let peak = Peak::new(gpu).unwrap();
        for (kernel, path) in
            Kernel::BUILT_IN.iter().flat_map(|&kernel| gpu::Path::of(kernel).iter().map(move |&path| (kernel, path)))
        {
            let ops = [false, true].map(|fused| peak.run(kernel, path, fused, 2).unwrap());
            assert_eq!(ops.map(|ops| ops > 0), [kernel != Kernel::Memwalk; 2], "{kernel}");
        }
    }
}

/// Says stop at once, and must not be asked again.
struct Never(bool);

impl Pace for Never {
    fn tick(&mut self) -> Result<(), Stopped> {
        assert!(!std::mem::replace(&mut self.0, true), "ticked after the stop");
        Err(Stopped)
    }
}

fn a_stop_ends_them(gpus: &Gpus) {
    let long = workload(Kernel::Memwalk, &[12, 3, 1 << 20]);
    assert!(matches!(gpus.run(&long, &SEED, &mut Never(false)), Err(Trouble::Stopped(Stopped))));
}

fn what_does_not_fit_is_left_to_the_processor(gpus: Gpus) {
    // Two tables of 128 MiB, where a mock has 256 in all.
    let large = workload(Kernel::Memwalk, &[24, 14, 1]);
    assert!(matches!(gpus.run(&large, &SEED, &mut Unpaced), Err(Trouble::Driver(_))));
    let small = workload(Kernel::Memwalk, &[12, 3, 1]);
    let chosen = Chosen::new(1).with_gpus(Arc::new(gpus), &[Kernel::Memwalk], |trouble| {
        assert_eq!(trouble.to_string(), "the CUDA driver says \"out of memory\"");
    });
    assert_eq!(
        (chosen.path(Kernel::Memwalk), chosen.path(Kernel::Igemm)),
        (Some("cuda"), Some(chosen.trials()[0].path))
    );
    for workload in [large, small] {
        let expected = Reference.run(&workload, &SEED, &mut Unpaced).unwrap();
        assert_eq!(chosen.run(&workload, &SEED, &mut Unpaced).unwrap(), expected);
    }
}

fn a_lost_device_is_not_used_again(gpus: &Gpus, folder: &Path) {
    let unit = workload(Kernel::Qmlp, &[1, 64, 2, 8]);
    fs::write(folder.join("fault"), "lost qmlp_mma").unwrap();
    // One row: the first device alone. Then the second, then nobody.
    for _ in gpus.all() {
        assert!(matches!(gpus.run(&unit, &SEED, &mut Unpaced), Err(Trouble::Driver(_))));
    }
    assert!(matches!(gpus.run(&unit, &SEED, &mut Unpaced), Err(Trouble::None(Kernel::Qmlp))));
    assert_eq!(gpus.path(Kernel::Memwalk), None);
}

fn done(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output
}

/// The newest library of ours beside this test.
fn kernels(deps: &Path) -> PathBuf {
    let files = fs::read_dir(deps).unwrap().map(|entry| entry.unwrap().path());
    let ours = files.filter(|path| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with("libmatrixai_kernels-") && name.ends_with(".rlib")
    });
    ours.max_by_key(|path| path.metadata().unwrap().modified().unwrap()).unwrap()
}

/// Links a program of ours with a real libcuda (as far as a linker can tell) first on the path: it must not need it, or it
/// would not start on machines without a driver.
#[test]
fn a_real_driver_on_the_link_path_is_not_needed() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let write = |name: &str, text: &str| fs::write(at(name), text).unwrap();
    let calls = concat!(env!("CARGO_MANIFEST_DIR"), "/driver/calls.h");
    write(
        "cuda.c",
        &format!(
            "#define CALL(N, NAME) int NAME(void) {{ return 0; }}\n#include \"{calls}\"\nCALL(2, cuGetErrorString)"
        ),
    );
    done(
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
    done(Command::new("cc").arg(at("other.c")).arg("-L").arg(folder.path()).args(["-lcuda", "-o"]).arg(at("other")));
    assert!(needs("other"), "whoever calls it the usual way needs it");

    write("ours.rs", "fn main() { matrixai_kernels::gpu::Gpus::find(); }");
    let deps = env::current_exe().unwrap().parent().unwrap().to_owned();
    let kernels = format!("matrixai_kernels={}", kernels(&deps).display());
    let mut rustc = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    rustc.arg(at("ours.rs")).args(["--edition", "2024", "--extern", &kernels, "-L"]).arg(folder.path());
    done(rustc.arg("-L").arg(format!("dependency={}", deps.display())).arg("-o").arg(at("ours")));
    assert!(!needs("ours"));
    done(&mut Command::new(at("ours")));
}
