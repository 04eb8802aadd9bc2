//! A worker's tuned kernels do verified work, and a faulty one makes it fall back to the baseline
//! without a conviction.

use super::{add_gpu, add_gpu_with_fault, is_gpu_machine, mock_driver, with_driver};
use crate::{
    cheating::status,
    harness::{Cluster, minor, trainings::share},
    inference::{INFER, answered_here, choices, market},
    language_models::{buyer, with_buyer},
};
use matrixai_devices::GPU_KERNELS_ENV;
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::gguf;
use matrixai_texts::scratch::{self, ModelSizeOptions};
use serde_json::{Value, json};
use std::fs;

/// In int8, the forward pass multiplies this model's own codes on tensor cores, and the backward
/// pass requantises them first.
const FINE_TUNE: &str = "train --model small.gguf --data counting.jsonl --steps 2 --batch 2 \
                         --seed 5 --sequence 128 --sync step --precision int8";
/// No launch of the self-test has this many blocks, whereas the products of both models do.
const LARGE_FAULT: &str = "large exact_tensor 10";
const FALLBACK: &str = "falls back to a slower baseline kernel";

fn write_small_model(cluster: &Cluster) {
    let size = ModelSizeOptions { layers: Some(1), width: Some(64), heads: None, inner: Some(192) };
    let decoder = scratch::decoder(size, 0, gguf::BYTE_TOKENIZER_TOKENS, 2_048).unwrap();
    let model = gguf::random_model("llama", &decoder, WeightFormat::Q8_0, 1).unwrap();
    fs::write(cluster.home.path().join("small.gguf"), model.finish()).unwrap();
}

/// Whether the log of the GPU's worker has a line with all these parts.
fn has_logged(cluster: &Cluster, parts: &[&str]) -> bool {
    let log = fs::read_to_string(cluster.home.path().join("worker-1/log.txt")).unwrap();
    log.lines().any(|line| parts.iter().all(|part| line.contains(part)))
}

/// Lets the GPU compute every example of a fine-tune, which a CPU checks.
fn fine_tune_on_gpu(cluster: &Cluster, gpu: &str) {
    write_small_model(cluster);
    let adapter = |out: &str| {
        fs::read(cluster.home.path().join(out).join("adapter_model.safetensors")).unwrap()
    };
    buyer(cluster, &format!("{FINE_TUNE} --here --out tuned-here")).unwrap();
    let pair = format!("machine==\"{gpu}\"||machine==\"{}\"", cluster.workers[1].text("machine"));
    let line = format!("{FINE_TUNE} --machines 1 --where {pair} --out tuned");
    let receipt = buyer(cluster, &line).unwrap();
    assert!(receipt["proof"]["verdict"] == "accepted", "{receipt}");
    assert!(adapter("tuned") == adapter("tuned-here"));
    let own = share(&receipt, gpu);
    assert!(own["tasks"] == 4 && minor(&own["paid"]) > 0, "{receipt}");
    cluster.run(&["proof", "verify", "tuned", "--all"]);
}

/// Lets the GPU answer a whole batch, and returns the answers.
fn answer_on_gpu(cluster: &Cluster) -> Vec<(Value, Value)> {
    let expected = answered_here(cluster);
    buyer(cluster, &format!("{INFER} --machines 1 --where device==\"cuda\" --out alone")).unwrap();
    assert!(choices(cluster, "alone") == expected);
    assert_eq!(cluster.run(&["proof", "verify", "alone", "--all"])["holds"], true);
    expected
}

fn assert_uses_tensor_cores(cluster: &Cluster) {
    for kernel in ["tensor_cores", "int8"] {
        assert!(has_logged(cluster, &["has chosen a kernel", kernel, "correct and faster"]));
    }
    assert!(declares_int8_speed(cluster));
}

fn declares_int8_speed(cluster: &Cluster) -> bool {
    let query = "device == \"cuda\" && defined(int8_speedup)";
    let found = cluster.run(&["market", "list", "--where", query]).to_string();
    found.contains(&cluster.workers[0].text("machine"))
}

