//! Stores statement rows as sorted runs, like an LSM tree. A B-tree would write a random leaf for
//! every row, which costs more CPU time than all the other work of a transfer. Instead, each batch
//! is sorted by account and written as one run of blocks, and a read searches every run, newest
//! first. Eight runs of one level are merged into one of the next level, up to a size limit that
//! bounds the merge's memory, so the number of runs stays small.
//!
//! Rows arrive in sequence order and only adjacent runs are merged, so runs hold disjoint,
//! ascending ranges of sequence numbers. A merge copies rows without decoding them. A row consists
//! of its account (20 bytes), its sequence number (8, big-endian), the length of its body (4,
//! little-endian) and the body, which only reads decode.

use super::{
    statement::MovementRecord,
    store::{Row, RunFile, Store, StoreError},
};
use matrixai_state::{Movement, effect::Reference, ids::AccountId};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, ops::RangeInclusive};

/// The number of sorted runs of one level of the account statement index that are merged together.
const MERGE_FAN_IN: usize = 8;
/// The maximum number of rows in a merged run, about 65 MB.
const RUN_ROWS_MAX: u64 = 3 << 17;
/// The number of rows for which buffer capacity is retained between runs.
const RETAINED_ROWS: usize = 1 << 16;
/// The size in bytes of the header of a row in the account statement index.
const HEAD_BYTES: usize = 20 + 8 + 4;

/// The list of runs in ascending sequence order, stored in the index's metadata.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Runs {
    next: u64,
    runs: Vec<Run>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    id: u64,
    level: u32,
    rows: u64,
    bytes: u64,
}

/// A buffer of encoded rows of the account statement index.
#[derive(Debug, Default)]
pub(super) struct Rows {
    bytes: Vec<u8>,
    spans: Vec<RowSpan>,
}

/// A row's sort key and its byte range in the buffer.
#[derive(Debug, Clone, Copy)]
struct RowSpan {
    account: AccountId,
    sequence: u64,
    start: usize,
    end: usize,
}

/// The body of an account statement row, which is decoded only when a statement is read.
#[derive(Debug, Serialize, Deserialize)]
struct RowBody<Text> {
    index: u64,
    now_ms: u64,
    counterparty: Option<AccountId>,
    cause: Text,
    balance_change: i128,
    held_change: i128,
    balance: u128,
    held: u128,
    reference: Option<Reference>,
    memo: Text,
}

impl Rows {
    /// Adds a movement caused by the log entry `index` at ledger time `now_ms`.
    pub(super) fn push(
        &mut self,
        index: u64,
        now_ms: u64,
        movement: &Movement,
    ) -> Result<(), StoreError> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&movement.account.0);
        self.bytes.extend_from_slice(&movement.sequence.to_be_bytes());
        self.bytes.extend_from_slice(&[0; 4]);
        let body = RowBody {
            index,
            now_ms,
            counterparty: movement.counterparty,
            cause: movement.cause.as_str(),
            balance_change: movement.balance_change,
            held_change: movement.held_change,
            balance: movement.balance.units(),
            held: movement.held.units(),
            reference: movement.reference,
            memo: movement.memo.as_deref().unwrap_or_default(),
        };
        self.bytes =
            postcard::to_extend(&body, std::mem::take(&mut self.bytes)).map_err(malformed)?;
        let end = self.bytes.len();
        let length = u32::try_from(end - start - HEAD_BYTES)
            .map_err(|error| StoreError::Format(error.to_string()))?;
        self.bytes[start + HEAD_BYTES - 4..start + HEAD_BYTES]
            .copy_from_slice(&length.to_le_bytes());
        self.spans.push(RowSpan {
            account: movement.account,
            sequence: movement.sequence,
            start,
            end,
        });
        Ok(())
    }

    /// Returns the number of rows.
    pub(super) fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns the highest sequence number of the rows.
    pub(super) fn newest(&self) -> Option<u64> {
        self.spans.iter().map(|span| span.sequence).max()
    }

    /// Appends the already encoded rows of a block.
    fn append(&mut self, block: &[u8]) -> Result<(), StoreError> {
        let base = self.bytes.len();
        self.bytes.extend_from_slice(block);
        for row in rows_of(block) {
            let RowSpan { account, sequence, start, end } = row?.0;
            self.spans.push(RowSpan { account, sequence, start: base + start, end: base + end });
        }
        Ok(())
    }

    /// Returns the rows sorted by account and sequence number.
    fn sorted(&mut self) -> impl Iterator<Item = Row<'_>> {
        // A stable sort exploits the existing order of the merged runs. Most comparisons are
        // decided by the first eight bytes.
        let first =
            |span: &RowSpan| u64::from_be_bytes(*span.account.0.first_chunk().unwrap_or(&[0; 8]));
        self.spans.sort_by(|a, b| {
            let rest = || (a.account, a.sequence).cmp(&(b.account, b.sequence));
            first(a).cmp(&first(b)).then_with(rest)
        });
        let bytes = &self.bytes;
        self.spans.iter().map(|span| Row {
            account: span.account,
            sequence: span.sequence,
            bytes: &bytes[span.start..span.end],
        })
    }

    /// Empties the buffer. It retains capacity for a normal batch but releases that of a large
    /// merge.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
        self.bytes.shrink_to(RETAINED_ROWS * 256);
        self.spans.shrink_to(RETAINED_ROWS);
    }
}

