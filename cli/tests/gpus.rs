//! Workers and commands whose language models run on a GPU give the CPU's results, and a GPU that
//! fails costs its owner nothing. The GPU is a mock, which interprets the shipped PTX on the CPU.
#![allow(clippy::unwrap_used)]

mod experts;
mod numbering;
mod variants;

use crate::{
    cheating::status,
    harness::{
        Cluster, minor,
        trainings::{share, weights},
    },
    inference::{INFER, answered_here, choices, market},
    language_models::{buyer, with_buyer},
    serving::Server,
};
use matrixai_devices::MOCK_DRIVER_ENV;
use matrixai_kernels::gpu::MockDriver;
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Command, Stdio},
};

const TRAIN: &str = "train --data counting.jsonl --layers 1 --width 16 --heads 2 --batch 6 \
                     --learning-rate 0.01 --sync step --seed 5";

fn mock_driver(cluster: &Cluster) -> MockDriver {
    MockDriver::new(Path::new(env!("CARGO_TARGET_TMPDIR")), &cluster.home.path().join("mock"))
        .unwrap()
}

fn is_gpu_machine(cluster: &Cluster, machine: &str) -> bool {
    let found = cluster.run(&["market", "list", "--where", "device == \"cuda\""]);
    found.to_string().contains(machine)
}

/// Gives the first worker a GPU, and returns its driver and the machine. The worker was measured on
/// its CPU, since a mock would take minutes for that, and would then be given no work.
fn add_gpu(cluster: &mut Cluster) -> (MockDriver, String) {
    add_gpu_with_fault(cluster, "")
}

/// Works like [`add_gpu`] for a GPU that has a fault from the start, and still passes its self-test.
fn add_gpu_with_fault(cluster: &mut Cluster, fault: &str) -> (MockDriver, String) {
    let driver = mock_driver(cluster);
    driver.inject(fault).unwrap();
    cluster.workers[0].restart_with(MOCK_DRIVER_ENV, &driver.library());
    assert_eq!(cluster.workers[0].text("device"), "cuda:0");
    let machine = cluster.workers[0].text("machine");
    cluster.until("the machine has a GPU", |cluster| is_gpu_machine(cluster, &machine));
    (driver, machine)
}

#[test]
fn a_gpu_and_two_cpus_train_the_same_weights_and_are_paid() {
    let mut cluster = with_buyer();
    cluster.add_workers(&["0.3"; 3]);
    let (driver, gpu) = add_gpu(&mut cluster);
    let launches = driver.traffic().unwrap().launches;
    buyer(&cluster, &format!("{TRAIN} --steps 16 --here --out here")).unwrap();
    let receipt = buyer(&cluster, &format!("{TRAIN} --steps 16 --machines 3 --out paid")).unwrap();
    assert!(receipt["proof"]["verdict"] == "accepted", "{receipt}");
    assert!(weights(&cluster, "paid") == weights(&cluster, "here"));
    let own = share(&receipt, &gpu);
    assert!(own["tasks"] == 0 || minor(&own["paid"]) > 0, "{receipt}");

    // The mock is so slow that the CPUs may have taken over all its examples. As the cheaper one of
    // two machines, it computes them all, and the other only checks them.
    let pair = format!("machine==\"{gpu}\"||machine==\"{}\"", cluster.workers[1].text("machine"));
    let line = format!("{TRAIN} --steps 16 --machines 1 --where {pair} --out alone");
    let receipt = buyer(&cluster, &line).unwrap();
    assert!(receipt["proof"]["verdict"] == "accepted", "{receipt}");
    assert!(weights(&cluster, "alone") == weights(&cluster, "here"));
    let own = share(&receipt, &gpu);
    assert!(own["tasks"] == 96 && minor(&own["paid"]) > 0, "{receipt}");
    assert!(
        driver.traffic().unwrap().launches > launches + 1_000 && is_gpu_machine(&cluster, &gpu)
    );
    cluster.run(&["proof", "verify", "paid", "--all"]);
    cluster.assert_conserved();
}

