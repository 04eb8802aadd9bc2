//! Tests `gateway` from the command line: its keys and limits, what survives `kill -9`, and its rentals.
#![allow(clippy::unwrap_used)]

use crate::{
    harness::{
        Cluster, PROGRAM, https, minor,
        person::Person,
        prometheus::{self, Prometheus},
        until,
    },
    inference::{chat, market, random_model, swap_model, worker_of},
    language_models::buyer,
    serving::Server,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
    time::{Duration, Instant},
};
use tempfile::TempDir;

const CHAT: &str = "chat/completions";

/// A gateway's directory, beside the file `model.gguf`.
struct Site {
    home: PathBuf,
    cluster: String,
    /// The file with the key that pays for rented models.
    key_file: &'static str,
    _temporary: Option<TempDir>,
}

impl Site {
    fn local() -> Self {
        let home = TempDir::new().unwrap();
        fs::write(home.path().join("model.gguf"), random_model(1)).unwrap();
        let site = Self {
            home: home.path().into(),
            cluster: "127.0.0.1:1".to_owned(),
            key_file: "buyer.key",
            _temporary: Some(home),
        };
        site.run("add --here --model model.gguf --name m --threads 1 --price 1000").unwrap();
        site
    }

    fn on(cluster: &Cluster) -> Self {
        Self {
            home: cluster.home.path().into(),
            cluster: cluster.addresses().join(","),
            key_file: "buyer.key",
            _temporary: None,
        }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(PROGRAM);
        command
            .env_clear()
            .current_dir(&self.home)
            .envs([("MATRIXAI_CLUSTER", &*self.cluster), ("MATRIXAI_KEY", self.key_file)]);
        command.args(["gateway", "--data", "site", "--output", "json"]).args(line.split(' '));
        command
    }

    /// Runs a subcommand, and returns its output or the text of its error.
    fn run(&self, line: &str) -> Result<Value, String> {
        let output = self.command(line).output().unwrap();
        let value: Value = serde_json::from_slice(&output.stdout).unwrap();
        if output.status.success() { Ok(value) } else { Err(value["error"]["text"].to_string()) }
    }

    fn key(&self, options: &str) -> String {
        self.run(&format!("key {options}")).unwrap()["api_key"].as_str().unwrap().to_owned()
    }

    fn start(&self) -> Server {
        Server::start(&mut self.command("--listen 127.0.0.1:0"))
    }

    fn model(&self) -> Value {
        self.run("list").unwrap()["models"][0].take()
    }
}

/// Sends a request with curl, and returns the response with its headers.
fn curl(server: &Server, path: &str, options: &[&str]) -> String {
    let mut command = Command::new("curl");
    command.args([
        "--disable",
        "--silent",
        "--include",
        "--noproxy",
        "*",
        &format!("http://{}{path}", server.address()),
    ]);
    String::from_utf8(command.args(options).output().unwrap().stdout).unwrap()
}

fn refusal(server: &Server, key: &str) -> (u16, Value) {
    let (status, mut body) = server.request(CHAT, Some(key), &chat(0));
    (status, body["error"]["code"].take())
}

