//! The first steps of a user who runs `up`, or has three coordinators and their addresses, and has read nothing else.
#![allow(clippy::unwrap_used)]

use crate::harness::{PROGRAM, Process, images, needs, person::Person};
use serde_json::{Value, json};
use std::{
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Output, Stdio},
};

/// Runs a verb in a folder, told of a cluster as by `export MATRIXAI_CLUSTER`.
fn verb(folder: &Path, cluster: &str, args: &[&str]) -> Output {
    let mut command = Command::new(PROGRAM);
    command.args(args).env("MATRIXAI_CLUSTER", cluster).current_dir(folder).stdin(Stdio::null());
    command.output().unwrap()
}

/// Of one that succeeds.
fn value(folder: &Path, cluster: &str, args: &[&str]) -> Value {
    let output = verb(folder, cluster, &[&["--output", "json"], args].concat());
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Of one that is refused: its exit code and what it says.
fn refusal(folder: &Path, cluster: &str, args: &[&str]) -> (i32, String) {
    let output = verb(folder, cluster, args);
    assert!(output.stdout.is_empty(), "{args:?} prints {}", String::from_utf8_lossy(&output.stdout));
    (output.status.code().unwrap(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn a_cluster_is_founded_and_a_machine_joins_by_what_the_program_says() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let start = |number: u32| {
        let args = ["coordinator", "--data", "data", "--grpc", "127.0.0.1:0", "--web", "127.0.0.1:0"];
        Process::start(&home.join(format!("coordinator-{number}")), &args)
    };
    let coordinators = [1, 2, 3].map(start);
    let addresses = coordinators.each_ref().map(|coordinator| coordinator.text("grpc"));
    let cluster = addresses.join(",");

    let twice = format!("{0},{0}", addresses[0]);
    let (code, said) = refusal(home, &twice, &["cluster", "init", "--test"]);
    assert!(code == 2 && said.contains("twice"), "{code}: {said}");
    value(home, &cluster, &["cluster", "init", "--test", "--beat-ms", "200"]);
    let status = value(home, &cluster, &["cluster", "status"]);
    let members: Vec<&str> =
        status["nodes"].as_array().unwrap().iter().filter_map(|node| node["grpc"].as_str()).collect();
    assert_eq!(members, addresses, "as they were named");
    let (code, said) = refusal(home, &cluster, &["cluster", "init"]);
    assert!(code == 1 && said.contains("cluster add"), "{code}: {said}");

    // The key that was made for the founding is the administrator's.
    assert_eq!(value(home, &cluster, &["account", "show"])["role"], "admin");
    assert_eq!(value(home, &cluster, &["faucet", "60"])["balance"], "60");
    let (code, said) = refusal(home, &cluster, &["faucet", "60"]);
    assert!(code == 1 && said.contains("may have 100 MAI") && said.contains("has had 60"), "{code}: {said}");

    let (code, said) = refusal(home, &cluster, &["worker", "--data", "mine"]);
    assert!(code == 2 && said.contains("--join HOST:PORT is missing"), "{code}: {said}");
    let (code, said) = refusal(home, &cluster, &["worker", "--data", "mine", "--join", &addresses[0]]);
    assert!(code == 2 && said.contains("--owner KEYFILE is missing"), "{code}: {said}");
}

/// A running `up`, whose children end with it.
struct Up(Child);

impl Drop for Up {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[test]
fn the_machines_of_up_are_rented_for_containers_and_never_for_programs_on_the_host() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join("project");
    std::fs::create_dir(&folder).unwrap();
    let env = ["XDG_STATE_HOME", "XDG_CACHE_HOME"].map(|name| (name, home.path().display().to_string())).to_vec();
    let mut renter = Person { account: String::new(), key: home.path().join("renter.key"), directory: folder, env };
    let mut command = renter.command(PROGRAM);
    command.args(["up", "--output", "json", "--rounds", "1", "--data", "../up"]);
    let mut up = Up(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    let mut notes = BufReader::new(up.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    let said: Vec<String> = notes.by_ref().take_while(|line| !line.contains("The cluster stays up")).collect();
    let said = said.join("\n");
    assert!(said.contains("can be rented for containers") && !said.contains('…'), "{said}");
    let receipt = BufReader::new(up.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let receipt: Value = serde_json::from_str(&receipt).unwrap();

    renter.env.push(("MATRIXAI_CLUSTER", receipt["cluster"][0].as_str().unwrap().to_owned()));
    renter.env.push(("MATRIXAI_KEY", renter.key.display().to_string()));
    renter.stdout_of("account new", "");
    renter.stdout_of("faucet 10", "");
    let machines = renter.json("market list --all", "");
    for share in receipt["shares"].as_array().unwrap() {
        let machine = machines.as_array().unwrap().iter().find(|machine| machine["id"] == share["machine"]).unwrap();
        assert_eq!(machine["measured"].as_array().unwrap().len(), 4, "{machine}");
    }
    assert_eq!(renter.run("run --budget 2 --yes -- true", "").status, 1, "nothing runs outside of a container");
    images::save(&renter.directory.join("image.tar"), &json!({ "Env": ["PATH=/bin"] }));
    assert_eq!(renter.stdout_of("run --budget 2 --yes --image image.tar -- echo rented", ""), "rented\n");
}
