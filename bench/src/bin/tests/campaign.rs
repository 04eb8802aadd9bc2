//! Runs one seed of the simulator. `bench --bin sim` runs many.

use matrixai_bench::sim::campaign::run_seed;

/// The seed 7 is arbitrary. A failure prints the command that replays it.
#[test]
fn a_seed_has_one_trace_and_no_violation() {
    let (first, second) = (run_seed(7).unwrap(), run_seed(7).unwrap());
    assert_eq!((first.trace, first.commands), (second.trace, second.commands));
    assert!(first.commands >= 200 * 25, "{} commands are too few", first.commands);
    assert!(first.faults >= 10 && first.acknowledged * 2 > first.commands);
    assert_eq!(first.undecided, 0, "the linearizability search gave up on an account's history");
}
