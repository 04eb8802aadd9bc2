//! Programs resume from their checkpoints after a machine is lost, after a failure, and in another
//! job.
#![allow(clippy::unwrap_used)]

use crate::{arrays::own_workers, harness::Cluster};
use serde_json::Value;

const KEY: &str = "me.key";

/// Builds a program that resumes from an existing checkpoint, or else writes one and then runs the
/// given commands.
fn program(last: &str) -> String {
    format!(
        "cd $MATRIXAI_CHECKPOINT; if [ -e sub/step ]; then cat sub/step; ls -A; test -x run && \
         exit 0; fi; mkdir sub; echo 7 > sub/step; echo > run; chmod +x run; ln -s /etc/passwd \
         link; touch $MATRIXAI_CHECKPOINT.whole; {last}"
    )
}

fn run(cluster: &Cluster, flags: &[&str], last: &str) -> Result<Value, (i32, String)> {
    let run = ["job", "run", "--key", KEY, "--checkpoint", "a/kept"];
    cluster.attempt(&[&run[..], flags, &["--", "sh", "-c", &program(last)]].concat())
}

fn written(cluster: &Cluster, job: &Value) -> Value {
    cluster.run(&["job", "tasks", job.as_str().unwrap()])[0]["stdout"].clone()
}

/// Returns the first worker that holds a task of the job.
fn holder(cluster: &Cluster, status: &Value) -> usize {
    let has = |machine: &&Value| machine["leased"] == 1;
    let machine = &status["machines"].as_array().unwrap().iter().find(has).unwrap()["machine"];
    cluster.workers.iter().position(|worker| worker.ready["machine"] == *machine).unwrap()
}

#[test]
fn a_program_resumes_from_its_checkpoint() {
    let mut cluster = Cluster::start();
    own_workers(&mut cluster, 2);

    // The task resumes on another machine. The checkpoint includes neither the link nor the
    // completion marker.
    let job =
        run(&cluster, &["--no-copies", "--away", "1s"], "exec sleep 86397").unwrap()["job"].clone();
    let status = |cluster: &Cluster| cluster.run(&["job", "status", job.as_str().unwrap()]);
    cluster.until("a checkpoint is stored", |cluster| status(cluster)["checkpoint"]["tasks"] == 1);
    let found = status(&cluster);
    assert!(
        found["checkpoint"]["age_s"].as_f64().unwrap() < 60.0 && found["checkpoint"]["bytes"] == 3,
        "{found}"
    );
    let lost = holder(&cluster, &found);
    cluster.workers[lost].kill();
    cluster.until("it is completed elsewhere", |cluster| status(cluster)["state"] == "completed");
    assert_eq!(written(&cluster, &job), "7\nrun\nsub\n");
    assert_eq!(status(&cluster)["checkpoint"]["tasks"], 0, "nobody needs it any more");

    // The task resumes on the same machine after a retry, and also as a separate job.
    let done = run(&cluster, &["--retries", "1", "--wait"], "exit 1").unwrap();
    assert_eq!(written(&cluster, &done["job"]), "7\nrun\nsub\n");
    let (_, message) = run(&cluster, &["--wait"], "exit 1").unwrap_err();
    assert!(message.contains("1 of its tasks failed"), "{message}");
    let failed = cluster.run(&["job", "list"])[0]["job"].clone();
    let done = cluster.run(&["job", "retry", failed.as_str().unwrap(), "--wait", "--key", KEY]);
    assert_eq!(written(&cluster, &done["job"]), "7\nrun\nsub\n");
}

#[test]
fn a_last_moment_checkpoint_is_saved() {
    let mut cluster = Cluster::start();
    own_workers(&mut cluster, 2);
    let saves = "trap 'echo 8 > sub/step; touch $MATRIXAI_CHECKPOINT.whole; exit 0' TERM; while \
                 :; do sleep 0.1; done";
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
fn a_gang_resumes_together() {
    let mut cluster = Cluster::start();
    own_workers(&mut cluster, 3);
    let gang = ["--gang", "--tasks", "2", "--per-machine", "1", "--away", "0"];
    let job = run(&cluster, &gang, "exec sleep 86396").unwrap()["job"].clone();
    let status = |cluster: &Cluster| cluster.run(&["job", "status", job.as_str().unwrap()]);
    cluster.until("both have checkpoints", |cluster| status(cluster)["checkpoint"]["tasks"] == 2);
    let worker = holder(&cluster, &status(&cluster));
    cluster.workers[worker].kill();
    cluster.until("both are completed", |cluster| status(cluster)["state"] == "completed");
    let tasks = cluster.run(&["job", "tasks", job.as_str().unwrap()]);
    let written: Vec<&Value> =
        tasks.as_array().unwrap().iter().map(|task| &task["stdout"]).collect();
    assert_eq!(written, ["7\nrun\nsub\n"; 2]);
}
