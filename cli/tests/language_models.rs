//! Language models on real workers are trained, replayed, paid and proven, even when all
//! intermediate data is lost.
#![allow(clippy::unwrap_used)]

use crate::{
    cheating::status,
    harness::{
        Cluster,
        machine::{Behaviour, Machine, SALT},
        minor,
    },
    proofs,
};
use matrixai_language::rounds::delta;
use matrixai_proto::v1::{TaskDone, TaskFailed, assignment::Task, command::Kind};
use serde_json::Value;
use std::fs;
use tokio::runtime::Builder;

const JOB: &str = r#"
[language]
data = "counting.jsonl"
layers = 1
width = 32
heads = 2
inner = 64
batch = 4
steps = 2700
learning_rate = 0.01

[order]
machines = 3
rounds = 6
total_limit = "5"
"#;
const WORDS: [&str; 10] =
    ["one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten"];

pub(crate) fn buyer(cluster: &Cluster, line: &str) -> Result<Value, (i32, String)> {
    cluster.attempt(&line.split(' ').chain(["--key", "buyer.key"]).collect::<Vec<_>>())
}

/// Starts a cluster without workers, and a buyer with money, examples and a job file.
pub(crate) fn with_buyer() -> Cluster {
    add_buyer(Cluster::start())
}

pub(crate) fn add_buyer(cluster: Cluster) -> Cluster {
    let home = cluster.home.path();
    let line = |first: usize| {
        let words: Vec<&str> = WORDS.iter().cycle().skip(first).take(12).copied().collect();
        format!("{{\"text\": \"{}\"}}\n", words.join(" "))
    };
    fs::write(home.join("counting.jsonl"), (0..200).map(line).collect::<String>()).unwrap();
    fs::write(home.join("job.toml"), JOB).unwrap();
    buyer(&cluster, "account new").unwrap();
    buyer(&cluster, "faucet 100").unwrap();
    cluster
}

#[test]
fn rented_machines_train_a_counting_model_and_an_adapter() {
    let mut cluster = add_buyer(Cluster::start_replicated());
    let home = cluster.home.path().to_owned();
    let (code, message) = buyer(&cluster, "job plan job.toml").unwrap_err();
    assert!(code == 1 && message.contains("has 0 measured machines"), "{message}");
    cluster.add_workers(&["0.3", "0.3", "0.3"]);
    let plan = buyer(&cluster, "job plan job.toml").unwrap();
    assert!(plan["steps_per_round"] == 150 && plan["replayed"] == 4, "{plan}");
    // Of 190 examples, three times each, every machine takes a third: in small steps where nobody
    // has named any.
    for (options, batch, steps) in [("", 1, 191), (" --batch 4", 4, 48)] {
        let short = "train --data counting.jsonl --epochs 3 --machines 3 --rounds 1 --plan";
        let plan = buyer(&cluster, &format!("{short}{options}")).unwrap();
        assert!(plan["batch"] == batch && plan["steps_per_round"] == steps, "{plan}");
    }

    let step = "train --data counting.jsonl --sync step --steps 30 --plan";
    let plan = buyer(&cluster, &format!("{step} --machines 3")).unwrap();
    assert!(plan["sync"] == "step" && plan["batch"] == 16 && plan["steps"] == 30, "{plan}");
    for (options, status, reason) in [
        ("--rounds 2", 2, "--rounds applies only to --sync rounds"),
        ("--machines 4", 1, "needs 4 machines, but only 3 offered machines"),
        ("--where cores>4096", 1, "none of the 3 offered machines qualifies"),
    ] {
        let (code, message) = buyer(&cluster, &format!("{step} {options}")).unwrap_err();
        assert!(code == status && message.contains(reason), "{message}");
    }

    // Every machine loses its disk and the coordinators lose their relayed artifacts, so everything
    // is recomputed.
    let job = buyer(&cluster, "job submit job.toml").unwrap()["job"].as_str().unwrap().to_owned();
    let id = hex::decode(&job).unwrap();
    cluster.follow(&id, "a round is done", |job| job.rounds_done >= 1);
    cluster.workers.iter_mut().chain(&mut cluster.coordinators).for_each(|process| process.kill());
    for number in 1..=3 {
        fs::remove_dir_all(home.join(format!("worker-{number}/data/trainings"))).unwrap();
        fs::remove_dir_all(home.join(format!("worker-{number}/data/artifacts"))).unwrap();
        fs::remove_dir_all(home.join(format!("coordinator-{number}/data/artifacts/passing")))
            .unwrap();
    }
    cluster
        .coordinators
        .iter_mut()
        .chain(&mut cluster.workers)
        .for_each(|process| process.restart());
    let closed = cluster.follow(&id, "it is closed", |job| job.closed_ms > 0);
    assert_eq!(closed.state, "settled", "{}", closed.reason);
    let log =
        |number: usize| fs::read_to_string(home.join(format!("worker-{number}/log.txt"))).unwrap();
    assert!((1..=3).any(|number| log(number).contains("a delta is unavailable")));

    let receipt = buyer(&cluster, &format!("job result {job} --model counter")).unwrap();
    assert!(
        receipt["losses"][6].as_f64().unwrap() < 1.0 && minor(&receipt["escrow"]["paid"]) > 0,
        "{receipt}"
    );
    let written = cluster.text(&["generate", "counter", "three four five", "--temperature", "0"]);
    assert!(written.contains("six seven eight"), "{written}");

    // One machine trains alone, starting from the buyer's model. Other machines fetch its
    // checkpoints and replay the following segments.
    let train = "train --model counter --data counting.jsonl --rank 2 --steps 12 --machines 1 \
                 --rounds 3 --out adapter";
    let (code, message) = buyer(&cluster, &format!("{train} --total 0.000001")).unwrap_err();
    assert!(code == 1 && message.contains("is not enough to rent"), "{message}");
    let receipt = buyer(&cluster, train).unwrap();
    assert!(receipt["method"] == "lora" && receipt["proof"]["verdict"] == "accepted", "{receipt}");
    assert!(home.join("adapter/adapter_model.safetensors").exists());
    cluster.assert_conserved();

    cluster.workers.iter_mut().chain(&mut cluster.coordinators).for_each(|process| process.kill());
    cluster.run(&["proof", "verify", "adapter", "--all"]);
    proofs::verifies_and_forgeries_fail(&home.join("counter"));
}

