//! Jobs of one task each, from their submission to their last report: three real coordinators, real workers.
//!
//! `cargo run --release -p matrixai-bench --bin jobs -- --jobs 20000` submits as many, 256 an envelope, and waits until all are done:
//! `jobs_per_s`. Then it submits one at a time, at a steady rate, each with a process (`true`), and takes from the tasks' records when it
//! began: `start_p50_ms`, `start_p99_ms`. The last line is one JSON object; status 0 only when every job was completed.
//!
//! What limits it: each job needs a round trip through the log, on a disk that all coordinators share. Over half of its CPU time is
//! in the kernel (thread switches, sockets, fresh pages), and none of our functions exceeds 2 % (`perf record -a`).

use clap::Parser;
use futures::future::try_join_all;
use matrixai_bench::{
    Result,
    cluster::{self, Cluster},
    customer::{BATCH, Customer, unix},
    desk::Desk,
    measure::{Latencies, cpu_s, median, rounded},
    report::{self, note},
};
use matrixai_proto::v1::{Program, SubmitArray};
use serde_json::{Value, json};
use std::{
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

const OWNER: &str = "owner.key";

#[derive(Debug, Parser)]
struct Args {
    /// Jobs of a round.
    #[arg(long, default_value_t = 20_000)]
    jobs: usize,
    /// Rounds, one after the other; the figure is their median.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Workers, each a process of its own with one slot.
    #[arg(long, default_value_t = 2)]
    workers: usize,
    /// Jobs a second of those whose start is timed, and how many.
    #[arg(long, default_value_t = 100.0)]
    rate: f64,
    #[arg(long, default_value_t = 1_000)]
    timed: usize,
    /// The program under test, instead of building this workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    report::finish(report::on_runtime(run(&args)))
}

async fn run(args: &Args) -> Result<(Value, bool)> {
    let program = cluster::program(args.binary.clone())?;
    let mut cluster = Cluster::start(&program, 3, None)?;
    cluster.found().await?;
    let desk = Desk::at(&cluster, &program);
    desk.verb(OWNER, &["account", "new"], &[])?;
    let takes = ["--cores", "1", "--programs", "owner"];
    let workers = (1..=args.workers).map(|number| desk.worker(number, OWNER, &takes)).collect::<Result<Vec<_>>>()?;
    let customer = Customer::at(&cluster, OWNER).await?;
    customer.all_done(&customer.submit(BATCH, one(&[])).await?).await?;
    let spent = || -> Result<f64> {
        let workers = workers.iter().map(|worker| cpu_s(worker.pid())).sum::<Result<f64>>()?;
        Ok(workers + cluster.cpu_s()?)
    };
    let (mut rates, mut costs) = (Vec::new(), Vec::new());
    for round in 1..=args.rounds {
        let (before, begun) = (spent()?, Instant::now());
        let ids = customer.submit(args.jobs, one(&[])).await?;
        let submitted = begun.elapsed().as_secs_f64();
        customer.all_done(&ids[ids.len() - 1..]).await?;
        costs.push((spent()? - before) * 1e6 / args.jobs as f64);
        rates.push(args.jobs as f64 / customer.all_done(&ids).await?);
        note(&format!("round {round}: submitted in {submitted:.2} s, {:.0} jobs a second", rates[round - 1]));
    }
    let mut starts = starts(&customer, &desk, args).await?;
    let value = json!({
        "jobs_per_s": median(&rates).round(), "cpu_us_per_job": rounded(median(&costs)),
        "start_p50_ms": rounded(starts.percentile_ms(0.5)), "start_p99_ms": rounded(starts.percentile_ms(0.99)),
    });
    Ok((value, true))
}

/// A job of one task.
fn one(program: &[&str]) -> SubmitArray {
    let argv = program.iter().map(|part| (*part).to_owned()).collect();
    let program = Some(Program { argv, ..Program::default() });
    SubmitArray { name: "one".to_owned(), tasks: 1, program, ..SubmitArray::default() }
}

/// How long after their submission began jobs start that come at a steady rate.
async fn starts(customer: &Customer, desk: &Desk<'_>, args: &Args) -> Result<Latencies> {
    let begun = Instant::now();
    let timed = (0..args.timed).map(|number| async move {
        tokio::time::sleep_until((begun + Duration::from_secs_f64(number as f64 / args.rate)).into()).await;
        let since = unix();
        Ok::<_, String>((since, customer.submit(1, one(&["true"])).await?.concat()))
    });
    let timed = try_join_all(timed).await?;
    customer.all_done(&timed.iter().map(|(_, job)| job.clone()).collect::<Vec<_>>()).await?;
    let mut latencies = Latencies::default();
    for (since, job) in timed {
        let tasks = desk.verb(OWNER, &["job", "tasks", &hex::encode(job)], &[])?;
        let started = tasks[0]["started_us"].as_u64().ok_or("a task has no record")?;
        latencies.push(Duration::from_micros(started).saturating_sub(since));
    }
    Ok(latencies)
}
