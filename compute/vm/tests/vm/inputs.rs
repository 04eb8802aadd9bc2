//! The validation of modules and input files.

use matrixai_vm::{ENTRIES_MAX, FileError, Files, MODULE_BYTES_MAX, Module, ModuleError, run};

use crate::harness::{execute, invocation, program};

#[test]
fn unsupported_modules_are_rejected_with_a_reason() {
    let error = |wasm: &[u8]| Module::new(wasm).unwrap_err();
    assert_eq!(error(b"\x7fELF"), ModuleError::NotWasm);
    assert_eq!(error(b"\0asm\x0d\0\x01\0"), ModuleError::Component);
    let large = b"\0asm".repeat(MODULE_BYTES_MAX as usize / 4 + 1);
    assert_eq!(error(&large), ModuleError::TooLarge(MODULE_BYTES_MAX + 4));
    for (text, reason) in [
        ("(module)", "no function `_start`"),
        (r#"(func (export "_start") (param i32))"#, "no function `_start`"),
        (r#"(func (export "_start"))"#, "does not export its linear memory"),
        (r#"(import "env" "sys\1btem" (func))"#, "imports `env.system`, which"),
        (r#"(import "wasi_snapshot_preview1" "fd_close" (func))"#, "with the wrong type"),
        ("(func) (start 0)", "start section"),
        ("(table 2000000 funcref)", "elements in a table"),
        (&"(table 1 funcref)".repeat(5), "4 tables"),
        (&format!("(type (func (param {})))", "i32 ".repeat(65)), "64 parameters"),
        (&format!("(type (func (result {})))", "i32 ".repeat(17)), "16 results"),
        // Cargo unifies features, so these also detect another crate enabling one in wasmi.
        ("(func (drop (v128.const i64x2 0 0)))", "unsupported feature"),
        ("(func (local v128))", "unsupported feature"),
        ("(memory i64 1)", "unsupported feature"),
        ("(memory 1 1 shared)", "unsupported feature"),
        ("(memory 1) (memory 1)", "unsupported feature"),
    ] {
        let message = error(&wat::parse_str(text).unwrap()).to_string();
        assert!(message.contains(reason), "{text}: {message}");
    }
}

#[test]
fn corrupted_modules_are_rejected_or_run_repeatably() {
    let original = wat::parse_str(include_str!("../programs/mixed.wat")).unwrap();
    let mut invocation = invocation();
    invocation.limits.fuel = 150_000;
    let mut accepted = 0;
    for bit in 0..8 * original.len() {
        let mut wasm = original.clone();
        wasm[bit / 8] ^= 1 << (bit % 8);
        if let Ok(module) = Module::new(&wasm) {
            let first = run(&module, invocation.clone(), &mut || true);
            assert_eq!(first, Ok(execute(&module, invocation.clone())), "bit {bit}");
            accepted += 1;
        }
    }
    assert!(accepted > 500, "{accepted}");
}

#[test]
fn the_order_of_additions_is_invisible() {
    let list = program(
        "(drop (call $list (i32.const 3) (i32.const 0) (i32.const 500)
           (i64.const 2) (i32.const 500)))
         (call $print (i32.load (i32.const 500)))",
    );
    let [first, second] = [["c", "a/x", "b"], ["./b", "c", "a//x"]].map(|paths| {
        let mut invocation = invocation();
        for path in paths {
            invocation.files.add_file(path, Vec::new()).unwrap();
        }
        execute(&list, invocation)
    });
    assert_eq!(first, second);
    let inodes_and_names = first.stdout.chunks(25).map(|entry| (entry[8], entry[24]));
    assert_eq!(Vec::from_iter(inodes_and_names), [(2, b'a'), (4, b'b'), (5, b'c')]);
}

#[test]
fn invalid_input_files_are_rejected() {
    let mut files = Files::default();
    files.add_symlink("a/link", "..").unwrap();
    files.add_directory("a").unwrap();
    let mut add = |path: &str| files.add_file(path, Vec::new());
    for path in ["", ".", "/a", "a/../b", "a\0"] {
        assert_eq!(add(path), Err(FileError::InvalidPath(path.into())));
    }
    for path in ["x".repeat(256), "x/".repeat(513)] {
        assert_eq!(add(&path), Err(FileError::TooLong(path)));
    }
    assert_eq!(add("a"), Err(FileError::Conflict("a".into())));
    assert_eq!(add("a/link/b/c"), Err(FileError::Conflict("a/link".into())));
    add(&format!("{}xx", "x/".repeat(511))).unwrap();
    (2 + 512..ENTRIES_MAX).for_each(|index| add(&index.to_string()).unwrap());
    assert_eq!(add("last"), Err(FileError::TooMany));

    // A tree that is at every limit still loads.
    let mut invocation = invocation();
    invocation.files = files.clone();
    assert!(execute(&program(""), invocation).files == files);
}
