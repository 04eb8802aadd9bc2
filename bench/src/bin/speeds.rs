//! Whether the speeds that drilling measures are true: workers limited to known shares of a core, on three real coordinators.
//!
//! `cargo run --release -p matrixai-bench --bin speeds [-- --rounds N]` gives machines 0.6, 0.3 and 0.15 of a core, has them drilled, then changes
//! the shares of the last two and has them drilled by five more units. The truth is the first machine's speed times what the others' shares are of its own: all
//! together take one core, so that they and the coordinators get what they are to have also on a machine with two. The last line is one JSON object: the largest error of each part, and by how much speeds had followed after five units; status 0 only within 15 %.
//!
//! The error is 17 % with units of 0.1 s, up to 20 % when a core changes speed, and up to 37 % when workers sleep in slices of 20
//! ms instead of 190. Longer slices do not help.

use clap::Parser;
use matrixai_bench::{
    Result,
    cluster::{self, ADMIN_KEY, Cluster},
    desk::{Desk, Worker},
    doing,
    measure::{median, rounded},
    report::{self, note},
};
use matrixai_proto::v1::{ListMachinesRequest, market_client::MarketClient};
use serde_json::json;
use std::{
    collections::BTreeMap,
    fs,
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

/// Parts of what the first machine has, at first and after the change.
const SHARES: [(f64, f64); 3] = [(1.0, 1.0), (0.5, 0.2), (0.25, 0.6)];
/// An `fgemm` of so many rounds of this size takes a fifth of a second on a whole core: units are to take 0.2 to 2 s (protocol.md §4.3a), or what
/// committing takes shows.
const SIZE: u32 = 512;
const UNIT_S: f64 = 0.2;
/// Rounds of the units by which that is found out.
const FIRST_ROUNDS: u32 = 24;
/// Units that make a speed reliable.
const UNITS: u32 = 5;
/// How far a speed may be off.
const ERROR_MAX: f64 = 0.15;
const PATIENCE: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Parser)]
struct Args {
    /// How often the shares are changed and changed back; figures are medians.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// What the first machine has of a core.
    #[arg(long, default_value_t = 0.6)]
    whole: f64,
    /// The program under test, instead of building this workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    report::finish(report::on_runtime(run(&args)))
}

/// Speed and number of verified `fgemm` units, by machine.
type Speeds = BTreeMap<String, (f64, u32)>;

async fn speeds(address: &str) -> Result<Speeds> {
    let mut client = MarketClient::new(cluster::channel(address)?);
    let reply = client.list_machines(ListMachinesRequest::default()).await;
    let machines = reply.map_err(|status| format!("list machines: {}", status.message()))?.into_inner().machines;
    let speed = |machine: &matrixai_proto::v1::Machine| {
        let speed = machine.speeds.iter().find(|speed| speed.kernel == "fgemm");
        speed.map_or((0.0, 0), |speed| (speed.ops_per_s as f64, speed.samples))
    };
    Ok(machines.iter().map(|machine| (hex::encode(&machine.id), speed(machine))).collect())
}

/// Has every machine compute so many more units of so many rounds, and answers the speeds then.
async fn drill(desk: &Desk<'_>, address: &str, units: u32, rounds: u32) -> Result<Speeds> {
    let before = speeds(address).await?;
    let count = units.to_string();
    let unit = format!("{SIZE},{SIZE},{SIZE},{rounds}");
    desk.verb(ADMIN_KEY, &["drill", "publish", "fgemm", &unit, "--units", &count, "--redundancy", "3"], &[])?;
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        let now = speeds(address).await?;
        let more = |(machine, (_, samples)): (&String, &(f64, u32))| {
            *samples >= before.get(machine).map_or(0, |(_, samples)| *samples) + units
        };
        if now.len() == SHARES.len() && now.iter().all(more) {
            return Ok(now);
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(format!("not every machine computed {units} units within {} s", PATIENCE.as_secs()))
}

/// The largest distance of a measured share from the true one, as a part of it.
fn error(workers: &[Worker], speeds: &Speeds, share: impl Fn(usize) -> f64) -> f64 {
    let speed = |worker: &Worker| speeds.get(&worker.machine).map_or(0.0, |(speed, _)| *speed);
    let whole = speed(&workers[0]);
    let errors = workers.iter().enumerate().map(|(at, worker)| (speed(worker) / whole / share(at) - 1.0).abs());
    errors.fold(0.0, f64::max)
}

async fn run(args: &Args) -> Result<(serde_json::Value, bool)> {
    let program = cluster::program(args.binary.clone())?;
    let mut cluster = Cluster::start(&program, 3, None)?;
    cluster.found().await?;
    let desk = Desk::at(&cluster, &program);
    let mut workers = Vec::new();
    for (at, (share, _)) in SHARES.iter().enumerate() {
        // Each of an owner of its own, since members of a quorum have none in common.
        let owner = format!("owner-{at}.key");
        desk.verb(&owner, &["account", "new"], &[])?;
        workers.push(desk.worker(at, &owner, &["--cpu-limit", &(share * args.whole).to_string()])?);
    }
    let address = cluster.coordinators[0].ready.grpc.clone();
    let whole =
        drill(&desk, &address, UNITS, FIRST_ROUNDS).await?.get(&workers[0].machine).map_or(0.0, |(speed, _)| *speed);
    let unit_rounds = (UNIT_S * whole / args.whole / (2.0 * f64::from(SIZE).powi(3))).ceil().max(1.0) as u32;
    let (mut first, mut changed) = (Vec::new(), Vec::new());
    for round in 1..=args.rounds {
        for (errors, after) in [(&mut first, false), (&mut changed, true)] {
            let share = |at: usize| if after { SHARES[at].1 } else { SHARES[at].0 };
            for (at, worker) in workers.iter().enumerate() {
                fs::write(worker.data.join("limit"), format!("{}\n", share(at) * args.whole))
                    .map_err(doing("change a limit"))?;
            }
            let measured = drill(&desk, &address, UNITS, unit_rounds).await?;
            errors.push(error(&workers, &measured, share));
            let speed = |worker: &Worker| measured.get(&worker.machine).map_or(0.0, |(speed, _)| *speed / 1e9);
            let speeds: Vec<String> = workers.iter().map(|worker| format!("{:.1}", speed(worker))).collect();
            note(&format!("round {round}: {} Gop/s", speeds.join(", ")));
        }
        let last = |errors: &[f64]| errors.last().copied().unwrap_or_default();
        note(&format!("round {round}: off by {:.3}, after the change {:.3}", last(&first), last(&changed)));
    }
    let (first, changed) = (median(&first), median(&changed));
    let value = json!({ "error": rounded(first), "error_after_change": rounded(changed), "units": UNITS });
    Ok((value, first <= ERROR_MAX && changed <= ERROR_MAX))
}
