//! Measures how a real coordinator's memory, restart, queries and disk change as its history grows.
//!
//! `cargo run --release -p matrixai-bench --bin history -- --jobs 20000,300000,10000000` runs empty
//! jobs with the default settings, and measures whenever it reaches one of these totals. The queries
//! are whole runs of the command line, and each must return the right answer. They look for the
//! network's very first jobs. The last line of output is a JSON object with one entry per total.

use clap::Parser;
use matrixai_bench::{
    Result,
    cli_driver::CliDriver,
    cluster::{self, LocalCluster},
    customer::{Customer, single_task},
    measure::{disk_bytes, median, rounded, rss_bytes},
    report::{self, note},
};
use matrixai_proto::v1::{CancelJob, SubmitArray, command::Kind};
use serde_json::{Value, json};
use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

const OWNER: &str = "owner.key";
/// The number of jobs that are open at a time.
const ROUND_JOBS: usize = 10_000;
/// An upper bound on the jobs that the two workers hold at a time.
const HELD_JOBS_MAX: usize = 1_000;
/// The number of times that each query and the restart are timed. The result is the median.
const QUERY_RUNS: usize = 21;
const RESTART_RUNS: usize = 5;
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Parser)]
struct Args {
    /// Totals of jobs at which to measure, in ascending order.
    #[arg(long, value_delimiter = ',', default_value = "20000,300000,10000000")]
    jobs: Vec<usize>,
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
    let mut cluster = LocalCluster::start(&program, 1, None)?;
    cluster.bootstrap().await?;
    let cli = CliDriver::at(&cluster, &program);
    cli.run(OWNER, &["account", "new"], &[])?;
    let start_worker = |number| cli.worker(number, OWNER, &["--cores", "1", "--programs", "owner"]);
    let _workers = [start_worker(1)?, start_worker(2)?];
    let customer = Customer::at(&cluster, OWNER).await?;
    let first = customer.submit(1, single_task("first", &[])).await?;
    customer.wait_for_all(&first).await?;
    let held = |name| SubmitArray { held: true, ..single_task(name, &[]) };
    customer.submit(1, held("sleeper")).await?;
    let job = customer.submit(1, held("dropped")).await?.concat();
    customer.execute(vec![Kind::CancelJob(CancelJob { job })]).await?;
    let prefix = hex::encode(&first[0][..5]);

    let (mut done, mut results, mut peak_bytes) = (0, Vec::new(), 0);
    for total in &args.jobs {
        let (before, started) = (done, Instant::now());
        while done < *total {
            let count = ROUND_JOBS.min(total - done);
            let ids = customer.submit(count, single_task("one", &[])).await?;
            customer.wait_for_all(&ids[ids.len() - 1..]).await?;
            done += count;
            if done == *total {
                // The other worker may still hold earlier jobs, which `ps` would list.
                customer.wait_for_all(&ids[ids.len().saturating_sub(HELD_JOBS_MAX)..]).await?;
            }
            peak_bytes = peak_bytes.max(rss_bytes(cluster.coordinators[0].pid())?);
        }
        let jobs_per_s = (done - before) as f64 / started.elapsed().as_secs_f64();
        let queries = [
            (&["ps"][..], "sleeper"),
            (&["job", "show", &prefix], "first"),
            (&["job", "show", "first"], "first"),
            (&["job", "list", "--state", "cancelled"], "dropped"),
        ];
        let [ps, by_prefix, by_name, filtered] = queries.map(|query| query_ms(&cli, query));
        let data = cluster.coordinators[0].directory.join("data");
        let restart_s = restart_s(&mut cluster, &cli).await?;
        peak_bytes = peak_bytes.max(rss_bytes(cluster.coordinators[0].pid())?);
        let per_job = |folder: &Path| disk_bytes(&data.join(folder)) / done as u64;
        let result = json!({
            "jobs": done, "jobs_per_s": jobs_per_s.round(), "memory_mib": peak_bytes >> 20,
            "restart_s": rounded(restart_s), "ps_ms": ps?, "prefix_ms": by_prefix?,
            "name_ms": by_name?, "filtered_ms": filtered?,
            "disk_bytes_per_job": per_job(Path::new("")),
            "record_bytes_per_job": per_job(Path::new("records")),
            "index_bytes_per_job": per_job(Path::new("records/index")),
        });
        note(&result.to_string());
        results.push(result);
    }
    Ok((json!({ "totals": results }), true))
}

/// Returns the median time of a command in ms, which must print exactly one job with this name.
fn query_ms(cli: &CliDriver<'_>, (command, name): (&[&str], &str)) -> Result<f64> {
    let timed = |_| {
        let started = Instant::now();
        let answer = cli.run(OWNER, command, &[])?;
        let elapsed_ms = started.elapsed().as_secs_f64() * 1e3;
        let jobs = answer.as_array().map_or(std::slice::from_ref(&answer), Vec::as_slice);
        match jobs {
            [job] if job["name"] == name => Ok(elapsed_ms),
            _ => Err(format!("`{}` printed {answer}", command.join(" "))),
        }
    };
    Ok(rounded(median(&(0..QUERY_RUNS).map(timed).collect::<Result<Vec<_>>>()?)))
}

/// Returns the median time in seconds from a start after SIGKILL until the coordinator leads and has
/// found its first job.
async fn restart_s(cluster: &mut LocalCluster, cli: &CliDriver<'_>) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..RESTART_RUNS {
        cluster.coordinators[0].kill()?;
        let started = Instant::now();
        cluster.coordinators[0].restart()?;
        cluster.leader().await?;
        while let Err(error) = cli.run(OWNER, &["job", "show", "first"], &[]) {
            if started.elapsed() > RESTART_TIMEOUT {
                return Err(error);
            }
        }
        times.push(started.elapsed().as_secs_f64());
    }
    Ok(median(&times))
}
