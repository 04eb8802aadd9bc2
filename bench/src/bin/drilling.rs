//! Measures what cheating at drilling earns, what it costs honest machines, and whether the
//! cheaters are identified.
//!
//! Run `cargo run --release -p matrixai-bench --bin drilling -- --units 20000 --machines 1000
//! --kind colluder=0.1 [--kind KIND=SHARE …] [--redundancy 3] [--seed 1]`, where KIND is liar,
//! copier, griefer, sleeper, claimer, replayer, slow-walker or colluder. All other machines are
//! honest. The last line of output is JSON. The exit status is 1 if undeserved credit is more than
//! three standard deviations from what colluders get by chance, an honest machine is suspended, or
//! a cheater is not identified.
//!
//! With 2 % of each kind except colluders, all cheaters are identified and none receives credit.
#![allow(clippy::print_stdout)]

use clap::Parser;
use matrixai_bench::drilling::{DrillingTrial, Kind};
use std::process::ExitCode;

#[derive(Debug, Parser)]
struct Args {
    #[arg(long, default_value_t = 2_000)]
    units: u32,
    #[arg(long, default_value_t = 100)]
    machines: usize,
    /// Share of the machines that cheat in a given way, as KIND=SHARE. May be repeated.
    #[arg(long, value_parser = share)]
    kind: Vec<(Kind, f64)>,
    #[arg(long, default_value_t = 3)]
    redundancy: u32,
    /// Deposit of each machine, as a multiple of the credit for one benchmark work unit.
    #[arg(long, default_value_t = 40)]
    deposit: u32,
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn share(text: &str) -> Result<(Kind, f64), String> {
    let (kind, share) = text.split_once('=').ok_or("expected KIND=SHARE")?;
    let share: f64 = share.parse().map_err(|_| format!("{share:?} is not a number"))?;
    if (0.0..=1.0).contains(&share) {
        Ok((kind.parse()?, share))
    } else {
        Err("the share must be between 0 and 1".to_owned())
    }
}

fn main() -> ExitCode {
    let Args { units, machines, kind: kinds, redundancy, deposit, seed } = Args::parse();
    let outcome = DrillingTrial { units, machines, redundancy, kinds, deposit, seed }.run();
    println!("{}", outcome.to_json());
    if outcome.holds() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
