//! Starts the components that a cluster member needs: its state, its log, and everything that
//! depends on them.

use super::offloading;
use crate::{
    actors::{ActorThreads, ReplicaHandle, ReplicaSetup},
    archive::{Archive, ArchiveHead, archiver::Archiver, fetch::ArchiveFetcher},
    artifacts::retention,
    certification, clock, config,
    core::{Core, CoreConfig, PeerAddress},
    directory::{self, Directory},
    files::OsFiles,
    findings,
    hearings::Hearing,
    join::JoinRecord,
    quorum::{NodeView, Peer},
    records::{RecordStore, repair},
    referee::Referee,
    relay::Relay,
    replica::{
        self, Applier,
        compaction::{Compaction, CompactionPolicy},
    },
    shared::{Running, Shared},
    snapshots::{SnapshotRef, SnapshotStore},
    state_machine::StateMachine,
};
use matrixai_consensus::{EngineStore, LogStore as _, Node, NodeConfig, Start, gate::GateConfig};
use matrixai_proto::envelope;
use matrixai_protocol::sha256;
use matrixai_state::arrays::Comparison;
use matrixai_state::{State, rules};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// Opens the log and starts every component that needs a cluster. The peers in `introduced` are
/// accepted although the log does not list them yet.
pub(super) fn start_member(
    shared: &Shared,
    genesis: &[u8],
    introduced: Vec<Peer>,
    fatal: mpsc::UnboundedSender<String>,
) -> Result<ActorThreads, String> {
    let state = State::genesis(genesis).map_err(|error| error.to_string())?;
    let node = own_node_id(shared, &state)?;
    if shared.data_dir().is_stopped().map_err(|error| error.to_string())? {
        return Err("this coordinator has reported for a recovery, and runs again only after `matrixai cluster recover` has finished with all reports. If `matrixai cluster snapshot convert` was interrupted instead, repeat that command".to_owned());
    }
    let genesis_config = state.genesis_config().clone();
    let cluster_id = *state.cluster_id();
    let era = shared.data_dir().era().map_err(|error| error.to_string())?;
    let restored_ms = shared.data_dir().restored_ms().map_err(|error| error.to_string())?;
    let seat = shared.data_dir().join_record().map_err(|error| error.to_string())?;
    let introducers = seat.as_ref().and_then(JoinRecord::introducers);
    let initial_peers: Vec<Peer> =
        introduced.into_iter().chain(seat.map(|seat| seat.peers()).unwrap_or_default()).collect();
    let peers: Vec<Peer> = state.nodes().map(directory::peer).collect();
    let voters: Vec<u64> = peers.iter().map(|peer| peer.id).collect();
    let random = || envelope::random::<8>().map_err(|error| format!("random bytes: {error}"));

    let snapshots = SnapshotStore::open(Arc::new(OsFiles), &shared.data_dir().snapshots())
        .map_err(|error| error.to_string())?;
    let (machine, start, newest) = snapshots.initial_state(state, &voters)?;
    if let Some(SnapshotRef { index, bytes, .. }) =
        newest.as_ref().and_then(|newest| SnapshotRef::decode(&newest.data))
    {
        tracing::info!(index, bytes, "restored the state from this coordinator's own snapshot");
    }
    let config = NodeConfig::new(node, u64::from_le_bytes(random()?));
    let mut gate = certification::gate_config(
        machine.state(),
        &start.members,
        &era,
        shared.data_dir().signer(),
    );
    gate.introducers = introducers.filter(|_| !start.members.is_voter(node));
    let mut consensus = open_log(shared, (config, gate), &start)?;
    let machine = initial_machine(machine, &consensus)?;
    let state = machine.state().clone();
    if let Some(reason) = state.unsupported_rules(shared.config().newest_rules()) {
        return Err(reason);
    }
    if state.is_former() {
        tracing::info!(
            "the cluster runs an earlier version of the rules: this coordinator is on standby \
             until all coordinators have been upgraded"
        );
    }
    let writer = consensus.writer();
    let config::SnapshotsConfig { log_bytes, log_entries, tail_entries } =
        shared.config().snapshots;
    let log_bytes = usize::try_from(log_bytes).unwrap_or(usize::MAX);
    let policy = CompactionPolicy { log_bytes, log_entries, tail_entries };
    let kept = snapshots.indices().map_err(|error| error.to_string())?;
    let compaction = Compaction::new(policy, start.index, start.term, start.members.clone(), kept);
    if let Some(newest) = newest {
        consensus.snapshot_taken(newest);
    }
    shared
        .history()
        .start(&cluster_id, start.index, state.movements())
        .map_err(|error| error.to_string())?;
    shared.events().skip_to(start.index);
    let (dir, history) = (shared.data_dir().records(), sha256(&[&cluster_id, &era]));
    let files = offloading::start(shared, &era)?;
    let records = RecordStore::open(&dir, Arc::clone(&files), history, shared.metrics().clone())
        .map_err(|error| error.to_string())?;

    let archive = Archive::open(files, &shared.data_dir().segments(), cluster_id);
    let mut archive = archive.map_err(|error| error.to_string())?;
    if let Some(boundary) = shared.data_dir().restored().map_err(|error| error.to_string())? {
        // A restored cluster has no entries before this boundary. If the archive is already beyond
        // it, this has no effect.
        archive.skip_to(boundary);
    }
    let segments = archive.sealed_files().clone();
    let (archived, archived_to) = watch::channel(archive.head());
    let segments_kept = shared.config().archive.segments_kept;

    let view = Arc::new(state);
    let core = Core::new(
        CoreConfig {
            me: node,
            cluster_id,
            introduced: initial_peers
                .iter()
                .map(|peer| PeerAddress { id: peer.id, key: peer.key, grpc: peer.grpc.clone() })
                .collect(),
            signer: shared.data_dir().signer(),
            boot: random()?,
            beat_ms: genesis_config.beat_ms,
            machine_timeout_ms: genesis_config.machine_timeout_ms,
            rules: shared.config().newest_rules(),
        },
        view.clone(),
    )
    .maintaining_beacon(&era);
    let (views, views_of) = watch::channel(view.clone());
    let (status, status_of) = watch::channel(NodeView::default());
    let directory = Arc::new(Directory::new(views_of.clone(), status_of.clone(), initial_peers));
    shared.links().start(cluster_id, node, era.clone(), directory.clone(), views_of.clone())?;
    let relay = Arc::new(Relay::new(shared.links().clone()));
    let first_context = u64::from_le_bytes(random()?);
    let (block_start, block_start_of) = watch::channel(None);
    let recent = Arc::default();
    let (replica, threads) = ReplicaHandle::start(ReplicaSetup {
        replica: replica::Replica::new(consensus, core, view, first_context, compaction),
        applier: Applier::new(machine, shared.config().newest_rules(), start.term, start.members),
        writer,
        snapshots: snapshots.clone(),
        archiver: Archiver::new(archive, segments_kept),
        archived,
        block_start,
        recent: Arc::clone(&recent),
        links: shared.links().clone(),
        relay: relay.clone(),
        referee: Arc::new(Referee::new(shared.artifacts().clone())),
        directory: directory.clone(),
        events: shared.events().clone(),
        history: shared.history().clone(),
        records: records.clone(),
        metrics: shared.metrics().clone(),
        live: shared.live().clone(),
        views,
        status,
        fatal,
        runtime: tokio::runtime::Handle::current(),
    })
    .map_err(|error| format!("cannot start the replica's threads: {error}"))?;
    let fetcher = ArchiveFetcher {
        files: segments.clone(),
        head: archived_to.clone(),
        era_start_hash: (!era.is_empty()).then(|| ArchiveHead::restored(0, 0, &era).hash),
        views: views_of.clone(),
        links: shared.links().clone(),
        node: matrixai_state::ids::NodeId(node),
        segments_kept,
    };
    tokio::spawn(fetcher.run(shared.clone()));
    tokio::spawn(repair::run(shared.clone(), records.clone()));
    tokio::spawn(crate::history::repair::run(shared.clone()));
    tokio::spawn(findings::run::<Comparison>(shared.clone()));
    tokio::spawn(findings::run::<Hearing>(shared.clone()));
    tokio::spawn(crate::reserve::run(shared.clone()));
    tokio::spawn(retention::run(shared.clone(), shared.config().artifacts.keep_days));
    tracing::info!(
        node,
        cluster = hex::encode(cluster_id),
        wall_ms = clock::wall_ms(),
        "started as a member of the cluster"
    );
    shared.started(Running {
        genesis: genesis_config,
        cluster_id,
        node,
        era,
        restored_ms,
        directory,
        replica,
        relay,
        views: views_of,
        status: status_of,
        snapshots,
        records,
        archive_files: segments,
        archived: archived_to,
        block_start: block_start_of,
        recent,
    });
    tokio::spawn(shared.clone().catch_up());
    Ok(threads)
}

