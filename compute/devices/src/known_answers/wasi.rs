//! The test of every floating-point operator of the WASI virtual machine that rounds or chooses.

use super::scalars::operands;
use matrixai_protocol::Hash;
use matrixai_vm::{Invocation, Limits, Module, run};

const UNARY: [&str; 5] = ["sqrt", "ceil", "floor", "trunc", "nearest"];
const BINARY: [&str; 6] = ["add", "sub", "mul", "div", "min", "max"];
const LIMITS: Limits = Limits { fuel: 10_000_000, memory_bytes: 1 << 20, output_bytes: 1 << 10 };

pub(super) fn hashes() -> Vec<(String, Hash)> {
    let binary = wat::parse_str(program()).expect("the test's program is well-formed");
    let module = Module::new(&binary).expect("the test's program is valid");
    let (args, env, seed, stdin, files) = Default::default();
    let invocation = Invocation { args, env, seed, stdin, files, limits: LIMITS };
    let execution = run(&module, invocation, &mut || true).expect("the host has 1 MiB of memory");
    vec![("floats in WASI programs".to_owned(), execution.memory_hash)]
}

/// Returns a program that applies each operator to neighbouring operands at the start of its memory,
/// and stores the results behind them. Operands in memory keep the interpreter from folding constants.
fn program() -> String {
    let operands = operands();
    let bytes = operands.iter().flat_map(|operand| operand.to_le_bytes());
    let data: String = bytes.map(|byte| format!("\\{byte:02x}")).collect();
    let mut body = String::new();
    let mut store = |kind: &str, value: String| {
        body += &format!(
            "({kind}.store (local.tee $to (i32.add (local.get $to) (i32.const 8))) {value})"
        );
    };
    for float in ["f32", "f64"] {
        let [x, y] = [0, 8].map(|offset| {
            let load = format!("(f64.load offset={offset} (local.get $from))");
            if float == "f32" { format!("(f32.demote_f64 {load})") } else { load }
        });
        UNARY.iter().for_each(|name| store(float, format!("({float}.{name} {x})")));
        BINARY.iter().for_each(|name| store(float, format!("({float}.{name} {x} {y})")));
        for sign in ["s", "u"] {
            store("i64", format!("(i64.trunc_sat_{float}_{sign} {x})"));
            store(float, format!("({float}.convert_i64_{sign} (i64.load (local.get $from)))"));
        }
    }
    let last = 8 * (operands.len() - 1);
    format!(
        r#"(module (memory (export "memory") 1) (data (i32.const 0) "{data}")
          (func (export "_start") (local $from i32) (local $to i32)
            (local.set $to (i32.const {last}))
            (loop {body}
              (local.set $from (i32.add (local.get $from) (i32.const 8)))
              (br_if 0 (i32.lt_u (local.get $from) (i32.const {last}))))))"#
    )
}
