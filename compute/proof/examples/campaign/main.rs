//! Runs honest and forged language model training jobs through the proof's checks, and reports the
//! statistics of the honest ones and which check catches each forgery. It fails if more than one
//! honest job fails a check or any forgery is accepted.
//!
//!     cargo run --release -p matrixai-proof --example campaign [HONEST [FORGED_OF_EACH_KIND]]
#![allow(clippy::print_stdout)]

mod chains;
mod forgeries;
mod jobs;

use chains::{Findings, Work};
use forgeries::FORGERIES;
use jobs::{METHODS, Trial};
use std::{collections::BTreeMap, num::ParseIntError, process::ExitCode};

fn main() -> Result<ExitCode, ParseIntError> {
    let count =
        |index, default| std::env::args().nth(index).map_or(Ok(default), |text| text.parse());
    let (trainings, attempts) = (count(1, 300)?, count(2, 20)?);
    let (failed, accepted) = (honest(trainings), forged(attempts));
    Ok(if failed <= 1 && accepted == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs honest jobs and returns how many failed a condition or a replay.
fn honest(trainings: u64) -> usize {
    let (mut failed, mut values) = (0, BTreeMap::<_, Vec<f64>>::new());
    for (seed, method) in (0..trainings).zip(METHODS.into_iter().cycle()) {
        let trial = Trial::sample(method, seed);
        let findings = Work::trained(&trial).commit(&trial).examine(&trial);
        if !findings.passes_all_checks() {
            failed += 1;
            let conditions: Vec<_> =
                findings.conditions.iter().filter(|condition| condition.failed()).collect();
            println!(
                "training {seed} ({method:?}): replay {:?}, {conditions:?}\n",
                findings.replay
            );
        }
        for condition in &findings.conditions {
            for statistic in &condition.statistics {
                values.entry((condition.kind, statistic.name)).or_default().push(statistic.value);
            }
        }
    }
    println!("| statistic | trainings | least | median | most |\n|---|---|---|---|---|");
    for ((kind, name), mut values) in values {
        values.sort_by(f64::total_cmp);
        let [min, median, max] = [0, values.len() / 2, values.len() - 1].map(|index| values[index]);
        println!(
            "| {} {name} | {} | {min:.4} | {median:.4} | {max:.4} |",
            kind.names().0,
            values.len()
        );
    }
    println!("\n{failed} of {trainings} honest trainings failed a check\n");
    failed
}

/// Runs forged training jobs and returns how many of them the proof's checks accepted.
fn forged(attempts: u64) -> usize {
    println!(
        "| forgery | S0 | V1 | V2 | V3 | V4 | V5 | V6 | replay | replay alone | accepted |\n{}|",
        "|---".repeat(11)
    );
    let mut all_accepted = 0;
    for (row, (name, forgery)) in (1u64..).zip(FORGERIES) {
        let works = (0..attempts).map(|attempt| forgery.attempt((row << 32) + attempt));
        let found: Vec<Findings> =
            works.map(|(trial, work)| work.commit(&trial).examine(&trial)).collect();
        let count =
            |counts: &dyn Fn(&Findings) -> bool| found.iter().filter(|one| counts(one)).count();
        let failed: Vec<String> =
            (0..7).map(|at| count(&|one| one.conditions[at].failed()).to_string()).collect();
        let alone = count(&|one| {
            one.replay_caught_it() && !one.conditions.iter().any(|condition| condition.failed())
        });
        let accepted = count(&|one| !one.conditions[0].failed() && !one.replay_caught_it());
        println!(
            "| {name} | {} | {} | {alone} | {accepted} |",
            failed.join(" | "),
            count(&Findings::replay_caught_it)
        );
        all_accepted += accepted;
    }
    println!(
        "\n{all_accepted} of {} forged chains were accepted",
        attempts * FORGERIES.len() as u64
    );
    all_accepted
}
