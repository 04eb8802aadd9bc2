//! Tests the metrics and traces that a cluster exports. The dashboards are tested in `deploy/`.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Cluster, PROGRAM, Process,
    collector::{Collector, string_attribute},
    minor,
};
use serde_json::Value;
use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::Command,
};

/// A job name that must not appear in metrics or traces.
const NAME: &str = "unmentionable";

fn page(address: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
        .unwrap();
    let mut page = String::new();
    stream.read_to_string(&mut page).unwrap();
    page
}

pub(crate) fn metric(address: &str, series: &str) -> f64 {
    let page = page(address);
    let value = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {series} in\n{page}")).parse().unwrap()
}

/// Returns a metric's value at each coordinator.
fn each(cluster: &Cluster, series: &str) -> Vec<f64> {
    cluster
        .coordinators
        .iter()
        .map(|coordinator| metric(&coordinator.text("web"), series))
        .collect()
}

fn sum(cluster: &Cluster, series: &str) -> f64 {
    each(cluster, series).iter().sum()
}

fn all_report(cluster: &Cluster, series: &str, value: f64) {
    cluster.until(&format!("{series} is {value}"), |cluster| each(cluster, series) == [value; 3]);
}

/// Returns the arguments of `env` that start the program with trace export enabled.
fn exporting(collector: &Collector) -> [String; 3] {
    [
        format!("OTEL_EXPORTER_OTLP_ENDPOINT={}", collector.endpoint),
        format!("OTEL_EXPORTER_OTLP_CERTIFICATE={}", collector.ca.display()),
        PROGRAM.to_owned(),
    ]
}

fn add_worker(cluster: &mut Cluster, collector: &Collector, owner: &str) {
    cluster.run(&["account", "new", "--key", &format!("{owner}.key")]);
    let (join, key, start) =
        (cluster.addresses().join(","), format!("../{owner}.key"), exporting(collector));
    let mut args: Vec<&str> = start.iter().map(String::as_str).collect();
    args.extend([
        "worker",
        "--join",
        &join,
        "--data",
        "data",
        "--owner",
        &key,
        "--cpu-limit",
        "0.3",
    ]);
    args.extend(["--programs", "owner", "--metrics", "127.0.0.1:0"]);
    cluster
        .workers
        .push(Process::attempt(Path::new("env"), &cluster.home.path().join(owner), &args).unwrap());
}

