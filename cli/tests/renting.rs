//! Rentals on a running cluster. Every way in which agreements and jobs can end happens once with
//! real workers, and the buyer's and seller's statements must agree. (`by_hand.rs` covers completed
//! jobs, and `cheating.rs` covers jobs that end because of cheating.)
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Cluster,
    machine::{Liar, Machine},
    minor,
    trainings::Trainings,
};
use serde_json::Value;
use std::{cell::RefCell, collections::BTreeMap};
use tokio::runtime::Builder;

const BUYER: &str = "buyer.key";
const RIVAL: &str = "rival.key";
/// The cost of 600 seconds at 0.6 MAI per hour.
const TEN_MINUTES: &str = "0.1";
/// The time for which a provider's earnings are locked against disputes, in seconds.
const DISPUTE_S: u64 = 1;
/// The cost of one second at 0.5 MAI per hour including the fee, in minor units and rounded up.
/// Orders are for whole seconds.
const SECOND: i128 = 140_280;
/// The shortest allowed grace period before a rental is preempted.
const GRACE_MS: u64 = 60_000;

#[test]
fn every_end_happens_with_real_workers() {
    let mut cluster = Cluster::builder().measuring().dispute_s(DISPUTE_S).start();
    cluster.add_workers(&["0.3", "0.3", "0.3"]);
    for key in [BUYER, RIVAL] {
        cluster.run(&["account", "new", "--key", key]);
        cluster.run(&["faucet", "100", "--key", key]);
    }
    // The one-minute grace period elapses on the first machine while the other scenarios use the
    // other machines.
    let (interrupted, next) = outbid(&cluster);
    by_time_buyer_and_seller(&cluster);
    with_its_job(&cluster);
    // A unit that is left from the measurement would convict the third machine's cheating worker
    // before its rental has begun. Deciding a unit needs that machine's honest worker.
    cluster.until("every benchmark work unit is decided", Cluster::is_drilled);
    never_started(&cluster);
    proof_rejected(&mut cluster);
    let trainings = Trainings::new(&cluster);
    jobs(&cluster, &trainings);
    after_the_grace_period(&cluster, &interrupted, &next);
    provider_lost(&mut cluster);
    revoked(&mut cluster, &trainings);
    cluster.assert_conserved();
}

/// Rents the first machine as interruptible and lets another buyer preempt it. Returns both orders.
fn outbid(cluster: &Cluster) -> (String, String) {
    cluster.run(&["offer", "withdraw", &offer_of(cluster, 0), "--key", "trainer-1.key"]);
    let machine = cluster.workers[0].text("machine");
    let terms =
        ["--price", "0.5", "--reserve", "0.9", "--grace-min", "1", "--key", "trainer-1.key"];
    cluster.run(&[&["offer", "make", &machine], &terms[..]].concat());
    let offer = offer_of(cluster, 0);
    let first = rent(cluster, &["--offer", &offer, "--interruptible", "--for", "600s"]);
    begun(cluster, &first);
    let next = [
        "order", "place", "--offer", &offer, "--price", "1", "--total", "5", "--for", "1s",
        "--key", RIVAL,
    ];
    let next = cluster.run(&next)["id"].as_str().unwrap().to_owned();
    assert_eq!(agreement(cluster, &next, "it was made", |row| !row.is_null())["waits"], true);
    (first, next)
}

/// Checks that the preempted buyer got and paid for the grace period, was refunded the rest, and
/// that the other buyer then got the machine.
fn after_the_grace_period(cluster: &Cluster, first: &str, next: &str) {
    let agreed = agreement(cluster, first, "it is there", |row| !row.is_null());
    cluster.wait_for_event("agreement.closed", agreed["agreement"].as_str().unwrap());
    let first = closed(cluster, first);
    assert_eq!(
        (&first["closed"], &first["fault"]),
        (&"interrupted".into(), &"nobody".into()),
        "{first}"
    );
    let [online, started, over] =
        ["online_ms", "started_ms", "closed_ms"].map(|field| first[field].as_u64().unwrap());
    assert!((GRACE_MS..=over - started).contains(&online), "{first}");
    assert_statements_agree(cluster, &first);
    let next = closed(cluster, next);
    assert_eq!(
        (&next["closed"], &next["price_per_hour"]),
        (&"completed".into(), &"0.9".into()),
        "{next}"
    );
    assert!(next["started_ms"].as_u64() >= Some(over), "{next}");
    assert_statements_agree(cluster, &next);
}

