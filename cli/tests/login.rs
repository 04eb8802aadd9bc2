//! Tests of `login` and of the stored contexts, on a cluster with TLS.
#![allow(clippy::unwrap_used)]

use crate::harness::{Cluster, PROGRAM, founded::Founded, person::Person, until};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_protocol::sha256;
use serde_json::Value;
use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::Stdio,
};

fn fingerprint(cluster: &Cluster) -> String {
    let pem = fs::read_to_string(cluster.home.path().join("certs/ca.pem")).unwrap();
    let digits: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    hex::encode(sha256(&[&STANDARD.decode(digits).unwrap()]))
}

#[test]
fn one_line_stores_a_cluster_that_later_commands_use() {
    let mut cluster = Cluster::builder().replicated().tls().measuring().start();
    let (user, named) =
        (Person::newcomer(cluster.home.path(), "newcomer"), (cluster.leader() + 1) % 3);
    let address = cluster.addresses()[named].clone();

    let wrong = user.run("login", &format!("{address}#{}", "0".repeat(64)));
    assert!(wrong.status != 0 && wrong.stderr.contains("this fingerprint"), "{wrong:?}");
    assert_eq!(user.json("context list", ""), serde_json::json!([]));

    let line = format!("{address}#{}", fingerprint(&cluster));
    let account = user.json("login --name lab", &line)["account"].clone();
    assert_eq!(user.json("login --name lab", &line)["account"], account);
    let other = user.json("login --name other", &line)["account"].clone();
    assert_ne!(other, account);
    assert_eq!(user.json("account show", "")["account"], other);
    assert_eq!(user.json("account show --cluster lab", "")["account"], account);

    // The context also holds the coordinators that the line did not name.
    drop(cluster.coordinators.remove(named));
    user.stdout_of("context use lab", "");
    user.stdout_of("faucet 5", "");
    let paid = user.run(&format!("account transfer {} 1", other.as_str().unwrap()), "");
    assert!(paid.status == 0 && paid.stderr.contains("context lab"), "{paid:?}");
    assert_eq!(user.json("account show", "")["balance"], "4");

    // An explicit address never gets the context's key or certificate.
    let explicit = user.run("account transfer 00 1 --cluster", &address);
    assert!(explicit.status != 0 && !explicit.stderr.contains("context"), "{explicit:?}");

    let key = user.json("account key", "")["key"].clone();
    user.stdout_of("context remove lab", "");
    assert_eq!(
        user.json("login --name lab", &line.replace(&address, &cluster.addresses()[0]))["account"],
        account
    );
    assert_eq!(user.json("account key", "")["key"], key);
    assert!(!user.directory.join("account.key").exists());
}

#[test]
fn a_key_in_the_current_directory_is_adopted_and_takes_precedence() {
    let cluster = Cluster::builder().tls().measuring().start();
    let user = Person::newcomer(cluster.home.path(), "newcomer");
    let own = user.json("account key", "")["key"].clone();
    let line = format!("{}#{}", cluster.addresses().join(","), fingerprint(&cluster));
    user.stdout_of("login --name lab", &line);
    fs::remove_file(user.directory.join("account.key")).unwrap();
    assert_eq!(user.json("account show", "")["key"], own);

    let demo = user.json("account key --key account.key", "")["key"].clone();
    assert_ne!(demo, own);
    assert_eq!(user.json("account key", "")["key"], demo);
    assert_eq!(user.json("account key --cluster lab", "")["key"], own);
}

