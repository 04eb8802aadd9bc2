//! Traps, resource limits and cancellation.

use matrixai_vm::{Ending, Interrupted, TrapKind, run};

use crate::harness::{execute, execute_body, invocation, module, program};

#[test]
fn each_trap_has_its_kind() {
    for (body, kind) in [
        ("unreachable", TrapKind::Unreachable),
        ("(drop (i32.load (i32.const 65533)))", TrapKind::MemoryOutOfBounds),
        ("(call_indirect (i32.const 0))", TrapKind::NullFunction),
        ("(call_indirect (i32.const 1))", TrapKind::SignatureMismatch),
        ("(call_indirect (i32.const 2))", TrapKind::TableOutOfBounds),
        ("(drop (i32.div_u (i32.const 1) (i32.const 0)))", TrapKind::DivisionByZero),
        ("(drop (i32.div_s (i32.const 0x80000000) (i32.const -1)))", TrapKind::IntegerOverflow),
        ("(drop (i32.trunc_f32_s (f32.const nan)))", TrapKind::InvalidConversion),
        ("(call $start)", TrapKind::StackOverflow),
    ] {
        assert_eq!(execute_body(body).ending, Ending::Trap(kind), "{body}");
    }
    for (segment, kind) in [
        (r#"(data (i32.const 65536) "x")"#, TrapKind::MemoryOutOfBounds),
        ("(table 1 funcref) (elem (i32.const 1) 0)", TrapKind::TableOutOfBounds),
    ] {
        let text = format!(r#"(memory (export "memory") 1) (func (export "_start")) {segment}"#);
        assert_eq!(execute(&module(&text), invocation()).ending, Ending::Trap(kind));
    }
}

#[test]
fn the_exit_status_survives_a_tail_call() {
    assert_eq!(execute_body("(call $exit (i32.const -1))").ending, Ending::Exit(u32::MAX));
    assert_eq!(execute_body("(return_call $exit (i32.const 7))").ending, Ending::Exit(7));
}

#[test]
fn memory_and_tables_stop_growing_at_their_limits() {
    let grow = program(
        "(loop (br_if 0 (i32.ne (memory.grow (i32.const 1)) (i32.const -1))))
         (call $exit (memory.size))",
    );
    let beside_file = |bytes| {
        let mut invocation = invocation();
        invocation.files.add_file("input", vec![0; bytes]).unwrap();
        execute(&grow, invocation).ending
    };
    let expected = [Ending::Exit(128), Ending::Exit(127), Ending::Trap(TrapKind::MemoryLimit)];
    assert_eq!([0, 1, 8 << 20].map(beside_file), expected);
    let table =
        "(loop (br_if 0 (i32.ne (table.grow (ref.null func) (i32.const 1)) (i32.const -1))))
                 (call $exit (table.size))";
    assert_eq!(execute_body(table).ending, Ending::Exit(1 << 20));
}

#[test]
fn printing_beyond_the_limit_traps() {
    assert_eq!(execute_body("(call $print (i32.const 65536))").ending, Ending::Exit(0));
    let execution = execute_body("(loop (call $print (i32.const 1000)) (br 0))");
    assert_eq!(execution.ending, Ending::Trap(TrapKind::OutputLimit));
    assert_eq!(execution.stdout.len(), 65536);
}

#[test]
fn long_work_can_be_cancelled_and_runs_out_of_fuel() {
    for work in [
        "(loop (br 0))",
        "(return_call $start)",
        "(loop (call $print (i32.const 0)) (br 0))",
        "(drop (call $random (i32.const 0) (i32.const 8000000)))",
        "(drop (call $matmul (i32.const 4000000) (i32.const 0) (i32.const 0)
           (i32.const 1000) (i32.const 1000) (i32.const 1000) (i32.const 0)))",
    ] {
        let module = program(&format!("(drop (memory.grow (i32.const 127))) {work}"));
        let mut calls = 0;
        let result = run(&module, invocation(), &mut || {
            calls += 1;
            calls < 5
        });
        assert_eq!((result, calls), (Err(Interrupted::Cancelled), 5), "{work}");
        let mut invocation = invocation();
        invocation.limits.fuel = 6_000_000;
        let execution = execute(&module, invocation);
        assert_eq!((execution.ending, execution.fuel), (Ending::OutOfFuel, 6_000_000), "{work}");
    }
}

/// An optimised interpreter dispatches by tail calls, which the compiler does not guarantee. If it
/// missed one, a loop in the guest would overflow the host's stack.
#[test]
fn loops_do_not_consume_the_host_stack() {
    let module = program(
        "(local $zero i32)
         (loop
           (drop (memory.grow (local.get $zero)))
           (drop (table.grow (ref.null func) (local.get $zero)))
           (memory.fill (local.get $zero) (local.get $zero) (i32.const 1))
           (memory.copy (local.get $zero) (local.get $zero) (i32.const 1))
           (memory.init 0 (local.get $zero) (local.get $zero) (local.get $zero))
           (table.fill (local.get $zero) (table.get (local.get $zero)) (i32.const 1))
           (table.copy (local.get $zero) (local.get $zero) (i32.const 1))
           (table.init 0 (local.get $zero) (local.get $zero) (local.get $zero))
           (call_indirect (param i32) (local.get $zero) (i32.const 1))
           (br 0))",
    );
    let mut invocation = invocation();
    invocation.limits.fuel = 20_000_000;
    let builder = std::thread::Builder::new().stack_size(128 << 10);
    let thread = builder.spawn(move || execute(&module, invocation).ending).unwrap();
    assert_eq!(thread.join().unwrap(), Ending::OutOfFuel);
}
