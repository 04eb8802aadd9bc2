//! An adapter that was trained in stages has a proof that verifies without its cluster, and that
//! fails if the adapter or the evidence is altered.
#![allow(clippy::unwrap_used)]

use crate::{inference::market, language_models::buyer};
use matrixai_protocol::sha256;
use serde_json::Value;
use std::{fs, path::Path, process::Command};

const TRAIN: &str =
    "train --model model.gguf --data counting.jsonl --steps 4 --batch 2 --out staged";
const MANIFEST: &str = "proof/stages.json";

#[test]
fn a_training_in_stages_has_a_proof_that_detects_tampering() {
    let cluster = market(&["0.3"; 3], 2);
    let trained = buyer(&cluster, &format!("{TRAIN} --stages 2")).unwrap();
    assert_eq!(trained["has_proof"], true, "{trained}");
    let directory = cluster.home.path().join("staged");
    let verify = |options: &[&str]| proof(&directory, &[&["verify"], options].concat());

    let (sampled, whole, shown) = (verify(&[]), verify(&["--all"]), proof(&directory, &["show"]));
    for check in ["signatures", "checks", "weights", "replays"] {
        assert!(sampled["holds"] == true && sampled["confirmed"][check].is_string(), "{sampled}");
    }
    assert!(whole["holds"] == true && whole["not_checked"]["training"].is_null(), "{whole}");
    assert!(shown["confirmed"]["steps"].as_str().unwrap().contains("2 stages"), "{shown}");

    let job = fs::read_dir(directory.join("proof/jobs")).unwrap().next().unwrap().unwrap().path();
    let mut files = vec![job.join("bundle.pb"), job.join("proof/job.pb")];
    files.extend(["adapter_model.safetensors", "adapter_config.json"].map(|of| directory.join(of)));
    let evidence = fs::read_dir(directory.join("proof")).unwrap().map(|of| of.unwrap().path());
    files.extend(evidence.filter(|path| path.is_file()));
    for path in files {
        let original = fs::read(&path).unwrap();
        fs::write(&path, flipped(&original, original.len() / 2)).unwrap();
        assert_eq!(verify(&[])["error"]["code"], "unproven", "{path:?}");
        fs::write(&path, original).unwrap();
    }

    // A forger who also repairs the manifest is caught by the machines' signatures.
    let (path, manifest) = (directory.join("proof/checkpoint-weights"), directory.join(MANIFEST));
    let (original, listed) = (fs::read(&path).unwrap(), fs::read_to_string(&manifest).unwrap());
    let forged = flipped(&original, 0);
    let [old, new] = [&original, &forged].map(|bytes| hex::encode(sha256(&[bytes])));
    fs::write(&path, forged).unwrap();
    fs::write(&manifest, listed.replace(&old, &new)).unwrap();
    assert_refused(&verify(&[]), "step 4 differs from what the machines signed");
    fs::write(&path, original).unwrap();
    fs::write(&manifest, listed).unwrap();

    fs::remove_dir_all(&job).unwrap();
    assert_refused(&verify(&[]), "has no signed record yet");
    buyer(&cluster, "proof make staged").unwrap();
    assert!(buyer(&cluster, &format!("{TRAIN} --here")).is_err(), "the proof is not overwritten");
    assert_eq!(verify(&[])["holds"], true);
}

/// Runs a `proof` subcommand without a cluster, and returns its JSON.
fn proof(directory: &Path, args: &[&str]) -> Value {
    let mut command = Command::new(env!("CARGO_BIN_EXE_matrixai"));
    command.arg("proof").args(args).arg(directory).args(["--output", "json"]);
    serde_json::from_slice(&command.env_remove("MATRIXAI_CLUSTER").output().unwrap().stdout)
        .unwrap()
}

fn flipped(bytes: &[u8], at: usize) -> Vec<u8> {
    [&bytes[..at], &[bytes[at] ^ 1], &bytes[at + 1..]].concat()
}

#[track_caller]
fn assert_refused(answer: &Value, reason: &str) {
    let text = answer["error"]["text"].as_str().unwrap_or_default();
    assert!(answer["holds"] == false && text.contains(reason), "expected {reason:?}: {answer}");
}
