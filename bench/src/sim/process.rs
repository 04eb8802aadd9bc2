//! A simulated coordinator process with the real replica, applier, log store and snapshots. The
//! work of the product's background threads (writing the log, applying, saving and restoring
//! snapshots, and computing roots) runs as [`Task`]s that the event loop schedules. Any task can
//! therefore be slow, and a crash can occur between any two.

mod archiving;
mod tasks;

pub use archiving::{copy_archive_file, sealed};
pub use tasks::copy_snapshot;

use super::{disk::Disk, rng::mix};
use matrixai_consensus::{Committed, EngineStore, LogStore, Members, Node, NodeConfig, Write};
use matrixai_coordinator::{
    admission::{self, NotAdmitted},
    archive::{Archive, ArchiveFile, archiver::Archiver},
    core::{self, Core, CoreConfig, PeerAddress},
    files::Files,
    replica::{
        Applier, Input, Io, Replica, RootDue,
        compaction::{Compaction, CompactionPolicy},
    },
    snapshots::{SnapshotHeader, SnapshotStore},
};
use matrixai_proto::envelope::Signer;
use matrixai_state::{
    Applied, State,
    blocks::{BlockFindings, hasher::BlockHasher},
    ids::Hash,
    rules,
};
use std::{collections::VecDeque, path::Path, sync::Arc};

/// Snapshots are frequent in the simulator, so that each seed takes several.
const POLICY: CompactionPolicy =
    CompactionPolicy { log_bytes: 256 << 10, log_entries: 250, tail_entries: 50 };

/// The configuration with which a coordinator is created.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The coordinator's node ID.
    pub id: u64,
    /// The seed of the coordinator's key.
    pub key_seed: [u8; 32],
    /// The cluster's encoded genesis (its initial configuration).
    pub genesis: Arc<Vec<u8>>,
    /// The node IDs of the coordinators in the genesis.
    pub voters: Vec<u64>,
    /// The peers that the coordinator was given when it joined, which is empty for coordinators in
    /// the genesis.
    pub initial_peers: Vec<PeerAddress>,
}

/// Background work of a process. Tasks of each kind run in the order in which they were requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Task {
    /// Write the pending entries to the log with a single sync.
    WriteLog,
    /// Notify the replica that the writes up to this number are durable.
    AcknowledgeWrite(u64),
    /// Apply committed log entries, or restore a snapshot that was fetched from another node.
    Apply,
    /// Save a snapshot of the state to disk.
    SaveSnapshot,
    /// Compute a state root, which is the hash of the whole state.
    ComputeRoot,
    /// Append applied log entries to the permanent archive.
    Archive,
}

impl Task {
    /// Returns the background task's name, under which crashes are counted in the coverage report.
    pub fn name(self) -> &'static str {
        match self {
            Self::WriteLog => "log write",
            Self::AcknowledgeWrite(_) => "log write's acknowledgement",
            Self::Apply => "apply",
            Self::SaveSnapshot => "snapshot",
            Self::ComputeRoot => "root",
            Self::Archive => "archive",
        }
    }
}

/// A request or notification from a simulated coordinator process to the simulator's event loop.
// Outputs are produced and consumed one at a time, so their size does not matter.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
pub enum Output {
    /// An I/O request that the event loop must carry out.
    Io(Box<Io>),
    /// A request to call [`Process::perform`] with this task after a delay.
    Later(Task),
    /// A log entry was applied to the state machine.
    Applied {
        /// The committed log entry.
        entry: Committed,
        /// The results and effects of applying the log entry.
        applied: Applied,
        /// The states before and after the entry, which are provided only the first time that any
        /// node applies it.
        states: Option<(Arc<State>, Arc<State>)>,
    },
    /// The state was restored from the snapshot at this log index.
    Restored(u64),
    /// The snapshot at this log index has been saved durably.
    Saved(u64),
    /// The state root (the hash of the whole state) of an epoch was computed.
    Root { epoch: u64, root: Hash },
    /// A file of the log archive was sealed (completed).
    Sealed(ArchiveFile),
    /// The archive skipped ahead to this entry, because the earlier entries are not on this disk.
    Skipped(u64),
    /// Writing to the log archive failed with this error.
    NotArchived(String),
    /// The simulated coordinator stops itself for this reason.
    Stop(String),
}

