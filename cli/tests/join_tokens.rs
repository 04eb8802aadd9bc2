//! Tests of founding and extending a cluster with join tokens.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    COORDINATOR, Cluster, PROGRAM, Process,
    founded::Founded,
    person::{Person, files_with},
    until,
};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::Path,
    process::Stdio,
};

/// Runs `cluster invite`, passes its token to `use_token`, and returns its final result.
fn invite(cluster: &mut Founded, use_token: impl FnOnce(&mut Founded, &str)) -> Value {
    let mut command = cluster.operator.command(PROGRAM);
    command.args("cluster invite --data data --valid 5min --output json".split(' '));
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut values = lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    use_token(cluster, values.next().unwrap()["token"].as_str().unwrap());
    let result = values.next().unwrap();
    assert!(child.wait().unwrap().success(), "{result}");
    result
}

#[test]
fn four_commands_found_three_coordinators_and_no_secret_spreads() {
    let mut cluster = Founded::first(&["--new-cluster"]);
    let tokens = cluster.tokens();
    assert_eq!(tokens.len(), 2);
    cluster.join(&tokens[0]);
    // The only bootstrap key is on the first coordinator's machine.
    let has_key = |at: usize| cluster.coordinators[at].ready["founding_key"].is_string();
    assert_eq!([has_key(0), has_key(1)], [true, false]);

    let early = cluster.operator.run("cluster init --data data --test", "");
    assert!(early.status == 1 && early.stderr.contains("only 2 of the 3"), "{early:?}");
    let refusal = cluster.attempt_join("latecomer", &tokens[0]).unwrap_err();
    assert!(refusal.contains("already been used"), "{refusal}");
    // A restart with the same command line does not need the token again.
    cluster.coordinators[1].kill();
    cluster.coordinators[1].restart();

    cluster.join(&tokens[1]);
    cluster.init();
    cluster.wait_for_voters(3);

    let home = cluster.home.path().to_owned();
    for token in &tokens {
        assert_eq!(files_with(&home, token), Vec::<String>::new());
    }
    for file in ["1/data/certs/ca.key", "2/data/certs/coordinator.key", "2/data/node.key"] {
        let path = home.join(format!("coordinator-{file}"));
        let text = fs::read_to_string(&path).unwrap();
        // The last full line of a PEM key differs between keys, unlike the first one.
        let line = text.lines().rfind(|line| line.len() == 64).unwrap();
        assert_eq!(files_with(&home, line), [path.display().to_string()]);
    }

    // The other coordinators restart and serve without the issuer.
    cluster.coordinators.iter_mut().for_each(Process::kill);
    cluster.coordinators[1..].iter_mut().for_each(Process::restart);
    let buyer = Person::newcomer(&home, "buyer");
    buyer.stdout_of("login", &cluster.login);
    buyer.stdout_of("faucet 5", "");
    assert_eq!(buyer.json("account show", "")["balance"], "5");
    cluster.coordinators[0].restart();
    assert_eq!(cluster.tokens(), Vec::<String>::new());
    cluster.wait_for_voters(3);
}

#[test]
fn an_invitation_adds_a_voter_and_a_second_one_renews_its_certificate() {
    let mut cluster = Founded::first(&["--new-cluster", "1"]).complete();
    cluster.operator.stdout_of("account key --key stranger.key", "");
    let refused = cluster.operator.run("cluster invite --data data --key stranger.key", "");
    assert!(refused.stderr.contains("may not add") && refused.stdout.is_empty(), "{refused:?}");

    let joined = invite(&mut cluster, Founded::join);
    assert_eq!(joined, serde_json::json!({ "node": 2, "result": "promoted" }));
    cluster.wait_for_voters(2);

    let certificate = cluster.home.path().join("coordinator-2/data/certs/coordinator.pem");
    let before = fs::read(&certificate).unwrap();
    let renewed = invite(&mut cluster, |cluster, token| {
        cluster.coordinators[1].kill();
        cluster.coordinators[1].set("--token", token);
        cluster.coordinators[1].restart();
    });
    assert_eq!(renewed["result"], "renewed");
    assert_ne!(fs::read(&certificate).unwrap(), before);
    cluster.wait_for_voters(2);

    let expired = cluster.operator.run("cluster invite --data data --valid 1s", "");
    assert!(expired.status == 1 && expired.stderr.contains("expired unused"), "{expired:?}");
    let refusal = cluster.attempt_join("latecomer", expired.stdout.trim()).unwrap_err();
    assert!(refusal.contains("has expired"), "{refusal}");

    // A member does not trade its CA for that of another cluster.
    let other = Founded::first(&["--new-cluster", "2"]);
    cluster.coordinators[1].kill();
    cluster.coordinators[1].set("--token", &other.tokens()[0]);
    let refusal = cluster.coordinators[1].respawn(Path::new(PROGRAM)).unwrap_err();
    assert!(refusal.contains("already belongs to a cluster"), "{refusal}");
}

#[test]
fn a_server_with_another_ca_is_not_trusted() {
    let impostor = Founded::first(&["--new-cluster", "1"]);
    // The tokens of this issuer name the impostor's address.
    let address = impostor.coordinators[0].text("grpc");
    let issuer = Founded::first(&["--new-cluster", "--advertise", &address]);
    let refusal = issuer.attempt_join("joiner", &issuer.tokens()[0]).unwrap_err();
    assert!(refusal.contains("token's fingerprint"), "{refusal}");
    assert!(!issuer.home.path().join("joiner/data/certs/ca.pem").exists());
}