/// Runs a worker until its machine is online, and returns the machine as `observer` sees it.
fn run_worker(user: &Person, options: &str, observer: &Person) -> Value {
    let mut command = user.command(PROGRAM);
    command.args(["worker", "--exit-with-parent"]).args(options.split(' '));
    let mut worker = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    // A worker prints its ready line only after a coordinator has answered it.
    let ready = BufReader::new(worker.stdout.take().unwrap()).lines().next();
    let ready: Value = ready.expect(options).unwrap().parse().unwrap();
    let data = user.directory.join(options.split(' ').nth(1).unwrap());
    until("the machine is enrolled", || {
        matrixai_worker::StoredIdentity::read(&data).unwrap().enrolled
    });
    worker.wait().unwrap();
    let machines = observer.json("market list --all", "");
    machines.as_array().unwrap().iter().find(|of| of["id"] == ready["machine"]).unwrap().clone()
}

#[test]
fn a_worker_joins_with_a_context_or_the_login_line() {
    let [cluster, other] = [(); 2].map(|()| Founded::first(&["--new-cluster", "1"]).complete());
    let [user, stranger] = ["user", "stranger"].map(|of| Person::newcomer(cluster.home.path(), of));
    let (line, observer) = (&cluster.login, &cluster.operator);
    let login = user.json(&format!("login {line} --name lab"), "");
    let check = |user: &Person, options: &str| {
        assert_eq!(run_worker(user, options, observer)["owner"], login["account"], "{options}");
    };
    check(&user, "--data current");
    check(&user, &format!("--data line --join {line}"));
    let key = login["file"].as_str().unwrap();
    check(&stranger, &format!("--data line --join {line} --owner {key}"));

    user.stdout_of("login --name other", &other.login);
    check(&user, "--data named --cluster lab");
    check(&user, "--data joined --join lab");
    for (user, options, reason) in [
        (&user, "--data current --join other".to_owned(), "another cluster"),
        (&user, format!("--data current --join {}", other.login), "another cluster"),
        (&user, "--data new --join lba".to_owned(), "the contexts are lab, other"),
        (&user, "--data new --cluster lba".to_owned(), "the contexts are lab, other"),
        (&user, format!("--data new --join {line}"), "--owner KEYFILE is missing"),
        (&stranger, "--data new".to_owned(), "--join HOST:PORT is missing"),
    ] {
        let refused = user.run(&format!("worker {options}"), "");
        assert!(refused.status == 2 && refused.stderr.contains(reason), "{options}: {refused:?}");
    }
    // A data directory keeps its cluster and its CA, whichever context is current.
    check(&user, "--data current");
    check(&stranger, "--data line");
}

#[test]
fn a_wrong_address_or_context_is_explained() {
    let cluster = Founded::first(&["--new-cluster", "1"]).complete();
    let plaintext = Cluster::start();
    let [grpc, web] = ["grpc", "web"].map(|server| cluster.coordinators[0].text(server));
    let (plain_web, ca) = (plaintext.coordinators[0].text("web"), cluster.ca());
    let user = Person::newcomer(cluster.home.path(), "user");
    user.stdout_of("login --name plain", &plaintext.addresses()[0]);
    for (line, status, reason) in [
        (format!("login {web}#{}", cluster.fingerprint()), 3, "is not a gRPC address"),
        (format!("login https://{web}"), 3, "is not a gRPC address"),
        (format!("login {web} --tls-ca {}", ca.display()), 3, "is not a gRPC address"),
        (format!("login {plain_web}"), 3, "is not a gRPC address"),
        (format!("login http://{plain_web}/"), 2, "gRPC address"),
        (format!("login {grpc}"), 3, "ADDRESS#FINGERPRINT"),
        (format!("ps --cluster {web} --tls-ca {}", ca.display()), 3, "gRPC address"),
        (format!("ps --cluster {}", cluster.login), 2, "`matrixai login`"),
        ("ps --cluster palin".to_owned(), 2, "the only context is plain"),
        ("context use palin".to_owned(), 2, "the only context is plain"),
    ] {
        let refused = user.run(&line, "");
        let is_immediate = !refused.stderr.contains("no coordinator answered within");
        assert!(refused.status == status && refused.stderr.contains(reason), "{line}: {refused:?}");
        assert!(is_immediate, "{line}: {refused:?}");
    }
}
