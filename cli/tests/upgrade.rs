//! Checks that the data of released versions opens intact. The clusters in `released/` were created
//! by those versions and stopped with Ctrl-C in the middle of a job (`released/make.py`). Their
//! keys and money have no value.
//!
//! Rolling upgrades under load need the old binary, and are tested by `chaos --upgrade-from` in
//! bench/.
#![allow(clippy::unwrap_used)]

use crate::{
    blocks::newest_written,
    harness::{Cluster, Process, namespaces::isolated},
};
use matrixai_state::rules;
use serde_json::Value;
use std::fs;

/// The ports to which coordinator N of a tolerant cluster adds N, as in `released/make.py`. They
/// are in the ledger, so the test cannot choose others.
const GRPC_PORT: u16 = 27_600;
const WEB_PORT: u16 = 27_680;

/// A released version's cluster and the ids of its jobs: one completed, one waiting, one recurring
/// and one interrupted.
struct Released {
    archive: &'static str,
    jobs: [&'static str; 3],
    interrupted: &'static str,
    /// Whether the cluster has written blocks, one of which is in `block.json`.
    has_blocks: bool,
}

const FIRST: Released = Released {
    archive: "54dd254.tar.gz",
    jobs: [
        "f361bae35249642d0febe8c95d6a497c70123672",
        "2f6206c17c9099528e128374a956a88a9fe7dee6",
        "8f238106a60aae3a0330616d764ead3daacea4a5",
    ],
    interrupted: "f190efe0e752eeea1e3025ca727cf2faffd8610e",
    has_blocks: false,
};

const SECOND: Released = Released {
    archive: "2274e91.tar.gz",
    jobs: [
        "afa4e45cbf897b6427086c0c587000daaf94753a",
        "f81e1793c86a0c76987dc5e912ffe6703156f078",
        "85696cd7663fbc11d9055bfb84c61677e778b3b8",
    ],
    interrupted: "1ba0e84fd301ea93b370bb15d575169e9f73e8d4",
    has_blocks: false,
};

const THIRD: Released = Released {
    archive: "064b2ed.tar.gz",
    jobs: [
        "2b4a792e73f2121fd98ac645c1d0d9286a0b2c18",
        "fa5cc7d6b6cebfca22fa25de326808e8f643ee08",
        "275e80e4c6505a387411b56dbcf49983fd9fd2f9",
    ],
    interrupted: "7331b23b89d0b2d79153b41535091dbbcb867388",
    has_blocks: true,
};

const FOURTH: Released = Released {
    archive: "b58bb819.tar.gz",
    jobs: [
        "374cf1905679de63bd5b643fad4475f6f3c590b1",
        "48336c41f4c6157d33fbdcdc8bd8c030d5561733",
        "455ac3bedc8e2f9a0e48ab24e14a6e4b58c1c92d",
    ],
    interrupted: "1bd556186bc1d446bddb81b2eaac5a003d6f7938",
    has_blocks: true,
};

const FIFTH: Released = Released {
    archive: "68daf1fa.tar.gz",
    jobs: [
        "5a8df852fa2219332e47d8e0e57c02cfe3223888",
        "71bd657d2592920ce62e29a7f94d994fe6476763",
        "f7ee8a7340f9954f3fb864f8056174dab692c700",
    ],
    interrupted: "d00d400e58355afbc73b216c5de08bc93d9de6c3",
    has_blocks: true,
};
/// The encrypted job of [`FIFTH`].
const FIFTH_PRIVATE: &str = "c2fe8c9c97e04f19285c760db132ac1e329e0a39";

const FIFTH_TOLERANT: Released = Released {
    archive: "68daf1fa-tolerant.tar.gz",
    jobs: [
        "3bd533ecbe4dd73d092ac126a4e85ce8c8832d56",
        "ec2a789751dcb6430833eb996700d6124ad7413a",
        "59a1750fb2fa36758c98535e49c19d8f8a245f69",
    ],
    interrupted: "a00dd8e2138ebafbf57fa3fae7d934645f0eccee",
    has_blocks: true,
};
/// The encrypted job of [`FIFTH_TOLERANT`].
const FIFTH_TOLERANT_PRIVATE: &str = "112c2b8803b6b0343e42a8e86989347c75c2baac";

fn balance(cluster: &Cluster, key: &str) -> Value {
    cluster.run(&["account", "show", "--key", key])["balance"].clone()
}

#[test]
fn a_cluster_of_the_first_release_opens_and_continues() {
    assert_opens_intact(&FIRST);
}

#[test]
fn a_cluster_of_the_second_release_opens_and_continues() {
    assert_opens_intact(&SECOND);
}

#[test]
fn a_cluster_of_the_third_release_opens_and_continues() {
    assert_opens_intact(&THIRD);
}

#[test]
fn a_cluster_of_the_fourth_release_opens_and_continues() {
    assert_opens_intact(&FOURTH);
}

#[test]
fn a_cluster_of_the_fifth_release_opens_and_continues() {
    let mut cluster = Cluster::released(FIFTH.archive);
    assert_continues(&mut cluster, &FIFTH);
    assert_keeps_data_and_receipts(&cluster, &FIFTH, FIFTH_PRIVATE);
}

#[test]
fn a_tolerant_cluster_of_the_fifth_release_opens_and_continues() {
    // The recorded ports are certain to be free only in a network namespace of the test's own.
    isolated(
        "upgrade::a_tolerant_cluster_of_the_fifth_release_opens_and_continues",
        open_the_tolerant_cluster,
    );
}

fn open_the_tolerant_cluster() {
    let mut cluster = Cluster::released(FIFTH_TOLERANT.archive);
    // The harness has started the first coordinator on ports that the others do not know.
    cluster.coordinators.clear();
    // The switch needs all three of these. Coordinator 3 must first accept entries of the former
    // rules, and coordinator 5 was added by such entries.
    for node in [1, 3, 5] {
        start_at_recorded_ports(&mut cluster, node);
    }
    wait_for_newest_rules(&cluster);
    // This one has missed the switch.
    start_at_recorded_ports(&mut cluster, 2);
    assert_continues(&mut cluster, &FIFTH_TOLERANT);
    assert_keeps_data_and_receipts(&cluster, &FIFTH_TOLERANT, FIFTH_TOLERANT_PRIVATE);
    assert_eq!(cluster.run(&["cluster", "status"])["tolerates"], 1);
}

fn start_at_recorded_ports(cluster: &mut Cluster, node: u16) {
    let home = cluster.home.path();
    // Artifact expiry is disabled because the archive may be opened years after it was made.
    fs::write(home.join("tolerant.toml"), "[artifacts]\nkeep_days = 0\n[relay]\nport = 0\n")
        .unwrap();
    let line = format!(
        "coordinator --data data --config ../tolerant.toml --grpc 127.0.0.1:{} --web 127.0.0.1:{}",
        GRPC_PORT + node,
        WEB_PORT + node
    );
    let args: Vec<&str> = line.split(' ').collect();
    let process = Process::start(&home.join(format!("coordinator-{node}")), &args);
    cluster.coordinators.push(process);
}

fn wait_for_newest_rules(cluster: &Cluster) {
    for coordinator in &cluster.coordinators {
        let address = coordinator.text("grpc");
        cluster.until("the former rules have ended", |cluster| {
            let status = cluster.attempt(&["cluster", "status", "--cluster", &address]);
            status.is_ok_and(|status| status["rules_version"] == rules::NEWEST)
        });
    }
}

/// Checks the volume, the encrypted job and the signed receipt that recordings have since rules
/// version 6.
fn assert_keeps_data_and_receipts(cluster: &Cluster, released: &Released, private: &str) {
    let home = cluster.home.path();
    cluster.run(&["volume", "get", "notes", "--key", "me.key"]);
    assert_eq!(fs::read_to_string(home.join("notes/note.txt")).unwrap(), "kept\n");
    assert_eq!(cluster.text(&["job", "output", private, "--key", "me.key"]), "private\n");

    let status = cluster.run(&["cluster", "status"]);
    let cluster_id = status["cluster_id"].as_str().unwrap();
    let renewed = cluster.run(&["job", "result", released.jobs[0], "--key", "me.key"]);
    fs::write(home.join("renewed.json"), renewed.to_string()).unwrap();
    for receipt in ["receipt.json", "renewed.json"] {
        cluster.run(&["verify", receipt, "--cluster-id", cluster_id]);
    }
}

fn assert_opens_intact(released: &Released) {
    assert_continues(&mut Cluster::released(released.archive), released);
}

fn assert_continues(cluster: &mut Cluster, released: &Released) {
    wait_for_newest_rules(cluster);
    assert_eq!(balance(cluster, "other.key"), "12.5");
    let state = |job: &str| cluster.run(&["job", "status", job])["state"].clone();
    assert_eq!(released.jobs.map(state), ["completed", "waiting", "scheduled"]);
    let interrupted = cluster.run(&["job", "status", released.interrupted]);
    assert_eq!(interrupted["tasks"], 40, "{interrupted}");
    assert!((1..40).contains(&interrupted["done"].as_u64().unwrap()), "{interrupted}");

    // The machine reconnects with its old key and finishes the remaining work.
    cluster.add_released_worker("me.key");
    cluster.until("the job goes on", |cluster| {
        cluster.run(&["job", "status", released.interrupted])["state"] == "completed"
    });
    let message = cluster.text(&["job", "output", released.interrupted, "--key", "me.key"]);
    let lines: Vec<u32> = message.lines().map(|line| line.parse().unwrap()).collect();
    assert_eq!(lines, (0..40).collect::<Vec<u32>>(), "what was done before is there, once");

    if released.has_blocks {
        // The coordinators and the worker that signed this block followed the old rules, and all
        // were correct.
        let audit = cluster.run(&["audit", "block", "block.json"]);
        let statements = audit["statements"].as_array().unwrap();
        assert!(
            statements.len() == cluster.coordinators.len() + 1
                && statements.iter().all(|statement| statement["right"] == true),
            "{audit}"
        );
    } else {
        // The upgraded cluster has no ledger blocks until its administrator enables them.
        assert_eq!(cluster.run(&["cluster", "economy"])["block_bp"], 0);
        cluster.run(&["admin", "blocks", "5000", "--block-epochs", "1", "--key", "operator.key"]);
    }
    let before = newest_written(cluster);
    cluster.until("a block is written", |cluster| newest_written(cluster) > before);
    assert_eq!(cluster.run(&["auditor", "--exit"])["coordinators"], cluster.coordinators.len());

    // The audit applies the old rules to the old part of the log, and the current rules to the
    // rest.
    let audit = cluster.run(&["audit", "--from", "genesis"]);
    assert!(audit["roots"].as_u64().unwrap() > 0, "{audit}");
}
