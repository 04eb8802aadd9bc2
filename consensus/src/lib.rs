//! A replicated log: raft-rs driven as a synchronous [`Node`] that does no networking, owns no
//! clock, never waits for the disk and treats entries as opaque bytes.
//!
//! # The contract, step by step
//!
//! The caller restores its state (the genesis or its newest snapshot), describes that state with
//! [`Start`] in [`Node::open`], owns the node on one thread, and repeats these steps:
//!
//! 1. Supply the inputs: call [`Node::tick`] at a steady rate, [`Node::step`] with the bytes that a
//!    peer sent, [`Node::propose`] with a new entry, and [`Node::read_index`] before a linearizable
//!    read.
//! 2. While [`Node::has_ready`] is true, call [`Node::ready`]. One cycle does the following, in
//!    order:
//!    1. New data is staged, so that the node reads it as if it had been written. [`Output::write`] asks the caller to write the entries, term, vote, commit index, snapshot and compaction point as **one** checksummed record.
//!    2. Messages that do not depend on the local disk (a leader's appends and heartbeats) are passed to `send` immediately, so that followers write in parallel with the leader.
//!    3. If [`Output::restore`] is set, the caller replaces its state with that snapshot **before** it applies later entries.
//!    4. Entries that are committed **and** durable locally are returned, with the reads that they satisfy.
//! 3. Pass the writes, in order, to the single [`LogWriter`] from [`Node::writer`], on any thread.
//!    Queued writes are passed together and share one sync (group commit). When the writer returns,
//!    call [`Node::written`]. Only then does the node send the messages that promise durability
//!    (votes and acknowledgements).
//! 4. Apply [`Output::committed`] in order, on any thread, and then call [`Node::applied`]. A read
//!    `(context, index)` may be answered once the caller has applied `index`. Delivery pauses while
//!    the apply backlog is too large.
//!
//! # Snapshots
//!
//! The caller takes snapshots of its state, stores their data and serves it to peers. The node
//! knows only the latest [`SnapshotMeta`], which the caller registers with [`Node::snapshot_taken`]
//! once the data is durable. [`Node::compact`] then discards the entries that the snapshot covers.
//! A follower that needs discarded entries receives a [`SnapshotOffer`]. Its caller fetches the
//! data, makes it durable and calls [`Node::snapshot_fetched`] (or [`Node::snapshot_failed`]), and
//! the next cycle asks the caller to restore it. After starting from a snapshot, the node has no
//! reference to the snapshot's data, so call [`Node::snapshot_taken`] again.
//!
//! # Membership
//!
//! [`Node::propose_members`] changes the membership. New members start as learners. A change of
//! several ids uses joint consensus, which is left automatically. A joining node opens an empty
//! store with the cluster's original [`Start::genesis`], which does not list it, and only responds
//! to messages until the log or a snapshot makes it a member. Ids are never reused, and a disk's
//! contents belong to one id, so a node that lost its disk must rejoin under a **new** id.
//!
//! # Dishonest voters
//!
//! A node that is opened with [`Node::open_gated`] can also keep the log safe against dishonest voters:
//! see [`gate`]. Its caller passes messages to [`Node::step_validated`], and calls [`Node::set_target`]
//! with each new state.
//!
//! # What a caller must know
//!
//! * Messages may be lost, duplicated and reordered, and reads and proposals may be lost with them.
//!   The node has no timeouts for these: the caller times out and retries, with a new read context.
//! * A follower never forwards proposals. [`ProposeError::NotLeader`] names the leader.
//! * A full disk or exhausted file descriptors ([`StoreError::is_retryable`]) are not fatal.
//!   Nothing was acknowledged, and the same writes may be retried. Until they succeed, a leader
//!   should [`Node::step_down`].
//! * Any other write failure, and any error for which [`Error::is_fatal`] is true, is
//!   unrecoverable: drop the node, report the error and exit the process. A violated Raft invariant
//!   and a failed sync panic for the same reason.
//! * After a restart, every committed entry after [`Start`] is delivered again.
//!
//! # What is absent
//!
//! The crate has no wall clock, no randomness (election jitter comes from [`NodeConfig::seed`]), no
//! async runtime, no network, no threads and no application concepts.

mod config;
mod error;
pub mod gate;
mod logging;
mod members;
mod node;
pub mod offline;
mod output;
pub mod plants;
mod reads;
mod storage;
pub mod wire;

pub use config::{ENTRY_BYTES_MAX, NodeConfig, SNAPSHOT_DATA_BYTES_MAX};
pub use error::{Error, ProposeError, ReadError};
pub use members::{MemberChange, Members};
pub use node::{Node, Start};
pub use output::{Committed, Message, Output, Progress, Role, SnapshotOffer, Status};
pub use storage::{
    Batch, Boundary, Identity, LogStore, LogWriter, SnapshotMeta, StoreError, Write,
    engine::{EngineStore, EngineWriter},
    memory::{MemoryDisk, MemoryStore, MemoryWriter},
};