fn by_time_buyer_and_seller(cluster: &Cluster) {
    // The rental reaches its end time.
    let short = rent(cluster, &["--offer", &offer_of(cluster, 1), "--for", "1s"]);
    let completed = closed(cluster, &short);
    assert_eq!(
        (&completed["closed"], &completed["fault"]),
        (&"completed".into(), &"nobody".into()),
        "{completed}"
    );
    assert_eq!(
        (&completed["online_ms"], &completed["seconds"]),
        (&1_000.into(), &1.into()),
        "{completed}"
    );
    assert_statements_agree(cluster, &completed);

    // The buyer ends the rental. The started hour is longer than the whole agreement.
    let taken = rent(cluster, &["--offer", &offer_of(cluster, 1), "--for", "600s"]);
    end(cluster, &begun(cluster, &taken), BUYER);
    let buyer = closed(cluster, &taken);
    assert_eq!(
        (&buyer["closed"], &buyer["earned"]),
        (&"buyer".into(), &TEN_MINUTES.into()),
        "{buyer}"
    );
    assert_statements_agree(cluster, &buyer);

    // The rental is extended at its original price, and then the seller ends it.
    let offer = offer_of(cluster, 1);
    let longer = rent(cluster, &["--offer", &offer, "--for", "600s"]);
    let before = begun(cluster, &longer);
    cluster.run(&["offer", "amend", &offer, "--price", "0.5", "--key", "trainer-2.key"]);
    cluster.run(&[
        "order",
        "renew",
        before["agreement"].as_str().unwrap(),
        "--for",
        "10min",
        "--key",
        BUYER,
    ]);
    let renewed = begun(cluster, &longer);
    assert_eq!(
        (&renewed["seconds"], &renewed["price_per_hour"]),
        (&1_200.into(), &"0.6".into()),
        "{renewed}"
    );
    assert!(minor(&renewed["held"]).abs_diff(2 * minor(&before["held"])) <= 2, "{renewed}");
    end(cluster, &renewed, "trainer-2.key");
    let seller = closed(cluster, &longer);
    assert_eq!(
        (&seller["closed"], &seller["fault"]),
        (&"seller".into(), &"provider".into()),
        "{seller}"
    );
    assert!(minor(&seller["earned"]) < minor(&before["held"]), "{seller}");
    assert_statements_agree(cluster, &seller);
}

/// A job rents its own machine, which is released when the job ends.
fn with_its_job(cluster: &Cluster) {
    let rents = [
        "job", "run", "--rent", "1", "--price", "0.7", "--total", "1", "--for", "600s", "--key",
        RIVAL,
    ];
    let job =
        cluster.run(&[&rents[..], &["--wait", "--", "echo", "hired"]].concat())["job"].clone();
    let job = job.as_str().unwrap();
    assert_eq!(cluster.run(&["job", "tasks", job, "--key", RIVAL])[0]["stdout"], "hired\n");
    let rented = closed(cluster, job);
    assert_eq!(
        (&rented["closed"], &rented["earned"]),
        (&"buyer".into(), &"0.083333333".into()),
        "{rented}"
    );
    assert_statements_agree(cluster, &rented);
}

/// The third machine's worker does not respond, so nothing is paid and the offer is removed.
fn never_started(cluster: &Cluster) {
    let offer = offer_of(cluster, 2);
    cluster.workers[2].freeze();
    let silent = rent(cluster, &["--offer", &offer, "--for", "600s", "--start-s", "1"]);
    let never = closed(cluster, &silent);
    assert_eq!(
        (&never["closed"], &never["earned"]),
        (&"never_started".into(), &"0".into()),
        "{never}"
    );
    assert_statements_agree(cluster, &never);
    let offers = cluster.run(&["offer", "list"]);
    assert!(
        offers.as_array().unwrap().iter().all(|row| row["offer"] != offer.as_str()),
        "{offers}"
    );
}

