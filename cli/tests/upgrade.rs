//! Checks that the data of released versions opens intact. The clusters in `released/` were created
//! by those versions and stopped with Ctrl-C in the middle of a job (`released/make.py`). Their
//! keys and money have no value.
//!
//! Rolling upgrades under load need the old binary, and are tested by `chaos --upgrade-from` in
//! bench/.
#![allow(clippy::unwrap_used)]

use crate::{blocks::newest_written, harness::Cluster};
use serde_json::Value;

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

fn assert_opens_intact(released: &Released) {
    let mut cluster = Cluster::released(released.archive);
    cluster.until("the former rules have ended", |cluster| {
        cluster.attempt(&["cluster", "status"]).is_ok_and(|status| status["rules_version"] == 7)
    });
    assert_eq!(balance(&cluster, "other.key"), "12.5");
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
        // The coordinator and the worker that signed this block followed the old rules, and both
        // were correct.
        let audit = cluster.run(&["audit", "block", "block.json"]);
        let statements = audit["statements"].as_array().unwrap();
        assert!(
            statements.len() == 2 && statements.iter().all(|statement| statement["right"] == true),
            "{audit}"
        );
    } else {
        // The upgraded cluster has no ledger blocks until its administrator enables them.
        assert_eq!(cluster.run(&["cluster", "economy"])["block_bp"], 0);
        cluster.run(&["admin", "blocks", "5000", "--block-epochs", "1", "--key", "operator.key"]);
    }
    let before = newest_written(&cluster);
    cluster.until("a block is written", |cluster| newest_written(cluster) > before);
    assert_eq!(cluster.run(&["auditor", "--exit"])["coordinators"], 1);

    // The audit applies the old rules to the old part of the log, and the current rules to the
    // rest.
    let audit = cluster.run(&["audit", "--from", "genesis"]);
    assert!(audit["roots"].as_u64().unwrap() > 0, "{audit}");
}