impl Runs {
    /// Writes `rows`, which must be newer than all existing rows, as a new run and empties the
    /// buffer. Returns the ids of the merged runs, whose files can be removed once the metadata is
    /// updated.
    pub(super) fn add(&mut self, store: &Store, rows: &mut Rows) -> Result<Vec<u64>, StoreError> {
        if rows.len() == 0 {
            return Ok(Vec::new());
        }
        // The new rows are written directly into the sorted run that the merge produces.
        let (mut level, mut count) = (0, rows.len() as u64);
        let mut merged = Vec::new();
        while let Some(from) = self.merge_start(level, count) {
            merged.splice(0..0, self.runs.drain(from..));
            count = rows.len() as u64 + merged.iter().map(|run: &Run| run.rows).sum::<u64>();
            level += 1;
        }
        // Free space is checked before anything is written.
        let bytes = merged.iter().map(|run| run.bytes).sum::<u64>();
        store.check_space(bytes.saturating_add(rows.bytes.len() as u64))?;
        for run in &merged {
            rows.append(&store.rows(run.file())?)?;
        }
        let count = rows.len() as u64;
        let RunFile { id, rows_bytes } = store.create(self.next, rows.sorted())?;
        let run = Run { id, level, rows: count, bytes: rows_bytes };
        rows.clear();
        self.next += 1;
        self.runs.push(run);
        Ok(merged.iter().map(|run| run.id).collect())
    }

    /// Returns the ids of all sorted runs in the account statement index.
    pub(super) fn ids(&self) -> BTreeSet<u64> {
        self.runs.iter().map(|run| run.id).collect()
    }

    /// Returns the rows of one run that have these sequence numbers.
    pub(super) fn select(
        &self,
        store: &Store,
        id: u64,
        sequences: &RangeInclusive<u64>,
    ) -> Result<Rows, StoreError> {
        let mut rows = Rows::default();
        for run in self.runs.iter().filter(|run| run.id == id) {
            rows.append(&store.rows(run.file())?)?;
        }
        rows.spans.retain(|span| sequences.contains(&span.sequence));
        Ok(rows)
    }

    /// Returns the position of the first run of `level` to merge with `rows` new rows, if that
    /// level is full.
    fn merge_start(&self, level: u32, rows: u64) -> Option<usize> {
        let of_level =
            self.runs.iter().rev().take_while(|run| run.level == level).take(MERGE_FAN_IN - 1);
        let (count, sum) =
            of_level.fold((0, rows), |(count, sum), run| (count + 1, sum + run.rows));
        if count == MERGE_FAN_IN - 1 && sum <= RUN_ROWS_MAX {
            Some(self.runs.len() - count)
        } else {
            None
        }
    }

    /// Returns up to `limit` rows of an account before the sequence number `before`, newest first.
    pub(super) fn read(
        &self,
        store: &Store,
        account: AccountId,
        before: u64,
        limit: usize,
    ) -> Result<Vec<MovementRecord>, StoreError> {
        let mut found = Vec::new();
        for run in self.runs.iter().rev() {
            let blocks = store.blocks(run.file())?;
            // The scan goes backwards from the last block that can hold a matching row to the block
            // that starts before the account.
            let end =
                blocks.partition_point(|block| (block.account, block.sequence) < (account, before));
            for block in blocks[..end].iter().rev() {
                let rows = store.block(run.id, block)?;
                let mut wanted = Vec::new();
                for row in rows_of(&rows) {
                    let (span, body) = row?;
                    if span.account == account && span.sequence < before {
                        wanted.push(record(span, body)?);
                    }
                }
                found.extend(wanted.into_iter().rev());
                if found.len() >= limit || block.account < account {
                    break;
                }
            }
            if found.len() >= limit {
                break;
            }
        }
        found.truncate(limit);
        Ok(found)
    }
}

