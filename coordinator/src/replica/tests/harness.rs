//! A test cluster: replicas and their appliers, in-memory logs whose disks can fill up, snapshots
//! in a temporary directory, a network that can be partitioned, synchronised clocks, and collected
//! replies.

use super::*;
use crate::{
    core::{CoreConfig, DriverAction},
    files::OsFiles,
    pending::{Caller, PendingEnvelope},
    quorum::NoSpace,
    snapshots::{
        LoadedSnapshot, SnapshotHeader, SnapshotRef, SnapshotStore,
        fetch::{CHUNK_BYTES, SnapshotChunk, SnapshotDownload},
    },
    state_machine::StateMachine,
};
use compaction::CompactionPolicy;
use matrixai_consensus::{
    LogWriter as _, Members, MemoryDisk, MemoryStore, MemoryWriter, Node, NodeConfig, Start, Write,
};
use matrixai_proto::{
    envelope::{COMMANDS, Signer},
    v1::{self, command::Kind},
};
use matrixai_state::rules;
use prost::Message as _;
use std::collections::BTreeSet;

const WALL: u64 = 1_900_000_000_000;
const TICK_MS: u64 = 50;

pub(super) fn signer(seed: u8) -> Signer {
    Signer::from_seed([seed; 32]).unwrap()
}

pub(super) fn create() -> Vec<Kind> {
    vec![Kind::CreateAccount(v1::CreateAccount::default())]
}

fn genesis(nodes: u64, beat_ms: u64) -> Vec<u8> {
    let node = |id: u64| v1::GenesisNode {
        id,
        key: signer(u8::try_from(id).unwrap()).public_key().to_vec(),
        grpc: format!("127.0.0.1:{}", 7_000 + id),
        web: format!("127.0.0.1:{}", 8_000 + id),
    };
    v1::Genesis {
        format: 1,
        network: "test".to_owned(),
        test_network: true,
        nodes: (1..=nodes).map(node).collect(),
        admin_keys: vec![signer(9).public_key().to_vec()],
        faucet_daily: "1000".to_owned(),
        faucet_total: "100000".to_owned(),
        fee_bp: 100,
        beat_ms,
        r0: vec![7; 32],
        machine_timeout_ms: 3_000,
        epoch_beats: 2,
        created_ms: WALL,
        ..v1::Genesis::default()
    }
    .encode_to_vec()
}

struct Member {
    id: u64,
    disk: MemoryDisk,
    snapshots: SnapshotStore,
    replica: Replica<MemoryStore>,
    writer: MemoryWriter,
    applier: Applier,
    /// Whether the test has paused the application of committed entries on this cluster member.
    held: bool,
    to_apply: VecDeque<ToApply>,
    /// Whether the log writer is paused.
    stuck: bool,
    to_write: Vec<Write>,
    /// The shortage of disk space or file descriptors that the replica has reported.
    full: Option<NoSpace>,
    replies: Vec<(Caller, Reply)>,
    views: Vec<(ReaderId, Arc<State>)>,
    refused: Vec<(ReaderId, ReadRefusal)>,
}

enum ToApply {
    Entries(Vec<Committed>, bool),
    Snapshot(u64),
}

pub(super) struct TestCluster {
    members: Vec<Member>,
    dir: tempfile::TempDir,
    policy: CompactionPolicy,
    genesis: Vec<u8>,
    partition: BTreeSet<u64>,
    /// The peer as which the transport authenticates every sender, if any.
    pub(super) impostor: Option<u64>,
    now: u64,
    commands: u64,
}

impl TestCluster {
    pub(super) fn new(nodes: u64) -> Self {
        Self::with(nodes, CompactionPolicy::default())
    }

    pub(super) fn with(nodes: u64, policy: CompactionPolicy) -> Self {
        Self::with_beats(nodes, policy, 60_000)
    }

    /// Creates a cluster with the given beacon interval. An epoch lasts two beacon rounds.
    pub(super) fn with_beats(nodes: u64, policy: CompactionPolicy, beat_ms: u64) -> Self {
        let (genesis, dir) = (genesis(nodes, beat_ms), tempfile::tempdir().unwrap());
        let open = |id| Member::open(id, MemoryDisk::new(), dir.path(), &genesis, policy);
        let members = (1..=nodes).map(open).collect();
        Self {
            members,
            dir,
            policy,
            genesis,
            partition: BTreeSet::new(),
            impostor: None,
            now: 0,
            commands: 0,
        }
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.iter_mut().find(|member| member.id == id).unwrap()
    }

