//! Blocks on a real cluster: the administrator enables them, workers write them, an audit checks
//! them, and a receipt is verified after the cluster has stopped.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    COORDINATOR, Cluster, Process, interposer, lazy_channel, minor,
    person::Person,
    prometheus::{self, Prometheus},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures::StreamExt as _;
use matrixai_proto::{
    envelope::{COMMANDS, Signer},
    v1::{self, command::Kind, worker_message::Kind as Said},
};
use matrixai_protocol::blocks::{self, BlockHeader};
use prost::Message as _;
use serde_json::{Value, json};
use std::{fs, path::Path};
use tokio::runtime::Runtime;

/// Makes a writer sign a different root, with the key in its worker's directory below `home`, which is returned.
fn forge(home: &Path, cluster_id: &[u8; 32], statement: &mut v1::WriteBlock) -> Signer {
    let signer_of = |number| {
        let seed =
            fs::read_to_string(home.join(format!("worker-{number}/data/machine.key"))).unwrap();
        Signer::from_seed(hex::FromHex::from_hex(seed.trim()).unwrap()).unwrap()
    };
    let signer = (1..).map(signer_of).find(|of| statement.key == of.public_key()).unwrap();
    let header =
        BlockHeader { root: [7; 32], ..statement.header.as_ref().unwrap().try_into().unwrap() };
    let checked = statement.checked.as_slice().try_into().unwrap();
    statement.signature = signer
        .sign_raw(&blocks::statement(&header.hash(cluster_id), &statement.ticket, checked))
        .to_vec();
    statement.header = Some((&header).into());
    signer
}

/// Forges the first statement in a block's file.
fn with_forged_statement(cluster: &Cluster, file: &Value) -> Value {
    let mut block =
        v1::Block::decode(STANDARD.decode(file["block"].as_str().unwrap()).unwrap().as_slice())
            .unwrap();
    forge(cluster.home.path(), &cluster.id(), &mut block.statements[0]);
    json!({ "genesis": file["genesis"], "block": STANDARD.encode(block.encode_to_vec()) })
}

/// Forges the statements in a worker's message to its coordinator.
fn with_forged_reports(home: &Path, cluster_id: [u8; 32], bytes: &[u8]) -> Vec<u8> {
    let mut message = v1::WorkerMessage::decode(bytes).unwrap();
    if let Some(Said::Envelope(envelope)) = &mut message.kind {
        let mut batch = v1::Batch::decode(&*envelope.payload).unwrap();
        let signers = batch.commands.iter_mut().filter_map(|command| match &mut command.kind {
            Some(Kind::WriteBlock(statement)) => Some(forge(home, &cluster_id, statement)),
            _ => None,
        });
        if let Some(signer) = signers.last() {
            let nonce = envelope.command_id[..].try_into().unwrap();
            *envelope = signer.seal(
                cluster_id,
                COMMANDS,
                nonce,
                envelope.expires_ms,
                batch.encode_to_vec(),
            );
        }
    }
    message.encode_to_vec()
}

#[test]
fn writers_that_sign_false_roots_fire_alerts() {
    if prometheus::is_missing() {
        return;
    }
    let (mut cluster, runtime) = (Cluster::builder().measuring().start(), Runtime::new().unwrap());
    let (home, id) = (cluster.home.path().to_owned(), cluster.id());
    let leader = runtime.block_on(async { lazy_channel(&cluster.addresses()[cluster.leader()]) });
    let forger = interposer::serve(&runtime, "127.0.0.1:0", move |path, mut requests| {
        if path.ends_with(".Agent/Session") {
            let home = home.clone();
            requests = requests
                .map(|all| all.map(move |bytes| with_forged_reports(&home, id, &bytes)).boxed());
        }
        interposer::forward(leader.clone(), path, requests)
    });
    for owner in ["first", "second"] {
        Person::new(&cluster, owner).add_worker_joining(&mut cluster, &forger, "cpu_limit = 0.25");
    }
    cluster.measure_workers();
    Prometheus::of(&cluster).expect(&["BlockDisputed", "BlocksMissed"], || {
        cluster.run(&["admin", "blocks", "5000", "--block-epochs", "1", "--key", "operator.key"])
    });
}

