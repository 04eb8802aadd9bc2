//! Tests of the certificate and the addresses that a coordinator shows to its users.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Process,
    founded::Founded,
    https::{self, Issued},
    person::Person,
    until,
};
use std::fs;

#[test]
fn the_pages_have_their_own_renewable_certificate_and_name_the_public_addresses() {
    let home = tempfile::tempdir().unwrap();
    let public_ca = Person::newcomer(home.path(), "public-ca");
    let (first, renewed) = (https::issue(&public_ca, "first"), https::issue(&public_ca, "renewed"));
    let Issued { certificate, key, ca } = &first;
    let line = format!(
        "--new-cluster 1 --web-cert {} --web-key {} --public-url https://market.test/ \
         --public-grpc grpc.test:443",
        certificate.display(),
        key.display()
    );
    let cluster = Founded::first(&line.split(' ').collect::<Vec<_>>()).complete();
    let site = format!("https://{}", cluster.coordinators[0].text("web"));

    cluster.wait_for_installer();
    let page = https::share_page(ca, &site, &cluster.operator);
    assert!(page.contains("https://market.test/download/matrixai"), "{page}");
    assert!(page.contains("--join grpc.test:443 ") && !page.contains("127.0.0.1"), "{page}");
    assert!(https::get(&cluster.ca(), &site, "").unwrap_err().contains("certificate"));

    let account = cluster.operator.json("account show", "")["account"].clone();
    let line = format!(
        "worker --data data --join {} --tls-ca {} --owner-account {}",
        cluster.coordinators[0].text("grpc"),
        cluster.ca().display(),
        account.as_str().unwrap()
    );
    let worker = Process::start(&home.path().join("worker"), &line.split(' ').collect::<Vec<_>>());
    assert!(worker.text("link").starts_with("https://market.test/share?"), "{:?}", worker.ready);
    drop(worker);

    fs::rename(&renewed.certificate, certificate).unwrap();
    fs::rename(&renewed.key, key).unwrap();
    until("the renewed certificate is served", || https::get(&renewed.ca, &site, "").is_ok());
    assert!(https::get(ca, &site, "").is_err());
}