    pub(super) fn replica(&mut self, id: u64) -> &Replica<MemoryStore> {
        &self.member(id).replica
    }

    pub(super) fn views(&self) -> Vec<Arc<State>> {
        self.members.iter().map(|member| member.replica.view().clone()).collect()
    }

    pub(super) fn other(&self, than: u64) -> u64 {
        self.members.iter().map(|member| member.id).find(|id| *id != than).unwrap()
    }

    pub(super) fn genesis(&self) -> &[u8] {
        &self.genesis
    }

    pub(super) fn members(&mut self, id: u64) -> Members {
        self.member(id).replica.node().status().members
    }

    /// Returns all entries that a replica has applied.
    pub(super) fn entries(&mut self, id: u64) -> Vec<Committed> {
        self.member(id).replica.entries(1, u64::MAX, u64::MAX).unwrap()
    }

    /// Passes an input to one replica.
    pub(super) fn on(&mut self, id: u64, input: Input) {
        let now = self.now;
        self.member(id).replica.on(input, now);
    }

    /// Performs I/O requests until no replica has any left.
    pub(super) fn settle(&mut self) {
        loop {
            let mut quiet = true;
            for at in 0..self.members.len() {
                let now = self.now;
                let member = &mut self.members[at];
                member.write(now);
                member.apply(now);
                if !member.replica.is_busy() {
                    continue;
                }
                quiet = false;
                let from = member.id;
                for io in member.replica.drain(now) {
                    self.perform(at, from, io);
                }
            }
            if quiet {
                return;
            }
        }
    }

    fn perform(&mut self, at: usize, from: u64, io: Io) {
        let now = self.now;
        let member = &mut self.members[at];
        match io {
            Io::Send { to, raft } => self.deliver(from, to, raft, None),
            Io::Core(DriverAction::Broadcast(status)) => {
                let others: Vec<u64> =
                    self.members.iter().map(|member| member.id).filter(|id| *id != from).collect();
                others
                    .into_iter()
                    .for_each(|to| self.deliver(from, to, Vec::new(), Some(status.clone())));
            }
            Io::Write(write) => member.to_write.push(write),
            Io::RetryWrites => member.stuck = false,
            Io::DiskFull(no_space) => member.full = no_space,
            Io::Apply { entries, view } => {
                member.to_apply.push_back(ToApply::Entries(entries, view))
            }
            Io::Restore { index } => member.to_apply.push_back(ToApply::Snapshot(index)),
            Io::SaveSnapshot { header, view } => {
                let reference = member.snapshots.save(&header, &view).unwrap();
                member.replica.on(Input::SnapshotSaved { header, reference }, now);
            }
            Io::FetchSnapshot { from: source, reference } => self.fetch(from, source, reference),
            Io::Core(DriverAction::Reply { caller, reply }) => member.replies.push((caller, reply)),
            Io::View { readers, view } => {
                member.views.extend(readers.into_iter().map(|reader| (reader, view.clone())))
            }
            Io::RefuseRead { reader, reason: why } => member.refused.push((reader, why)),
            Io::ComputeRoot(RootDue { epoch, index, view }) => {
                member.replica.on(Input::RootComputed { epoch, index, root: view.root() }, now);
            }
            Io::Stop(reason) => panic!("replica {from} stopped: {reason}"),
            Io::Core(DriverAction::Decided { .. } | DriverAction::Links(_))
            | Io::Relay { .. }
            | Io::Proposed { .. }
            | Io::StatusChanged(_) => {}
            Io::Core(
                DriverAction::ToWorker { .. }
                | DriverAction::EndSession { .. }
                | DriverAction::Inquire(_),
            ) => {
                panic!("there are no workers")
            }
        }
    }

    fn deliver(&mut self, from: u64, to: u64, raft: Vec<Vec<u8>>, status: Option<PeerStatus>) {
        if !self.partition.contains(&from) && !self.partition.contains(&to) {
            self.on(to, Input::Peer { from: self.impostor.unwrap_or(from), raft, status });
        }
    }

