//! Three owners earn through one pool on a running cluster, and the pool replaces a lost machine.
#![allow(clippy::unwrap_used)]

use crate::harness::{Cluster, minor};
use serde_json::Value;

const OPERATOR: &str = "pool.key";
const BUYER: &str = "buyer.key";
const OWNERS: [&str; 3] = ["trainer-1.key", "trainer-2.key", "trainer-3.key"];
const ORDER: &str = "order place --price 3.6 --total 5 --where pool==\"lab\"";
/// The rent for two seconds at 3.6 MAI per hour, in minor units.
const RENT: i128 = 2_000_000;

#[test]
fn three_owners_earn_through_one_pool() {
    let mut cluster = Cluster::builder().measuring().start();
    cluster.add_workers(&["0.3", "0.3", "0.3"]);
    run(&cluster, OPERATOR, "account new");
    run(&cluster, BUYER, "account new");
    run(&cluster, BUYER, "faucet 100");
    run(&cluster, OPERATOR, "pool create lab --price 3.6 --fee 10 --admit defined(speed.fgemm)");
    for (owner, worker) in OWNERS.iter().zip(&cluster.workers) {
        if *owner == OWNERS[2] {
            the_market_lists_two_members_as_one_seller(&cluster);
        }
        run(&cluster, owner, &format!("pool join lab {} --max-fee 20", worker.text("machine")));
    }
    let pool = &run(&cluster, BUYER, "pool list")[0];
    assert!(pool["name"] == "lab" && pool["owners"] == 3 && pool["machines"] == 3, "{pool}");

    each_owner_is_paid_less_the_fee(&cluster);
    a_job_selects_the_pool(&cluster);
    a_lost_machine_is_replaced(&mut cluster);

    run(&cluster, OWNERS[0], &format!("pool leave {}", cluster.workers[0].text("machine")));
    let pool = run(&cluster, BUYER, "pool show lab");
    assert_eq!(pool["members"].as_array().unwrap().len(), 2, "{pool}");
    assert_eq!(pool["reliability"]["failed"], 1, "{pool}");
    cluster.assert_conserved();
}

fn the_market_lists_two_members_as_one_seller(cluster: &Cluster) {
    let list = |options: &str| {
        let line = format!("market list --sort price --per-page 1 {options}");
        cluster.text(&line.split(' ').collect::<Vec<_>>())
    };
    let one_member = format!("--where machine==\"{}\"", cluster.workers[1].text("machine"));
    for (options, pooled, footer) in [
        ("--page 1", None, "3 machines, page 1 of 2"),
        ("--page 2", Some("2 machines"), "3 machines, page 2 of 2"),
        ("--page 3 --expand-pools", None, "3 machines, page 3 of 3"),
        (&one_member, Some("1 machine,"), "1 machine, page 1 of 1"),
    ] {
        let table = list(options);
        let row = table.lines().find(|line| line.starts_with("pool lab"));
        assert!(table.contains(footer) && row.is_some() == pooled.is_some(), "{table}");
        assert!(row.zip(pooled).is_none_or(|(row, count)| row.contains(count)), "{table}");
    }
    assert_eq!(run(cluster, BUYER, "market list").as_array().unwrap().len(), 3);
}

fn each_owner_is_paid_less_the_fee(cluster: &Cluster) {
    let order = run(cluster, BUYER, &format!("{ORDER} --machines 3 --for 2s"))["id"].clone();
    wait_for_agreements(cluster, &order, 3, |row| row["closed"] == "completed");
    for owner in OWNERS {
        assert_eq!(rental_income(cluster, owner, "pay_rent"), RENT);
        assert_eq!(rental_income(cluster, owner, "pool_fee"), -RENT / 10);
    }
    assert_eq!(rental_income(cluster, OPERATOR, "pool_fee"), 3 * RENT / 10);
    assert_eq!(rental_income(cluster, OPERATOR, "pay_rent"), 0);

    let raise = ["pool", "update", "lab", "--fee", "21", "--key", OPERATOR];
    assert_eq!(cluster.attempt(&raise).unwrap_err().0, 1, "the members accept at most 20 %");
    run(cluster, OPERATOR, "pool update lab --fee 20");
    assert_eq!(run(cluster, BUYER, "pool show lab")["fee_bp"], 2_000);
}

fn a_job_selects_the_pool(cluster: &Cluster) {
    let rental = "--rent 1 --price 3.6 --total 1 --for 600s --where pool==\"lab\"";
    let job =
        run(cluster, BUYER, &format!("job run {rental} --wait -- echo pooled"))["job"].clone();
    let tasks = run(cluster, BUYER, &format!("job tasks {}", job.as_str().unwrap()));
    assert_eq!(tasks[0]["stdout"], "pooled\n");
    wait_for_agreements(cluster, &job, 1, |row| row["closed"] == "buyer");
}

fn a_lost_machine_is_replaced(cluster: &mut Cluster) {
    let has_started = |row: &Value| row["started_ms"].as_u64() > Some(0);
    let order = run(cluster, BUYER, &format!("{ORDER} --for 600s --away-s 1"))["id"].clone();
    let machine = wait_for_agreements(cluster, &order, 1, has_started)[0]["machine"].clone();
    cluster.workers.iter_mut().find(|worker| machine == worker.text("machine")).unwrap().kill();
    let lost = wait_for_agreements(cluster, &order, 1, |row| row["closed"] == "provider_lost");
    let replacement = &wait_for_agreements(cluster, &lost[0]["again"], 1, has_started)[0];
    assert_ne!(replacement["machine"], machine);
    assert_eq!(replacement["price_per_hour"], "3.6");
}

/// Runs a subcommand whose arguments contain no spaces.
fn run(cluster: &Cluster, key: &str, words: &str) -> Value {
    cluster.run(&["--key", key].into_iter().chain(words.split(' ')).collect::<Vec<_>>())
}

/// Waits until `count` agreements of an order satisfy a condition, and returns them.
fn wait_for_agreements(
    cluster: &Cluster,
    order: &Value,
    count: usize,
    holds: impl Fn(&Value) -> bool,
) -> Vec<Value> {
    let found = || -> Vec<Value> {
        let listed = run(cluster, BUYER, "order list --all");
        let rows = listed["agreements"].as_array().unwrap().iter();
        rows.filter(|row| row["order"] == *order && holds(row)).cloned().collect()
    };
    cluster
        .until(&format!("order {order} has the expected agreements"), |_| found().len() == count);
    found()
}

/// Sums the lines of an account's statement that have this cause and belong to an agreement.
fn rental_income(cluster: &Cluster, key: &str, cause: &str) -> i128 {
    let statement = run(cluster, key, "account statement --all");
    let lines = statement.as_array().unwrap().iter().filter(|line| line["cause"] == cause);
    lines
        .filter(|line| line["agreement"].as_str().is_some_and(|id| !id.is_empty()))
        .map(|line| minor(&line["balance_change"]))
        .sum()
}
