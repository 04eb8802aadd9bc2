//! Measures what dishonest machines earn from blocks, step-synchronous training and inference, and
//! the cost of checking a block.
//!
//! Run `cargo run --release -p matrixai-bench --bin incentives -- [--blocks 200] [--machines 30]
//! [--accounts 10000] [--epochs 75] [--jobs 2000] [--batches 200]`. The program prints a line for
//! each strategy, and then a line of JSON. Block strategies are played by a tenth and by a third of
//! the machines. The exit status is 1 if a strategy gains more than the rules allow, if false shares
//! or answers are caught later or less often than they say, or if checking 1,000 commands per second
//! takes more than 5 % of a core.

use clap::Parser;
use matrixai_bench::{
    incentives::{
        Strategy,
        catalog::CatalogStrategy,
        cost,
        inference::InferenceStrategy,
        pools::PoolStrategy,
        steps::{NAMED_WITHIN_STEPS, StepIncentives},
        weighing::WeightStrategy,
    },
    report,
};
use serde_json::json;
use std::process::ExitCode;

const COMMANDS_PER_S: u64 = 1_000;
const CHECKING_MAX: f64 = 0.05;

#[derive(Debug, Parser)]
struct Args {
    /// Number of ledger blocks to simulate for each dishonest strategy.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    blocks: u64,
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(10..))]
    machines: u16,
    /// Number of accounts in the state used to measure the cost of checking a block.
    #[arg(long, default_value_t = 10_000)]
    accounts: u64,
    /// Number of eight-second epochs in the block that is checked.
    #[arg(long, default_value_t = 75, value_parser = clap::value_parser!(u32).range(2..=1_000))]
    epochs: u32,
    /// Number of step-synchronous training jobs in which a machine falsifies one step in ten.
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..))]
    jobs: u32,
    /// Number of inference jobs to simulate for each dishonest strategy.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    batches: u32,
}

/// Plays and prints the strategies for inference jobs. Returns their results as JSON, and whether
/// all of them are within the protocol's guarantees.
fn report_inference(batches: u32) -> (Vec<serde_json::Value>, bool) {
    let (mut rows, mut good) = (Vec::new(), true);
    report::note("inference strategy   caught: formula  measured   profit: formula  measured");
    for strategy in InferenceStrategy::ALL {
        let (name, income) = (format!("{strategy:?}"), strategy.play(batches));
        let (caught, profit) = (income.caught_formula, income.profit_formula());
        let [least, found, most, gain] =
            [caught, income.caught, profit, income.profit].map(|part| 100.0 * part);
        report::note(&format!(
            "{name:26} ≥ {least:5.1} % {found:7.1} %        ≤ {most:+6.1} % {gain:+7.1} %"
        ));
        good &= strategy.is_bounded(&income);
        rows.push(json!({
            "strategy": name,
            "caught": { "formula": caught, "measured": income.caught },
            "profit": { "formula": profit, "measured": income.profit },
            "wrong_verdicts": income.wrong_verdicts,
        }));
    }
    (rows, good)
}

/// Prints the results of cheating in step-synchronous training, and returns them as JSON.
fn report_steps(steps: &StepIncentives) -> serde_json::Value {
    let StepIncentives { copying_pay, honest_pay, repeated_money, repeated_credit, .. } = *steps;
    let (named, formula) = (steps.named_after_steps, StepIncentives::survival_formula());
    report::note(&format!(
        "a verifier that copies the records is paid {copying_pay} minor units instead of \
         {honest_pay}"
    ));
    report::note(&format!(
        "repeating a seeded job gains {repeated_money} minor units and {repeated_credit} micro-ut"
    ));
    report::note(&format!(
        "falsifying every step is convicted within {named} steps (at most {NAMED_WITHIN_STEPS})"
    ));
    report::note(&format!(
        "falsifying one step in ten goes unnoticed in {:.1} % of jobs (formula {:.1} %)",
        100.0 * steps.survival,
        100.0 * formula
    ));
    json!({
        "copying_pay": copying_pay.to_string(),
        "honest_pay": honest_pay.to_string(),
        "repeated_money": repeated_money.to_string(),
        "repeated_credit": repeated_credit.to_string(),
        "named_after_steps": named,
        "survival": { "formula": formula, "measured": steps.survival },
    })
}

fn main() -> ExitCode {
    let Args { blocks, machines, accounts, epochs, jobs, batches } = Args::parse();
    let (machines, mut rows, mut good) = (usize::from(machines), Vec::new(), true);
    report::note("strategy            weight  formula  measured");
    for strategy in Strategy::ALL {
        for party in [machines / 10, machines / 3] {
            let income = strategy.play(party, machines, blocks);
            let (name, share, profit) =
                (format!("{strategy:?}"), income.share / blocks as f64, income.profit());
            let formula = strategy.formula(share, party);
            let [share_shown, expected, found] = [share, formula, profit].map(|part| 100.0 * part);
            report::note(&format!(
                "{name:18} {share_shown:5.0} % {expected:+6.1} % {found:+7.1} %"
            ));
            good &= strategy.is_bounded(&income);
            rows.push(json!({ "strategy": name, "weight": share, "formula": formula, "measured": profit }));
        }
    }
    for weighing in WeightStrategy::ALL {
        let (name, formula, profit) =
            (format!("{weighing:?}"), weighing.formula(), weighing.play(3));
        report::note(&format!("{name:24} ≤ {:+6.1} % {:+7.1} %", 100.0 * formula, 100.0 * profit));
        good &= profit <= 0.0;
        rows.push(json!({ "strategy": name, "formula": formula, "measured": profit }));
    }
    for strategy in PoolStrategy::ALL {
        let (name, gain) = (format!("{strategy:?}"), strategy.gain());
        report::note(&format!("pool strategy {name:16} gains {gain} minor units"));
        good &= gain <= 0;
        rows.push(json!({ "strategy": name, "gain": gain.to_string() }));
    }
    for strategy in CatalogStrategy::ALL {
        let (name, gain) = (format!("{strategy:?}"), strategy.gain());
        report::note(&format!("catalog strategy {name:16} gains {gain} minor units"));
        good &= gain <= 0;
        rows.push(json!({ "strategy": name, "gain": gain.to_string() }));
    }
    let steps = StepIncentives::measure(jobs);
    good &= steps.is_bounded();
    let steps = report_steps(&steps);
    let (inference, is_bounded) = report_inference(batches);
    good &= is_bounded;
    report::finish(cost::checking_cpu_share(accounts, COMMANDS_PER_S, epochs).map(|checking| {
        report::note(&format!("checking takes {:.1} % of a core", 100.0 * checking));
        (
            json!({ "strategies": rows, "steps": steps, "inference": inference, "checking": checking }),
            good && checking <= CHECKING_MAX,
        )
    }))
}