/// A cheat that computes no segment, and avoids reductions, which would expose it.
struct Spoiler {
    /// The bytes that the cheat stores as its delta. If there are none, it names a delta that does
    /// not exist.
    delta: Option<Vec<u8>>,
}

impl Behaviour for Spoiler {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        match task {
            Task::Train(train) => Some(Kind::TaskDone(TaskDone {
                job: train.context?.job,
                round: train.round,
                virtual_worker: *train.virtual_workers.first()?,
                attempt: train.attempt,
                delta: match &self.delta {
                    Some(delta) => machine.store(delta.clone()).await,
                    None => vec![7; 32],
                },
                sealed_trace: SALT.to_vec(),
                ..TaskDone::default()
            })),
            Task::Reduce(reduce) => {
                let (job, reason) = (reduce.context?.job, "internal".to_owned());
                Some(Kind::TaskFailed(TaskFailed { job, reason, ..TaskFailed::default() }))
            }
            _ => None,
        }
    }
}

#[test]
fn withheld_deltas_and_faked_divergence_are_caught_and_training_finishes() {
    let mut cluster = with_buyer();
    cluster.add_workers(&["0.3"; 4]);
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    // Segments are assigned in proportion to the measured speeds, so a slow cheat might get none.
    let [_, _, second, fastest] = cluster.workers_by_speed().try_into().unwrap();
    for (worker, delta) in [(second, None), (fastest, Some(delta::diverged(3)))] {
        Machine::take_over(&mut cluster, worker).serve(&runtime, Spoiler { delta });
    }
    let train = "train --data counting.jsonl --layers 1 --width 32 --steps 80 --machines 4 \
                 --rounds 2 --out counter";
    let receipt = buyer(&cluster, train).unwrap();
    assert!(receipt["rounds"] == 2 && receipt["proof"]["verdict"] == "accepted", "{receipt}");
    for (position, worker) in cluster.workers.iter().enumerate() {
        let lied = [second, fastest].contains(&position);
        let machine = worker.text("machine");
        let share = receipt["shares"]
            .as_array()
            .unwrap()
            .iter()
            .find(|share| share["machine"] == machine)
            .unwrap();
        assert_eq!(
            (status(&cluster, &machine) == "suspended", minor(&share["paid"]) == 0),
            (lied, lied),
            "{share}"
        );
    }
    cluster.run(&["proof", "verify", "counter", "--all"]);
    cluster.assert_conserved();
}
