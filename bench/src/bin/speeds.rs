//! Checks the accuracy of the speeds that drilling measures, using workers limited to known shares
//! of a core and three real coordinators.
//!
//! `cargo run --release -p matrixai-bench --bin speeds [-- --rounds N]` limits three machines to
//! 0.6, 0.3 and 0.15 of a core and measures them. It then changes the last two limits and measures
//! again with five more work units. A machine's true speed is the first machine's speed scaled by
//! the ratio of their limits. The limits sum to about one core, so that the workers and
//! coordinators all get their share on a two-core host. The last line of output is a JSON object
//! with the largest error before and after the change, and the exit status is 0 only if both are
//! within 15 %.
//!
//! The error is 17 % with work units of 0.1 s, up to 20 % when a core changes speed, and up to 37 %
//! when workers sleep in slices of 20 ms instead of 190 ms. Longer slices do not help.

use clap::Parser;
use matrixai_bench::{
    Result,
    cli_driver::{CliDriver, WorkerProcess},
    cluster::{self, ADMIN_KEY, LocalCluster},
    measure::{median, rounded},
    report::{self, note},
    with_context,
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

/// Each machine's CPU share relative to the first machine, before and after the change.
const SHARES: [(f64, f64); 3] = [(1.0, 1.0), (0.5, 0.2), (0.25, 0.6)];
/// The matrix dimension of the `fgemm` units. Their number of rounds is chosen so that a unit takes
/// 0.2 s on a full core, because units should take 0.2 to 2 s (protocol.md §4.3a) for commit
/// latency not to distort the result.
const SIZE: u32 = 512;
const UNIT_S: f64 = 0.2;
/// The number of kernel rounds in each benchmark work unit that is used for calibration.
const FIRST_ROUNDS: u32 = 24;
/// The number of benchmark work units that a machine must complete before its measured speed is
/// reliable.
const UNITS: u32 = 5;
/// The largest relative error in a machine's measured speed that this check accepts.
const ERROR_MAX: f64 = 0.15;
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Parser)]
struct Args {
    /// Number of times to change the CPU limits and restore them. Results are medians.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// CPU limit of the first machine, as a fraction of a core.
    #[arg(long, default_value_t = 0.6)]
    whole: f64,
    /// Test this binary instead of building the workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    report::finish(report::on_runtime(run(&args)))
}

/// Each machine's measured speed and its number of verified work units of the `fgemm` matrix
/// product benchmark.
type Speeds = BTreeMap<String, (f64, u32)>;

async fn speeds(address: &str) -> Result<Speeds> {
    let mut client = MarketClient::new(cluster::channel(address)?);
    let reply = client.list_machines(ListMachinesRequest::default()).await;
    let machines = reply
        .map_err(|status| format!("list machines: {}", status.message()))?
        .into_inner()
        .machines;
    let speed = |machine: &matrixai_proto::v1::Machine| {
        let speed = machine.speeds.iter().find(|speed| speed.kernel == "fgemm");
        speed.map_or((0.0, 0), |speed| (speed.ops_per_s as f64, speed.samples))
    };
    Ok(machines.iter().map(|machine| (hex::encode(&machine.id), speed(machine))).collect())
}

/// Makes every machine compute `units` more benchmark work units of `rounds` rounds each, and
/// returns the machines' measured speeds.
async fn drill(cli: &CliDriver<'_>, address: &str, units: u32, rounds: u32) -> Result<Speeds> {
    let before = speeds(address).await?;
    let count = units.to_string();
    let unit = format!("{SIZE},{SIZE},{SIZE},{rounds}");
    cli.run(
        ADMIN_KEY,
        &["drill", "publish", "fgemm", &unit, "--units", &count, "--redundancy", "3"],
        &[],
    )?;
    let started = Instant::now();
    while started.elapsed() < WAIT_TIMEOUT {
        let now = speeds(address).await?;
        let more = |(machine, (_, samples)): (&String, &(f64, u32))| {
            *samples >= before.get(machine).map_or(0, |(_, samples)| *samples) + units
        };
        if now.len() == SHARES.len() && now.iter().all(more) {
            return Ok(now);
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(format!("not every machine computed {units} units within {} s", WAIT_TIMEOUT.as_secs()))
}

/// Returns the largest relative error between a machine's measured and true speed share.
fn error(workers: &[WorkerProcess], speeds: &Speeds, share: impl Fn(usize) -> f64) -> f64 {
    let speed =
        |worker: &WorkerProcess| speeds.get(&worker.machine).map_or(0.0, |(speed, _)| *speed);
    let whole = speed(&workers[0]);
    let errors = workers
        .iter()
        .enumerate()
        .map(|(at, worker)| (speed(worker) / whole / share(at) - 1.0).abs());
    errors.fold(0.0, f64::max)
}

async fn run(args: &Args) -> Result<(serde_json::Value, bool)> {
    let program = cluster::program(args.binary.clone())?;
    let mut cluster = LocalCluster::start(&program, 3, None)?;
    cluster.bootstrap().await?;
    let cli = CliDriver::at(&cluster, &program);
    let mut workers = Vec::new();
    for (at, (share, _)) in SHARES.iter().enumerate() {
        // Each machine needs a separate owner, because the members of a quorum must not share one.
        let owner = format!("owner-{at}.key");
        cli.run(&owner, &["account", "new"], &[])?;
        workers.push(cli.worker(
            at,
            &owner,
            &["--cpu-limit", &(share * args.whole).to_string()],
        )?);
    }
    let address = cluster.coordinators[0].ready.grpc.clone();
    let whole = drill(&cli, &address, UNITS, FIRST_ROUNDS)
        .await?
        .get(&workers[0].machine)
        .map_or(0.0, |(speed, _)| *speed);
    let unit_rounds =
        (UNIT_S * whole / args.whole / (2.0 * f64::from(SIZE).powi(3))).ceil().max(1.0) as u32;
    let (mut first, mut changed) = (Vec::new(), Vec::new());
    for round in 1..=args.rounds {
        for (errors, after) in [(&mut first, false), (&mut changed, true)] {
            let share = |at: usize| if after { SHARES[at].1 } else { SHARES[at].0 };
            for (at, worker) in workers.iter().enumerate() {
                fs::write(worker.data.join("limit"), format!("{}\n", share(at) * args.whole))
                    .map_err(with_context("change a limit"))?;
            }
            let measured = drill(&cli, &address, UNITS, unit_rounds).await?;
            errors.push(error(&workers, &measured, share));
            let speed = |worker: &WorkerProcess| {
                measured.get(&worker.machine).map_or(0.0, |(speed, _)| *speed / 1e9)
            };
            let speeds: Vec<String> =
                workers.iter().map(|worker| format!("{:.1}", speed(worker))).collect();
            note(&format!("round {round}: {} Gop/s", speeds.join(", ")));
        }
        let last = |errors: &[f64]| errors.last().copied().unwrap_or_default();
        note(&format!(
            "round {round}: off by {:.3}, after the change {:.3}",
            last(&first),
            last(&changed)
        ));
    }
    let (first, changed) = (median(&first), median(&changed));
    let value =
        json!({ "error": rounded(first), "error_after_change": rounded(changed), "units": UNITS });
    Ok((value, first <= ERROR_MAX && changed <= ERROR_MAX))
}
