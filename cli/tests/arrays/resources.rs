//! The resources of tasks: GPUs, memory, cores, temporary files and output files.

use super::{KEY, output_of, own_workers, run, workers_with};
use crate::harness::{Cluster, needs, until};
use serde_json::Value;
use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

/// Output files of any size are returned, and a task sees the GPUs that it requested. A job that
/// requests too much reports why it is waiting.
#[test]
fn tasks_get_their_resources_and_return_output_files() {
    let mut cluster = Cluster::start();
    own_workers(&mut cluster, 1);
    let command = [
        "sh",
        "-c",
        "mkdir out; head -c 300000 /dev/zero > out/{index}; echo {index} > small; chmod +x small",
    ];
    let flags = ["--tasks", "3", "--keep", "out/{index}", "--keep", "small", "--wait"];
    let done = run(&cluster, &flags, &command).unwrap()["job"].as_str().unwrap().to_owned();
    let files = cluster.run(&["job", "tasks", &done])[2]["files"].clone();
    assert_eq!(
        (&files[0]["path"], &files[0]["bytes"]),
        (&"out/2".into(), &300_000.into()),
        "{files}"
    );
    let fetched = cluster.run(&["job", "fetch", &done, "--task", "1", "--to", "got"]);
    assert_eq!(fetched.as_array().unwrap().len(), 2, "{fetched}");
    let read = |path: &str| fs::read(cluster.home.path().join("got").join(path)).unwrap();
    assert_eq!((read("1/out/1"), read("1/small")), (vec![0; 300_000], b"1\n".to_vec()));

    // Outputs can be whole directories or glob patterns.
    let writes =
        ["sh", "-c", "mkdir -p out/deep; echo 1 > out/deep/a; echo 2 > b.txt; echo 3 > c.log"];
    let kept = run(&cluster, &["--keep", "./out/", "--keep", "*.txt", "--wait"], &writes).unwrap();
    cluster.run(&["job", "fetch", kept["job"].as_str().unwrap(), "--to", "kept"]);
    let read = |path: &str| fs::read_to_string(cluster.home.path().join("kept").join(path)).ok();
    assert_eq!(
        [read("out/deep/a"), read("b.txt"), read("c.log")],
        [Some("1\n".into()), Some("2\n".into()), None]
    );

    // The output of an earlier attempt is kept after a retry.
    let retried = ["sh", "-c", "echo try $MATRIXAI_ATTEMPT; test $MATRIXAI_ATTEMPT = 2"];
    let retried = run(&cluster, &["--retries", "1", "--wait"], &retried).unwrap()["job"]
        .as_str()
        .unwrap()
        .to_owned();
    let wrote = [&[][..], &["--failed"][..]].map(|flags| output_of(&cluster, &retried, flags));
    assert_eq!(wrote, ["try 2\n", "try 1\n"]);

    // A task fails if a named output file is missing. Files that the task's user may not read are
    // not returned.
    let secret = cluster.home.path().join("worker-1/data/machine.key").display().to_string();
    let flags = ["--keep", "a", "--keep", "b", "--retries", "1", "--wait"];
    let (_, message) = run(&cluster, &flags, &["ln", "-s", &secret, "a"]).unwrap_err();
    assert!(message.contains("failed"), "{message}");
    let lacks = cluster.run(&["job", "list"])[0]["job"].as_str().unwrap().to_owned();
    let task = cluster.run(&["job", "tasks", &lacks])[0].clone();
    assert_eq!((&task["end"], &task["attempt"]), (&"incomplete".into(), &2.into()), "{task}");
    assert_eq!(
        task["files"][0]["problem"], "it is a link that leads out of the working directory",
        "{task}"
    );

    // The worker lets tasks use GPUs 0 and 3.
    let sees = |gpus: &str| {
        let flags = ["--tasks", "2", "--gpus", gpus, "--wait"];
        let job = run(&cluster, &flags, &["sh", "-c", "echo $CUDA_VISIBLE_DEVICES"]).unwrap();
        let tasks = cluster.run(&["job", "tasks", job["job"].as_str().unwrap()]);
        [0, 1].map(|task| tasks[task]["stdout"].as_str().unwrap().trim().to_owned())
    };
    assert_eq!([sees("0"), sees("2")], [["", ""], ["0,3", "0,3"]]);
    assert!(sees("1").iter().all(|card| card == "0" || card == "3"));

    let waits = |flag: &str, value: &str| {
        let job =
            run(&cluster, &[flag, value], &["true"]).unwrap()["job"].as_str().unwrap().to_owned();
        cluster.run(&["job", "explain", &job])["reason"].as_str().unwrap().to_owned()
    };
    assert!(waits("--gpus", "3").contains("3 GPUs (the largest machine has 2)"));
    assert!(waits("--where", "region == \"mars\"").contains("mars"));
}