    fn fetch(&mut self, to: u64, from: u64, reference: SnapshotRef) {
        let index = reference.index;
        let (source, target) =
            (self.member(from).snapshots.clone(), self.member(to).snapshots.clone());
        let mut download = SnapshotDownload::begin(&target, reference.clone()).unwrap();
        while let Some(offset) = download.next() {
            let Ok(bytes) = source.read(&reference, offset, CHUNK_BYTES) else {
                return self.on(to, Input::FetchFailed { index });
            };
            download.append(&SnapshotChunk::new(offset, bytes)).unwrap();
        }
        download.install().unwrap();
        self.on(to, Input::SnapshotFetched { index });
    }

    /// Advances time, one tick at a time.
    pub(super) fn advance(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.now += TICK_MS;
            let wall_ms = WALL + self.now;
            for id in self.members.iter().map(|member| member.id).collect::<Vec<_>>() {
                self.on(id, Input::Tick { wall_ms });
            }
            self.settle();
        }
    }

    pub(super) fn elect_leader(&mut self) -> u64 {
        for _ in 0..200 {
            self.advance(TICK_MS);
            let led = self
                .members
                .iter()
                .find(|member| member.replica.raft_status().role == Role::Leader);
            if let Some(id) = led.map(|member| member.id) {
                // A leader can timestamp entries only after it has heard the other clocks.
                self.advance(500);
                return id;
            }
        }
        panic!("nobody was elected");
    }

    pub(super) fn partition(&mut self, id: u64) {
        self.partition.insert(id);
    }

    pub(super) fn heal(&mut self) {
        self.partition.clear();
    }

    pub(super) fn hold_applier(&mut self, id: u64, held: bool) {
        self.member(id).held = held;
    }

    pub(super) fn held_bytes(&mut self, id: u64) -> usize {
        let entries = self.member(id).to_apply.iter().flat_map(|waiting| match waiting {
            ToApply::Entries(entries, _) => entries.as_slice(),
            ToApply::Snapshot(_) => &[],
        });
        entries.map(|entry| entry.data.len()).sum()
    }

    pub(super) fn restart(&mut self, id: u64) {
        let disk = self.member(id).disk.clone();
        let member = Member::open(id, disk, self.dir.path(), &self.genesis, self.policy);
        *self.member(id) = member;
    }

    /// Returns a member's log disk and the shortage that the member has reported.
    pub(super) fn disk(&mut self, id: u64) -> (MemoryDisk, Option<NoSpace>) {
        let member = self.member(id);
        (member.disk.clone(), member.full.clone())
    }

    /// Pauses or resumes a member's log writes.
    pub(super) fn hold_writer(&mut self, id: u64, held: bool) {
        self.member(id).stuck = held;
    }

    /// Flips a bit in the newest snapshot of a member.
    pub(super) fn damage_snapshot(&mut self, id: u64) {
        let dir = self.dir.path().join(id.to_string());
        let mut files: Vec<_> =
            std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.retain(|path| path.extension().is_some_and(|ending| ending == "snapshot"));
        files.sort_unstable();
        let newest = files.pop().unwrap();
        let mut bytes = std::fs::read(&newest).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(newest, bytes).unwrap();
    }

    pub(super) fn snapshots(&mut self, id: u64) -> Vec<u64> {
        self.member(id).snapshots.indices().unwrap()
    }

    pub(super) fn submit(&mut self, to: u64, caller: Caller, by: &Signer, kinds: Vec<Kind>) {
        let commands = kinds.into_iter().map(|kind| v1::Command { kind: Some(kind) }).collect();
        self.submit_payload(
            to,
            caller,
            by,
            v1::Batch { commands, linked: false, project: String::new() }.encode_to_vec(),
        );
    }

    /// Submits an envelope so large that few fit into an entry. Ingress validation would refuse it,
    /// but the replica treats it as opaque bytes.
    pub(super) fn submit_large(&mut self, to: u64, caller: Caller) {
        let by = signer(u8::try_from(100 + caller % 100).unwrap());
        self.submit_payload(to, caller, &by, vec![0xff; 700 << 10]);
    }

    fn submit_payload(&mut self, to: u64, caller: Caller, by: &Signer, payload: Vec<u8>) {
        self.commands += 1;
        let mut command_id = [0; 16];
        command_id[..8].copy_from_slice(&self.commands.to_le_bytes());
        let hash = matrixai_protocol::sha256(&[&payload]);
        let cluster_id = *self.member(to).replica.view().cluster_id();
        let envelope = by.seal(cluster_id, COMMANDS, command_id, WALL + self.now + 60_000, payload);
        let envelope = PendingEnvelope {
            id: (by.public_key(), command_id),
            payload: hash,
            bytes: envelope.encode_to_vec(),
        };
        self.on(to, Input::Core(Event::Submitted { caller, envelope }));
    }

    /// Returns the replies that a member has sent so far.
    pub(super) fn replies(&mut self, id: u64) -> Vec<(Caller, Reply)> {
        self.member(id).replies.clone()
    }

    /// Removes and returns the copies of the state with which a cluster member has answered reads.
    pub(super) fn read(&mut self, id: u64) -> Vec<(ReaderId, Arc<State>)> {
        std::mem::take(&mut self.member(id).views)
    }

    /// Returns the reads refused so far, ordered by reader.
    pub(super) fn refused(&mut self, id: u64) -> Vec<(ReaderId, ReadRefusal)> {
        let mut refused = self.member(id).refused.clone();
        refused.sort_unstable_by_key(|(reader, _)| *reader);
        refused
    }
}

