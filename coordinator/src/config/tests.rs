//! Tests of the layers and the validation of the settings.
#![allow(clippy::unwrap_used)]

use super::*;
use std::fs;

fn load(
    toml: &str,
    variables: &[(&str, &str)],
    flags: &[(&str, String)],
) -> Result<Config, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("coordinator.toml");
    fs::write(&file, toml).unwrap();
    let variables =
        variables.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    Config::layered(Some(&file), Some(variables), flags)
}

fn refused(toml: &str) -> String {
    load(toml, &[], &[]).unwrap_err().to_string()
}

#[test]
fn later_layers_win() {
    let toml = "data = \"/a\"\n[log]\nlevel = \"debug\"\n[listen]\ngrpc = \"127.0.0.1:1\"\n";
    let environment =
        [("MATRIXAI__LISTEN__GRPC", "127.0.0.1:2"), ("MATRIXAI__ARTIFACTS__BYTES_MAX", "77")];
    let config = load(toml, &environment, &[("listen.web", "127.0.0.1:3".to_owned())]).unwrap();
    assert_eq!(config.data, Path::new("/a"));
    assert_eq!(
        (config.listen.grpc.as_str(), config.listen.web.as_str()),
        ("127.0.0.1:2", "127.0.0.1:3")
    );
    assert_eq!((config.log.level.as_str(), config.artifacts.bytes_max), ("debug", 77));
}

#[test]
fn addresses_to_join_are_a_list_or_separated_by_commas() {
    let list = load("data = \"/a\"\njoin = [\"a:1\", \"b:2\"]\n", &[], &[]).unwrap();
    let text = load("data = \"/a\"", &[("MATRIXAI__JOIN", "a:1, b:2")], &[]).unwrap();
    assert_eq!((&list.join, list.join.len()), (&text.join, 2));
    assert!(load("data = \"/a\"", &[], &[]).unwrap().join.is_empty());
    assert!(refused("data = \"/a\"\njoin = \"nowhere\"\n").contains("join"));
    assert!(refused("data = \"/a\"\nintroduce = \"nowhere\"\n").contains("introduce"));
}

#[test]
fn unknown_keys_are_refused_in_every_layer() {
    assert!(refused("data = \"/a\"\nspeed = 1\n").contains("speed"));
    assert!(refused("data = \"/a\"\n[listen]\nhttp = \"x\"\n").contains("http"));
    let error = load("data = \"/a\"", &[("MATRIXAI__LISTEN__GPRC", "x")], &[]).unwrap_err();
    assert!(error.to_string().contains("gprc"), "{error}");
}

#[test]
fn values_that_cannot_work_are_named() {
    assert!(refused("").contains("data"));
    let twice = "data = \"/a\"\n[listen]\ngrpc = \"127.0.0.1:7600\"\nweb = \"127.0.0.1:7600\"\n";
    assert!(refused(twice).contains("port 7600"));
    assert!(refused("data = \"/a\"\n[listen]\ngrpc = \"nonsense\"\n").contains("host:port"));
    assert!(refused("data = \"/a\"\nrules = 77\n").contains("version 77"));
    for address in ["a:0", "a/b", "https://a", "0.0.0.0", "[::]:1", "[::1"] {
        let toml = format!("data = \"/a\"\nadvertise = \"{address}\"\n");
        assert!(refused(&toml).contains("HOST:PORT"), "{address}");
    }
    assert!(refused("data = \"/a\"\n[tls]\nca = \"ca.pem\"\n").contains("tls.cert"));
    assert!(refused("data = \"/a\"\n[artifacts]\nbytes_max = 0\n").contains("bytes_max"));
    assert!(refused("data = \"/a\"\n[strangers]\nburst = 0\n").contains("strangers.burst"));
    assert!(
        refused("data = \"/a\"\n[snapshots]\nlog_entries = 0\n").contains("snapshots.log_entries")
    );
}

#[test]
fn advertised_addresses_keep_their_host_names() {
    let bound = |port| SocketAddr::from(([127, 0, 0, 1], port));
    for (listen, advertise, expected) in [
        ("localhost:0", "", "localhost:1 localhost:2"),
        ("[::1]:0", "", "[::1]:1 [::1]:2"),
        ("127.0.0.1:0", "c1.test", "c1.test:1 c1.test:2"),
        ("127.0.0.1:0", "c1.test:443", "c1.test:443 c1.test:2"),
        ("127.0.0.1:0", "2001:db8::1", "[2001:db8::1]:1 [2001:db8::1]:2"),
        ("127.0.0.1:0", "[2001:db8::1]:443", "[2001:db8::1]:443 [2001:db8::1]:2"),
    ] {
        let flags = [("listen.grpc", listen), ("listen.web", listen), ("advertise", advertise)]
            .map(|(key, value)| (key, value.to_owned()));
        let config = load("data = \"/a\"", &[], &flags).unwrap();
        let [grpc, web] = config.advertised(bound(1), bound(2));
        assert_eq!(format!("{grpc} {web}"), expected);
    }
}