enum ToApply {
    Entries { entries: Vec<Committed>, view: bool },
    Restore(u64),
}

/// A running coordinator process in the simulator.
pub struct Process {
    replica: Replica<EngineStore<Disk>>,
    /// The node IDs of the peers that the coordinator was given when it joined.
    initial_peers: Vec<u64>,
    applier: Applier,
    /// The latest shared copy of the state. It is cached because each new copy makes the next entry
    /// duplicate the pages it changes.
    newest: Arc<State>,
    writer: <EngineStore<Disk> as LogStore>::Writer,
    snapshots: SnapshotStore,
    writes: VecDeque<Write>,
    /// Whether a log write has failed. The pending writes are retried when the replica requests it.
    refused: bool,
    applying: VecDeque<ToApply>,
    saving: VecDeque<(SnapshotHeader, Arc<State>)>,
    roots: VecDeque<RootDue>,
    archiver: Archiver,
    archiving: VecDeque<Vec<Committed>>,
    block_tracker: BlockHasher,
    /// The latest block that this process has followed completely. `found_reported` is the latest
    /// one reported to the replica.
    found: Option<(u64, BlockFindings)>,
    found_reported: u64,
}

impl Process {
    /// Starts a process from the contents of its disk. `boot` must differ between incarnations of a
    /// node, and `now` is its monotonic time in milliseconds.
    ///
    /// # Errors
    /// Returns the reason why the process cannot start.
    pub fn start(
        me: &Identity,
        disk: &Disk,
        directory: &Path,
        boot: u64,
        now: u64,
    ) -> Result<Self, String> {
        let log = directory.join("raft");
        disk.mirror(&log).map_err(|error| error.to_string())?;
        let genesis = State::genesis(&me.genesis).map_err(|error| error.to_string())?;
        let founding = genesis.genesis_config();
        let (beat_ms, machine_timeout_ms) = (founding.beat_ms, founding.machine_timeout_ms);
        let files: Arc<dyn Files> = Arc::new(disk.clone());
        let archive =
            Archive::open(files.clone(), &directory.join("segments"), *genesis.cluster_id());
        let archive = archive.map_err(|error| error.to_string())?;
        let snapshots = SnapshotStore::open(files, &directory.join("snapshots"))
            .map_err(|error| error.to_string())?;
        let (state, start, newest) = snapshots.initial_state(genesis, &me.voters)?;
        let store = EngineStore::open_with_file_system(&log, Arc::new(disk.clone()))
            .map_err(|error| error.to_string())?;
        let config = NodeConfig::new(me.id, mix(boot));
        let mut node = Node::open(config, store, &start).map_err(|error| error.to_string())?;
        let writer = node.writer();
        let kept = snapshots.indices().map_err(|error| error.to_string())?;
        let compaction =
            Compaction::new(POLICY, start.index, start.term, start.members.clone(), kept);
        if let Some(newest) = newest {
            node.snapshot_taken(newest);
        }
        let view = Arc::new(state.state().clone());
        let config = CoreConfig {
            me: me.id,
            cluster_id: *view.cluster_id(),
            introduced: me.initial_peers.clone(),
            signer: Signer::from_seed(me.key_seed).map_err(|error| error.to_string())?,
            boot: boot.to_le_bytes(),
            beat_ms,
            machine_timeout_ms,
            rules: rules::NEWEST,
        };
        let core = Core::new(config, view.clone()).maintaining_beacon(&[]);
        let mut process = Self {
            block_tracker: BlockHasher::after(&view),
            found: None,
            found_reported: 0,
            newest: view.clone(),
            initial_peers: me.initial_peers.iter().map(|address| address.id).collect(),
            replica: Replica::new(node, core, view, mix(boot ^ 1), compaction),
            applier: Applier::new(state, rules::NEWEST, start.term, start.members),
            writer,
            snapshots,
            writes: VecDeque::new(),
            refused: false,
            applying: VecDeque::new(),
            saving: VecDeque::new(),
            roots: VecDeque::new(),
            archiver: archiving::archiver(archive),
            archiving: VecDeque::new(),
        };
        process.report_recent_archives(now);
        Ok(process)
    }

