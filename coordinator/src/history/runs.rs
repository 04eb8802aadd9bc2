//! Stores statement rows as sorted runs, like an LSM tree. A B-tree would write a random leaf for
//! every row, which costs more CPU time than all the other work of a transfer. Instead, each batch
//! is sorted by account and written as one run of blocks, and a read searches every run, newest
//! first. Eight runs of one level are merged into one of the next level, up to a size limit that
//! bounds the merge's memory, so the number of runs stays small.
//!
//! New rows are appended, the rows of a gap are inserted at their position, and only adjacent runs
//! are merged, so runs hold disjoint, ascending ranges of sequence numbers. A merge copies rows without decoding them. A row consists
//! of its account (20 bytes), its sequence number (8, big-endian), the length of its body (4,
//! little-endian) and the body, which only reads decode.

use super::{
    statement::MovementRecord,
    store::{Row, RunFile, Store, StoreError},
};
use matrixai_protocol::{Hash, sha256};
use matrixai_state::{Movement, effect::Reference, ids::AccountId};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, ops::Range};

/// The number of sorted runs of one level of the account statement index that are merged together.
const MERGE_FAN_IN: usize = 8;
/// The maximum number of rows in a merged run, about 65 MB.
const RUN_ROWS_MAX: u64 = 3 << 17;
/// The level of a run that has filled a gap. New rows are never merged with it.
const INSERTED_LEVEL: u32 = u32::MAX;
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
pub(super) struct Run {
    pub(super) id: u64,
    level: u32,
    pub(super) rows: u64,
    bytes: u64,
}

/// The sequence numbers of some rows.
#[derive(Debug)]
pub(super) struct Extent {
    /// The ranges of consecutive numbers, in ascending order.
    pub(super) ranges: Vec<Range<u64>>,
    /// The log entry that caused the oldest row.
    pub(super) first_index: u64,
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
        postcard::serialize_with_flavor(&body, &mut self.bytes).map_err(malformed)?;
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

    /// Returns the lowest sequence number of the rows.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.spans.iter().map(|span| span.sequence).min()
    }

    /// Keeps only the rows with these sequence numbers.
    pub(super) fn retain(&mut self, sequences: &Range<u64>) {
        self.spans.retain(|span| sequences.contains(&span.sequence));
    }

    /// Returns the sequence numbers of the rows, or `None` if there are no rows.
    pub(super) fn extent(&self) -> Result<Option<Extent>, StoreError> {
        let Some(oldest) = self.spans.iter().min_by_key(|span| span.sequence) else {
            return Ok(None);
        };
        let first_index =
            record(*oldest, &self.bytes[oldest.start + HEAD_BYTES..oldest.end])?.index;
        let mut sequences: Vec<u64> = self.spans.iter().map(|span| span.sequence).collect();
        sequences.sort_unstable();
        let ranges = sequences
            .chunk_by(|a, b| a.checked_add(1) == Some(*b))
            .map(|chunk| chunk[0]..chunk[0].saturating_add(chunk.len() as u64));
        Ok(Some(Extent { ranges: ranges.collect(), first_index }))
    }

    /// Encodes the rows that precede the sequence number `end` without a gap, in ascending order. The
    /// oldest ones are left out if they exceed `bytes_max`.
    pub(super) fn encode_consecutive(mut self, end: u64, bytes_max: usize) -> Vec<u8> {
        self.spans.sort_unstable_by_key(|span| span.sequence);
        let (mut count, mut bytes) = (0, 0);
        for (span, expected) in self.spans.iter().rev().zip((0..end).rev()) {
            bytes += span.end - span.start;
            if span.sequence != expected || bytes > bytes_max {
                break;
            }
            count += 1;
        }
        let spans = &self.spans[self.spans.len() - count..];
        Vec::from_iter(spans.iter().map(|span| &self.bytes[span.start..span.end])).concat()
    }

    /// Decodes the result of [`Self::encode_consecutive`]. Returns `None` unless there are rows, all
    /// of them are well-formed, and their sequence numbers are exactly the last ones of `wanted`.
    pub(super) fn decode_consecutive(encoded: &[u8], wanted: &Range<u64>) -> Option<Self> {
        let mut rows = Self { bytes: encoded.to_vec(), spans: Vec::new() };
        for row in rows_of(encoded) {
            let (span, body) = row.ok()?;
            record(span, body).ok()?;
            rows.spans.push(span);
        }
        let first = wanted.end.checked_sub(rows.len() as u64)?;
        let is_consecutive = rows.spans.iter().map(|span| span.sequence).eq(first..wanted.end);
        (wanted.contains(&first) && is_consecutive).then_some(rows)
    }

    /// Hashes the result of [`Self::decode_consecutive`] from a sequence number on, if it has that row.
    pub(super) fn hash_from(&self, sequence: u64) -> Option<Hash> {
        let first = self.spans.iter().find(|span| span.sequence == sequence)?;
        Some(sha256(&[&self.bytes[first.start..]]))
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
        // Growing the buffer by doubling would touch twice as much memory as the merge needs.
        rows.bytes.reserve_exact(usize::try_from(bytes).unwrap_or(0));
        rows.spans.reserve_exact(usize::try_from(count).unwrap_or(0).saturating_sub(rows.len()));
        for run in &merged {
            rows.append(&store.rows(run.file())?)?;
        }
        let run = self.write(store, level, rows)?;
        self.runs.push(run);
        Ok(merged.iter().map(|run| run.id).collect())
    }

    /// Writes the rows of a gap as a new run before the run at `position`. If the gap lies inside that
    /// run, `split_at` is a sequence number in the gap. Returns the ids of the replaced runs.
    pub(super) fn insert(
        &mut self,
        store: &Store,
        mut position: usize,
        split_at: Option<u64>,
        rows: &mut Rows,
    ) -> Result<Vec<u64>, StoreError> {
        let mut replaced = Vec::new();
        if let Some(sequence) = split_at {
            let (run, mut older) = (self.runs[position], Rows::default());
            store.check_space(run.bytes)?;
            run.read_range(store, &(0..sequence), &mut older)?;
            run.read_range(store, &(sequence..u64::MAX), rows)?;
            self.runs[position] = self.write(store, INSERTED_LEVEL, &mut older)?;
            replaced.push(run.id);
            position += 1;
        }
        // Merging only with runs that are no larger rewrites each row a logarithmic number of times.
        while let Some(run) = self.runs.get(position).copied()
            && run.rows <= rows.len() as u64
            && run.rows + rows.len() as u64 <= RUN_ROWS_MAX
        {
            run.read_range(store, &(0..u64::MAX), rows)?;
            self.runs.remove(position);
            replaced.push(run.id);
        }
        store.check_space(rows.bytes.len() as u64)?;
        let run = self.write(store, INSERTED_LEVEL, rows)?;
        self.runs.insert(position, run);
        Ok(replaced)
    }

    /// Writes the file of a new run, and empties the buffer.
    fn write(&mut self, store: &Store, level: u32, rows: &mut Rows) -> Result<Run, StoreError> {
        let count = rows.len() as u64;
        let RunFile { id, rows_bytes } = store.create(self.next, rows.sorted())?;
        rows.clear();
        self.next += 1;
        Ok(Run { id, level, rows: count, bytes: rows_bytes })
    }

    /// Removes the run at a position from the list.
    pub(super) fn remove(&mut self, position: usize) {
        self.runs.remove(position);
    }

    /// Returns an empty list that does not use the ids of these runs again.
    pub(super) fn emptied(&self) -> Self {
        Self { next: self.next, runs: Vec::new() }
    }

    /// Returns the runs in ascending sequence order, which may differ from the order of their ids.
    pub(super) fn list(&self) -> &[Run] {
        &self.runs
    }

    /// Returns the total number of rows.
    pub(super) fn rows(&self) -> u64 {
        self.runs.iter().map(|run| run.rows).sum()
    }

    /// Returns the ids of all sorted runs in the account statement index.
    pub(super) fn ids(&self) -> BTreeSet<u64> {
        self.runs.iter().map(|run| run.id).collect()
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
            run.read_account(store, (account, before), limit, &mut found)
                .map_err(|error| error.in_run(run.id))?;
            if found.len() >= limit {
                break;
            }
        }
        found.truncate(limit);
        Ok(found)
    }
}

