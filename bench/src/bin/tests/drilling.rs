//! Short simulations of cheating at drilling. `bench --bin drilling` runs them at full length.

use matrixai_bench::drilling::{DrillingOutcome, DrillingTrial, Kind};

fn trial(units: u32, kinds: &[(Kind, f64)]) -> DrillingOutcome {
    let outcome = DrillingTrial {
        units,
        machines: 40,
        redundancy: 3,
        kinds: kinds.to_vec(),
        deposit: 40,
        seed: 5,
    }
    .run();
    assert!(outcome.holds(), "{kinds:?}: {}", outcome.to_json());
    outcome
}

#[test]
fn cheaters_are_identified_and_earn_nothing() {
    for kind in [Kind::Liar, Kind::Replayer, Kind::Copier, Kind::Sleeper] {
        let outcome = trial(120, &[(kind, 0.1)]);
        assert!(
            outcome.undeserved == 0.0 && outcome.culprits == 4,
            "{kind:?}: {}",
            outcome.to_json()
        );
    }
    let outcome = trial(300, &[(Kind::Griefer, 0.1)]);
    assert!(outcome.undeserved == 0.0 && outcome.culprits > 0, "{}", outcome.to_json());
}

#[test]
fn colluders_get_what_chance_gives_them() {
    let outcome = trial(400, &[(Kind::Colluder, 0.33)]);
    assert!(outcome.undeserved > 0.0, "{}", outcome.to_json());
}

#[test]
fn unusual_but_correct_machines_spoil_no_units() {
    let outcome = trial(100, &[(Kind::Claimer, 0.2), (Kind::SlowWalker, 0.2)]);
    assert_eq!((outcome.culprits, outcome.rejected), (0, 0));
}
