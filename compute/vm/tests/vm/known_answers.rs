//! Pins results and fuel. Machines that disagree on them lose deposits, so a change to an expected
//! value here needs a new `VERSION`.

use sha2::{Digest, Sha256};

use crate::harness::{execute, execute_body, invocation, module};

#[test]
fn a_mixed_program_has_a_known_result() {
    let execution = execute(&module(include_str!("../programs/mixed.wat")), invocation());
    let hashes = [Sha256::digest(&execution.stdout).into(), execution.memory_hash];
    let [stdout, memory] = hashes.map(|hash: [u8; 32]| hex::encode(&hash[..8]));
    assert_eq!(
        (matrixai_vm::VERSION, execution.fuel, &*stdout, &*memory),
        (1, 205_782, "e7f921efb06b04f8", "166f0823dfb8b6e8")
    );
}

#[test]
fn operations_have_known_costs() {
    let bodies = [
        "",
        "(local i32)
         (loop (br_if 0 (i32.ne (local.tee 0 (i32.add (local.get 0) (i32.const 1)))
           (i32.const 999))))",
        "(drop (memory.grow (i32.const 3)))",
        "(call $print (i32.const 4000))",
        "(drop (call $random (i32.const 0) (i32.const 33)))",
        "(call $create) (drop (call $resize (i32.const 4) (i64.const 40000)))",
        "(drop (call $matmul (i32.const 20000) (i32.const 0) (i32.const 0)
           (i32.const 30) (i32.const 40) (i32.const 50) (i32.const 0)))",
        &format!("(local i32) {}", "(block (br_if 0 (local.get 0)) (call $create))".repeat(50)),
        // These two pin the depth at which each stack limit is reached.
        "(call $start)",
        &format!("(local {}) (call $start)", "i64 ".repeat(1000)),
    ];
    assert_eq!(
        bodies.map(|body| execute_body(body).fuel),
        [23_937, 34_234, 73_731, 25_938, 25_536, 36_460, 36_517, 122_626, 224_192, 290_768]
    );
}

#[test]
fn random_bytes_are_hashes_of_the_seed_and_a_counter() {
    let execution = execute_body(
        "(drop (call $random (i32.const 0) (i32.const 40)))
         (drop (call $random (i32.const 40) (i32.const 32)))
         (call $print (i32.const 72))",
    );
    let block = |counter: u64| Sha256::digest([&[0; 32][..], &counter.to_le_bytes()].concat());
    assert_eq!(execution.stdout, [&block(0)[..], &block(1)[..8], &block(2)[..]].concat());
}

#[test]
fn every_arithmetic_nan_is_canonical() {
    for (float, conversion, canonical) in [
        ("f32", "demote_f64 (local.get $f64)", 0x7fc0_0000),
        ("f64", "promote_f32 (local.get $f32)", 0x7ff8_u64 << 48),
    ] {
        // The interpreter has separate code for locals, constants and intermediate results.
        let nans = [
            format!("(local.get ${float})"),
            format!("({float}.const -nan:0x123)"),
            format!("({float}.neg (local.get ${float}))"),
        ];
        let numbers = ["(local.get $zero)".to_owned(), format!("({float}.const 1)")];
        let mut expressions = vec![conversion.to_owned(), format!("div {0} {0}", numbers[0])];
        for nan in &nans {
            for operator in ["sqrt", "ceil", "floor", "trunc", "nearest"] {
                expressions.push(format!("{operator} {nan}"));
            }
            for operator in ["add", "sub", "mul", "div", "min", "max"] {
                for other in nans.iter().chain(&numbers) {
                    expressions.push(format!("{operator} {nan} {other}"));
                    expressions.push(format!("{operator} {other} {nan}"));
                }
            }
        }
        expressions.push(format!("sqrt ({float}.const -1)"));
        expressions.push(format!("sqrt ({float}.sub {} {})", numbers[0], numbers[1]));
        let mut body = format!(
            "(local $f32 f32) (local $f64 f64) (local $zero {float})
             (local.set $f32 (f32.const -nan:0x456)) (local.set $f64 (f64.const -nan:0x456))"
        );
        for expression in &expressions {
            body += &format!("({float}.store (i32.const 0) ({float}.{expression}))");
            body += "(call $print (i32.const 8))";
        }
        let stdout = execute_body(&body).stdout;
        assert_eq!(stdout.len(), 8 * expressions.len());
        for (expression, bits) in expressions.iter().zip(stdout.chunks(8)) {
            assert_eq!(bits, canonical.to_le_bytes(), "{float}.{expression}");
        }
    }
}
