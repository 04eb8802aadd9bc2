//! Simulated sellers and buyers on the state machine: competition brings prices down to what the machines cost, and trading with oneself
//! costs more than it brings.
#![allow(clippy::unwrap_used)]

use crate::common::{Founding, World, language};
use matrixai_proto::v1;
use matrixai_state::{Money, Outcome, ids::OfferId};

const SELLERS: usize = 7;
/// Machines that are wanted at a time: two sellers find no buyer.
const WANTED: usize = 5;
const ROUNDS: usize = 50;

/// What an hour of a machine costs its owner, minor units: a little more for each.
fn cost(seller: usize) -> u128 {
    1_000_000 + 20_000 * seller as u128
}

fn say(world: &mut World, who: &str, text: &str) -> Option<[u8; 20]> {
    let command = language::command_of(world, who, text, "sellers");
    match world.one(who, command) {
        Outcome::Done { id } => id,
        Outcome::Refused(refusal) => panic!("{who}: {text}: {refusal}"),
    }
}

/// Accounts `s0`, `s1`, … each with a machine `m0`, `m1`, …; at most seven, for whom a unit is.
fn sellers(world: &mut World, count: usize) {
    let machines: Vec<String> = (0..count).map(|seller| format!("m{seller}")).collect();
    for (seller, machine) in machines.iter().enumerate() {
        say(world, &format!("s{seller}"), "create_account");
        say(world, &format!("s{seller}"), &format!("enrol machine={machine}"));
        say(world, "n1", &format!("online machine={machine}"));
    }
    language::measure(world, &machines.iter().map(String::as_str).collect::<Vec<_>>(), "sellers");
}

/// Rents some machines for a second each, and pays.
fn rent(world: &mut World, buyer: &str, machines: usize) {
    say(world, buyer, &format!("order machines={machines} price=1MAI total=1MAI duration=1 now=1"));
    for machine in 0..SELLERS {
        let name = format!("m{machine}");
        if world.state.machine(world.machine(&name)).is_some_and(|row| row.agreement.is_some()) {
            language::answer(world, &name);
        }
    }
    world.now_ms += 1_000;
    world.tick();
}

/// Whoever finds no buyer asks less than the dearest that did, down to his cost; whoever does tries for a hundredth more.
#[test]
fn prices_come_down_to_what_the_next_machine_costs() {
    let mut world = World::new(&Founding::default());
    sellers(&mut world, SELLERS);
    say(&mut world, "buyer", "create_account");
    say(&mut world, "buyer", "faucet amount=50MAI");
    let mut asks: Vec<(OfferId, u128)> = (0..SELLERS)
        .map(|seller| {
            // Everybody begins with a dream of a price.
            let price = cost(seller) * (130 + 25 * ((seller as u128 * 5) % 8)) / 100;
            let made = say(&mut world, &format!("s{seller}"), &format!("offer machine=m{seller} price={price}"));
            (OfferId(made.unwrap()), price)
        })
        .collect();
    let mut paid = Vec::new();
    for _ in 0..ROUNDS {
        rent(&mut world, "buyer", WANTED);
        let sold: Vec<(OfferId, Money)> =
            world.state.trades().rev().take(WANTED).map(|trade| (trade.offer, trade.price_per_hour)).collect();
        let dearest = sold.iter().map(|(_, price)| price.units()).max().unwrap();
        paid.push(dearest);
        for (seller, (offer, price)) in asks.iter_mut().enumerate() {
            *price = match sold.iter().any(|(other, _)| other == offer) {
                true => *price * 101 / 100,
                false => (*price).min(dearest * 85 / 100).max(cost(seller)),
            };
            world.names.insert("ask".to_owned(), offer.0);
            say(&mut world, &format!("s{seller}"), &format!("reprice offer=ask price={price}"));
        }
    }
    // The cheapest machine that finds no buyer keeps the others' prices down.
    let marginal = cost(WANTED);
    assert!(paid[0] > marginal * 3 / 2, "they began far from it: {paid:?}");
    for price in &paid[ROUNDS - 10..] {
        assert!(price.abs_diff(marginal) * 20 <= marginal, "{price} is over 5 % from {marginal}: {paid:?}");
    }
}

/// One person with two accounts rents his own machine to have the subsidy, on a network that gives more than he can take.
#[test]
fn trading_with_oneself_never_pays() {
    for (fee_bp, burn_bp) in [(100, 0), (100, 10_000), (3_000, 5_000), (10_000, 0)] {
        let economy = v1::Economy {
            emission: "1000000000000".into(),
            halving_epochs: 1_000,
            subsidy_bp: 10_000,
            burn_bp,
            ..v1::Economy::default()
        };
        let mut world = World::new(&Founding { fee_bp, economy: Some(economy), ..Founding::default() });
        sellers(&mut world, 2);
        say(&mut world, "s9", "create_account");
        say(&mut world, "s9", "faucet amount=90MAI");
        (0..5).for_each(|_| world.beat());
        // 0.9 MAI an hour: a quarter of a thousandth MAI a second.
        say(&mut world, "s0", "offer machine=m0 price=900000000");
        let own = |world: &World| {
            let rows = ["s0", "s9"].map(|name| world.state.account(world.account(name)).unwrap().clone());
            rows.iter().map(|row| row.balance.units() + row.held.units()).sum::<u128>()
        };
        let (before, rents) = (own(&world), 20);
        let left = world.state.rewards().subsidy_left.units();
        (0..rents).for_each(|_| rent(&mut world, "s9", 1));
        let fee = 250_000 * u128::from(fee_bp) / 10_000;
        let subsidy = left - world.state.rewards().subsidy_left.units();
        assert_eq!(subsidy, rents * (fee / 2), "the network gives half of each fee back");
        assert!(left > 100 * subsidy, "and would give more");
        // At 1 %: 2,500 a rent in fees, 1,250 back; twenty rents cost him 25,000.
        assert_eq!(before - own(&world), rents * fee - subsidy, "fee of {fee_bp} basis points, {burn_bp} of it burned");
    }
}
