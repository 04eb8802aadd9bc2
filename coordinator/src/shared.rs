//! What every service of this coordinator holds: a cheap handle to configuration, views of the state, the way to the
//! replica, and the stores.
//!
//! A coordinator serves before it belongs to a cluster (somebody has to call `Cluster.Init`), so everything that needs
//! one answers UNAVAILABLE until then. Nothing here decides anything.

use crate::{
    actors::Replica,
    archive::{Head, Shelf},
    artifacts::Artifacts,
    blocks::BlockStart,
    catalogue::Catalogue,
    config::Config,
    directory::Directory,
    edge,
    events::EventRing,
    founding::FoundingKey,
    history::History,
    identity::Folder,
    links::Links,
    live::Live,
    quorum::{NodeView, Peer},
    reads::ReadMode,
    relay::Relay,
    replies::CONSISTENCY,
    snapshots::Snapshots,
    strangers::Strangers,
    submission::Waits,
    telemetry::Metrics,
    verifier::Verifier,
    witness::RecentEntries,
};
use matrixai_proto::{
    envelope::Signer,
    v1::{Envelope, PeerClaim},
};
use matrixai_state::{Genesis, State, rules};
use matrixai_transport::{Caller, Certificates};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot, watch};
use tonic::{Status, metadata::MetadataMap};

/// Between two tries of a coordinator that has just started to learn what was decided.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);
const UNINITIALISED: &str = "not initialised: run matrixai cluster init";

/// Handle to everything that this coordinator's services share.
#[derive(Debug, Clone)]
pub(crate) struct Shared(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    config: Config,
    folder: Folder,
    signer: Signer,
    founding_key: Option<FoundingKey>,
    running: OnceLock<Running>,
    /// Asks the main task to found the cluster.
    founding: mpsc::Sender<Founding>,
    stopping: watch::Receiver<bool>,
    events: Arc<EventRing>,
    certificates: Option<Arc<Certificates>>,
    links: Arc<Links>,
    artifacts: Artifacts,
    history: Arc<History>,
    metrics: Arc<Metrics>,
    live: Arc<Live>,
    initialised: watch::Sender<bool>,
    verifier: Verifier<Waits>,
    strangers: Strangers,
    catalogue: Catalogue,
    notice: OnceLock<String>,
    /// Set once it has applied what was decided while it was away.
    caught_up: OnceLock<()>,
}

/// A wish to found a cluster, with the place for its answer.
#[derive(Debug)]
pub(crate) struct Founding {
    pub(crate) genesis: Vec<u8>,
    /// Shows that the operator wants it.
    pub(crate) claim: Option<Envelope>,
    pub(crate) answer: oneshot::Sender<Result<(), Status>>,
}

/// What exists once this coordinator belongs to a cluster.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) genesis: Genesis,
    pub(crate) cluster_id: [u8; 32],
    /// This coordinator's number.
    pub(crate) node: u64,
    /// The snapshot that its data began again from; see [`crate::identity::Folder::era`].
    pub(crate) era: Vec<u8>,
    /// Every coordinator of the cluster, this one included.
    pub(crate) directory: Arc<Directory>,
    pub(crate) replica: Replica,
    pub(crate) relay: Arc<Relay>,
    pub(crate) views: watch::Receiver<Arc<State>>,
    pub(crate) status: watch::Receiver<NodeView>,
    pub(crate) snapshots: Snapshots,
    /// The sealed segments of the log.
    pub(crate) segments: Arc<Shelf>,
    /// Where the archive's own segments end.
    pub(crate) archived: watch::Receiver<Head>,
    /// What the newest block begins with that this coordinator has followed whole.
    pub(crate) block_start: watch::Receiver<Option<BlockStart>>,
    /// The newest entries with their outcomes.
    pub(crate) recent: Arc<RecentEntries>,
}

