//! An auditor watches a real cluster whose coordinators roll back entries that they had
//! acknowledged.
#![allow(clippy::unwrap_used)]

use crate::harness::{Cluster, Process};
use serde_json::Value;
use std::{fs, path::Path, process::Command};

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

fn index(cluster: &Cluster) -> u64 {
    (0..3).map(|place| cluster.status(place)["applied"].as_u64().unwrap_or(0)).min().unwrap()
}

#[test]
fn a_rollback_to_an_older_log_is_proven() {
    let mut cluster = Cluster::start_replicated();
    let home = cluster.home.path().to_owned();
    let keeping = |verb: &[&'static str]| [verb, &["--acknowledgements", "kept.jsonl"]].concat();
    let folders =
        |name: &str| [1, 2, 3].map(|number| home.join(format!("coordinator-{number}/{name}")));
    cluster.run(&keeping(&["account", "new"]));
    cluster.coordinators.iter_mut().for_each(Process::kill);
    folders("data").iter().zip(folders("older")).for_each(|(data, older)| copy(data, &older));
    cluster.coordinators.iter_mut().for_each(Process::restart);
    cluster.run(&keeping(&["faucet", "7"]));

    // One coordinator address is enough, and a line truncated by a full disk does not hide later
    // lines.
    let kept = fs::read_to_string(home.join("kept.jsonl")).unwrap();
    fs::write(home.join("kept.jsonl"), format!("{}\n{kept}", &kept[..40])).unwrap();
    let first = cluster.addresses()[0].clone();
    let last: Value = serde_json::from_str(kept.lines().last().unwrap()).unwrap();
    let paid_at = last["index"].as_u64().unwrap();
    cluster.until("all have the entry", |cluster| index(cluster) >= paid_at);
    let honest =
        cluster.run(&["auditor", "--exit", "--join", &first, "--acknowledgements", "kept.jsonl"]);
    assert!(
        honest["coordinators"] == 3 && honest["acknowledgements"] == kept.lines().count(),
        "{honest}"
    );

    let join = cluster.addresses().join(",");
    let mut auditor =
        Process::start(&home.join("auditor"), &["auditor", "--join", &join, "--output", "json"]);
    cluster.coordinators.iter_mut().for_each(Process::kill);
    for (data, older) in folders("data").iter().zip(folders("older")) {
        fs::remove_dir_all(data).and_then(|()| fs::rename(older, data)).unwrap();
    }
    cluster.coordinators.iter_mut().for_each(Process::restart);
    assert!(auditor.wait_for_exit().contains("misbehaviour is proven"));

    cluster.until("the other log is as long", |cluster| index(cluster) >= paid_at);
    let (code, message) =
        cluster.attempt(&keeping(&["auditor", "--exit", "--out", "proofs"])).unwrap_err();
    let file = format!("proofs/dropped-{}.json", last["index"]);
    assert!(code == 1 && message.contains(&file), "{message}");
    let id = hex::encode(cluster.id());
    cluster.coordinators.iter_mut().for_each(Process::kill);
    assert_eq!(cluster.run(&["verify", &file, "--cluster-id", &id])["lie"], "dropped");
}