impl Member {
    fn open(
        id: u64,
        disk: MemoryDisk,
        dir: &std::path::Path,
        genesis: &[u8],
        policy: CompactionPolicy,
    ) -> Self {
        let state = State::genesis(genesis).unwrap();
        let genesis_config = state.genesis_config().clone();
        let voters: Vec<u64> = genesis_config.nodes.iter().map(|node| node.id.0).collect();
        let snapshots = SnapshotStore::open(Arc::new(OsFiles), &dir.join(id.to_string())).unwrap();
        let (state, start): (StateMachine, Start) =
            match snapshots.newest(state.cluster_id()).unwrap() {
                None => (state.into(), Start::genesis(&voters).unwrap()),
                Some(LoadedSnapshot {
                    header: SnapshotHeader { index, term, members, .. },
                    state,
                    ..
                }) => (state, Start { index, term, members: Members::decode(&members).unwrap() }),
            };
        let core = CoreConfig {
            me: id,
            cluster_id: *state.state().cluster_id(),
            introduced: Vec::new(),
            signer: signer(u8::try_from(id).unwrap()),
            boot: [u8::try_from(id).unwrap(); 8],
            beat_ms: genesis_config.beat_ms,
            machine_timeout_ms: genesis_config.machine_timeout_ms,
            rules: rules::FIRST,
        };
        let view = Arc::new(state.state().clone());
        let node =
            Node::open(NodeConfig::new(id, 7), MemoryStore::open(&disk).unwrap(), &start).unwrap();
        let writer = node.writer();
        let Start { index, term, members } = start;
        let compaction =
            Compaction::new(policy, index, term, members.clone(), snapshots.indices().unwrap());
        Self {
            id,
            disk,
            snapshots,
            replica: Replica::new(node, Core::new(core, view.clone()), view, id << 32, compaction),
            writer,
            applier: Applier::new(state, rules::NEWEST, term, members),
            held: false,
            to_apply: VecDeque::new(),
            stuck: false,
            to_write: Vec::new(),
            full: None,
            replies: Vec::new(),
            views: Vec::new(),
            refused: Vec::new(),
        }
    }

    /// Writes all queued log writes in one batch.
    fn write(&mut self, now: u64) {
        let Some(number) = self.to_write.last().map(Write::number).filter(|_| !self.stuck) else {
            return;
        };
        match self.writer.write(&self.to_write) {
            Ok(()) => {
                self.to_write.clear();
                self.replica.on(Input::Written { number }, now);
            }
            Err(error) => {
                self.stuck = true;
                self.replica.on(Input::WriteFailed { error }, now);
            }
        }
    }

    fn apply(&mut self, now: u64) {
        while !self.held
            && let Some(waiting) = self.to_apply.pop_front()
        {
            let batch = match waiting {
                ToApply::Entries(entries, view) => self.applier.apply(&entries, view).0,
                ToApply::Snapshot(index) => {
                    let LoadedSnapshot { header, state, .. } = self.snapshots.load(index).unwrap();
                    let members = Members::decode(&header.members).unwrap();
                    self.applier.restore(state, &header, members)
                }
            };
            self.replica.on(Input::Applied(batch), now);
        }
    }
}
