//! Tests of how array tasks are reported while others keep running, and when a program does not
//! work on the machine.

use super::fake::{FakeCoordinator, FakeSession};
use super::programs::{JOB, array, records};
use super::{Worker, cluster, run_test};
use matrixai_proto::v1::{
    ArrayTask, BlockPart, BlocksDone, OutputPart, ReturnTask, TaskRecords, assignment::Task,
    command::Kind,
};
use prost::Message as _;
use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt as _, path::Path};
use tempfile::TempDir;

/// Returns the worker's next report of chunks whose tasks have all finished.
async fn next_chunks(link: &mut FakeSession) -> BlocksDone {
    loop {
        match link.accepted().await {
            Kind::BlocksDone(done) => return done,
            Kind::DeclareRoom(_) | Kind::DeclareCapacity(_) => {}
            other => panic!("blocks: {other:?}"),
        }
    }
}

/// Collects the task chunks that the worker reports until there are `count` of them.
async fn chunks(link: &mut FakeSession, count: usize) -> BTreeSet<u32> {
    let mut all = BTreeSet::new();
    while all.len() < count {
        let done = next_chunks(link).await;
        all.extend(done.first..done.first + done.count);
    }
    all
}

/// Returns a script that waits until a file exists.
fn waits(file: &Path) -> String {
    format!("until [ -e {} ]; do sleep 0.05; done", file.display())
}

/// Starts a worker with two cores and a session, and a directory that programs of any user can
/// access.
async fn two_cores() -> (TempDir, FakeCoordinator, Worker, FakeSession) {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).unwrap();
    let (mut fake, mut config) = cluster(&dir.path().join("data")).await;
    config.cores = 2;
    let worker = Worker::start(config).await;
    let link = fake.session().await;
    (dir, fake, worker, link)
}

#[test]
fn finished_tasks_are_reported_while_others_run() {
    run_test(async {
        let (dir, _fake, worker, mut link) = two_cores().await;
        let go = dir.path().join("go");
        let script = format!("if [ {{index}} = 0 ]; then {}; fi", waits(&go));
        let first_waits = ArrayTask { any_order: true, ..array(3, &script, &[]) };
        link.assign("array/a/1", Task::Array(first_waits)).await;
        assert_eq!(chunks(&mut link, 2).await, BTreeSet::from([1, 2]));
        fs::write(&go, "").unwrap();
        assert_eq!(chunks(&mut link, 1).await, BTreeSet::from([0]));
        worker.stop().await;
    });
}

#[test]
fn nothing_waits_behind_a_task_that_takes_long() {
    run_test(async {
        let (dir, _fake, worker, mut link) = two_cores().await;
        // The earlier tasks are so short that a launcher is given several at a time.
        let script = |long: u64| {
            format!("if [ {{index}} = {long} ]; then {}; fi", waits(&dir.path().join("never")))
        };
        link.assign(
            "array/a/1",
            Task::Array(ArrayTask { any_order: true, ..array(60, &script(30), &[]) }),
        )
        .await;
        assert_eq!(chunks(&mut link, 59).await, (0..60).filter(|block| *block != 30).collect());
        // With no free core to run the queued tasks, they can be returned for other machines.
        let second = ArrayTask { attempt: 2, any_order: true, ..array(60, &script(30), &[]) };
        link.assign("array/a/2", Task::Array(second)).await;
        assert_eq!(chunks(&mut link, 30).await, (0..30).collect());
        let request = ReturnTask { job: JOB.to_vec(), attempt: 2, ..ReturnTask::default() };
        link.assign("return/a/2", Task::ReturnBlocks(request)).await;
        let Kind::BlocksReturned(returned) = link.accepted().await else {
            panic!("blocks that come back")
        };
        assert_eq!((returned.end, returned.before), (31, vec![]));
        worker.stop().await;
    });
}

