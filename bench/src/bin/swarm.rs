//! Measures the cost of idle machines, using real coordinators and many sessions that each run the
//! real worker agent. There are three coordinators, or four with `--tolerate 1`, where every machine
//! also sends heartbeats to all of them.
//!
//! `cargo run --release -p matrixai-bench --bin swarm -- --workers 20000` enrols the machines,
//! waits until the ledger counts all of them as online and their bandwidths have been recorded, and
//! then measures. Sessions share connections, because the process cannot open a file descriptor for
//! each. The last line of output is a JSON object, and the exit status is 0 only if all machines
//! stayed online.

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
/// The metric in which a leader counts the envelopes that it has proposed.
const ENVELOPES: &str = "matrixai_envelopes_per_entry_sum";
/// The time within which all machines must be online and the load of joining must have subsided.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1_800);
/// That load has subsided when an interval has at most this many envelopes. Each bandwidth
/// measurement is one envelope, and an idle cluster's beacon and attestations stay below the limit.
const SETTLE_INTERVAL: Duration = Duration::from_secs(5);
const SETTLED_ENVELOPES_MAX: f64 = 50.0;

/// The load generator shares the cores with the servers, and the system allocator would take a sixth of its time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
struct Args {
    /// Number of connected machines.
    #[arg(long, default_value_t = 10_000)]
    workers: usize,
    /// Duration of the measurement, in seconds.
    #[arg(long, default_value_t = 30.0)]
    seconds: f64,
    /// Number of dishonest coordinators that the cluster tolerates.
    #[arg(long, default_value_t = 0)]
    tolerate: u32,
    /// Test this binary instead of building the workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    report::finish(report::on_runtime(run(&args)))
}

/// Waits until the coordinators have stopped measuring the bandwidths of the new machines.
async fn settle(testbed: &Testbed, deadline: Instant) -> Result<()> {
    let mut before = testbed.cluster.metric_sum(ENVELOPES)?;
    loop {
        tokio::time::sleep(SETTLE_INTERVAL).await;
        let total = testbed.cluster.metric_sum(ENVELOPES)?;
        let envelopes = total - std::mem::replace(&mut before, total);
        if envelopes <= SETTLED_ENVELOPES_MAX {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(format!(
                "the cluster is not idle: it logged {envelopes} envelopes in {SETTLE_INTERVAL:?}"
            ));
        }
    }
}

async fn run(args: &Args) -> Result<(Value, bool)> {
    let program = cluster::program(args.binary.clone())?;
    let accounts = args.workers.div_ceil(MACHINES_PER_ACCOUNT);
    let testbed = Testbed::open(&program, args.tolerate, None, accounts, 8).await?;
    let (started, first_term) = (Instant::now(), testbed.term().await?);
    let fleet = testbed.join(MACHINES_PER_ACCOUNT.min(args.workers)).await?;
    let workers = fleet.machines.iter().map(Vec::len).sum::<usize>();
    let coordinators = testbed.cluster.coordinators.len();
    let all_online = async || {
        testbed.cluster.metric_sum(ONLINE).map(|online| online >= (workers * coordinators) as f64)
    };
    while !all_online().await? {
        if started.elapsed() > JOIN_TIMEOUT {
            return Err(format!(
                "{workers} machines joined, not all are online; {} sessions broke",
                fleet.broken()
            ));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let online_after_s = started.elapsed().as_secs_f64();
    note(&format!("{workers} machines online after {online_after_s:.1} s"));
    settle(&testbed, started + JOIN_TIMEOUT).await?;
    note(&format!("the cluster is idle after {:.1} s", started.elapsed().as_secs_f64()));
    let (broken, term) = (fleet.broken(), testbed.term().await?);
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
        "workers": workers, "coordinators": coordinators,
        "cpu_cores": rounded(cores), "rss_bytes": rss, "client_cores": rounded(own_cores),
        "online_after_s": rounded(online_after_s), "broken_joining": broken, "broken": fleet.broken() - broken,
        "leader_changes_joining": term - first_term, "leader_changes": testbed.term().await? - term,
    });
    Ok((value, all_stayed_online))
}
