//! Benchmark output. Progress notes go to standard error, and the result is a JSON object on the
//! last line of standard output.
#![allow(clippy::print_stdout, clippy::print_stderr)]

use serde_json::Value;
use std::process::ExitCode;

/// Prints a progress note to standard error.
pub fn note(text: &str) {
    eprintln!("{text}");
}

/// Prints an intermediate JSON value for the parent process to read.
pub fn print_json(value: &Value) {
    let mut value = value.clone();
    value.sort_all_objects();
    println!("{value}");
}

/// Prints the result as the last line of output, or the error, and returns the exit status.
pub fn finish(result: crate::Result<(Value, bool)>) -> ExitCode {
    match result {
        Ok((value, good)) => {
            print_json(&value);
            if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(reason) => {
            eprintln!("error: {reason}");
            ExitCode::from(2)
        }
    }
}

/// Runs a future to completion on a multi-threaded runtime.
///
/// # Errors
/// Returns the future's error, or fails if the runtime cannot start.
pub fn on_runtime<T>(work: impl Future<Output = crate::Result<T>>) -> crate::Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.map_err(crate::with_context("start the runtime"))?.block_on(work)
}
