//! Tests of the repair of gaps, with indexes in this process as the peers.

#![allow(clippy::unwrap_used)]
use super::{gaps::BATCH_ROWS, offers::Offers, *};
use crate::files::full::FaultyFiles;
use matrixai_state::{effect::Cause, money::Money};
use std::fs;
use tempfile::TempDir;

const CLUSTER: Hash = [7; 32];

/// A coordinator's index. The log entry that ends with movement N has the index N.
struct Member {
    history: History,
    dir: TempDir,
}

fn account(sequence: u64) -> AccountId {
    AccountId([(sequence % 3) as u8; 20])
}

fn movement(sequence: u64) -> Movement {
    Movement {
        sequence,
        account: account(sequence),
        counterparty: None,
        cause: Cause::Transfer,
        balance_change: 1,
        held_change: 0,
        balance: Money::minor(u128::from(sequence)).unwrap(),
        held: Money::ZERO,
        reference: None,
        memo: None,
    }
}

impl Member {
    fn on(files: Arc<dyn Files>, dir: TempDir, reached: u64) -> Self {
        let history =
            History { files, ..History::new(&dir.path().join("history"), Arc::default()) };
        history.start(&CLUSTER, reached, reached).unwrap();
        Self { history, dir }
    }

    /// Creates an index with one run for each range of movements, given by its first and last number.
    async fn with(ranges: &[(u64, u64)]) -> Self {
        let member = Self::on(Arc::new(OsFiles), tempfile::tempdir().unwrap(), 0);
        for (first, last) in ranges {
            member.apply(*first, *last).await;
        }
        member
    }

    async fn apply(&self, first: u64, last: u64) {
        self.history.skip_to(first - 1, first - 1);
        // One message, unlike one for each entry, cannot be split between runs.
        self.history.record(last, 5, (first..=last).map(movement).collect());
        self.history.statement(account(0), 1, 1, last).await.unwrap();
    }

    fn restart(self, reached: u64) -> Self {
        drop(self.history);
        Self::on(Arc::new(OsFiles), self.dir, reached)
    }

    /// Returns the sequence numbers in all statements, and the log entry from which they are complete.
    fn contents(&self) -> (Vec<u64>, u64) {
        let index = &self.history.running.get().unwrap().index_files;
        let mut sequences = Vec::new();
        for number in 0..3 {
            let records = index.read(account(number), 0, usize::MAX).unwrap().records;
            assert!(records.is_sorted_by(|a, b| a.sequence > b.sequence));
            sequences.extend(records.iter().map(|record| record.sequence));
        }
        sequences.sort_unstable();
        (sequences, index.current().complete_from)
    }

    async fn fetch(&self, peers: &[&Self], tolerated: usize) -> Option<Rows> {
        let wanted = self.history.missing().await.unwrap()?;
        let mut offers = Offers::new(wanted.clone(), tolerated);
        for peer in peers {
            offers.add(&peer.history.serve(wanted.clone()).await.unwrap());
        }
        offers.into_agreed()
    }

    async fn fill_batch(&self, peers: &[&Self], tolerated: usize) -> bool {
        let Some(rows) = self.fetch(peers, tolerated).await else { return false };
        self.history.insert(rows).await.unwrap()
    }

    async fn fill(&self, peers: &[&Self], tolerated: usize) {
        while self.fill_batch(peers, tolerated).await {}
    }
}

fn complete(last: u64) -> (Vec<u64>, u64) {
    ((1..=last).collect(), 0)
}

#[tokio::test]
async fn a_gap_is_filled_newest_first_in_batches_and_across_a_restart() {
    let last = 2 * BATCH_ROWS + 10;
    let peer = Member::with(&[(1, 10), (11, BATCH_ROWS), (BATCH_ROWS + 1, last)]).await;
    let member = Member::with(&[(last + 1, last + 1)]).await;
    assert!(member.fill_batch(&[&peer], 0).await);
    assert_eq!(member.contents().0, Vec::from_iter(BATCH_ROWS + 11..=last + 1));

    let member = member.restart(last + 1);
    assert_eq!(member.history.missing().await.unwrap(), Some(11..BATCH_ROWS + 11));
    assert!(member.fill_batch(&[&peer], 0).await);
    assert_eq!(member.contents().1, BATCH_ROWS + 1, "the batch begins with that entry's movements");
    member.fill(&[&peer], 0).await;
    assert_eq!(member.contents(), complete(last + 1));
}

#[tokio::test]
async fn all_gaps_are_found_although_only_the_newest_is_recorded() {
    let peer = Member::with(&[(1, 100)]).await;
    // The first eight runs are merged into one, with the gaps inside it.
    let ranges = Vec::from_iter((0..10).map(|run| (run * 10 + 4, run * 10 + 7)));
    let member = Member::with(&ranges).await;
    member.history.skip_to(100, 100);
    member.history.statement(account(0), 0, 1, 100).await.unwrap();
    member.fill(&[&peer], 0).await;
    assert_eq!(member.contents(), complete(100));
    for sequence in 101..=120 {
        member.apply(sequence, sequence).await;
    }
    assert_eq!(member.contents(), complete(120));
}

#[tokio::test]
async fn peers_with_gaps_of_their_own_complement_each_other() {
    let (older, newer) = (Member::with(&[(1, 6), (9, 9)]).await, Member::with(&[(5, 10)]).await);
    let member = Member::with(&[(11, 11)]).await;
    member.fill(&[&newer], 0).await;
    assert_eq!(member.contents(), ((5..=11).collect(), 11));
    member.fill(&[&newer, &older], 0).await;
    assert_eq!(member.contents(), complete(11));
}

