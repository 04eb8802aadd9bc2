//! The interface of a reward program: its input, its execution and its output.

use crate::group::{MAGNITUDE_E6_MAX, ONE_E6, ScoredGroup};
use matrixai_protocol::language::REWARD_MAX;
use matrixai_vm::{Ending, Files, Interrupted, Invocation, Limits, Module};
use serde_json::Value;

const MEMORY_BYTES: u64 = 256 << 20;
const OUTPUT_BYTES: u64 = 1 << 20;
/// The number of characters that a failure quotes from the program's output.
const QUOTED_CHARS_MAX: usize = 200;

/// Returns a program's standard input, which is one line of JSON with its fields in a fixed order.
pub(crate) fn input(group: &ScoredGroup<'_>) -> Vec<u8> {
    let all = || group.completions.iter();
    let texts: Value = all().map(|of| of.text.as_str()).collect();
    let tokens: Value = all().map(|of| of.tokens).collect();
    let finished: Value = all().map(|of| of.finished).collect();
    let example = group.example;
    format!("{{\"completions\":{texts},\"tokens\":{tokens},\"finished\":{finished},\"example\":{example}}}\n")
        .into_bytes()
}

/// Returns the request to a Python function's process, which is one line of JSON.
pub(crate) fn function_input(group: &ScoredGroup<'_>) -> Vec<u8> {
    let all = || group.completions.iter();
    let texts: Value = all().map(|of| of.text.as_str()).collect();
    let ids: Value = all().map(|of| of.ids.as_slice()).collect();
    let example = group.example;
    format!("{{\"completions\":{texts},\"ids\":{ids},\"example\":{example}}}\n").into_bytes()
}

/// Runs a module with the fuel that earlier ones have left, and returns its standard output.
pub(crate) fn run(
    module: &Module,
    group: &ScoredGroup<'_>,
    used_fuel: &mut u64,
    proceed: &mut dyn FnMut() -> bool,
) -> Result<Result<Vec<u8>, String>, Interrupted> {
    let fuel = group.fuel - *used_fuel;
    let invocation = Invocation {
        args: vec!["reward".to_owned()],
        env: Vec::new(),
        seed: group.seed,
        stdin: input(group),
        files: Files::default(),
        limits: Limits { fuel, memory_bytes: MEMORY_BYTES, output_bytes: OUTPUT_BYTES },
    };
    let execution = matrixai_vm::run(module, invocation, proceed)?;
    *used_fuel += execution.fuel;
    let errors = String::from_utf8_lossy(&execution.stderr);
    Ok(match (execution.ending, errors.trim()) {
        (Ending::Exit(0), _) => Ok(execution.stdout),
        (Ending::OutOfFuel, _) => {
            Err(format!("it needs more than {} fuel: raise --reward-fuel", group.fuel))
        }
        (ending, "") => Err(ending.to_string()),
        (ending, errors) => Err(format!("{ending} It wrote {}", quoted(errors))),
    })
}

/// Reads one number for each completion, from a JSON array or from words between white space. The
/// values `true` and `false` count as 1 and 0, and `null` counts as 0.
pub(crate) fn rewards_e6(output: &[u8], count: usize) -> Result<Vec<i64>, String> {
    let text = String::from_utf8_lossy(output);
    let list = text.trim().strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let words = list.unwrap_or(&text).split(|c: char| c == ',' || c.is_whitespace());
    let reward_e6 = |word: &str| {
        let value = match word {
            "true" | "True" => 1.0,
            "false" | "False" | "null" | "None" => 0.0,
            _ => word.parse::<f64>().ok()?,
        };
        let e6 = (value * ONE_E6 as f64).round();
        (e6.abs() <= MAGNITUDE_E6_MAX as f64).then_some(e6 as i64)
    };
    let rewards: Option<Vec<i64>> = words.filter(|word| !word.is_empty()).map(reward_e6).collect();
    rewards.filter(|rewards| rewards.len() == count).ok_or_else(|| {
        format!(
            "it must read a group from its standard input and print one number from -{REWARD_MAX} to {REWARD_MAX} for each completion, of which there \
             {}, but it printed {}",
            if count == 1 { "was 1".to_owned() } else { format!("were {count}") },
            quoted(text.trim())
        )
    })
}

fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(QUOTED_CHARS_MAX).collect::<String>())
}
