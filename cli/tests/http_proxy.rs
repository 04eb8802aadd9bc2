//! Tests that clients and workers connect through the proxy in `HTTPS_PROXY`.
#![allow(clippy::unwrap_used)]

use crate::harness::{PROGRAM, founded::Founded, person::Person, tunnel::splice};
use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    process::Stdio,
};

/// The cluster's address, whose name only the proxy can resolve.
const ADDRESS: &str = "cluster.test:7600";
/// The header for the user "user" with the password "p@ss".
const AUTHORISATION: &str = "Proxy-Authorization: Basic dXNlcjpwQHNz";

/// Starts a proxy that connects requests for [`ADDRESS`] to `coordinator`, and returns its address.
fn start_proxy(coordinator: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let status = if !head.iter().any(|line| line == AUTHORISATION) {
                407
            } else if head[0] == format!("CONNECT {ADDRESS} HTTP/1.1") {
                200
            } else {
                403
            };
            let is_answered = write!(client, "HTTP/1.1 {status} Reason\r\n\r\n").is_ok();
            if is_answered && status == 200 {
                splice(client, TcpStream::connect(&coordinator).unwrap());
            }
        }
    });
    address
}

#[test]
fn a_client_and_a_worker_reach_the_cluster_only_through_the_proxy() {
    let cluster = Founded::first(&["--new-cluster", "1", "--public-grpc", ADDRESS]).complete();
    let proxy = start_proxy(cluster.coordinators[0].text("grpc"));
    let mut user = Person::newcomer(cluster.home.path(), "user");
    user.env.extend(["https_proxy", "no_proxy", "NO_PROXY"].map(|name| (name, String::new())));
    user.env.push(("HTTPS_PROXY", format!("http://user:p%40ss@{proxy}")));

    let login = user.json("login", &format!("{ADDRESS}#{}", cluster.fingerprint()));
    let ca = cluster.ca().display().to_string();
    let key = login["file"].as_str().unwrap();
    let explicit = format!("--tls-ca {ca} --key {key} --cluster");
    user.stdout_of(&format!("faucet 5 {explicit}"), ADDRESS);
    assert_eq!(user.json(&format!("account show {explicit}"), ADDRESS)["balance"], "5");

    // A worker prints its ready line only after a coordinator has answered it.
    let mut command = user.command(PROGRAM);
    command.args(["worker", "--data", "data", "--join", ADDRESS, "--tls-ca", &ca, "--owner", key]);
    command.arg("--exit-with-parent").stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut worker = command.stderr(Stdio::null()).spawn().unwrap();
    let ready = BufReader::new(worker.stdout.take().unwrap()).lines().next();
    worker.kill().unwrap();
    worker.wait().unwrap();
    assert!(ready.unwrap().unwrap().contains("\"ready\""));

    for (url, address, status, reason) in [
        (format!("http://user:hidden@{proxy}"), ADDRESS, 3, "status 407"),
        (format!("user:p%40ss@{proxy}"), "cluster.test:1", 3, "status 403"),
        (format!("socks5://user:hidden@{proxy}"), ADDRESS, 2, "only HTTP proxies"),
    ] {
        user.env.push(("HTTPS_PROXY", url));
        let refused = user.run(&format!("account show {explicit}"), address);
        assert!(refused.status == status && refused.stderr.contains(reason), "{refused:?}");
        let is_immediate = !refused.stderr.contains("no coordinator answered within");
        assert!(is_immediate && !refused.stderr.contains("hidden"), "{refused:?}");
    }
}
