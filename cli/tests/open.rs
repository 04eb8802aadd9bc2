//! The pages of `matrixai open` run a finished job's model on the user's computer, and give the
//! same results as `generate` and `predict`.
#![allow(clippy::unwrap_used)]

use crate::{
    harness::{Cluster, DEADLINE, PROGRAM, trainings::Trainings},
    inference,
    language_models::{buyer, with_buyer},
};
use serde_json::Value;
use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, Command, Stdio},
    thread,
};
use ureq::{Agent, Body, http::Response};

const JSON: (&str, &str) = ("accept", "application/json");
/// The nonce of a form, which also names the directory of its uploads.
const ONCE: &str = "0123456789abcdef0123456789abcdef";

type Fields<'a> = &'a [(&'a str, &'a str)];

/// A running `matrixai open`, and the session of the browser that opened its address.
struct Pages {
    child: Child,
    agent: Agent,
    origin: String,
    cookie: String,
}

impl Pages {
    fn open(cluster: &Cluster, key: &str) -> Self {
        let child = Command::new(PROGRAM)
            .args(["--output", "json", "open", "--no-browser", "--key", key])
            .env("MATRIXAI_CLUSTER", cluster.addresses().join(","))
            .env("TMPDIR", cluster.home.path())
            .current_dir(cluster.home.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let config = Agent::config_builder().proxy(None).http_status_as_error(false);
        // The server closes idle connections, so none is kept for a later request.
        let agent = config.max_idle_connections(0).timeout_global(Some(DEADLINE)).build().into();
        let mut pages = Self { child, agent, origin: String::new(), cookie: String::new() };
        let line = BufReader::new(pages.child.stdout.as_mut().unwrap()).lines().next().unwrap();
        let ready: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let address = ready["address"].as_str().unwrap();
        let first = pages.agent.get(address).call().unwrap();
        let cookie = first.headers()["set-cookie"].to_str().unwrap();
        pages.cookie = cookie.split(';').next().unwrap().to_owned();
        pages.origin = address.split_once("/account").unwrap().0.to_owned();
        pages
    }

    fn get(&self, path: &str) -> String {
        let request = self.agent.get(format!("{}{path}", self.origin));
        let (status, text) = read(request.header("cookie", &self.cookie).call().unwrap());
        assert_eq!(status, 200, "{text}");
        text
    }

    fn upload(&self, name: &str, bytes: &[u8]) {
        let request =
            self.agent.put(format!("{}/drafts/{ONCE}?first=yes&path={name}", self.origin));
        assert_eq!(request.header("cookie", &self.cookie).send(bytes).unwrap().status(), 204);
    }

    fn post_with(&self, path: &str, headers: Fields<'_>, fields: Fields<'_>) -> (u16, String) {
        let request = self.agent.post(format!("{}{path}", self.origin));
        let request =
            headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        read(request.send_form(fields.iter().copied()).unwrap())
    }

    /// Submits a form of a job's page as the page's script does.
    fn post(&self, job: &str, action: &str, fields: Fields<'_>) -> (u16, String) {
        let headers = [JSON, ("cookie", &self.cookie), ("origin", &self.origin)];
        let fields = [&[("once", ONCE), ("kind", "table")], fields].concat();
        self.post_with(&format!("/jobs/{job}/{action}"), &headers, &fields)
    }

    #[track_caller]
    fn assert_refuses(&self, job: &str, action: &str, fields: Fields<'_>, refusal: (u16, &str)) {
        let (status, text) = self.post(job, action, fields);
        assert!(status == refusal.0 && text.contains(refusal.1), "{status}: {text}");
    }

    /// Returns the lines of a streamed answer.
    fn generate(&self, job: &str, fields: Fields<'_>) -> Vec<Value> {
        let (status, text) = self.post(job, "generate", fields);
        assert_eq!(status, 200, "{text}");
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Returns the page with the preview, and the CSV file that it links to.
    fn predict(&self, job: &str, fields: Fields<'_>) -> (String, String) {
        let (status, page) = self.post(job, "predict", fields);
        assert_eq!(status, 200, "{page}");
        let link = page[page.find("/predictions/").unwrap()..].split('"').next().unwrap();
        let csv = self.get(link);
        (page, csv)
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn read(mut response: Response<Body>) -> (u16, String) {
    (response.status().as_u16(), response.body_mut().read_to_string().unwrap())
}

/// Concatenates one field of all lines of a streamed answer.
fn joined(lines: &[Value], field: &str) -> String {
    lines.iter().filter_map(|line| line[field].as_str()).collect()
}

/// Trains a model as the buyer, and returns the id of its job.
fn train(cluster: &Cluster, options: &str) -> String {
    buyer(cluster, &format!("train {options}")).unwrap()["job"].as_str().unwrap().to_owned()
}

#[test]
fn the_pages_run_the_models_of_finished_jobs() {
    let mut cluster = with_buyer();
    let pages = Pages::open(&cluster, "buyer.key");
    cluster.add_workers(&["0.3"; 3]);
    let rows = (0..60).map(|row| row * 7 % 60);
    let rows: String = rows
        .map(|size| format!("{size},{}\n", if size < 30 { "small" } else { "large" }))
        .collect();
    fs::write(cluster.home.path().join("sizes.csv"), format!("length,kind\n{rows}")).unwrap();
    let table = train(&cluster, "--data sizes.csv --label kind --machines 2");
    let counter = train(
        &cluster,
        "--data counting.jsonl --layers 1 --width 32 --steps 80 --sync rounds --machines 2 \
         --rounds 2 --out counter",
    );
    let adapter = train(
        &cluster,
        "--model counter --data counting.jsonl --rank 2 --steps 12 --sync step --machines 2 --out \
         adapter",
    );

    answers_equal_those_of_generate(&cluster, &pages, &counter, &adapter);
    predictions_equal_those_of_predict(&cluster, &pages, &table);
    only_one_model_runs_at_a_time(&cluster, &pages, &table, &counter);
    unusable_jobs_are_refused(&cluster, &pages, &table, &counter);
    only_the_users_browser_runs_a_model(&cluster, &pages, &table, &counter);
}

fn answers_equal_those_of_generate(cluster: &Cluster, pages: &Pages, counter: &str, adapter: &str) {
    let page = pages.get(&format!("/jobs/{counter}"));
    assert!(
        page.contains("/generate\"") && page.contains("matrixai serve --here --model"),
        "{page}"
    );
    let prompt = "three four five";
    let fields = [("prompt", prompt), ("temperature", "1.5"), ("max_tokens", "12"), ("seed", "7")];
    // Each model is downloaded once, and only the latest one stays loaded.
    for (job, directory, downloads, loads) in [
        (counter, "counter", true, true),
        (counter, "counter", false, false),
        (adapter, "adapter", true, true),
        (counter, "counter", false, true),
    ] {
        let options = ["--temperature", "1.5", "--max-tokens", "12", "--seed", "7"];
        let expected = cluster.run(&[&["generate", directory, prompt], &options[..]].concat());
        let lines = pages.generate(job, &fields);
        let (status, tokens) =
            (joined(&lines, "status"), expected["ids"].as_array().unwrap().len());
        assert_eq!(
            (status.contains("Downloading"), status.contains("Loading")),
            (downloads, loads),
            "{lines:?}"
        );
        assert_eq!(joined(&lines, "text"), expected["text"].as_str().unwrap(), "{lines:?}");
        assert_eq!(joined(&lines, "prompt"), prompt);
        assert!(
            joined(&lines, "summary").contains(&format!("generated {tokens} token")),
            "{lines:?}"
        );
    }

    // A browser without scripts receives a whole page, in which the prompt is text.
    let (path, cookie) = (format!("/jobs/{counter}/generate"), ("cookie", pages.cookie.as_str()));
    let (status, page) =
        pages.post_with(&path, &[cookie], &[("prompt", "<b>one"), ("max_tokens", "2")]);
    assert!(
        status == 200 && page.contains("&lt;b&gt;one</span>") && !page.contains("<b>one"),
        "{page}"
    );

    let beyond_context = pages.generate(counter, &[("prompt", &"one two ".repeat(20_000))]);
    assert!(joined(&beyond_context, "error").contains("context"), "{beyond_context:?}");
    pages.assert_refuses(
        counter,
        "generate",
        &[("prompt", &"a".repeat(300_000))],
        (400, "256 KiB"),
    );
    pages.assert_refuses(counter, "generate", &[("max_tokens", "4097")], (400, "from 1 to 4096"));
}

fn predictions_equal_those_of_predict(cluster: &Cluster, pages: &Pages, job: &str) {
    pages.assert_refuses(job, "predict", &[], (400, "Choose a file"));
    let table = "length;note\n2,5;<script>\n57;=1+1\nunknown;x\n";
    fs::write(cluster.home.path().join("new.csv"), table).unwrap();
    pages.upload("new.csv", table.as_bytes());
    let (page, csv) =
        pages.predict(job, &[("decimal", ","), ("missing", "unknown"), ("probabilities", "yes")]);
    let command = "predict sizes-model new.csv --decimal , --missing unknown --probabilities";
    assert_eq!(csv, cluster.text(&command.split(' ').collect::<Vec<_>>()));
    assert!(csv.contains(",'=1+1,"), "{csv}");
    assert!(
        page.contains(">&lt;script&gt;</td>") && page.contains(">probability_small</th>"),
        "{page}"
    );

    pages.upload("other.csv", b"width,height\n1,2\n");
    pages.assert_refuses(job, "predict", &[], (400, "length"));
    // The file is sparse, so it takes no space.
    File::create(cluster.home.path().join("large.csv")).unwrap().set_len((1 << 30) + 1).unwrap();
    pages.assert_refuses(job, "predict", &[("path", "large.csv")], (413, "limit of 1 GiB"));
}

fn only_one_model_runs_at_a_time(cluster: &Cluster, pages: &Pages, table: &str, counter: &str) {
    let pipe = cluster.home.path().join("pipe.csv");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    thread::scope(|scope| {
        let prediction = scope.spawn(|| pages.predict(table, &[("path", "pipe.csv")]));
        // A named pipe opens once the prediction reads from it, and that run lasts until it closes.
        let mut writer = File::options().write(true).open(&pipe).unwrap();
        pages.assert_refuses(counter, "generate", &[], (429, "only one runs at a time"));
        pages.get("/jobs");
        writer.write_all(b"length\n2\n").unwrap();
        drop(writer);
        assert_eq!(prediction.join().unwrap().1.lines().count(), 2);
    });
    let lines = pages.generate(counter, &[("prompt", "one"), ("max_tokens", "1")]);
    assert!(lines.last().unwrap()["summary"].is_string(), "{lines:?}");
}

fn unusable_jobs_are_refused(cluster: &Cluster, pages: &Pages, table: &str, counter: &str) {
    pages.assert_refuses(table, "generate", &[], (400, "cannot answer a prompt"));
    pages.assert_refuses(counter, "predict", &[], (400, "cannot predict a table"));
    assert_eq!(pages.post(&"00".repeat(20), "generate", &[]).0, 404);

    // No machine is offered at this price, so the job keeps waiting.
    let trainings = Trainings::new(cluster);
    let waiting = trainings.submit(|_, order| order.price_limit = "1".into());
    pages.assert_refuses(&hex::encode(&waiting), "predict", &[], (400, "has not finished"));
    trainings.cancel(&waiting);
    pages.assert_refuses(&hex::encode(&waiting), "predict", &[], (400, "ended without"));

    let stranger = Pages::open(cluster, "trainer-1.key");
    assert!(!stranger.get(&format!("/jobs/{counter}")).contains("/generate"));
    stranger.assert_refuses(counter, "generate", &[], (403, "is private"));
    stranger.assert_refuses(table, "predict", &[("path", "new.csv")], (403, "is private"));
}

fn only_the_users_browser_runs_a_model(
    cluster: &Cluster,
    pages: &Pages,
    table: &str,
    counter: &str,
) {
    let cookie = ("cookie", pages.cookie.as_str());
    let fields = [("kind", "table"), ("path", "new.csv"), ("prompt", "one")];
    for path in [format!("/jobs/{counter}/generate"), format!("/jobs/{table}/predict")] {
        for headers in [
            &[][..],
            &[cookie, ("origin", "http://elsewhere.example")],
            &[cookie, ("sec-fetch-site", "same-site")],
        ] {
            assert_eq!(pages.post_with(&path, headers, &fields).0, 403, "{path}: {headers:?}");
        }
        let public = format!("http://{}{path}", cluster.coordinators[0].text("web"));
        let (status, text) = read(pages.agent.post(public).send_form(fields).unwrap());
        assert!(status == 404 && text.contains("only available"), "{status}: {text}");
    }
}

#[test]
fn the_pages_start_a_batch_and_collect_its_answers() {
    let cluster = inference::market(&["0.3"; 2], 6);
    let pages = Pages::open(&cluster, "buyer.key");
    let headers = [JSON, ("cookie", &pages.cookie), ("origin", &pages.origin)];
    let post = |path: &str, input: &str| {
        let batch = [("model", "model.gguf"), ("path", input), ("out", "paid"), ("budget", "1")];
        pages.post_with(
            path,
            &headers,
            &[&[("once", ONCE), ("kind", "inference")], &batch[..]].concat(),
        )
    };
    let (status, refusal) = post("/jobs/plan", "absent.txt");
    assert!(status >= 400 && refusal.contains("absent.txt"), "{refusal}");
    let (status, plan) = post("/jobs/plan", "requests.jsonl");
    assert!(status == 200 && plan.contains("per million tokens"), "{plan}");
    let (status, started) = post("/jobs/start", "requests.jsonl");
    assert!(status < 400, "{started}");
    let output = cluster.home.path().join("paid/output.jsonl");
    cluster.until("the answers are collected", |_| output.exists());
    assert_eq!(inference::choices(&cluster, "paid"), inference::answered_here(&cluster));
}