#[test]
fn workers_write_the_block_that_holds_a_receipt() {
    let mut cluster = Cluster::builder().replicated().measuring().start();
    cluster.add_workers(&["0.25", "0.25"]);
    let home = cluster.home.path().to_owned();
    let read =
        |name: &str| serde_json::from_slice::<Value>(&fs::read(home.join(name)).unwrap()).unwrap();
    let write = |name: &str, value: &Value| fs::write(home.join(name), value.to_string()).unwrap();
    cluster.run(&["admin", "blocks", "5000", "--block-epochs", "1", "--key", "operator.key"]);
    cluster.until("a block is written", |cluster| newest_written(cluster) > 0);
    assert!(cluster.run(&["cluster", "economy"])["heaviest"][0]["weight"].as_f64().unwrap() > 0.0);

    let job = hex::encode(cluster.submit(1, 8, 2));
    cluster.until("a block holds the receipt", |cluster| {
        cluster.attempt(&["block", "receipt", &job, "--key", "buyer.key"]).is_ok()
    });
    let receipt = read("receipt.json");
    assert!(
        cluster.workers.iter().any(|worker| receipt["block"]["machine"] == worker.text("machine"))
    );
    cluster.run(&["block", "show", &receipt["block"]["number"].to_string(), "--out", "block.json"]);
    assert!(
        cluster.run(&["audit", "block", "block.json"])["statements"].as_array().unwrap().len() >= 3
    );
    write("lie.json", &with_forged_statement(&cluster, &read("block.json")));
    cluster.run(&["audit", "export", "--out", "export"]);
    let id = hex::encode(cluster.id());
    cluster.coordinators.iter_mut().chain(&mut cluster.workers).for_each(|process| process.kill());

    let (code, message) =
        cluster.attempt(&["audit", "block", "lie.json", "--export", "export"]).unwrap_err();
    assert!(
        code == 1 && message.contains("were wrong: machine") && !message.contains("node"),
        "{message}"
    );
    assert_eq!(
        cluster.run(&["verify", "receipt.json", "--cluster-id", &id])["block"],
        receipt["block"]["number"]
    );
    assert!(
        cluster
            .attempt(&["verify", "receipt.json", "--cluster-id", &"0".repeat(64)])
            .unwrap_err()
            .1
            .contains(&id)
    );
    let saved: Vec<u8> =
        format!("\u{feff}{receipt:#}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(home.join("saved.json"), saved).unwrap();
    assert_eq!(cluster.run(&["verify", "saved.json"])["verified"], true);
    let changes =
        [("/shares/0/paid", json!("1")), ("/escrow/paid", json!("1")), ("/block/number", json!(0))];
    for (field, value) in changes.into_iter().chain([("/accuracy/last", json!(0.9999))]) {
        let mut changed = receipt.clone();
        *changed.pointer_mut(field).unwrap() = value;
        write("changed.json", &changed);
        let (code, message) = cluster.attempt(&["verify", "changed.json"]).unwrap_err();
        assert!(code == 1 && message.contains("not proven"), "{field}: {message}");
    }
}

/// Returns the number of the newest written block, or 0 if there is none.
pub(crate) fn newest_written(cluster: &Cluster) -> u64 {
    let blocks = cluster.attempt(&["block", "list"]).unwrap_or_default();
    let written =
        blocks.as_array().into_iter().flatten().filter(|block| block["stage"] == "written");
    written.filter_map(|block| block["number"].as_u64()).max().unwrap_or(0)
}

#[test]
fn blocks_pay_and_survive_crashes_and_a_membership_change() {
    let economy = [
        "--emission",
        "1",
        "--halving-epochs",
        "1000",
        "--block-bp",
        "5000",
        "--block-epochs",
        "1",
    ];
    let mut cluster = Cluster::builder().replicated().measuring().flags(&economy).start();
    cluster.add_workers(&["0.25", "0.25"]);
    cluster.until("a block is written", |cluster| newest_written(cluster) > 0);
    let (leader, before) = (cluster.leader(), newest_written(&cluster));
    cluster.coordinators[leader].kill();
    cluster.workers[0].kill();
    cluster.workers[0].restart();
    cluster.until("blocks are written without the leader", |cluster| {
        newest_written(cluster) > before + 1
    });

    // This coordinator never returns. With only its successor and one original member left, no
    // majority of the original members can sign.
    let join = cluster.addresses()[cluster.leader()].clone();
    let successor = Process::start(
        &cluster.home.path().join("coordinator-4"),
        &[&COORDINATOR[..], &["--join", &join]].concat(),
    );
    let node = ["node_key", "grpc", "web"].map(|part| successor.text(part)).join("@");
    let admin = |cluster: &Cluster, verb: &str, node: &str| {
        cluster.run(&["cluster", verb, node, "--key", "operator.key"])
    };
    admin(&cluster, "remove", &(leader + 1).to_string());
    admin(&cluster, "add", &node);
    admin(&cluster, "promote", "4");
    cluster.coordinators[leader] = successor;
    cluster.until("the successor votes", |cluster| {
        let nodes = cluster.status(leader)["nodes"].as_array().cloned().unwrap_or_default();
        nodes.len() == 3 && nodes.iter().all(|node| node["standing"] == "voter")
    });
    let before = newest_written(&cluster);
    cluster.until("it has followed whole blocks", |cluster| newest_written(cluster) > before + 2);
    cluster.coordinators[(leader + 1) % 3].kill();

    let job = hex::encode(cluster.submit(1, 8, 1));
    cluster.until("a block holds the receipt", |cluster| {
        cluster.attempt(&["block", "receipt", &job, "--key", "buyer.key"]).is_ok()
    });
    let verified = cluster.run(&["verify", "receipt.json"]);
    assert!(
        verified["handovers"].as_u64().unwrap() > 0 && verified["signed_by"] == 2,
        "{verified}"
    );
    let weights = cluster.run(&["block", "weights"]);
    let earned: Vec<i128> =
        weights["machines"].as_array().unwrap().iter().map(|of| minor(&of["earned"])).collect();
    let emitted = minor(&cluster.run(&["cluster", "economy"])["emitted"]);
    assert!(
        earned.len() == 2
            && earned.iter().all(|of| *of > 0)
            && earned.iter().sum::<i128>() <= emitted / 2,
        "{weights}"
    );
    cluster.assert_conserved();
    assert_eq!(cluster.run(&["auditor", "--exit"])["coordinators"], 2);
}