/// Injects a fault into a running training, which must still succeed without a conviction. Returns
/// the cluster and the GPU's machine.
fn train_with_fault(fault: &str) -> (Cluster, String) {
    let mut cluster = with_buyer();
    cluster.add_workers(&["0.3"; 3]);
    let (driver, gpu) = add_gpu(&mut cluster);
    buyer(&cluster, &format!("{TRAIN} --steps 300 --here --out here")).unwrap();
    let launches = driver.traffic().unwrap().launches;
    // A lack of memory can show only while the model is loaded, so that fault must precede the job.
    let is_memory_fault = fault.starts_with("memory");
    if is_memory_fault {
        driver.inject(fault).unwrap();
    }
    let submitted = buyer(&cluster, &format!("{TRAIN} --steps 300 --machines 3 --detach")).unwrap();
    let job = submitted["job"].as_str().unwrap();
    if !is_memory_fault {
        cluster.until("the GPU trains", |_| driver.traffic().unwrap().launches > launches + 2_000);
        driver.inject(fault).unwrap();
    }
    let closed =
        cluster.follow(&hex::decode(job).unwrap(), "it is closed", |job| job.closed_ms > 0);
    assert_eq!(closed.state, "settled", "{}", closed.reason);
    let receipt = buyer(&cluster, &format!("job result {job} --model paid")).unwrap();
    assert!(weights(&cluster, "paid") == weights(&cluster, "here"));
    assert_ne!(share(&receipt, &gpu)["standing"], "guilty", "{receipt}");
    assert_ne!(status(&cluster, &gpu), "suspended");
    let log = fs::read_to_string(cluster.home.path().join("worker-1/log.txt")).unwrap();
    assert!(
        log.lines().any(|line| line.contains("a task failed") && line.contains("internal")),
        "{log}"
    );
    cluster.assert_conserved();
    (cluster, gpu)
}

#[test]
fn a_gpu_that_flips_a_bit_is_withdrawn_without_a_conviction() {
    let (cluster, gpu) = train_with_fault("flip exact_adamw");
    cluster.until("the GPU is withdrawn", |cluster| !is_gpu_machine(cluster, &gpu));
}

#[test]
fn a_gpu_that_disappears_is_withdrawn_without_a_conviction() {
    let (cluster, gpu) = train_with_fault("lost exact_round");
    cluster.until("the GPU is withdrawn", |cluster| !is_gpu_machine(cluster, &gpu));
}

#[test]
fn a_gpu_without_memory_gives_the_training_back() {
    let (cluster, gpu) = train_with_fault("memory 1000");
    assert!(is_gpu_machine(&cluster, &gpu));
}

#[test]
fn a_gpu_answers_like_the_cpus_and_commits_to_nothing_once_it_is_faulty() {
    let mut cluster = market(&["0.3"; 3], 3);
    let (driver, gpu) = add_gpu(&mut cluster);
    let expected = answered_here(&cluster);
    let line = format!("{INFER} --machines 1 --where device==\"cuda\" --out alone");
    let launches = driver.traffic().unwrap().launches;
    buyer(&cluster, &line).unwrap();
    assert!(
        choices(&cluster, "alone") == expected
            && driver.traffic().unwrap().launches > launches + 1_000
    );
    assert_eq!(cluster.run(&["proof", "verify", "alone", "--all"])["holds"], true);

    driver.inject("flip exact_quantised_narrow").unwrap();
    let result = buyer(&cluster, &format!("{INFER} --machines 3 --out faulty")).unwrap();
    assert!(
        choices(&cluster, "faulty") == expected && result["market"]["rejected"] == json!([]),
        "{result}"
    );
    cluster.until("the GPU is withdrawn", |cluster| !is_gpu_machine(cluster, &gpu));
    assert_ne!(status(&cluster, &gpu), "suspended");
    cluster.assert_conserved();
}

/// Returns a command of the buyer that has the mock driver.
fn with_driver(cluster: &Cluster, driver: &MockDriver, line: &str) -> Command {
    let mut command = cluster.command(&line.split_whitespace().collect::<Vec<_>>());
    command.env(MOCK_DRIVER_ENV, driver.library());
    command
}

