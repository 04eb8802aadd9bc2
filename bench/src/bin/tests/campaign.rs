//! Runs one seed of the simulator. `bench --bin sim` runs many.

use matrixai_bench::sim::{campaign::run_seed, coverage::Case};

/// The seed 7 is arbitrary. A failure prints the command that replays it.
#[test]
fn a_seed_has_one_trace_and_no_violation() {
    let (first, second) = (run_seed(7).unwrap(), run_seed(7).unwrap());
    assert_eq!((first.trace, first.commands), (second.trace, second.commands));
    assert!(first.commands >= 200 * 25, "{} commands are too few", first.commands);
    assert!(first.faults >= 10 && first.acknowledged * 2 > first.commands);
    assert_eq!(first.undecided, 0, "the linearizability search gave up on an account's history");
}

/// The seed 3 is the first with verified jobs. Nearly every such seed reaches these cases.
#[test]
fn verified_jobs_complete_and_are_paid() {
    let unreached = run_seed(3).unwrap().coverage.unreached();
    for case in [Case::ProgramCompleted, Case::PaidExactlyByFuel] {
        assert!(!unreached.contains(&case), "the simulation never reached {case:?}");
    }
}

/// The seed 13 is the first with language models.
#[test]
fn step_jobs_are_settled_and_disputes_are_decided() {
    let unreached = run_seed(13).unwrap().coverage.unreached();
    for case in [Case::StepJobSettled, Case::RoundsDisputed, Case::BuyerChallenged] {
        assert!(!unreached.contains(&case), "the simulation never reached {case:?}");
    }
}
