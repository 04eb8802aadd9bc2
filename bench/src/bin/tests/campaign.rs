//! Runs one seed of the simulator. `bench --bin sim` runs many.

use matrixai_bench::sim::{campaign::run_seed, coverage::Case, verified::SeedWorkload};

/// The seed 7 is arbitrary. A failure prints the command that replays it.
#[test]
fn a_seed_has_one_trace_and_no_violation() {
    let (first, second) = (run_seed(7).unwrap(), run_seed(7).unwrap());
    assert_eq!((first.trace, first.commands), (second.trace, second.commands));
    assert!(first.commands >= 200 * 25, "{} commands are too few", first.commands);
    assert!(first.faults >= 10 && first.acknowledged * 2 > first.commands);
    let unreached = first.coverage.unreached();
    for case in [Case::TileSealed, Case::JobRecalled, Case::JobAmended] {
        assert!(!unreached.contains(&case), "the simulation never reached {case:?}");
    }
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

/// Any change to the commands gives a seed another course, and no single seed is sure to reach all
/// these cases.
#[test]
fn step_jobs_are_settled_and_disputes_are_decided() {
    let mut missing = vec![Case::StepJobSettled, Case::RoundsDisputed, Case::BuyerChallenged];
    missing.extend([Case::MovedWhilePaused, Case::ClocksStopped, Case::DeletedAfterDispute]);
    for seed in (0..64).filter(|seed| SeedWorkload::of(*seed) == SeedWorkload::LanguageModels) {
        let unreached = run_seed(seed).unwrap().coverage.unreached();
        missing.retain(|case| unreached.contains(case));
        if missing.is_empty() {
            return;
        }
    }
    panic!("the first four seeds with language models never reached {missing:?}");
}
