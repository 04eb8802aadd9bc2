//! Checks that the matching engine produces the same trades as the naive matcher.
//! `bench --bin market -- --check 1000000` runs a longer comparison.

use matrixai_bench::market::{EngineMarket, Mix, NaiveMarket, WorkloadSpec, explain_books};

/// Asserts that both matchers produce the same trades for each command of a workload, and returns
/// the number of trades.
fn assert_same_trades(workload: WorkloadSpec, seed: u64) -> usize {
    let workload = workload.record(seed);
    let (mut fast, mut naive) =
        (EngineMarket::new(&workload.queries), NaiveMarket::new(&workload.queries));
    let mut traded = 0;
    for (at, command) in workload.setup.iter().chain(&workload.stream).enumerate() {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        fast.apply(command, &mut ours);
        naive.apply(command, &mut theirs);
        assert_eq!(ours, theirs, "seed {seed}, command {at}: {command:?}");
        traded += ours.len();
    }
    traded
}

#[test]
fn random_commands_match_the_naive_matcher() {
    let workload =
        WorkloadSpec { mix: Mix::Anything, offers: 12, orders: 8, queries: 0, commands: 400 };
    let traded: usize = (0..25).map(|seed| assert_same_trades(workload, seed)).sum();
    assert!(traded > 100, "only {traded} trades");
}

#[test]
fn benchmark_workloads_match_the_naive_matcher() {
    let queries =
        WorkloadSpec { mix: Mix::Queries, offers: 400, orders: 40, queries: 24, commands: 400 };
    let plain =
        WorkloadSpec { mix: Mix::Plain, offers: 40, orders: 40, queries: 1, commands: 1_000 };
    for workload in [queries, plain] {
        let traded = assert_same_trades(workload, 7);
        assert!(traded > 0, "{workload:?}: nothing is traded");
    }
}

#[test]
fn suggested_changes_match_under_the_naive_matcher() {
    let found = explain_books(400, 1).unwrap_or_else(|error| panic!("{error}"));
    // The random order books must produce every kind of explanation of why an order does or does
    // not match.
    assert!(found.matched > 20 && found.named > 100 && found.hopeless > 20, "{found:?}");
}
