//! What cheating at drilling brings, costs the others, and whether the culprit is named.
//!
//! `cargo run --release -p matrixai-bench --bin drilling -- --units 20000 --machines 1000 --kind colluder=0.1 [--kind KIND=SHARE
//! …] [--redundancy 3] [--seed 1]`, where KIND is liar, copier, griefer, sleeper, claimer, replayer, slow-walker or colluder, and the others
//! are honest. The last line is JSON. The exit status is 1 if undeserved credit is not within three standard deviations of what
//! chance gives colluders, an honest machine is suspended, or a culprit is not named.
//!
//! With 2 % of each kind but colluders, all are named and none is credited.
#![allow(clippy::print_stdout)]

use clap::Parser;
use matrixai_bench::drilling::{Kind, Trial};
use std::process::ExitCode;

#[derive(Debug, Parser)]
struct Args {
    #[arg(long, default_value_t = 2_000)]
    units: u32,
    #[arg(long, default_value_t = 100)]
    machines: usize,
    /// KIND=SHARE, as often as wanted.
    #[arg(long, value_parser = share)]
    kind: Vec<(Kind, f64)>,
    #[arg(long, default_value_t = 3)]
    redundancy: u32,
    /// What each machine has deposited, in units' credit.
    #[arg(long, default_value_t = 40)]
    deposit: u32,
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn share(text: &str) -> Result<(Kind, f64), String> {
    let (kind, share) = text.split_once('=').ok_or("write KIND=SHARE")?;
    let share: f64 = share.parse().map_err(|_| format!("{share:?} is no share"))?;
    if (0.0..=1.0).contains(&share) { Ok((kind.parse()?, share)) } else { Err("a share is from 0 to 1".to_owned()) }
}

fn main() -> ExitCode {
    let Args { units, machines, kind: kinds, redundancy, deposit, seed } = Args::parse();
    let outcome = Trial { units, machines, redundancy, kinds, deposit, seed }.run();
    println!("{}", outcome.to_json());
    if outcome.holds() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
