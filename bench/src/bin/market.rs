//! Measures the speed of the matching engine and checks it against a naive reference matcher.
//!
//! Run `cargo run --release -p matrixai-bench --bin market [-- --commands 1000000 --rounds 5
//! --check 1000000 --explain 10000 --seed 1]`. A workload is recorded before timing starts and
//! replayed on a fresh market in each round, and each result is the median CPU time on one core.
//! `plain_apply_per_s` includes the whole state machine. `match_p99_us` is the wall-clock time per
//! command, measured in a separate round.
//!
//! The naive matcher runs smaller versions of the same workloads and `--check` random commands, and
//! the exit status is 1 if its trades differ. It also verifies the suggestions of `market explain`
//! on `--explain` random order books. `explain_ms` is the CPU time of one explanation with 100,000
//! offers.
//!
//! To run random commands through the whole state machine, use `MATRIXAI_COMMANDS=1000000 cargo
//! test --release -p matrixai-state --features measure --test state`.
#![allow(clippy::print_stdout)]

use matrixai_bench::{
    market::{
        Command, EngineMarket, Mix, NaiveMarket, RecordedMarket, RecordedWorkload, Trade,
        WorkloadSpec, explain_books, explain_ms,
    },
    timing::{CpuInstant, median},
};
use matrixai_state::market::query::Query;
use serde_json::json;
use std::{process::ExitCode, time::Instant};

/// The benchmark uses the product's allocator, because memory layout strongly affects the results.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of commands after which a compared market is reset, so that it stays small enough for
/// the naive matcher.
const EPISODE: usize = 500;

const QUERIES: WorkloadSpec = WorkloadSpec {
    mix: Mix::Queries,
    offers: 100_000,
    orders: 10_000,
    queries: 1_200,
    commands: 0,
};
const PLAIN: WorkloadSpec =
    WorkloadSpec { mix: Mix::Plain, offers: 500, orders: 500, queries: 1, commands: 0 };