#[test]
fn tasks_handed_back_after_a_return_request_are_returned_too() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).unwrap();
        let (mut fake, mut config) = cluster(&dir.path().join("data")).await;
        config.cores = 1;
        let worker = Worker::start(config).await;
        let mut link = fake.session().await;
        let [started, never] = ["begun", "never"].map(|name| dir.path().join(name));
        let script = format!(
            "if [ {{index}} = 30 ]; then touch {}; {}; fi",
            started.display(),
            waits(&never)
        );
        link.assign(
            "array/a/1",
            Task::Array(ArrayTask { any_order: true, ..array(60, &script, &[]) }),
        )
        .await;
        // The round trips to the worker pace this loop without sleeping.
        while !started.exists() {
            link.read_output(JOB, 30, OutputPart::default()).await;
        }
        let request = ReturnTask { job: JOB.to_vec(), attempt: 1, ..ReturnTask::default() };
        link.assign("return/a/1", Task::ReturnBlocks(request)).await;
        // The tasks are returned however many were queued in the launcher when the request arrived.
        loop {
            if let Kind::BlocksReturned(returned) = link.accepted().await
                && returned.end == 31
            {
                break;
            }
        }
        assert_eq!(chunks(&mut link, 30).await, (0..30).collect());
        worker.stop().await;
    });
}

#[test]
fn only_the_unfinished_tasks_of_a_large_chunk_run_again() {
    run_test(async {
        let (dir, fake, worker, mut link) = two_cores().await;
        let go = dir.path().join("go");
        let script = format!(
            "if [ {{index}} = 1 ]; then {}; fi; echo $MATRIXAI_INDEX $MATRIXAI_LEASE",
            waits(&go)
        );
        let large = |attempt| ArrayTask {
            attempt,
            end: 1,
            tasks: 131_072,
            block_tasks: 2,
            any_order: true,
            ..array(1, &script, &[])
        };
        link.assign("array/a/1", Task::Array(large(1))).await;
        let known: BlockPart = loop {
            if let Kind::BlockPart(part) = link.accepted().await {
                break part;
            }
        };
        assert_eq!((known.block, known.tasks, known.failed), (0, 1, 0));
        link.withdraw("array/a/1").await;
        fs::write(&go, "").unwrap();
        let rest = ArrayTask { parts: vec![known], ..large(2) };
        link.assign("array/a/2", Task::Array(rest)).await;
        let whole = next_chunks(&mut link).await;
        let stored = fake.store.artifacts.lock().unwrap()[whole.records.as_slice()].clone();
        let tasks = TaskRecords::decode(stored.as_slice()).unwrap().tasks;
        let written: Vec<&[u8]> = tasks.iter().map(|task| task.stdout.as_slice()).collect();
        assert_eq!((whole.count, written), (1, vec![&b"0 1\n"[..], b"1 2\n"]));
        worker.stop().await;
    });
}

#[test]
fn a_program_that_does_not_work_here_is_left_to_others() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut fake, config) = cluster(dir.path()).await;
        let worker = Worker::start(config).await;
        let mut link = fake.session().await;
        let lacks = array(3, "echo no licence >&2; exit 126", &[]);
        let lacks = ArrayTask { any_order: true, unproven: true, retries: 2, ..lacks };
        link.assign("array/a/1", Task::Array(lacks.clone())).await;
        // The failed task is returned individually, followed by the unstarted rest of the lease.
        let mut chunks = Vec::new();
        while chunks.last() != Some(&None) {
            let Kind::TaskFailed(failed) = link.accepted().await else { panic!("a failure") };
            assert_eq!(failed.reason, "program");
            assert!(failed.detail.ends_with("exited with 126: no licence"), "{failed:?}");
            chunks.push(failed.block);
        }
        assert!(chunks.len() > 1, "{chunks:?}");

        // If no other machine can run the job, the tasks fail after all their attempts.
        let alone = ArrayTask { attempt: 2, unproven: false, ..lacks };
        link.assign("array/a/2", Task::Array(alone)).await;
        let done = next_chunks(&mut link).await;
        assert_eq!((done.count, done.failed, records(&fake.store, &done)[0].attempt), (3, 3, 3));
        worker.stop().await;
    });
}
