//! Measures what dishonest machines earn from blocks, step-synchronous training and inference, and
//! the cost of checking a block.
//!
//! Run `cargo run --release -p matrixai-bench --bin incentives -- [--blocks 200] [--machines 30]
//! [--accounts 10000] [--epochs 75] [--jobs 2000] [--batches 200]`. The program prints a line for
//! each strategy, and then a line of JSON. Block strategies are played by a tenth and by a third of
//! the machines. The exit status is 1 if a strategy gains more than the rules allow, if false shares
//! or answers are caught later or less often than they say, or if checking 1,000 commands per second
//! takes more than 5 % of a core.
//!
//! `incentives disputes [--count 10000] [--json]` plays the strategies that abuse disputes instead. Its
//! exit status is 1 if the honest machine loses money, if a party gains any, or if a job never ends.
//! `incentives disputes --replay SEED` prints the events of one of its jobs.
//!
//! `incentives economy` plays the strategies that profit from money that can be withdrawn. Its exit status
//! is 1 if one of them gains more in a backed network than the rules allow.
//!
//! `incentives beacon [--jobs 300]` plays a forger who colludes with the leader. Its exit status is 1 if the
//! leader's choice of shares changes a verdict although the beacon has a threshold key.

use clap::{Parser, Subcommand};
use matrixai_bench::{
    incentives::{
        Strategy,
        beacon::{BeaconSetting, Convictions},
        catalog::CatalogStrategy,
        cost,
        disputes::{self, DisputeIncentives, Tally},
        economy::{EconomyGain, EconomyStrategy},
        inference::InferenceStrategy,
        pools::PoolStrategy,
        steps::{NAMED_WITHIN_STEPS, StepIncentives},
        weighing::WeightStrategy,
    },
    report,
};
use serde_json::json;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const COMMANDS_PER_S: u64 = 1_000;
const CHECKING_MAX: f64 = 0.05;

#[derive(Debug, Parser)]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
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

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure how often a forger is caught who colludes with the leader.
    Beacon {
        /// Number of inference jobs to simulate for each kind of beacon.
        #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=100_000))]
        jobs: u32,
    },
    /// Measure what a party can take out of a backed network, and out of an ordinary one.
    Economy,
    /// Measure what buyers with extra accounts and colluding providers gain from disputes.
    Disputes {
        /// Number of disputes in which an honest provider must face a buyer's accounts.
        #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
        count: u64,
        /// Print only the line of JSON, without the tables.
        #[arg(long)]
        json: bool,
        /// Print the events and the results of the job with this seed.
        #[arg(long, value_name = "SEED", conflicts_with_all = ["count", "json"])]
        replay: Option<u32>,
    },
}

/// The number of failing seeds that are listed for each group of jobs.
const SEEDS_LISTED: usize = 8;

/// Converts a group of jobs to JSON. Amounts are minor units, as strings.
fn tally_json(tally: &Tally) -> serde_json::Value {
    let Tally { jobs, disputes, owed, loss, best_gain, forgers, convicted_forgers, .. } = *tally;
    json!({
        "jobs": jobs,
        "disputes": disputes,
        "honest_pay": owed.to_string(),
        "restored_pay": tally.restored.to_string(),
        "best_gain_in_dispute": tally.best_gain_in_dispute.map(|gain| gain.to_string()),
        "honest_loss": {
            "pay": loss.pay.to_string(),
            "deposit": loss.deposit.to_string(),
            "costs": loss.costs.to_string(),
        },
        "honest_discarded_steps": tally.discarded.to_string(),
        "best_gain": best_gain.map(|gain| gain.to_string()),
        "forgers": forgers,
        "convicted_forgers": convicted_forgers,
        "failing_jobs": tally.failing_seeds.len(),
        "failing_seeds": tally.failing_seeds.iter().take(SEEDS_LISTED).collect::<Vec<_>>(),
    })
}

