//! Builds and runs small modules.

use matrixai_vm::{Execution, Invocation, Limits, Module, run};

pub(crate) fn invocation() -> Invocation {
    let limits = Limits { fuel: 10_000_000_000, memory_bytes: 8 << 20, output_bytes: 1 << 16 };
    let (args, env, seed, stdin, files) = Default::default();
    Invocation { args, env, seed, stdin, files, limits }
}

pub(crate) fn module(text: &str) -> Module {
    Module::new(&wat::parse_str(text).unwrap()).unwrap()
}

/// Builds a module with this body of `_start`. Its function `$print` prints the first bytes of the
/// memory, and `$create` opens a new file as descriptor 4.
pub(crate) fn program(body: &str) -> Module {
    let wasi = r#"import "wasi_snapshot_preview1""#;
    module(&format!(
        r#"(module
          ({wasi} "proc_exit" (func $exit (param i32)))
          ({wasi} "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
          ({wasi} "random_get" (func $random (param i32 i32) (result i32)))
          ({wasi} "fd_filestat_set_size" (func $resize (param i32 i64) (result i32)))
          ({wasi} "fd_readdir" (func $list (param i32 i32 i32 i64 i32) (result i32)))
          ({wasi} "path_open" (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
          (import "matrixai" "matmul_f32"
            (func $matmul (param i32 i32 i32 i32 i32 i32 i32) (result i32)))
          (memory (export "memory") 1)
          (table 2 funcref)
          (elem (i32.const 1) $print)
          (data (i32.const 9012) "f")
          (func $print (param i32)
            (i32.store (i32.const 9004) (local.get 0))
            (drop (call $write (i32.const 1) (i32.const 9000) (i32.const 1) (i32.const 9008))))
          (func $create
            (drop (call $open (i32.const 3) (i32.const 0) (i32.const 9012) (i32.const 1)
              (i32.const 1) (i64.const -1) (i64.const 0) (i32.const 0) (i32.const 9008))))
          (func $start (export "_start") {body}))"#
    ))
}

pub(crate) fn execute(module: &Module, invocation: Invocation) -> Execution {
    run(module, invocation, &mut || true).unwrap()
}

pub(crate) fn execute_body(body: &str) -> Execution {
    execute(&program(body), invocation())
}
