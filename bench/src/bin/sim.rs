//! `sim --seeds N [--from S] [--kept]` runs the deterministic simulator on a range of seeds and
//! prints a JSON object on the last line. `--kept` first runs the regression seeds, which found
//! bugs in the past. The exit status is 1 on an invariant violation, which is printed with a replay
//! command, or if a long run never sent some kind of command or never reached a required case.
//! `--verified` runs only seeds that have verified jobs, and `--models` only those that train and serve
//! language models. `N` then counts only those.
//!
//! `--reserve` runs the simulation of a backed network instead, and `--restores` runs it with at least one
//! restore for each seed. `--classic-faults` plants each classic fault of bridges in that simulation, and
//! fails unless the seeds detect them all.
//!
//! With the feature `plants`, `--plant NAME` injects a known bug and `--plant list` lists those
//! bugs. `--plant all` runs a process for each bug until the simulator detects it.
//!
//! The simulator does the product's own work three to five times over, and no part exceeds 16 % of
//! its time. Full link-time optimisation, native instructions and profile-guided optimisation
//! together save 17 %, and thin LTO saves nothing.
#![allow(clippy::print_stdout, clippy::print_stderr)]

#[cfg(test)]
mod tests;

use matrixai_bench::{
    reserve,
    sim::{
        campaign::{self, Failure, Totals},
        verified::SeedWorkload,
    },
};
use matrixai_coordinator::{memory, plants};
use serde_json::json;
use std::{
    process::{Command, ExitCode},
    time::Instant,
};

/// With glibc's allocator, a fifth of the simulation time was spent on allocation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of seeds after which every kind of command must have been sent.
const ALL_SENT_AFTER: u64 = 200;
/// The number of seeds of one workload after which all of its required cases must have occurred.
const ALL_REACHED_AFTER: usize = 50;
/// The number of simulation seeds that are run between two progress lines.
const PROGRESS_EVERY: u64 = 100;

struct Args {
    seeds: u64,
    from: u64,
    keep_going: bool,
    plant: Option<String>,
    kept: bool,
    workload: Option<SeedWorkload>,
    reserve: Option<reserve::Scenario>,
    classic_faults: bool,
}

fn main() -> ExitCode {
    // Keep freed memory for the next simulation, because zeroing fresh pages took a twentieth of
    // the run time.
    if let Err(error) = memory::configure_allocator(-1) {
        eprintln!("cannot re-execute the process with memory retention enabled: {error}");
    }
    let args = match parse(std::env::args().skip(1)) {
        Ok(args) => args,
        Err(reason) => {
            eprintln!(
                "{reason}\nusage: sim --seeds N [--from S] [--kept] \
                 [--verified|--models|--reserve|--restores|--classic-faults] [--keep-going] \
                 [--plant NAME|list|all]"
            );
            return ExitCode::from(2);
        }
    };
    match args.plant.as_deref() {
        None => {}
        Some(_) if !plants::POSSIBLE => {
            eprintln!("this build cannot inject bugs: rebuild it with --features plants");
            return ExitCode::from(2);
        }
        Some("list") => {
            plants::names().iter().for_each(|name| println!("{name}"));
            return ExitCode::SUCCESS;
        }
        Some("all") => return find_all(&args),
        Some(name) if plants::plant(name) => {}
        Some(name) => {
            eprintln!("there is no injected bug named {name:?}; use --plant list to see the names");
            return ExitCode::from(2);
        }
    }
    if args.classic_faults {
        return detect_classic_faults(&args);
    }
    if let Some(scenario) = args.reserve {
        return simulate_reserve(&args, scenario);
    }
    let started = Instant::now();
    let plant = args.plant.clone();
    std::panic::set_hook(Box::new(move |info| {
        eprintln!("{info}");
        if let Some(seed) = campaign::current_seed() {
            // Raft's own assertions also count as violations. The release profile aborts on a
            // panic, so the hook has to report it.
            eprintln!("violation: a panic\nreplay: {}", replay(seed, plant.as_deref()));
            // The totals that other threads have collected are lost when the process exits.
            let mut found = summary(&Totals::default(), started.elapsed().as_secs_f64());
            found["violations"] = json!(1);
            found["failing_seeds"] = json!([seed]);
            found["failing_invariants"] = json!(["no panic"]);
            println!("{found}");
            std::process::exit(1);
        }
    }));
    let progress = |done: u64| {
        if done.is_multiple_of(PROGRESS_EVERY) {
            eprintln!("{done} seeds, {:.1} s", started.elapsed().as_secs_f64());
        }
    };
    let kept = campaign::regression_seeds().filter(|_| args.kept);
    let range = (args.from..u64::MAX)
        .filter(|seed| args.workload.is_none_or(|only| only == SeedWorkload::of(*seed)));
    let seeds: Vec<u64> = kept.chain(range.take(args.seeds as usize)).collect();
    let totals = campaign::run(&seeds, !args.keep_going, &progress);
    totals.failures.iter().for_each(|failure| print_failure(failure, args.plant.as_deref()));
    eprintln!("{:#}", totals.coverage.to_json());
    println!("{}", summary(&totals, started.elapsed().as_secs_f64()));
    let is_long = totals.seeds >= ALL_SENT_AFTER && args.workload.is_none();
    let unsent = if is_long { totals.coverage.unsent() } else { Vec::new() };
    if !unsent.is_empty() {
        eprintln!(
            "no seed sent {}: teach the simulated users to send these commands",
            unsent.join(", ")
        );
    }
    let mut unreached = totals.coverage.unreached();
    unreached.retain(|case| {
        let done = seeds.iter().take(totals.seeds as usize);
        done.filter(|seed| SeedWorkload::of(**seed) == case.workload()).count() >= ALL_REACHED_AFTER
    });
    if !unreached.is_empty() {
        eprintln!("no seed reached {unreached:?}: make the simulated customers cause these cases");
    }
    if totals.failures.is_empty() && unsent.is_empty() && unreached.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(1)
    }
}

