//! Counts program runs that are lost without any machine failure while the network benchmarks and
//! spot-checks the machines.
//!
//! Run `cargo run --release -p matrixai-bench --bin hours [-- --machines 1000 --hours 168
//! --shortest 2 --longest 60 --unit-every 10]`. The last line of output is JSON. The exit status is
//! 1 if a run was lost, a machine answered a row challenge late, or the simulation exercised
//! nothing.

use clap::Parser;
use matrixai_bench::{Result, hours::LongRunTrial, report};
use serde_json::Value;
use std::process::ExitCode;

#[derive(Debug, Parser)]
struct Args {
    #[arg(long, default_value_t = 1_000)]
    machines: u64,
    /// Simulated time, in hours.
    #[arg(long, default_value_t = 168)]
    hours: u64,
    /// Duration of the shortest program, in minutes.
    #[arg(long, default_value_t = 2)]
    shortest: u64,
    /// Duration of the longest program, in minutes.
    #[arg(long, default_value_t = 60)]
    longest: u64,
    /// Interval between two benchmark (drilling) work units, in seconds.
    #[arg(long, default_value_t = 10)]
    unit_every: u64,
}

fn main() -> ExitCode {
    report::finish(run(&Args::parse()))
}

fn run(args: &Args) -> Result<(Value, bool)> {
    let Args { machines, hours, shortest, longest, unit_every: unit_every_s } = *args;
    if shortest > longest {
        return Err("--shortest must not exceed --longest".to_owned());
    }
    let stats =
        LongRunTrial { machines, hours, lasts_s: (shortest * 60, longest * 60), unit_every_s }
            .run()?;
    Ok((stats.to_json(), stats.holds()))
}
