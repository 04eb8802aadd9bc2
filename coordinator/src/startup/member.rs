//! What a coordinator starts as a member of a cluster: its state and its log, and everything that lives by them.

use crate::{
    actors::{Replica, Setup, Threads},
    archive::{Archive, Head, fetch::Fetching, keeper::Keeper},
    artifacts::retention,
    clock, config,
    core::{Address, Core, CoreConfig},
    directory::{self, Directory},
    files::OsFiles,
    memory,
    quorum::{NodeView, Peer},
    referee::Referee,
    relay::Relay,
    replica::{
        self, Applier,
        compaction::{Compaction, Policy},
    },
    shared::{Running, Shared},
    snapshots::{Reference, Snapshots},
    state_machine::StateMachine,
};
use matrixai_consensus::{EngineStore, LogStore as _, Node, NodeConfig, Start};
use matrixai_proto::envelope;
use matrixai_state::{State, rules};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// Opens the log and starts everything that needs a cluster. `introduced` are listened to although the log does not
/// name them yet.
pub(super) fn join_cluster(
    shared: &Shared,
    genesis: &[u8],
    introduced: Vec<Peer>,
    fatal: mpsc::UnboundedSender<String>,
) -> Result<Threads, String> {
    let state = State::genesis(genesis).map_err(|error| error.to_string())?;
    let node = own_number(shared, &state)?;
    let founding = state.genesis_config().clone();
    let cluster_id = *state.cluster_id();
    let era = shared.folder().era().map_err(|error| error.to_string())?;
    let seat = shared.folder().seat().map_err(|error| error.to_string())?;
    let told: Vec<Peer> = introduced.into_iter().chain(seat.map(|seat| seat.peers()).unwrap_or_default()).collect();
    let peers: Vec<Peer> = state.nodes().map(directory::peer).collect();
    let voters: Vec<u64> = peers.iter().map(|peer| peer.id).collect();
    let random = || envelope::random::<8>().map_err(|error| format!("random bytes: {error}"));

    let snapshots =
        Snapshots::open(Arc::new(OsFiles), &shared.folder().snapshots()).map_err(|error| error.to_string())?;
    let (machine, start, newest) = snapshots.beginning(state, &voters)?;
    if let Some(Reference { index, bytes, .. }) = newest.as_ref().and_then(|newest| Reference::decode(&newest.data)) {
        tracing::info!(index, bytes, "the state is restored from this coordinator's own snapshot");
        memory::reserve(bytes);
    }
    let config = NodeConfig::new(node, u64::from_le_bytes(random()?));
    let mut consensus = open_log(shared, config, &start)?;
    let machine = begun_with(machine, &consensus)?;
    let state = machine.state().clone();
    if let Some(why) = state.unsupported_rules(shared.config().newest_rules()) {
        return Err(why);
    }
    if state.is_former() {
        tracing::info!(
            "the cluster goes by the rules of a former version: this coordinator stands by until all have its program"
        );
    }
    let writer = consensus.writer();
    let config::Snapshots { log_bytes, log_entries, tail_entries } = shared.config().snapshots;
    let log_bytes = usize::try_from(log_bytes).unwrap_or(usize::MAX);
    let policy = Policy { log_bytes, log_entries, tail_entries };
    let kept = snapshots.indices().map_err(|error| error.to_string())?;
    let compaction = Compaction::new(policy, start.index, start.term, start.members.clone(), kept);
    if let Some(newest) = newest {
        consensus.snapshot_taken(newest);
    }
    shared.history().start(&cluster_id, start.index, state.movements()).map_err(|error| error.to_string())?;
    shared.events().skip_to(start.index);

    let archive = Archive::open(Arc::new(OsFiles), &shared.folder().segments(), cluster_id);
    let mut archive = archive.map_err(|error| error.to_string())?;
    if let Some(place) = shared.folder().restored().map_err(|error| error.to_string())? {
        // Before it there is nothing to seal; what was sealed since lies behind it.
        archive.continue_behind(place);
    }
    let segments = archive.shelf().clone();
    let (archived, archived_to) = watch::channel(archive.head());
    let segments_kept = shared.config().archive.segments_kept;

    let view = Arc::new(state);
    let core = Core::new(
        CoreConfig {
            me: node,
            cluster_id,
            told: told.iter().map(|peer| Address { id: peer.id, key: peer.key, grpc: peer.grpc.clone() }).collect(),
            signer: shared.folder().signer(),
            boot: random()?,
            beat_ms: founding.beat_ms,
            machine_timeout_ms: founding.machine_timeout_ms,
            rules: shared.config().newest_rules(),
        },
        view.clone(),
    );
    let (views, views_of) = watch::channel(view.clone());
    let (status, status_of) = watch::channel(NodeView::default());
    let directory = Arc::new(Directory::new(views_of.clone(), status_of.clone(), told));
    shared.links().start(cluster_id, node, era.clone(), directory.clone(), views_of.clone())?;
    let relay = Arc::new(Relay::new(shared.links().clone()));
    let first_context = u64::from_le_bytes(random()?);
    let (block_start, block_start_of) = watch::channel(None);
    let recent = Arc::default();
    let (replica, threads) = Replica::start(Setup {
        replica: replica::Replica::new(consensus, core, view, first_context, compaction),
        applier: Applier::new(machine, shared.config().newest_rules(), start.term, start.members),
        writer,
        snapshots: snapshots.clone(),
        keeper: Keeper::new(archive, segments_kept),
        archived,
        block_start,
        recent: Arc::clone(&recent),
        links: shared.links().clone(),
        relay: relay.clone(),
        referee: Arc::new(Referee::new(shared.artifacts().clone())),
        directory: directory.clone(),
        events: shared.events().clone(),
        history: shared.history().clone(),
        metrics: shared.metrics().clone(),
        live: shared.live().clone(),
        views,
        status,
        fatal,
        runtime: tokio::runtime::Handle::current(),
    })
    .map_err(|error| format!("start the threads of the replica: {error}"))?;
    let fetching = Fetching {
        shelf: segments.clone(),
        head: archived_to.clone(),
        begins: (!era.is_empty()).then(|| Head::restored(0, 0, &era).hash),
        views: views_of.clone(),
        links: shared.links().clone(),
        node: matrixai_state::ids::NodeId(node),
        segments_kept,
    };
    tokio::spawn(fetching.run(shared.clone()));
    tokio::spawn(retention::run(shared.clone(), shared.config().artifacts.keep_days));
    tracing::info!(node, cluster = hex::encode(cluster_id), wall_ms = clock::wall_ms(), "part of a cluster");
    shared.started(Running {
        genesis: founding,
        cluster_id,
        node,
        era,
        directory,
        replica,
        relay,
        views: views_of,
        status: status_of,
        snapshots,
        segments,
        archived: archived_to,
        block_start: block_start_of,
        recent,
    });
    tokio::spawn(shared.clone().catch_up());
    Ok(threads)
}