/// The machine gets a new worker, which cheats on a benchmark (drilling) work unit during the
/// rental.
fn proof_rejected(cluster: &mut Cluster) {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    Machine::take_over(cluster, 2).serve(&runtime, Liar { model: Vec::new() });
    let machine = cluster.workers[2].text("machine");
    cluster.run(&["offer", "make", &machine, "--price", "0.7", "--key", "trainer-3.key"]);
    let lies = rent(cluster, &["--where", &format!("machine == \"{machine}\""), "--for", "600s"]);
    begun(cluster, &lies);
    let unit =
        ["igemm", "64,64,64,1", "--units", "1", "--redundancy", "3", "--key", "operator.key"];
    cluster.run(&[&["drill", "publish"], &unit[..]].concat());
    let rejected = closed(cluster, &lies);
    assert_eq!(
        (&rejected["closed"], &rejected["earned"]),
        (&"proof_rejected".into(), &"0".into()),
        "{rejected}"
    );
    assert_statements_agree(cluster, &rejected);
}

/// Tests training jobs that end without any payment.
fn jobs(cluster: &Cluster, trainings: &Trainings) {
    let late = trainings.submit(|_, order| {
        order.price_limit = "1".into();
        order.start_deadline_s = 1;
    });
    trainings.ends_unpaid(cluster, &late, "expired", "nobody");
    let waits = trainings.submit(|_, order| order.price_limit = "1".into());
    trainings.cancel(&waits);
    trainings.ends_unpaid(cluster, &waits, "buyer", "buyer");
    let wrong = trainings.submit(|spec, _| spec.features = 2);
    let wrong = trainings.ends_unpaid(cluster, &wrong, "bad_input", "buyer");
    assert!(wrong.reason.contains("2 columns, expected 3"), "{}", wrong.reason);
}

/// The first machine's worker is killed, and the remaining time is rented from another owner with
/// the same funds.
fn provider_lost(cluster: &mut Cluster) {
    let lost = rent(cluster, &["--for", "600s", "--away-s", "1", "--interruptible"]);
    assert_eq!(begun(cluster, &lost)["machine"], cluster.workers[0].text("machine").as_str());
    cluster.workers[0].kill();
    let gone = closed(cluster, &lost);
    assert_eq!(
        (&gone["closed"], &gone["fault"]),
        (&"provider_lost".into(), &"provider".into()),
        "{gone}"
    );
    assert_statements_agree(cluster, &gone);
    let again = begun(cluster, gone["again"].as_str().unwrap());
    assert_eq!(again["machine"], cluster.workers[1].text("machine").as_str());
    let rest = minor(&gone["held"]) - minor(&gone["earned"]) - minor(&gone["fees"]);
    assert!((0..=SECOND).contains(&(rest - minor(&again["held"]))), "{again} of {rest}");
    end(cluster, &again, "trainer-2.key");
    assert_statements_agree(cluster, &closed(cluster, gone["again"].as_str().unwrap()));
}

/// Owners revoke their machines: one during a rental, and the other during a training job.
fn revoked(cluster: &mut Cluster, trainings: &Trainings) {
    let machine = cluster.workers[1].text("machine");
    let long = trainings.submit(|spec, order| {
        (spec.rounds, spec.steps_per_round) = (1_000, 10_000);
        order.query = format!("machine == \"{machine}\"");
    });
    cluster.follow(&long, "it trains", |job| job.state == "training");
    cluster.run(&["offer", "revoke", &machine, "--key", "trainer-2.key"]);
    trainings.ends_unpaid(cluster, &long, "provider_lost", "provider");

    cluster.workers[0].restart();
    let taken = rent(cluster, &["--for", "600s", "--interruptible"]);
    let machine = begun(cluster, &taken)["machine"].as_str().unwrap().to_owned();
    cluster.run(&["offer", "revoke", &machine, "--key", "trainer-1.key"]);
    let revoked = closed(cluster, &taken);
    assert_eq!(
        (&revoked["closed"], &revoked["fault"]),
        (&"revoked".into(), &"provider".into()),
        "{revoked}"
    );
    assert_statements_agree(cluster, &revoked);
}

/// Places an order that gets its machine as soon as the machine is available, and returns the
/// order's id.
fn rent(cluster: &Cluster, args: &[&str]) -> String {
    let place = ["order", "place", "--price", "0.7", "--total", "5", "--key", BUYER];
    cluster.run(&[&place[..], args].concat())["id"].as_str().unwrap().to_owned()
}