/// The stores and switches a [`Shared`] is made of.
#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) config: Config,
    pub(crate) folder: Folder,
    pub(crate) founding_key: Option<FoundingKey>,
    pub(crate) founding: mpsc::Sender<Founding>,
    pub(crate) stopping: watch::Receiver<bool>,
    pub(crate) certificates: Option<Arc<Certificates>>,
    pub(crate) links: Arc<Links>,
    pub(crate) artifacts: Artifacts,
    pub(crate) history: Arc<History>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Shared {
    pub(crate) fn new(parts: Parts) -> Self {
        let Parts {
            config,
            folder,
            founding_key,
            founding,
            stopping,
            certificates,
            links,
            artifacts,
            history,
            metrics,
        } = parts;
        let signer = folder.signer();
        let (running, events, live) = (OnceLock::new(), EventRing::new(), Arc::new(Live::default()));
        let strangers = Strangers::new(&config.strangers);
        Self(Arc::new(Inner {
            config,
            folder,
            signer,
            founding_key,
            running,
            founding,
            stopping,
            events,
            certificates,
            links,
            artifacts,
            history,
            metrics,
            live,
            initialised: watch::Sender::new(false),
            verifier: Verifier::default(),
            strangers,
            catalogue: Catalogue::default(),
            notice: OnceLock::new(),
            caught_up: OnceLock::new(),
        }))
    }

    /// Shows the operator one sentence wherever the status is asked for.
    pub(crate) fn notify_operator(&self, notice: String) {
        // The first one says enough.
        let _ = self.0.notice.set(notice);
    }

    /// That sentence; empty when there is none.
    pub(crate) fn notice(&self) -> &str {
        self.0.notice.get().map_or("", String::as_str)
    }

    /// From here on this coordinator is part of a cluster. Happens once in the life of a process.
    pub(crate) fn started(&self, running: Running) {
        let first = self.0.running.set(running).is_ok();
        assert!(first, "a process founds or opens one cluster");
        self.0.initialised.send_replace(true);
    }

    /// Resolves when this coordinator is part of a cluster.
    pub(crate) async fn initialised(&self) {
        let mut initialised = self.0.initialised.subscribe();
        // The sender lives as long as this handle, so waiting cannot fail.
        let _ = initialised.wait_for(|initialised| *initialised).await;
    }

    /// The cluster's part.
    ///
    /// # Errors
    /// UNAVAILABLE while there is no cluster.
    pub(crate) fn running(&self) -> Result<&Running, Status> {
        self.0.running.get().ok_or_else(|| Status::unavailable(UNINITIALISED))
    }

    /// Whether this coordinator stands by until all others have its program, and answers nobody meanwhile.
    pub(crate) fn stands_by(&self) -> bool {
        self.0.running.get().is_some_and(|running| running.views.borrow().is_former())
    }

    /// Checks that a coordinator whose program applies these rules can take part in what is in effect.
    ///
    /// # Errors
    /// FAILED_PRECONDITION for one that has an old program although all others have a newer one.
    pub(crate) fn still_understood(&self, by: u32) -> Result<(), Status> {
        let in_effect = self.running()?.views.borrow().rules_version();
        if in_effect < rules::FIRST || by >= in_effect {
            return Ok(());
        }
        let what = format!(
            "rules {in_effect} are in effect, which this coordinator's program does not know: install the newer one"
        );
        Err(Status::failed_precondition(what))
    }

    /// A linearizable view: it contains everything that was acknowledged before this call.
    ///
    /// # Errors
    /// UNAVAILABLE without a cluster or a quorum; RESOURCE_EXHAUSTED when too many wait already.
    pub(crate) async fn view(&self) -> Result<Arc<State>, Status> {
        self.running()?.replica.view(ReadMode::Linearizable).await
    }

    /// Waits until this coordinator has applied what was decided while it was away.
    pub(crate) async fn catch_up(self) {
        while self.view().await.is_err() {
            tokio::time::sleep(CATCH_UP_PAUSE).await;
        }
        // Said once.
        let _ = self.0.caught_up.set(());
    }

    /// Whether it has, since it started.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.0.caught_up.get().is_some()
    }

    /// The ledger time that callers are told, ms. Normally that is the time of the state's newest entry. In an idle cluster that entry is
    /// up to half a minute old, and a deadline computed from it might already have passed, so the ledger's clock fills the gap.
    pub(crate) fn ledger_ms(&self, state: &State) -> u64 {
        let clock_ms = self.running().map_or(0, |running| running.status.borrow().ledger_ms);
        let gap_ms = clock_ms.saturating_sub(state.now_ms());
        // A longer gap means that there is no quorum, and signed reads are then still checked against the state's time.
        let filled_ms = if gap_ms > 2 * state.genesis_config().beat_ms { gap_ms.min(crate::core::IDLE_BEAT_MS) } else { 0 };
        state.now_ms().saturating_add(filled_ms)
    }

    /// This coordinator's own newest view, which may be behind.
    ///
    /// # Errors
    /// UNAVAILABLE without a cluster.
    pub(crate) fn stale_view(&self) -> Result<Arc<State>, Status> {
        Ok(self.running()?.views.borrow().clone())
    }

    /// The view that a request's metadata ask for under [`CONSISTENCY`].
    ///
    /// # Errors
    /// Those of [`Shared::view`]; INVALID_ARGUMENT for another consistency.
    pub(crate) async fn view_for(&self, metadata: &MetadataMap) -> Result<Arc<State>, Status> {
        let mode = match metadata.get(CONSISTENCY).map(|value| value.to_str()) {
            None | Some(Ok("linearizable")) => ReadMode::Linearizable,
            Some(Ok("stale")) => return self.stale_view(),
            Some(value) => value.ok().and_then(bound).ok_or_else(|| {
                let modes = "\"linearizable\", \"bounded:MILLISECONDS\" or \"stale\"";
                Status::invalid_argument(format!("{CONSISTENCY} is {modes}"))
            })?,
        };
        self.running()?.replica.view(mode).await
    }

    /// Every new view as it is applied; the newest at once.
    ///
    /// # Errors
    /// UNAVAILABLE without a cluster.
    pub(crate) fn subscribe(&self) -> Result<watch::Receiver<Arc<State>>, Status> {
        Ok(self.running()?.views.clone())
    }

    /// The key with which a cluster may be founded here; none where that is not to be.
    pub(crate) fn founding_key(&self) -> Option<&FoundingKey> {
        self.0.founding_key.as_ref()
    }

    /// Founds the cluster of this genesis.
    ///
    /// # Errors
    /// What is wrong with the claim, the genesis, the folder, or this coordinator's place in it.
    pub(crate) async fn found(&self, genesis: Vec<u8>, claim: Option<Envelope>) -> Result<(), Status> {
        let (answer, answered) = oneshot::channel();
        let stopping = || Status::unavailable("the coordinator is stopping");
        self.0.founding.send(Founding { genesis, claim, answer }).await.map_err(|_| stopping())?;
        answered.await.map_err(|_| stopping())?
    }

    /// The queue of envelopes whose signatures are to be checked.
    pub(crate) fn verifier(&self) -> &Verifier<Waits> {
        &self.0.verifier
    }

    /// What keys that nobody has may still do.
    pub(crate) fn strangers(&self) -> &Strangers {
        &self.0.strangers
    }

    /// Owners and names of all jobs.
    pub(crate) fn catalogue(&self) -> &Catalogue {
        &self.0.catalogue
    }

    /// Settings.
    pub(crate) fn config(&self) -> &Config {
        &self.0.config
    }

    /// The data folder.
    pub(crate) fn folder(&self) -> &Folder {
        &self.0.folder
    }

    /// The cluster's genesis.
    ///
    /// # Errors
    /// UNAVAILABLE without a cluster.
    pub(crate) fn genesis(&self) -> Result<&Genesis, Status> {
        Ok(&self.running()?.genesis)
    }

    /// SHA-256 of the genesis.
    ///
    /// # Errors
    /// UNAVAILABLE without a cluster.
    pub(crate) fn cluster_id(&self) -> Result<[u8; 32], Status> {
        Ok(self.running()?.cluster_id)
    }

    /// This coordinator's number in genesis.
    ///
    /// # Errors
    /// UNAVAILABLE without a cluster.
    pub(crate) fn node(&self) -> Result<u64, Status> {
        Ok(self.running()?.node)
    }

    /// The coordinator of this id.
    pub(crate) fn peer(&self, id: u64) -> Option<Peer> {
        self.0.running.get()?.directory.peer(id)
    }

    /// The node's key.
    pub(crate) fn node_signer(&self) -> &Signer {
        &self.0.signer
    }

    /// Connections to the other coordinators, and the claims that begin their streams.
    pub(crate) fn links(&self) -> &Arc<Links> {
        &self.0.links
    }

    /// Checks the claim that a stream from another coordinator begins with, and that the stream is that coordinator's;
    /// answers it. `caller` is what the request's extensions hold.
    ///
    /// # Errors
    /// UNAUTHENTICATED says what is wrong with it.
    pub(crate) fn check_peer_claim(
        &self,
        claim: Option<&Envelope>,
        caller: Option<&Caller>,
    ) -> Result<PeerClaim, Status> {
        let running = self.running()?;
        let state = running.views.borrow().clone();
        edge::peer_claim(claim, caller, &state, (running.node, &running.era), &running.directory)
    }

    /// What the servers show to callers; none where plaintext is spoken.
    pub(crate) fn certificates(&self) -> Option<&Arc<Certificates>> {
        self.0.certificates.as_ref()
    }

    /// Checks that a coordinator whose stream was accepted has not left the cluster since.
    ///
    /// # Errors
    /// UNAUTHENTICATED with the refusal `node_removed`.
    pub(crate) fn still_admitted(&self, from: u64) -> Result<(), Status> {
        if self.running()?.directory.has_left(from) { Err(edge::removed()) } else { Ok(()) }
    }

    /// The newest events.
    pub(crate) fn events(&self) -> &Arc<EventRing> {
        &self.0.events
    }

    /// Files by content.
    pub(crate) fn artifacts(&self) -> &Artifacts {
        &self.0.artifacts
    }

    /// The index of statements.
    pub(crate) fn history(&self) -> &Arc<History> {
        &self.0.history
    }

    /// Figures for `/metrics`.
    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.0.metrics
    }

    /// Soft state for live views: progress of what runs, and when peers were heard.
    pub(crate) fn live(&self) -> &Arc<Live> {
        &self.0.live
    }

    /// Resolves when the coordinator stops; long streams end on it, or they would hold the server open.
    pub(crate) async fn stopping(&self) {
        let mut stopping = self.0.stopping.clone();
        // An error means that the main task is gone, which is stopping too.
        let _ = stopping.wait_for(|stopping| *stopping).await;
    }
}

/// The mode that `bounded:MS` asks for.
fn bound(consistency: &str) -> Option<ReadMode> {
    let age_ms = consistency.strip_prefix("bounded:")?.parse().ok()?;
    Some(ReadMode::Bounded { age_ms })
}