/// Runs a subcommand that submits a job, and returns the job's id.
fn submit(cluster: &Cluster, collector: &Collector, args: &[&str]) -> Vec<u8> {
    let mut command = Command::new("env");
    command.args(exporting(collector)).args([
        "--output",
        "json",
        "--cluster",
        &cluster.addresses().join(","),
    ]);
    let output = command.args(args).current_dir(cluster.home.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let message: Value =
        serde_json::from_str(String::from_utf8(output.stdout).unwrap().lines().last().unwrap())
            .unwrap();
    hex::decode(message["job"].as_str().unwrap()).unwrap()
}

#[test]
fn jobs_are_traced_through_all_processes_and_counted_once() {
    let folder = tempfile::tempdir().unwrap();
    let mut collector = Collector::start(folder.path());
    let settings = format!(
        "[telemetry]\notlp_endpoint = '{}'\notlp_ca = {:?}\n",
        collector.endpoint, collector.ca
    );
    let mut cluster = Cluster::builder().replicated().config(&settings).start();
    cluster.leader();
    all_report(&cluster, "matrixai_jobs{state=\"settled\"}", 0.0);
    let owners = ["ada", "bob", "cleo"];
    owners.iter().for_each(|owner| add_worker(&mut cluster, &collector, owner));
    cluster.measure_workers();
    for ((worker, owner), price) in cluster.workers.iter().zip(owners).zip(["0.7", "0.5", "0.6"]) {
        cluster.run(&[
            "offer",
            "make",
            &worker.text("machine"),
            "--price",
            price,
            "--key",
            &format!("{owner}.key"),
        ]);
    }
    all_report(&cluster, "matrixai_offers{class=\"laptop\"}", 3.0);
    all_report(&cluster, "matrixai_offer_least_mai_per_hour{class=\"laptop\"}", 0.5);
    all_report(&cluster, "matrixai_offer_median_mai_per_hour{class=\"laptop\"}", 0.6);
    assert!(sum(&cluster, "matrixai_speed_ops_per_second{kernel=\"fgemm\"}") > 0.0);
    assert!(sum(&cluster, "matrixai_units_total{verdict=\"accepted\"}") >= 5.0);
    let bob = cluster.workers[1].text("metrics");
    cluster.until("a worker knows its owner's money", |_| {
        metric(&bob, "matrixai_worker_owner_balance_mai") == 0.0
    });
    assert_eq!(metric(&bob, "matrixai_worker_connected"), 1.0);

    let training = trains(&cluster, &mut collector);
    let earned =
        minor(&cluster.run(&["account", "show", "--key", "bob.key"])["balance"]) as f64 / 1e9;
    assert!(earned > 0.0);
    cluster.until("the worker shows its pay", |_| {
        (metric(&bob, "matrixai_worker_owner_paid_mai_total") - earned).abs() < 1e-10
    });
    assert!(
        metric(&bob, "matrixai_worker_assignments_ended_total{kind=\"train\",outcome=\"done\"}")
            > 0.0
    );
    fails(&cluster, &mut collector);

    let roots = collector
        .spans
        .iter()
        .filter(|(_, span)| span.trace_id == training[..16] && span.name == "job");
    assert_eq!(roots.count(), 1, "three coordinators applied it");
    assert!(!format!("{:?}", collector.spans).contains(NAME));
    assert!(
        !(page(&bob) + &page(&cluster.coordinators[cluster.leader()].text("web"))).contains(NAME)
    );
    loses_its_leader(&mut cluster);
}

fn trains(cluster: &Cluster, collector: &mut Collector) -> Vec<u8> {
    cluster.run(&["account", "new", "--key", "buyer.key"]);
    cluster.run(&["faucet", "100", "--key", "buyer.key"]);
    let file = cluster.write_job(3, 20, 3);
    let job = submit(
        cluster,
        collector,
        &["job", "submit", file.to_str().unwrap(), "--key", "buyer.key"],
    );
    let root = collector.span(&job, "matrixai-coordinator", "job");
    assert_eq!(
        (string_attribute(&root.attributes, "outcome").as_str(), root.parent_span_id.len()),
        ("settled", 0)
    );
    for (service, name) in [
        ("matrixai-cli", "submit"),
        ("matrixai-coordinator", "job.submitted"),
        ("matrixai-coordinator", "wait"),
        ("matrixai-worker", "train"),
        ("matrixai-worker", "reduce"),
        ("matrixai-worker", "replay"),
        ("matrixai-coordinator", "job.segment_equal"),
    ] {
        assert_eq!(collector.span(&job, service, name).parent_span_id, root.span_id, "{name}");
    }
    let replay = collector.span(&job, "matrixai-worker", "replay");
    assert!(
        cluster.workers.iter().any(|worker| worker.text("machine") == string_attribute(&replay.attributes, "machine"))
    );
    assert!(
        (root.start_time_unix_nano..root.end_time_unix_nano).contains(&replay.start_time_unix_nano)
    );

    all_report(cluster, "matrixai_jobs{state=\"settled\"}", 1.0);
    for series in [
        "matrixai_jobs_submitted_total",
        "matrixai_jobs_closed_total{state=\"settled\"}",
        "matrixai_job_wait_seconds_count{kind=\"training\"}",
        "matrixai_job_duration_seconds_count{kind=\"training\"}",
    ] {
        assert_eq!(sum(cluster, series), 1.0, "{series}");
    }
    assert!(sum(cluster, "matrixai_replays_total{result=\"equal\"}") > 0.0);
    let submitted = "matrixai_rpcs_total{code=\"Ok\",method=\"matrixai.v1.Ledger/Submit\"}";
    assert!(
        cluster
            .coordinators
            .iter()
            .any(|coordinator| page(&coordinator.text("web")).contains(submitted))
    );
    let paid = ["pay_training", "pay_verification", "fee"];
    let paid: f64 = paid
        .iter()
        .map(|cause| sum(cluster, &format!("matrixai_paid_mai_total{{cause=\"{cause}\"}}")))
        .sum();
    let left =
        minor(&cluster.run(&["account", "show", "--key", "buyer.key"])["balance"]) as f64 / 1e9;
    assert!((100.0 - left - paid).abs() < 1e-10, "{paid} paid, {left} left");
    all_report(cluster, "matrixai_money_conserved", 1.0);
    job
}

/// Runs a job in which one of two tasks fails.
fn fails(cluster: &Cluster, collector: &mut Collector) {
    let program = format!("echo {NAME}; exit {{index}}");
    let args = [
        "job", "run", "--key", "ada.key", "--name", NAME, "--tasks", "2", "--", "sh", "-c",
        &program,
    ];
    let job = submit(cluster, collector, &args);
    let root = collector.span(&job, "matrixai-coordinator", "job");
    assert_eq!(root.status.unwrap().message, "failed");
    assert_eq!(collector.span(&job, "matrixai-worker", "tasks").parent_span_id, root.span_id);
    for (state, tasks) in [("failed", 1.0), ("succeeded", 1.0), ("running", 0.0), ("waiting", 0.0)]
    {
        all_report(cluster, &format!("matrixai_tasks{{state=\"{state}\"}}"), tasks);
    }
}

fn loses_its_leader(cluster: &mut Cluster) {
    let leader = cluster.leader();
    let other = cluster.coordinators[(leader + 1) % 3].text("web");
    let changes = metric(&other, "matrixai_leader_changes_total");
    cluster.coordinators[leader].kill();
    cluster.until("the others miss it", |_| {
        metric(&other, "matrixai_leader_changes_total") > changes
            && metric(&other, &format!("matrixai_peer_silence_seconds{{peer=\"{}\"}}", leader + 1))
                > 1.0
    });
    cluster.coordinators[leader].restart();
    all_report(cluster, "matrixai_jobs{state=\"settled\"}", 1.0);
    let again = cluster.coordinators[leader].text("web");
    assert_eq!(
        metric(&again, "matrixai_jobs_submitted_total"),
        0.0,
        "what is replayed is not counted again"
    );
    all_report(cluster, "matrixai_roots_equal", 1.0);
}
