//! Checks that a model's directory verifies without its cluster, and that forged copies are refused
//! with the reason. The training tests call this module.
#![allow(clippy::unwrap_used)]

use matrixai_proto::{
    envelope::{ATTESTATION, Signer},
    v1,
};
use matrixai_protocol::philox::Draw;
use prost::Message as _;
use serde_json::{Value, json};
use std::{fs, path::Path, process::Command};
use tempfile::TempDir;

const RECEIPT: &str = "receipt.json";
const RECORD: &str = "proof/job.pb";
const GENESIS: &str = "proof/genesis.pb";
const SIGNATURES: &str = "proof/signatures.json";

pub(crate) fn verifies_and_forgeries_fail(folder: &Path) {
    honest_copy(folder);
    altered_receipts(folder);
    altered_files(folder);
    other_signers(folder);
    lying_coordinators(folder);
}

fn honest_copy(folder: &Path) {
    let copy = FolderCopy::of(folder);
    fs::remove_file(copy.0.path().join("proof.svg")).unwrap();
    let shown = copy.answer(&["show"], 0);
    assert_eq!(shown["conditions"].as_array().unwrap().len(), 7);
    assert_eq!(shown["curves"]["steps"].as_array().unwrap().len(), shown["rounds"]);
    assert_eq!(copy.read("proof.svg"), fs::read(folder.join("proof.svg")).unwrap());
    let all =
        copy.answer(&["verify", "--all", "--cluster-id", shown["cluster_id"].as_str().unwrap()], 0);
    assert!(all["holds"] == true && all["confirmed"]["replays"].is_string(), "{all}");
    assert!(
        all["confirmed"]["training"].is_string() && all["not_checked"]["cluster"].is_null(),
        "{all}"
    );
    copy.refused(&["--cluster-id", &"00".repeat(32)], "it comes from cluster");
    copy.edit(RECEIPT, |receipt| receipt["shares"][0]["speed_now"] = json!(1));
    let quick = copy.answer(&["verify", "--quick"], 0);
    assert!(
        quick["confirmed"]["replays"].is_null() && quick["not_checked"]["replays"].is_string(),
        "{quick}"
    );
    assert!(quick["not_checked"]["fields"].as_str().unwrap().contains("speed_now"), "{quick}");
    assert!(quick["not_checked"]["files"].as_str().unwrap().contains("proof.svg"), "{quick}");
}

