//! Checks that the records form one chain of tiles, that nothing is recorded twice, and that a recall
//! brings its job back. The checker keeps all records, so that other checkers can read what has retired.
//! `roots.rs` checks that every replica emits the same tiles.

use super::{CheckResult, FirstApplication, ensure};
use crate::sim::{
    coverage::{Case, Coverage},
    entries::LoggedCommand,
};
use matrixai_proto::v1::{self, RecordKind, command::Kind};
use matrixai_protocol::{inclusion::MerkleTree, training::merkle_root};
use matrixai_state::{
    State,
    ids::JobId,
    records::{TILE_RECORDS, Tile},
};
use prost::Message as _;
use std::collections::BTreeSet;

const NAME: &str = "records are complete";

/// Holds the sealed tiles and all records.
#[derive(Debug, Default)]
pub struct RecordChecker {
    sealed: Vec<Tile>,
    /// The records with their positions, in order.
    records: Vec<(u64, v1::Record)>,
    subjects: BTreeSet<(RecordKind, Vec<u8>)>,
    jobs: Vec<JobId>,
}

impl RecordChecker {
    /// Checks a newly applied entry. If it has written records, returns a copy of the state after it
    /// that still has their rows.
    pub(super) fn applied(
        &mut self,
        first: FirstApplication<'_>,
        commands: &[LoggedCommand],
        coverage: &mut Coverage,
    ) -> Result<Option<State>, super::Violation> {
        let (index, after) = (first.seen.entry.index, first.after);
        for command in commands.iter().filter(|of| of.done && of.index == index) {
            let Kind::Recall(recall) = &command.kind else { continue };
            let job = JobId(recall.id.as_slice().try_into().unwrap_or_default());
            ensure(NAME, after.owner_of(job).is_some(), || {
                format!("entry {index} recalls job {job}, which is absent afterwards")
            })?;
            coverage.case(Case::JobRecalled, after.is_recalled(job));
        }
        self.check_tiles(first, coverage)?;
        let (known, start) = (self.records.len(), first.before.records_end());
        if start == after.records_end() {
            return Ok(None);
        }
        for tile in first.seen.applied.tiles.iter().chain(&after.open_tile()) {
            let placed = (tile.number() * TILE_RECORDS..).zip(&tile.records);
            for (position, bytes) in placed.filter(|(position, _)| *position >= start) {
                let record = v1::Record::decode(&bytes[..]).unwrap_or_default();
                self.check_new(&record, position, coverage)?;
                self.records.push((position, record));
            }
        }
        let mut complete = after.clone();
        for (position, record) in &self.records[known..] {
            let restored = complete.restore(record);
            ensure(NAME, restored.is_ok(), || format!("record {position}: {restored:?}"))?;
        }
        Ok(Some(complete))
    }

    /// Returns a copy of a state with the rows of all records.
    pub(super) fn restored(&self, state: &State) -> State {
        let mut copy = state.clone();
        // The newest amendment must come first.
        for (_, record) in self.records.iter().rev() {
            copy.restore(record).expect("every record was restored once already");
        }
        copy
    }

    /// Returns the jobs that have retired.
    pub fn jobs(&self) -> &[JobId] {
        &self.jobs
    }

    /// Returns the summary of a retired job.
    pub fn summary(&self, job: JobId) -> Option<&v1::JobSummary> {
        self.of(job).find_map(|(_, record)| record.job.as_ref())
    }

    /// Builds the command that recalls a retired job. `state` must be the newest one.
    pub fn recall(&self, state: &State, job: JobId) -> v1::Recall {
        let tiles: Vec<Tile> = self.sealed.iter().cloned().chain(state.open_tile()).collect();
        let tree = MerkleTree::new(tiles.iter().map(|tile| tile.root).collect());
        let path = |tree: &MerkleTree, at| tree.path(at).into_iter().map(Vec::from).collect();
        let prove = |&(position, _): &(u64, v1::Record)| {
            let (number, place) =
                ((position / TILE_RECORDS) as usize, (position % TILE_RECORDS) as usize);
            let tile = &tiles[number];
            v1::ProvenRecord {
                record: tile.records[place].to_vec(),
                position,
                tile_records: tile.records.len() as u32,
                record_path: path(&MerkleTree::new(tile.leaves()), place),
                tile_path: path(&tree, number),
            }
        };
        let (amendments, others): (Vec<_>, Vec<_>) =
            self.of(job).partition(|(_, record)| record.kind() == RecordKind::Amendment);
        let records = amendments.last().copied().into_iter().chain(others).map(prove).collect();
        v1::Recall { id: job.0.into(), end: state.records_end(), records }
    }

    fn of(&self, job: JobId) -> impl Iterator<Item = &(u64, v1::Record)> {
        self.records.iter().filter(move |(_, record)| record.id == job.0)
    }

    fn check_tiles(&mut self, first: FirstApplication<'_>, coverage: &mut Coverage) -> CheckResult {
        let index = first.seen.entry.index;
        for tile in &first.seen.applied.tiles {
            let earlier = self.sealed.last().map(Tile::after).unwrap_or_default();
            ensure(
                NAME,
                tile.before == earlier && tile.root == merkle_root(&tile.leaves()),
                || format!("entry {index} seals tile {}, which breaks the chain", tile.number()),
            )?;
            coverage.case(Case::TileSealed, true);
            self.sealed.push(tile.clone());
        }
        let (emitted, sealed) = (self.sealed.len() as u64, first.after.sealed_tiles());
        ensure(NAME, emitted == sealed, || {
            format!("after entry {index}, {sealed} tiles are sealed and {emitted} were emitted")
        })
    }

    fn check_new(
        &mut self,
        record: &v1::Record,
        position: u64,
        coverage: &mut Coverage,
    ) -> CheckResult {
        let kind = record.kind();
        let is_expected = match kind {
            RecordKind::Unspecified => false,
            // A machine that returns can retire again, and the usage records of one day add up.
            RecordKind::Machine | RecordKind::Usage => true,
            RecordKind::Part => self.records.last().is_some_and(|(_, of)| of.id == record.id),
            RecordKind::Amendment => self.subjects.contains(&(RecordKind::Job, record.id.clone())),
            RecordKind::Job
            | RecordKind::Offer
            | RecordKind::Agreement
            | RecordKind::Block
            | RecordKind::Volume => self.subjects.insert((kind, record.id.clone())),
        };
        coverage.case(Case::JobAmended, kind == RecordKind::Amendment);
        if kind == RecordKind::Job {
            self.jobs.extend(record.id.as_slice().try_into().map(JobId));
        }
        ensure(NAME, is_expected, || {
            format!("record {position} of the kind {kind:?} repeats or lacks its subject")
        })
    }
}
