//! The runbook's commands replace a coordinator that has lost its disk, at its old addresses.
#![allow(clippy::unwrap_used)]

use crate::harness::{Cluster, PROGRAM, founded::Founded, minor, person::Person, until};
use serde_json::Value;
use std::{
    io::{BufRead as _, BufReader},
    process::Stdio,
};

fn members(status: &Value) -> Vec<(u64, &str)> {
    let nodes = status["nodes"].as_array().unwrap().iter();
    nodes.map(|of| (of["node"].as_u64().unwrap(), of["standing"].as_str().unwrap())).collect()
}

fn has_voters(status: &Value, voters: &[u64]) -> bool {
    members(status) == Vec::from_iter(voters.iter().map(|node| (*node, "voter")))
}

#[test]
fn one_proposal_replaces_a_voter_of_a_tolerant_cluster() {
    let mut cluster = Cluster::bootstrap_four("1");
    let me = Person::new(&cluster, "me");
    me.stdout_of("faucet 1", "");
    let join = cluster.addresses()[..3].join(",");
    cluster.coordinators[3].lose_disk();
    cluster.coordinators[3].succeed(&["--join", &join]);
    // The waiting coordinator has no cluster yet, so clients turn to the next address.
    let waiting_first = format!("{},{join}", cluster.addresses()[3]);
    assert_eq!(me.json("account show --cluster", &waiting_first)["balance"], "1");
    let new = ["node_key", "grpc", "web"].map(|of| cluster.coordinators[3].text(of)).join("@");
    let (_, refusal) =
        cluster.attempt(&["cluster", "add", &new, "--key=operator.key"]).unwrap_err();
    assert!(refusal.contains("cluster replace"), "{refusal}");

    cluster.decide(&["cluster", "replace", "4", &new]);
    cluster.until("node 5 has replaced node 4", |of| has_voters(&of.status(0), &[1, 2, 3, 5]));
    // The quorum of three now needs the new voter.
    cluster.coordinators[0].kill();
    me.stdout_of("faucet 2", "");
    assert_eq!(minor(&me.json("account show", "")["balance"]), minor(&"3".into()));
    assert_eq!(cluster.status(3)["tolerates"], 1);
}

#[test]
fn a_join_token_replaces_a_voter() {
    let mut cluster = Founded::first(&["--new-cluster"]).complete();
    cluster.wait_for_voters(3);
    let refused = cluster.operator.run("cluster replace 9 --data data", "");
    assert!(refused.stderr.contains("not a voter") && refused.stdout.is_empty(), "{refused:?}");

    cluster.coordinators[2].lose_disk();
    let mut command = cluster.operator.command(PROGRAM);
    command.args("cluster replace 3 --data data --output json".split(' '));
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut values = lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    let printed = values.next().unwrap();
    cluster.coordinators[2].succeed(&["--token", printed["token"].as_str().unwrap()]);
    assert_eq!(values.next().unwrap()["result"], "executed");
    assert!(child.wait().unwrap().success());

    until("node 4 has replaced node 3", || has_voters(&cluster.status(), &[1, 2, 4]));
    cluster.coordinators[1].kill();
    cluster.operator.stdout_of("faucet 1", "");
}
