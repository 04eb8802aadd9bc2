//! The search for offers that all planners share.

use crate::fake::{BUYER, FakeCluster, id, machine, name};
use matrixai_client::{
    market::{OfferSearch, Ranking},
    money::mai,
};

/// Returns each machine that a search finds, with the price of its offer.
fn found(cluster: &FakeCluster, search: &OfferSearch<'_>) -> Vec<String> {
    let offers = cluster.run(cluster.client.search_offers(search)).unwrap().machines;
    offers.iter().map(|of| format!("{} at {}", name(&of.machine.id), mai(of.price()))).collect()
}

#[test]
fn a_cheaper_offer_that_the_order_cannot_take_does_not_hide_its_machine() {
    let cluster = FakeCluster::with([
        machine("you-1", "0.01"),
        machine("ann-1", "0.1").interruptible(),
        machine("ann-1", "0.2").rentals_s(1, 600),
        machine("ann-1", "0.3"),
    ]);
    let buyer = id(BUYER);
    let any = OfferSearch::new(&buyer, Ranking::Price, [""]);
    assert_eq!(found(&cluster, &any), ["ann-1 at 0.2"]);
    let long = OfferSearch { duration_s: Some(601), ..any.clone() };
    assert_eq!(found(&cluster, &long), ["ann-1 at 0.3"]);
    assert_eq!(found(&cluster, &OfferSearch { is_interruptible: true, ..any }), ["ann-1 at 0.1"]);
}

#[test]
fn a_large_pool_does_not_hide_the_other_owners() {
    let pool = (0..150).map(|number| machine(&format!("member{number}-1"), "0.1").pool("lab"));
    let cluster = FakeCluster::with(pool.chain([machine("ann-1", "0.2"), machine("bob-1", "0.3")]));
    let found = found(&cluster, &OfferSearch::new(&id(BUYER), Ranking::Price, [""]));
    assert_eq!(found[150..], ["ann-1 at 0.2", "bob-1 at 0.3"]);
}

#[test]
fn an_invalid_condition_is_reported_as_the_user_wrote_it() {
    let (cluster, buyer) = (FakeCluster::with([]), id(BUYER));
    let error = |conditions: &[&str]| {
        let search = OfferSearch::new(&buyer, Ranking::Price, conditions.iter().copied());
        cluster.run(cluster.client.search_offers(&search)).unwrap_err()
    };
    let among_others = error(&["ram >= 1GiB", "corse > 1"]);
    assert_eq!(among_others.name(), "invalid_argument");
    assert!(among_others.message().contains("corse"), "{among_others}");
    assert_eq!(among_others.message(), error(&["corse > 1"]).message());
}