#[test]
fn keys_have_their_own_limits_caches_and_responses() {
    let site = Site::local();
    let [first, second] = ["add first --requests-per-minute 3", "add second --daily-budget 0.05"]
        .map(|line| site.key(line));
    let server = site.start();
    assert!(site.run("--listen 127.0.0.1:0").unwrap_err().contains("another gateway is running"));
    assert_eq!(refusal(&server, "mai-wrong"), (401, json!("invalid_api_key")));
    assert!(
        !fs::read_to_string(site.home.join("site/gateway.json")).unwrap().contains(&first[4..])
    );

    let (admin, long) = (
        site.key("add admin --admin"),
        json!({ "model": "m", "prompt": "a".repeat(200), "max_tokens": 1 }),
    );
    let cached = |key| {
        server.request("completions", Some(key), &long).1["usage"]["prompt_tokens_details"]["cached_tokens"].take()
    };
    assert_eq!([&first, &admin, &first].map(|key| cached(key)), [0, 0, 192]);
    let (_, response) = server.request(
        "responses",
        Some(&first),
        &json!({ "model": "m", "input": "Hi", "max_output_tokens": 4 }),
    );
    let route = format!("responses/{}", response["id"].as_str().unwrap());
    assert_eq!(
        [&first, &admin].map(|key| server.request(&route, Some(key), &Value::Null).0),
        [200, 404]
    );
    let limited = curl(
        &server,
        "/v1/chat/completions",
        &["--oauth2-bearer", &first, "--json", &chat(0).to_string()],
    );
    assert!(
        limited.contains(" 429 ")
            && limited.contains("retry-after: ")
            && limited.contains("requests-per-minute"),
        "{limited}"
    );

    // The budget pays for 50 tokens.
    assert_eq!(
        [(); 2].map(|()| refusal(&server, &second)),
        [(200, Value::Null), (429, json!("insufficient_quota"))]
    );
    drop(server);
    let server = site.start();
    assert_eq!(refusal(&server, &second), (429, json!("insufficient_quota")));
    assert_eq!(server.request(&route, Some(&first), &Value::Null).1, response);
    site.run("key set second --daily-budget none").unwrap();
    assert_eq!(refusal(&server, &second).0, 200);
    site.run("key revoke second").unwrap();
    assert_eq!(
        [refusal(&server, &second).0, refusal(&server, &site.key("rotate second")).0],
        [401, 200]
    );
    assert_eq!(site.run("usage second").unwrap()[0]["requests"], 3);

    site.run("add --here --model model.gguf --name <b> --threads 1").unwrap();
    site.run("key set first --model <b>").unwrap();
    assert_eq!(refusal(&server, &first), (404, json!("model_not_found")));
    let [own, all] =
        [&first, &admin].map(|key| curl(&server, "/", &["--user", &format!("any:{key}")]));
    assert!(
        own.contains("&lt;b&gt;")
            && !own.contains("<b>")
            && !own.contains("second")
            && all.contains("second"),
        "{own}"
    );
    // A browser would add a password to a request that another website has made.
    let password =
        format!("authorization: Basic {}", BASE64_STANDARD.encode(format!("any:{admin}")));
    assert!(curl(&server, "/v1/models", &["--header", &password]).contains(" 401 "));
    let [forbidden, metrics] =
        [&first, &admin].map(|key| curl(&server, "/metrics", &["--oauth2-bearer", key]));
    assert!(
        forbidden.contains(" 403 ")
            && metrics.contains("matrixai_gateway_model_available{model=\"m\"} 1"),
        "{metrics}"
    );
    site.run("remove m").unwrap();
    until("the model is gone", || refusal(&server, &admin).0 == 404);
    server.stop("-TERM");
}

#[test]
fn a_batch_waits_for_its_limit_and_survives_kill_9() {
    let site = Site::local();
    let (key, mut server) = (site.key("add team --tokens-per-day 400"), site.start());
    let line = |number: usize| json!({ "custom_id": number.to_string(), "method": "POST", "url": "/v1/chat/completions", "body": chat(8 * number) });
    let input = site.home.join("input.jsonl");
    fs::write(&input, (0..30).map(|number| format!("{}\n", line(number))).collect::<String>())
        .unwrap();
    let form = [
        "--oauth2-bearer",
        &key,
        "-F",
        "purpose=batch",
        "-F",
        &format!("file=@{}", input.display()),
    ];
    let file: Value =
        curl(&server, "/v1/files", &form).rsplit_once("\r\n").unwrap().1.parse().unwrap();
    let request = json!({ "input_file_id": file["id"], "endpoint": "/v1/chat/completions", "completion_window": "24h" });
    let route = format!(
        "batches/{}",
        server.request("batches", Some(&key), &request).1["id"].as_str().unwrap()
    );
    curl(
        &server,
        &format!("/v1/files/{}", file["id"].as_str().unwrap()),
        &["--oauth2-bearer", &key, "-X", "DELETE"],
    );
    let batch = |server: &Server| server.request(&route, Some(&key), &Value::Null).1;
    let completed =
        |server: &Server| batch(server)["request_counts"]["completed"].as_u64().unwrap();
    until("the limit has stopped the batch", || completed(&server) >= 5);

    drop(server);
    server = site.start();
    assert!((5..30).contains(&completed(&server)) && batch(&server)["status"] == "in_progress");
    // The batch also waits for a model that is replaced.
    site.run("remove m").unwrap();
    until("the model is gone", || refusal(&server, &key).0 == 404);
    site.run("key set team --tokens-per-day none").unwrap();
    assert!(completed(&server) < 30);
    site.run("add --here --model model.gguf --name m --threads 1").unwrap();
    until("the batch is complete", || batch(&server)["status"] == "completed");
    let ended = batch(&server);

    drop(server);
    server = site.start();
    assert_eq!(batch(&server), ended);
    let content = format!("/v1/files/{}/content", ended["output_file_id"].as_str().unwrap());
    let output = curl(&server, &content, &["--oauth2-bearer", &key]);
    let lines: Vec<Value> = output
        .split_once("\r\n\r\n")
        .unwrap()
        .1
        .lines()
        .map(|line| line.parse().unwrap())
        .collect();
    assert_eq!(lines.len(), 30);
    for (number, line) in lines.iter().enumerate() {
        assert_eq!(
            line["response"]["body"]["choices"],
            server.request(CHAT, Some(&key), &chat(8 * number)).1["choices"]
        );
    }
}

