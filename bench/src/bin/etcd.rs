//! Compares etcd with MatrixAI on one machine. Both run three members on the same disk, with the
//! same load generator, connections and concurrency, and each round restarts both.
//! `bench/peers/etcd.sh` installs etcd and runs this benchmark.

use clap::Parser;
use matrixai_bench::{
    Result, cluster,
    drive::{self, LoadMode, LoadRun, RunStats},
    etcd::{self, Etcd, TXN_PUTS},
    measure::{cpu_s, median, rounded},
    people::{ENVELOPE_BYTES, EncodedRequest},
    report::{self, note},
    route::Route,
    testbed::{RunResult, RunShape, Testbed},
    wire::ResponseParser,
    with_context,
};
use serde_json::{Value, json};
use std::{path::PathBuf, process::ExitCode, sync::Arc, time::Duration};

/// The numbers of commands per signature for which CPU time is broken down.
const SPLIT: [u32; 3] = [1, 100, 8_192];
/// The number of batched envelopes in flight, which is enough to fill every log entry without
/// building a long queue.
const STREAMED_IN_FLIGHT: usize = 64;
const LARGE_IN_FLIGHT: usize = 16;
/// The number of put requests prepared per second of a run, which is well above etcd's throughput.
const PUTS_PER_S: f64 = 60_000.0;
const TXNS_PER_S: f64 = 4_000.0;

/// The load generator shares the cores with the servers, and the system allocator would take a sixth of its time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
struct Args {
    /// Number of dishonest coordinators that the cluster tolerates. F > 0 starts 3F + 1 of them.
    #[arg(long, default_value_t = 0)]
    tolerate: u32,
    /// Number of measurement rounds. Each result is the median over the rounds.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Number of unary calls in flight.
    #[arg(long, default_value_t = 1_000)]
    clients: usize,
    /// Number of connections to the leader.
    #[arg(long, default_value_t = 8)]
    connections: usize,
    /// Duration of each measured run, in seconds.
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Duration of the warm-up before each run, in seconds.
    #[arg(long, default_value_t = 3.0)]
    warm: f64,
    /// Commands per signed envelope in the run that uses gRPC streams.
    #[arg(long, default_value_t = 256)]
    batch: u32,
    /// Number of accounts, and of keys in etcd.
    #[arg(long, default_value_t = 20_000)]
    accounts: usize,
    /// Number of etcd transactions in flight, each with 128 puts.
    #[arg(long, default_value_t = 64)]
    transactions: usize,
    /// Skip the runs that break down CPU time by commands per signature.
    #[arg(long)]
    no_split: bool,
    /// Test this binary instead of building the workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
}

#[derive(Debug, Default)]
struct Rounds {
    puts: Vec<f64>,
    puts_us: Vec<f64>,
    txn_puts: Vec<f64>,
    unary: Vec<f64>,
    unary_us: Vec<f64>,
    streamed: Vec<f64>,
    streamed_us: Vec<f64>,
}

fn main() -> ExitCode {
    report::finish(report::on_runtime(compare(Args::parse())))
}

async fn compare(args: Args) -> Result<(Value, bool)> {
    let program = cluster::program(args.binary.clone())?;
    let (mut rounds, mut good) = (Rounds::default(), true);
    for round in 1..=args.rounds {
        etcd_round(&args, &mut rounds).await?;
        good &= our_round(&args, &program, &mut rounds).await?;
        note(&format!("after round {round}: {rounds:?}"));
    }
    let (split, whole) =
        if args.no_split { (Vec::new(), true) } else { split(&args, &program).await? };
    good &= whole;
    let (puts, txn_puts) = (median(&rounds.puts), median(&rounds.txn_puts));
    let (unary, streamed) = (median(&rounds.unary), median(&rounds.streamed));
    let result = json!({
        "etcd_per_s": rounded(puts),
        "unary_per_s": rounded(unary),
        "unary_ratio": rounded(unary / puts),
        "batched_per_s": rounded(streamed),
        "batched_ratio": rounded(streamed / puts),
        "etcd_txn_puts_per_s": rounded(txn_puts),
        "txn_ratio": rounded(streamed / txn_puts),
        "etcd_cpu_us_per_put": rounded(median(&rounds.puts_us)),
        "unary_cpu_us_per_op": rounded(median(&rounds.unary_us)),
        "batched_cpu_us_per_op": rounded(median(&rounds.streamed_us)),
        "batch": args.batch,
        "clients": args.clients,
        "connections": args.connections,
        "rounds": args.rounds,
        "split_us_per_op": split,
    });
    Ok((result, good))
}