impl Run {
    fn file(&self) -> RunFile {
        RunFile { id: self.id, rows_bytes: self.bytes }
    }
}

/// Iterates over the rows of a block, yielding each row's position and body.
fn rows_of(block: &[u8]) -> impl Iterator<Item = Result<(RowSpan, &[u8]), StoreError>> {
    let mut start = 0;
    std::iter::from_fn(move || {
        if start == block.len() {
            return None;
        }
        let row = row_at(block, start);
        start = row.as_ref().map_or(block.len(), |(span, _)| span.end);
        Some(row.ok_or_else(|| {
            StoreError::Format(
                "a block of the statement index ends in the middle of a row".to_owned(),
            )
        }))
    })
}

fn row_at(block: &[u8], start: usize) -> Option<(RowSpan, &[u8])> {
    let (account, after) = block.get(start..)?.split_first_chunk::<20>()?;
    let (sequence, after) = after.split_first_chunk::<8>()?;
    let (length, after) = after.split_first_chunk::<4>()?;
    let body = after.get(..usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
    let end = start + HEAD_BYTES + body.len();
    Some((
        RowSpan {
            account: AccountId(*account),
            sequence: u64::from_be_bytes(*sequence),
            start,
            end,
        },
        body,
    ))
}

fn record(span: RowSpan, body: &[u8]) -> Result<MovementRecord, StoreError> {
    let body: RowBody<String> = postcard::from_bytes(body).map_err(malformed)?;
    Ok(MovementRecord {
        sequence: span.sequence,
        index: body.index,
        now_ms: body.now_ms,
        account: span.account,
        counterparty: body.counterparty,
        cause: body.cause,
        balance_change: body.balance_change,
        held_change: body.held_change,
        balance: body.balance,
        held: body.held,
        reference: body.reference,
        memo: body.memo,
    })
}

#[expect(clippy::needless_pass_by_value, reason = "the function is passed to map_err")]
fn malformed(error: postcard::Error) -> StoreError {
    StoreError::Format(error.to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::files::OsFiles;
    use matrixai_state::{effect::Cause, money::Money};
    use std::sync::Arc;

    fn movement(sequence: u64, account: u8) -> Movement {
        let memo = "m".repeat(usize::from(account));
        Movement {
            sequence,
            account: AccountId([account; 20]),
            counterparty: (account > 3).then_some(AccountId([9; 20])),
            cause: Cause::Transfer,
            balance_change: -1,
            held_change: 0,
            balance: Money::minor(u128::from(sequence)).unwrap(),
            held: Money::ZERO,
            reference: None,
            memo: (!memo.is_empty()).then(|| memo.as_str().into()),
        }
    }

    #[test]
    fn reads_match_a_plain_list_after_any_merges() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), Arc::new(OsFiles)).unwrap();
        let (mut runs, mut all, mut sequence, mut max_runs) = (Runs::default(), Vec::new(), 0, 0);
        for round in 0_u64..200 {
            let mut rows = Rows::default();
            for span in 0..=(round * 7 % 40) {
                sequence += 1;
                let movement =
                    movement(sequence, u8::try_from((round + span * span) % 11).unwrap());
                rows.push(round, 7, &movement).unwrap();
                all.push(crate::history::record(round, 7, movement));
            }
            let obsolete = runs.add(&store, &mut rows).unwrap();
            store.remove(&obsolete).unwrap();
            max_runs = max_runs.max(runs.runs.len());
        }
        assert!(max_runs <= 3 * MERGE_FAN_IN, "{max_runs} runs");
        for account in 0..12 {
            for (before, limit) in
                [(u64::MAX, 1_000_000), (u64::MAX, 3), (sequence / 2, 7), (1, 5), (0, 5)]
            {
                let id = AccountId([account; 20]);
                let of = all.iter().rev().filter(|row| row.account == id && row.sequence < before);
                let wanted: Vec<MovementRecord> = of.take(limit).cloned().collect();
                assert_eq!(
                    runs.read(&store, id, before, limit).unwrap(),
                    wanted,
                    "{account} {before} {limit}"
                );
            }
        }
        store.retain(&runs.ids()).unwrap();
        let rows: u64 = runs.runs.iter().map(|run| run.rows).sum();
        assert_eq!(rows, all.len() as u64);
    }
}