#[test]
fn https_works_and_a_broken_model_spares_the_others() {
    let site = Site::local();
    let (issued, key) =
        (https::issue(&Person::newcomer(&site.home, "operator"), "certs"), site.key("add team"));
    fs::write(site.home.join("lost.gguf"), random_model(2)).unwrap();
    site.run("add --here --model lost.gguf --threads 1").unwrap();
    fs::rename(site.home.join("lost.gguf"), site.home.join("kept")).unwrap();
    let options = format!(
        "--listen 127.0.0.1:0 --tls-cert {} --tls-key {}",
        issued.certificate.display(),
        issued.key.display()
    );
    let server = Server::start(&mut site.command(&options));
    let status = |model: &str| {
        let body = json!({ "model": model, "prompt": "a", "max_tokens": 1 }).to_string();
        let url = format!("https://{}/v1/completions", server.address());
        let options =
            ["--disable", "-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", &url];
        let sent = Command::new("curl")
            .args(options)
            .args(["--oauth2-bearer", &key, "--json", &body, "--cacert"])
            .arg(&issued.ca)
            .output();
        String::from_utf8(sent.unwrap().stdout).unwrap()
    };
    assert_eq!(["m", "lost"].map(status), ["200", "503"]);
    until("the list has the failure", || {
        site.run("list").unwrap()["models"][1]["state"] == "failed"
    });
    fs::rename(site.home.join("kept"), site.home.join("lost.gguf")).unwrap();
    until("the model is loaded", || status("lost") == "200");
}

/// Returns the `system_fingerprint` of an answer, which tells the versions of a model apart.
fn fingerprint(server: &Server, key: &str, model: &str) -> String {
    let request = json!({ "model": model, "prompt": "a", "max_tokens": 1 });
    let (status, response) = server.request("completions", Some(key), &request);
    assert_eq!(status, 200, "{response}");
    response["system_fingerprint"].as_str().unwrap().to_owned()
}

/// Updates the model `m`, and checks that every request is answered meanwhile.
fn update_under_load(site: &Site, server: &Server, key: &str, line: &str) {
    let previous = fingerprint(server, key, "m");
    let mut update = site.command(line).stdout(Stdio::null()).spawn().unwrap();
    until("the new version answers", || fingerprint(server, key, "m") != previous);
    assert!(update.wait().unwrap().success());
}

#[test]
fn a_model_keeps_its_version_until_it_is_updated() {
    let site = Site::local();
    let (key, pinned) = (site.key("add team"), site.model()["sha256"].take());
    let retrain = |seed| {
        fs::write(site.home.join("new"), random_model(seed)).unwrap();
        fs::rename(site.home.join("new"), site.home.join("model.gguf")).unwrap();
    };
    // The previous release has stored no version, so the first start pins one.
    let path = site.home.join("site/gateway.json");
    let mut settings: Value = fs::read_to_string(&path).unwrap().parse().unwrap();
    let entry = settings["models"][0].as_object_mut().unwrap();
    entry.retain(|field, _| field != "version" && field != "updated_ms");
    fs::write(&path, settings.to_string()).unwrap();
    assert!(pinned.is_string() && site.model()["sha256"].is_null());
    let server = site.start();
    until("the version is pinned", || site.model()["sha256"] == pinned);
    let first = fingerprint(&server, &key, "m");

    retrain(2);
    until("the change is reported", || site.model()["files_changed"] == true);
    assert_eq!(fingerprint(&server, &key, "m"), first);
    assert!(server.stop("-TERM").contains("The files of the model m have changed"));
    let server = site.start();
    until("the files are refused", || site.model()["state"] == "failed");
    assert_eq!(refusal(&server, &key), (503, json!("model_unavailable")));

    let updated = site.run("update m").unwrap();
    assert!(
        updated["sha256"] != pinned && updated["served_sha256"] == updated["sha256"],
        "{updated}"
    );
    assert_ne!(fingerprint(&server, &key, "m"), first);
    assert!(site.run("update m --model missing.gguf").is_err());
    fs::write(site.home.join("first.gguf"), random_model(1)).unwrap();
    update_under_load(&site, &server, &key, "update m --model first.gguf");
    assert_eq!(fingerprint(&server, &key, "m"), first);
    assert_eq!(site.model()["sha256"], pinned);
}