fn parse(mut args: impl Iterator<Item = String>) -> Result<Args, String> {
    let mut parsed = Args {
        seeds: 1,
        from: 1,
        keep_going: false,
        kept: false,
        workload: None,
        plant: None,
        reserve: None,
        classic_faults: false,
    };
    while let Some(flag) = args.next() {
        let mut number = || {
            let value = args.next().ok_or_else(|| format!("{flag} needs a number"))?;
            value.parse().map_err(|_| format!("{value:?} is not a number"))
        };
        match flag.as_str() {
            "--seeds" => parsed.seeds = number()?,
            "--from" => parsed.from = number()?,
            "--kept" => parsed.kept = true,
            "--verified" => parsed.workload = Some(SeedWorkload::VerifiedJobs),
            "--models" => parsed.workload = Some(SeedWorkload::LanguageModels),
            "--reserve" => parsed.reserve = Some(reserve::Scenario::default()),
            "--restores" => {
                parsed.reserve = Some(reserve::Scenario { restores: true, plant: None })
            }
            "--classic-faults" => parsed.classic_faults = true,
            "--keep-going" => parsed.keep_going = true,
            "--plant" => {
                parsed.plant = Some(args.next().ok_or("--plant needs a name, list or all")?)
            }
            _ => return Err(format!("unknown flag {flag:?}")),
        }
    }
    Ok(parsed)
}

/// Runs the simulation of a backed network. Returns exit status 1 on a violation, or if a long campaign
/// has missed a required case.
fn simulate_reserve(args: &Args, scenario: reserve::Scenario) -> ExitCode {
    let (started, plant) = (Instant::now(), args.plant.clone());
    let mode = if scenario.restores { "--restores" } else { "--reserve" };
    std::panic::set_hook(Box::new(move |info| {
        eprintln!("{info}");
        if let Some(seed) = reserve::current_seed() {
            eprintln!("violation: a panic\nreplay: {} {mode}", replay(seed, plant.as_deref()));
        }
    }));
    let seeds = args.from..args.from.saturating_add(args.seeds);
    let totals = reserve::run(scenario, seeds, !args.keep_going);
    for (seed, reserve::Violation { invariant, details }) in &totals.failures {
        eprintln!("violation of \"{invariant}\" in seed {seed}:\n  {details}");
        eprintln!("replay: {} {mode}", replay(*seed, args.plant.as_deref()));
    }
    let is_long = totals.runs >= ALL_SENT_AFTER;
    let unreached = if is_long { totals.counts.unreached(scenario) } else { Vec::new() };
    if !unreached.is_empty() {
        eprintln!("no seed reached {unreached:?}: make the simulated faults cause these cases");
    }
    let invariants: Vec<_> = totals.failures.values().map(|failure| failure.invariant).collect();
    let summary = json!({
        "seeds": totals.runs,
        "violations": totals.failures.len(),
        "restores": totals.counts.of("restore"),
        "cases": totals.counts.0,
        "wall_s": started.elapsed().as_secs_f64(),
        "failing_seeds": totals.failures.keys().collect::<Vec<_>>(),
        "failing_invariants": invariants,
    });
    println!("{summary}");
    ExitCode::from(u8::from(!totals.failures.is_empty() || !unreached.is_empty()))
}

