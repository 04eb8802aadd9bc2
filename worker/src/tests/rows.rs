//! Tests of row challenges: the machine publishes the rows behind its drilling results, also after
//! a restart and when they are no longer cached.

use super::{Worker, cluster, fake::FakeSession, run_test};
use matrixai_proto::v1::{DrillTask, RowsTask, ShowRows, assignment::Task, command::Kind};
use matrixai_protocol::drilling::{Kernel, Workload, commitment, digest};
use std::fs;

const PARAMS: [u32; 8] = [64, 64, 64, 1, 0, 0, 0, 0];
const UNIT: [u8; 20] = [7; 20];
const SEED: [u8; 32] = [5; 32];

async fn shown(link: &mut FakeSession, key: &str) -> ShowRows {
    let (unit, kernel, params) = (UNIT.to_vec(), "igemm".to_owned(), PARAMS.to_vec());
    link.assign(
        key,
        Task::Rows(RowsTask { unit, kernel, params, seed: SEED.to_vec(), program: Vec::new() }),
    )
    .await;
    match link.accepted().await {
        Kind::ShowRows(shown) => shown,
        other => panic!("rows: {other:?}"),
    }
}

#[test]
fn rows_are_kept_from_the_commitment_on() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut fake, config) = cluster(dir.path()).await;
        let worker = Worker::start(config.clone()).await;
        let mut link = fake.session().await;
        let (unit, kernel, params) = (UNIT.to_vec(), "igemm".to_owned(), PARAMS.to_vec());
        let drill = DrillTask {
            unit,
            attempt: 1,
            kernel,
            params,
            seed: SEED.to_vec(),
            program: Vec::new(),
        };
        link.assign("drill/u/1", Task::Drill(drill)).await;
        let Kind::CommitUnit(committed) = link.accepted().await else { panic!("a commitment") };
        let kept: Vec<_> = fs::read_dir(dir.path().join("rows")).unwrap().collect();
        assert_eq!(kept.len(), 1, "the rows are stored before the commitment is sent");
        worker.stop().await;

        let worker = Worker::start(config).await;
        let mut link = fake.session().await;
        let first = shown(&mut link, "rows/1").await;
        let rows = fake.store.artifacts.lock().unwrap()[&first.rows[..]].clone();
        let rows: Vec<u64> =
            rows.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).collect();
        let workload = Workload::new(Kernel::Igemm, PARAMS).unwrap();
        let found = digest(&workload.header(&SEED), &rows);
        link.assign(
            "reveal/u",
            Task::Reveal(matrixai_proto::v1::RevealTask { unit: UNIT.to_vec() }),
        )
        .await;
        let Kind::RevealUnit(revealed) = link.accepted().await else { panic!("a reveal") };
        assert_eq!(revealed.digest, found);
        let salt = revealed.salt.try_into().unwrap();
        assert_eq!(committed.commitment, commitment(&UNIT, &link.machine_key, &found, &salt));
        worker.stop().await;
    });
}

#[test]
fn evicted_rows_are_recomputed() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut fake, config) = cluster(dir.path()).await;
        let worker = Worker::start(config).await;
        let mut link = fake.session().await;
        let first = shown(&mut link, "rows/1").await;
        assert_eq!(
            fake.store.artifacts.lock().unwrap()[&first.rows[..]].len(),
            64 * size_of::<u64>()
        );
        assert_eq!(shown(&mut link, "rows/2").await, first);
        worker.stop().await;
    });
}
