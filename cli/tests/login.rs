//! Tests of `login` and of the stored contexts, on a cluster with TLS.
#![allow(clippy::unwrap_used)]

use crate::harness::{Cluster, person::Person};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_protocol::sha256;
use std::fs;

fn fingerprint(cluster: &Cluster) -> String {
    let pem = fs::read_to_string(cluster.home.path().join("certs/ca.pem")).unwrap();
    let digits: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    hex::encode(sha256(&[&STANDARD.decode(digits).unwrap()]))
}

#[test]
fn one_line_stores_a_cluster_that_later_commands_use() {
    let mut cluster = Cluster::bootstrap_with_tls();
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
    let cluster = Cluster::bootstrap_with_tls();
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
