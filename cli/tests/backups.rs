//! The runbook's commands back up a cluster, and restore it after all its disks are lost.
#![allow(clippy::unwrap_used)]

use crate::harness::{Process, founded::Founded, person::Person, until};
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
};

fn assert_refused(person: &Person, line: &str, reason: &str) {
    let refused = person.run(line, "");
    assert!(refused.status != 0 && refused.stderr.contains(reason), "{line}: {refused:?}");
}

/// Returns the amounts in a user's statement, oldest first.
fn statement(person: &Person) -> Vec<Value> {
    let lines = person.json("account statement --all", "");
    lines.as_array().unwrap().iter().rev().map(|line| line["balance_change"].clone()).collect()
}

fn link_counts(dir: &Path) -> Vec<u64> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let files = entries.filter(|path| path.is_dir()).flat_map(|dir| fs::read_dir(dir).unwrap());
    files.map(|file| file.unwrap().metadata().unwrap().nlink()).collect()
}

#[test]
fn a_restored_cluster_has_its_statements_files_certificates_and_archive() {
    let mut cluster = Founded::first(&["--new-cluster"]).complete();
    cluster.wait_for_voters(3);
    let home = cluster.home.path().to_owned();
    let me = Person::newcomer(&home, "me");
    me.stdout_of("login", &cluster.login);
    me.stdout_of("faucet 5", "");
    me.write("notes.txt", "a month of work");
    me.stdout_of("volume create home", "");
    // Only an artifact above 16 KiB has a file of its own.
    fs::write(me.directory.join("large"), crate::storage::noise(1, 100_000)).unwrap();
    me.stdout_of("volume put home large", "");
    me.stdout_of("volume put home notes.txt", "");
    let recovery = me.json("account key --key recovery.key", "");
    let recovery = recovery["key"].as_str().unwrap();
    let account = me.json("account recovery-key", recovery)["account"].clone();
    assert_refused(&me, &format!("account recovery-key {}", "11".repeat(32)), "already has");

    let operator = &cluster.operator;
    operator.stdout_of("cluster backup ../second --data ../coordinator-2/data", "");
    operator.stdout_of("cluster backup ../monday --data data", "");
    me.stdout_of("faucet 7", "");
    let segments = || fs::read_dir(home.join("coordinator-1/data/segments")).unwrap().flatten();
    let is_sealed = |file: fs::DirEntry| file.path().extension().is_some_and(|of| of == "seg");
    until("the archive has its first epoch", || segments().any(is_sealed));
    let saved = operator.json("cluster backup ../tuesday --data data --link-to ../monday", "");
    assert_eq!(operator.json("cluster snapshot inspect ../tuesday", ""), saved);
    let links = link_counts(&home.join("tuesday/artifacts"));
    assert!(!links.is_empty() && links.iter().all(|count| *count == 2), "{links:?}");
    assert_eq!(fs::metadata(home.join("tuesday")).unwrap().permissions().mode() & 0o777, 0o700);
    assert_refused(operator, "cluster backup ../tuesday --data data", "is not empty");
    assert_refused(operator, "cluster backup ../other --data ../me", "is not the data directory");
    assert_refused(operator, "cluster backup ../other --data ../monday", "running coordinator");
    assert_refused(operator, "cluster backup data/inner --data data", "inside the data directory");
    fs::remove_dir_all(home.join("monday/artifacts")).unwrap();
    assert_refused(operator, "cluster snapshot inspect ../monday", "is damaged in");
    let partial = operator.run("cluster restore ../monday --data partial --lose-later-entries", "");
    assert!(partial.status == 0 && partial.stderr.contains("is damaged in"), "{partial:?}");
    fs::remove_file(home.join("monday/backup")).unwrap();
    let confirmed = "--lose-later-entries";
    assert_refused(
        operator,
        &format!("cluster restore ../monday --data x {confirmed}"),
        "completed",
    );
    assert_refused(
        operator,
        &format!("cluster restore ../tuesday --data data {confirmed}"),
        "empty",
    );
    assert_refused(operator, "cluster restore ../tuesday --data x", confirmed);
    fs::remove_dir_all(home.join("monday")).unwrap();
    me.stdout_of("faucet 11", "");
    assert_eq!(statement(&me), ["5", "7", "11"]);

    cluster.coordinators.iter_mut().for_each(Process::lose_disk);
    let restore = format!("cluster restore ../tuesday {confirmed} --data");
    assert_eq!(cluster.operator.json(&restore, "data")["node"], 1);
    let other = format!("{restore} ../coordinator-2/data --member");
    assert_eq!(cluster.operator.json(&other, "../second")["node"], 2);
    // Their command lines are unchanged, although the second one's token is used.
    cluster.coordinators[..2].iter_mut().for_each(Process::restart);
    cluster.wait_for_voters(2);

    me.stdout_of("faucet 13", "");
    for coordinator in &cluster.coordinators[..2] {
        let ca = cluster.ca().display().to_string();
        let line =
            format!("account statement --all --tls-ca {ca} --cluster {}", coordinator.text("grpc"));
        assert_eq!(me.json(&line, account.as_str().unwrap()).as_array().unwrap().len(), 3);
    }
    assert_eq!(statement(&me), ["5", "7", "13"]);
    me.stdout_of("volume get home -o restored", "");
    assert_eq!(fs::read(me.directory.join("restored/notes.txt")).unwrap(), b"a month of work");
    let directories = fs::read_dir(home.join("tuesday/artifacts")).unwrap().flatten();
    let mut files = directories.filter_map(|dir| fs::read_dir(dir.path()).ok()).flatten().flatten();
    let stolen =
        cluster.operator.run("artifact get", files.next().unwrap().file_name().to_str().unwrap());
    assert!(stolen.stderr.contains("private"), "{stolen:?}");
    let recover = format!("account recover {} new.key --yes --key", account.as_str().unwrap());
    me.stdout_of(&recover, "recovery.key");
    let audit = "audit --from genesis --segments ../tuesday/segments --genesis ../tuesday/genesis";
    cluster.operator.stdout_of(audit, "");
}
