//! Array jobs on a running cluster. Programs run on the submitter's machines, every task's exit
//! status and output are saved, and each task counts exactly once even if machines fail.
#![allow(clippy::unwrap_used)]

mod resources;

use crate::{
    harness::{Cluster, PROGRAM, Process, minor},
    language_models::{buyer, with_buyer},
};
use serde_json::Value;
use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

pub(crate) const KEY: &str = "me.key";

/// Starts workers that belong to one account and run its programs. All but the first also run the
/// programs of other authorised accounts. Returns the account.
pub(crate) fn own_workers(cluster: &mut Cluster, count: usize) -> String {
    workers_with(cluster, count, 2)
}

/// Starts test workers with the given number of cores each.
fn workers_with(cluster: &mut Cluster, count: usize, cores: u32) -> String {
    let account =
        cluster.run(&["account", "new", "--key", KEY])["account"].as_str().unwrap().to_owned();
    // Jobs are private, so subcommands without an explicit key must read them as the owner.
    fs::copy(cluster.home.path().join(KEY), cluster.home.path().join("account.key")).unwrap();
    let join = cluster.addresses().join(",");
    for number in 1..=count {
        let folder = cluster.home.path().join(format!("worker-{number}"));
        fs::create_dir_all(&folder).unwrap();
        fs::copy(cluster.home.path().join(KEY), folder.join("owner.key")).unwrap();
        let cores = cores.to_string();
        let args = [
            "worker",
            "--join",
            &join,
            "--data",
            "data",
            "--owner",
            "owner.key",
            "--cores",
            &cores,
        ];
        let args = [&args[..], &["--task-gpus", "0,3", "--resources", "licence=1"]].concat();
        let programs = if number == 1 { "owner" } else { "renters" };
        cluster
            .workers
            .push(Process::start(&folder, &[&args[..], &["--programs", programs]].concat()));
    }
    // A worker reports that it is ready before it is enrolled. A short job could end meanwhile,
    // without the machine that the test is about.
    cluster.until("the machines are online and have declared their features", |cluster| {
        let machines = cluster.run(&["machine", "list", "--key", KEY]);
        let is_usable =
            |of: &&Value| of["status"] != "offline" && of["features"]["encryption"] == true;
        machines.as_array().unwrap().iter().filter(is_usable).count() >= count
    });
    account
}

pub(crate) fn run(
    cluster: &Cluster,
    flags: &[&str],
    command: &[&str],
) -> Result<Value, (i32, String)> {
    cluster.attempt(&[&["job", "run", "--key", KEY], flags, &["--"], command].concat())
}

pub(crate) fn state(cluster: &Cluster, job: &str) -> Value {
    cluster.run(&["job", "status", job])
}

