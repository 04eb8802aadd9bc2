//! The everyday subcommands: `run` behaves like the remote program itself, and jobs can be
//! addressed by name.
#![allow(clippy::unwrap_used)]

use crate::{
    arrays::{KEY, own_workers},
    harness::{Cluster, DEADLINE, PROGRAM},
};
use matrixai_transport::ReservedPort;
use serde_json::Value;
use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _},
    os::unix::fs::PermissionsExt as _,
    process::{Command, Output, Stdio},
    time::{Duration, Instant},
};

/// Builds a command as a user would type it in the home directory, with the key file in the
/// environment.
fn typed(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command
        .args(args)
        .env("MATRIXAI_CLUSTER", cluster.addresses().join(","))
        .env("MATRIXAI_KEY", cluster.home.path().join(KEY))
        .current_dir(cluster.home.path())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

fn message(cluster: &Cluster, args: &[&str]) -> Output {
    typed(cluster, args).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns a job's state. Resolving a job by name requires the owner's key file.
fn state(cluster: &Cluster, job: &str) -> Value {
    cluster.run(&["job", "status", job, "--key", KEY])["state"].clone()
}

fn error_of(output: &Output) -> Value {
    let lines = text(&output.stdout);
    let value: Value = serde_json::from_str(&lines)
        .unwrap_or_else(|error| panic!("no one value ({error}): {lines}"));
    value["error"].clone()
}

#[test]
fn everyday_commands_behave_as_expected() {
    let mut cluster = Cluster::start();
    let me = own_workers(&mut cluster, 1);

    remote_programs_behave_like_local_ones(&cluster);
    ctrl_c_leaves_the_job_running(&cluster);
    jobs_are_addressed_by_name(&cluster);
    scripts_read_one_value(&cluster);

    // Use the abbreviated form of the account id that tables print.
    let short = cluster.run(&["account", "show", &me[..10]]);
    assert_eq!(short["account"], me.as_str());
}

/// The standard output, standard error and exit status are those of the remote program, and output
/// is streamed.
fn remote_programs_behave_like_local_ones(cluster: &Cluster) {
    let output = message(
        cluster,
        &["run", "--", "sh", "-c", "echo hello from afar; echo aside >&2; exit 7"],
    );
    assert_eq!(
        (output.status.code(), text(&output.stdout)),
        (Some(7), "hello from afar\n".to_owned())
    );
    assert!(text(&output.stderr).lines().any(|line| line == "aside"), "{}", text(&output.stderr));
    let output = message(
        cluster,
        &["run", "--tasks", "3", "--", "sh", "-c", "echo {index}; test {index} != 1"],
    );
    assert_eq!((output.status.code(), text(&output.stdout)), (Some(1), "0\n1\n2\n".to_owned()));
    assert!(
        text(&output.stderr).contains("1 of 3 tasks failed; task 1"),
        "{}",
        text(&output.stderr)
    );
    assert_eq!(message(cluster, &["run", "--", "./there-is-none"]).status.code(), Some(127));

    let meeting = tempfile::tempdir().unwrap();
    fs::set_permissions(meeting.path(), fs::Permissions::from_mode(0o777)).unwrap();
    let go = meeting.path().join("go");
    let program =
        format!("echo begun; until [ -e {} ]; do sleep 0.05; done; echo ended", go.display());
    let mut running = typed(cluster, &["run", "--", "sh", "-c", &program]).spawn().unwrap();
    let mut lines = BufReader::new(running.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().as_deref(), Some("begun"), "before the program has ended");
    fs::write(&go, "").unwrap();
    assert_eq!((lines.next().as_deref(), lines.next()), (Some("ended"), None));
    assert!(running.wait().unwrap().success());
}

/// Ctrl-C stops waiting and explains how to stop the job. The reason why the job is waiting is
/// printed before that.
fn ctrl_c_leaves_the_job_running(cluster: &Cluster) {
    let mut waiting = typed(cluster, &["run", "--name", "large", "--cores", "4096", "--", "true"])
        .spawn()
        .unwrap();
    let mut notes = BufReader::new(waiting.stderr.take().unwrap());
    let mut reason = String::new();
    notes.read_line(&mut reason).unwrap();
    assert!(reason.contains("waits: No machine has what a task needs"), "{reason}");
    let reported = Command::new("kill").args(["-INT", &waiting.id().to_string()]).status().unwrap();
    assert!(reported.success());
    let mut rest = String::new();
    notes.read_to_string(&mut rest).unwrap();
    assert!(rest.contains("goes on") && rest.contains("matrixai stop"), "{rest}");
    assert_eq!(waiting.wait().unwrap().code(), Some(130));
    assert_eq!(state(cluster, "large"), "waiting", "it waits without anybody");
    assert!(message(cluster, &["stop", "large"]).status.success());
    assert_eq!(state(cluster, "large"), "cancelled");
}

fn jobs_are_addressed_by_name(cluster: &Cluster) {
    let start = |name: &str| {
        let output = message(cluster, &["run", "--detach", "--name", name, "--", "sleep", "86397"]);
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout).trim().to_owned()
    };
    let (first, second) = (start("sleeper"), start("sleeper"));
    let listed = text(&message(cluster, &["ps"]).stdout);
    assert!(listed.contains("sleeper") && !listed.contains("large"), "{listed}");
    assert!(text(&message(cluster, &["ps", "-a"]).stdout).contains("large"));
    let which = message(cluster, &["stop", "sleeper"]);
    let reason = text(&which.stderr);
    assert_eq!(which.status.code(), Some(2));
    assert!(reason.contains(&first[..10]) && reason.contains(&second[..10]), "{reason}");
    assert!(message(cluster, &["stop", &second[..10]]).status.success());
    // The newest job of this name has finished, so the name refers to the running one.
    assert!(message(cluster, &["stop", "sleeper"]).status.success());
    assert_eq!(state(cluster, &first), "cancelled");

    let program = ["sh", "-c", "echo kept > a.txt; echo said; echo aside >&2"];
    message(
        cluster,
        &[&["run", "--name", "writer", "--keep", "a.txt", "--"], &program[..]].concat(),
    );
    let logs = message(cluster, &["logs", "writer"]);
    assert_eq!(
        (text(&logs.stdout), text(&logs.stderr)),
        ("said\n".to_owned(), "aside\n".to_owned())
    );
    assert_eq!(text(&message(cluster, &["logs", "-f", "writer"]).stdout), "said\n");
    assert!(message(cluster, &["fetch", "writer", "-o", "got"]).status.success());
    assert_eq!(fs::read_to_string(cluster.home.path().join("got/a.txt")).unwrap(), "kept\n");
    let after = message(cluster, &["run", "--files-of", "writer", "--", "cat", "a.txt"]);
    assert_eq!(text(&after.stdout), "kept\n", "{}", text(&after.stderr));
}

fn scripts_read_one_value(cluster: &Cluster) {
    let json = |args: &[&str]| message(cluster, &[args, &["--output", "json"]].concat());
    for (args, code, name) in [
        (&["job", "status", "00000000"][..], 2, "not_found"),
        (&["logs", "nobody"], 2, "not_found"),
        (&["job", "relieve", "x"], 2, "usage"),
        (&["stop", "writer"], 1, "job_closed"),
        (&["job", "run", "--tasks", "3", "--"], 2, "usage"),
    ] {
        let output = match args.split_last() {
            Some((&"--", before)) => {
                message(cluster, &[&["--output", "json"], before, &["--"]].concat())
            }
            _ => json(args),
        };
        let error = error_of(&output);
        assert_eq!(
            (output.status.code(), &error["code"]),
            (Some(code), &name.into()),
            "{args:?}: {error}"
        );
        assert!(error["text"].as_str().is_some_and(|text| !text.is_empty()), "{args:?}");
    }
    // The job exists, so the error must blame the key.
    fs::write(cluster.home.path().join("damaged.key"), "no key").unwrap();
    for key in ["absent.key", "damaged.key"] {
        let error = error_of(&json(&["job", "status", "writer", "--key", key]));
        assert_eq!(error["code"], "not_found", "{error}");
        assert!(error["text"].as_str().unwrap().contains(key), "{error}");
    }
    // A job's result and the error that explains its failure are also a single JSON value.
    let failed = message(cluster, &["--output", "json", "job", "run", "--wait", "--", "false"]);
    let error = error_of(&failed);
    assert_eq!((failed.status.code(), &error["code"]), (Some(1), &"failed".into()), "{error}");
    let logs: Value = serde_json::from_slice(&json(&["logs", "writer"]).stdout).unwrap();
    assert_eq!(
        (&logs[0]["stdout"], &logs[0]["stderr"]),
        (&"said\n".into(), &"aside\n".into()),
        "{logs}"
    );
    let ran: Value = serde_json::from_slice(
        &message(cluster, &["--output", "json", "run", "--", "echo", "hi"]).stdout,
    )
    .unwrap();
    assert_eq!(
        (&ran["status"], &ran["results"][0]["stdout"]),
        (&0.into(), &"hi\n".into()),
        "{ran}"
    );
}

#[test]
fn no_subcommand_hangs_on_an_unreachable_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let closed = ReservedPort::new().unwrap();
    let address = closed.address().to_string();
    let run = |args: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command
            .args(args)
            .args(["--cluster", &address])
            .current_dir(folder.path())
            .stdin(Stdio::null())
            .output()
            .unwrap()
    };
    assert!(run(&["account", "key"]).status.success());
    for args in [
        &["ps"][..],
        &["cluster", "status"],
        &["job", "list"],
        &["account", "show"],
        &["market", "list"],
        &["stop", "x"],
    ] {
        let begun = Instant::now();
        let output = run(args);
        let reason = text(&output.stderr);
        assert!(
            output.status.code() == Some(3)
                && reason.contains(&address)
                && reason.contains("matrixai up"),
            "{args:?}: {reason}"
        );
        assert!(
            begun.elapsed() < DEADLINE.min(Duration::from_secs(15)),
            "{args:?}: {:?}",
            begun.elapsed()
        );
    }
}