#[test]
fn plaintext_is_for_loopback() {
    let listen = |grpc: &str, web: &str, tls: &str| {
        load(
            &format!("data = \"/a\"\n{tls}[listen]\ngrpc = \"{grpc}\"\nweb = \"{web}\"\n"),
            &[],
            &[],
        )
    };
    let tls = "tls = { ca = \"ca.pem\", cert = \"node.pem\", key = \"node.key\" }\n";
    for there in ["0.0.0.0:7600", "[::]:7600", "192.0.2.1:7600"] {
        let refused = listen(there, "127.0.0.1:0", "").unwrap_err().to_string();
        assert!(refused.contains("listen.grpc") && refused.contains("needs TLS"), "{refused}");
        let refused = listen("127.0.0.1:0", there, "").unwrap_err().to_string();
        assert!(refused.contains("listen.web") && refused.contains("needs TLS"), "{refused}");
        assert!(listen(there, there.replace("7600", "7680").as_str(), tls).is_ok());
    }
    for here in ["127.0.0.1:0", "[::1]:0", "localhost:0"] {
        assert!(listen(here, here, "").unwrap().certificates([1; 32]).is_none());
    }
    let own =
        listen("0.0.0.0:0", "0.0.0.0:0", tls).unwrap().certificates([1; 32]).unwrap().own.unwrap();
    assert_eq!((own.key.as_path(), own.node), (Path::new("node.key"), [1; 32]));
}

#[test]
fn a_token_or_a_new_cluster_replaces_the_tls_settings() {
    let issuer = HostPort { host: "c1.test".to_owned(), port: 1 };
    let token = JoinToken { issuer, fingerprint: [1; 32], secret: [2; 16] }.reveal();
    let with_token = format!("data = \"/a\"\ntoken = \"{token}\"\n");
    for toml in [with_token.as_str(), "data = \"/a\"\nnew_cluster = 3\n"] {
        let config = load(toml, &[], &[("listen.grpc", "0.0.0.0:0".to_owned())]).unwrap();
        assert_eq!(config.tls.ca, Path::new("/a/certs/ca.pem"));
        assert!(!format!("{config:?}").contains(&token));
        assert!(refused(&format!("{toml}[tls]\nca = \"ca.pem\"\n")).contains("MATRIXAI_TLS_CA"));
    }
    assert!(refused(&format!("{with_token}new_cluster = 3\n")).contains("first coordinator"));
    assert!(refused("data = \"/a\"\nnew_cluster = 16\n").contains("at most 15"));
    let cut = &token[..token.len() - 1];
    let refusal = refused(&with_token.replace(&token, cut));
    assert!(refusal.contains("not a valid join token") && !refusal.contains(cut), "{refusal}");
}

#[test]
fn public_addresses_and_web_certificates_are_validated() {
    let toml = |line: &str| format!("data = \"/a\"\n[public]\n{line}\n");
    for url in ["https://a.test", "https://a.test:8443/", "https://[::1]"] {
        let public = load(&toml(&format!("url = \"{url}\"")), &[], &[]).unwrap().public;
        assert_eq!((public.base_url(), public.hosts().count()), (url.trim_end_matches('/'), 1));
    }
    for (line, reason) in [
        ("url = \"a.test\"", "https://HOST"),
        ("url = \"http://a.test\"", "https://HOST"),
        ("url = \"https://a.test/market\"", "without a path"),
        ("url = \"https://a.test;id\"", "https://HOST"),
        ("grpc = \"a.test\"", "host:port"),
        ("web_cert = \"a.pem\"", "public.web_key"),
        ("web_key = \"a.key\"", "public.web_cert"),
        ("web_cert = \"a.pem\"\nweb_key = \"a.key\"", "cluster with TLS"),
    ] {
        assert!(refused(&toml(line)).contains(reason), "{line}");
    }
}

#[test]
fn there_is_no_default_chain_node_and_its_url_is_never_quoted() {
    assert!(load("data = \"/a\"", &[], &[]).unwrap().chain.node().unwrap().is_none());
    let variables =
        [("MATRIXAI__CHAIN__URL", "https://ann:hunter2@node.test/v3/hunter2?k=hunter2")];
    let config = load("data = \"/a\"", &variables, &[]).unwrap();
    let printed = format!("{config:?} {:?}", config.chain.node().unwrap().unwrap());
    assert!(!printed.contains("hunter2"), "{printed}");
    for url in ["node.test/hunter2", "wss://node.test/hunter2", "https://node test/hunter2"] {
        let refusal = refused(&format!("data = \"/a\"\n[chain]\nurl = \"{url}\"\n"));
        assert!(refusal.contains("chain.url") && !refusal.contains("hunter2"), "{refusal}");
    }
    assert!(refused("data = \"/a\"\n[chain]\npoll_interval_ms = 0\n").contains("from 20 to 60000"));
}

#[test]
fn syntax_errors_and_type_errors_name_their_place_without_quoting_a_secret() {
    let url = "https://node.test/v3/hunter2";
    for (toml, place) in [
        (format!("[chain]\nurl = {url}\n"), "line 2"),
        (format!("[chain]\nurl = \"{url}\n"), "line 2"),
        (format!("[chain]\nurl = \"\"\nurl = \"{url}\"\n"), "line 3"),
        (format!("[chain]\nurl = {url}\n"), "coordinator.toml"),
        (format!("chain = \"{url}\"\n"), "`chain`"),
        (format!("[chain]\npoll_interval_ms = \"{url}\"\n"), "poll_interval_ms"),
    ] {
        let refusal = refused(&toml);
        assert!(refusal.contains(place) && !refusal.contains("hunter2"), "{refusal}");
    }
    let error = load("data = \"/a\"", &[("MATRIXAI__CHAIN", url)], &[]).unwrap_err();
    assert!(!format!("{error} {error:?}").contains("hunter2"), "{error}");
}
