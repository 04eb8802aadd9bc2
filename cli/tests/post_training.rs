//! DPO and GRPO on real workers give the adapter of `train --here`, whichever machines take part,
//! fail or lie.
#![allow(clippy::unwrap_used)]

use crate::{
    disputes::assert_convicted,
    harness::{Cluster, machine::Machine, minor, needs, trainings::share},
    inference::random_model,
    language_models::{buyer, with_buyer},
    steps::{
        fastest_worker,
        liar::{FalseShares, Forgery},
        submit_with_spare,
    },
};
use serde_json::{Value, json};
use std::{fs, process::Command};
use tokio::runtime::Builder;

/// The model's tokens are random bytes, so only some of its completions get this reward.
const GRPO: &str = "train --model model.gguf --data prompts.txt --reward regex:[a-z] --group 4 \
                    --max-tokens 4 --batch 6 --rank 2 --learning-rate 0.01 --seed 5";
const DPO: &str = "train --model model.gguf --data pairs.jsonl --batch 6 --rank 2 \
                   --learning-rate 0.01 --seed 5";
const JOB: &str = r#"
[language]
model = "../model.gguf"
data = "../prompts.txt"
rewards = ["regex:[a-z]", "0.5:brief.wasm"]
group = 4
max_tokens = 4
batch = 6
rank = 2
steps = 6
learning_rate = 0.01
seed = 5

[order]
machines = 3
"#;

pub(crate) fn market(cpu_limits: &[&str]) -> Cluster {
    let mut cluster = with_data(with_buyer());
    cluster.add_workers(cpu_limits);
    cluster
}

pub(crate) fn with_data(cluster: Cluster) -> Cluster {
    let home = cluster.home.path();
    let pair =
        |n| json!({ "prompt": format!("Is {n} small?"), "chosen": "Yes.", "rejected": "No" });
    let pairs: String = (0..60).map(|n| format!("{}\n", pair(n))).collect();
    let prompts: String = (0..60).map(|n| format!("Spell {n}.\n")).collect();
    fs::write(home.join("model.gguf"), random_model(1)).unwrap();
    fs::write(home.join("pairs.jsonl"), pairs).unwrap();
    fs::write(home.join("prompts.txt"), prompts).unwrap();
    cluster
}

pub(crate) fn adapter(cluster: &Cluster, directory: &str) -> Vec<u8> {
    fs::read(cluster.home.path().join(directory).join("adapter_model.safetensors")).unwrap()
}

/// Trains on this computer, and asserts that the training had something to learn from.
pub(crate) fn trained_here(cluster: &Cluster, train: &str) -> (Vec<u8>, Value) {
    let result = buyer(cluster, &format!("{train} --here --out here")).unwrap();
    let objective = &result["objective"];
    assert!(
        objective["name"] == "dpo" || objective["compared_tokens"].as_u64() > Some(0),
        "{result}"
    );
    (adapter(cluster, "here"), result)
}

#[test]
fn three_unlike_machines_train_the_adapters_of_a_local_run_and_prove_them() {
    let cluster = market(&["0.5", "0.3", "0.2"]);
    let dpo = format!("{DPO} --steps 6");
    let plan = buyer(&cluster, &format!("{dpo} --plan")).unwrap();
    assert!(plan["objective"] == "dpo" && plan["sync"] == "step", "{plan}");
    let receipt = buyer(&cluster, &format!("{dpo} --machines 3 --out dpo")).unwrap();
    assert!(adapter(&cluster, "dpo") == trained_here(&cluster, &dpo).0);
    let evaluations = receipt["objective"]["evaluations"].as_array().unwrap();
    assert!(evaluations.last().unwrap()["margin"].as_f64() > Some(0.0), "{receipt}");
    cluster.run(&["proof", "verify", "dpo", "--all"]);

    let Some(clang) = needs::program("clang") else { return };
    let jobs = cluster.home.path().join("jobs");
    fs::create_dir(&jobs).unwrap();
    fs::write(jobs.join("grpo.toml"), JOB).unwrap();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/examples/rewards/brief.c");
    let arguments = ["--target=wasm32-wasi", "-O2", source, "-o", "brief.wasm"];
    assert!(Command::new(clang).args(arguments).current_dir(&jobs).status().unwrap().success());
    let job = buyer(&cluster, "job submit jobs/grpo.toml --wait").unwrap();
    buyer(&cluster, &format!("job result {} --model grpo", job["job"].as_str().unwrap())).unwrap();
    let grpo = format!("{GRPO} --reward 0.5:jobs/brief.wasm --steps 6");
    assert!(adapter(&cluster, "grpo") == trained_here(&cluster, &grpo).0);
    assert!(
        job["objective"]["failed_groups"] == 0 && job["proof"]["verdict"] == "accepted",
        "{job}"
    );
    cluster.run(&["proof", "verify", "grpo", "--all"]);
    cluster.assert_conserved();
}

