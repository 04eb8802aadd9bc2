//! Measures the cost of idle machines, using three real coordinators and many sessions that each
//! run the real worker agent.
//!
//! `cargo run --release -p matrixai-bench --bin swarm -- --workers 100000` enrols the machines,
//! waits until the ledger counts all of them as online, and then measures. Sessions share
//! connections, because the process cannot open a file descriptor for each. The last line of output
//! is a JSON object, and the exit status is 0 only if all machines stayed online.

use clap::Parser;
use matrixai_bench::{
    Result, cluster,
    measure::{cpu_s, rounded, rss_bytes},
    report::{self, note},
    testbed::Testbed,
};
use serde_json::{Value, json};
use std::{
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

/// The number of machines per account.
const MACHINES_PER_ACCOUNT: usize = 1_000;
/// The metric in which every coordinator counts the machines that are online and idle.
const ONLINE: &str = "matrixai_machines{status=\"idle\"}";
/// The time within which all machines must be online, followed by the time allowed for the load of
/// joining to subside.
const JOIN_TIMEOUT: Duration = Duration::from_secs(600);
const SETTLE_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, Parser)]
struct Args {
    /// Number of connected machines.
    #[arg(long, default_value_t = 10_000)]
    workers: usize,
    /// Duration of the measurement, in seconds.
    #[arg(long, default_value_t = 30.0)]
    seconds: f64,
    /// Test this binary instead of building the workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    report::finish(report::on_runtime(run(&args)))
}

async fn run(args: &Args) -> Result<(Value, bool)> {
    let program = cluster::program(args.binary.clone())?;
    let testbed =
        Testbed::open(&program, 0, None, args.workers.div_ceil(MACHINES_PER_ACCOUNT), 8).await?;
    let started = Instant::now();
    let fleet = testbed.join(MACHINES_PER_ACCOUNT.min(args.workers)).await?;
    let workers = fleet.machines.iter().map(Vec::len).sum::<usize>();
    let all_online =
        async || testbed.cluster.metric_sum(ONLINE).map(|online| online >= (workers * 3) as f64);
    while !all_online().await? {
        if started.elapsed() > JOIN_TIMEOUT {
            return Err(format!(
                "{workers} machines joined, not all are online; {} sessions broke",
                fleet.broken()
            ));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    note(&format!("{workers} machines online after {:.1} s", started.elapsed().as_secs_f64()));
    tokio::time::sleep(SETTLE_TIME).await;
    let broken = fleet.broken();
    let own = || cpu_s(std::process::id());
    let (before, own_before, since) = (testbed.cluster.cpu_s()?, own()?, Instant::now());
    tokio::time::sleep(Duration::from_secs_f64(args.seconds)).await;
    let took = since.elapsed().as_secs_f64();
    let (cores, own_cores) =
        ((testbed.cluster.cpu_s()? - before) / took, (own()? - own_before) / took);
    let rss: u64 =
        testbed.cluster.coordinators.iter().map(|one| rss_bytes(one.pid())).sum::<Result<u64>>()?;
    let all_stayed_online = all_online().await? && fleet.broken() == broken;
    let value = json!({
        "workers": workers, "cpu_cores": rounded(cores), "rss_bytes": rss, "client_cores": rounded(own_cores),
        "online_after_s": rounded(since.duration_since(started).as_secs_f64()), "broken_joining": broken, "broken": fleet.broken() - broken,
    });
    Ok((value, all_stayed_online))
}
