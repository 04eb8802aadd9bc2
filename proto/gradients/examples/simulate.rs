//! Simulates step-synchronous training on 32 unequal machines with home links, using the real
//! scheduler, and compares it with training in rounds (DiLoCo). The output is deterministic.
//!
//! Run it with `cargo run -p matrixai-gradients --example simulate`.
//!
//! The mode `step` is simulated message by message, with its checks. The mode `rounds` is computed
//! from the planner's formulas (`cli/client/src/training/language/estimate.rs`), in the best case
//! of a long job with the longest rounds, whose replays are negligible. Loading, evaluation and
//! checkpoints are left out of both.
#![allow(clippy::print_stdout)]
#![allow(clippy::disallowed_methods, reason = "no other machine reproduces a simulation")]

#[allow(dead_code)]
#[path = "../tests/simulation/mod.rs"]
mod simulation;

use matrixai_protocol::{philox::Draw, steps::CHECK_INTERVAL};
use simulation::{Host, Sampling, Scenario, run, uniform};

const BATCHES: [u32; 4] = [16, 64, 256, 1024];
/// The numbers of machines that are tried. The fastest machines are taken first.
const MACHINES: [usize; 7] = [2, 4, 8, 12, 16, 24, 32];
const TOKENS: (u32, u32) = (100, 300);
/// The coded sizes of a share and of a total, in bits per trainable parameter.
const SHARE_BITS: f64 = 4.3;
const TOTAL_BITS: f64 = 5.3;
const AGGREGATOR_MBIT: f64 = 1_000.0;
/// The assumed number of values per second that the aggregator adds to a total.
const SUMMED_PER_S: f64 = 1e9;
/// The operations needed to update one trainable parameter, as in the planner.
const UPDATE_OPS: f64 = 170.0;
/// The longest round that the planner chooses, and its fixed overhead.
const ROUND_STEPS: f64 = 500.0;
const ROUND_S: f64 = 0.5;
/// N machines in rounds are assumed to need N to the power of these exponents times as many
/// examples as one machine for the same loss. Three machines needed about 3 times as many for the
/// small model of bench/README.md, which is an exponent of 1. Larger models have not been measured.
const PENALTY_EXPONENTS: [f64; 2] = [0.5, 0.0];

struct Model {
    name: &'static str,
    parameters: f64,
    trainable: f64,
}

const MODELS: [Model; 5] = [
    Model { name: "LoRA, 135 M", parameters: 135e6, trainable: 4.9e6 },
    Model { name: "LoRA, 1.7 B", parameters: 1.7e9, trainable: 18e6 },
    Model { name: "full, 10 M", parameters: 10e6, trainable: 10e6 },
    Model { name: "full, 135 M", parameters: 135e6, trainable: 135e6 },
    Model { name: "full, 360 M", parameters: 360e6, trainable: 360e6 },
];

impl Model {
    fn ops_per_token(&self) -> f64 {
        if self.is_lora() {
            4.0 * self.parameters + 6.0 * self.trainable
        } else {
            6.0 * self.parameters
        }
    }

    fn is_lora(&self) -> bool {
        self.trainable < self.parameters
    }

    /// Returns the time that one machine needs for a whole step, in seconds.
    fn alone_s(&self, batch: u32, host: &Host) -> f64 {
        let tokens = f64::from(batch * TOKENS.0.midpoint(TOKENS.1));
        (tokens * self.ops_per_token() + UPDATE_OPS * self.trainable) / host.gflops / 1e9
    }
}

/// Returns 32 machines, fastest first. Speeds and bandwidths are log-uniform.
fn market() -> Vec<Host> {
    let rng = &mut Draw::new(&[1; 32], 0);
    let log_uniform = |rng: &mut Draw, low: f64, high: f64| uniform(rng, low.ln(), high.ln()).exp();
    let host = |_| {
        let gflops = log_uniform(rng, 20.0, 400.0);
        Host {
            gflops,
            rated_gflops: gflops / uniform(rng, 1.0, 2.0),
            up_mbit: log_uniform(rng, 10.0, 100.0),
            down_mbit: log_uniform(rng, 50.0, 500.0),
            delay_ms: uniform(rng, 10.0, 60.0),
        }
    };
    let mut hosts: Vec<Host> = (0..32).map(host).collect();
    hosts.sort_by(|a, b| b.gflops.total_cmp(&a.gflops));
    hosts
}