async fn etcd_round(args: &Args, rounds: &mut Rounds) -> Result<()> {
    let home = tempfile::tempdir().map_err(with_context("create a temporary directory"))?;
    let etcd = Etcd::start(home.path()).await?;
    let count = |per_s: f64, seconds: f64| (per_s * seconds) as usize;
    let puts =
        |run, seconds| etcd::puts(run, count(PUTS_PER_S, seconds), args.accounts, ENVELOPE_BYTES);
    peer_run(args, &etcd, etcd::PUT, puts(1, args.warm), args.clients, args.warm).await?;
    let cpu = || etcd.pids().into_iter().map(cpu_s).sum::<Result<f64>>();
    let before = cpu()?;
    let tally =
        peer_run(args, &etcd, etcd::PUT, puts(2, args.seconds), args.clients, args.seconds).await?;
    rounds.puts_us.push((cpu()? - before) * 1e6 / tally.commands.max(1) as f64);
    rounds.puts.push(tally.per_s());

    let txns = |run, seconds| {
        etcd::transactions(run, count(TXNS_PER_S, seconds), args.accounts, ENVELOPE_BYTES)
    };
    peer_run(args, &etcd, etcd::TXN, txns(3, args.warm), args.transactions, args.warm).await?;
    let tally =
        peer_run(args, &etcd, etcd::TXN, txns(4, args.seconds), args.transactions, args.seconds)
            .await?;
    note(&format!("etcd: {} transactions of {TXN_PUTS} puts", tally.calls));
    rounds.txn_puts.push(tally.per_s());
    Ok(())
}

async fn peer_run(
    args: &Args,
    etcd: &Etcd,
    path: &'static str,
    work: Vec<EncodedRequest>,
    clients: usize,
    seconds: f64,
) -> Result<RunStats> {
    let signed = work.len() as u64;
    let run = LoadRun {
        route: Arc::new(Route::new(
            etcd.addresses.clone(),
            args.connections,
            etcd.leader().await?,
        )?),
        path,
        work,
        read: etcd::revision as ResponseParser,
        clients,
        length: Duration::from_secs_f64(seconds),
    };
    let tally = drive::unary(run, LoadMode::Closed).await;
    if tally.errors() > 0 {
        return Err(format!("etcd refused: {:?}", tally.errors));
    }
    if tally.calls == signed {
        return Err("etcd used up all prepared requests before the run ended".to_owned());
    }
    Ok(tally)
}

async fn our_round(args: &Args, program: &std::path::Path, rounds: &mut Rounds) -> Result<bool> {
    let mut testbed =
        Testbed::open(program, args.tolerate, None, args.accounts, args.connections).await?;
    let unary = testbed.measure(&shape(args, None)).await?;
    rounds.unary.push(unary.stats.per_s());
    rounds.unary_us.push(unary.members_us);
    let streamed = testbed.measure(&shape(args, Some(args.batch))).await?;
    rounds.streamed.push(streamed.stats.per_s());
    rounds.streamed_us.push(streamed.members_us);
    Ok(all_good(&[unary, streamed]))
}

/// Breaks down the CPU time for several numbers of commands per signature.
async fn split(args: &Args, program: &std::path::Path) -> Result<(Vec<Value>, bool)> {
    let (mut rows, mut good) = (Vec::new(), true);
    for batch in SPLIT {
        let mut testbed =
            Testbed::open(program, args.tolerate, None, args.accounts, args.connections).await?;
        let in_flight = match batch {
            1 => args.clients,
            // Each envelope has two megabytes, so more of them in flight would overflow the
            // leader's queue.
            8_192.. => LARGE_IN_FLIGHT,
            _ => STREAMED_IN_FLIGHT,
        };
        let measured =
            testbed.measure(&RunShape { clients: in_flight, ..shape(args, Some(batch)) }).await?;
        rows.push(json!({
            "commands_per_signature": batch,
            "per_s": rounded(measured.stats.per_s()),
            "client": rounded(measured.client_us),
            "verify": rounded(measured.verify_us),
            "rest": rounded(measured.members_us - measured.verify_us),
        }));
        good &= measured.passed();
    }
    Ok((rows, good))
}

fn shape(args: &Args, batch: Option<u32>) -> RunShape {
    let clients = if batch.is_some() { STREAMED_IN_FLIGHT } else { args.clients };
    RunShape {
        clients,
        seconds: args.seconds,
        warm: args.warm,
        batch,
        pace: LoadMode::Closed,
        pause: 0.0,
    }
}

fn all_good(runs: &[RunResult]) -> bool {
    runs.iter().all(RunResult::passed)
}