/// Returns the open offer of a worker's machine.
fn offer_of(cluster: &Cluster, worker: usize) -> String {
    let machine = cluster.workers[worker].text("machine");
    let offers = cluster.run(&["offer", "list"]);
    let offer = offers.as_array().unwrap().iter().find(|row| row["machine"] == machine.as_str());
    offer.unwrap_or_else(|| panic!("no offer of {machine} in {offers}"))["offer"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Waits until the rental agreement that results from an order has started, and returns it.
fn begun(cluster: &Cluster, order: &str) -> Value {
    agreement(cluster, order, "its machine has begun", |row| row["started_ms"].as_u64() > Some(0))
}

/// Waits until an order's agreement is closed and paid out, and returns it.
fn closed(cluster: &Cluster, order: &str) -> Value {
    let over = |row: &Value| row["closed_ms"].as_u64() > Some(0) && row["locked"] == "0";
    agreement(cluster, order, "it is closed and paid", over)
}

fn agreement(cluster: &Cluster, order: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let found = RefCell::new(Value::Null);
    cluster.until(&format!("{what}, the agreement of order {order}"), |cluster| {
        let listed = cluster.run(&["order", "list", "--all", "--everybody"]);
        let row = listed["agreements"]
            .as_array()
            .unwrap()
            .iter()
            .find(|row| row["order"] == order)
            .cloned();
        let there = row.as_ref().is_some_and(&holds);
        found.replace(row.unwrap_or_default());
        there
    });
    found.into_inner()
}

fn end(cluster: &Cluster, agreement: &Value, key: &str) {
    cluster.run(&["order", "end", agreement["agreement"].as_str().unwrap(), "--key", key]);
}

/// Checks that both statements agree on an agreement. Its cost moves from the buyer's hold to the
/// seller's, and is paid out after the dispute period. The buyer then pays the fee, and is refunded
/// the rest unless it went into another order.
fn assert_statements_agree(cluster: &Cluster, agreement: &Value) {
    let (held, earned, fees) =
        (minor(&agreement["held"]), minor(&agreement["earned"]), minor(&agreement["fees"]));
    let back = if agreement["again"] == "" { held - earned - fees } else { 0 };
    let statement = |side: &str| -> Vec<Value> {
        let lines =
            cluster.run(&["account", "statement", "--all", agreement[side].as_str().unwrap()]);
        lines
            .as_array()
            .unwrap()
            .iter()
            .filter(|line| line["agreement"] == agreement["agreement"])
            .cloned()
            .collect()
    };
    let (buyer, seller) = (statement("buyer"), statement("seller"));
    let sums = |lines: &[Value], field: &str| {
        let mut sums: BTreeMap<String, i128> = BTreeMap::new();
        for line in lines.iter().filter(|line| line["cause"] != "hold") {
            *sums.entry(line["cause"].as_str().unwrap().to_owned()).or_default() +=
                minor(&line[field]);
        }
        sums.retain(|_, sum| *sum != 0);
        sums
    };
    let expected = |all: &[(&str, i128)]| -> BTreeMap<String, i128> {
        all.iter()
            .filter(|(_, sum)| *sum != 0)
            .map(|(cause, sum)| ((*cause).to_owned(), *sum))
            .collect()
    };
    assert_eq!(sums(&seller, "balance_change"), expected(&[("pay_rent", earned)]), "{agreement}");
    assert_eq!(
        sums(&seller, "held_change"),
        expected(&[("earn", earned), ("pay_rent", -earned)]),
        "{agreement}"
    );
    let paid = expected(&[("earn", -earned), ("fee", -fees), ("refund", -back)]);
    assert_eq!(sums(&buyer, "held_change"), paid, "{agreement}");

    // The seller could not spend any of the earnings before the dispute period had passed.
    let newest =
        |cause: &str| seller.iter().find(|line| line["cause"] == cause).map(|line| &line["now_ms"]);
    let (earned_ms, paid_ms) =
        (newest("earn").and_then(Value::as_u64), newest("pay_rent").and_then(Value::as_u64));
    assert_eq!(earned_ms.is_some(), earned > 0, "{agreement}");
    assert!(
        earned_ms.is_none_or(|ms| paid_ms >= Some(ms + DISPUTE_S * 1_000)),
        "{earned_ms:?} {paid_ms:?}"
    );
}
