//! Tasks a second of one array, from its submission to its last report: three real coordinators, real workers.
//!
//! `cargo run --release -p matrixai-bench --bin tasks -- --kind KIND`: `null` measures the scheduler with tasks that do nothing, `null-rich` with
//! tasks of which each leaves a record and a line, `spawn` runs a process each and compares with the rate at which this machine
//! starts them without us, `unequal` has tasks of 1 to 10 ms on three workers of unlike speed and compares with the time that the same processes take when each slot starts the next
//! one as soon as it is free, without us. The last line is one JSON object; status 0 only when every task was done.
//!
//! What limits `spawn`: a process costs 800 µs, and coordinators, worker and launcher add 75 to 90 µs on the same cores. Workers
//! run as root, with control groups and PID namespaces; dropping the namespaces gains nothing at 32 slots.

use clap::{Parser, ValueEnum};
use matrixai_bench::{
    Result,
    cluster::{self, Cluster},
    customer::Customer,
    desk::{Desk, Worker},
    doing,
    measure::{Latencies, cpu_s, median, rounded, rss_bytes},
    report::{self, note},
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
/// A line for each task.
const LINES: &str = "lines.txt";
/// What this program is told first when it is a task of `unequal`.
const NAP: &str = "nap";
/// Speeds of the workers of `unequal`.
const SPEEDS: [f64; 3] = [1.0, 0.5, 0.25];
/// Shortest task of `unequal` on the quickest of them, and how much longer they are at most, microseconds.
const NAP_US: (u64, u64) = (1_000, 9_000);
/// Arrays that wait, to see what a waiting task costs.
const WAITING: usize = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// Tasks without a program.
    Null,
    /// Tasks without a program that keep a record and a line each.
    NullRich,
    /// A process each, `true`.
    Spawn,
    /// Processes of 1 to 10 ms on three workers of unlike speed.
    Unequal,
}

#[derive(Debug, Parser)]
struct Args {
    #[arg(long, value_enum, default_value_t = Kind::Null)]
    kind: Kind,
    /// Tasks of the array.
    #[arg(long, default_value_t = 1_000_000)]
    tasks: u64,
    /// Workers, each a process of its own; always three with `--kind unequal`.
    #[arg(long, default_value_t = 2)]
    workers: usize,
    /// Tasks that a worker runs at once.
    #[arg(long, default_value_t = 1)]
    slots: usize,
    /// Arrays, one after the other; figures are medians.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The program under test, instead of building this workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).take(2).collect();
    if let [NAP, us] = words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        return nap(us);
    }
    let mut args = Args::parse();
    if args.kind == Kind::Unequal {
        args.workers = SPEEDS.len();
    }
    report::finish(report::on_runtime(run(&args)))
}