#[test]
fn local_commands_use_a_sound_gpu_and_pass_over_a_faulty_one() {
    let cluster = with_buyer();
    let driver = mock_driver(&cluster);
    let run = |line: &str| {
        let output = with_driver(&cluster, &driver, line).output().unwrap();
        let printed: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        (
            output.status.code().unwrap(),
            printed["text"].clone(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    let train = |options: &str| run(&format!("{TRAIN} --steps 2 --here {options}"));
    assert!(!train("--device cpu --out cpu").2.contains("cuda"));
    assert!(
        train("--device cuda:1 --out gpu").2.contains("computing on cuda:1 (MatrixAI mock GPU")
    );
    assert!(weights(&cluster, "gpu") == weights(&cluster, "cpu"));
    let generate =
        |options: &str| run(&format!("generate cpu one --seed 1 --max-tokens 8 {options}"));
    let (text, on_gpu) = (generate("--device cpu").1, generate(""));
    assert!(text.is_string(), "{text}");
    assert!(on_gpu.1 == text && on_gpu.2.contains("computing on cuda:0"), "{}", on_gpu.2);

    let serve = "serve --here --model cpu --name m --listen 127.0.0.1:0";
    let server = Server::start(&mut with_driver(&cluster, &driver, serve));
    assert!(server.ready["kv_cache_bytes"].as_u64().unwrap() <= 128 << 20, "{}", server.ready);
    let request = json!({ "model": "m", "prompt": "one", "max_tokens": 2 });
    for (fault, expected) in [("", 200), ("lost exact_embed", 503)] {
        driver.inject(fault).unwrap();
        assert_eq!(server.request("completions", None, &request).0, expected);
        assert_eq!(server.request_path("/health", None, &Value::Null).0, expected);
    }
    server.stop("-INT");

    driver.inject("flip exact_norm").unwrap();
    let (code, instead, notes) = generate("");
    assert!(notes.contains("computing on the CPU"), "{notes}");
    assert!(code == 0 && instead == text && notes.contains("wrong result for norms"), "{notes}");
    for (device, reason) in [("cuda:0", "has failed its self-test"), ("cuda:2", "there is no GPU")]
    {
        let (code, _, notes) = generate(&format!("--device {device}"));
        assert!(code == 1 && notes.contains(reason), "{notes}");
    }

    for (fault, reason) in [("init 803", "CUDA error 803"), ("open 46", "CUDA error 46")] {
        driver.inject(fault).unwrap();
        let (code, instead, notes) = generate("");
        assert!(code == 0 && instead == text && notes.contains(reason), "{notes}");
        let (code, _, notes) = generate("--device cuda:0");
        assert!(code == 1 && notes.contains(reason), "{notes}");
    }
    driver.inject("init 100").unwrap();
    assert!(!generate("").2.contains("CUDA"), "a driver without a GPU is no error");
}

#[test]
fn each_gpu_of_a_host_can_be_a_machine_of_its_own() {
    let cluster = with_buyer();
    let driver = mock_driver(&cluster);
    let join = &cluster.addresses()[0];
    let line = format!(
        "worker --join {join} --data host --owner buyer.key --device all --exit-with-parent"
    );
    let mut command = with_driver(&cluster, &driver, &line);
    let mut host =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(host.stdout.take().unwrap()).lines();
    let mut ready: Vec<Value> =
        lines.by_ref().take(2).map(|line| line.unwrap().parse().unwrap()).collect();
    ready.sort_by_key(|line| line["device"].to_string());
    assert_eq!([&ready[0]["device"], &ready[1]["device"]], ["cuda:0", "cuda:1"]);
    cluster.until("both machines have enrolled", |cluster| {
        let machines = cluster.run(&["market", "list", "--all"]).to_string();
        ready.iter().all(|line| machines.contains(line["machine"].as_str().unwrap()))
    });
    // Standard output closes only when all three processes have ended.
    assert!(Command::new("kill").arg(host.id().to_string()).status().unwrap().success());
    assert!(lines.next().is_none() && host.wait().unwrap().success());
}
