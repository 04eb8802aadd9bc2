//! The write path of the raft-engine log. Several writes are merged into one record with one sync,
//! a full disk leaves the log unchanged, and files without live data are deleted.

use std::{fmt, path::PathBuf, sync::Arc};

use raft::eraftpb::HardState;
use raft_engine::{
    Command, Engine, LogBatch,
    env::{DefaultFileSystem, FileSystem},
};

use super::{BOUNDARY, Entries, GATE_RECORD, GROUP, HARD_STATE, IDENTITY, SNAPSHOT, encode_pair};
use crate::plants::{InjectedRaftBug, is_injected};
use crate::storage::{
    Batch, Boundary, Identity, LogWriter, SnapshotMeta, StoreError, Write,
    guard::{Guard, is_no_space},
    image::{LogMetadata, to_snapshot},
    reserve::is_no_descriptors,
};

/// Writes are merged into one record up to this many bytes; a larger write is a record of its own.
/// Each record is synced before the next is written, which [`crate::storage::tail`] builds on.
const RECORD_BYTES_MAX: usize = 16 << 20;
/// The estimated size of a record excluding its entries, used in the error about a full disk.
const RECORD_OVERHEAD_BYTES: u64 = 4 << 10;

/// Writes a log of raft-engine. It owns no raft state, so it may run on a thread of its own.
pub struct EngineWriter<F: FileSystem = DefaultFileSystem> {
    path: PathBuf,
    engine: Arc<Engine<Guard<F>>>,
    /// The highest write number that is durable, so that a write retried after a full disk is not
    /// written twice.
    written: Option<u64>,
    hard_state: HardState,
    snapshot: Option<SnapshotMeta>,
    boundary: Boundary,
    identity: Identity,
    gate_record: Vec<u8>,
}

impl<F: FileSystem> EngineWriter<F> {
    pub(super) fn new(path: PathBuf, engine: Arc<Engine<Guard<F>>>, image: &LogMetadata) -> Self {
        Self {
            path,
            engine,
            written: None,
            hard_state: image.hard_state.clone(),
            snapshot: image.snapshot.clone(),
            boundary: image.boundary,
            identity: image.identity,
            gate_record: image.gate_record.clone(),
        }
    }

    fn write_record(&mut self, batch: &Batch, number: u64) -> Result<(), StoreError> {
        // raft-engine prepares its own copy, so a failure leaves the batch as it was.
        let sync = !(batch.entries.is_empty() && is_injected(InjectedRaftBug::VoteUnsynced));
        let record = self.record(batch).and_then(|mut record| self.engine.write(&mut record, sync));
        record.map_err(|error| self.describe(error, batch))?;
        self.written = Some(number);
        self.remember(batch);
        if batch.compact.is_some() || batch.restart.is_some() {
            self.remove_dead_files();
        }
        Ok(())
    }

    fn record(&self, batch: &Batch) -> raft_engine::Result<LogBatch> {
        let mut record = LogBatch::default();
        if batch.restart.is_some()
            && let Some(last) = self.engine.last_index(GROUP)
        {
            record.add_command(GROUP, Command::Compact { index: last + 1 });
        }
        record.add_entries::<Entries>(GROUP, &batch.entries)?;
        if let Some(boundary) = batch.compact {
            record.add_command(GROUP, Command::Compact { index: boundary.index + 1 });
        }
        // Rewrite all metadata with every compaction, or its last copy would keep an old file from
        // being deleted.
        let rewrite_metadata = batch.compact.is_some() || batch.restart.is_some();
        if let Some(boundary) = batch.compact.or(batch.restart) {
            record.put(GROUP, BOUNDARY.to_vec(), encode_pair((boundary.index, boundary.term)))?;
        }
        if let Some(hard_state) =
            batch.hard_state.as_ref().or(rewrite_metadata.then_some(&self.hard_state))
        {
            record.put_message(GROUP, HARD_STATE.to_vec(), hard_state)?;
        }
        let kept = self.snapshot.as_ref().filter(|_| rewrite_metadata);
        if let Some(snapshot) = batch.snapshot.as_ref().or(kept) {
            record.put_message(GROUP, SNAPSHOT.to_vec(), &to_snapshot(snapshot))?;
        }
        if let Some(identity) = batch.identity.or(rewrite_metadata.then_some(self.identity)) {
            record.put(
                GROUP,
                IDENTITY.to_vec(),
                encode_pair((identity.node, identity.incarnation)),
            )?;
        }
        let kept = Some(&self.gate_record).filter(|kept| rewrite_metadata && !kept.is_empty());
        if let Some(gate_record) = batch.gate_record.as_ref().or(kept) {
            record.put(GROUP, GATE_RECORD.to_vec(), gate_record.clone())?;
        }
        Ok(record)
    }

    fn remember(&mut self, batch: &Batch) {
        if let Some(hard_state) = &batch.hard_state {
            self.hard_state = hard_state.clone();
        }
        if batch.snapshot.is_some() {
            self.snapshot = batch.snapshot.clone();
        }
        self.boundary = batch.compact.or(batch.restart).unwrap_or(self.boundary);
        self.identity = batch.identity.unwrap_or(self.identity);
        if let Some(record) = &batch.gate_record {
            self.gate_record.clone_from(record);
        }
    }

    /// Removes files without a live entry or value. The watermark 0 keeps raft-engine from
    /// rewriting anything: no file has that number.
    fn remove_dead_files(&self) {
        self.engine.purge_manager().must_rewrite_append_queue(Some(0), None);
    }

    fn describe(&self, error: raft_engine::Error, batch: &Batch) -> StoreError {
        let path = self.path.clone();
        match error {
            raft_engine::Error::Io(error) if is_no_space(&error) => {
                StoreError::NoSpace { path, needed: batch.bytes() as u64 + RECORD_OVERHEAD_BYTES }
            }
            raft_engine::Error::Io(error) if is_no_descriptors(&error) => {
                StoreError::NoDescriptors { path }
            }
            error => StoreError::Io { path, action: "append to", detail: error.to_string() },
        }
    }
}

impl<F: FileSystem> LogWriter for EngineWriter<F> {
    fn write(&mut self, writes: &[Write]) -> Result<(), StoreError> {
        let done = self.written;
        let mut record: Option<(Batch, u64)> = None;
        for write in writes.iter().filter(|write| Some(write.number) > done) {
            match &mut record {
                Some((batch, number)) if batch.bytes() + write.bytes() <= RECORD_BYTES_MAX => {
                    batch.merge(&write.batch);
                    *number = write.number;
                }
                _ => {
                    if let Some((batch, number)) =
                        record.replace((write.batch.clone(), write.number))
                    {
                        self.write_record(&batch, number)?;
                    }
                }
            }
        }
        record.map_or(Ok(()), |(batch, number)| self.write_record(&batch, number))
    }
}

impl<F: FileSystem> fmt::Debug for EngineWriter<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EngineWriter")
            .field("path", &self.path)
            .field("written", &self.written)
            .finish_non_exhaustive()
    }
}
