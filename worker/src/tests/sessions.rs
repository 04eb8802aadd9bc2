//! Tests of sessions: hello, enrolment, pings, acknowledgements, and coordinator failures.

use super::fake::{CLUSTER, FakeCoordinator, LEDGER_MS, Store};
use super::{Worker, cluster, run_test};
use crate::{Config, Error, serve};
use matrixai_proto::{
    decode_strict,
    envelope::{Signer, verify},
    v1::{
        Batch, DrillTask, Envelope, assignment::Task, command::Kind,
        worker_message::Kind as FromWorker,
    },
};
use matrixai_protocol::drilling::commitment;
use matrixai_protocol::ids::{account_id, machine_id};
use ring::signature::{ED25519, UnparsedPublicKey};
use std::{fs, io::Write as _, os::unix::fs::OpenOptionsExt as _, sync::Arc};

pub(super) fn drill(unit: u8, size: u32) -> Task {
    Task::Drill(DrillTask {
        unit: vec![unit; 20],
        attempt: 1,
        kernel: "igemm".to_owned(),
        params: vec![size, size, size, 1],
        seed: vec![5; 32],
        program: Vec::new(),
    })
}

fn commitment_in(kind: Kind) -> (Vec<u8>, u32, Vec<u8>) {
    let Kind::CommitUnit(commit) = kind else { panic!("a commitment: {kind:?}") };
    (commit.unit, commit.attempt, commit.commitment)
}

#[test]
fn a_machine_enrols_once_with_its_owners_signature() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let (mut fake, mut config) = cluster(&data.path().join("worker")).await;
        let owner = Signer::from_seed([4; 32]).unwrap();
        config.owner_key = data.path().join("owner.key");
        let mut file = fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&config.owner_key)
            .unwrap();
        writeln!(file, "{}", hex::encode(owner.seed())).unwrap();

        let worker = Worker::start(config.clone()).await;
        let mut link = fake.session().await;
        assert_eq!(worker.ready.machine_key, hex::encode(link.machine_key));
        assert_eq!(worker.ready.machine, hex::encode(machine_id(&CLUSTER, &link.machine_key)));
        check_enrolment(link.enrolment.as_ref().unwrap(), &owner, &link.machine_key);
        // An answer to a ping shows that the worker has received the coordinator's welcome message.
        link.ping(1).await;
        link.message().await.unwrap();
        worker.stop().await;
        drop(link);

        // After a coordinator has welcomed the machine once, the owner's key is no longer needed.
        fs::remove_file(&config.owner_key).unwrap();
        let worker = Worker::start(config).await;
        let link = fake.session().await;
        assert_eq!(link.enrolment, None);
        worker.stop().await;
    });
}

fn check_enrolment(envelope: &Envelope, owner: &Signer, machine_key: &[u8; 32]) {
    verify(envelope).unwrap();
    assert_eq!(envelope.key, owner.public_key());
    let batch: Batch = decode_strict(&envelope.payload).unwrap();
    let Some(Kind::EnrolMachine(enrol)) = &batch.commands[0].kind else { panic!("an enrolment") };
    assert_eq!(enrol.machine_key, machine_key);
    let account = account_id(&CLUSTER, &owner.public_key());
    let possession = [&b"MatrixAI/enrol/v1"[..], &CLUSTER, &account].concat();
    UnparsedPublicKey::new(&ED25519, machine_key).verify(&possession, &enrol.possession).unwrap();
    assert!(enrol.inventory.as_ref().unwrap().cores > 0);
}