/// Prints the invariant that each classic fault of bridges breaks. Returns exit status 1 if the seeds
/// miss a fault.
fn detect_classic_faults(args: &Args) -> ExitCode {
    let mut found = serde_json::Map::new();
    for plant in reserve::Plant::ALL {
        let violation = plant.detect(args.from..args.from.saturating_add(args.seeds));
        found.insert(format!("{plant:?}"), violation.map(|of| of.invariant).into());
    }
    let missed = found.values().filter(|invariant| invariant.is_null()).count();
    println!("{}", json!({"planted": found.len(), "missed": missed, "invariants": found}));
    ExitCode::from(u8::from(missed > 0))
}

/// Checks that the simulator detects every injected bug. Returns exit status 1 if the seeds miss
/// one.
fn find_all(args: &Args) -> ExitCode {
    let mut found = serde_json::Map::new();
    for name in plants::names() {
        let seed = find(name, args).unwrap_or_else(|reason| {
            eprintln!("{name}: {reason}");
            serde_json::Value::Null
        });
        found.insert(name.to_owned(), seed);
    }
    let all = found.values().all(|seed| !seed.is_null());
    println!("{}", serde_json::Value::Object(found));
    if all { ExitCode::SUCCESS } else { ExitCode::from(1) }
}

/// Returns the first seed that detects an injected bug, or null if none does.
fn find(name: &str, args: &Args) -> Result<serde_json::Value, String> {
    let this = std::env::current_exe().map_err(|error| error.to_string())?;
    let (seeds, from) = (args.seeds.to_string(), args.from.to_string());
    let mode = reserve::INJECTED_BUGS.contains(&name).then_some("--restores");
    let run = Command::new(this)
        .args(["--seeds", &seeds, "--from", &from, "--plant", name])
        .args(mode)
        .output();
    let output = run.map_err(|error| error.to_string())?;
    let lines = String::from_utf8_lossy(&output.stdout);
    let last: serde_json::Value = serde_json::from_str(lines.lines().last().unwrap_or_default())
        .map_err(|error| error.to_string())?;
    let seed = last["failing_seeds"][0].clone();
    eprintln!("{name}: seed {seed}, {}", last["failing_invariants"][0]);
    Ok(seed)
}

fn replay(seed: u64, plant: Option<&str>) -> String {
    let (features, plant) = match plant {
        Some(name) => (" --features plants", format!(" --plant {name}")),
        None => ("", String::new()),
    };
    format!(
        "cargo run --release -p matrixai-bench --bin sim{features} -- --seeds 1 --from \
         {seed}{plant}"
    )
}

fn print_failure(failure: &Failure, plant: Option<&str>) {
    let Failure { seed, violation, at_us } = failure;
    eprintln!(
        "violation of \"{}\" at {:.6} s of seed {seed}:",
        violation.invariant,
        *at_us as f64 / 1e6
    );
    eprintln!("  {}\nreplay: {}", violation.details, replay(*seed, plant));
}

fn summary(totals: &Totals, wall_s: f64) -> serde_json::Value {
    json!({
        "seeds": totals.seeds,
        "violations": totals.failures.len(),
        "commands": totals.commands,
        "faults": totals.faults,
        "simulated_s": totals.simulated_s,
        "wall_s": wall_s,
        "ratio": if wall_s > 0.0 { totals.simulated_s / wall_s } else { 0.0 },
        "elections": totals.elections,
        "entries": totals.entries,
        "snapshots": totals.snapshots,
        "snapshots_installed": totals.installed,
        "acknowledged": totals.acknowledged,
        "operations_checked": totals.operations,
        "undecided": totals.undecided,
        "outcomes_seen": totals.coverage.pairs(),
        "trace_hash": format!("{:016x}", totals.trace),
        "failing_seeds": totals.failures.iter().map(|failure| failure.seed).collect::<Vec<_>>(),
        "failing_invariants": totals.failures.iter().map(|failure| failure.violation.invariant).collect::<Vec<_>>(),
    })
}