    /// Returns the state after the log entries that this process has applied so far.
    pub fn state(&self) -> &State {
        self.applier.state()
    }

    /// Returns this process's findings for a block, if that is the latest block it has followed.
    pub fn findings(&self, block: u64) -> Option<BlockFindings> {
        self.found.filter(|(number, _)| *number == block).map(|(_, findings)| findings)
    }

    /// Returns the replica's latest view of the state.
    pub fn view(&self) -> &Arc<State> {
        self.replica.view()
    }

    /// Returns the leader that this process knows of, or 0 if there is none.
    pub fn leader(&self) -> u64 {
        self.replica.raft_status().leader
    }

    /// Returns the ledger time that this process would stamp on an entry now, in milliseconds, or
    /// `None` before it has heard from its peers.
    pub fn ledger_ms(&self) -> Option<u64> {
        self.replica.ledger_ms()
    }

    /// Returns whether this process believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.replica.raft_status().role == core::Role::Leader
    }

    /// Checks whether this process accepts messages from another coordinator.
    ///
    /// # Errors
    /// Returns the reason why the coordinator is not admitted.
    pub fn admits(&self, id: u64) -> Result<(), NotAdmitted> {
        admission::admit(self.view(), self.members(), self.initial_peers.iter().copied(), id)
    }

    /// Returns the Raft membership as this process knows it.
    pub fn members(&self) -> &Members {
        self.replica.node().members()
    }

    /// Starts a leadership transfer, and returns whether this process was able to.
    pub fn transfer_leader(&mut self, to: u64) -> bool {
        self.replica.transfer_leader(to).is_ok()
    }

    /// Returns the snapshots on this process's disk.
    pub fn snapshots(&self) -> &SnapshotStore {
        &self.snapshots
    }

    /// Handles inputs that arrived together, at a monotonic time in milliseconds.
    pub fn on(&mut self, inputs: impl IntoIterator<Item = Input>, now: u64) -> Vec<Output> {
        let mut out = Vec::new();
        for input in inputs {
            self.replica.on(input, now);
        }
        self.drain(now, &mut out);
        out
    }

    /// Runs a task that is due. Entries up to `known` have already been applied by some node.
    pub fn perform(&mut self, task: Task, known: u64, now: u64) -> Vec<Output> {
        let mut out = Vec::new();
        if let Some(input) = self.task(task, known, &mut out) {
            self.replica.on(input, now);
            if let Some((block, findings)) =
                self.found.filter(|(block, _)| *block > self.found_reported)
            {
                self.found_reported = block;
                self.replica.on(Input::Core(core::Event::BlockHashed { block, findings }), now);
            }
            self.drain(now, &mut out);
        }
        out
    }

    fn drain(&mut self, now: u64, out: &mut Vec<Output>) {
        loop {
            for io in self.replica.drain(now) {
                match io {
                    Io::Write(write) => {
                        self.writes.push_back(write);
                        if !self.refused {
                            out.push(Output::Later(Task::WriteLog));
                        }
                    }
                    Io::RetryWrites => {
                        self.refused = false;
                        out.push(Output::Later(Task::WriteLog));
                    }
                    Io::Apply { entries, view } => {
                        self.applying.push_back(ToApply::Entries { entries, view });
                        out.push(Output::Later(Task::Apply));
                    }
                    Io::Restore { index } => {
                        self.applying.push_back(ToApply::Restore(index));
                        out.push(Output::Later(Task::Apply));
                    }
                    Io::SaveSnapshot { header, view } => {
                        self.saving.push_back((header, view));
                        out.push(Output::Later(Task::SaveSnapshot));
                    }
                    Io::ComputeRoot(due) => {
                        self.roots.push_back(due);
                        out.push(Output::Later(Task::ComputeRoot));
                    }
                    Io::Stop(reason) => out.push(Output::Stop(reason)),
                    io => out.push(Output::Io(Box::new(io))),
                }
            }
            if !self.replica.is_busy() {
                return;
            }
        }
    }
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Process")
            .field("place", &self.replica.raft_status())
            .finish_non_exhaustive()
    }
}