/// Temporary files of a borrower's programs are hidden from others and removed afterwards, if
/// launchers have their own PID namespace.
#[test]
fn a_borrowers_temporary_files_are_private_and_removed() {
    // Here the tasks share their machines with drilling. The other tests of arrays leave that out,
    // because it takes most of their CPU time.
    let mut cluster = Cluster::builder().measuring().start();
    let me = own_workers(&mut cluster, 2);
    let guest = cluster.run(&["account", "new", "--key", "guest.key"])["account"]
        .as_str()
        .unwrap()
        .to_owned();
    cluster.run(&["machine", "lend", &guest, "--key", KEY]);
    cluster.run(&["machine", "borrow", &me, "--key", "guest.key"]);
    let name = format!("matrixai-{}", cluster.home.path().file_name().unwrap().display());
    let places = [format!("/tmp/{name}"), format!("/dev/shm/{name}")];
    let [disk, memory] = &places;
    // The working directory and HOME keep their paths, even under /tmp, and share one mount, so
    // files can be renamed between them.
    let writes = format!(
        "echo x > {disk} && echo y > {memory} && cat {disk} {memory}; touch there && ln there \
         \"$HOME\"/here && test $PPID = 1 && echo apart"
    );
    let flags =
        ["job", "run", "--key", "guest.key", "--within", "100s", "--wait", "--keep", "here", "--"];
    let done = cluster.attempt(&[&flags[..], &["sh", "-c", &writes]].concat());
    let message = output_of(
        &cluster,
        cluster.run(&["job", "list"])[0]["job"].as_str().unwrap(),
        &["--key", "guest.key"],
    );
    assert!(message.starts_with("x\ny\n"), "{message} {done:?}");
    if message.contains("apart") {
        done.unwrap();
        assert!(places.iter().all(|place| !Path::new(place).exists()), "others could have read it");
    } else {
        places.iter().for_each(|place| fs::remove_file(place).unwrap());
    }
}

/// Several jobs on one machine all wait for the last one, so they finish only if the machine runs
/// them concurrently. Their output is saved in full.
#[test]
fn one_machine_runs_many_jobs_concurrently() {
    let mut cluster = Cluster::start();
    workers_with(&mut cluster, 1, 6);
    // Programs run as a different user, who must be able to reach this path.
    let meeting = tempfile::tempdir().unwrap();
    fs::set_permissions(meeting.path(), fs::Permissions::from_mode(0o777)).unwrap();
    let there = meeting.path().join("there").display().to_string();
    let waits = format!("until test -e {there}; do sleep 0.05; done");
    let waiting: Vec<String> = (0..5)
        .map(|_| {
            run(&cluster, &["--within", "100s"], &["sh", "-c", &waits]).unwrap()["job"]
                .as_str()
                .unwrap()
                .to_owned()
        })
        .collect();
    let last = run(
        &cluster,
        &["--within", "100s", "--wait"],
        &["sh", "-c", &format!("seq 100000; touch {there}")],
    );
    let last = last.unwrap()["job"].as_str().unwrap().to_owned();
    for job in &waiting {
        let done = cluster.attempt(&["job", "watch", job]).unwrap();
        assert_eq!(done["state"], "completed", "{done}");
    }
    // The last line lies far beyond the excerpt in the task record.
    assert!(output_of(&cluster, &last, &[]).ends_with("\n99999\n100000\n"));
    let value = cluster.run(&["job", "output", &last, "--task", "0"]);
    assert!(
        value[0]["task"] == 0 && value[0]["stdout"].as_str().unwrap().starts_with("1\n2\n"),
        "one value for scripts"
    );
}