#[test]
fn a_drill_is_committed_acknowledged_and_revealed() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let (mut fake, config) = cluster(data.path()).await;
        let worker = Worker::start(config).await;
        let mut link = fake.session().await;
        link.ping(77).await;
        assert!(matches!(link.message().await, Some(FromWorker::Pong(pong)) if pong.nonce == 77));
        link.assign("drill/1/1", drill(1, 64)).await;
        let (first, kind) = link.report().await;
        let (unit, attempt, committed) = commitment_in(kind);
        assert_eq!((unit, attempt), (vec![1; 20], 1));
        // Relaying the report to the leader fails twice, and the worker resends the same command
        // each time.
        link.ack(&first, &[]).await;
        let (second, _) = link.report().await;
        link.ack(&second, &[]).await;
        let (third, _) = link.report().await;
        assert_eq!([&first.command_id, &first.payload], [&second.command_id, &second.payload]);
        assert_eq!(first.command_id, third.command_id);
        link.ack(&third, &["done"]).await;

        let reveal = Task::Reveal(matrixai_proto::v1::RevealTask { unit: vec![1; 20] });
        link.assign("reveal/1", reveal).await;
        let Kind::RevealUnit(revealed) = link.accepted().await else { panic!("a reveal") };
        let digest = revealed.digest.try_into().unwrap();
        let salt = revealed.salt.try_into().unwrap();
        assert_eq!(commitment(&[1; 20], &link.machine_key, &digest, &salt), committed[..]);
        let workload = matrixai_protocol::drilling::Workload::new(
            matrixai_protocol::drilling::Kernel::Igemm,
            [64, 64, 64, 1, 0, 0, 0, 0],
        )
        .unwrap();
        let kernels: &dyn matrixai_kernels::Compute = &matrixai_kernels::Reference;
        assert_eq!(
            kernels.run(&workload, &[5; 32], &mut matrixai_kernels::Unthrottled).unwrap(),
            digest
        );
        worker.stop().await;
    });
}

#[test]
fn held_assignments_are_announced_to_the_next_coordinator() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::default());
        let (mut one, mut two) =
            (FakeCoordinator::start(&store).await, FakeCoordinator::start(&store).await);
        let config =
            Config::local(data.path(), &[one.address.clone(), two.address.clone()]).unwrap();
        let worker = Worker::start(config).await;
        let mut link = one.session().await;
        assert_eq!(link.claim.holding, Vec::<String>::new());
        link.assign("drill/1/1", drill(1, 32)).await;
        let (first, _) = link.report().await;
        // The coordinator dies before it acknowledges the worker's report.
        drop(link);
        let mut link = two.session().await;
        assert_eq!(link.claim.holding, ["drill/1/1"]);
        let (again, _) = link.report().await;
        assert_eq!(
            (first.command_id, first.payload),
            (again.command_id.clone(), again.payload.clone())
        );
        // This coordinator still sees the assignment as pending. The worker resends its report
        // without recomputing.
        link.assign("drill/1/1", drill(1, 32)).await;
        link.ack(&again, &["done"]).await;
        link.assign("drill/2/1", drill(2, 32)).await;
        let (unit, ..) = commitment_in(link.accepted().await);
        assert_eq!(unit, [2; 20]);
        worker.stop().await;
    });
}

#[test]
fn capacity_is_declared_in_each_session_with_ledger_time() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let (mut fake, config) = cluster(data.path()).await;
        // The status reply is that of a coordinator that is still catching up.
        *fake.store.late_ms.lock().unwrap() = 100_000;
        let worker = Worker::start(config.clone()).await;
        let mut link = fake.session().await;
        let first = link.declared().await;
        assert!(first.said_ms >= LEDGER_MS && !first.rests, "{first:?}");
        drop(link);
        let mut link = fake.session().await;
        let second = link.declared().await;
        assert!(second.said_ms > first.said_ms, "{second:?}");
        // The speed in int8 is measured once, at the start.
        let [percent, repeated] =
            [&first, &second].map(|of| of.features.as_ref().unwrap().int8_speed_percent);
        assert!((25..=800).contains(&percent) && repeated == percent, "{first:?}, {second:?}");
        // The worker may declare that it is draining before it declares that it is going offline.
        let ((), farewell) = tokio::join!(worker.stop(), async {
            loop {
                let declared = link.declared().await;
                if !declared.rests {
                    break declared;
                }
            }
        });
        assert!(farewell.leaves && farewell.said_ms > second.said_ms, "{farewell:?}");

        let worker = Worker::start(Config { cores: 3, ..config }).await;
        let again = fake.session().await.declared().await;
        assert!(
            (again.cores, again.leaves) == (3, false) && again.said_ms > farewell.said_ms,
            "{again:?}"
        );
        worker.stop().await;
    });
}

