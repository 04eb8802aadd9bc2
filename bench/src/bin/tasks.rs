//! Measures the task throughput of one array job from submission to its final report, using three
//! real coordinators and real workers.
//!
//! Run `cargo run --release -p matrixai-bench --bin tasks -- --kind
//! KIND`. The kind `null` measures the scheduler with empty tasks, and `null-rich` adds a record and an output line per task. `spawn`
//! runs one process per task and compares the rate with spawning processes directly. `unequal` runs
//! tasks of 1 to 10 ms on three workers of different speeds and compares the time with a local
//! greedy scheduler. The last line of output is a JSON object, and the exit status is 0 only if
//! every task completed.
//!
//! In `spawn`, workers run as root with cgroups and PID namespaces. Dropping the namespaces gains
//! nothing at 32 slots.

use clap::{Parser, ValueEnum};
use matrixai_bench::{
    Result,
    cli_driver::{CliDriver, WorkerProcess},
    cluster::{self, LocalCluster},
    customer::Customer,
    measure::{Latencies, cpu_s, median, rounded, rss_bytes},
    report::{self, note},
    with_context,
};
use matrixai_proto::v1::{Program, SubmitArray};
use matrixai_protocol::philox::mix64;
use serde_json::{Value, json};
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

const OWNER: &str = "owner.key";
/// The file with one input line per task.
const LINES: &str = "lines.txt";
/// The first argument that makes this program act as a task of the `unequal` benchmark.
const SLEEP_COMMAND: &str = "nap";
/// The relative speeds of the workers in the `unequal` benchmark.
const SPEEDS: [f64; 3] = [1.0, 0.5, 0.25];
/// The minimum duration of an `unequal` task on the fastest worker, and the maximum extra duration,
/// in microseconds.
const SLEEP_US: (u64, u64) = (1_000, 9_000);
/// The number of array jobs that are queued to measure the memory cost of a pending task.
const WAITING: usize = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// Tasks that run no program.
    Null,
    /// Tasks that run no program but each save a record and a line.
    NullRich,
    /// Tasks that each run the process `true`.
    Spawn,
    /// Processes of 1 to 10 ms on three workers of different speeds.
    Unequal,
}

#[derive(Debug, Parser)]
struct Args {
    #[arg(long, value_enum, default_value_t = Kind::Null)]
    kind: Kind,
    /// Number of tasks in the array job.
    #[arg(long, default_value_t = 1_000_000)]
    tasks: u64,
    /// Number of worker processes. `--kind unequal` always uses three.
    #[arg(long, default_value_t = 2)]
    workers: usize,
    /// Number of tasks that each worker runs concurrently.
    #[arg(long, default_value_t = 1)]
    slots: usize,
    /// Number of consecutive array jobs. Results are medians.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Test this binary instead of building the workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).take(2).collect();
    if let [SLEEP_COMMAND, us] = words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        return sleep_task(us);
    }
    let mut args = Args::parse();
    if args.kind == Kind::Unequal {
        args.workers = SPEEDS.len();
    }
    report::finish(report::on_runtime(run(&args)))
}

/// Runs one task of the `unequal` benchmark by sleeping, for longer on slower workers. The worker
/// is identified by its directory name.
fn sleep_task(us: &str) -> ExitCode {
    let directory = std::env::current_dir().unwrap_or_default();
    let speed = (1..).zip(SPEEDS).find(|(number, _)| {
        let name = CliDriver::directory(*number);
        directory.components().any(|part| part.as_os_str() == name.as_str())
    });
    match (us.parse::<f64>(), speed) {
        (Ok(us), Some((_, speed))) => {
            std::thread::sleep(Duration::from_secs_f64(us / speed / 1e6));
            ExitCode::SUCCESS
        }
        _ => ExitCode::FAILURE,
    }
}

async fn run(args: &Args) -> Result<(Value, bool)> {
    let program = cluster::program(args.binary.clone())?;
    let mut cluster = LocalCluster::start(&program, 3, None)?;
    cluster.bootstrap().await?;
    let cli = CliDriver::at(&cluster, &program);
    cli.run(OWNER, &["account", "new"], &[])?;
    let slots = args.slots.to_string();
    let worker_flags = ["--cores", &slots, "--programs", "owner"];
    let workers = (1..=args.workers)
        .map(|number| cli.worker(number, OWNER, &worker_flags))
        .collect::<Result<Vec<_>>>()?;
    let lengths = lengths(args.tasks);
    if matches!(args.kind, Kind::NullRich | Kind::Unequal) {
        let lines: String = lengths.iter().map(|us| format!("{us}\n")).collect();
        fs::write(cluster.home().join(LINES), lines)
            .map_err(with_context("write the tasks' lines"))?;
    }
    // Warm up every worker before measuring.
    array(&cli, args, (args.workers * args.slots * 100) as u64)?;
    let (mut times, mut costs, mut raws) = (Vec::new(), Vec::new(), Vec::new());
    for round in 1..=args.rounds {
        let before = spent(&cluster, &workers)?;
        times.push(array(&cli, args, args.tasks)?);
        costs.push((spent(&cluster, &workers)? - before) * 1e6 / args.tasks as f64);
        match args.kind {
            Kind::Spawn => raws.push(raw(args.tasks, args.workers * args.slots)?),
            Kind::Unequal => raws.push(baseline_seconds(cluster.home(), &lengths, args.slots)?),
            Kind::Null | Kind::NullRich => {}
        }
        note(&format!("round {round}: {:.0} tasks a second", args.tasks as f64 / times[round - 1]));
    }
    let time = median(&times);
    let rate = args.tasks as f64 / time;
    let mut value =
        json!({ "tasks_per_s": rate.round(), "cpu_us_per_task": rounded(median(&costs)) });
    match args.kind {
        Kind::Null => {
            let (accepted_ms, bytes) = waiting(&cluster, args.tasks).await?;
            value["accepted_ms"] = json!(rounded(accepted_ms));
            value["bytes_per_waiting_task"] = json!(rounded(bytes));
        }
        Kind::NullRich => {}
        Kind::Spawn => {
            value["raw_spawns_per_s"] = json!(median(&raws).round());
            value["spawn_ratio"] = json!(rounded(rate / median(&raws)));
        }
        Kind::Unequal => {
            value["raw_makespan_s"] = json!(rounded(median(&raws)));
            value["makespan_ratio"] = json!(rounded(time / median(&raws)));
        }
    }
    Ok((value, true))
}