#[test]
fn the_reward_rises_and_the_adapter_survives_the_loss_of_a_machine() {
    let mut cluster = market(&["0.3"; 3]);
    let train = format!("{GRPO} --steps 600");
    let submitted = buyer(&cluster, &format!("{train} --machines 3 --detach")).unwrap();
    let job = submitted["job"].as_str().unwrap();
    let id = hex::decode(job).unwrap();
    let running = cluster.follow(&id, "a segment is verified", |job| {
        job.steps.as_ref().is_some_and(|steps| steps.verified_rounds >= 1)
    });
    assert_eq!(running.closed_ms, 0, "the job must still be running");
    let lost = hex::encode(&running.shares[0].machine);
    cluster.workers.iter_mut().find(|worker| worker.text("machine") == lost).unwrap().kill();
    let closed = cluster.follow(&id, "it is closed", |job| job.closed_ms > 0);
    assert_eq!(closed.state, "settled", "{}", closed.reason);
    let receipt = buyer(&cluster, &format!("job result {job} --model survived")).unwrap();
    let (local_adapter, local) = trained_here(&cluster, &train);
    assert!(adapter(&cluster, "survived") == local_adapter);
    // The length of a segment depends on the machines' speeds, and a long first segment already
    // contains much of the rise. The identical local run reports at fixed intervals.
    let first = local["objective"]["steps"][0]["reward"].as_f64().unwrap();
    let segments = receipt["objective"]["steps"].as_array().unwrap();
    let last = segments.last().unwrap()["reward"].as_f64().unwrap();
    assert!(last > first + 0.1, "{first}, {segments:?}");
    cluster.assert_conserved();
}

/// The cheat is the only machine that trains. Beside faster machines it might be dealt no example in
/// the steps that are checked, and would then escape (docs/design/trust-model.md).
fn is_convicted_for_its_first_segment(forgery: Forgery) {
    let mut cluster = market(&["0.3"; 3]);
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let spare = fastest_worker(&cluster);
    // Prices rise with the position, and the cheaper of a job's two machines trains.
    let cheapest = usize::from(spare == 0);
    let cheat = cluster.workers[cheapest].text("machine");
    let liar = FalseShares::new(cluster.addresses()).with(forgery);
    Machine::take_over(&mut cluster, cheapest).serve(&runtime, liar);
    // The job has two checked steps, because the adapter is not yet old in step 0.
    let train = format!("{GRPO} --steps 32");
    let submitted = submit_with_spare(&cluster, &format!("{train} --machines 1 --public"), spare);
    let job = submitted["job"].as_str().unwrap();
    let closed =
        cluster.follow(&hex::decode(job).unwrap(), "it is closed", |job| job.closed_ms > 0);
    assert_eq!(closed.state, "settled", "{}", closed.reason);
    let receipt = buyer(&cluster, &format!("job result {job} --model redone")).unwrap();
    assert!(adapter(&cluster, "redone") == trained_here(&cluster, &train).0, "{receipt}");
    let cheat_share = share(&receipt, &cheat);
    assert!(cheat_share["standing"] == "guilty" && minor(&cheat_share["paid"]) == 0, "{receipt}");
    assert_convicted(&cluster, &cheat);
    cluster.assert_conserved();
}

#[test]
fn a_machine_that_picks_among_samples_is_convicted() {
    is_convicted_for_its_first_segment(Forgery::PickedSamples);
}

#[test]
fn a_machine_that_uses_an_old_adapter_is_convicted() {
    is_convicted_for_its_first_segment(Forgery::OldAdapter);
}

#[test]
fn a_machine_that_inflates_a_reward_is_convicted() {
    is_convicted_for_its_first_segment(Forgery::InflatedReward);
}
