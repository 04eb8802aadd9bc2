//! The settings in a model's directory are applied or named, on this computer and on rented
//! machines, and the proof of a batch from an earlier release still holds.
//!
//! `released/b58bb819-batch.tar.gz` has a tiny `model` with the templates `default` and `tool_use`,
//! and the `batch` that the release b58bb819 wrote for it with `infer --here`. All its requests but
//! one have a field that this release refused or handled differently.
#![allow(clippy::unwrap_used)]

use crate::{
    harness::person::Person,
    inference::choices,
    language_models::{buyer, with_buyer},
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, fs, path::Path, process::Command};
use tempfile::TempDir;

const INFER: &str = "infer --model ./model --input batch/proof/input.jsonl";

fn unpack(directory: &Path) {
    let archive =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/b58bb819-batch.tar.gz");
    let status = Command::new("tar").arg("xzf").arg(archive).current_dir(directory).status();
    assert!(status.unwrap().success());
}

/// Returns the bodies of a batch's responses by their ids.
fn responses(batch: &Path) -> BTreeMap<String, Value> {
    let response = |line: &str| {
        let mut line: Value = line.parse().unwrap();
        (line["custom_id"].as_str().unwrap().to_owned(), line["response"]["body"].take())
    };
    fs::read_to_string(batch.join("output.jsonl")).unwrap().lines().map(response).collect()
}

/// Moves the model's templates into the files in which `transformers` 5 saves them.
fn separate_templates(model: &Path) {
    let path = model.join("tokenizer_config.json");
    let mut config: Value = fs::read_to_string(&path).unwrap().parse().unwrap();
    let templates = config["chat_template"].take();
    fs::write(path, config.to_string()).unwrap();
    fs::create_dir(model.join("additional_chat_templates")).unwrap();
    for (index, name) in
        [(0, "chat_template.jinja"), (1, "additional_chat_templates/tool_use.jinja")]
    {
        fs::write(model.join(name), templates[index]["template"].as_str().unwrap()).unwrap();
    }
}

#[test]
fn the_proof_of_a_released_batch_holds_and_a_new_batch_answers_every_line() {
    let home = TempDir::new().unwrap();
    let user = Person::newcomer(home.path(), "user");
    unpack(&user.directory);
    user.stdout_of("proof verify batch --all", "");
    user.stdout_of(&format!("{INFER} --here --out new"), "");
    user.stdout_of("proof verify new --all", "");
    let [old, new] = ["batch", "new"].map(|name| responses(&user.directory.join(name)));
    assert_eq!((old.len(), new.len()), (4, 10));
    assert_eq!(new["stop"]["choices"][0]["finish_reason"], "stop");
    assert_eq!(new["stop"]["usage"]["completion_tokens"], 1);
    assert_ne!(new["plain"]["system_fingerprint"], old["plain"]["system_fingerprint"]);
    // Only the template for tools prints their definitions.
    let tokens = |id: &str| new[id]["usage"]["prompt_tokens"].as_u64().unwrap();
    assert!(tokens("tools") > tokens("plain") + 40);
}

#[test]
fn a_template_file_for_tools_reaches_rented_machines_and_proofs() {
    let mut cluster = with_buyer();
    cluster.add_workers(&["0.4", "0.3"]);
    unpack(cluster.home.path());
    buyer(&cluster, &format!("{INFER} --here --out listed")).unwrap();
    separate_templates(&cluster.home.path().join("model"));
    buyer(&cluster, &format!("{INFER} --out rented")).unwrap();
    assert_eq!(choices(&cluster, "rented"), choices(&cluster, "listed"));
    let usage = |name: &str| responses(&cluster.home.path().join(name))["tools"]["usage"].clone();
    assert_eq!(usage("rented"), usage("listed"));
    cluster.run(&["proof", "verify", "rented", "--all"]);

    // A record that too few coordinators have signed is completed by the next run.
    let mut jobs = fs::read_dir(cluster.home.path().join("rented/proof/jobs")).unwrap();
    fs::write(jobs.next().unwrap().unwrap().path().join("proof/signatures.json"), "{}").unwrap();
    let (_, refusal) = cluster.attempt(&["proof", "verify", "rented", "--quick"]).unwrap_err();
    assert!(refusal.contains("not a majority"), "{refusal}");
    buyer(&cluster, "infer --out rented").unwrap();
    cluster.run(&["proof", "verify", "rented", "--quick"]);
}

#[test]
fn commands_name_the_generation_settings_that_they_do_not_apply() {
    let home = TempDir::new().unwrap();
    let user = Person::newcomer(home.path(), "user");
    unpack(&user.directory);
    let commands = ["generate ./model Hi --max-tokens 1", &format!("{INFER} --here --out new")];
    assert!(!user.run(commands[0], "").stderr.contains("not applied"));
    let settings = json!({ "eos_token_id": 0, "repetition_penalty": 1.1, "top_p": 1.0 });
    user.write("model/generation_config.json", &settings.to_string());
    for command in commands {
        let ended = user.run(command, "");
        let notice = "generation_config.json are not applied: repetition_penalty=1.1. ";
        assert_eq!((ended.status, ended.stderr.matches(notice).count()), (0, 1), "{ended:?}");
    }
}