#[test]
fn programs_run_where_their_account_has_machines() {
    let mut cluster = Cluster::start();
    let me = own_workers(&mut cluster, 2);

    // Every task is listed in order, with its own exit status and output.
    let (code, message) = run(
        &cluster,
        &["--tasks", "60", "--wait"],
        &["sh", "-c", "echo {index}; test $MATRIXAI_INDEX != 13"],
    )
    .unwrap_err();
    assert!(code == 1 && message.contains("1 of its tasks failed"), "{message}");
    let jobs = cluster.run(&["job", "list"]);
    let job = jobs[0]["job"].as_str().unwrap().to_owned();
    assert_eq!((&jobs[0]["done"], &jobs[0]["failed"]), (&60.into(), &1.into()), "{jobs}");
    let tasks = cluster.run(&["job", "tasks", &job]);
    let written: Vec<&str> =
        tasks.as_array().unwrap().iter().map(|task| task["stdout"].as_str().unwrap()).collect();
    assert_eq!(written, (0..60).map(|index| format!("{index}\n")).collect::<Vec<_>>());
    assert!(
        tasks.as_array().unwrap().iter().all(|task| task["peak_kib"].as_u64() > Some(0)),
        "also of short ones"
    );
    let failed = cluster.run(&["job", "tasks", &job, "--failed"]);
    assert_eq!((&failed[0]["task"], &failed[0]["code"]), (&13.into(), &1.into()), "{failed}");

    // Verification reruns tasks on another machine and compares the results with the reported ones.
    let same = cluster.run(&["job", "verify", &job, "--sample", "3", "--key", KEY]);
    let drawn = same["tasks"].as_array().unwrap();
    assert!(
        same["equal"] == true && drawn.iter().all(|task| task["machine"] != task["checked_by"]),
        "{same}"
    );
    let chance = run(&cluster, &["--wait"], &["cat", "/proc/sys/kernel/random/uuid"]).unwrap();
    let (_, message) = cluster
        .attempt(&["job", "verify", chance["job"].as_str().unwrap(), "--key", KEY])
        .unwrap_err();
    assert!(message.contains("1 of 1 tasks gave a different result"), "{message}");

    // A failed task can be retried on its own, and keeps its index.
    let (_, message) =
        cluster.attempt(&["job", "retry", &job, "--wait", "--key", KEY]).unwrap_err();
    assert!(message.contains("1 of its tasks failed"), "{message}");
    let again = cluster.run(&["job", "list"])[0]["job"].as_str().unwrap().to_owned();
    let tasks = cluster.run(&["job", "tasks", &again]);
    assert_eq!(
        (tasks.as_array().unwrap().len(), &tasks[0]["task"], &tasks[0]["stdout"]),
        (1, &13.into(), &"13\n".into())
    );
    let (_, message) =
        cluster.attempt(&["job", "retry", &again, "--wait", "--key", KEY]).unwrap_err();
    assert!(message.contains("1 of its tasks failed"), "{message}");
    let again = cluster.run(&["job", "list"])[0]["job"].as_str().unwrap().to_owned();
    assert_eq!(cluster.run(&["job", "tasks", &again])[0]["task"], 13);

    // Input lines and files are sent with the job.
    fs::write(cluster.home.path().join("names.txt"), "ada\ngrace\n").unwrap();
    fs::write(cluster.home.path().join("greeting"), "hello").unwrap();
    let flags = ["--each-line", "names.txt", "--input", "greeting", "--wait"];
    let done = run(&cluster, &flags, &["sh", "-c", "cat greeting; echo \" {line}\""]).unwrap();
    assert_eq!((&done["state"], &done["tasks"]), (&"completed".into(), &2.into()), "{done}");
    let tasks = cluster.run(&["job", "tasks", done["job"].as_str().unwrap()]);
    assert_eq!(
        (&tasks[0]["stdout"], &tasks[1]["stdout"]),
        (&"hello ada\n".into(), &"hello grace\n".into())
    );

    // Without a program, each task's input line is its output.
    let done = run(&cluster, &["--each-line", "names.txt", "--wait"], &[]).unwrap();
    let tasks = cluster.run(&["job", "tasks", done["job"].as_str().unwrap()]);
    assert_eq!((&tasks[0]["stdout"], &tasks[1]["stdout"]), (&"ada\n".into(), &"grace\n".into()));

    fs::write(cluster.home.path().join("people.json"), r#"["ada", {"name": "grace"}, "barbara"]"#)
        .unwrap();
    let done = run(
        &cluster,
        &["--from-json", "people.json", "--indices", "1-2", "--wait"],
        &["echo", "{index} {line}"],
    );
    let done = done.unwrap()["job"].as_str().unwrap().to_owned();
    let tasks = cluster.run(&["job", "tasks", &done]);
    let written = (&tasks[0]["stdout"], &tasks[1]["stdout"]);
    assert_eq!(written, (&"1 {\"name\":\"grace\"}\n".into(), &"2 barbara\n".into()));
    let (_, message) = cluster.attempt(&["job", "retry", &done, "--key", KEY]).unwrap_err();
    assert!(message.contains("no task of this job has failed"), "{message}");

    // A task that exceeds its time limit is killed, and a task that cannot start reports the
    // reason.
    let (_, message) =
        run(&cluster, &["--time-limit-s", "1", "--wait"], &["sleep", "600"]).unwrap_err();
    assert!(message.contains("failed"), "{message}");
    let late = cluster.run(&["job", "list"])[0]["job"].as_str().unwrap().to_owned();
    assert_eq!(cluster.run(&["job", "tasks", &late])[0]["end"], "timed_out");
    run(&cluster, &["--retries", "1", "--wait"], &["./there-is-none"]).unwrap_err();
    let none = cluster.run(&["job", "list"])[0]["job"].as_str().unwrap().to_owned();
    let task = &cluster.run(&["job", "tasks", &none])[0];
    assert_eq!((&task["end"], &task["attempt"]), (&"not_started".into(), &2.into()), "{task}");

    // A task's child processes are killed with it, even in another session. A task that kills its
    // launcher does not affect other tasks.
    let left = run(
        &cluster,
        &["--wait"],
        &["sh", "-c", "setsid sleep 86398 > /dev/null 2>&1 & sleep 0.2"],
    )
    .unwrap();
    assert_eq!((&left["state"], processes("sleep\x0086398\0")), (&"completed".into(), 0), "{left}");
    let command = ["sh", "-c", "echo {index}; test $MATRIXAI_INDEX != 13 || kill -9 $PPID"];
    let done = run(&cluster, &["--tasks", "60", "--wait"], &command);
    let killer = cluster.run(&["job", "list"])[0].clone();
    let tasks = cluster.run(&["job", "tasks", killer["job"].as_str().unwrap()]);
    // A task cannot kill a launcher that has its own PID namespace.
    let (failed, end, code) = if done.is_ok() { (0, "exited", 0) } else { (1, "signalled", 9) };
    let ended = (&killer["failed"], &tasks[13]["end"], &tasks[13]["code"]);
    assert_eq!(ended, (&failed.into(), &end.into(), &code.into()));
    assert_eq!((&tasks[12]["stdout"], &tasks[59]["stdout"]), (&"12\n".into(), &"59\n".into()));

    // A gang's tasks run at the same time, each on its own core, and know each other's addresses.
    let meeting = tempfile::tempdir().unwrap();
    fs::set_permissions(meeting.path(), fs::Permissions::from_mode(0o777)).unwrap();
    let meet = format!(
        "cd {}; touch $MATRIXAI_INDEX; until [ $(ls | wc -l) = $MATRIXAI_TASKS ]; do sleep 0.05; \
         done; echo $MATRIXAI_HOSTS; grep Cpus_allowed_list /proc/self/status",
        meeting.path().display()
    );
    let done = run(&cluster, &["--gang", "--pin", "--tasks", "4", "--wait"], &["sh", "-c", &meet])
        .unwrap();
    let tasks = cluster.run(&["job", "tasks", done["job"].as_str().unwrap()]);
    for task in tasks.as_array().unwrap() {
        let (hosts, cores) = task["stdout"].as_str().unwrap().split_once('\n').unwrap();
        assert_eq!(hosts, "127.0.0.1,127.0.0.1,127.0.0.1,127.0.0.1", "{tasks}");
        assert!(cores.split_whitespace().last().unwrap().parse::<u32>().is_ok(), "{tasks}");
    }
    // When one task of a gang (a job whose tasks all run together) fails, the other tasks are
    // stopped.
    let command = ["sh", "-c", "test $MATRIXAI_INDEX = 3 && exit 3; exec sleep 86399"];
    let (_, message) = run(&cluster, &["--gang", "--tasks", "4", "--wait"], &command).unwrap_err();
    assert!(message.contains("of no use without it"), "{message}");
    cluster.until("its processes are gone", |_| sleepers() == 0);

    // A task falls back to CPU cores when no GPU is free.
    let flags = ["--gpus", "1", "--weight", "5", "--or", "cores=2", "--tasks", "4", "--wait"];
    let done =
        run(&cluster, &flags, &["sh", "-c", "echo $MATRIXAI_CORES ${CUDA_VISIBLE_DEVICES:-none}"])
            .unwrap();
    let tasks = cluster.run(&["job", "tasks", done["job"].as_str().unwrap()]);
    let reported =
        |task: &Value| ["1 0\n", "1 3\n", "2 none\n"].contains(&task["stdout"].as_str().unwrap());
    assert!(tasks.as_array().unwrap().iter().all(reported), "{tasks}");

    // Other accounts' machines are not used unless they are lent to this account.
    let other = cluster.run(&["account", "new", "--key", "other.key"])["account"]
        .as_str()
        .unwrap()
        .to_owned();
    let theirs = cluster.run(&["job", "run", "--key", "other.key", "--", "true"])["job"]
        .as_str()
        .unwrap()
        .to_owned();
    let waits = state(&cluster, &theirs);
    assert!(
        waits["state"] == "waiting" && waits["reason"].as_str().unwrap().contains("no machine"),
        "{waits}"
    );
    cluster.run(&["machine", "lend", &other, "--weight", "2", "--cores", "2", "--key", KEY]);
    cluster.run(&["machine", "borrow", &me, "--key", "other.key"]);
    cluster.wait_for_state(&theirs, "completed");
    let loans = cluster.run(&["machine", "loans", "--key", "other.key"]);
    let (loan, lent) = (&loans["borrowed"][0], loans["lent"].as_array().unwrap().len());
    assert_eq!(
        (&loan["owner"], &loan["weight"], &loan["cores"], lent),
        (&me.into(), &2.into(), &0.into(), 0),
        "{loans}"
    );

    // A running task's output can be read, and followed until the task ends.
    let go = meeting.path().join("go");
    // A gang's second machine ends its part while the first still runs.
    let wait = format!("until [ -e {} ]; do sleep 0.05; done", go.display());
    let command = format!("echo {{index}} begins; [ {{index}} -ge 2 ] || {wait}; echo ends");
    let long = run(&cluster, &["--tasks", "4", "--gang"], &["sh", "-c", &command]).unwrap();
    let long = long["job"].as_str().unwrap();
    cluster.until("it has written a line", |cluster| {
        output_of(cluster, long, &["--task", "1"]) == "1 begins\n"
    });
    cluster.until("the last has ended", |cluster| {
        output_of(cluster, long, &["--task", "3"]) == "3 begins\nends\n"
    });
    let seen = cluster.home.path().join("seen");
    let flags = ["--cluster", &cluster.addresses().join(","), "job", "output", long, "--follow"];
    let mut following = Command::new(PROGRAM)
        .current_dir(cluster.home.path())
        .args(flags)
        .stdout(fs::File::create(&seen).unwrap())
        .spawn()
        .unwrap();
    cluster.until("it follows the first", |_| fs::read_to_string(&seen).unwrap() == "0 begins\n");
    fs::write(go, "").unwrap();
    assert!(following.wait().unwrap().success());
    assert_eq!(
        fs::read_to_string(&seen).unwrap(),
        "0 begins\nends\n1 begins\nends\n2 begins\nends\n3 begins\nends\n"
    );

    // Tasks can run benchmark kernels, whose output is reproducible on any machine.
    let drills = cluster.run(&[
        "job",
        "run",
        "--key",
        KEY,
        "--drill",
        "igemm:64,64,64,1",
        "--tasks",
        "3",
        "--wait",
    ]);
    let lines = output_of(&cluster, drills["job"].as_str().unwrap(), &[]);
    let (seed, digest) = lines.lines().nth(2).unwrap().split_once(' ').unwrap();
    let again =
        cluster.run(&["drill", "digest", "igemm", "--params", "64,64,64,1", "--seed", seed]);
    assert_eq!((again["digest"].as_str().unwrap(), lines.lines().count()), (digest, 3), "{again}");

    // Cancelling a task also ends every process that it started.
    let long = run(&cluster, &[], &["sh", "-c", "sleep 86399 & sleep 86399"]).unwrap();
    let long = long["job"].as_str().unwrap();
    cluster.until("its processes are there", |_| sleepers() == 2);
    cluster.run(&["job", "cancel", long, "--key", KEY]);
    cluster.until("its processes are gone", |_| sleepers() == 0);

    // A machine is lost while it runs tasks. The other machine takes them over, and each task
    // counts once. No task ends earlier, because the job could complete before it is observed.
    let killed = meeting.path().join("killed");
    let command = format!("until [ -e {} ]; do sleep 0.05; done; echo {{index}}", killed.display());
    let job = run(&cluster, &["--tasks", "80"], &["sh", "-c", &command]).unwrap();
    let job = job["job"].as_str().unwrap();
    cluster.until("both machines work for it", |cluster| {
        let machines = state(cluster, job)["machines"].as_array().cloned().unwrap_or_default();
        machines.iter().filter(|machine| machine["leased"].as_u64() > Some(0)).count() == 2
    });
    cluster.workers[0].kill();
    fs::write(killed, "").unwrap();
    cluster.wait_for_state(job, "completed");
    let tasks = cluster.run(&["job", "tasks", job]);
    let written: Vec<&str> =
        tasks.as_array().unwrap().iter().map(|task| task["stdout"].as_str().unwrap()).collect();
    assert_eq!(written, (0..80).map(|index| format!("{index}\n")).collect::<Vec<_>>());
    assert_eq!(state(&cluster, job)["done"], 80);

    // Stopping the last worker also ends every process that it started.
    run(&cluster, &[], &["sh", "-c", "sleep 86399 & sleep 86399"]).unwrap();
    cluster.until("its processes are there", |_| sleepers() == 2);
    cluster.workers[1].kill();
    cluster.until("its processes are gone", |_| sleepers() == 0);
}

/// An owner can pause a machine remotely, which lets it finish its work, or locally, which stops
/// the work immediately.
#[test]
fn an_owner_can_pause_a_machine() {
    let mut cluster = Cluster::start();
    own_workers(&mut cluster, 1);
    let data = cluster.home.path().join("worker-1/data").display().to_string();
    // The worker reports that it is ready before it is enrolled.
    let own =
        |cluster: &Cluster| cluster.run(&["machine", "list", "--key", KEY])[0]["machine"].clone();
    cluster.until("it is enrolled", |cluster| own(cluster).is_string());
    let machine = own(&cluster).as_str().unwrap().to_owned();
    let explain = |cluster: &Cluster| cluster.run(&["machine", "explain", &machine]);
    let is = |status: &'static str| move |cluster: &Cluster| explain(cluster)["status"] == status;

    let long = run(&cluster, &[], &["sleep", "86396"]).unwrap();
    let long = long["job"].as_str().unwrap();
    cluster.until("it works", |cluster| state(cluster, long)["leased"] == 1);
    let running = cluster.run(&["job", "tasks", "--running", long]);
    assert_eq!(
        (&running[0]["machine"], &running[0]["tasks"]),
        (&machine.as_str().into(), &1.into()),
        "{running}"
    );
    cluster.run(&["machine", "drain", &machine, "--key", KEY]);
    assert_eq!(explain(&cluster)["status"], "draining");
    let next = run(&cluster, &[], &["true"]).unwrap()["job"].as_str().unwrap().to_owned();
    cluster.run(&["job", "cancel", long, "--key", KEY]);
    cluster.until("it rests", is("resting"));
    let message = explain(&cluster)["explained"].to_string();
    assert!(message.contains("machine resume"), "{message}");
    assert_eq!(state(&cluster, &next)["state"], "waiting");
    cluster.run(&["machine", "resume", &machine, "--key", KEY]);
    cluster.wait_for_state(&next, "completed");
    let (_, message) = cluster.attempt(&["job", "verify", &next, "--key", KEY]).unwrap_err();
    assert!(message.contains("nobody can check machine"), "{message}");

    cluster.run(&["worker", "drain", "--data", &data]);
    cluster.until("its worker lets it rest", is("resting"));
    // A pause is no crash: it runs again, though it ends with the first.
    let job = run(&cluster, &["--crash-limit", "1"], &["sh", "-c", "sleep 86397; true"]).unwrap();
    cluster.run(&["worker", "resume", "--data", &data]);
    cluster.until("its program runs", |_| processes("sleep\x0086397\0") == 1);
    cluster.run(&["worker", "pause", "--data", &data]);
    cluster.until("its program is gone", |_| processes("sleep\x0086397\0") == 0);
    let job = job["job"].as_str().unwrap();
    cluster.until("others could have it", |cluster| state(cluster, job)["leased"] == 0);
    cluster.until("it is away", is("offline"));
    cluster.run(&["worker", "resume", "--data", &data]);
    cluster.until("its program runs again", |_| processes("sleep\x0086397\0") == 1);
}

/// Tests job dependencies in one job file: a job starts once its dependencies have completed, and
/// never if one of them fails. Tasks and jobs can also be added later.
#[test]
fn jobs_wait_for_their_dependencies() {
    let mut cluster = Cluster::start();
    own_workers(&mut cluster, 1);
    let pipeline = include_str!("../../deploy/examples/pipeline.toml");
    fs::write(cluster.home.path().join("pipeline.toml"), pipeline).unwrap();
    let plan = cluster.run(&["job", "plan", "pipeline.toml", "--key", KEY]);
    assert_eq!(
        (&plan[2]["tasks"], &plan[2]["after"], &plan[3]["name"]),
        (&100.into(), &1.into(), &"summarise".into())
    );
    // Planning refuses what submission would refuse, including the earlier jobs of the same file.
    let refused = |second: &str| {
        let jobs = format!(
            "[[job]]\nname = 'a'\ncommand = ['true']\n[[job]]\nname = 'b'\ncommand = \
             ['true']\n{second}\n"
        );
        fs::write(cluster.home.path().join("bad.toml"), jobs).unwrap();
        let (_, message) = cluster.attempt(&["job", "plan", "bad.toml", "--key", KEY]).unwrap_err();
        assert!(message.contains("b: refused (bad_array)"), "{message}");
        message
    };
    assert!(refused("priority = 1001").contains("1000"));
    assert!(refused("files_of = ['a']\nafter_ending = 'any'").contains("files_of"));
    let jobs = cluster.run(&["job", "submit", "pipeline.toml", "--key", KEY])["jobs"].clone();
    let ids: Vec<&str> =
        jobs.as_array().unwrap().iter().map(|job| job["job"].as_str().unwrap()).collect();
    cluster.wait_for_state(ids[3], "completed");
    let began = |id: &str| cluster.run(&["job", "tasks", id])[0]["started_us"].as_u64().unwrap();
    assert!(ids.windows(2).all(|jobs| began(jobs[0]) < began(jobs[1])));
    // The final job sums the results that a hundred tasks computed from the first job's file.
    assert_eq!(cluster.run(&["job", "tasks", ids[3]])[0]["stdout"], "500500\n");
    let fetched = cluster.run(&["job", "fetch", ids[2], "--to", "sums"]);
    let sums = cluster.home.path().join("sums");
    let sum = |folder: &str| fs::read_to_string(sums.join(folder).join("sum.txt")).unwrap();
    assert_eq!((fetched.as_array().unwrap().len(), sum("99").as_str()), (100, "5490\n"));

    // With per-task dependencies, a task does not run if its predecessor failed, and a retry has
    // the same result.
    let first = ["sh", "-c", "test {index} != 1 && echo {index} > made"];
    let first = run(&cluster, &["--tasks", "3", "--keep", "made"], &first).unwrap()["job"]
        .as_str()
        .unwrap()
        .to_owned();
    let each = ["--tasks", "3", "--retries", "2", "--wait", "--each-of", &first[..8]];
    let (_, message) = run(&cluster, &each, &["cat", "made"]).unwrap_err();
    assert!(message.contains("1 of its tasks failed"), "{message}");
    let second = cluster.run(&["job", "list"])[0]["job"].as_str().unwrap().to_owned();
    let tasks = cluster.run(&["job", "tasks", &second]);
    assert_eq!(
        (&tasks[0]["stdout"], &tasks[2]["stdout"]),
        (&"0\n".into(), &"2\n".into()),
        "{tasks}"
    );
    let reason = tasks[1]["stderr"].as_str().unwrap();
    assert!(
        reason.contains(&format!("task 1 of job {first}")) && tasks[1]["attempt"] == 1,
        "{tasks}"
    );
    let (_, message) =
        cluster.attempt(&["job", "retry", &second, "--wait", "--key", KEY]).unwrap_err();
    assert!(message.contains("1 of its tasks failed"), "{message}");

    let held = run(&cluster, &["--held"], &["false"]).unwrap()["job"].as_str().unwrap().to_owned();
    let behind =
        run(&cluster, &["--after", &held], &["true"]).unwrap()["job"].as_str().unwrap().to_owned();
    let reason = cluster.run(&["job", "explain", &held]);
    assert!(
        reason["reason"].as_str().unwrap().contains("job release")
            && reason["machines"]["fit"] == 1,
        "{reason}"
    );
    cluster.run(&["job", "release", &held, "--key", KEY]);
    cluster.wait_for_state(&behind, "failed");
    let closed = state(&cluster, &behind);
    assert_eq!(
        (&closed["closed"], &closed["fault"]),
        (&"prerequisite".into(), &"nobody".into()),
        "{closed}"
    );
    assert!(closed["reason"].as_str().unwrap().contains("not completed"));

    // Tasks are added later with their own input lines, and only one of them runs at a time.
    fs::write(cluster.home.path().join("first"), "ada\ngrace\n").unwrap();
    fs::write(cluster.home.path().join("more"), "barbara").unwrap();
    let flags = ["--open", "--each-line", "first", "--resources", "licence=1"];
    let command =
        ["sh", "-c", "mkdir /tmp/$MATRIXAI_JOB && rmdir /tmp/$MATRIXAI_JOB && echo {index} {line}"];
    let open = run(&cluster, &flags, &command).unwrap()["job"].as_str().unwrap().to_owned();
    cluster.until("the first are done", |cluster| state(cluster, &open)["done"] == 2);
    assert_eq!(state(&cluster, &open)["state"], "running");
    cluster.run(&["job", "append", &open, "--each-line", "more", "--last", "--key", KEY]);
    cluster.wait_for_state(&open, "completed");
    let tasks = cluster.run(&["job", "tasks", &open]);
    let written: Vec<&str> =
        tasks.as_array().unwrap().iter().map(|task| task["stdout"].as_str().unwrap()).collect();
    assert_eq!(written, ["0 ada\n", "1 grace\n", "2 barbara\n"]);

    // An urgent job preempts a long-running job of lower priority, which is queued again.
    let long = ["sh", "-c", "trap 'exit 3' TERM; sleep 600 & wait"];
    let slow = run(&cluster, &["--tasks", "2", "--grace", "10min"], &long).unwrap()["job"]
        .as_str()
        .unwrap()
        .to_owned();
    run(&cluster, &["--urgent", "--priority", "1", "--wait"], &["true"]).unwrap();
    let stopped = state(&cluster, &slow);
    assert_eq!(
        (&stopped["state"], &stopped["failed"]),
        (&"running".into(), &0.into()),
        "{stopped}"
    );
    cluster.run(&["job", "cancel", &slow, "--key", KEY]);

    // A nightly job is scheduled, but the test does not wait for it to run.
    let nightly = run(&cluster, &["--every", "30 3 * * *"], &["true"]).unwrap()["job"]
        .as_str()
        .unwrap()
        .to_owned();
    let known = state(&cluster, &nightly);
    assert!(
        known["state"] == "scheduled" && known["reason"].as_str().unwrap().contains("03:30:00 UTC"),
        "{known}"
    );
    let (code, message) = run(&cluster, &["--every", "30 25 * * *"], &["true"]).unwrap_err();
    assert!(code == 1 && message.contains("\"25\" is not a valid hour"), "{message}");
    cluster.run(&["job", "cancel", &nightly, "--key", KEY]);
    assert_eq!(state(&cluster, &nightly)["state"], "cancelled");
}

/// If one machine after another fails to run any task, the job is closed and the fault is
/// attributed to the machines.
#[test]
fn machines_that_fail_every_task_are_at_fault() {
    // Each is tried three times, and sixteen failures in a row are enough.
    const WORKERS: usize = 6;
    let mut cluster = Cluster::start();
    own_workers(&mut cluster, WORKERS);
    for number in 1..=WORKERS {
        let programs = cluster.home.path().join(format!("worker-{number}/data/programs"));
        fs::remove_dir_all(&programs).unwrap();
        fs::write(&programs, "no folder").unwrap();
    }
    let job = run(&cluster, &[], &["true"]).unwrap()["job"].as_str().unwrap().to_owned();
    cluster.wait_for_state(&job, "failed");
    let closed = state(&cluster, &job);
    assert_eq!(
        (&closed["closed"], &closed["fault"]),
        (&"machines_failed".into(), &"provider".into()),
        "{closed}"
    );
}

#[test]
fn a_rented_machine_that_cannot_store_the_job_is_not_paid() {
    let mut cluster = with_buyer();
    cluster.add_workers(&["0.3"]);
    // `--budget` only rents machines that bill by the second.
    let machine = cluster.workers[0].text("machine");
    cluster.run(&["offer", "make", &machine, "--price", "0.5", "--key", "trainer-1.key"]);
    // Every download now fails with an error of the file system, as it does on a full disk.
    let downloads = cluster.home.path().join("worker-1/data/artifacts/partial");
    fs::remove_dir_all(&downloads).unwrap();
    fs::write(&downloads, "no folder").unwrap();
    let balance = || minor(&buyer(&cluster, "account show").unwrap()["balance"]);
    let before = balance();
    let line = "run --key buyer.key --budget 1 --yes --input job.toml -- true";
    let (_, message) = cluster.attempt(&line.split(' ').collect::<Vec<_>>()).unwrap_err();
    assert!(message.contains("Nothing was charged"), "{message}");
    assert_eq!(balance(), before);
}

/// Returns the output of `job output`.
fn output_of(cluster: &Cluster, job: &str, flags: &[&str]) -> String {
    let mut command = Command::new(PROGRAM);
    command.current_dir(cluster.home.path()).args([
        "--cluster",
        &cluster.addresses().join(","),
        "job",
        "output",
        job,
    ]);
    String::from_utf8(command.args(flags).output().unwrap().stdout).unwrap()
}

/// Counts the running processes that this test's long tasks started.
fn sleepers() -> usize {
    processes("sleep\x0086399\0")
}

fn processes(command: &str) -> usize {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let line = |entry: fs::DirEntry| fs::read(entry.path().join("cmdline")).unwrap_or_default();
    entries.map(line).filter(|line| line == command.as_bytes()).count()
}