/// Plays the strategies that abuse disputes. Returns their results as JSON, and whether all of them
/// are within the protocol's guarantees.
fn report_disputes(count: u64, prints_tables: bool) -> (serde_json::Value, bool) {
    let results = DisputeIncentives::measure(count);
    let by_work = results.by_work.iter().map(|(work, tally)| (format!("{work:?}"), tally));
    let by_strategy = results.by_strategy.iter().map(|(of, tally)| (format!("{of:?}"), tally));
    let by_mishap = results.by_mishap.iter().map(|(of, tally)| (format!("{of:?}"), tally));
    let frozen: u64 = results.by_strategy.values().map(|tally| tally.frozen).sum();
    let buyers = &results.buyers;
    let (loss, gain) = (buyers.loss.total(), buyers.best_gain.unwrap_or(0));
    if prints_tables {
        report::note(
            "work or strategy        jobs disputes  honest loss    best gain  failing seeds",
        );
        for (name, tally) in by_work.clone().chain(by_mishap.clone()).chain(by_strategy.clone()) {
            let Tally { jobs, disputes, .. } = *tally;
            let (loss, gain) = (tally.loss.total(), tally.best_gain.unwrap_or(0));
            let seeds: Vec<_> = tally.failing_seeds.iter().take(SEEDS_LISTED).collect();
            report::note(&format!(
                "{name:21} {jobs:6} {disputes:8} {loss:12} {gain:12}  {seeds:?}"
            ));
        }
        for (seed, error) in results.errors.iter().take(SEEDS_LISTED) {
            report::note(&format!("seed {seed}: {error}"));
        }
        report::note(&format!(
            "In {} disputes, the honest provider lost {loss} minor units; its work was worth {}.",
            buyers.disputes, buyers.owed
        ));
        report::note(&format!(
            "It also computed steps worth {} that were rolled back or that nobody received.",
            buyers.discarded
        ));
        report::note(&format!("A buyer's best gain from extra accounts is {gain} minor units."));
    }
    let entry = |(name, tally): (String, &Tally)| (name, tally_json(tally));
    let value = json!({
        "disputes": buyers.disputes,
        "jobs": buyers.jobs,
        "honest_provider_pay": buyers.owed.to_string(),
        "honest_provider_loss": loss.to_string(),
        "frozen_deposits": frozen,
        "by_mishap": serde_json::Map::from_iter(by_mishap.map(|(name, tally)| (name, tally_json(tally)))),
        "honest_provider_discarded_steps": buyers.discarded.to_string(),
        "buyer_best_gain": gain.to_string(),
        "work": by_work.map(entry).collect::<serde_json::Map<_, _>>(),
        "strategies": by_strategy.map(entry).collect::<serde_json::Map<_, _>>(),
        "errors": results.errors,
    });
    (value, results.is_bounded() && buyers.disputes >= count)
}

/// Plays and prints a forger who colludes with the leader. Returns the results as JSON, and whether
/// the leader's choice made no difference wherever the beacon had a threshold key.
fn report_beacon(jobs: u32) -> (serde_json::Value, bool) {
    let (mut rows, mut good) = (serde_json::Map::new(), true);
    report::note("beacon                     values  caught: honest leader  colluding leader");
    for setting in BeaconSetting::ALL {
        let (name, convictions) = (format!("{setting:?}"), setting.play(jobs));
        let Convictions { honest_leader, colluding_leader, choices_max } = convictions;
        let [honest, colluding] =
            [honest_leader, colluding_leader].map(|count| f64::from(count) / f64::from(jobs));
        report::note(&format!(
            "{name:26} {choices_max:6} {:20.1} % {:15.1} %",
            100.0 * honest,
            100.0 * colluding
        ));
        good &= setting.is_bounded(&convictions);
        rows.insert(
            name,
            json!({ "values": choices_max, "honest": honest, "colluding": colluding }),
        );
    }
    (json!({ "jobs": jobs, "caught": rows }), good)
}

/// Plays and prints the strategies that profit from withdrawals. Returns their gains in minor units as
/// JSON, and whether all of them are within the limits of a backed network.
fn report_economy() -> (serde_json::Value, bool) {
    let [ordinary, backed] = [false, true].map(EconomyStrategy::play_all);
    let (mut rows, mut good) = (serde_json::Map::new(), true);
    report::note("gain in minor units             ordinary        backed       allowed");
    for ((strategy, ordinary), backed) in EconomyStrategy::ALL.iter().zip(ordinary).zip(backed) {
        let (name, ordinary) = (format!("{strategy:?}"), ordinary.gain);
        let EconomyGain { gain, allowed } = backed;
        report::note(&format!("{name:26} {ordinary:13} {gain:13} {allowed:13}"));
        good &= gain <= allowed;
        let [ordinary, backed, allowed] = [ordinary, gain, allowed].map(|of| of.to_string());
        rows.insert(name, json!({ "ordinary": ordinary, "backed": backed, "allowed": allowed }));
    }
    (json!({ "gains": rows }), good)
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
    let Args { command, blocks, machines, accounts, epochs, jobs, batches } = Args::parse();
    match command {
        Some(Command::Beacon { jobs }) => return report::finish(Ok(report_beacon(jobs))),
        Some(Command::Disputes { replay: Some(seed), .. }) => {
            disputes::replay(seed.into()).iter().for_each(|line| report::note(line));
            return ExitCode::SUCCESS;
        }
        Some(Command::Disputes { count, json, .. }) => {
            return report::finish(Ok(report_disputes(count, !json)));
        }
        Some(Command::Economy) => return report::finish(Ok(report_economy())),
        None => {}
    }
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
