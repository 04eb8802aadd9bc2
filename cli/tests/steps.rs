//! Step-synchronous training on real workers gives the weights of `train --here`, whichever
//! machines take part, fail or lie.
#![allow(clippy::unwrap_used)]

pub(crate) mod liar;

use crate::{
    disputes::assert_convicted,
    harness::{
        Cluster, Process,
        machine::Machine,
        minor,
        trainings::{share, weights},
    },
    language_models::{add_buyer, buyer, with_buyer},
    proofs,
};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::gguf;
use matrixai_proto::v1::Job;
use matrixai_texts::scratch::{self, ModelSizeOptions};
use serde_json::Value;
use std::fs;
use tokio::runtime::Builder;

const TRAIN: &str = "train --data counting.jsonl --layers 1 --width 32 --heads 2 --batch 10 \
                     --learning-rate 0.01 --sync step --seed 5";

fn trained_here(cluster: &Cluster, steps: u32) -> Vec<u8> {
    buyer(cluster, &format!("{TRAIN} --steps {steps} --here --out here")).unwrap();
    weights(cluster, "here")
}

#[test]
fn one_two_and_five_unlike_machines_train_the_same_weights() {
    let mut cluster = add_buyer(Cluster::start_replicated());
    cluster.add_workers(&["0.4", "0.3", "0.3", "0.2", "0.2"]);
    let expected = trained_here(&cluster, 40);
    for machines in [1, 2, 5] {
        let line = format!("{TRAIN} --steps 40 --machines {machines} --out on-{machines}");
        let receipt = buyer(&cluster, &line).unwrap();
        assert!(receipt["proof"]["verdict"] == "accepted", "{receipt}");
        assert!(weights(&cluster, &format!("on-{machines}")) == expected, "{machines} machines");
        // A single machine needs a second one, which computes no examples and is paid for checks.
        let shares = receipt["shares"].as_array().unwrap();
        assert_eq!(shares.len(), machines.max(2), "{receipt}");
        let examples = shares.iter().map(|share| share["tasks"].as_u64().unwrap());
        assert_eq!(examples.clone().sum::<u64>(), 400, "{receipt}");
        assert!(machines > 1 || examples.min() == Some(0), "{receipt}");
    }
    cluster.assert_conserved();
    cluster.workers.iter_mut().chain(&mut cluster.coordinators).for_each(|process| process.kill());
    proofs::verifies_and_forgeries_fail(&cluster.home.path().join("on-5"));
}

#[test]
fn two_machines_of_one_owner_share_a_training() {
    let mut cluster = with_buyer();
    cluster.add_workers(&["0.3"; 3]);
    let (directory, join) = (cluster.home.path().join("worker-4"), cluster.addresses().remove(0));
    fs::create_dir(&directory).unwrap();
    let line = format!("worker --join {join} --data data --owner ../trainer-1.key --cpu-limit 0.3");
    cluster.workers.push(Process::start(&directory, &line.split(' ').collect::<Vec<_>>()));
    cluster.measure_workers();
    let second = cluster.workers[3].text("machine");
    cluster.run(&["offer", "make", &second, "--price", "0.5", "--key", "trainer-1.key"]);

    let receipt = buyer(&cluster, &format!("{TRAIN} --steps 40 --machines 4 --out paid")).unwrap();
    assert_eq!(receipt["shares"].as_array().unwrap().len(), 4, "{receipt}");
    assert!(weights(&cluster, "paid") == trained_here(&cluster, 40));
    cluster.run(&["proof", "verify", "paid", "--all"]);
    cluster.assert_conserved();
}

#[test]
fn an_adapter_of_an_uploaded_gguf_file_is_trained_over_tls() {
    let mut cluster = add_buyer(Cluster::builder().tls().start());
    cluster.add_workers(&["0.3"; 2]);
    let home = cluster.home.path();
    let size = ModelSizeOptions { layers: Some(1), width: Some(64), heads: None, inner: Some(128) };
    let decoder = scratch::decoder(size, 0, gguf::BYTE_TOKENIZER_TOKENS, 128).unwrap();
    let base = gguf::random_model("llama", &decoder, WeightFormat::Q8_0, 1).unwrap().finish();
    fs::write(home.join("base.gguf"), &base).unwrap();

    let train = "train --model base.gguf --data counting.jsonl --steps 4 --sync step --seed 5";
    buyer(&cluster, &format!("{train} --here --out here")).unwrap();
    let receipt = buyer(&cluster, &format!("{train} --machines 2 --out copied")).unwrap();
    cluster.run(&["generate", "copied", "one two", "--max-tokens", "2"]);
    // `train` has copied the base model into the proof, whereas `job result` must download it.
    fs::remove_file(home.join("base.gguf")).unwrap();
    let job = receipt["job"].as_str().unwrap();
    buyer(&cluster, &format!("job result {job} --model downloaded")).unwrap();
    let adapter = |name| fs::read(home.join(name).join("adapter_model.safetensors")).unwrap();
    for directory in ["copied", "downloaded"] {
        assert!(adapter(directory) == adapter("here"), "{directory}");
        cluster.run(&["proof", "verify", directory]);
    }
}

