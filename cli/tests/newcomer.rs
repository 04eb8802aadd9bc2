//! The first steps of a user who runs `up`, or has three coordinators and their addresses, and has
//! read nothing else.
#![allow(clippy::unwrap_used)]

use crate::harness::{PROGRAM, Process, images, needs, person::Person};
use matrixai_devices::MOCK_DRIVER_ENV;
use matrixai_kernels::gpu::MockDriver;
use serde_json::{Value, json};
use std::{
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Output, Stdio},
};

/// Runs a subcommand in a directory, with `MATRIXAI_CLUSTER` set.
fn subcommand(folder: &Path, cluster: &str, args: &[&str]) -> Output {
    let mut command = Command::new(PROGRAM);
    command.args(args).env("MATRIXAI_CLUSTER", cluster).current_dir(folder).stdin(Stdio::null());
    command.output().unwrap()
}

/// Runs a subcommand that must succeed, and returns its JSON result.
fn value(folder: &Path, cluster: &str, args: &[&str]) -> Value {
    let output = subcommand(folder, cluster, &[&["--output", "json"], args].concat());
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Runs a subcommand that must be refused, and returns its exit code and message.
fn refusal(folder: &Path, cluster: &str, args: &[&str]) -> (i32, String) {
    let output = subcommand(folder, cluster, args);
    assert!(
        output.stdout.is_empty(),
        "{args:?} prints {}",
        String::from_utf8_lossy(&output.stdout)
    );
    (output.status.code().unwrap(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn the_printed_instructions_bootstrap_a_cluster_and_add_a_machine() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let start = |number: u32| {
        let args =
            ["coordinator", "--data", "data", "--grpc", "127.0.0.1:0", "--web", "127.0.0.1:0"];
        Process::start(&home.join(format!("coordinator-{number}")), &args)
    };
    let coordinators = [1, 2, 3].map(start);
    let addresses = coordinators.each_ref().map(|coordinator| coordinator.text("grpc"));
    let cluster = addresses.join(",");

    let twice = format!("{0},{0}", addresses[0]);
    let (code, message) = refusal(home, &twice, &["cluster", "init", "--test"]);
    assert!(code == 2 && message.contains("twice"), "{code}: {message}");
    value(home, &cluster, &["cluster", "init", "--test", "--beat-ms", "200"]);
    let status = value(home, &cluster, &["cluster", "status"]);
    let members: Vec<&str> = status["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|node| node["grpc"].as_str())
        .collect();
    assert_eq!(members, addresses, "as they were named");
    let (code, message) = refusal(home, &cluster, &["cluster", "init"]);
    assert!(code == 1 && message.contains("cluster add"), "{code}: {message}");

    // The key that was created for the bootstrap is the administrator's key.
    assert_eq!(value(home, &cluster, &["account", "show"])["role"], "admin");
    assert_eq!(value(home, &cluster, &["faucet", "60"])["balance"], "60");
    let (code, message) = refusal(home, &cluster, &["faucet", "60"]);
    assert!(
        code == 1 && message.contains("may receive 100 MAI") && message.contains("has had 60"),
        "{code}: {message}"
    );

    let (code, message) = refusal(home, &cluster, &["worker", "--data", "mine"]);
    assert!(code == 2 && message.contains("--join HOST:PORT is missing"), "{code}: {message}");
    let (code, message) =
        refusal(home, &cluster, &["worker", "--data", "mine", "--join", &addresses[0]]);
    assert!(code == 2 && message.contains("--owner KEYFILE is missing"), "{code}: {message}");
}

#[test]
fn up_restarts_on_its_own_directory_and_its_logs_report_no_corruption() {
    let home = tempfile::tempdir().unwrap();
    let user = Person::newcomer(home.path(), "user");
    for is_restart in [false, true] {
        // One round misses the demo's target accuracy, so the exit status says nothing here.
        let ended = user.run("up --data cluster --rounds 1 --exit", "");
        assert!(ended.stdout.contains("from start to receipt"), "{ended:?}");
        assert_eq!(ended.stderr.contains("have replayed their logs"), is_restart, "{ended:?}");
    }
    let (up, resumed) = restart_up(&user, "cluster");
    assert!(resumed["resumed"] == true && resumed["cluster"][0].is_string(), "{resumed}");
    assert_eq!(user.json("job list", "").as_array().unwrap().len(), 2, "no third job");
    let second = user.run("up --data cluster --exit", "");
    assert!(second.stderr.contains("another `matrixai up` is running"), "{second:?}");
    up.interrupt();
    for number in 1..=3 {
        let log = user.directory.join(format!("cluster/coordinator-{number}/log.txt"));
        let log = std::fs::read_to_string(log).unwrap();
        assert!(!log.contains("Corruption") && !log.contains("Truncating"), "{log}");
    }
}

/// A running `matrixai up` process, whose child processes end with it.
struct Up(Child);

impl Up {
    /// Sends the signal of Ctrl-C, and waits until the cluster has stopped.
    fn interrupt(mut self) {
        let sent = Command::new("kill").args(["-INT", &self.0.id().to_string()]).status();
        assert!(sent.unwrap().success());
        self.0.wait().unwrap();
    }
}

/// Starts `up` on an existing directory, and returns it with its JSON result.
fn restart_up(user: &Person, directory: &str) -> (Up, Value) {
    let mut command = user.command(PROGRAM);
    command.args(["up", "--output", "json", "--rounds", "1", "--data", directory]);
    let mut up = Up(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
    let line = BufReader::new(up.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    (up, serde_json::from_str(&line).unwrap())
}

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
    let env = ["XDG_STATE_HOME", "XDG_CACHE_HOME", "XDG_CONFIG_HOME"]
        .map(|name| (name, home.path().display().to_string()))
        .to_vec();
    let mut renter = Person {
        account: String::new(),
        key: home.path().join("renter.key"),
        directory: folder,
        env,
    };
    let mut command = renter.command(PROGRAM);
    command.args(["up", "--output", "json", "--rounds", "1", "--data", "../up"]);
    // On a computer with a GPU, the training on a table must still find its machines.
    let mock = home.path().join("mock");
    let driver = MockDriver::new(Path::new(env!("CARGO_TARGET_TMPDIR")), &mock).unwrap();
    command.env(MOCK_DRIVER_ENV, driver.library());
    let mut up = Up(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    let mut notes = BufReader::new(up.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    let message: Vec<String> =
        notes.by_ref().take_while(|line| !line.contains("The cluster stays up")).collect();
    let message = message.join("\n");
    assert!(
        message.contains("can be rented for containers") && !message.contains('…'),
        "{message}"
    );
    let receipt = BufReader::new(up.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let receipt: Value = serde_json::from_str(&receipt).unwrap();
    // `up` adds fields of its own to the receipt, which must not invalidate the proof.
    let verdict = renter.stdout_of("proof verify ../up --quick", "");
    assert!(verdict.contains("measuring_seconds"), "{verdict}");

    renter.env.push(("MATRIXAI_CLUSTER", receipt["cluster"][0].as_str().unwrap().to_owned()));
    renter.env.push(("MATRIXAI_KEY", renter.key.display().to_string()));
    renter.stdout_of("account new", "");
    renter.stdout_of("faucet 10", "");
    let machines = renter.json("market list --all", "");
    for share in receipt["shares"].as_array().unwrap() {
        let machine = machines
            .as_array()
            .unwrap()
            .iter()
            .find(|machine| machine["id"] == share["machine"])
            .unwrap();
        assert_eq!(machine["measured"].as_array().unwrap().len(), 4, "{machine}");
    }
    assert_eq!(
        renter.run("run --budget 2 --yes -- true", "").status,
        1,
        "nothing runs outside of a container"
    );
    images::save(&renter.directory.join("image.tar"), &json!({ "Env": ["PATH=/bin"] }));
    assert_eq!(
        renter.stdout_of("run --budget 2 --yes --image image.tar -- echo rented", ""),
        "rented\n"
    );

    // The periodic save is 20 s away, so only the final save can store this file.
    renter.stdout_of("rent -d --image image.tar --name night --keep project --budget 2", "");
    renter.stdout_of("ssh night --", "echo last > project/last");
    up.interrupt();
    let (_up, _) = restart_up(&renter, "../up");
    // A workspace that has resumed must end before its directory can be fetched.
    renter.run("stop night", "");
    renter.stdout_of("fetch night", "");
    assert_eq!(std::fs::read_to_string(renter.directory.join("project/last")).unwrap(), "last\n");
}