/// Returns the mean time of a step in seconds, over two segments after a first one.
fn step_s(model: &Model, batch: u32, hosts: &[Host]) -> f64 {
    let trace = run(&Scenario {
        hosts: hosts.to_vec(),
        steps: 3 * CHECK_INTERVAL,
        batch,
        tokens: TOKENS,
        ops_per_token: model.ops_per_token(),
        update_ops: UPDATE_OPS * model.trainable,
        share_mbit: SHARE_BITS * model.trainable / 1e6,
        total_mbit: TOTAL_BITS * model.trainable / 1e6,
        aggregator_mbit: AGGREGATOR_MBIT,
        sum_ms: 1e3 * model.trainable / SUMMED_PER_S,
        jitter: 0.15,
        sampling: Sampling::NONE,
        checks: true,
        faults: Vec::new(),
    });
    let measured = &trace[CHECK_INTERVAL as usize..];
    measured.iter().map(|step| step.ms).sum::<f64>() / measured.len() as f64 / 1e3
}

/// Returns the time in which machines in rounds get through one batch, in seconds. A round waits
/// for its slowest member, which sends its delta and receives everybody else's.
fn rounds_s(model: &Model, batch: u32, hosts: &[Host]) -> f64 {
    let count = hosts.len() as f64;
    let delta_mbit = model.trainable * if model.is_lora() { 32.0 } else { 8.0 } / 1e6;
    let slowest = |seconds: &dyn Fn(&Host) -> f64| hosts.iter().map(seconds).fold(0.0, f64::max);
    let segment_s =
        slowest(&|host| ROUND_STEPS * model.alone_s(batch, host) + delta_mbit / host.up_mbit);
    let exchange_s =
        slowest(&|host| (count - 1.0) * delta_mbit / host.down_mbit.min(AGGREGATOR_MBIT / count));
    (segment_s + exchange_s + ROUND_S) / ROUND_STEPS / count
}

/// Returns the number of machines that gives the shortest time, and that time.
fn best(times: impl Iterator<Item = (usize, f64)>) -> (usize, f64) {
    times.min_by(|a, b| a.1.total_cmp(&b.1)).expect("several numbers of machines are tried")
}

fn print_row(model: &Model, batch: u32, hosts: &[Host]) {
    let alone_s = model.alone_s(batch, &hosts[0]);
    let times = MACHINES.map(|count| (count, step_s(model, batch, &hosts[..count])));
    let ((machines, best_s), (_, all_s)) = (best(times.into_iter()), times[MACHINES.len() - 1]);
    let rounds = PENALTY_EXPONENTS.map(|exponent| {
        let time = |count| rounds_s(model, batch, &hosts[..count]) * (count as f64).powf(exponent);
        best((2..=hosts.len()).map(|count| (count, time(count))))
    });
    let choices = [("one machine", alone_s), ("step", best_s), ("rounds", rounds[0].1)];
    let choice = choices.into_iter().min_by(|a, b| a.1.total_cmp(&b.1)).map_or("", |it| it.0);
    let [penalised, ideal] = rounds.map(|(count, s)| format!("{:.1} ({count})", alone_s / s));
    println!(
        "| {} | {batch} | {alone_s:.1} | {all_s:.1} | {best_s:.1} | {:.1} ({machines}) | \
         {penalised} | {ideal} | {choice} |",
        model.name,
        alone_s / best_s,
    );
}

fn main() {
    let hosts = market();
    let (fastest, sum) = (hosts[0].gflops, hosts.iter().map(|host| host.gflops).sum::<f64>());
    println!(
        "The fastest of {} machines has {fastest:.0} Gflop/s, and all have {:.1} times as much.\n\
         Speed-ups are over the fastest machine, with the best number of machines in brackets.\n\
         N machines in rounds are assumed to need √N times the examples for the same loss. The\n\
         ideal column assumes no such penalty, and with the measured penalty of N they never \
         gain.\n",
        hosts.len(),
        sum / fastest,
    );
    println!(
        "| model | batch | s per step, one machine | s per step, 32 | s per step, best | \
         speed-up of step | of rounds | of ideal rounds | best choice |\n{}|",
        "|---".repeat(9)
    );
    for model in &MODELS {
        BATCHES.into_iter().for_each(|batch| print_row(model, batch, &hosts));
    }
}