impl Extent {
    /// Returns the lowest sequence number.
    pub(super) fn first(&self) -> u64 {
        self.ranges.first().map_or(0, |range| range.start)
    }

    /// Returns the number after the highest sequence number.
    pub(super) fn end(&self) -> u64 {
        self.ranges.last().map_or(0, |range| range.end)
    }
}

impl Run {
    /// Reads the whole run to find its sequence numbers.
    pub(super) fn extent(&self, store: &Store) -> Result<Extent, StoreError> {
        let mut rows = Rows::default();
        self.read_range(store, &(0..u64::MAX), &mut rows)?;
        let extent = rows.extent()?.filter(|_| rows.len() as u64 == self.rows);
        extent.ok_or_else(|| StoreError::Format("rows are missing".to_owned()).in_run(self.id))
    }

    /// Appends the rows that have these sequence numbers to a buffer, and checks that they decode.
    pub(super) fn read_range(
        &self,
        store: &Store,
        sequences: &Range<u64>,
        rows: &mut Rows,
    ) -> Result<(), StoreError> {
        let mut read = || -> Result<(), StoreError> {
            for block in store.blocks(self.file())? {
                let block = store.block(self.id, &block)?;
                for row in rows_of(&block) {
                    let (span, body) = row?;
                    if sequences.contains(&span.sequence) {
                        postcard::from_bytes::<RowBody<&str>>(body).map_err(malformed)?;
                        rows.append(&block[span.start..span.end])?;
                    }
                }
            }
            Ok(())
        };
        read().map_err(|error| error.in_run(self.id))
    }

    /// Appends an account's rows before a sequence number, newest first, until there are `limit` or more.
    fn read_account(
        &self,
        store: &Store,
        (account, before): (AccountId, u64),
        limit: usize,
        found: &mut Vec<MovementRecord>,
    ) -> Result<(), StoreError> {
        let blocks = store.blocks(self.file())?;
        // The scan goes backwards from the last block that can hold a matching row to the block
        // that starts before the account.
        let end =
            blocks.partition_point(|block| (block.account, block.sequence) < (account, before));
        for block in blocks[..end].iter().rev() {
            let rows = store.block(self.id, block)?;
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
        Ok(())
    }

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

fn malformed(error: impl std::fmt::Display) -> StoreError {
    StoreError::Format(error.to_string())
}

#[cfg(test)]
mod tests;
