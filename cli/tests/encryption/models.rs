//! Encrypted trainings, batches and servers give the results of plain ones, and leave no trace on a coordinator.

use super::dump_memory;
use crate::{
    disputes::assert_convicted,
    harness::{Cluster, person::Person, trainings::weights},
    inference::{choices, market, swap_model, worker_of},
    language_models::buyer,
    serving::Server,
};
use matrixai_protocol::sha256;
use serde_json::{Value, json};
use std::{fs, process::Command};

const MARKER: &str = "HiddenMarker";

/// Starts a market of three owners, and returns it with `--trust` for the last two. The first is the cheapest.
fn trusting_two() -> (Cluster, String) {
    let cluster = market(&["0.3"; 3], 2);
    let owner = |number| {
        cluster.run(&["account", "show", "--key", &format!("trainer-{number}.key")])["account"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let trust = format!("--trust {},{}", owner(2), owner(3));
    (cluster, trust)
}

fn read(cluster: &Cluster, name: &str) -> Vec<u8> {
    fs::read(cluster.home.path().join(name)).unwrap()
}

/// Returns the byte strings that would give a job away: the marker as text and as token ids, and the hash and a piece of each file.
fn secrets(cluster: &Cluster, files: &[&str]) -> Vec<(String, Vec<u8>)> {
    let mut all = vec![("text".to_owned(), MARKER.into())];
    for width in [2, 4] {
        all.push((
            format!("ids of {width} bytes"),
            MARKER
                .bytes()
                .flat_map(|id| u32::from(id).to_le_bytes().into_iter().take(width))
                .collect(),
        ));
    }
    for (name, bytes) in files.iter().map(|name| (name, read(cluster, name))) {
        all.push((format!("hash of {name}"), sha256(&[&bytes]).into()));
        let is_varied = |piece: &&[u8]| std::collections::BTreeSet::from_iter(*piece).len() > 16;
        all.extend(
            bytes[bytes.len() / 2..]
                .as_chunks::<32>()
                .0
                .iter()
                .map(<[u8; 32]>::as_slice)
                .find(is_varied)
                .map(|piece| (format!("piece of {name}"), piece.into())),
        );
    }
    all
}

/// Returns the names of the secrets that a coordinator has in its folder or its memory.
fn leaked(cluster: &Cluster, secrets: &[(String, Vec<u8>)]) -> Vec<String> {
    let folders = dump_memory(cluster);
    let is_found = |bytes: &[u8]| {
        // grep searches within lines, so the longest part without a line feed stands for the whole.
        let part = bytes.split(|byte| *byte == b'\n').max_by_key(|part| part.len()).unwrap();
        let patterns = cluster.home.path().join("pattern");
        fs::write(&patterns, part).unwrap();
        Command::new("grep")
            .env("LC_ALL", "C")
            .args(["-rqaF", "--devices=skip", "--no-messages", "-f"])
            .arg(patterns)
            .args(&folders)
            .status()
            .unwrap()
            .success()
    };
    secrets.iter().filter(|(_, bytes)| is_found(bytes)).map(|(name, _)| name.clone()).collect()
}

fn assert_private(cluster: &Cluster, result: &Value, directory: &str) {
    assert!(!result.to_string().contains(&cluster.workers[0].text("machine")), "{result}");
    assert_eq!(cluster.run(&["proof", "verify", directory, "--all"])["holds"], true);
}

#[test]
fn trainings_have_the_bits_of_plain_ones_and_a_proof() {
    let (cluster, trust) = trusting_two();
    let home = cluster.home.path();
    fs::write(
        home.join("texts.jsonl"),
        String::from_iter((0..60).map(|number| format!("{{\"text\": \"{MARKER} {number}\"}}\n"))),
    )
    .unwrap();
    fs::write(
        home.join("table.csv"),
        format!("{MARKER},y\n")
            + &String::from_iter((0..200).map(|row| {
                format!("{}.5,{}\n", row * 37 % 100, ["low", "high"][row * 37 % 100 / 50])
            })),
    )
    .unwrap();
    let train = "train --model model.gguf --data texts.jsonl --batch 4 --rank 2 --seed 5";
    buyer(&cluster, &format!("{train} --steps 8 --sync step --here --out here")).unwrap();
    for (directory, command) in [
        ("steps", format!("{train} --steps 8 --sync step --machines 2")),
        (
            "rounds",
            format!("{train} --steps 8 --rounds 2 --machines 2 --shard-size 2KiB --disclose"),
        ),
        ("stages", format!("{train} --steps 8 --stages 2 --total 5")),
        ("table", "train --data table.csv --label y --rounds 2".to_owned()),
    ] {
        assert_private(
            &cluster,
            &buyer(&cluster, &format!("{command} {trust} --out {directory}")).unwrap(),
            directory,
        );
    }
    let adapter = |directory| read(&cluster, &format!("{directory}/adapter_model.safetensors"));
    assert!(adapter("steps") == adapter("here") && adapter("stages") == adapter("here"));
    assert!(!weights(&cluster, "table").is_empty());
    let secrets = secrets(
        &cluster,
        &[
            "model.gguf",
            "steps/proof/data",
            "steps/adapter_model.safetensors",
            "rounds/proof/weights-0002",
            "table/proof/data",
        ],
    );
    assert_eq!(leaked(&cluster, &secrets), [""; 0]);

    // A reader makes a proof of its own.
    let job: Value = serde_json::from_slice(&read(&cluster, "table/receipt.json")).unwrap();
    let (job, reader) = (job["job"].as_str().unwrap(), Person::new(&cluster, "reader"));
    buyer(&cluster, &format!("job share {job} {}", reader.account)).unwrap();
    reader.stdout_of("proof make shared --job", job);
    reader.stdout_of("proof verify shared", "");
    for (command, reason) in [
        (format!("logs {job}"), "have no output"),
        (format!("job retry {job}"), "only array jobs"),
        (
            "catalog publish model rounds --name m --price 1 --licence MIT --with-verdict --yes"
                .to_owned(),
            "was encrypted",
        ),
    ] {
        let (_, message) = buyer(&cluster, &command).unwrap_err();
        assert!(message.contains(reason), "{command}: {message}");
    }
    fs::remove_file(home.join("rounds/proof/mask.key")).unwrap();
    assert!(cluster.attempt(&["proof", "verify", "rounds"]).unwrap_err().1.contains("mask.key"));
    for (options, reason) in [
        (format!("--machines 2 --sync step {}", trust.split(',').next().unwrap()), "owner"),
        (format!("{trust} --public"), "--public"),
        (format!("{trust} --disclose --sync step"), "--disclose"),
        ("--disclose".to_owned(), "needs --trust"),
    ] {
        let (_, message) =
            buyer(&cluster, &format!("{train} --steps 8 {options} --plan")).unwrap_err();
        assert!(message.contains(reason), "{options}: {message}");
    }

    buyer(&cluster, &format!("{train} --steps 8 --sync step --machines 2 --out plain")).unwrap();
    let found = leaked(&cluster, &secrets).join("; ");
    assert!(
        ["ids of", "hash of model.gguf", "hash of steps/proof/data", "piece of steps/adapter"]
            .iter()
            .all(|name| found.contains(name)),
        "{found}"
    );
    cluster.assert_conserved();
}

#[test]
fn batches_servers_and_gateways_answer_like_plain_ones_and_only_consent_convicts() {
    let (cluster, trust) = trusting_two();
    let body = |number| json!({ "model": "m", "messages": [{ "role": "user", "content": format!("{MARKER} {number}") }], "max_tokens": 12, "seed": number });
    let line = |number| {
        json!({ "custom_id": format!("r{number}"), "method": "POST", "url": "/v1/chat/completions", "body": body(number) }).to_string() + "\n"
    };
    fs::write(cluster.home.path().join("requests.jsonl"), String::from_iter((0..40).map(line)))
        .unwrap();
    let infer = "infer --model model.gguf --input requests.jsonl";
    buyer(&cluster, &format!("{infer} --here --out here")).unwrap();
    let expected = choices(&cluster, "here");
    // The second command has no --trust, and continues the batch with its key.
    buyer(&cluster, &format!("{infer} {trust} --machines 2 --out batch --detach")).unwrap();
    for (change, reason) in [
        ("--trust none", "is encrypted"),
        ("--trust self", "cannot change"),
        (&format!("{trust} --disclose"), "cannot change"),
    ] {
        let (_, message) = buyer(&cluster, &format!("infer --out batch {change}")).unwrap_err();
        assert!(message.contains(reason), "{change}: {message}");
    }
    for (directory, command) in
        [("batch", "infer".to_owned()), ("stages", format!("{infer} {trust} --stages 2"))]
    {
        let result = buyer(&cluster, &format!("{command} --out {directory}")).unwrap();
        assert!(
            choices(&cluster, directory) == expected
                && result["market"]["equal"].as_u64() > Some(0),
            "{result}"
        );
        assert_private(&cluster, &result, directory);
    }

    let start = |line: &str| {
        Server::start(&mut cluster.command(&Vec::from_iter(line.split(' ').chain([
            "--listen",
            "127.0.0.1:0",
            "--key",
            "buyer.key",
        ]))))
    };
    let answer = |server: &Server, key: Option<&str>| {
        let (status, response) = server.request("chat/completions", key, &body(0));
        assert_eq!(status, 200, "{response}");
        response["choices"].clone()
    };
    let gateway = |line: &str| {
        cluster.run(&Vec::from_iter(
            ["gateway", "--data", "site"]
                .into_iter()
                .chain(line.split(' '))
                .chain(["--key", "buyer.key"]),
        ))
    };
    gateway(&format!(
        "add --model model.gguf --name m --daily-budget 1 --max-replicas 1 --yes {trust}"
    ));
    let (key, server) = (gateway("key add team"), start("gateway --data site"));
    assert_eq!(answer(&server, key["api_key"].as_str()), expected[0].1);
    server.stop("-TERM");
    let secrets = secrets(&cluster, &["model.gguf"]);
    assert_eq!(leaked(&cluster, &secrets), [""; 0]);

    // A machine's first answer is always checked.
    let lie = |options: &str| {
        cluster.until("both trusted machines are on offer", |_| {
            buyer(&cluster, &format!("{infer} {trust} --machines 2 --out planned --plan"))
                .is_ok_and(|plan| plan["machines"] == 2)
        });
        let server =
            start(&format!("serve --model model.gguf --name m --budget 5 {trust}{options}"));
        let job =
            hex::decode(buyer(&cluster, "job list").unwrap()[0]["job"].as_str().unwrap()).unwrap();
        let liar = hex::encode(
            &cluster.follow(&job, "it exists", |_| true).array.unwrap().members[0].machine,
        );
        swap_model(&cluster, worker_of(&cluster, &liar));
        assert_ne!(answer(&server, None), expected[0].1);
        (server, job, liar)
    };
    let (server, job, _) = lie("");
    cluster.follow(&job, "its answer is contradicted", |job| job.undisclosed_disputes > 0);
    let verdict = || cluster.run(&["dispute", "list"])[0]["verdict"].clone();
    cluster.until("the dispute is dropped", |_| verdict() == "dropped");
    server.stop("-TERM");
    assert_eq!(leaked(&cluster, &secrets), [""; 0]);

    let (_server, job, liar) = lie(" --disclose");
    cluster.wait_for_event("job.convicted", &hex::encode(job));
    assert_convicted(&cluster, &liar);

    buyer(&cluster, &format!("{infer} --machines 1 --out plain")).unwrap();
    let found = leaked(&cluster, &secrets).join("; ");
    assert!(["text", "piece of model.gguf"].iter().all(|name| found.contains(name)), "{found}");
    cluster.assert_conserved();
}

#[test]
fn a_context_encrypts_every_kind_of_job_by_default() {
    let mut cluster = Cluster::start();
    let owner = Person::new(&cluster, "owner");
    super::add_machine(&owner, &mut cluster, "", super::OWN);
    let me = Person::newcomer(cluster.home.path(), "me");
    me.stdout_of(
        &format!("login {} --name lab --key", cluster.addresses()[0]),
        owner.key.to_str().unwrap(),
    );
    assert_eq!(me.run("context trust 775d2fa41c", "").status, 2);
    me.stdout_of("context trust self", "");
    fs::write(me.directory.join("model.gguf"), crate::inference::random_model(1)).unwrap();
    me.write("texts.jsonl", &format!("{{\"text\": \"{MARKER}\"}}\n").repeat(8));
    me.write("prompts.txt", MARKER);
    me.write("job.toml", &format!("name = 'file'\ncommand = ['echo', '{MARKER}']\n"));
    assert!(me.stdout_of("context list", "").contains("self"));
    for command in [
        "volume create notes",
        "volume put notes prompts.txt",
        &format!("run -- echo {MARKER}"),
        "job submit job.toml --wait",
        "infer --model model.gguf --input prompts.txt --max-tokens 4 --out answers",
        "train --model model.gguf --data texts.jsonl --steps 2 --batch 2 --rank 2 --out adapter",
    ] {
        me.stdout_of(command, "");
    }
    assert_eq!(leaked(&cluster, &secrets(&cluster, &["me/model.gguf"])), [""; 0]);
    me.stdout_of("run --trust none -- echo", MARKER);
    assert!(leaked(&cluster, &secrets(&cluster, &[])).contains(&"text".to_owned()));
}