#[tokio::test]
async fn a_tolerant_cluster_takes_only_rows_on_which_enough_voters_agree() {
    let (honest, partial) = (Member::with(&[(1, 9)]).await, Member::with(&[(4, 9)]).await);
    let liar = Member::with(&[]).await;
    let forged = (1..=9).map(|sequence| Movement { balance: Money::MAX, ..movement(sequence) });
    liar.history.record(9, 5, forged.collect());
    liar.history.statement(account(0), 0, 1, 9).await.unwrap();

    let member = Member::with(&[(10, 10)]).await;
    assert!(!member.fill_batch(&[&liar, &honest], 1).await);
    member.fill(&[&liar, &honest, &partial], 1).await;
    assert_eq!(member.contents().0, Vec::from_iter(4..=10));
    assert_eq!(
        member.history.serve(4..10).await.unwrap(),
        honest.history.serve(4..10).await.unwrap()
    );
}

#[tokio::test]
async fn malformed_and_misnumbered_rows_are_refused() {
    let peer = Member::with(&[(1, 9)]).await;
    let serve = async |range: Range<u64>| peer.history.serve(range).await.unwrap();
    let whole = serve(3..8).await;
    let mut offers = Offers::new(3..8, 0);
    for wrong in [
        Vec::new(),
        whole[..whole.len() - 1].to_vec(),
        serve(2..8).await,
        serve(3..7).await,
        [serve(3..5).await, serve(6..8).await].concat(),
        [serve(7..8).await, serve(7..8).await].concat(),
    ] {
        assert!(!offers.add(&wrong));
    }
    assert!(offers.add(&serve(5..8).await) && !offers.is_complete());
    assert!(offers.add(&whole) && offers.is_complete());
    assert!(serve(5..u64::MAX).await.is_empty() && serve(0..0).await.is_empty());
}

#[tokio::test]
async fn a_batch_is_dropped_if_a_newer_gap_has_opened_meanwhile() {
    let (peer, member) = (Member::with(&[(1, 20)]).await, Member::with(&[(5, 6)]).await);
    let rows = member.fetch(&[&peer], 0).await.unwrap();
    member.apply(20, 20).await;
    assert!(!member.history.insert(rows).await.unwrap());
    assert_eq!(member.contents(), (vec![5, 6, 20], 20));
}

#[tokio::test]
async fn a_failed_write_leaves_the_index_as_it_was() {
    let (peer, disk) = (Member::with(&[(1, 9)]).await, FaultyFiles::default());
    let member = Member::on(Arc::new(disk.clone()), tempfile::tempdir().unwrap(), 0);
    member.apply(10, 10).await;
    let rows = member.fetch(&[&peer], 0).await.unwrap();
    disk.fail_writes(1);
    assert!(member.history.insert(rows).await.is_err());
    let member = member.restart(10);
    assert_eq!(member.contents(), (vec![10], 10));
    member.fill(&[&peer], 0).await;
    assert_eq!(member.contents(), complete(10));
}

#[tokio::test]
async fn a_damaged_run_becomes_a_gap_and_is_fetched_again() {
    let peer = Member::with(&[(1, 9)]).await;
    for (run, remaining) in
        [(0, [4, 5, 6, 7, 8, 9]), (1, [1, 2, 3, 7, 8, 9]), (2, [1, 2, 3, 4, 5, 6])]
    {
        let member = Member::with(&[(1, 3), (4, 6), (7, 9)]).await;
        let dir = member.dir.path().join("history");
        fs::write(dir.join(format!("rows/{run}.run")), b"damaged").unwrap();
        let first = member.history.statement(account(0), 0, 10, 9).await;
        assert!(matches!(first, Err(HistoryError::Unreadable)));
        let (sequences, complete_from) = member.contents();
        assert!(sequences == remaining && complete_from > 3 * (run + 1), "{complete_from}");
        assert!(dir.join("damaged.run").exists());
        member.history.gap_opened().await;
        member.fill(&[&peer], 0).await;
        assert_eq!(member.contents(), complete(9));
    }
}

#[tokio::test]
async fn a_backup_of_a_repaired_index_is_complete() {
    let (peer, member) = (Member::with(&[(1, 9)]).await, Member::with(&[(4, 20)]).await);
    // The fetched run has a higher id than the newer one.
    member.fill(&[&peer], 0).await;
    let target = tempfile::tempdir().unwrap();
    let (from, to) = (member.dir.path().join("history"), target.path().join("history"));
    copy_index(&from, &to, CLUSTER, (15, 15)).unwrap();
    assert_eq!(Member::on(Arc::new(OsFiles), target, 15).contents(), complete(15));
}

#[tokio::test]
async fn a_truncated_index_records_the_movements_of_the_new_era() {
    let Member { history, dir } = Member::with(&[(1, 3), (4, 6), (7, 9)]).await;
    drop(history);
    truncate_index(&dir.path().join("history"), CLUSTER, (5, 5)).unwrap();
    let member = Member::on(Arc::new(OsFiles), dir, 5);
    assert_eq!(member.contents(), complete(5));
    member.apply(6, 7).await;
    assert_eq!(member.contents(), complete(7));
}
