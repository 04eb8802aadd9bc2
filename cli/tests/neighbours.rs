//! What is done of a job stays done, whatever becomes of the tasks beside it, and of the machines.
#![allow(clippy::unwrap_used)]

use crate::{
    arrays::{KEY, own_workers, run, state},
    harness::Cluster,
};

#[test]
fn a_task_that_hangs_costs_the_others_nothing() {
    let mut cluster = Cluster::bootstrap_without_measuring();
    own_workers(&mut cluster, 2);
    let done = |job: &str, tasks: u64| {
        let job = job.to_owned();
        move |cluster: &Cluster| state(cluster, &job)["done"] == tasks
    };

    // One in the middle hangs: the others are there before it ends, and after somebody has ended it.
    let command = ["sh", "-c", "test {index} = 4 && exec sleep 86394; echo {index}"];
    let hangs = run(&cluster, &["--tasks", "9", "--no-copies"], &command).unwrap()["job"].as_str().unwrap().to_owned();
    cluster.until("all others are done", done(&hangs, 8));
    let indices = |cluster: &Cluster| {
        let tasks = cluster.run(&["job", "tasks", &hangs]);
        tasks.as_array().unwrap().iter().map(|task| task["task"].as_u64().unwrap()).collect::<Vec<_>>()
    };
    let others = [0, 1, 2, 3, 5, 6, 7, 8];
    assert_eq!(indices(&cluster), others);
    cluster.run(&["job", "cancel", &hangs, "--key", KEY]);
    // Soon the one that was ended is among them, with what it had written.
    let now = indices(&cluster);
    assert!(others.iter().all(|task| now.contains(task)), "{now:?}");
}

#[test]
fn a_machine_that_lacks_the_program_costs_nothing() {
    let mut cluster = Cluster::bootstrap_without_measuring();
    own_workers(&mut cluster, 2);

    // The second machine lacks the program. Nothing fails for that, and whoever asks learns it.
    let command = ["sh", "-c", "case $HOME in */worker-2/*) echo no licence >&2; exit 126;; esac; sleep 0.1; echo ok"];
    let lacks = run(&cluster, &["--tasks", "30", "--public"], &command).unwrap()["job"].as_str().unwrap().to_owned();
    cluster.until("the machine is known", |cluster| {
        let failed = &cluster.run(&["job", "explain", &lacks])["failed"][0];
        failed["reason"].as_str().is_some_and(|reason| reason.ends_with("exited with 126: no licence"))
    });
    cluster.until("all are done", |cluster| state(cluster, &lacks)["state"] == "completed");
    let ended = state(&cluster, &lacks);
    assert_eq!((&ended["done"], &ended["failed"]), (&30.into(), &0.into()), "{ended}");

    // Where it fails everywhere, it is the program.
    let (_, said) = run(&cluster, &["--wait"], &["false"]).unwrap_err();
    assert!(said.contains("1 of its tasks failed"), "{said}");
}