#[test]
fn a_task_that_takes_more_memory_than_it_asked_for_is_killed() {
    let mut cluster = Cluster::start();
    own_workers(&mut cluster, 1);
    let greedy = ["sh", "-c", "head -c 300M /dev/zero | exec tail -c 299M > /dev/null"];
    let greedy = run(&cluster, &["--memory-mib", "64", "--wait"], &greedy);
    let groups =
        Command::new("find").args(["/sys/fs/cgroup", "-name", "programs-*"]).output().unwrap();
    if groups.stdout.is_empty() {
        return needs::skip("the worker cannot create cgroups on this machine");
    }
    let (_, message) = greedy.unwrap_err();
    assert!(message.contains("1 of its tasks failed"), "{message}");
    let job = cluster.run(&["job", "list"])[0]["job"].as_str().unwrap().to_owned();
    let task = &cluster.run(&["job", "tasks", &job])[0];
    assert!(task["stderr"].as_str().unwrap().contains("more memory than the 64 MiB"), "{task}");
}

#[test]
fn a_job_runs_exactly_as_many_tasks_at_once_as_its_limit_allows() {
    let mut cluster = Cluster::start();
    workers_with(&mut cluster, 3, 2);
    // Programs run as a different user, who must be able to reach this path.
    let shared = tempfile::tempdir().unwrap();
    fs::set_permissions(shared.path(), fs::Permissions::from_mode(0o777)).unwrap();
    // No task ends before three are running, which takes two machines. Each prints how many it has seen.
    let script = format!(
        "cd {}; touch task-{{index}}; until test -e full; do \
         test $(ls | wc -l) -lt 3 || touch full; done; ls | grep -c task; rm task-{{index}}",
        shared.path().display()
    );
    let flags = ["--indices", "0-23%3", "--within", "100s", "--wait"];
    let job = run(&cluster, &flags, &["sh", "-c", &script]).unwrap()["job"].clone();
    let tasks = cluster.run(&["job", "tasks", job.as_str().unwrap()]);
    let seen = |task: &Value| task["stdout"].as_str().unwrap().trim().parse::<u32>().unwrap();
    let seen: Vec<u32> = tasks.as_array().unwrap().iter().map(seen).collect();
    assert_eq!((seen.len(), seen.iter().max()), (24, Some(&3)), "{seen:?}");
}

#[test]
fn a_held_job_does_not_start_the_tasks_that_its_machine_has_prefetched() {
    let mut cluster = Cluster::start();
    workers_with(&mut cluster, 1, 1);
    let shared = tempfile::tempdir().unwrap();
    fs::set_permissions(shared.path(), fs::Permissions::from_mode(0o777)).unwrap();
    let path = shared.path().display();
    let script = format!("cd {path}; touch {{index}}; until test -e end; do sleep 0.05; done");
    let job = run(&cluster, &["--tasks", "4"], &["sh", "-c", &script]).unwrap()["job"].clone();
    let job = job.as_str().unwrap();
    until("the first task runs", || shared.path().join("0").exists());
    cluster.run(&["job", "hold", job, "--key", KEY]);
    until("the prefetched task is returned", || {
        !cluster.text(&["job", "explain", job]).contains("They start when")
    });
    fs::write(shared.path().join("end"), "").unwrap();
    let id = hex::decode(job).unwrap();
    let held = cluster.follow(&id, "it waits", |job| job.reason.contains("It is held"));
    assert!(held.array.unwrap().done == 1 && !shared.path().join("1").exists());
    cluster.run(&["job", "release", job, "--key", KEY]);
    assert_eq!(cluster.follow(&id, "it is closed", |job| job.closed_ms > 0).state, "completed");
}