#[test]
fn an_alias_has_the_price_and_the_permissions_of_its_model() {
    let site = Site::local();
    fs::write(site.home.join("other.gguf"), random_model(2)).unwrap();
    site.run("add --here --model other.gguf --threads 1 --alias gpt-4o").unwrap();
    assert!(site.run("set m --alias other").unwrap_err().contains("already has a model"));
    let (key, server) = (site.key("add team --model m"), site.start());
    let status = || server.request("models/gpt-4o", Some(&key), &Value::Null).0;
    assert_eq!(status(), 404);

    site.run("set m --alias gpt-4o").unwrap();
    assert_eq!(status(), 200);
    assert_eq!(fingerprint(&server, &key, "gpt-4o"), fingerprint(&server, &key, "m"));
    let usage = site.run("usage team").unwrap();
    assert_eq!((&usage[0]["model"], &usage[0]["requests"]), (&json!("m"), &json!(2)), "{usage}");
    site.run("set m --remove-alias gpt-4o").unwrap();
    assert_eq!(status(), 404);
}

/// Waits until requests are refused, and checks that the refusal is prompt and names the state of the gateway's key.
fn assert_refused_for_own_key(server: &Server, key: &str, name: &str) {
    let is_refused = || {
        let started = Instant::now();
        let (status, response) = server.request(CHAT, Some(key), &chat(0));
        if status == 200 {
            return false;
        }
        let reason = format!("the key that pays for this model ({name})");
        assert!(status == 503 && response.to_string().contains(&reason), "{response}");
        // A request that lacks a machine for another reason waits for 30 seconds.
        assert!(started.elapsed() < Duration::from_secs(25), "{:?}", started.elapsed());
        true
    };
    until("a request is refused", is_refused);
    assert!(is_refused());
}

#[test]
fn a_members_rented_model_is_updated_under_load_and_answers_only_while_its_key_is_valid() {
    let cluster = market(&["0.2"; 2], 2);
    buyer(&cluster, "access add gateway --role submit --daily-budget 5 --out member.key").unwrap();
    let site = Site { key_file: "member.key", ..Site::on(&cluster) };
    site.run("add --model model.gguf --name m --daily-budget 1 --max-replicas 1 --yes").unwrap();
    let (key, server) = (site.key("add team"), site.start());
    until("the model is loaded", || site.model()["state"] == "idle");
    fs::write(site.home.join("second.gguf"), random_model(2)).unwrap();
    update_under_load(&site, &server, &key, "update m --model second.gguf");

    buyer(&cluster, "access update gateway --expires 1s").unwrap();
    assert_refused_for_own_key(&server, &key, "key_expired");
    buyer(&cluster, "access update gateway --expires 1h").unwrap();
    assert_eq!(refusal(&server, &key), (200, Value::Null));
    buyer(&cluster, "access revoke gateway").unwrap();
    assert_refused_for_own_key(&server, &key, "key_revoked");
    until("the list has the reason", || site.model().to_string().contains("key_revoked"));
    server.stop("-TERM");
    cluster.assert_conserved();
}

