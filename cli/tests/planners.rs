//! All planners see the same order book, and their plans name the machines that will be paid.
#![allow(clippy::unwrap_used)]

use crate::{
    harness::{Cluster, Process},
    inference::{INFER, market},
    language_models::buyer,
    serving::Server,
};
use serde_json::Value;
use std::{collections::BTreeSet, fs};

pub(crate) const SERVE: &str = "serve --model model.gguf --name m --listen 127.0.0.1:0 --budget 5";
pub(crate) const TABLE: &str = "train --data houses.csv --label kind";

/// Starts a cluster with a model, requests, texts and a table. Each worker has its own owner and is
/// billed by the second, and the first is the cheapest.
pub(crate) fn order_book(workers: usize) -> Cluster {
    let cluster = market(&vec!["0.3"; workers], 4);
    let table = include_bytes!("../tables/tests/data/houses.csv");
    fs::write(cluster.home.path().join("houses.csv"), table).unwrap();
    for worker in 0..workers {
        as_owner(&cluster, worker, &format!("offer make MACHINE --price 0.4{worker}"));
    }
    cluster
}

/// Runs a command as a worker's owner, with the worker's id in place of `MACHINE`.
fn as_owner(cluster: &Cluster, worker: usize, line: &str) -> Value {
    let line = line.replace("MACHINE", &cluster.workers[worker].text("machine"));
    let key = format!("--key=trainer-{}.key", worker + 1);
    cluster.run(&line.split(' ').chain([key.as_str()]).collect::<Vec<_>>())
}

/// Returns the positions of the workers in a plan's list of machines.
pub(crate) fn workers_in(cluster: &Cluster, places: &Value) -> BTreeSet<usize> {
    let position = |place: &Value| {
        cluster.workers.iter().position(|of| place["machine"] == of.text("machine")).unwrap()
    };
    places.as_array().unwrap().iter().map(position).collect()
}

pub(crate) fn serve(cluster: &Cluster, options: &str) -> Server {
    let line = format!("{SERVE} --key buyer.key {options}");
    Server::start(&mut cluster.command(&line.split_whitespace().collect::<Vec<_>>()))
}

#[test]
fn all_planners_skip_interruptible_and_short_offers_and_count_a_pool_once() {
    let cluster = order_book(5);
    let offers = cluster.run(&["offer", "list"]);
    for worker in [0, 1] {
        let machine = cluster.workers[worker].text("machine");
        for offer in offers.as_array().unwrap().iter().filter(|of| of["machine"] == machine) {
            let id = offer["offer"].as_str().unwrap();
            as_owner(&cluster, worker, &format!("offer withdraw {id}"));
        }
    }
    as_owner(&cluster, 0, "offer make MACHINE --price 0.01 --reserve 0.02 --grace 1min");
    as_owner(&cluster, 1, "offer make MACHINE --price 0.01 --max 30s");
    // The last machine's cheapest offers are unusable too, and must not hide its ordinary one.
    as_owner(&cluster, 4, "offer make MACHINE --price 0.01 --reserve 0.02 --grace 1min");
    as_owner(&cluster, 4, "offer make MACHINE --price 0.02 --max 30s");
    as_owner(&cluster, 2, "pool create lab --price 0.1 --fee 0 --admit true");
    for worker in [2, 3] {
        as_owner(&cluster, worker, "pool join lab MACHINE");
    }

    let language = "train --data counting.jsonl --steps 64 --plan --machines 2 --sync";
    for (line, places) in [
        ("run --plan --verify --rent 2 --budget 1 -- true".to_owned(), "/rent/machines"),
        ("run --plan --verify --rent 2 --price 1 --total 5 -- true".to_owned(), "/rent/machines"),
        (format!("{TABLE} --plan"), "/places"),
        (format!("{language} rounds"), "/places"),
        (format!("{language} step"), "/places"),
        (format!("{INFER} --out answers --plan --machines 2"), "/places"),
    ] {
        let words: Vec<&str> = ["--key=buyer.key"].into_iter().chain(line.split(' ')).collect();
        let plan = cluster.run(&words);
        let planned = Vec::from_iter(workers_in(&cluster, plan.pointer(places).unwrap()));
        assert!(matches!(planned[..], [2 | 3, 4]), "{line}: {plan}");
    }
}

#[test]
fn a_server_whose_budget_ends_its_rental_does_not_blame_the_machine() {
    let cluster = order_book(1);
    // The budget pays for the shortest rental, but not for its renewal.
    let line = format!("{} --key buyer.key", SERVE.replace("--budget 5", "--budget 0.0075"));
    let server = Server::start(&mut cluster.command(&line.split(' ').collect::<Vec<_>>()));
    let notes = server.exits_with(1);
    assert!(notes.contains("is released, because the budget"), "{notes}");
    assert!(notes.contains("the budget is spent") && !notes.contains("replaced"), "{notes}");
}

#[test]
fn a_plan_names_its_verifier_the_earlier_jobs_and_the_buyers_own_machines() {
    let mut cluster = order_book(2);
    let ids: Vec<String> =
        cluster.workers.iter().map(|of| of.text("machine")[..10].into()).collect();
    let summary = |cluster: &Cluster, line: &str| {
        buyer(cluster, &format!("{line} --plan")).unwrap()["summary"].as_str().unwrap().to_owned()
    };
    let plan = summary(&cluster, SERVE);
    assert!(ids.iter().all(|id| plan.contains(id)), "{plan}");
    assert!(plan.contains("checks rent another machine") && !plan.contains("earlier"), "{plan}");

    let first = serve(&cluster, "");
    let job = buyer(&cluster, "job list").unwrap()[0]["job"].as_str().unwrap().to_owned();
    let (plan, stop) = (summary(&cluster, SERVE), format!("`matrixai stop {job:.10}`"));
    assert!(plan.contains(&stop) && plan.contains("which you rent already"), "{plan}");
    assert!(plan.contains("5 % of the answers") && !plan.contains("none, because"), "{plan}");

    let second = serve(&cluster, "");
    let (_, refusal) = buyer(&cluster, &format!("{SERVE} --plan")).unwrap_err();
    assert!(refusal.contains("2 machines are rented now"), "{refusal}");
    assert!(
        refusal.contains("2 earlier jobs of yours") && refusal.contains(&job[..10]),
        "{refusal}"
    );
    first.stop("-INT");
    second.stop("-INT");

    let (join, home) = (cluster.addresses().join(","), cluster.home.path().to_owned());
    let worker = ["worker", "--join", &join, "--data", "own", "--owner", "buyer.key"];
    cluster.workers.push(Process::start(&home, &worker));
    let (own, batch) = (cluster.workers[2].text("machine"), format!("{INFER} --out answers"));
    cluster.until("the plan has both offers and the buyer's machine", |cluster| {
        let plan = buyer(cluster, &format!("{batch} --plan")).unwrap_or_default();
        plan["machines"] == 2 && plan["summary"].as_str().unwrap().contains(&own[..10])
    });
    let plan = summary(&cluster, &batch);
    assert!(plan.contains("except those of machines that you own"), "{plan}");
}
