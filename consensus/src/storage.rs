//! The storage interface: a [`LogStore`] that the node reads and stages writes into, a
//! [`LogWriter`] that makes staged writes durable on one of the caller's threads, and the checks
//! that a log must pass at start-up.

pub(crate) mod engine;
pub(crate) mod guard;
pub(crate) mod image;
pub(crate) mod memory;
pub(crate) mod recent;
pub(crate) mod reserve;
pub(crate) mod tail;

use std::path::PathBuf;

use raft::{
    Storage,
    eraftpb::{Entry, HardState},
};

use crate::members::Members;

/// Everything that one cycle makes durable, written as one checksummed record: after a crash all of
/// it is there or none.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Batch {
    /// If set, the log is cleared and continues after this entry, which a snapshot covers.
    pub restart: Option<Boundary>,
    /// Entries, contiguous in index. They replace whatever the log holds from the first one's index
    /// on.
    pub entries: Vec<Entry>,
    /// The Raft term, vote and commit index, if they changed.
    pub hard_state: Option<HardState>,
    /// The snapshot that other nodes may be offered, if it changed.
    pub snapshot: Option<SnapshotMeta>,
    /// If set, the entries up to and including this one are discarded.
    pub compact: Option<Boundary>,
    /// The node that owns the log, written whenever a node opens the store.
    pub identity: Option<Identity>,
    /// The new record of the [gate](crate::gate), which the store treats as opaque bytes.
    pub gate_record: Option<Vec<u8>>,
}

impl Batch {
    /// Returns the approximate memory used by this batch's entries, including per-entry overhead.
    pub(crate) fn bytes(&self) -> usize {
        self.entries.iter().map(entry_bytes).sum()
    }

    /// Merges a later batch into this one, so that both can be written as one record.
    pub(crate) fn merge(&mut self, later: &Self) {
        if later.restart.is_some() {
            self.restart = later.restart;
            self.compact = None;
            self.entries.clear();
        }
        if let Some(first) = later.entries.first() {
            let kept = self.entries.partition_point(|entry| entry.index < first.index);
            self.entries.truncate(kept);
            self.entries.extend_from_slice(&later.entries);
        }
        self.compact = later.compact.or(self.compact);
        self.identity = later.identity.or(self.identity);
        if later.gate_record.is_some() {
            self.gate_record.clone_from(&later.gate_record);
        }
        if later.hard_state.is_some() {
            self.hard_state = later.hard_state.clone();
        }
        if later.snapshot.is_some() {
            self.snapshot = later.snapshot.clone();
        }
    }
}

/// Returns the approximate memory used by one log entry.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + size_of::<Entry>()
}

/// A place in the log: an entry's index and term. 0 and 0 is the start that all logs share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Boundary {
    /// The index of the log entry at this position.
    pub index: u64,
    /// The Raft term of the log entry at this position.
    pub term: u64,
}

/// A numbered batch of log writes that [`crate::Node::ready`] produces and a [`LogWriter`]
/// persists.
#[derive(Debug, Clone, PartialEq)]
pub struct Write {
    pub(crate) number: u64,
    pub(crate) batch: Batch,
}

impl Write {
    /// A batch with a number of its own: for tests and tools that write a log without a node.
    pub fn new(number: u64, batch: Batch) -> Self {
        Self { number, batch }
    }

    /// Returns the write's number, to be passed to [`crate::Node::written`]. The numbers ascend but
    /// are not contiguous.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns the number of bytes that the write holds in memory.
    pub fn bytes(&self) -> usize {
        self.batch.bytes()
    }
}

/// The metadata of a snapshot: its log position, its membership and a reference to its data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SnapshotMeta {
    /// The index of the last log entry that the snapshot includes.
    pub index: u64,
    /// The Raft term of the last log entry that the snapshot includes.
    pub term: u64,
    /// The cluster members as of the last log entry that the snapshot includes.
    pub members: Members,
    /// The caller's reference to the data (a hash, a length), at most
    /// [`crate::SNAPSHOT_DATA_BYTES_MAX`].
    pub data: Vec<u8>,
}

impl SnapshotMeta {
    pub(crate) fn boundary(&self) -> Boundary {
        Boundary { index: self.index, term: self.term }
    }
}

/// Identifies the node that owns a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Identity {
    /// The node's id; 0 in a store that was never opened by a node.
    pub node: u64,
    /// The number of times a node has opened this store, which distinguishes process runs.
    pub incarnation: u64,
}