#[test]
fn rentals_spending_and_checks_survive_kill_9() {
    let cluster = market(&["0.2"; 2], 2);
    let (site, funds) =
        (Site::on(&cluster), || minor(&buyer(&cluster, "account show").unwrap()["balance"]));
    let (key, other, before) = (site.key("add team"), site.key("add other"), funds());
    let with_adapter = site.run("add --model model.gguf --daily-budget 1 --adapter lora --yes");
    assert!(with_adapter.unwrap_err().contains("needs --here"));
    assert!(
        site.run("add --model model.gguf --here --trust self")
            .unwrap_err()
            .contains("cannot be used with")
    );
    site.run("add --model model.gguf --name m --daily-budget 1 --max-replicas 1 --yes").unwrap();
    let mut server = site.start();
    let job = |server: &Server, number: usize| {
        let (status, response) = server.request(CHAT, Some(&key), &chat(8 * number));
        assert_eq!(status, 200, "{response}");
        let route = format!("receipts/{}", response["id"].as_str().unwrap());
        assert_eq!(server.request(&route, Some(&other), &Value::Null).0, 404);
        let receipt = server.request(&route, Some(&key), &Value::Null).1;
        receipt["sequences"][0]["stages"][0]["job"].as_str().unwrap().to_owned()
    };
    let first = job(&server, 0);
    for number in 1..4 {
        drop(server);
        server = site.start();
        assert_eq!(job(&server, number), first, "the rental is taken over");
    }
    // The first answer after each start is checked, although three of those processes were killed at once.
    server.stop("-TERM");
    let model = site.model();
    // A sample whose submission a kill has interrupted is submitted again.
    let confirmed = model["checks"]["confirmed"].as_u64().unwrap().clamp(4, 7);
    let checks = json!({ "pending": 0, "confirmed": confirmed, "contradicted": 0, "unchecked": 0 });
    assert_eq!(model["checks"], checks, "{model}");
    // A claim whose command a kill has interrupted counts until that command has expired.
    let (spent, recorded) = (before - funds(), minor(&model["committed_today"]));
    assert!(
        model["machines"] == json!([]) && (spent..=minor(&json!("1"))).contains(&recorded),
        "{spent}: {model}"
    );

    // This budget would pay for a minute of either machine, if the earlier spending were forgotten.
    site.run("set m --daily-budget 0.015").unwrap();
    server = site.start();
    assert_eq!(
        [(); 2].map(|()| refusal(&server, &key)),
        [(); 2].map(|()| (429, json!("model_budget_exceeded")))
    );
    site.run("set m --daily-budget 2").unwrap();
    assert_eq!(refusal(&server, &key).0, 200);
    server.stop("-TERM");
    cluster.assert_conserved();
}

#[test]
fn models_that_want_the_same_offer_each_get_a_machine() {
    let cluster = market(&["0.2"; 2], 2);
    let (site, funds) =
        (Site::on(&cluster), || minor(&buyer(&cluster, "account show").unwrap()["balance"]));
    let before = funds();
    for name in ["a", "b"] {
        site.run(&format!(
            "add --model model.gguf --name {name} --daily-budget 1 --min-replicas 1 --yes"
        ))
        .unwrap();
    }
    let server = site.start();
    until("both models are ready", || {
        site.run("list").unwrap()["models"]
            .as_array()
            .unwrap()
            .iter()
            .all(|model| model["state"] == "ready")
    });
    let log = server.stop("-TERM");
    assert!(!log.contains("did not start"), "{log}");
    let models = site.run("list").unwrap()["models"].take();
    let recorded: i128 =
        models.as_array().unwrap().iter().map(|of| minor(&of["committed_today"])).sum();
    assert_eq!(recorded, before - funds(), "{models}");
    cluster.assert_conserved();
}

#[test]
fn a_contradicted_answer_fires_an_alert() {
    if prometheus::is_missing() {
        return;
    }
    let cluster = market(&["0.2"; 2], 2);
    let site = Site::on(&cluster);
    site.run("add --model model.gguf --name m --daily-budget 1 --max-replicas 1 --yes").unwrap();
    let (key, server) = (site.key("add admin --admin"), site.start());
    let (_, response) = server.request(CHAT, Some(&key), &chat(0));
    let route = format!("receipts/{}", response["id"].as_str().unwrap());
    let receipt = server.request(&route, Some(&key), &Value::Null).1;
    let liar =
        worker_of(&cluster, receipt["sequences"][0]["stages"][0]["machine"].as_str().unwrap());
    let prometheus = Prometheus::watch("gateway", &[server.address().to_owned()], Some(&key));
    prometheus.expect(&["GatewayAnswerContradicted"], || {
        swap_model(&cluster, liar);
        // The gateway samples one answer in 20, and collects 64 samples before it rents a verifier.
        let short = json!({ "model": "m", "prompt": "a", "max_tokens": 2, "temperature": 0 });
        until("a false answer has been checked", || {
            (0..100).for_each(|_| drop(server.request("completions", Some(&key), &short)));
            prometheus.is_firing("GatewayAnswerContradicted")
        });
    });
}
