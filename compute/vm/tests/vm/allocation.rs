//! A failed allocation on the host must interrupt the execution, and never reach the guest.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use matrixai_vm::{Interrupted, run};

use crate::harness::{invocation, module, program};

/// An allocator that refuses large allocations on the threads that set `BYTES_MAX`.
struct Limited;

#[global_allocator]
static ALLOCATOR: Limited = Limited;

thread_local! {
    static BYTES_MAX: Cell<usize> = const { Cell::new(usize::MAX) };
}

// SAFETY: every allocation either fails or comes from the system allocator.
unsafe impl GlobalAlloc for Limited {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() > BYTES_MAX.get() {
            return std::ptr::null_mut();
        }
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the pointer came from the system allocator with this layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[test]
fn a_failed_allocation_interrupts_the_execution() {
    let start = r#"(func (export "_start"))"#;
    let modules = [
        program("(drop (memory.grow (i32.const 50)))"),
        program("(drop (table.grow (ref.null func) (i32.const 900000)))"),
        program("(call $create) (drop (call $resize (i32.const 4) (i64.const 3000000)))"),
        program("(loop (call $print (i32.const 9000)) (br 0))"),
        program(&format!("(local {}) (call $start)", "i64 ".repeat(1000))),
        module(&format!(r#"(memory (export "memory") 50) {start}"#)),
        module(&format!(r#"(memory (export "memory") 1) (table 900000 funcref) {start}"#)),
    ];
    let mut invocation = invocation();
    invocation.limits.output_bytes = 4 << 20;
    for (index, module) in modules.iter().enumerate() {
        BYTES_MAX.set(1 << 20);
        let result = run(module, invocation.clone(), &mut || true);
        BYTES_MAX.set(usize::MAX);
        assert_eq!(result.err(), Some(Interrupted::HostOutOfMemory), "module {index}");
        assert!(run(module, invocation.clone(), &mut || true).is_ok(), "module {index}");
    }
}

#[test]
fn a_failed_allocation_during_compilation_is_not_a_module_error() {
    let calls = "(call 0)".repeat(120_000);
    let text = format!(r#"(memory (export "memory") 1) (func (export "_start") {calls})"#);
    let wasm = wat::parse_str(text).unwrap();
    BYTES_MAX.set(1 << 20);
    let module = matrixai_vm::Module::new(&wasm);
    BYTES_MAX.set(usize::MAX);
    let result = run(&module.unwrap(), invocation(), &mut || true);
    assert_eq!(result.err(), Some(Interrupted::HostOutOfMemory));
}