fn main() -> ExitCode {
    let argument = |name: &str, default: usize| {
        let mut words = std::env::args().skip_while(|word| word != name);
        words.nth(1).map_or(default, |word| {
            word.parse().unwrap_or_else(|_| panic!("{name} needs a number"))
        })
    };
    let (commands, rounds) = (argument("--commands", 1_000_000), argument("--rounds", 5));
    let (checked, seed) = (argument("--check", 20_000), argument("--seed", 1) as u64);
    let books = argument("--explain", 2_000) as u32;

    let workload = WorkloadSpec { commands, ..QUERIES }.record(seed);
    let with_queries = measure(&workload, rounds);
    drop(workload);
    let workload = WorkloadSpec { commands, ..PLAIN }.record(seed);
    let plain = measure(&workload, rounds);
    drop(workload);

    let applied = RecordedMarket::record(commands, seed);
    let applied_ns = median((0..rounds.max(1)).map(|_| applied.ns_per_command()).collect());

    let anything =
        WorkloadSpec { mix: Mix::Anything, offers: 12, orders: 8, queries: 0, commands: EPISODE };
    let few =
        WorkloadSpec { offers: 600, orders: 60, queries: 36, commands: EPISODE * 4, ..QUERIES };
    let plain_few = WorkloadSpec { offers: 50, orders: 50, commands: EPISODE * 4, ..PLAIN };
    let mut equal = compare(few, seed) && compare(plain_few, seed);
    let episodes = checked.div_ceil(EPISODE) as u64;
    equal &= (0..episodes)
        .all(|episode| compare(anything, seed.wrapping_mul(1 << 32).wrapping_add(episode)));
    let explained = explain_books(books, seed);
    if let Err(error) = &explained {
        println!("{error}");
    }
    let (right, explained) = (explained.is_ok(), explained.unwrap_or_default());
    println!(
        "{}",
        json!({
            "query_orders_per_s": 1e9 / with_queries.ns,
            "match_p99_us": with_queries.p99_us,
            "match_max_us": with_queries.max_us,
            "traded_share": with_queries.traded,
            "orders_waiting": with_queries.waiting,
            "plain_core_per_s": 1e9 / plain.ns,
            "plain_p99_us": plain.p99_us,
            "plain_traded_share": plain.traded,
            "plain_apply_per_s": 1e9 / applied_ns,
            "plain_apply": "PlaceOrder, AmendOrder, CancelOrder and offers through State::apply, \
                256 an envelope, 4 envelopes an entry, holds and agreements included; a second of \
                the commands that were done",
            "plain_apply_done": applied.done as f64 / applied.commands as f64,
            "plain_apply_trades": applied.trades as f64 / applied.commands as f64,
            "checked_commands": episodes * EPISODE as u64,
            "digest_equals_naive": equal,
            "explain_ms": explain_ms(QUERIES.offers as usize, rounds, seed),
            "explained_books": books,
            "explained_matched": explained.matched,
            "explained_named": explained.named,
            "explained_hopeless": explained.hopeless,
            "explained_equals_naive": right,
        })
    );
    if equal && right { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

struct Measured {
    /// The CPU time per market command, in nanoseconds.
    ns: f64,
    p99_us: f64,
    max_us: f64,
    /// The fraction of commands that caused a trade.
    traded: f64,
    /// The number of orders that are still in the order book at the end of the run.
    waiting: usize,
}

fn measure(workload: &RecordedWorkload, rounds: usize) -> Measured {
    let mut ns = Vec::new();
    let mut trades = Vec::new();
    for _ in 0..rounds.max(1) {
        let mut market = filled(workload);
        let from = CpuInstant::now();
        for command in &workload.stream {
            trades.clear();
            market.apply(command, &mut trades);
        }
        ns.push(from.cpu_ns() as f64 / workload.stream.len() as f64);
    }
    let (mut market, mut traded) = (filled(workload), 0usize);
    let mut took = Vec::with_capacity(workload.stream.len());
    for command in &workload.stream {
        trades.clear();
        let from = Instant::now();
        market.apply(command, &mut trades);
        took.push(from.elapsed().as_nanos() as u64);
        traded += usize::from(!trades.is_empty());
    }
    took.sort_unstable();
    let us = |share: f64| {
        took.get((took.len() as f64 * share) as usize)
            .or(took.last())
            .map_or(0.0, |ns| *ns as f64 / 1e3)
    };
    let placed =
        workload.setup.iter().chain(&workload.stream).filter_map(|command| match command {
            Command::Place { id, .. } => Some(*id),
            _ => None,
        });
    Measured {
        ns: median(ns),
        p99_us: us(0.99),
        max_us: us(1.0),
        traded: traded as f64 / workload.stream.len() as f64,
        waiting: placed.filter(|id| market.is_resting(*id)).count(),
    }
}

fn filled(workload: &RecordedWorkload) -> EngineMarket {
    let (mut market, mut trades) = (EngineMarket::new(&workload.queries), Vec::new());
    for command in &workload.setup {
        trades.clear();
        market.apply(command, &mut trades);
    }
    market
}

/// Returns whether the engine and the naive matcher produce the same trades for every command. If
/// not, prints a minimal failing sequence.
fn compare(workload: WorkloadSpec, seed: u64) -> bool {
    let RecordedWorkload { queries, setup, stream } = workload.record(seed);
    let mut commands: Vec<Command> = setup.into_iter().chain(stream).collect();
    let Some(Difference { at: first, .. }) = difference(&queries, &commands) else { return true };
    commands.truncate(first + 1);
    let mut at = commands.len();
    while at > 0 {
        at -= 1;
        let mut fewer = commands.clone();
        fewer.remove(at);
        if let Some(Difference { at: last, .. }) = difference(&queries, &fewer) {
            fewer.truncate(last + 1);
            commands = fewer;
            at = at.min(commands.len());
        }
    }
    println!(
        "seed {seed}: engine and naive matcher differ after these {} commands:",
        commands.len()
    );
    for command in &commands {
        let query = if let Command::Place { query, .. } = command {
            queries.get(*query as usize)
        } else {
            None
        };
        println!("  {command:?} {}", query.map(ToString::to_string).unwrap_or_default());
    }
    if let Some(Difference { ours, theirs, .. }) = difference(&queries, &commands) {
        println!("the engine trades {ours:?}, the naive matcher {theirs:?}");
    }
    false
}

/// The first command on which the engine and the naive matcher differ, with the trades of each.
struct Difference {
    at: usize,
    ours: Vec<Trade>,
    theirs: Vec<Trade>,
}

fn difference(queries: &[Query], commands: &[Command]) -> Option<Difference> {
    let (mut fast, mut naive) = (EngineMarket::new(queries), NaiveMarket::new(queries));
    commands.iter().enumerate().find_map(|(at, command)| {
        let (mut ours, mut theirs): (Vec<Trade>, Vec<Trade>) = Default::default();
        fast.apply(command, &mut ours);
        naive.apply(command, &mut theirs);
        (ours != theirs).then_some(Difference { at, ours, theirs })
    })
}