fn altered_receipts(folder: &Path) {
    for (pointer, value, place) in [
        ("/shares/0/paid", json!("1000"), ".shares[0].paid"),
        ("/conditions/1/statistics/0/value", json!(0.123), ".conditions[1].statistics[0].value"),
    ] {
        let copy = FolderCopy::of(folder);
        copy.edit(RECEIPT, |receipt| *receipt.pointer_mut(pointer).unwrap() = value);
        copy.refused(&[], place);
    }
    let copy = FolderCopy::of(folder);
    if copy.answer(&["show"], 0)["evaluation"].is_object() {
        copy.edit(RECEIPT, |receipt| receipt["evaluation"]["baseline"] = json!(0.001));
        copy.refused(&[], ".evaluation.baseline");
        // Receipts of earlier versions have no evaluation of the model.
        copy.edit(RECEIPT, |receipt| drop(receipt.as_object_mut().unwrap().remove("evaluation")));
        copy.answer(&["verify", "--quick"], 0);
    }
    copy.write(RECEIPT, &[br#"{"rounds":999,"#, &copy.read(RECEIPT)[1..]].concat());
    copy.refused(&[], "a field twice");
}

/// Checks one file of each kind with a flipped bit, truncated, and missing.
fn altered_files(folder: &Path) {
    let (copy, mut draw, mut names) =
        (FolderCopy::of(folder), Draw::new(&[1; 32], 0), files(folder));
    names.dedup_by_key(|name| name.replace(char::is_numeric, ""));
    for name in names
        .iter()
        .filter(|name| !["proof.svg", "README.md", ".matrixai"].contains(&name.as_str()))
    {
        let (bytes, reason) = (copy.read(name), name.trim_start_matches("proof/"));
        let at = draw.below(bytes.len() as u64 - 2) as usize;
        // In these two files, the flipped bit may fall on insignificant whitespace.
        if name != RECEIPT && name != SIGNATURES {
            copy.write(name, &[&bytes[..at], &[bytes[at] ^ 1], &bytes[at + 1..]].concat());
            copy.refused(&[], reason);
        }
        copy.write(name, &bytes[..at]);
        copy.refused(&[], reason);
        fs::remove_file(copy.0.path().join(name)).unwrap();
        copy.refused(&[], reason);
        copy.write(name, &bytes);
    }
    let other = ["model.safetensors", "adapter_model.safetensors"]
        .into_iter()
        .find(|name| !folder.join(name).exists());
    copy.write(other.unwrap(), b"other weights");
    copy.refused(&[], "not produced by this training job");
    let damaged = copy.answer(&["verify"], 1).to_string();
    assert!(!damaged.contains("dispute open"), "a damaged file is no reason for a dispute");
}

fn other_signers(folder: &Path) {
    let copy = FolderCopy::of(folder);
    let signatures: serde_json::Map<_, _> = serde_json::from_slice(&copy.read(SIGNATURES)).unwrap();
    let [(key, own), (_, other), ..] = Vec::from_iter(&signatures)[..] else {
        panic!("{signatures:?}")
    };
    copy.edit(SIGNATURES, |all| all[key] = other.clone());
    copy.refused(&[], &format!("the signature of {key}"));
    copy.edit(SIGNATURES, |all| *all = json!({ key: own, key.to_uppercase(): own }));
    copy.refused(&[], "1 of the 3 coordinators");
    let successor = copy.sign_again(|_| ());
    copy.refused(&[], "0 of the 3 coordinators");
    copy.answer(&["verify", "--quick", "--coordinator", &successor], 0);
}

/// Values that can be recomputed are verified, even if the coordinators signed them.
fn lying_coordinators(folder: &Path) {
    fn proof(job: &mut v1::Job) -> &mut v1::Proof {
        job.proof.as_mut().unwrap()
    }
    let lie = |reason: &str, change: fn(&mut v1::Job)| {
        let copy = FolderCopy::of(folder);
        copy.refused(&["--coordinator", &copy.sign_again(change)], reason);
    };
    lie("did not accept", |job| proof(job).verdict = "rejected".into());
    lie("malformed", |job| job.spec.as_mut().unwrap().virtual_workers = 0);
    lie("not its last checkpoint", |job| job.model[0] ^= 1);
    lie("leaf 1", |job| job.rounds[1].deltas[0][0] ^= 1);
    lie("Merkle root does not match", |job| proof(job).root[0] ^= 1);
    lie("what it held", |job| job.escrow.as_mut().unwrap().fees = u128::MAX.to_string());
    lie("what the escrow paid", |job| job.shares[0].paid.push('1'));
    lie("the share of machine", |job| job.shares[0].tasks += 1);
    lie("own owner", |job| job.shares.iter_mut().for_each(|share| share.account = vec![1; 20]));
    if FolderCopy::of(folder).answer(&["show"], 0)["sync"] == "step" {
        lie("names another round", |job| proof(job).replayed[0].segment = u64::MAX);
        lie("has no passed check", |job| proof(job).replayed.truncate(1));
        lie("--all recomputes the whole training", |job| {
            proof(job).replayed.iter_mut().for_each(|check| check.verifier = check.prover.clone());
        });
        return;
    }
    lie("malformed", |job| proof(job).replayed[0].segment = u64::MAX);
    lie("a different prover", |job| {
        proof(job).replayed[0].prover = proof(job).replayed[0].verifier.clone()
    });
    lie("were replayed, but", |job| proof(job).replayed.truncate(1));

    let copy = FolderCopy::of(folder);
    let liar = copy.sign_again(|job| proof(job).replayed[0].trace_root = vec![0; 32]);
    copy.edit(RECEIPT, |receipt| {
        receipt["proof"]["replayed"][0]["trace_root"] = json!("00".repeat(32))
    });
    copy.refused(&["--coordinator", &liar], "segment 0 gives a different trace");
    copy.refused(&["--coordinator", &liar], "run `matrixai dispute open");
    absent_verifiers(folder);
}

/// A job that was paid without a replay and without an accuracy still has a valid proof.
fn absent_verifiers(folder: &Path) {
    let copy = FolderCopy::of(folder);
    let signer = copy.sign_again(|job| {
        let replay = &mut job.proof.as_mut().unwrap().replayed[0];
        (replay.state, replay.verifier, replay.trace_root) = ("unchecked".into(), vec![], vec![]);
        job.accuracy = None;
    });
    let derived =
        matrixai_client::receipt::to_json(&v1::Job::decode(&copy.read(RECORD)[..]).unwrap());
    copy.edit(RECEIPT, |receipt| {
        ["proof", "accuracy"].into_iter().for_each(|name| receipt[name] = derived[name].clone());
        // The real coordinators have signed the receipt of the original job.
        receipt
            .as_object_mut()
            .unwrap()
            .retain(|name, _| name != "signatures" && name != "tolerates");
    });
    let answer = copy.answer(&["verify", "--coordinator", &signer], 0);
    let sample = answer["not_checked"]["sample"].as_str().unwrap();
    assert!(
        sample.ends_with("segment 0") && answer["confirmed"]["replays"].is_string(),
        "{answer}"
    );
    assert!(answer["confirmed"]["accuracy"].is_null(), "{answer}");
}

/// Returns the sorted files of a model's directory and of its proof.
fn files(folder: &Path) -> Vec<String> {
    let entries = [folder, &folder.join("proof")].map(|within| fs::read_dir(within).unwrap());
    let paths = entries
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_file());
    let mut names: Vec<String> =
        paths.map(|path| path.strip_prefix(folder).unwrap().display().to_string()).collect();
    names.sort();
    names
}

/// A copy of a model's directory for tampering.
struct FolderCopy(TempDir);

impl FolderCopy {
    fn of(folder: &Path) -> Self {
        let copy = Self(tempfile::tempdir().unwrap());
        fs::create_dir(copy.0.path().join("proof")).unwrap();
        files(folder)
            .iter()
            .for_each(|name| copy.write(name, &fs::read(folder.join(name)).unwrap()));
        copy
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.0.path().join(name)).unwrap()
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::write(self.0.path().join(name), bytes).unwrap();
    }

    fn edit(&self, name: &str, change: impl FnOnce(&mut Value)) {
        let mut value = serde_json::from_slice(&self.read(name)).unwrap();
        change(&mut value);
        self.write(name, value.to_string().as_bytes());
    }

    /// Modifies the ledger's record and signs it with a key that is not in the genesis. Returns
    /// that key.
    fn sign_again(&self, change: fn(&mut v1::Job)) -> String {
        let mut job = v1::Job::decode(self.read(RECORD).as_slice()).unwrap();
        change(&mut job);
        let cluster_id = matrixai_coordinator::bootstrap::cluster_id(&self.read(GENESIS));
        let signed = Signer::from_seed([7; 32]).unwrap().seal(
            cluster_id,
            ATTESTATION,
            [0; 16],
            0,
            job.encode_to_vec(),
        );
        self.write(RECORD, &signed.payload);
        self.edit(SIGNATURES, |all| {
            *all = json!({ hex::encode(&signed.key): hex::encode(&signed.signature) })
        });
        hex::encode(signed.key)
    }

    /// Runs a `proof` subcommand without a cluster.
    #[track_caller]
    fn answer(&self, args: &[&str], code: i32) -> Value {
        let mut command = Command::new(env!("CARGO_BIN_EXE_matrixai"));
        command
            .arg("proof")
            .args(args)
            .arg(self.0.path())
            .args(["--output", "json"])
            .env_remove("MATRIXAI_CLUSTER");
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    #[track_caller]
    fn refused(&self, options: &[&str], reason: &str) {
        let answer = self.answer(&[&["verify"], options].concat(), 1);
        let message = answer["error"]["text"].as_str().unwrap();
        assert!(
            answer["holds"] == false && message.contains(reason),
            "expected {reason:?}: {answer}"
        );
    }
}
