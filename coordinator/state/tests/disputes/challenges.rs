//! A buyer's challenges of a settled training.

use super::rounds::specs;
use crate::{
    common::language::command_of,
    sim::{
        Sim,
        jobs::outcome_name,
        referee::{DEPOSIT, judgement, refereed_market},
    },
};
use matrixai_proto::v1;
use matrixai_state::{
    disputes::{Side, Verdict},
    jobs::JobState,
    money::MAI,
};

/// Returns a network in which `m1` has trained the job `j`, and its accomplice `m2` has confirmed all
/// of it, together with the pay of `m1`. The owner of `m1` has savings of 1 MAI.
fn settled(spec: v1::TrainingSpec, lies: bool) -> (Sim, u128) {
    let mut sim = refereed_market(2, 2);
    sim.run("t1", "faucet amount=1MAI");
    sim.behaviour("m1").lie_delta = lies;
    sim.behaviour("m2").confirms_anything = true;
    let job = sim.submit(1, spec, 3_600);
    assert_eq!(sim.until_closed(job), JobState::Settled);
    sim.world.names.insert("j".to_owned(), job.0);
    let pay = sim.job(job).members[0].paid().units();
    (sim, pay)
}

/// Runs until all disputes are decided, while the buyer makes its moves.
fn play_as_buyer(sim: &mut Sim) {
    for _ in 0..1_000 {
        let rows = sim.world.state.disputes().filter(|row| row.is_turn(Side::Challenger));
        for id in rows.map(|row| row.id.0).collect::<Vec<_>>() {
            sim.world.names.insert("d".to_owned(), id);
            sim.run("buyer", "play dispute=d");
        }
        sim.step();
        if !sim.verdicts().contains(&None) {
            return;
        }
    }
    panic!("a dispute is not decided: {:?}", sim.verdicts());
}

fn challenge(sim: &mut Sim, result: &str) -> &'static str {
    let command = command_of(&sim.world, "buyer", &format!("dispute job=j {result}"), result);
    outcome_name(sim.send("buyer", command))
}

fn balances(sim: &Sim) -> [u128; 2] {
    ["buyer", "t1"].map(|name| sim.balance(name).units())
}

fn first_cost(sim: &Sim) -> u128 {
    sim.world.state.disputes().next().unwrap().cost.units()
}

#[test]
fn a_buyer_that_wins_gets_its_bond_the_pay_and_the_cost() {
    for spec in specs(1) {
        let (mut sim, pay) = settled(spec, true);
        let [buyer, _] = balances(&sim);
        assert_eq!(challenge(&mut sim, "segment=1"), "done");
        let cost = first_cost(&sim);
        assert_eq!(sim.balance("buyer").units(), buyer - cost);
        play_as_buyer(&mut sim);
        assert_eq!(balances(&sim), [buyer + pay + cost, MAI - cost]);
        assert_eq!((sim.convicted(), sim.deposit("m1")), (vec!["m1"], 0));
        assert_eq!(challenge(&mut sim, "segment=0"), "cannot_dispute");
        sim.world.finish();
    }
}

#[test]
fn a_buyer_gets_the_pay_back_but_no_cost_if_both_parties_are_wrong() {
    let [spec, _] = specs(1);
    let (mut sim, pay) = settled(spec, true);
    let [buyer, _] = balances(&sim);
    assert_eq!(challenge(&mut sim, "segment=1"), "done");
    let row = |sim: &Sim| sim.world.state.disputes().next().unwrap().clone();
    sim.world.names.insert("d".to_owned(), row(&sim).id.0);
    sim.until("only the buyer has to move", |sim| {
        row(sim).is_turn(Side::Challenger) && !row(sim).is_turn(Side::Defender)
    });
    sim.run("buyer", "play dispute=d");
    let finding = v1::DisputeFinding {
        kind: "decided".to_owned(),
        defender: true,
        challenger: true,
        ..Default::default()
    };
    for node in ["n1", "n2"] {
        assert_eq!(outcome_name(sim.send(node, judgement(&row(&sim), finding.clone()))), "done");
    }
    assert_eq!(sim.verdicts(), [Some(Verdict::BothLost)]);
    assert_eq!((balances(&sim), sim.convicted()), ([buyer + pay, MAI], vec!["m1"]));
    sim.world.finish();
}

#[test]
fn a_buyer_that_loses_or_stays_silent_pays_its_bond_to_the_provider() {
    for (result, plays) in [("segment=0", true), ("checkpoint=2", true), ("segment=1", false)] {
        for spec in specs(1) {
            let (mut sim, _) = settled(spec, false);
            let [buyer, provider] = balances(&sim);
            assert_eq!(challenge(&mut sim, result), "done");
            if plays {
                play_as_buyer(&mut sim);
            }
            sim.until("the buyer has lost", |sim| {
                sim.verdicts() == [Some(Verdict::ChallengerLost)]
            });
            let cost = first_cost(&sim);
            assert_eq!(balances(&sim), [buyer - cost, provider + cost]);
            assert!(cost > 0 && !sim.world.state.is_deposit_frozen(sim.world.machine("m1")));
            assert_eq!((sim.convicted(), sim.deposit("m1")), (vec![], DEPOSIT));
            sim.world.finish();
        }
    }
}

#[test]
fn a_silent_provider_refunds_its_pay_only_once() {
    for spec in specs(1) {
        let (mut sim, pay) = settled(spec, false);
        let [buyer, _] = balances(&sim);
        sim.kill("m1");
        for result in ["segment=0", "segment=1", "checkpoint=1"] {
            assert_eq!(challenge(&mut sim, result), "done");
        }
        play_as_buyer(&mut sim);
        let cost = first_cost(&sim);
        assert_eq!(balances(&sim), [buyer, MAI - cost], "the refund is in escrow");
        assert_eq!(challenge(&mut sim, "checkpoint=2"), "cannot_dispute");
        sim.skip(31 * 86_400_000);
        assert_eq!(balances(&sim), [buyer + pay + cost, MAI - cost]);
        assert_eq!(sim.world.state.burned().units(), DEPOSIT);
    }
}

#[test]
fn a_challenge_needs_stored_inputs_a_bond_and_an_open_dispute_period() {
    let [mlp, _] = specs(1);
    let (mut sim, _) = settled(mlp, false);
    let before = balances(&sim);
    assert_eq!(challenge(&mut sim, "segment=2"), "cannot_dispute");
    assert_eq!(challenge(&mut sim, "segment=0"), "done");
    sim.world.names.insert("d".to_owned(), sim.world.state.disputes().next().unwrap().id.0);
    ["n1", "n2"].into_iter().for_each(|node| sim.run(node, "judge dispute=d finding=missing"));
    assert_eq!((sim.verdicts(), balances(&sim)), (vec![Some(Verdict::Dropped)], before));

    sim.run("buyer", &format!("transfer to=t2 amount={}", before[0]));
    assert_eq!(challenge(&mut sim, "segment=0"), "insufficient_funds");
    sim.skip(3_600_001);
    assert_eq!(challenge(&mut sim, "segment=0"), "cannot_dispute");
}
