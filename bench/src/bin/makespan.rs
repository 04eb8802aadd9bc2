//! Compares an array job's makespan with the best possible schedule, on simulated machines of
//! different speeds.
//!
//! Run `cargo run --release -p matrixai-bench --bin makespan [-- --trials 40]`. The scheduler under
//! test is the coordinators' state machine (`bench/src/makespan.rs`). The last line of output is
//! `{scenario: [mean, 95th percentile]}` of the ratio between the makespan and its lower bound.
//! `cores_at_best` is the same ratio for a zero-latency greedy scheduler that does not know which
//! tasks are long.
//!
//! The scenarios simulate 4,096 tasks on 16 machines and depend only on their seeds. In the
//! scenario "cores", even `cores_at_best` is 1.10.

use clap::Parser;
use matrixai_bench::{
    Result,
    makespan::{MakespanTrial, SpeedProfile, normal, uniform},
    measure::rounded,
    report::{self, note},
    sim::rng::Rng,
};
use serde_json::{Map, Value, json};
use std::process::ExitCode;

const MACHINES: usize = 16;
const TASKS: usize = 4_096;
/// The time that all machines together need for all tasks, in microseconds.
const BOUND_US: f64 = 100e6;
/// The maximum speed ratio between the fastest and the slowest machine.
const SPREAD: f64 = 32.0;

#[derive(Debug, Parser)]
struct Args {
    /// Number of trials per scenario.
    #[arg(long, default_value_t = 40)]
    trials: u64,
    /// Run only the scenario with this name.
    #[arg(long)]
    only: Option<String>,
    /// Seed of the first trial.
    #[arg(long, default_value_t = 1)]
    from: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scenario {
    /// All machines have the same speed.
    Homogeneous,
    /// Machine speeds vary by a factor of up to 32.
    Heterogeneous,
    /// Speeds vary, and each machine's speed changes during the run.
    MisEstimated,
    /// Speeds vary, and two machines slow down to 15 % during the run.
    Stragglers,
    /// Speeds vary, and two machines fail during the run.
    Deaths,
    /// The same machines fail, and the job does not wait for them (`--away 0`).
    DeathsWithoutWaiting,
    /// Speeds vary, and task lengths are Pareto-distributed, so a few tasks make up most of the
    /// work.
    Pareto,
    /// All machines have eight equal cores, and one task in fifty takes five times as long.
    Cores,
    /// 1,000 tasks run on twenty equal machines, of which two lack the program while the others are
    /// busy at first. The baseline is the makespan without those two.
    Lacking,
}

const ALL: [(&str, Scenario); 9] = [
    ("homogeneous", Scenario::Homogeneous),
    ("heterogeneous", Scenario::Heterogeneous),
    ("mis_estimated", Scenario::MisEstimated),
    ("stragglers", Scenario::Stragglers),
    ("deaths", Scenario::Deaths),
    ("deaths_without_waiting", Scenario::DeathsWithoutWaiting),
    ("pareto", Scenario::Pareto),
    ("cores", Scenario::Cores),
    ("lacking", Scenario::Lacking),
];

impl Scenario {
    fn trial(self, seed: u64) -> MakespanTrial {
        if self == Scenario::Lacking {
            let (paces, tasks) = (vec![SpeedProfile(vec![(0, 1.0)]); 20], vec![1_000_000.0; 1_000]);
            return MakespanTrial {
                profiles: paces,
                tasks,
                cores: 1,
                lacking: 2,
                busy: 20_000_000.0,
                away_s: None,
            };
        }
        let mut rng = Rng::new(seed);
        let equal = matches!(self, Scenario::Homogeneous | Scenario::Cores);
        let spread = if equal { 1.0 } else { SPREAD };
        let speeds: Vec<f64> = (0..MACHINES).map(|_| spread.powf(uniform(&mut rng))).collect();
        let all: f64 = speeds.iter().sum();
        let cores = if self == Scenario::Cores { 8 } else { 1 };
        let mut paces: Vec<SpeedProfile> = speeds
            .iter()
            .map(|speed| SpeedProfile(vec![(0, speed / all / f64::from(cores))]))
            .collect();
        let moment = |rng: &mut Rng| (BOUND_US * (0.1 + 0.8 * uniform(rng))) as u64;
        let changed = match self {
            Scenario::Homogeneous
            | Scenario::Heterogeneous
            | Scenario::Pareto
            | Scenario::Cores
            | Scenario::Lacking => 0,
            Scenario::MisEstimated => MACHINES,
            Scenario::Stragglers | Scenario::Deaths | Scenario::DeathsWithoutWaiting => 2,
        };
        for pace in paces.iter_mut().take(changed) {
            let factor = match self {
                Scenario::Stragglers => 0.15,
                Scenario::Deaths | Scenario::DeathsWithoutWaiting => 0.0,
                _ => (0.5 * normal(&mut rng)).exp(),
            };
            let speed = pace.0.last().map_or(0.0, |(_, speed)| *speed);
            pace.0.push((moment(&mut rng), speed * factor));
        }
        let cost = |rng: &mut Rng| match self {
            Scenario::Pareto => uniform(rng).powf(-1.0 / 1.5),
            Scenario::Cores if rng.one_in(50) => 5.0,
            _ => (1.0 + 0.25 * normal(rng)).max(0.05),
        };
        let costs: Vec<f64> = (0..TASKS).map(|_| cost(&mut rng)).collect();
        let sum: f64 = costs.iter().sum();
        MakespanTrial {
            profiles: paces,
            tasks: costs.iter().map(|cost| cost / sum * BOUND_US).collect(),
            cores,
            away_s: (self == Scenario::DeathsWithoutWaiting).then_some(0),
            ..MakespanTrial::default()
        }
    }
}

fn main() -> ExitCode {
    report::finish(run(&Args::parse()))
}

fn run(args: &Args) -> Result<(Value, bool)> {
    let mut results = Map::new();
    for (name, scenario) in
        ALL.into_iter().filter(|(name, _)| args.only.as_deref().is_none_or(|only| only == *name))
    {
        if scenario == Scenario::Cores {
            let best = |seed| {
                let trial = scenario.trial(seed);
                Ok(trial.greedy_makespan_us() as f64 / trial.bound_us())
            };
            results.insert(format!("{name}_at_best"), summary(args, best)?);
        }
        let one = |seed| {
            let trial = scenario.trial(seed);
            let took =
                trial.run(seed).map_err(|reason| format!("{name}, trial {seed}: {reason}"))?;
            let lower_bound = match scenario {
                Scenario::Lacking => trial.without_lacking().run(seed)? as f64,
                _ => trial.bound_us(),
            };
            Ok(took as f64 / lower_bound)
        };
        let found = summary(args, one)?;
        note(&format!("{name}: mean {}, 95th percentile {}", found[0], found[1]));
        results.insert(name.to_owned(), found);
    }
    Ok((Value::Object(results), true))
}

/// Returns the mean and the 95th percentile over all trials.
fn summary(args: &Args, one: impl Fn(u64) -> Result<f64>) -> Result<Value> {
    let mut ratios = (args.from..args.from + args.trials).map(one).collect::<Result<Vec<f64>>>()?;
    ratios.sort_unstable_by(f64::total_cmp);
    let mean = ratios.iter().sum::<f64>() / ratios.len() as f64;
    let high = ratios[(ratios.len() * 95).div_ceil(100) - 1];
    Ok(json!([rounded(mean), rounded(high)]))
}
