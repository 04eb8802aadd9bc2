//! Runs C programs that are compiled against the ordinary WASI C library.

use std::io::Write;
use std::path::Path;
use std::process::Command;

use matrixai_vm::{Ending, Execution, Invocation, Module};

use crate::harness::{execute, invocation};

/// Compiles a file of this package. Returns `None` if clang cannot build even an empty program.
fn compile(source: &str) -> Option<Module> {
    let directory = tempfile::tempdir().unwrap();
    let (empty, wasm) = (directory.path().join("empty.c"), directory.path().join("out.wasm"));
    std::fs::write(&empty, "int main(void) {}").unwrap();
    let clang = |source: &Path| {
        Command::new("clang")
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .args(["--target=wasm32-wasi", "-O2", "-Wall", "-Werror", "-I../../sdk/c", "-o"])
            .args([&wasm, source])
            .output()
    };
    if !clang(&empty).is_ok_and(|output| output.status.success()) {
        let reason = b"SKIPPED: C programs need clang, lld, wasi-libc and libclang-rt-dev-wasm32\n";
        std::io::stderr().write_all(reason).unwrap();
        return None;
    }
    let output = clang(Path::new(source)).unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(Module::new(&std::fs::read(wasm).unwrap()).unwrap())
}

fn with_argument(argument: &str) -> Invocation {
    Invocation { args: vec!["program".into(), argument.into()], ..invocation() }
}

fn output(execution: &Execution) -> &str {
    assert_eq!(execution.ending, Ending::Exit(0), "{}", String::from_utf8_lossy(&execution.stderr));
    str::from_utf8(&execution.stdout).unwrap()
}

#[test]
fn a_program_uses_files_and_clocks_within_the_limits() {
    let Some(module) = compile("tests/programs/files.c") else { return };
    let mut invocation = with_argument("word");
    (invocation.env, invocation.stdin) = (vec![("NAME".into(), "value".into())], b"line".into());
    invocation.files.add_file("data/in.txt", b"text".into()).unwrap();
    let execution = execute(&module, invocation.clone());
    assert_eq!(output(&execution), "word value line 946684800\n");
    let expected = ["data/in.txt", "results/hard"].map(|path| (path.into(), &b"text more"[..]));
    assert_eq!(execution.files.regular_files(), expected);
    assert_eq!(invocation.files.regular_files()[0].1, b"text");
}

#[test]
fn the_matrix_products_match_their_definitions() {
    let Some(module) = compile("tests/programs/products.c") else { return };
    assert_eq!(output(&execute(&module, invocation())), "done\n");
}

#[test]
fn the_pi_example_depends_only_on_its_seed() {
    let Some(module) = compile("../../deploy/examples/pi.c") else { return };
    let run = |seed| execute(&module, Invocation { seed: [seed; 32], ..with_argument("400000") });
    assert_eq!(run(1), run(1));
    assert_ne!(output(&run(1)), output(&run(2)));
    let estimate: f64 = output(&run(1)).split(' ').nth(3).unwrap().parse().unwrap();
    assert!((estimate - std::f64::consts::PI).abs() < 0.01, "{estimate}");
    assert_eq!(execute(&module, with_argument("many")).ending, Ending::Exit(2));
}

#[test]
fn the_matmul_example_prints_the_trace() {
    let Some(module) = compile("../../deploy/examples/matmul.c") else { return };
    // The trace is (0·0 + 1·2 + 2·1 + 3·3) / (17·13).
    let execution = execute(&module, with_argument("2"));
    assert_eq!(output(&execution), "the trace of the 2 x 2 product is 0.058824\n");
}