/// Asserts that the worker has given up its tensor cores for this reason, and has kept its GPU.
fn assert_fell_back(cluster: &Cluster, gpu: &str, reason: &str) {
    cluster.until("the fallback is logged", |cluster| has_logged(cluster, &[FALLBACK, reason]));
    assert!(has_logged(cluster, &[FALLBACK, "tensor_cores"]));
    assert!(is_gpu_machine(cluster, gpu) && !has_logged(cluster, &["the GPU is withdrawn"]));
    assert_ne!(status(cluster, gpu), "suspended");
    cluster.until("the speed in int8 is retracted", |cluster| !declares_int8_speed(cluster));
    cluster.assert_conserved();
}

#[test]
fn tensor_cores_compute_a_verified_fine_tune_and_batch_and_are_given_up_when_they_fail() {
    let mut cluster = market(&["0.3"; 3], 3);
    let (driver, gpu) = add_gpu(&mut cluster);
    assert_uses_tensor_cores(&cluster);
    fine_tune_on_gpu(&cluster, &gpu);
    let expected = answer_on_gpu(&cluster);
    assert!(!has_logged(&cluster, &[FALLBACK]));

    // This fault enters the answers of a model that is still loaded, before the known answers find it.
    driver.inject("flip exact_tensor_narrow_signed").unwrap();
    let result = buyer(&cluster, &format!("{INFER} --machines 3 --out faulty")).unwrap();
    assert!(
        choices(&cluster, "faulty") == expected && result["market"]["rejected"] == json!([]),
        "{result}"
    );
    assert_fell_back(&cluster, &gpu, "gives a wrong result");
}

/// Runs work on a GPU whose fault the self-test cannot find. The comparison at loading must find it,
/// so that the same GPU completes all the work.
fn work_with_large_fault(work: impl FnOnce(&Cluster, &str)) {
    let mut cluster = market(&["0.3"; 3], 3);
    let (_driver, gpu) = add_gpu_with_fault(&mut cluster, LARGE_FAULT);
    assert_uses_tensor_cores(&cluster);
    assert!(!has_logged(&cluster, &[FALLBACK]));
    work(&cluster, &gpu);
    assert!(!has_logged(&cluster, &["work on the GPU was discarded"]));
    assert_fell_back(&cluster, &gpu, "differs from the baseline");
}

#[test]
fn a_tensor_core_fault_at_large_shapes_costs_a_fine_tune_nothing() {
    work_with_large_fault(fine_tune_on_gpu);
}

#[test]
fn a_tensor_core_fault_at_large_shapes_costs_a_batch_nothing() {
    work_with_large_fault(|cluster, _| drop(answer_on_gpu(cluster)));
}

#[test]
fn a_local_command_reports_a_fallback_and_can_avoid_a_kernel_that_crashes() {
    let cluster = with_buyer();
    let driver = mock_driver(&cluster);
    write_small_model(&cluster);
    let generate = |device: &str, kernels: &str| {
        let line = format!("generate small.gguf one --seed 1 --max-tokens 4 --device {device}");
        let mut command = with_driver(&cluster, &driver, &line);
        let output = command.env(GPU_KERNELS_ENV, kernels).output().unwrap();
        let printed: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        (printed["text"].as_str().map(str::to_owned), String::from_utf8(output.stderr).unwrap())
    };
    let (expected, notes) = generate("cpu", "auto");
    assert!(expected.is_some(), "{notes}");

    driver.inject("flip exact_vector_q8_0").unwrap();
    let (text, notes) = generate("cuda:0", "auto");
    let fallback = "the quantised_vector products use the baseline variant";
    assert!(text == expected && notes.contains(fallback), "{notes}");

    driver.inject("lost exact_tensor_wide_signed").unwrap();
    let (text, notes) = generate("cuda:0", "auto");
    assert!(text.is_none() && notes.contains("set MATRIXAI_GPU_KERNELS=baseline"), "{notes}");
    let (text, notes) = generate("cuda:0", "baseline");
    assert!(text == expected && notes.contains("computing on cuda:0"), "{notes}");
    let (text, notes) = generate("cuda:0", "fast");
    assert!(text.is_none() && notes.contains("set it to `auto` or `baseline`"), "{notes}");
}
