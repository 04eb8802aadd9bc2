//! Tests of array tasks as a coordinator sees them: a stopped task gets time to save its state, and
//! nothing that it saves is lost.

use super::fake::{FakeSession, LEDGER_MS, Store};
use super::{Worker, cluster, run_test};
use crate::config::Programs;
use matrixai_proto::v1::{
    ArrayTask, Batch, BlocksDone, Bundle, Container, Custody, OutputPart, Program, ReturnTask,
    TaskRecord, TaskRecords, Variable, assignment::Task, command::Kind,
    worker_message::Kind as FromWorker,
};
use prost::Message as _;
use std::{
    os::unix::fs::PermissionsExt as _,
    time::{Duration, Instant},
};

/// Launchers re-execute the current program, which here is the test binary. This constructor turns
/// it into a launcher before the test harness starts.
#[used]
#[unsafe(link_section = ".init_array")]
#[expect(unsafe_code, reason = "nothing else runs before the main function of tests")]
static FIRST: extern "C" fn() = first;

extern "C" fn first() {
    if let Some(ended) = crate::run_helper_process() {
        std::process::exit(i32::from(
            !ended.is_ok_and(|code| code == std::process::ExitCode::SUCCESS),
        ));
    }
}

pub(super) const JOB: [u8; 20] = [7; 20];

/// Returns a lease of tasks that each run a shell script.
pub(super) fn array(tasks: u64, script: &str, outputs: &[&str]) -> ArrayTask {
    let program = Program {
        argv: ["sh", "-c", script].map(str::to_owned).to_vec(),
        outputs: outputs.iter().map(|path| (*path).to_owned()).collect(),
        ..Program::default()
    };
    ArrayTask {
        job: JOB.to_vec(),
        owner: vec![8; 20],
        attempt: 1,
        end: u32::try_from(tasks).unwrap(),
        block_tasks: 1,
        tasks,
        program: Some(program),
        cores: 1,
        weight: 1,
        grace_s: 30,
        since_ms: LEDGER_MS + 1_000_000,
        ..ArrayTask::default()
    }
}

/// Returns the task records that a report of finished chunks refers to.
pub(super) fn records(store: &Store, done: &BlocksDone) -> Vec<TaskRecord> {
    let artifacts = store.artifacts.lock().unwrap();
    let records = TaskRecords::decode(artifacts[done.records.as_slice()].as_slice()).unwrap();
    let own = |task: &TaskRecord| {
        task.index >= done.first.into() && task.index < (done.first + done.count).into()
    };
    records.tasks.into_iter().filter(own).collect()
}

/// Returns the task records of the next report.
async fn done(link: &mut FakeSession, store: &Store) -> Vec<TaskRecord> {
    match link.accepted().await {
        Kind::BlocksDone(done) => records(store, &done),
        other => panic!("blocks: {other:?}"),
    }
}

/// Waits until a running task has written some output.
async fn until_it_writes(link: &mut FakeSession, task: u64) {
    while link.read_output(JOB, task, OutputPart::default()).await.is_none() {}
}

/// A script that saves its state on SIGTERM, after a delay during which its parent shell has
/// already exited.
const SAVES: &str = "(trap 'sleep 0.3; echo saved > state; exit 3' TERM; echo begun; while :; do \
                     sleep 0.05; done); echo after";

