//! `--where` and `--verifiers` keep every kind of job away from other machines, even as verifiers,
//! and `--require-check` refuses or fails a program that nobody checks.
#![allow(clippy::unwrap_used)]

use crate::{
    harness::Cluster,
    inference::{INFER, ask},
    planners::{SERVE, TABLE, order_book, serve, workers_in},
};
use serde_json::Value;
use std::{collections::BTreeSet, fs, process::Stdio};

const ROUNDS: &str = "train --data counting.jsonl --layers 1 --width 32 --steps 40 --sync rounds";
const STEPS: &str = "train --data counting.jsonl --layers 1 --width 32 --steps 8 --sync step";
const STAGES: &str =
    "train --model model.gguf --data counting.jsonl --steps 2 --batch 2 --stages 2";
const PROGRAM: &str = "run --verify 1 --tasks 3 --budget 1";

/// Runs a command of the buyer. A `run` command gets a program.
fn buyer(cluster: &Cluster, line: &str) -> Result<Value, (i32, String)> {
    let program = if line.starts_with("run ") { "-- true" } else { "" };
    let line = format!("--key=buyer.key {line} {program}");
    cluster.attempt(&line.split_whitespace().collect::<Vec<_>>())
}

/// Returns the query for the machines of these workers.
fn only(cluster: &Cluster, workers: &[usize]) -> String {
    let condition = |at: &usize| format!("machine==\"{}\"", cluster.workers[*at].text("machine"));
    workers.iter().map(condition).collect::<Vec<_>>().join("||")
}

fn wait_for_offers(cluster: &Cluster) {
    cluster.until("all machines are for rent", |cluster| {
        cluster.run(&["market", "list"]).as_array().unwrap().len() == cluster.workers.len()
    });
}

/// Returns the workers that the buyer has ever rented, or that have a share in one of its trainings.
fn involved(cluster: &Cluster) -> BTreeSet<usize> {
    let mut records = buyer(cluster, "order list --all").unwrap().to_string();
    for job in buyer(cluster, "job list").unwrap().as_array().unwrap() {
        let line = format!("job status {}", job["job"].as_str().unwrap());
        records += &buyer(cluster, &line).unwrap().to_string();
    }
    let is_named =
        |at: &usize| records.contains(&format!("\"{}\"", cluster.workers[*at].text("machine")));
    (0..cluster.workers.len()).filter(is_named).collect()
}

/// Runs every kind of job with these options, and asserts that each was verified.
fn run_every_kind(cluster: &Cluster, options: &str, machines: u32) {
    let run = |line: &str| {
        wait_for_offers(cluster);
        buyer(cluster, &format!("{line} {options}")).unwrap()
    };
    for (training, out) in [(TABLE, "table"), (ROUNDS, "rounds")] {
        let receipt = run(&format!("{training} --machines {machines} --out {out}"));
        assert_eq!(receipt["proof"]["verdict"], "accepted", "{receipt}");
    }
    let checks = &run(&format!("{INFER} --out answers"))["market"];
    assert!(checks["equal"].as_u64() > Some(0) && checks["equal"] == checks["checks"], "{checks}");
    let checks = &run(&format!("{PROGRAM} --require-check"))["verification"];
    assert!(checks["equal"] == 3 && checks["unchecked"] == 0, "{checks}");

    wait_for_offers(cluster);
    let server = serve(cluster, options);
    let job = buyer(cluster, "job list").unwrap()[0]["job"].as_str().unwrap().to_owned();
    ask(&server, 0);
    cluster.until("the first answer is confirmed", |cluster| {
        let status = buyer(cluster, &format!("job status {job}")).unwrap();
        status["verification"]["equal"].as_u64() > Some(0)
    });
    server.stop("-INT");
}

#[test]
fn a_query_keeps_every_kind_of_job_away_from_the_cheapest_machine() {
    let cluster = order_book(3);
    let options = format!("--where {}", only(&cluster, &[1, 2]));
    run_every_kind(&cluster, &options, 2);
    for line in [format!("{STEPS} --machines 1 --out steps"), format!("{STAGES} --out stages")] {
        wait_for_offers(&cluster);
        buyer(&cluster, &format!("{line} {options}")).unwrap();
    }
    wait_for_offers(&cluster);
    let failing = format!("--key=buyer.key {PROGRAM} {options} --detach -- false");
    let job = cluster.run(&failing.split(' ').collect::<Vec<_>>())["job"].clone();
    buyer(&cluster, &format!("job watch {}", job.as_str().unwrap())).unwrap_err();
    wait_for_offers(&cluster);
    let retry =
        buyer(&cluster, &format!("job retry {} --budget 1", job.as_str().unwrap())).unwrap();
    buyer(&cluster, &format!("job watch {}", retry["job"].as_str().unwrap())).unwrap_err();
    assert_eq!(involved(&cluster), BTreeSet::from([1, 2]));
}