/// Returns the duration of each task on the fastest machine, in microseconds.
fn lengths(tasks: u64) -> Vec<u64> {
    let (least, more) = SLEEP_US;
    (0..tasks).map(|task| least + mix64(task) % more).collect()
}

/// Runs an array job to completion and returns its duration in seconds of ledger time.
fn array(cli: &CliDriver<'_>, args: &Args, tasks: u64) -> Result<f64> {
    let tasks = tasks.to_string();
    let mut flags = vec!["job", "run", "--name", "bench", "--tasks", &tasks, "--wait"];
    if matches!(args.kind, Kind::NullRich | Kind::Unequal) {
        flags.extend(["--each-line", LINES]);
    }
    let own = std::env::current_exe().map_err(with_context("find this program"))?;
    let own = own.to_string_lossy();
    let program: &[&str] = match args.kind {
        Kind::Null | Kind::NullRich => &[],
        Kind::Spawn => &["true"],
        Kind::Unequal => &[&own, SLEEP_COMMAND, "{line}"],
    };
    let done = cli.run(OWNER, &flags, program)?;
    match (done["state"].as_str(), done["seconds"].as_f64()) {
        (Some("completed"), Some(seconds)) => Ok(seconds.max(1e-3)),
        _ => Err(format!("run an array: {done}")),
    }
}

/// Submits held array jobs. Returns the median acknowledgement latency in milliseconds and a
/// coordinator's memory per pending task in bytes.
async fn waiting(cluster: &LocalCluster, tasks: u64) -> Result<(f64, f64)> {
    let customer = Customer::at(cluster, OWNER).await?;
    let memory =
        || cluster.coordinators.iter().map(|one| rss_bytes(one.pid())).sum::<Result<u64>>();
    let array = SubmitArray {
        name: "waits".to_owned(),
        tasks,
        held: true,
        program: Some(Program::default()),
        ..SubmitArray::default()
    };
    let (before, mut latencies) = (memory()?, Latencies::default());
    for _ in 0..WAITING {
        let started = Instant::now();
        customer.submit(1, array.clone()).await?;
        latencies.push(started.elapsed());
    }
    let more = memory()?.saturating_sub(before) as f64 / cluster.coordinators.len() as f64;
    Ok((latencies.percentile_ms(0.5), more / WAITING as f64 / tasks as f64))
}

/// Returns the baseline time in seconds for the `unequal` tasks, when each free slot takes the next
/// task without any coordination.
fn baseline_seconds(home: &Path, lengths: &[u64], slots: usize) -> Result<f64> {
    let own = std::env::current_exe().map_err(with_context("find this program"))?;
    let (next, began) = (AtomicUsize::new(0), Instant::now());
    let work = |directory: PathBuf| {
        let lengths = std::iter::from_fn(|| lengths.get(next.fetch_add(1, Ordering::Relaxed)));
        let mut commands = lengths.map(|us| {
            let mut command = Command::new(&own);
            command
                .args([SLEEP_COMMAND, &us.to_string()])
                .current_dir(&directory)
                .stdin(Stdio::null());
            command
        });
        commands.all(|mut command| command.status().is_ok_and(|ended| ended.success()))
    };
    let succeeded = std::thread::scope(|scope| {
        let folders = (1..=SPEEDS.len())
            .flat_map(|number| vec![home.join(CliDriver::directory(number)); slots]);
        let running: Vec<_> = folders.map(|directory| scope.spawn(|| work(directory))).collect();
        running.into_iter().all(|thread| thread.join().is_ok_and(|succeeded| succeeded))
    });
    if succeeded {
        Ok(began.elapsed().as_secs_f64())
    } else {
        Err("run the baseline tasks: a task failed".to_owned())
    }
}

/// Returns the total CPU time of all coordinators and workers, in seconds.
fn spent(cluster: &LocalCluster, workers: &[WorkerProcess]) -> Result<f64> {
    let workers: f64 = workers.iter().map(|worker| cpu_s(worker.pid())).sum::<Result<f64>>()?;
    Ok(workers + cluster.cpu_s()?)
}

/// Returns the rate per second at which `threads` threads can spawn and wait for processes.
fn raw(count: u64, threads: usize) -> Result<f64> {
    let each = count.div_ceil(threads as u64);
    let began = Instant::now();
    let spawn = || {
        (0..each).all(|_| {
            Command::new("true").stdin(Stdio::null()).status().is_ok_and(|ended| ended.success())
        })
    };
    let succeeded = std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads).map(|_| scope.spawn(spawn)).collect();
        running.into_iter().all(|thread| thread.join().is_ok_and(|succeeded| succeeded))
    });
    let rate = (each * threads as u64) as f64 / began.elapsed().as_secs_f64();
    if succeeded { Ok(rate) } else { Err("start `true`: it failed".to_owned()) }
}