#[test]
fn a_stopped_task_can_save_its_state() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut fake, config) = cluster(dir.path()).await;
        let worker = Worker::start(config).await;
        let mut link = fake.session().await;
        let request = ReturnTask {
            job: JOB.to_vec(),
            attempt: 1,
            from: 0,
            stop: true,
            keep: true,
            grace_s: 60,
        };

        // The job has ended, so the stopped task's result is reported as usual.
        link.assign("array/a/1", Task::Array(array(1, SAVES, &["state"]))).await;
        until_it_writes(&mut link, 0).await;
        link.assign("stop/a/1", Task::ReturnBlocks(request.clone())).await;
        assert!(
            matches!(link.accepted().await, Kind::BlocksReturned(returned) if returned.end == 1)
        );
        let task = done(&mut link, &fake.store).await.remove(0);
        assert_eq!(
            (task.end.as_str(), task.code, task.stdout.as_slice()),
            ("signalled", 15, &b"begun\n"[..])
        );
        assert_eq!(task.outputs[0].data, b"saved\n", "{task:?}");

        // The task is preempted, so it is returned to the scheduler to run elsewhere.
        link.assign("array/a/2", Task::Array(ArrayTask { attempt: 2, ..array(1, SAVES, &[]) }))
            .await;
        until_it_writes(&mut link, 0).await;
        let others = ReturnTask { attempt: 2, keep: false, grace_s: 0, ..request.clone() };
        link.assign("stop/a/2", Task::ReturnBlocks(others)).await;
        assert!(
            matches!(link.accepted().await, Kind::BlocksReturned(returned) if returned.end == 1)
        );
        assert!(
            matches!(link.accepted().await, Kind::BlocksReturned(returned) if returned.end == 0)
        );

        // A task that ignores SIGTERM is killed.
        let deaf = "trap '' TERM; echo begun; while :; do sleep 0.05; done";
        link.assign("array/a/3", Task::Array(ArrayTask { attempt: 3, ..array(1, deaf, &[]) }))
            .await;
        until_it_writes(&mut link, 0).await;
        let started = Instant::now();
        link.assign(
            "stop/a/3",
            Task::ReturnBlocks(ReturnTask { attempt: 3, grace_s: 1, ..request }),
        )
        .await;
        assert!(matches!(link.accepted().await, Kind::BlocksReturned(_)));
        let task = done(&mut link, &fake.store).await.remove(0);
        assert_eq!(
            (task.end.as_str(), task.code, task.stdout.as_slice()),
            ("signalled", 9, &b"begun\n"[..])
        );
        assert!(started.elapsed() >= Duration::from_secs(1));

        // A task also gets a grace period at its time limit.
        let short = ArrayTask { attempt: 4, time_limit_s: 1, ..array(1, SAVES, &["state"]) };
        link.assign("array/a/4", Task::Array(short)).await;
        let task = done(&mut link, &fake.store).await.remove(0);
        assert_eq!(
            (task.end.as_str(), task.outputs[0].data.as_slice()),
            ("timed_out", &b"saved\n"[..])
        );
        worker.stop().await;
    });
}

#[test]
fn shutdown_gives_a_grace_period_and_reports_finished_tasks() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut fake, mut config) = cluster(&dir.path().join("data")).await;
        config.cores = 2;
        let worker = Worker::start(config).await;
        let mut link = fake.session().await;
        // Programs may run as another user, who must be able to write the file.
        let heard = dir.path().join("heard");
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o777)).unwrap();
        let hears = format!(
            "trap 'echo told > {}; exit' TERM; echo begun; while :; do sleep 0.05; done",
            heard.display()
        );
        let script = format!("[ {{index}} = 0 ] && exit; {hears}");
        link.assign("array/a/1", Task::Array(array(2, &script, &[]))).await;
        until_it_writes(&mut link, 1).await;
        let ((), reported) = tokio::join!(worker.stop(), async {
            let mut reported = Vec::new();
            while let Some(message) = link.message().await {
                let FromWorker::Envelope(envelope) = message else { continue };
                link.ack(&envelope, &["done"]).await;
                let batch = Batch::decode(envelope.payload.as_slice()).unwrap();
                reported.extend(batch.commands.into_iter().filter_map(|command| command.kind));
            }
            reported
        });
        assert_eq!(std::fs::read_to_string(heard).unwrap(), "told\n");
        // The stopped task is not reported, and runs again later.
        assert!(
            matches!(&reported[..], [Kind::BlocksDone(done)] if (done.first, done.count) == (0, 1)),
            "{reported:?}"
        );
    });
}

