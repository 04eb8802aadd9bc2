//! Tests of account statements across restarts, replays, corruption and gaps.

#![allow(clippy::unwrap_used)]
use super::*;
use crate::files::full::FaultyFiles;
use matrixai_state::{effect::Cause, money::Money};
use std::fs;

const CLUSTER: Hash = [7; 32];
const ALICE: AccountId = AccountId([1; 20]);
const BOB: AccountId = AccountId([2; 20]);

fn movement(sequence: u64, account: AccountId) -> Movement {
    Movement {
        sequence,
        account,
        counterparty: Some(BOB),
        cause: Cause::Transfer,
        balance_change: -5,
        held_change: i128::MIN,
        balance: Money::minor(u128::from(sequence)).unwrap(),
        held: Money::MAX,
        reference: None,
        memo: Some("rent ☂".into()),
    }
}

fn started(path: &Path, cluster: &Hash, metrics: &Arc<Metrics>) -> History {
    let history = History::new(path, metrics.clone());
    history.start(cluster, 0, 0).unwrap();
    history
}

#[tokio::test]
async fn statements_report_the_gap_left_by_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history");
    let history = started(&path, &CLUSTER, &Arc::default());
    history.record(1, 5, vec![movement(1, ALICE)]);
    history.skip_to(1, 1);
    assert_eq!(
        history.statement(ALICE, 0, 10, 1).await.unwrap().complete_from,
        0,
        "nothing was missed"
    );
    history.skip_to(9, 4);
    let statement = history.statement(ALICE, 0, 10, 9).await.unwrap();
    assert_eq!((statement.records.len(), statement.complete_from), (1, 10));
    history.record(10, 6, vec![movement(5, ALICE)]);
    assert_eq!(sequences(&history, ALICE, 0, 10).await, [5, 1]);
    drop(history);

    let history = History::new(&path, Arc::default());
    history.start(&CLUSTER, 9, 4).unwrap();
    history.record(10, 6, vec![movement(5, ALICE)]);
    let statement = history.statement(ALICE, 0, 10, 10).await.unwrap();
    assert_eq!(
        (statement.records.len(), statement.complete_from),
        (2, 10),
        "it remembers, and nothing is doubled"
    );
}

async fn records(
    history: &History,
    account: AccountId,
    before: u64,
    limit: usize,
    index: u64,
) -> Vec<MovementRecord> {
    history.statement(account, before, limit, index).await.unwrap().records
}

async fn sequences(history: &History, account: AccountId, before: u64, index: u64) -> Vec<u64> {
    let records = records(history, account, before, 2, index).await;
    records.iter().map(|record| record.sequence).collect()
}

#[tokio::test]
async fn newest_first_in_pages_of_one_account() {
    let dir = tempfile::tempdir().unwrap();
    let history = started(&dir.path().join("history"), &CLUSTER, &Arc::default());
    history.record(1, 11, vec![movement(1, ALICE), movement(2, BOB), movement(3, ALICE)]);
    history.record(2, 12, Vec::new());
    history.record(3, 13, vec![movement(4, ALICE)]);
    assert_eq!(sequences(&history, ALICE, 0, 3).await, [4, 3]);
    assert_eq!(sequences(&history, ALICE, 3, 3).await, [1]);
    assert_eq!(sequences(&history, BOB, 0, 3).await, [2]);
    assert_eq!(records(&history, ALICE, 0, 1, 3).await, [record(3, 13, movement(4, ALICE))]);
}

#[tokio::test]
async fn entries_delivered_again_change_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let metrics = Arc::default();
    let history = started(&dir.path().join("history"), &CLUSTER, &metrics);
    history.record(1, 11, vec![movement(1, ALICE)]);
    history.record(2, 12, vec![movement(2, ALICE)]);
    assert_eq!(sequences(&history, ALICE, 0, 2).await, [2, 1]);
    // The same entries are delivered again. One has different contents, which must be ignored.
    history.record(1, 99, vec![Movement { balance: Money::MAX, ..movement(1, ALICE) }]);
    history.record(2, 12, vec![movement(2, ALICE)]);
    history.record(3, 13, vec![movement(3, ALICE)]);
    let all = records(&history, ALICE, 0, 10, 3).await;
    let wanted = [(3, 13), (2, 12), (1, 11)].map(|(n, now)| record(n, now, movement(n, ALICE)));
    assert_eq!(all, wanted);
    assert_eq!(metrics.history_rebuilds.get(), 0);
}

