//! Tests of the addresses that a coordinator listens on and advertises.
#![allow(clippy::unwrap_used)]

use crate::harness::{COORDINATOR, PROGRAM, Process, person::Person};
use std::path::Path;

#[test]
fn a_cluster_is_bootstrapped_with_a_certificate_that_has_only_a_host_name() {
    let home = tempfile::tempdir().unwrap();
    let operator = Person::newcomer(home.path(), "operator");
    operator.stdout_of("certs ca", "");
    let key = operator.stdout_of("coordinator key --data data", "");
    let issued = operator.json("certs node --host localhost", key.trim());
    let line = format!(
        "coordinator --data data --grpc localhost:0 --web localhost:0 --tls-ca certs/ca.pem \
         --tls-cert {} --tls-key {}",
        issued["certificate"].as_str().unwrap(),
        issued["key"].as_str().unwrap()
    );
    let coordinator = Process::start(&operator.directory, &line.split(' ').collect::<Vec<_>>());
    let address = coordinator.text("grpc");
    assert!(address.starts_with("localhost:"), "{address}");

    operator.stdout_of("cluster init --test --tls-ca certs/ca.pem --cluster", &address);
    let status = operator.json("cluster status --tls-ca certs/ca.pem --cluster", &address);
    assert_eq!(status["nodes"][0]["grpc"], address);
}

#[test]
fn an_advertised_port_replaces_only_that_of_the_grpc_server() {
    let home = tempfile::tempdir().unwrap();
    let args = [&COORDINATOR[..], &["--advertise", "[::1]:1"]].concat();
    let coordinator = Process::start(home.path(), &args);
    assert_eq!(coordinator.text("grpc"), "[::1]:1");
    let web = coordinator.text("web");
    assert!(web.starts_with("[::1]:") && web != "[::1]:1", "{web}");
}

#[test]
fn an_address_of_another_machine_cannot_be_bound_and_the_error_names_the_remedy() {
    let home = tempfile::tempdir().unwrap();
    // The address is reserved for documentation (RFC 5737), and binding sends no packet. The
    // certificate files are read only after the addresses are bound.
    let line = "coordinator --data data --grpc 192.0.2.1:0 --web 127.0.0.1:0 --tls-ca ca.pem \
                --tls-cert node.pem --tls-key node.key";
    let args: Vec<&str> = line.split(' ').collect();
    let error = Process::attempt(Path::new(PROGRAM), home.path(), &args).unwrap_err();
    assert!(error.contains("192.0.2.1") && error.contains("--advertise HOST"), "{error}");
}