#[test]
fn the_default_environment_follows_the_request_and_yields_to_the_job() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut fake, mut config) = cluster(dir.path()).await;
        config.cores = 2;
        let worker = Worker::start(config).await;
        let mut link = fake.session().await;
        let own = Variable { name: "OMP_NUM_THREADS".to_owned(), value: "7".to_owned() };
        let task =
            |cores| ArrayTask { cores, ..array(1, "echo $PYTHONUNBUFFERED $OMP_NUM_THREADS", &[]) };
        let rented = |cores| ArrayTask { agreement: vec![9; 20], ..task(cores) };
        let cases = [
            (task(1), None, "1 1\n"),
            (task(2), None, "1 2\n"),
            (task(1), Some(own), "1 7\n"),
            (rented(1), None, "1\n"),
            (rented(2), None, "1 2\n"),
            (ArrayTask { verified: true, ..task(2) }, None, "\n"),
        ];
        for (number, (lease, variable, expected)) in (1u8..).zip(cases) {
            let mut lease = ArrayTask { job: vec![number; 20], ..lease };
            lease.program.as_mut().unwrap().env.extend(variable);
            link.assign(&format!("array/{number}/1"), Task::Array(lease)).await;
            let task = done(&mut link, &fake.store).await.remove(0);
            assert_eq!(String::from_utf8(task.stdout).unwrap(), expected);
        }
        worker.stop().await;
    });
}

/// Returns true, and reports the test as skipped, if containers cannot run here. The check uses no
/// code of the product, so that a bug in it cannot skip a test.
fn lacks_containers() -> bool {
    let succeeds = |line: &str| {
        let mut words = line.split(' ');
        let ended = std::process::Command::new(words.next().unwrap()).args(words).output();
        ended.is_ok_and(|ended| ended.status.success())
    };
    let subordinate_ids = if rustix::process::geteuid().is_root() { "" } else { " --map-auto" };
    let namespaces =
        format!("unshare --map-root-user{subordinate_ids} --mount --net --pid --fork true");
    let lacks = !(succeeds("crun --version") && succeeds(&namespaces));
    if lacks {
        // The test harness would hide the output of `eprintln!`.
        let reason = b"SKIPPED: containers need crun, user namespaces and subordinate ids\n";
        std::io::Write::write_all(&mut std::io::stderr(), reason).unwrap();
    }
    lacks
}

#[test]
fn a_bundle_is_checked_against_the_owners_settings() {
    if lacks_containers() {
        return;
    }
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut fake, mut config) = cluster(dir.path()).await;
        (config.programs, config.containers.whose) = (Programs::Owner, Some(Programs::Renters));
        let worker = Worker::start(config).await;
        let mut link = fake.session().await;
        let contained = |internet| Some(Container { internet, ..Container::default() });
        let cases = [
            (contained(false), "ran\n", ""),
            (
                None,
                "",
                "this machine's owner does not allow you to run programs directly on the host\n",
            ),
            (contained(true), "", "this machine's owner does not allow you internet access\n"),
        ];
        for (number, (container, stdout, stderr)) in (1u8..).zip(cases) {
            let bundle = Bundle {
                argv: ["echo", "ran"].map(str::to_owned).to_vec(),
                container,
                ..Bundle::default()
            };
            let bundle = fake.store.insert(&bundle.encode_to_vec()).to_vec();
            let lease = ArrayTask {
                job: vec![number; 20],
                guest: true,
                program: Some(Program { kind: "bundle".to_owned(), ..Program::default() }),
                custody: Some(Custody {
                    vault: vec![1; 16],
                    bundle,
                    container: true,
                    ..Custody::default()
                }),
                ..array(1, "", &[])
            };
            link.assign(&format!("array/{number}/1"), Task::Array(lease)).await;
            let task = done(&mut link, &fake.store).await.remove(0);
            assert_eq!(
                [task.stdout, task.stderr].map(|bytes| String::from_utf8(bytes).unwrap()),
                [stdout, stderr]
            );
        }
        worker.stop().await;
    });
}