/// A task of `unequal`: takes its time, longer on slower workers, whose number is in the name of the folder.
fn nap(us: &str) -> ExitCode {
    let folder = std::env::current_dir().unwrap_or_default();
    let speed = (1..).zip(SPEEDS).find(|(number, _)| {
        let name = Desk::folder(*number);
        folder.components().any(|part| part.as_os_str() == name.as_str())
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
    let mut cluster = Cluster::start(&program, 3, None)?;
    cluster.found().await?;
    let desk = Desk::at(&cluster, &program);
    desk.verb(OWNER, &["account", "new"], &[])?;
    let slots = args.slots.to_string();
    let takes = ["--cores", &slots, "--programs", "owner"];
    let workers = (1..=args.workers).map(|number| desk.worker(number, OWNER, &takes)).collect::<Result<Vec<_>>>()?;
    let lengths = lengths(args.tasks);
    if matches!(args.kind, Kind::NullRich | Kind::Unequal) {
        let lines: String = lengths.iter().map(|us| format!("{us}\n")).collect();
        fs::write(cluster.home().join(LINES), lines).map_err(doing("write the tasks' lines"))?;
    }
    // Everybody has work once before anything is measured.
    array(&desk, args, (args.workers * args.slots * 100) as u64)?;
    let (mut times, mut costs, mut raws) = (Vec::new(), Vec::new(), Vec::new());
    for round in 1..=args.rounds {
        let before = spent(&cluster, &workers)?;
        times.push(array(&desk, args, args.tasks)?);
        costs.push((spent(&cluster, &workers)? - before) * 1e6 / args.tasks as f64);
        match args.kind {
            Kind::Spawn => raws.push(raw(args.tasks, args.workers * args.slots)?),
            Kind::Unequal => raws.push(at_best(cluster.home(), &lengths, args.slots)?),
            Kind::Null | Kind::NullRich => {}
        }
        note(&format!("round {round}: {:.0} tasks a second", args.tasks as f64 / times[round - 1]));
    }
    let time = median(&times);
    let rate = args.tasks as f64 / time;
    let mut value = json!({ "tasks_per_s": rate.round(), "cpu_us_per_task": rounded(median(&costs)) });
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

/// How long each task takes on the quickest machine, microseconds.
fn lengths(tasks: u64) -> Vec<u64> {
    let (least, more) = NAP_US;
    (0..tasks).map(|task| least + mix64(task) % more).collect()
}

/// Runs an array to its end; answers how long it took by the ledger, seconds.
fn array(desk: &Desk<'_>, args: &Args, tasks: u64) -> Result<f64> {
    let tasks = tasks.to_string();
    let mut flags = vec!["job", "run", "--name", "bench", "--tasks", &tasks, "--wait"];
    if matches!(args.kind, Kind::NullRich | Kind::Unequal) {
        flags.extend(["--each-line", LINES]);
    }
    let own = std::env::current_exe().map_err(doing("find this program"))?;
    let own = own.to_string_lossy();
    let program: &[&str] = match args.kind {
        Kind::Null | Kind::NullRich => &[],
        Kind::Spawn => &["true"],
        Kind::Unequal => &[&own, NAP, "{line}"],
    };
    let done = desk.verb(OWNER, &flags, program)?;
    match (done["state"].as_str(), done["seconds"].as_f64()) {
        (Some("completed"), Some(seconds)) => Ok(seconds.max(1e-3)),
        _ => Err(format!("run an array: {done}")),
    }
}

/// Submits arrays that wait: how long each takes to be acknowledged, ms in the median, and how much memory a coordinator has for each of their tasks,
/// bytes.
async fn waiting(cluster: &Cluster, tasks: u64) -> Result<(f64, f64)> {
    let customer = Customer::at(cluster, OWNER).await?;
    let memory = || cluster.coordinators.iter().map(|one| rss_bytes(one.pid())).sum::<Result<u64>>();
    let array = SubmitArray {
        name: "waits".to_owned(),
        tasks,
        held: true,
        program: Some(Program::default()),
        ..SubmitArray::default()
    };
    let (before, mut latencies) = (memory()?, Latencies::default());
    for _ in 0..WAITING {
        let begun = Instant::now();
        customer.submit(1, array.clone()).await?;
        latencies.push(begun.elapsed());
    }
    let more = memory()?.saturating_sub(before) as f64 / cluster.coordinators.len() as f64;
    Ok((latencies.percentile_ms(0.5), more / WAITING as f64 / tasks as f64))
}

/// Seconds that the tasks of `unequal` take when whoever is free takes the next one and nobody asks anybody.
fn at_best(home: &Path, lengths: &[u64], slots: usize) -> Result<f64> {
    let own = std::env::current_exe().map_err(doing("find this program"))?;
    let (next, began) = (AtomicUsize::new(0), Instant::now());
    let work = |folder: PathBuf| {
        let lengths = std::iter::from_fn(|| lengths.get(next.fetch_add(1, Ordering::Relaxed)));
        let mut commands = lengths.map(|us| {
            let mut command = Command::new(&own);
            command.args([NAP, &us.to_string()]).current_dir(&folder).stdin(Stdio::null());
            command
        });
        commands.all(|mut command| command.status().is_ok_and(|ended| ended.success()))
    };
    let fine = std::thread::scope(|scope| {
        let folders = (1..=SPEEDS.len()).flat_map(|number| vec![home.join(Desk::folder(number)); slots]);
        let running: Vec<_> = folders.map(|folder| scope.spawn(|| work(folder))).collect();
        running.into_iter().all(|thread| thread.join().is_ok_and(|fine| fine))
    });
    if fine { Ok(began.elapsed().as_secs_f64()) } else { Err("run the tasks without us: one failed".to_owned()) }
}

/// Processor time of all processes of the product, seconds.
fn spent(cluster: &Cluster, workers: &[Worker]) -> Result<f64> {
    let workers: f64 = workers.iter().map(|worker| cpu_s(worker.pid())).sum::<Result<f64>>()?;
    Ok(workers + cluster.cpu_s()?)
}

/// Processes that so many threads start and wait for, a second.
fn raw(count: u64, threads: usize) -> Result<f64> {
    let each = count.div_ceil(threads as u64);
    let began = Instant::now();
    let spawn =
        || (0..each).all(|_| Command::new("true").stdin(Stdio::null()).status().is_ok_and(|ended| ended.success()));
    let fine = std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads).map(|_| scope.spawn(spawn)).collect();
        running.into_iter().all(|thread| thread.join().is_ok_and(|fine| fine))
    });
    let rate = (each * threads as u64) as f64 / began.elapsed().as_secs_f64();
    if fine { Ok(rate) } else { Err("start `true`: it failed".to_owned()) }
}
