//! Short campaigns of the simulation of a backed network. `sim --reserve` and `sim --restores` run long ones.

use matrixai_bench::reserve::{Plant, Scenario, run};

fn campaign(restores: bool, short: u64, full: u64) {
    let is_full = std::env::var_os("MATRIXAI_TEST_FULL_CAMPAIGNS").is_some();
    let scenario = Scenario { restores, plant: None };
    let totals = run(scenario, 0..if is_full { full } else { short }, true);
    assert!(totals.failures.is_empty(), "these seeds fail: {:#?}", totals.failures);
    assert_eq!(totals.counts.unreached(scenario), [""; 0]);
    assert!(totals.counts.of("reserve.paid") >= totals.runs, "{totals:?}");
    assert_eq!(totals.counts.of("restore") >= totals.runs, restores);
}

#[test]
fn no_money_is_lost_or_doubled_under_faults() {
    campaign(false, 60, 1_000);
}

#[test]
fn no_restore_pays_twice_or_hides_a_gap() {
    campaign(true, 60, 500);
}

#[test]
fn a_seed_of_a_backed_network_has_one_course() {
    let once = || run(Scenario { restores: true, plant: None }, 7..8, true);
    assert_eq!(once(), once());
}

#[test]
fn each_classic_fault_breaks_its_invariant() {
    let unordered = "the contract accepts only withdrawals that the ledger has";
    for plant in Plant::ALL {
        let expected = match plant {
            Plant::QuorumOfKeys | Plant::ThresholdOfOne | Plant::RestoreUnnoticed => unordered,
            Plant::SharedNode => "no money is doubled",
            Plant::UnfinalisedEvents | Plant::RepeatedEvents => "only finalised events are applied",
            Plant::SignersNeverChange => "the signers follow the members",
        };
        // These are the seeds of `sim --classic-faults`. In seed 0, the theft falls into a change of era, in
        // which unknown withdrawals are expected, so it is detected by its shortfall instead.
        let violation = plant.detect(1..31);
        assert_eq!(violation.as_ref().map(|of| of.invariant), Some(expected), "{violation:?}");
    }
}
