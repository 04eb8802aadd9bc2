//! Measures single-task jobs from submission to their final report, using three real coordinators
//! and real workers.
//!
//! `cargo run --release -p matrixai-bench --bin jobs -- --jobs 20000` submits that many jobs, 256
//! per envelope, and waits for all of them to get `jobs_per_s`. It then submits jobs that run
//! `true` one at a time at a steady rate, and reads their start times from the task records to get
//! `start_p50_ms` and `start_p99_ms`. The last line of output is a JSON object, and the exit status
//! is 0 only if every job completed.

use clap::Parser;
use futures::future::try_join_all;
use matrixai_bench::{
    Result,
    cli_driver::CliDriver,
    cluster::{self, ADMIN_KEY, LocalCluster},
    customer::{BATCH, Customer, single_task, unix_time},
    measure::{Latencies, cpu_s, median, rounded},
    report::{self, note},
};
use serde_json::{Value, json};
use std::{
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

const OWNER: &str = "owner.key";

#[derive(Debug, Parser)]
struct Args {
    /// Number of dishonest coordinators that the cluster tolerates. F > 0 starts 3F + 1 of them.
    #[arg(long, default_value_t = 0)]
    tolerate: u32,
    /// Number of jobs per measurement round.
    #[arg(long, default_value_t = 20_000)]
    jobs: usize,
    /// Number of consecutive measurement rounds. The result is their median.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Number of worker processes, each with one slot.
    #[arg(long, default_value_t = 2)]
    workers: usize,
    /// Submission rate, in jobs per second, while start latency is measured on `--timed` jobs.
    #[arg(long, default_value_t = 100.0)]
    rate: f64,
    #[arg(long, default_value_t = 1_000)]
    timed: usize,
    /// Keep closed jobs in the state, to measure what their retirement costs.
    #[arg(long)]
    no_retirement: bool,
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
    let mut cluster = LocalCluster::start(&program, cluster::size(args.tolerate), None)?;
    cluster.bootstrap().await?;
    let cli = CliDriver::at(&cluster, &program);
    cli.run(OWNER, &["account", "new"], &[])?;
    if args.no_retirement {
        cli.run(ADMIN_KEY, &["admin", "retirement", "--count", "1000000", "--bytes", "1GiB"], &[])?;
    }
    let worker_flags = ["--cores", "1", "--programs", "owner"];
    let workers = (1..=args.workers)
        .map(|number| cli.worker(number, OWNER, &worker_flags))
        .collect::<Result<Vec<_>>>()?;
    let customer = Customer::at(&cluster, OWNER).await?;
    customer.wait_for_all(&customer.submit(BATCH, single_task("one", &[])).await?).await?;
    let spent = || -> Result<f64> {
        let workers = workers.iter().map(|worker| cpu_s(worker.pid())).sum::<Result<f64>>()?;
        Ok(workers + cluster.cpu_s()?)
    };
    let (mut rates, mut costs) = (Vec::new(), Vec::new());
    for round in 1..=args.rounds {
        let (before, started) = (spent()?, Instant::now());
        let ids = customer.submit(args.jobs, single_task("one", &[])).await?;
        let submitted = started.elapsed().as_secs_f64();
        customer.wait_for_all(&ids[ids.len() - 1..]).await?;
        costs.push((spent()? - before) * 1e6 / args.jobs as f64);
        rates.push(args.jobs as f64 / customer.wait_for_all(&ids).await?);
        note(&format!(
            "round {round}: submitted in {submitted:.2} s, {:.0} jobs a second",
            rates[round - 1]
        ));
    }
    let mut starts = starts(&customer, &cli, args).await?;
    let value = json!({
        "jobs_per_s": median(&rates).round(), "cpu_us_per_job": rounded(median(&costs)),
        "start_p50_ms": rounded(starts.percentile_ms(0.5)), "start_p99_ms": rounded(starts.percentile_ms(0.99)),
    });
    Ok((value, true))
}

/// Submits jobs at a steady rate and returns the latencies from submission to start.
async fn starts(customer: &Customer, cli: &CliDriver<'_>, args: &Args) -> Result<Latencies> {
    let begun = Instant::now();
    let timed = (0..args.timed).map(|number| async move {
        tokio::time::sleep_until(
            (begun + Duration::from_secs_f64(number as f64 / args.rate)).into(),
        )
        .await;
        let since = unix_time();
        Ok::<_, String>((since, customer.submit(1, single_task("one", &["true"])).await?.concat()))
    });
    let timed = try_join_all(timed).await?;
    customer.wait_for_all(&timed.iter().map(|(_, job)| job.clone()).collect::<Vec<_>>()).await?;
    let mut latencies = Latencies::default();
    for (since, job) in timed {
        let tasks = cli.run(OWNER, &["job", "tasks", &hex::encode(job)], &[])?;
        let started = tasks[0]["started_us"].as_u64().ok_or("a task has no record")?;
        latencies.push(Duration::from_micros(started).saturating_sub(since));
    }
    Ok(latencies)
}