/// Opens the log, unless it is not the one that this folder once had.
fn open_log(shared: &Shared, config: NodeConfig, start: &Start) -> Result<Node<EngineStore>, String> {
    let folder = shared.folder();
    let path = folder.raft();
    let begun = folder.log_begun().map_err(|error| error.to_string())?;
    let lost = || {
        format!(
            "the log in {} is gone, although this coordinator has acknowledged entries in it: it must not come back under \
             its id. A lost disk means a new id: start with an empty data folder and have the new node added. Only if somebody \
             has put files into that folder, take them out and start again",
            path.display()
        )
    };
    // A folder that is not there must not be made anew before anybody has looked.
    if begun && !path.exists() {
        return Err(lost());
    }
    let store = EngineStore::open(&path).map_err(|error| error.to_string())?;
    shared.metrics().show_log_syncs(store.syncs());
    if begun && store.identity().node == 0 {
        return Err(lost());
    }
    let node = Node::open(config, store, start).map_err(|error| format!("{}: {error}", path.display()))?;
    if !begun {
        folder.begin_log().map_err(|error| error.to_string())?;
    }
    Ok(node)
}

/// This node's number: in the genesis, or the one that it was given when it joined.
pub(super) fn own_number(shared: &Shared, state: &State) -> Result<u64, String> {
    let key = shared.node_signer().public_key();
    let own = state.genesis_config().nodes.iter().find(|node| node.key == key).map(|node| node.id.0);
    let seat = shared.folder().seat().map_err(|error| error.to_string())?;
    own.or(seat.map(|seat| seat.node)).ok_or_else(|| {
        format!("the genesis does not name this coordinator's node key {}; see its ready line", hex::encode(key))
    })
}

/// What applies the log behind a genesis: entries of a former version are that version's.
fn begun_with(machine: StateMachine, log: &Node<EngineStore>) -> Result<StateMachine, String> {
    if machine.state().index() > 0 {
        return Ok(machine);
    }
    let oldest = log.oldest_data().map_err(|error| error.to_string())?;
    let by = oldest.and_then(|entry| rules::switch::of_entry(&entry)).unwrap_or(rules::NEWEST);
    StateMachine::begun_by(by, machine.state().clone()).map_err(|error| error.to_string())
}