/// Opens the Raft log, and refuses to start if this directory's earlier log has been lost.
fn open_log(
    shared: &Shared,
    (config, gate): (NodeConfig, GateConfig),
    start: &Start,
) -> Result<Node<EngineStore>, String> {
    let dir = shared.data_dir();
    let path = dir.raft();
    let begun = dir.log_begun().map_err(|error| error.to_string())?;
    let lost = || {
        format!(
            "the log in {} is gone, although this coordinator has acknowledged entries in it, so \
             it must not restart under its node id. After a lost disk, start with an empty data \
             directory and have the new node added. If other files were put into the log's \
             directory by mistake, remove them and start again",
            path.display()
        )
    };
    // This is checked first, because opening the store would recreate a missing directory.
    if begun && !path.exists() {
        return Err(lost());
    }
    let store = EngineStore::open(&path).map_err(|error| error.to_string())?;
    shared.metrics().export_log_syncs(store.syncs());
    if begun && store.identity().node == 0 {
        return Err(lost());
    }
    let node = Node::open_gated(config, store, start, Some(gate))
        .map_err(|error| format!("{}: {error}", path.display()))?;
    if !begun {
        dir.begin_log().map_err(|error| error.to_string())?;
    }
    Ok(node)
}

/// Returns this node's id, from the genesis or from its join record.
pub(super) fn own_node_id(shared: &Shared, state: &State) -> Result<u64, String> {
    let key = shared.node_signer().public_key();
    let own =
        state.genesis_config().nodes.iter().find(|node| node.key == key).map(|node| node.id.0);
    let seat = shared.data_dir().join_record().map_err(|error| error.to_string())?;
    own.or(seat.map(|seat| seat.node)).ok_or_else(|| {
        format!(
            "the genesis does not name this coordinator's node key {}; see its ready line",
            hex::encode(key)
        )
    })
}

/// Selects the state machine for a log replayed from genesis. Entries written under earlier rules
/// must be applied by that release's module.
fn initial_machine(machine: StateMachine, log: &Node<EngineStore>) -> Result<StateMachine, String> {
    if machine.state().index() > 0 {
        return Ok(machine);
    }
    let oldest = log.oldest_data().map_err(|error| error.to_string())?;
    let by = oldest.and_then(|entry| rules::switch::of_entry(&entry)).unwrap_or(rules::NEWEST);
    StateMachine::starting_under(by, machine.state().clone()).map_err(|error| error.to_string())
}
