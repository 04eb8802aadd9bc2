//! Programs that go on where they were: after their machine was lost, after they failed, and in another job.
#![allow(clippy::unwrap_used)]

use crate::{arrays::own_workers, harness::Cluster};
use serde_json::Value;

const KEY: &str = "me.key";

/// Goes on from what is there, or leaves a set and does as the last words say.
fn program(last: &str) -> String {
    format!(
        "cd $MATRIXAI_CHECKPOINT; if [ -e sub/step ]; then cat sub/step; ls -A; test -x run && exit 0; fi; mkdir sub; echo 7 > sub/step; echo > run; \
         chmod +x run; ln -s /etc/passwd link; touch $MATRIXAI_CHECKPOINT.whole; {last}"
    )
}

fn run(cluster: &Cluster, flags: &[&str], last: &str) -> Result<Value, (i32, String)> {
    let run = ["job", "run", "--key", KEY, "--checkpoint", "a/kept"];
    cluster.attempt(&[&run[..], flags, &["--", "sh", "-c", &program(last)]].concat())
}

fn written(cluster: &Cluster, job: &Value) -> Value {
    cluster.run(&["job", "tasks", job.as_str().unwrap()])[0]["stdout"].clone()
}

/// The first worker that has a task of a job.
fn holder(cluster: &Cluster, status: &Value) -> usize {
    let has = |machine: &&Value| machine["leased"] == 1;
    let machine = &status["machines"].as_array().unwrap().iter().find(has).unwrap()["machine"];
    cluster.workers.iter().position(|worker| worker.ready["machine"] == *machine).unwrap()
}

#[test]
fn a_program_goes_on_where_it_was() {
    let mut cluster = Cluster::bootstrap_without_measuring();
    own_workers(&mut cluster, 2);

    // On another machine. Neither the link nor the file that says that the set is whole belongs to it.
    let job = run(&cluster, &["--no-copies", "--away", "1s"], "exec sleep 86397").unwrap()["job"].clone();
    let status = |cluster: &Cluster| cluster.run(&["job", "status", job.as_str().unwrap()]);
    cluster.until("a checkpoint is stored", |cluster| status(cluster)["checkpoint"]["tasks"] == 1);
    let found = status(&cluster);
    assert!(found["checkpoint"]["age_s"].as_f64().unwrap() < 60.0 && found["checkpoint"]["bytes"] == 3, "{found}");
    let lost = holder(&cluster, &found);
    cluster.workers[lost].kill();
    cluster.until("it is completed elsewhere", |cluster| status(cluster)["state"] == "completed");
    assert_eq!(written(&cluster, &job), "7\nrun\nsub\n");
    assert_eq!(status(&cluster)["checkpoint"]["tasks"], 0, "nobody needs it any more");

    // On the same one, when it is tried again; and as a job of its own.
    let done = run(&cluster, &["--retries", "1", "--wait"], "exit 1").unwrap();
    assert_eq!(written(&cluster, &done["job"]), "7\nrun\nsub\n");
    let (_, said) = run(&cluster, &["--wait"], "exit 1").unwrap_err();
    assert!(said.contains("1 of its tasks failed"), "{said}");
    let failed = cluster.run(&["job", "list"])[0]["job"].clone();
    let done = cluster.run(&["job", "retry", failed.as_str().unwrap(), "--wait", "--key", KEY]);
    assert_eq!(written(&cluster, &done["job"]), "7\nrun\nsub\n");
}

#[test]
fn what_is_saved_at_the_last_moment_counts() {
    let mut cluster = Cluster::bootstrap_without_measuring();
    own_workers(&mut cluster, 2);
    let saves = "trap 'echo 8 > sub/step; touch $MATRIXAI_CHECKPOINT.whole; exit 0' TERM; while :; do sleep 0.1; done";
    let job = run(&cluster, &["--no-copies"], saves).unwrap()["job"].clone();
    let status = |cluster: &Cluster| cluster.run(&["job", "status", job.as_str().unwrap()]);
    cluster.until("a checkpoint is stored", |cluster| status(cluster)["checkpoint"]["tasks"] == 1);
    let worker = holder(&cluster, &status(&cluster));
    let data = cluster.home.path().join(format!("worker-{}", worker + 1)).join("data");
    cluster.run(&["worker", "pause", "--data", data.to_str().unwrap()]);
    cluster.until("it is completed elsewhere", |cluster| status(cluster)["state"] == "completed");
    assert_eq!(written(&cluster, &job), "8\nrun\nsub\n");
}

#[test]
fn a_gang_goes_on_together() {
    let mut cluster = Cluster::bootstrap_without_measuring();
    own_workers(&mut cluster, 3);
    let gang = ["--gang", "--tasks", "2", "--per-machine", "1", "--away", "0"];
    let job = run(&cluster, &gang, "exec sleep 86396").unwrap()["job"].clone();
    let status = |cluster: &Cluster| cluster.run(&["job", "status", job.as_str().unwrap()]);
    cluster.until("both have checkpoints", |cluster| status(cluster)["checkpoint"]["tasks"] == 2);
    let worker = holder(&cluster, &status(&cluster));
    cluster.workers[worker].kill();
    cluster.until("both are completed", |cluster| status(cluster)["state"] == "completed");
    let tasks = cluster.run(&["job", "tasks", job.as_str().unwrap()]);
    let written: Vec<&Value> = tasks.as_array().unwrap().iter().map(|task| &task["stdout"]).collect();
    assert_eq!(written, ["7\nrun\nsub\n"; 2]);
}
