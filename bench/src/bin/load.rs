//! Generates load on three real coordinators, as signed transfers between many accounts or as
//! market orders. Calls are unary or streamed, in a closed or an open loop.
//!
//! `cargo run --release -p matrixai-bench --bin load -- --clients 1000 --seconds 30` prints a JSON
//! object on its last line. The exit status is 0 only if every command had the expected outcome,
//! all replicas applied it, and their state roots are equal.
//! `-- --orders --rate 20000 --seconds 30` does the same with orders (`bench/src/exchange.rs`), 256
//! per envelope.
//!
//! Envelopes are signed in advance and expire after ten minutes, so longer runs need `--rounds`.
//! With `--rate`, latency is measured from a call's scheduled time. Lowering the priority of the
//! threads that compute roots and snapshots made the orders' p99 latency worse.

use clap::Parser;
use matrixai_bench::{
    Result, cluster,
    drive::LoadMode,
    measure::rounded,
    report,
    testbed::{RunResult, RunShape, Testbed},
};
use serde_json::{Value, json};
use std::{path::PathBuf, process::ExitCode};

const ACCOUNTS: usize = 20_000;
const MAKERS: usize = 16;
const ORDERS_PER_ENVELOPE: u32 = 256;

/// The load generator shares the cores with the servers, and the system allocator would take a sixth of its time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
struct Args {
    /// Number of dishonest coordinators that the cluster tolerates. F > 0 starts 3F + 1 of them.
    #[arg(long, default_value_t = 0)]
    tolerate: u32,
    /// Number of unary calls in flight, or of signed envelopes in flight when streaming.
    #[arg(long, default_value_t = 1_000)]
    clients: usize,
    /// Duration of the measured run, in seconds.
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Number of consecutive measured runs. Each run signs new envelopes, because envelopes expire
    /// after ten minutes.
    #[arg(long, default_value_t = 1)]
    rounds: u32,
    /// Duration of the warm-up in seconds. The warm-up also determines how many envelopes to sign.
    #[arg(long, default_value_t = 3.0)]
    warm: f64,
    /// Stream envelopes with this many commands each. By default, each command is a unary call.
    #[arg(long)]
    batch: Option<u32>,
    /// Send market orders instead of transfers, 256 per envelope unless `--batch` is given.
    #[arg(long)]
    orders: bool,
    /// Number of machines on the market. Each match rents a machine for one second.
    #[arg(long, default_value_t = 64, requires = "orders")]
    machines: usize,
    /// Run an open loop at this many commands per second, measuring latency from each call's
    /// scheduled time.
    #[arg(long)]
    rate: Option<f64>,
    /// Number of accounts. The default is 20,000 for transfers, and 16 for orders, where the
    /// accounts share the machines. Opening a million accounts takes minutes, so use `--bin apply`
    /// to measure how the number of accounts affects a command's cost.
    #[arg(long)]
    accounts: Option<usize>,
    /// Number of connections to the leader.
    #[arg(long, default_value_t = 8)]
    connections: usize,
    /// Directory in which to keep the coordinators' data after the run.
    #[arg(long)]
    home: Option<PathBuf>,
    /// Test this binary instead of building the workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Print each coordinator's process ID and wait this many seconds before the measured run, so
    /// that a profiler can attach.
    #[arg(long, default_value_t = 0.0)]
    pause: f64,
}

impl Args {
    fn batch(&self) -> Option<u32> {
        self.batch.or(self.orders.then_some(ORDERS_PER_ENVELOPE))
    }

    fn accounts(&self) -> usize {
        self.accounts.unwrap_or(if self.orders { MAKERS } else { ACCOUNTS })
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    report::finish(report::on_runtime(load(&args)))
}

async fn load(args: &Args) -> Result<(Value, bool)> {
    let program = cluster::program(args.binary.clone())?;
    let mut testbed = Testbed::open(
        &program,
        args.tolerate,
        args.home.clone(),
        args.accounts(),
        args.connections,
    )
    .await?;
    if args.orders {
        testbed.open_market(args.machines.div_ceil(args.accounts())).await?;
    }
    let shape = RunShape {
        clients: args.clients,
        seconds: args.seconds,
        warm: args.warm,
        batch: args.batch(),
        pace: args.rate.map_or(LoadMode::Closed, |per_s| {
            LoadMode::Open(per_s / f64::from(args.batch().unwrap_or(1)))
        }),
        pause: args.pause,
    };
    let term = testbed.term().await?;
    let mut measured = testbed.measure(&shape).await?;
    for _ in 1..args.rounds {
        measured = measured.followed_by(testbed.measure(&shape).await?);
    }
    let leader_changes = testbed.term().await? - term;
    let good = measured.passed();
    Ok((result(args, measured, leader_changes), good))
}

fn result(args: &Args, mut measured: RunResult, leader_changes: u64) -> Value {
    let tally = &mut measured.stats;
    json!({
        "per_s": rounded(tally.per_s()),
        "p50_ms": rounded(tally.latencies.percentile_ms(0.5)),
        "p99_ms": rounded(tally.latencies.percentile_ms(0.99)),
        "max_ms": rounded(tally.latencies.percentile_ms(1.0)),
        "cpu_us_per_op": rounded(measured.members_us),
        "client_us_per_op": rounded(measured.client_us),
        "verify_us_per_op": rounded(measured.verify_us),
        "rest_us_per_op": rounded(measured.members_us - measured.verify_us),
        "fdatasyncs": measured.syncs,
        "leader_changes": leader_changes,
        "errors": tally.errors(),
        "failures": tally.errors,
        "commands": tally.commands,
        "calls": tally.calls,
        "seconds": rounded(tally.elapsed.as_secs_f64()),
        "clients": args.clients,
        "batch": args.batch().unwrap_or(1),
        "accounts": args.accounts(),
        "rented_per_s": args.orders.then(|| rounded(measured.rented as f64 / tally.elapsed.as_secs_f64())),
        "loop": if args.rate.is_some() { "open" } else { "closed" },
        "applied": measured.applied,
        "roots_equal": measured.roots_equal,
    })
}
