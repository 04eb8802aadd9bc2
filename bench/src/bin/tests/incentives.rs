//! Simulates every block cheating strategy for a few blocks. `bench --bin incentives` simulates
//! many.

use matrixai_bench::incentives::{
    Strategy,
    beacon::BeaconSetting,
    catalog::{CatalogStrategy, ROYALTY},
    cost,
    disputes::{DisputeIncentives, DisputeStrategy, Loss, Mishap, Work},
    economy::EconomyStrategy,
    inference::InferenceStrategy,
    pools::{PRICE, PoolStrategy},
    steps::StepIncentives,
    weighing::WeightStrategy,
};

#[test]
fn no_strategy_gains_more_than_checking_costs_and_those_that_should_lose_do() {
    for strategy in Strategy::ALL {
        let income = strategy.play(1, 4, 8);
        assert!(strategy.is_bounded(&income) && income.checking > 0.0, "{strategy:?}: {income:?}");
        let formula = strategy.formula(0.25, 1);
        assert_eq!(income.profit() < -0.1, formula < -0.1, "{strategy:?}: {income:?}");
        assert!(formula != 0.0 || income.profit().abs() < 1e-6, "{strategy:?}: {income:?}");
    }
}

#[test]
fn no_weight_strategy_is_profitable_and_each_matches_its_formula() {
    for weighing in WeightStrategy::ALL {
        let (formula, profit) = (weighing.formula(), weighing.play(2));
        assert!(profit <= 0.0 && profit <= formula + 0.01, "{weighing:?}: {profit}");
        assert!(
            weighing == WeightStrategy::SkipsRows || profit > formula - 0.1,
            "{weighing:?}: {profit}"
        );
    }
}

#[test]
fn cheating_in_step_synchronous_training_gains_nothing_and_is_caught_as_predicted() {
    let steps = StepIncentives::measure(100);
    assert!(steps.is_bounded(), "{steps:?}");
    // Honest work must earn something, or the comparisons would prove nothing.
    assert!(steps.honest_pay > 0 && steps.unseeded_credit > 0, "{steps:?}");
    assert!(steps.repeated_money < 0, "the fee is lost: {steps:?}");
}

#[test]
fn cheating_in_inference_gains_nothing_and_is_caught_as_predicted() {
    use InferenceStrategy::{AbstainingVerifier, Honest};
    for strategy in InferenceStrategy::ALL {
        let income = strategy.play(20);
        assert!(strategy.is_bounded(&income), "{strategy:?}: {income:?}");
        let is_provable = ![Honest, AbstainingVerifier].contains(&strategy);
        assert_eq!(income.caught > 0.0, is_provable, "{strategy:?}: {income:?}");
        // An honest machine must keep its pay and its deposit, or the losses would prove nothing.
        assert!(strategy != Honest || income.profit.abs() < 1e-9, "{income:?}");
    }
}

#[test]
fn a_colluding_leader_saves_a_forger_only_while_the_beacon_has_no_threshold_key() {
    for setting in BeaconSetting::ALL {
        let caught = setting.play(20);
        assert!(setting.is_bounded(&caught) && caught.honest_leader > 0, "{setting:?}: {caught:?}");
        let has_helped = caught.colluding_leader < caught.honest_leader;
        assert_eq!(has_helped, setting == BeaconSetting::NodeKeys, "{setting:?}: {caught:?}");
    }
}

#[test]
fn extra_accounts_take_no_deposit_and_no_pay() {
    let results = DisputeIncentives::measure(100);
    assert!(results.is_bounded() && results.buyers.disputes >= 100, "{results:#?}");
    for work in Work::ALL {
        let tally = &results.by_work[&work];
        // Every kind of work must be paid and disputed, or a loss of 0 would prove nothing.
        assert!(tally.owed > 0 && tally.disputes > 0, "{work:?}: {tally:?}");
        assert_eq!(tally.loss, Loss::default(), "{work:?}: {tally:?}");
        assert!(tally.best_gain <= Some(0), "{work:?}: {tally:?}");
    }
    for mishap in Mishap::ALL {
        let tally = &results.by_mishap[&mishap];
        assert!(tally.disputes > 0 && tally.loss == Loss::default(), "{mishap:?}: {tally:?}");
        assert_eq!(tally.restored > 0, mishap == Mishap::Outage, "{mishap:?}: {tally:?}");
    }
    let alone = &results.by_strategy[&DisputeStrategy::ForgesAlone];
    assert_eq!(alone.convicted_forgers, Work::ALL.len() as u64, "{alone:?}");
    assert!(results.by_strategy[&DisputeStrategy::ChallengesFrivolously].disputes > 0);
}

#[test]
fn a_backed_network_removes_the_profits_of_an_ordinary_one() {
    use EconomyStrategy::{BaitsVerifier, FacesPoorVerifier, RentsOwnMachines, RushesEpochs};
    let [ordinary, backed] = [false, true].map(EconomyStrategy::play_all);
    for ((strategy, ordinary), backed) in EconomyStrategy::ALL.iter().zip(ordinary).zip(backed) {
        let results = format!("{strategy:?}: {ordinary:?}, {backed:?}");
        assert!(backed.gain <= backed.allowed, "{results}");
        // A strategy must work where nothing prevents it, or its failure would prove nothing.
        let is_new = ![FacesPoorVerifier, RentsOwnMachines].contains(strategy);
        assert_eq!(ordinary.gain > 100 * backed.allowed, is_new, "{results}");
        // These two must reach the payments that the limits apply to.
        assert!(![BaitsVerifier, RushesEpochs].contains(strategy) || backed.gain > 0, "{results}");
    }
}

#[test]
fn no_pool_strategy_gains_anything() {
    for strategy in PoolStrategy::ALL {
        // Selling through a pool must cost its fee, and self-dealing the network's fee.
        let least_loss = match strategy {
            PoolStrategy::Joins => PRICE / 10,
            PoolStrategy::RentsOwnPool => PRICE / 100,
            _ => 0,
        };
        let gain = strategy.gain();
        assert!(gain <= -(least_loss as i128), "{strategy:?} gains {gain}");
    }
}

#[test]
fn self_dealing_in_the_catalog_loses_exactly_the_fee() {
    for strategy in CatalogStrategy::ALL {
        assert_eq!(strategy.gain(), -(ROYALTY as i128) / 100, "{strategy:?}");
    }
}

#[test]
fn a_writer_finds_what_the_coordinators_found() {
    assert!(cost::checking_cpu_share(10, 20, 2).unwrap() > 0.0);
}