/// A log on a disk. The reading half is raft's own [`Storage`].
///
/// # Contract
/// * What was staged is visible to the reading half at once, whether it reached the disk or not.
/// * `entries` stops at `max_size` (one entry at least).
/// * What raft itself asks for must be readable: raft-rs panics with the store's error when it is
///   not, and that is meant to end the process.
pub trait LogStore: Storage {
    /// The writer that makes staged log writes durable. It may run on any thread.
    type Writer: LogWriter;

    /// The writer of this store. There is one disk: use one writer, and give it the writes in their
    /// order.
    fn writer(&self) -> Self::Writer;

    /// Stages a write in memory. The writer makes it durable later.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the batch does not continue the log, which indicates a bug in this
    /// crate or raft-rs. Nothing is staged in that case.
    fn stage(&mut self, write: &Write) -> Result<(), StoreError>;

    /// Records that the write with this number and all earlier writes are durable.
    fn mark_durable(&mut self, number: u64);

    /// Returns the identity of the node that owns this log.
    fn identity(&self) -> Identity;

    /// Returns the newest [`Batch::gate_record`], or no bytes if there has been none.
    fn gate_record(&self) -> &[u8];

    /// The snapshot that others may be offered; of index 0 and without data as long as none was
    /// taken.
    fn latest_snapshot(&self) -> Option<&SnapshotMeta>;

    /// Sets the membership that [`Storage::initial_state`] reports, which is the membership of the
    /// application's restored state.
    fn start_with(&mut self, members: &Members);

    /// Returns the indices of the log entries from `from` on that change the membership, in
    /// ascending order.
    fn changes(&self, from: u64) -> Vec<u64>;

    /// Whether a snapshot was asked for since the last call that could not be served.
    fn take_snapshot_wanted(&self) -> bool;
}

/// The writing half of a log.
///
/// # Contract
/// * When `write` returns `Ok`, all writes given are durable, as if each had been written and
///   synced in order. Several share one sync: that is the group commit.
/// * After an error that [`StoreError::is_retryable`] the log is as it was or holds the first of
///   the writes; the same writes may be given again. After any other error, or a panic
///   (raft-engine's answer to a failed sync), the process must end.
pub trait LogWriter: Send {
    /// Writes and syncs.
    ///
    /// # Errors
    /// [`StoreError`] names the path and the action that failed.
    fn write(&mut self, writes: &[Write]) -> Result<(), StoreError>;
}

/// A disk failure, or a log that is unsafe to use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The disk is full. Nothing was acknowledged; the same write may be tried again once there is
    /// room.
    #[error("no space left for the log in {}: {needed} bytes are needed", path.display())]
    NoSpace {
        /// The directory that holds the Raft log.
        path: PathBuf,
        /// The number of bytes that could not be written because the disk is full.
        needed: u64,
    },
    /// The process or the system has run out of file descriptors. Nothing was acknowledged, and the
    /// write may be retried once files are closed.
    #[error("no file descriptor is left for the log in {}", path.display())]
    NoDescriptors {
        /// The directory that holds the Raft log.
        path: PathBuf,
    },
    /// An I/O operation on the Raft log failed.
    #[error("cannot {action} the log in {}: {detail}", path.display())]
    Io {
        /// The directory that holds the Raft log.
        path: PathBuf,
        /// The operation that failed, such as "open", "append" or "read".
        action: &'static str,
        /// The operating system's error message.
        detail: String,
    },
    /// Another process holds the lock on the log directory.
    #[error("the log in {} is in use by another process", path.display())]
    Locked {
        /// The directory that holds the Raft log.
        path: PathBuf,
    },
    /// Acknowledged data is no longer readable. The node must be replaced by one with a new id.
    #[error(
        "the log in {} is damaged and must not be used: {detail}; this coordinator cannot rejoin \
         with it: remove it from the cluster and add a new one (see \"The log is gone\" in the \
         runbook)",
        path.display()
    )]
    Damaged {
        /// The directory that holds the Raft log.
        path: PathBuf,
        /// A description of the damaged log file, the position of the damage and the evidence for
        /// it.
        detail: String,
    },
}

impl StoreError {
    /// Whether the log write that failed with this error may be tried again.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::NoSpace { .. } | Self::NoDescriptors { .. })
    }
}