/// Returns the position of the worker with the highest measured speed.
pub(crate) fn fastest_worker(cluster: &Cluster) -> usize {
    cluster.workers_by_speed().pop().unwrap()
}

/// Submits a job while a worker is off the market, and offers that worker at the lowest price once
/// the job has its members. If it is the fastest, the order then admits it as a replacement, however
/// much the measured speeds of equal workers differ.
pub(crate) fn submit_with_spare(cluster: &Cluster, train: &str, worker: usize) -> Value {
    let spare = &cluster.workers[worker].text("machine");
    let key = format!("trainer-{}.key", worker + 1);
    cluster.run(&["offer", "withdraw", spare, "--key", &key]);
    let submitted = buyer(cluster, &format!("{train} --detach")).unwrap();
    let id = hex::decode(submitted["job"].as_str().unwrap()).unwrap();
    cluster.follow(&id, "it has two members", |job| job.shares.len() >= 2);
    cluster.run(&["offer", "make", spare, "--price", "0.5", "--by-hour", "--key", &key]);
    submitted
}

#[test]
fn the_weights_survive_the_loss_of_a_machine_and_of_the_aggregator() {
    const STEPS: u32 = 2_500;
    let mut cluster = add_buyer(Cluster::start_replicated());
    cluster.add_workers(&["0.3"; 4]);
    let train = format!("{TRAIN} --steps {STEPS} --machines 3");
    let submitted = submit_with_spare(&cluster, &train, fastest_worker(&cluster));
    let job = submitted["job"].as_str().unwrap();
    let id = hex::decode(job).unwrap();
    let verified = |job: &Job| job.steps.as_ref().map_or(0, |steps| steps.verified_rounds);

    let running = cluster.follow(&id, "a segment is verified", |job| verified(job) >= 1);
    let lost = hex::encode(&running.shares[0].machine);
    cluster.workers.iter_mut().find(|worker| worker.text("machine") == lost).unwrap().kill();
    // The lost machine was at most three segments ahead, so a later one is verified only after the
    // replacement has caught up. The scheduler may find the replacement too slow for any example,
    // so the next test covers its shares.
    let replaced = cluster.follow(&id, "the replacement has caught up", |job| {
        job.shares.len() == 4 && verified(job) > verified(&running) + 3
    });

    let aggregator = replaced.steps.unwrap().aggregator;
    cluster.coordinators[usize::try_from(aggregator).unwrap() - 1].kill();
    let closed = cluster.follow(&id, "it is closed", |job| job.closed_ms > 0);
    assert_eq!(closed.state, "settled", "{}", closed.reason);
    assert_ne!(closed.steps.unwrap().aggregator, aggregator);

    let receipt = buyer(&cluster, &format!("job result {job} --model survived")).unwrap();
    assert!(weights(&cluster, "survived") == trained_here(&cluster, STEPS));
    assert!(minor(&share(&receipt, &lost)["paid"]) > 0, "{receipt}");
    cluster.run(&["proof", "verify", "survived"]);
}

#[test]
fn a_replacement_continues_the_steps_of_the_only_computing_machine() {
    const STEPS: u32 = 2_000;
    let mut cluster = with_buyer();
    cluster.add_workers(&["0.3"; 3]);
    let train = format!("{TRAIN} --steps {STEPS} --machines 1");
    let submitted = submit_with_spare(&cluster, &train, fastest_worker(&cluster));
    let job = submitted["job"].as_str().unwrap();
    let id = hex::decode(job).unwrap();
    let running = cluster.follow(&id, "a segment is verified", |job| {
        job.steps.as_ref().is_some_and(|steps| steps.verified_rounds >= 1)
    });
    let lost = hex::encode(&running.shares.iter().find(|share| share.tasks > 0).unwrap().machine);
    cluster.workers.iter_mut().find(|worker| worker.text("machine") == lost).unwrap().kill();
    let closed = cluster.follow(&id, "it is closed", |job| job.closed_ms > 0);
    assert_eq!(closed.state, "settled", "{}", closed.reason);
    assert!(closed.shares.get(2).is_some_and(|share| share.tasks > 0), "{:?}", closed.shares);
    buyer(&cluster, &format!("job result {job} --model continued")).unwrap();
    assert!(weights(&cluster, "continued") == trained_here(&cluster, STEPS));
}

#[test]
fn a_machine_that_sends_false_gradients_is_named_and_its_steps_are_redone() {
    let mut cluster = with_buyer();
    cluster.add_workers(&["0.3"; 3]);
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let cheat = cluster.workers[2].text("machine");
    let liar = liar::FalseShares::new(cluster.addresses());
    Machine::take_over(&mut cluster, 2).serve(&runtime, liar);
    let receipt =
        buyer(&cluster, &format!("{TRAIN} --steps 48 --machines 3 --public --out redone")).unwrap();
    assert!(weights(&cluster, "redone") == trained_here(&cluster, 48));
    let cheat_share = share(&receipt, &cheat);
    assert!(cheat_share["standing"] == "guilty" && minor(&cheat_share["paid"]) == 0, "{receipt}");
    assert_convicted(&cluster, &cheat);
    cluster.run(&["proof", "verify", "redone", "--all"]);
    cluster.assert_conserved();
}
