//! Market simulations on the state machine: competition drives prices down to marginal cost, and
//! wash trading loses money.
#![allow(clippy::unwrap_used)]

use crate::common::{TestGenesis, World, language};
use matrixai_proto::v1;
use matrixai_state::{Money, Outcome, ids::OfferId};

const SELLERS: usize = 7;
/// The number of machines demanded in each round, which leaves two sellers without a buyer.
const WANTED: usize = 5;
const ROUNDS: usize = 50;

/// Returns a seller's hourly cost in minor units, which rises slightly with each seller.
fn cost(seller: usize) -> u128 {
    1_000_000 + 20_000 * seller as u128
}

fn submit_text(world: &mut World, signer: &str, text: &str) -> Option<[u8; 20]> {
    let command = language::command_of(world, signer, text, "sellers");
    match world.submit_one(signer, command) {
        Outcome::Done { id } => id,
        Outcome::Refused(refusal) => panic!("{signer}: {text}: {refusal}"),
    }
}

/// Creates accounts `s0`, `s1`, … with measured machines `m0`, `m1`, …. The count is at most seven,
/// the largest quorum.
fn create_sellers(world: &mut World, count: usize) {
    let machines: Vec<String> = (0..count).map(|seller| format!("m{seller}")).collect();
    for (seller, machine) in machines.iter().enumerate() {
        submit_text(world, &format!("s{seller}"), "create_account");
        submit_text(world, &format!("s{seller}"), &format!("enrol machine={machine}"));
        submit_text(world, "n1", &format!("online machine={machine}"));
    }
    language::measure(world, &machines.iter().map(String::as_str).collect::<Vec<_>>(), "sellers");
}

/// Rents some machines for one second each and pays for them.
fn rent(world: &mut World, buyer: &str, machines: usize) {
    submit_text(
        world,
        buyer,
        &format!("order machines={machines} price=1MAI total=1MAI duration=1 now=1"),
    );
    for machine in 0..SELLERS {
        let name = format!("m{machine}");
        if world.state.machine(world.machine(&name)).is_some_and(|row| row.agreement.is_some()) {
            language::answer(world, &name);
        }
    }
    world.now_ms += 1_000;
    world.tick();
}

/// A seller without a buyer undercuts the highest trade price, down to its own cost. A seller with
/// a buyer raises its price by one percent.
#[test]
fn prices_converge_to_marginal_cost() {
    let mut world = World::new(&TestGenesis::default());
    create_sellers(&mut world, SELLERS);
    submit_text(&mut world, "buyer", "create_account");
    submit_text(&mut world, "buyer", "faucet amount=50MAI");
    let mut asks: Vec<(OfferId, u128)> = (0..SELLERS)
        .map(|seller| {
            // Every seller starts with an inflated price.
            let price = cost(seller) * (130 + 25 * ((seller as u128 * 5) % 8)) / 100;
            let made = submit_text(
                &mut world,
                &format!("s{seller}"),
                &format!("offer machine=m{seller} price={price}"),
            );
            (OfferId(made.unwrap()), price)
        })
        .collect();
    let mut paid = Vec::new();
    for _ in 0..ROUNDS {
        rent(&mut world, "buyer", WANTED);
        let sold: Vec<(OfferId, Money)> = world
            .state
            .trades()
            .rev()
            .take(WANTED)
            .map(|trade| (trade.offer, trade.price_per_hour))
            .collect();
        let highest = sold.iter().map(|(_, price)| price.units()).max().unwrap();
        paid.push(highest);
        for (seller, (offer, price)) in asks.iter_mut().enumerate() {
            *price = match sold.iter().any(|(other, _)| other == offer) {
                true => *price * 101 / 100,
                false => (*price).min(highest * 85 / 100).max(cost(seller)),
            };
            world.names.insert("ask".to_owned(), offer.0);
            submit_text(
                &mut world,
                &format!("s{seller}"),
                &format!("reprice offer=ask price={price}"),
            );
        }
    }
    // The cheapest machine without a buyer caps the other sellers' prices.
    let marginal = cost(WANTED);
    assert!(paid[0] > marginal * 3 / 2, "they began far from it: {paid:?}");
    for price in &paid[ROUNDS - 10..] {
        assert!(
            price.abs_diff(marginal) * 20 <= marginal,
            "{price} is over 5 % from {marginal}: {paid:?}"
        );
    }
}

/// One person with two accounts rents their own machine to collect the subsidy, on a network whose
/// subsidy budget never runs out.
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
        let mut world =
            World::new(&TestGenesis { fee_bp, economy: Some(economy), ..TestGenesis::default() });
        create_sellers(&mut world, 2);
        submit_text(&mut world, "s9", "create_account");
        submit_text(&mut world, "s9", "faucet amount=90MAI");
        (0..5).for_each(|_| world.beat());
        // A price of 0.9 MAI per hour is 0.00025 MAI per second.
        submit_text(&mut world, "s0", "offer machine=m0 price=900000000");
        let own = |world: &World| {
            let rows =
                ["s0", "s9"].map(|name| world.state.account(world.account(name)).unwrap().clone());
            rows.iter().map(|row| row.balance.units() + row.held.units()).sum::<u128>()
        };
        let (before, rents) = (own(&world), 20);
        let left = world.state.rewards().subsidy_left.units();
        (0..rents).for_each(|_| rent(&mut world, "s9", 1));
        let fee = 250_000 * u128::from(fee_bp) / 10_000;
        let subsidy = left - world.state.rewards().subsidy_left.units();
        assert_eq!(subsidy, rents * (fee / 2), "the network gives half of each fee back");
        assert!(left > 100 * subsidy, "and would give more");
        // With a 1% fee, each rental costs 2,500 in fees and returns 1,250, so twenty rentals lose
        // 25,000.
        assert_eq!(
            before - own(&world),
            rents * fee - subsidy,
            "fee of {fee_bp} basis points, {burn_bp} of it burned"
        );
    }
}
