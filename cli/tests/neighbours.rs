//! A job's finished tasks stay finished, whatever happens to its other tasks and to the machines.
#![allow(clippy::unwrap_used)]

use crate::{
    arrays::{KEY, own_workers, run, state},
    harness::Cluster,
};

#[test]
fn a_task_that_hangs_costs_the_others_nothing() {
    let mut cluster = Cluster::start();
    own_workers(&mut cluster, 2);
    let done = |job: &str, tasks: u64| {
        let job = job.to_owned();
        move |cluster: &Cluster| state(cluster, &job)["done"] == tasks
    };

    // A task in the middle hangs. The other results are available while it hangs, and after it is
    // killed.
    let command = ["sh", "-c", "test {index} = 4 && exec sleep 86394; echo {index}"];
    let hangs = run(&cluster, &["--tasks", "9", "--no-copies"], &command).unwrap()["job"]
        .as_str()
        .unwrap()
        .to_owned();
    cluster.until("all others are done", done(&hangs, 8));
    let indices = |cluster: &Cluster| {
        let tasks = cluster.run(&["job", "tasks", &hangs]);
        tasks
            .as_array()
            .unwrap()
            .iter()
            .map(|task| task["task"].as_u64().unwrap())
            .collect::<Vec<_>>()
    };
    let others = [0, 1, 2, 3, 5, 6, 7, 8];
    assert_eq!(indices(&cluster), others);
    cluster.run(&["job", "cancel", &hangs, "--key", KEY]);
    // The killed task soon appears among the results, with its output so far.
    let now = indices(&cluster);
    assert!(others.iter().all(|task| now.contains(task)), "{now:?}");
}

#[test]
fn a_machine_that_lacks_the_program_costs_nothing() {
    let mut cluster = Cluster::start();
    own_workers(&mut cluster, 2);

    // The second machine lacks the program. No task fails because of that, and the job's
    // explanation reports it.
    let command = [
        "sh",
        "-c",
        "case $HOME in */worker-2/*) echo no licence >&2; exit 126;; esac; sleep 0.1; echo ok",
    ];
    let lacks = run(&cluster, &["--tasks", "30", "--public"], &command).unwrap()["job"]
        .as_str()
        .unwrap()
        .to_owned();
    cluster.until("the machine is known", |cluster| {
        let failed = &cluster.run(&["job", "explain", &lacks])["failed"][0];
        failed["reason"]
            .as_str()
            .is_some_and(|reason| reason.ends_with("exited with 126: no licence"))
    });
    cluster.wait_for_state(&lacks, "completed");
    let ended = state(&cluster, &lacks);
    assert_eq!((&ended["done"], &ended["failed"]), (&30.into(), &0.into()), "{ended}");

    // If the program fails on every machine, the fault is the job's.
    let (_, message) = run(&cluster, &["--wait"], &["false"]).unwrap_err();
    assert!(message.contains("1 of its tasks failed"), "{message}");
}