#[test]
fn mistakes_are_refused_with_a_remedy() {
    let cluster = Founded::first(&["--new-cluster"]);
    let token = &cluster.tokens()[0];
    let refusal = cluster.attempt_join("joiner", &token[..token.len() - 2]).unwrap_err();
    assert!(refusal.contains("--token is not a valid join token"), "{refusal}");
    assert!(!refusal.contains(&token[..20]), "{refusal}");

    let args = [&COORDINATOR[..], &["--new-cluster", "--join", "127.0.0.1:1"]].concat();
    let directory = cluster.home.path().join("both");
    let refusal = Process::attempt(Path::new(PROGRAM), &directory, &args).unwrap_err();
    assert!(refusal.contains("--new-cluster is for the first"), "{refusal}");

    for (line, reason) in [
        ("cluster invite --data elsewhere", "started with --new-cluster"),
        ("cluster init --data elsewhere", "started with --new-cluster"),
        ("cluster invite --data data --valid 8d", "at most 7 days"),
    ] {
        let refused = cluster.operator.run(line, "");
        assert!(refused.status == 2 && refused.stderr.contains(reason), "{refused:?}");
    }
}

#[test]
fn the_setting_for_services_prints_no_token() {
    let settings = tempfile::NamedTempFile::new().unwrap();
    fs::write(&settings, "new_cluster = 2\n").unwrap();
    let mut cluster = Founded::first(&["--config", settings.path().to_str().unwrap()]);
    assert_eq!(cluster.tokens(), Vec::<String>::new());
    let token = cluster.operator.stdout_of("cluster invite --data data", "");
    cluster.join(token.trim());
    cluster.init();
    cluster.wait_for_voters(2);
}

#[test]
fn an_invitation_does_not_bypass_the_approval_threshold() {
    let mut cluster = Founded::first(&["--new-cluster", "1"]).complete();
    let second = cluster.operator.json("account new --key second.key", "")["account"].clone();
    cluster.operator.stdout_of(&format!("admin role {} admin", second.as_str().unwrap()), "");
    cluster.operator.stdout_of("admin threshold 2", "");

    let proposed = invite(&mut cluster, Founded::join);
    assert_eq!(proposed["result"], "open");
    assert_eq!(cluster.status()["nodes"].as_array().unwrap().len(), 1);
    let proposal = proposed["proposal"].as_str().unwrap();
    cluster.operator.stdout_of("admin approve --key second.key", proposal);
    until("the learner answers", || cluster.status()["nodes"][1]["answers"] == true);
}

#[test]
fn the_first_coordinator_restarts_at_every_step_of_replacing_the_ca() {
    let mut cluster = Founded::first(&["--new-cluster"]);
    let (home, ca) = (cluster.operator.directory.clone(), cluster.ca());
    let read = |path: &str| fs::read_to_string(home.join(path)).unwrap();
    let install = |from: &str, name: &str| {
        fs::copy(home.join(from), home.join("data/certs").join(name)).unwrap();
    };
    let restart = |cluster: &mut Founded| {
        cluster.coordinators[0].kill();
        cluster.coordinators[0].restart();
    };
    cluster.operator.stdout_of("certs ca --dir new-certs", "");
    fs::write(&ca, read("data/certs/ca.pem") + &read("new-certs/ca.pem")).unwrap();
    let node = cluster.coordinators[0].text("node_key");
    let issued = cluster.operator.json("certs node --host 127.0.0.1 --dir new-certs", &node);
    install(issued["certificate"].as_str().unwrap(), "coordinator.pem");
    install(issued["key"].as_str().unwrap(), "coordinator.key");
    let renewed = read("data/certs/coordinator.pem");
    restart(&mut cluster);
    assert_eq!(read("data/certs/coordinator.pem"), renewed, "while both CAs are trusted");

    install("new-certs/ca.pem", "ca.pem");
    restart(&mut cluster);
    assert_eq!(read("data/certs/coordinator.pem"), renewed, "after the old CA is removed");
    assert!(cluster.tokens().is_empty(), "the old key certifies nobody");

    // The operator's shell has the variable for its other commands.
    install("new-certs/ca.key", "ca.key");
    cluster.coordinators[0].restart_with("MATRIXAI_TLS_CA", &ca);
    let tokens = cluster.tokens();
    cluster.join(&tokens[0]);
}

#[test]
fn a_cluster_that_was_founded_by_hand_issues_tokens_once_it_has_the_ca_key() {
    let mut cluster = Cluster::builder().replicated().tls().start();
    let home = cluster.home.path().to_owned();
    let certs = home.join("coordinator-1/data/certs");
    fs::create_dir(&certs).unwrap();
    fs::copy(home.join("certs/ca.key"), certs.join("ca.key")).unwrap();
    cluster.coordinators[0].kill();
    cluster.coordinators[0].restart();

    let issued = cluster.run(&["cluster", "invite", "--data", "coordinator-1/data", "--no-wait"]);
    let args = [&COORDINATOR[..], &["--token", issued["token"].as_str().unwrap()]].concat();
    let joiner = Process::start(&home.join("joiner"), &args);
    let node = ["node_key", "grpc", "web"].map(|field| joiner.text(field)).join("@");
    cluster.run(&["cluster", "add", &node, "--key", "operator.key"]);
    cluster
        .until("the learner answers", |cluster| cluster.status(0)["nodes"][3]["answers"] == true);
}
