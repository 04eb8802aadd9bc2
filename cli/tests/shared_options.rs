//! The options that several commands share mean the same in each of them.
#![allow(clippy::unwrap_used)]

use crate::{
    harness::PROGRAM,
    inference::{INFER, worker_of},
    language_models::buyer,
    planners::{SERVE, TABLE, order_book, workers_in},
};
use serde_json::Value;
use std::{fs, process::Command};

const TRAIN: &str = "train --data counting.jsonl --layers 1 --width 32 --batch 4 --sync step";
/// This query excludes the first and cheapest of the machines.
const WHERE: &str = "--where price>0.405";

#[test]
fn every_command_applies_a_condition_on_the_price_to_its_order() {
    let cluster = order_book(3);
    // Each machine has a second offer above 0.5, which would satisfy the conditions too.
    for offer in cluster.run(&["offer", "list"]).as_array().unwrap() {
        let worker = worker_of(&cluster, offer["machine"].as_str().unwrap());
        if offer["price_per_hour"].as_str().unwrap().parse::<f64>().unwrap() >= 0.5 {
            let key = format!("--key=trainer-{}.key", worker + 1);
            cluster.run(&["offer", "withdraw", offer["offer"].as_str().unwrap(), &key]);
        }
    }
    let json = |line: &str| -> Value {
        cluster.run(&Vec::from_iter(["--key=buyer.key"].into_iter().chain(line.split(' '))))
    };
    for (line, places) in [
        (format!("run --plan {WHERE} --rent 2 --budget 1 -- true"), "/rent/machines"),
        (format!("run --plan {WHERE} --verify --rent 2 --budget 1 -- true"), "/rent/machines"),
        (format!("{TABLE} --plan {WHERE} --machines 2"), "/places"),
        (format!("{TRAIN} --plan {WHERE} --machines 2"), "/places"),
        (format!("{INFER} --plan {WHERE} --machines 2 --out answers"), "/places"),
    ] {
        let plan = json(&line);
        let planned = workers_in(&cluster, plan.pointer(places).unwrap_or(&plan));
        assert_eq!(Vec::from_iter(planned), [1, 2], "{line}: {plan}");
    }

    let served = json(&format!("{SERVE} --plan {WHERE}"));
    let planned = workers_in(&cluster, &served["places"]);
    assert!(!planned.is_empty() && !planned.contains(&0), "{served}");

    let answered = json(&format!("{INFER} --where price>0.415 --machines 1 --out answers"));
    let job = json("job list")[0]["job"].as_str().unwrap().to_owned();
    let machines = &json(&format!("job status {job}"))["machines"];
    assert_eq!(Vec::from_iter(workers_in(&cluster, machines)), [2], "{answered}");
}

/// Returns a plan of each command that rents machines, with the options in place of `OPTIONS`.
fn plans(options: &str) -> [String; 5] {
    let serve = SERVE.replace(" --budget 5", "");
    [
        "run OPTIONS --rent 2 --plan -- true".to_owned(),
        format!("{TABLE} OPTIONS --machines 2 --plan"),
        format!("{TRAIN} OPTIONS --machines 2 --plan"),
        format!("{INFER} OPTIONS --machines 2 --out answers --plan"),
        format!("{serve} OPTIONS --plan"),
    ]
    .map(|line| line.replace("OPTIONS", options))
}

#[test]
fn every_command_checks_its_budget_and_rents_only_from_trusted_owners() {
    let cluster = order_book(3);
    let attempt = |line: &str| {
        cluster.attempt(&Vec::from_iter(["--key=buyer.key"].into_iter().chain(line.split(' '))))
    };
    for (options, expected) in [
        ("--budget 1,5", "`1,5` is not an amount"),
        ("--budget 0.0000000001", "at most 9 decimals"),
        ("--budget 1 --trust alice", "is neither `self`"),
        ("--budget 1 --trust self,none", "cannot be combined"),
    ] {
        for line in plans(options).into_iter().chain([format!("rent --image debian {options}")]) {
            let (status, error) = attempt(&line).expect_err(&line);
            assert!(status == 2 && error.contains(expected), "{line}: {status}, {error}");
        }
    }

    // The machine of the first owner is the cheapest.
    let [second, third] = [2, 3].map(|number| {
        let account = cluster.run(&["account", "show", &format!("--key=trainer-{number}.key")]);
        account["account"].as_str().unwrap().to_owned()
    });
    for line in plans(&format!("--budget 1 --trust {second},{third}")) {
        let plan = attempt(&line).expect(&line);
        let places = plan.pointer("/rent/machines").unwrap_or(&plan["places"]);
        let planned = workers_in(&cluster, places);
        assert!(!planned.is_empty() && !planned.contains(&0), "{line}: {plan}");
    }
}

#[test]
fn a_training_that_ends_early_says_so_and_moves_a_paid_model_aside() {
    let cluster = order_book(2);
    let home = cluster.home.path();
    let weights =
        |directory: &str| fs::read(home.join(directory).join("model.safetensors")).unwrap();
    let first = buyer(&cluster, &format!("{TRAIN} --steps 4 --out model")).unwrap();
    assert!(first["reason"] == "" && first.get("ended_early").is_none(), "{first}");
    let paid = weights("model");

    let job = buyer(&cluster, &format!("{TRAIN} --steps 3000 --detach")).unwrap()["job"].take();
    let job = job.as_str().unwrap();
    cluster.follow(&hex::decode(job).unwrap(), "a segment is done", |job| job.rounds_done >= 1);
    let (_, refusal) = buyer(&cluster, &format!("{TRAIN} --plan")).unwrap_err();
    assert!(refusal.contains(&format!("2 machines, and `matrixai stop {job:.10}`")), "{refusal}");
    assert!(refusal.contains(&format!("run `matrixai job watch {job:.10}`")), "{refusal}");
    buyer(&cluster, &format!("stop {job}")).unwrap();
    let receipt = buyer(&cluster, &format!("job result {job} --model model")).unwrap();
    assert!(receipt["ended_early"] == true && receipt["steps_wanted"] == 3000, "{receipt}");
    assert_eq!(receipt["reason"], "Its owner cancelled it.");
    let done = receipt["steps_done"].as_u64().unwrap();
    assert!((1..3000).contains(&done), "{receipt}");

    // Saving the same job again replaces nothing.
    for line in [&format!("job result {job} --model model"), "proof show model"] {
        let mut command = Command::new(PROGRAM);
        command.args(line.split(' ')).arg("--key=buyer.key").current_dir(home);
        let output =
            command.env("MATRIXAI_CLUSTER", cluster.addresses().join(",")).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains(" of 3,000 steps.") && text.contains("cancelled it"), "{output:?}");
    }
    assert!(!home.join(format!("model.{job:.10}")).exists());

    let aside = format!("model.{:.10}", first["job"].as_str().unwrap());
    assert!(weights(&aside) == paid && weights("model") != paid);
    for directory in [aside.as_str(), "model"] {
        assert_eq!(buyer(&cluster, &format!("proof verify {directory}")).unwrap()["holds"], true);
    }
}