/// Creates an account statement index with one ledger movement on Alice's account, and closes it.
async fn with_a_movement(path: &Path, metrics: &Arc<Metrics>) {
    let history = started(path, &CLUSTER, metrics);
    history.record(1, 11, vec![movement(1, ALICE)]);
    assert_eq!(sequences(&history, ALICE, 0, 1).await, [1]);
    drop(history);
}

#[tokio::test]
async fn a_restart_skips_replayed_movements() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history");
    let metrics = Arc::default();
    with_a_movement(&path, &metrics).await;
    let history = started(&path, &CLUSTER, &metrics);
    history.record(1, 99, vec![movement(1, ALICE)]);
    assert_eq!(records(&history, ALICE, 0, 10, 1).await, [record(1, 11, movement(1, ALICE))]);
    assert_eq!(metrics.history_rebuilds.get(), 0);
}

#[tokio::test]
async fn damage_is_quarantined_and_rebuilt() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history");
    fs::create_dir_all(&path).unwrap();
    fs::write(path.join("index"), b"this is no record of an index, but long enough for one")
        .unwrap();
    let metrics = Arc::default();
    let history = started(&path, &CLUSTER, &metrics);
    assert_eq!(metrics.history_rebuilds.get(), 1);
    assert!(path.with_extension("quarantine").join("index").exists());
    history.record(1, 11, vec![movement(1, ALICE)]);
    assert_eq!(sequences(&history, ALICE, 0, 1).await, [1]);
}

#[tokio::test]
async fn another_clusters_index_is_never_answered_from() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history");
    let metrics = Arc::default();
    with_a_movement(&path, &metrics).await;
    let other = started(&path, &[8; 32], &metrics);
    assert_eq!(metrics.history_rebuilds.get(), 1);
    assert!(sequences(&other, ALICE, 0, 0).await.is_empty());
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let place = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &place);
        } else {
            fs::copy(entry.path(), place).unwrap();
        }
    }
}

/// Copying the files simulates the state that a killed process leaves behind.
#[test]
fn durable_movements_survive_an_immediate_kill() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (path, killed) = (dir.path().join("history"), dir.path().join("killed"));
    let history = started(&path, &CLUSTER, &Arc::default());
    history.record(1, 11, vec![movement(1, ALICE)]);
    history.wait_durable(1, runtime.handle());
    copy(&path, &killed);

    let history = History::new(&killed, Arc::default());
    history.start(&CLUSTER, 1, 1).unwrap();
    let statement = runtime.block_on(history.statement(ALICE, 0, 10, 0)).unwrap();
    assert_eq!(
        (statement.records.len(), statement.complete_from),
        (1, 0),
        "a start from a snapshot of entry 1"
    );
}

#[tokio::test]
async fn a_full_disk_is_retried_and_dropped_movements_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, metrics) = (FaultyFiles::default(), Arc::<Metrics>::default());
    let history = started_on(&disk, &dir.path().join("history"), &metrics);
    disk.set_free_bytes(0);
    history.record(1, 1, vec![movement(1, ALICE)]);
    while metrics.full_disks.all().is_empty() {
        tokio::task::yield_now().await;
    }
    // The apply thread is not blocked, even by more entries than the queue holds.
    let (all, queued) = (QUEUE_ENTRIES as u64 + 5, QUEUE_ENTRIES as u64);
    for index in 2..=all {
        history.record(index, index, vec![movement(index, ALICE)]);
    }
    disk.set_free_bytes(i64::MAX);
    let statement = history.statement(ALICE, 0, 10, queued).await.unwrap();
    assert_eq!((statement.records[0].sequence, statement.complete_from), (queued, 0));
    assert!(metrics.full_disks.all().is_empty());
    history.record(all + 1, 1, vec![movement(all + 1, ALICE)]);
    let statement = history.statement(ALICE, 0, 10, all + 1).await.unwrap();
    assert_eq!((statement.records[0].sequence, statement.records[1].sequence), (all + 1, queued));
    assert_eq!(statement.complete_from, all + 1, "it says what is missing");
}