#[test]
fn a_restarted_worker_stands_by_its_commitment() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let (mut fake, config) = cluster(data.path()).await;
        let worker = Worker::start(config.clone()).await;
        let mut link = fake.session().await;
        link.assign("drill/1/1", drill(1, 32)).await;
        let (first, _) = link.report().await;
        worker.stop().await;
        assert!(link.message().await.is_none(), "the stream is closed");

        let worker = Worker::start(config).await;
        let mut link = fake.session().await;
        assert_eq!(link.claim.holding, ["drill/1/1"]);
        let (again, kind) = link.report().await;
        assert_eq!(
            (first.command_id, first.payload),
            (again.command_id.clone(), again.payload.clone())
        );
        link.ack(&again, &["done"]).await;
        // Another attempt at the same benchmark work unit gives the same commitment, because the
        // salt is reused.
        let (_, _, committed) = commitment_in(kind);
        let Task::Drill(unit) = drill(1, 32) else { panic!("a drill") };
        link.assign("drill/1/2", Task::Drill(DrillTask { attempt: 2, ..unit.clone() })).await;
        assert_eq!(commitment_in(link.accepted().await), (vec![1; 20], 2, committed.clone()));
        // A restored cluster reuses the ID for a unit with other inputs, so the earlier result must
        // not be reused.
        link.assign("drill/1/3", Task::Drill(DrillTask { attempt: 3, seed: vec![99; 32], ..unit }))
            .await;
        let (_, attempt, other) = commitment_in(link.accepted().await);
        assert!(attempt == 3 && other != committed);
        worker.stop().await;
    });
}

#[test]
fn withdrawn_work_frees_the_compute_slot() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let (mut fake, config) = cluster(data.path()).await;
        let worker = Worker::start(config).await;
        let mut link = fake.session().await;
        // This benchmark work unit would take hours to compute.
        link.assign("drill/1/1", drill(1, 20_000)).await;
        link.assign("drill/2/1", drill(2, 32)).await;
        link.withdraw("drill/1/1").await;
        let (unit, ..) = commitment_in(link.accepted().await);
        assert_eq!(unit, [2; 20]);
        worker.stop().await;
    });
}

#[test]
fn an_unresponsive_coordinator_is_abandoned() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let (mut fake, config) = cluster(data.path()).await;
        let worker = Worker::start(config).await;
        let mut link = fake.hello().await;
        link.welcome(1).await;
        let next = fake.session().await;
        assert!(link.message().await.is_none(), "the worker has closed the first session");
        assert_eq!(next.machine_key, link.machine_key);
        worker.stop().await;
    });
}

#[test]
fn another_cluster_is_refused() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let (_fake, mut config) = cluster(data.path()).await;
        config.cluster = "ab".repeat(32);
        let error = serve(config.clone(), |_| Ok(()), std::future::pending()).await.unwrap_err();
        assert!(matches!(error, Error::WrongCluster { .. }), "{error}");

        config.cluster = String::new();
        let mut dir = crate::identity::DataDir::open(data.path()).unwrap();
        dir.bind_to_cluster([0xab; 32], "earlier").unwrap();
        drop(dir);
        let error = serve(config, |_| Ok(()), std::future::pending()).await.unwrap_err();
        assert!(error.to_string().contains("belongs to cluster"), "{error}");
    });
}

#[test]
fn a_worker_that_never_finds_its_cluster_can_still_be_stopped() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        // The worker is given a port that is bound but never answers.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let config =
            Config::local(data.path(), &[silent.local_addr().unwrap().to_string()]).unwrap();
        serve(config, |_| Ok(()), std::future::ready(())).await.unwrap();
    });
}