#[test]
fn verifiers_outside_the_placement_check_every_kind_of_job() {
    let cluster = order_book(3);
    let options = format!("--where {} --verifiers {}", only(&cluster, &[2]), only(&cluster, &[1]));
    run_every_kind(&cluster, &options, 1);
    assert_eq!(involved(&cluster), BTreeSet::from([1, 2]));
}

#[test]
fn a_query_that_leaves_no_verifier_is_refused_before_money_moves() {
    let cluster = order_book(3);
    let (one, batch) = (only(&cluster, &[2]), format!("{INFER} --out answers"));
    let table =
        "[data]\nfile = 'houses.csv'\nlabel = 'kind'\n[order]\ntotal_limit = '1'\nmachines = 1";
    fs::write(cluster.home.path().join("table.toml"), table).unwrap();
    let automatic = ROUNDS.replace(" --sync rounds", "");
    let planned = [TABLE, ROUNDS, &automatic, &batch, SERVE, PROGRAM];
    for line in planned.into_iter().chain([STEPS, "job submit table.toml"]) {
        for options in [format!("--where {one}"), format!("--where {one} --verifiers {one}")] {
            let (status, message) = buyer(&cluster, &format!("{line} {options}")).unwrap_err();
            assert!(status == 1 && message.contains("--verifiers QUERY"), "{line}: {message}");
        }
    }
    for line in planned {
        let (status, message) = buyer(&cluster, &format!("{line} --verifiers false")).unwrap_err();
        assert!(status == 1 && message.contains("--verifiers QUERY"), "{line}: {message}");
        buyer(&cluster, &format!("{line} --plan --where {one} --verifiers true")).unwrap();
    }
    // The only machine that may verify is rented in addition to those that do the work.
    for (line, places) in [(batch.as_str(), "/places"), (PROGRAM, "/rent/machines")] {
        let plan = buyer(&cluster, &format!("{line} --plan --verifiers {one}")).unwrap();
        assert_eq!(workers_in(&cluster, plan.pointer(places).unwrap()).len(), 3, "{plan}");
    }
    assert_eq!(buyer(&cluster, "job list").unwrap(), Value::Array(Vec::new()));
}

#[test]
fn an_unchecked_program_succeeds_unless_a_check_is_required() {
    let mut cluster = order_book(2);
    let single = "--key=buyer.key run --verify --rent 1 --price 1 --total 2";
    let output =
        cluster.command(&format!("{single} -- true").split(' ').collect::<Vec<_>>()).output();
    let (status, notes) =
        output.map(|of| (of.status, String::from_utf8(of.stderr).unwrap())).unwrap();
    assert!(status.success() && notes.contains("--require-check"), "{notes}");

    wait_for_offers(&cluster);
    let required = format!("{single} --require-check -- true");
    let (status, message) = cluster.attempt(&required.split(' ').collect::<Vec<_>>()).unwrap_err();
    assert!(status == 1 && message.contains("the job requires a check"), "{message}");
    assert_eq!(buyer(&cluster, "job list").unwrap().as_array().unwrap().len(), 1);

    // The plan has a verifier, which leaves before the task runs.
    let line = format!("--key=buyer.key {PROGRAM} --require-check --held -- true");
    let mut command = cluster.command(&line.split(' ').collect::<Vec<_>>());
    let running = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let jobs = |cluster: &Cluster| buyer(cluster, "job list").unwrap();
    cluster.until("the job is submitted", |cluster| jobs(cluster).as_array().unwrap().len() == 2);
    cluster.workers[1].terminate();
    buyer(&cluster, &format!("job release {}", jobs(&cluster)[0]["job"].as_str().unwrap()))
        .unwrap();
    let ended = running.wait_with_output().unwrap();
    let notes = String::from_utf8(ended.stderr).unwrap();
    assert!(ended.status.code() == Some(1) && notes.contains("are not verified"), "{notes}");
    let printed = String::from_utf8(ended.stdout).unwrap();
    let result: Value = printed.lines().last().unwrap().parse().unwrap();
    assert_eq!(result["error"]["code"], "unchecked", "{result}");
}