/// Starts an account statement index on a disk with injectable failures.
fn started_on(disk: &FaultyFiles, path: &Path, metrics: &Arc<Metrics>) -> History {
    let history = History { files: Arc::new(disk.clone()), ..History::new(path, metrics.clone()) };
    history.start(&CLUSTER, 0, 0).unwrap();
    history
}

#[tokio::test]
async fn a_write_that_fails_is_tried_again_and_nothing_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, metrics) = (FaultyFiles::default(), Arc::default());
    let history = started_on(&disk, &dir.path().join("history"), &metrics);
    disk.fail_writes(2);
    history.record(1, 11, vec![movement(1, ALICE)]);
    history.record(2, 12, vec![movement(2, ALICE)]);
    let statement = history.statement(ALICE, 0, 10, 2).await.unwrap();
    assert_eq!((statement.records.len(), statement.complete_from), (2, 0));
    assert_eq!((disk.failures_left(), metrics.history_rebuilds.get()), (0, 0));
}

#[tokio::test]
async fn a_corrupt_index_is_restarted_and_reports_where_it_is_complete_from() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history");
    let metrics = Arc::default();
    let history = started(&path, &CLUSTER, &metrics);
    let (mut index, mut lost) = (0, 0);
    while metrics.history_rebuilds.get() == 0 {
        index += 1;
        assert!(index < 100, "runs are merged now and then");
        history.record(index, index, vec![movement(index, ALICE)]);
        assert_eq!(records(&history, ALICE, 0, 1, index).await[0].sequence, index);
        if lost == 0 {
            // The run's rows are read again when it is merged, which exposes the corruption.
            fs::write(path.join("rows/0.run"), b"").unwrap();
            lost = index;
        }
    }
    let statement = history.statement(ALICE, 0, 10, index).await.unwrap();
    assert_eq!((statement.records.len(), statement.complete_from), (1, index));
    history.record(index + 1, 1, vec![movement(index + 1, ALICE)]);
    assert_eq!(sequences(&history, ALICE, 0, index + 1).await, [index + 1, index]);
    assert!(path.with_extension("quarantine").join("rows").exists());
}

#[tokio::test]
async fn a_copy_ends_at_its_snapshot_so_that_a_restored_cluster_records_its_own_movements() {
    let dir = tempfile::tempdir().unwrap();
    let (source, target) = (dir.path().join("source"), dir.path().join("target"));
    let history = started(&source, &CLUSTER, &Arc::default());
    // Each statement flushes one run, so the snapshot lies inside a merged one.
    for index in 1..=20 {
        history.record(index, 5, vec![movement(index, ALICE)]);
        assert_eq!(sequences(&history, ALICE, 0, index).await[0], index);
    }
    copy_index(&source, &target, CLUSTER, (11, 11)).unwrap();
    assert!(copy_index(&source, &dir.path().join("other"), [8; 32], (11, 11)).is_err());

    let restored = History::new(&target, Arc::default());
    restored.start(&CLUSTER, 11, 11).unwrap();
    restored.record(12, 6, vec![movement(12, BOB)]);
    let of_alice = restored.statement(ALICE, 0, 100, 12).await.unwrap();
    let numbers = Vec::from_iter(of_alice.records.iter().map(|record| record.sequence));
    assert_eq!((numbers, of_alice.complete_from), (Vec::from_iter((1..=11).rev()), 0));
    assert_eq!(sequences(&restored, BOB, 0, 12).await, [12]);
}
