//! Turns rows into records, and records into tiles.

use super::tree::{self, Peaks, TILE_BYTES, TILE_RECORDS, Tile};
use crate::{context::Context, ids::Hash, job_rows::RetiredRows, state::State};
use matrixai_proto::v1::{self, RecordKind};
use matrixai_protocol::training::merkle_root;
use prost::Message as _;
use std::sync::Arc;

/// The size in bytes up to which a record is filled with rows that could also go into a later part.
const RECORD_BYTES: usize = 64 << 10;
/// The time for which proofs may still end in a root after it has been replaced, in ms.
pub(super) const ROOT_LIFE_MS: u64 = 60_000;
/// The number of expired roots that one log entry removes. An entry adds at most one.
const ROOTS_EXPIRED_MAX: usize = 256;

/// Returns the id under which a block is recorded.
pub fn block_id(number: u64) -> [u8; 20] {
    let mut id = [0; 20];
    id[..8].copy_from_slice(&number.to_be_bytes());
    id
}

impl State {
    /// Returns the peaks over the sealed tiles.
    pub fn record_peaks(&self) -> Peaks {
        self.records.tree.get(&()).map(|(peaks, _)| peaks.clone()).unwrap_or_default()
    }

    /// Returns the number of sealed tiles.
    pub fn sealed_tiles(&self) -> u64 {
        self.records.tree.get(&()).map_or(0, |(peaks, _)| peaks.tiles())
    }

    /// Returns the position that the next record will have.
    pub fn records_end(&self) -> u64 {
        self.sealed_tiles().saturating_mul(TILE_RECORDS).saturating_add(self.records.open.len())
    }

    /// Returns the records that follow the sealed tiles, if there are any.
    pub fn open_tile(&self) -> Option<Tile> {
        let records = self.records.open.iter().map(|(_, (_, record))| Arc::clone(record));
        let root = open_root(self)?;
        Some(Tile { before: self.record_peaks(), root, records: records.collect() })
    }
}

fn open_root(state: &State) -> Option<Hash> {
    let leaves: Vec<Hash> = state.records.open.iter().map(|(_, (leaf, _))| *leaf).collect();
    (!leaves.is_empty()).then(|| merkle_root(&leaves))
}

/// Appends the records of one subject: the first one, and then as many parts as its rows need.
pub(crate) fn append(
    state: &mut State,
    ctx: &mut Context,
    (kind, id): (RecordKind, [u8; 20]),
    job: Option<v1::JobSummary>,
    RetiredRows { mut pages, .. }: RetiredRows,
) {
    pages.sort_by_key(|page| !page.is_essential);
    let (mut groups, mut bytes) = (vec![Vec::with_capacity(pages.len())], 0usize);
    for page in pages {
        bytes = bytes.saturating_add(page.bytes.len());
        if bytes > RECORD_BYTES && !page.is_essential {
            groups.push(Vec::new());
            bytes = page.bytes.len();
        }
        if let Some(group) = groups.last_mut() {
            group.push(v1::TableRows { table: page.table.to_owned(), rows: page.bytes });
        }
    }
    let mut record = v1::Record {
        rules_version: state.head.rules_version(),
        kind: kind.into(),
        id: id.into(),
        recorded_ms: ctx.now_ms,
        parts: u32::try_from(groups.len().saturating_sub(1)).unwrap_or(u32::MAX),
        job,
        tables: Vec::new(),
    };
    for tables in groups {
        record.tables = tables;
        push(state, ctx, record.encode_to_vec());
        (record.kind, record.parts, record.job) = (RecordKind::Part.into(), 0, None);
    }
}

fn push(state: &mut State, ctx: &mut Context, record: Vec<u8>) {
    let (position, size) = (state.records_end(), record.len() as u64);
    state.records.open.insert(position, (tree::leaf(&record), record.into()));
    if !state.records.has_any() {
        state.records.tree.insert((), (Peaks::default(), 0));
    }
    let Some((_, bytes)) = state.records.tree.get_mut(&()) else { return };
    *bytes = bytes.saturating_add(size);
    if (*bytes >= TILE_BYTES || state.records.open.len() >= TILE_RECORDS)
        && let Some(tile) = state.open_tile()
    {
        state.records.tree.insert((), (tile.after(), 0));
        state.records.open = Default::default();
        ctx.tiles.push(tile);
    }
}

/// Stores the root over all records at the end of a log entry, and forgets the expired roots.
pub(crate) fn commit(state: &mut State, now_ms: u64) {
    if !state.records.has_any() {
        return;
    }
    let end = state.records_end();
    if !state.records.roots.contains(&end)
        && let Some(root) = state.record_peaks().suffix_root(usize::MAX, open_root(state))
    {
        state.records.roots.insert(end, (root, now_ms));
    }
    for _ in 0..ROOTS_EXPIRED_MAX {
        let oldest = state.records.roots.first().map(|(end, _)| *end);
        let Some(end) = oldest.filter(|end| root_at(state, *end, now_ms).is_none()) else { break };
        state.records.roots.remove(&end);
    }
}

/// Returns the root over the records before the position `end`, unless it has expired.
pub(super) fn root_at(state: &State, end: u64, now_ms: u64) -> Option<Hash> {
    let mut roots = state.records.roots.range(end..);
    let (_, (root, _)) = roots.next().filter(|(of, _)| **of == end)?;
    let replaced_ms = roots.next().map_or(now_ms, |(_, (_, at_ms))| *at_ms);
    (now_ms.saturating_sub(replaced_ms) < ROOT_LIFE_MS).then_some(*root)
}
