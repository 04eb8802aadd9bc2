//! The cheaply cloned handle that every service holds. It gives access to the configuration, views
//! of the state, the replica and the stores.
//!
//! A coordinator starts serving before it belongs to a cluster, so that `Cluster.Init` can be
//! called. Until then, everything that needs a cluster returns UNAVAILABLE. This module makes no
//! decisions.

use crate::{
    actors::ReplicaHandle,
    aggregator::Aggregator,
    archive::{ArchiveHead, SealedFiles},
    artifacts::ArtifactStore,
    blocks::BlockStart,
    bootstrap::BootstrapKey,
    chain_link::ChainLink,
    config::Config,
    data_dir::DataDir,
    directory::Directory,
    events::EventRing,
    history::History,
    ingress,
    installer::bundle::Bundle,
    links::Links,
    live::LiveState,
    log_budget::LogBudget,
    new_keys::NewKeyLimiter,
    quorum::{NodeView, Peer},
    reads::ReadMode,
    records::{Reader, RecordStore},
    relay::Relay,
    replies::CONSISTENCY,
    snapshots::SnapshotStore,
    submission::Waiter,
    telemetry::Metrics,
    verifier::Verifier,
    witness::RecentEntries,
};
use matrixai_proto::{
    envelope::Signer,
    v1::{Envelope, PeerClaim},
};
use matrixai_state::{Genesis, State, ids::JobId, rules};
use matrixai_transport::{Caller, Certificates};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot, watch};
use tonic::{Status, metadata::MetadataMap};

/// The delay between a newly started coordinator's attempts to catch up with the committed log.
const CATCH_UP_RETRY_DELAY: Duration = Duration::from_millis(100);
const UNINITIALISED: &str = "not initialised: run matrixai cluster init";

/// A handle to everything that this coordinator's services share.
#[derive(Debug, Clone)]
pub(crate) struct Shared(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    config: Config,
    data_dir: DataDir,
    signer: Signer,
    bootstrap_key: Option<BootstrapKey>,
    running: OnceLock<Running>,
    /// The channel that asks the main task to bootstrap the cluster.
    bootstrap_requests: mpsc::Sender<BootstrapRequest>,
    stopping: watch::Receiver<bool>,
    events: Arc<EventRing>,
    certificates: Option<Arc<Certificates>>,
    links: Arc<Links>,
    artifacts: ArtifactStore,
    history: Arc<History>,
    metrics: Arc<Metrics>,
    live: Arc<LiveState>,
    initialised: watch::Sender<bool>,
    verifier: Verifier<Waiter>,
    new_key_limiter: NewKeyLimiter,
    log_budget: LogBudget,
    aggregator: Aggregator,
    chain: ChainLink,
    bundle: Bundle,
    notice: OnceLock<String>,
    /// Set once this coordinator has applied everything that was committed while it was offline.
    caught_up: OnceLock<()>,
}

/// A request to bootstrap a cluster, with its reply channel.
#[derive(Debug)]
pub(crate) struct BootstrapRequest {
    pub(crate) genesis: Vec<u8>,
    /// The signed claim that proves that the operator is authorised to bootstrap the cluster.
    pub(crate) claim: Option<Envelope>,
    pub(crate) answer: oneshot::Sender<Result<(), Status>>,
}

/// The components that exist once this coordinator belongs to a cluster.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) genesis: Genesis,
    pub(crate) cluster_id: [u8; 32],
    /// This coordinator's node id.
    pub(crate) node: u64,
    /// The hash of the snapshot from which the cluster was restored; see
    /// [`crate::data_dir::DataDir::era`].
    pub(crate) era: Vec<u8>,
    /// The wall-clock time at which this data directory was restored, in ms.
    pub(crate) restored_ms: Option<u64>,
    /// The directory of all coordinators, including this one.
    pub(crate) directory: Arc<Directory>,
    pub(crate) replica: ReplicaHandle,
    pub(crate) relay: Arc<Relay>,
    pub(crate) views: watch::Receiver<Arc<State>>,
    pub(crate) status: watch::Receiver<NodeView>,
    pub(crate) snapshots: SnapshotStore,
    /// The records of everything that has retired from the state.
    pub(crate) records: Arc<RecordStore>,
    /// The sealed files of the log archive.
    pub(crate) archive_files: Arc<SealedFiles>,
    /// The log position up to which this coordinator has archived the log.
    pub(crate) archived: watch::Receiver<ArchiveHead>,
    /// The starting state of the newest block that this coordinator has hashed completely.
    pub(crate) block_start: watch::Receiver<Option<BlockStart>>,
    /// The newest entries and their outcomes.
    pub(crate) recent: Arc<RecentEntries>,
}

/// The components from which a [`Shared`] is built.
#[derive(Debug)]
pub(crate) struct SharedParts {
    pub(crate) config: Config,
    pub(crate) data_dir: DataDir,
    pub(crate) bootstrap_key: Option<BootstrapKey>,
    pub(crate) bootstrap_requests: mpsc::Sender<BootstrapRequest>,
    pub(crate) stopping: watch::Receiver<bool>,
    pub(crate) certificates: Option<Arc<Certificates>>,
    pub(crate) links: Arc<Links>,
    pub(crate) artifacts: ArtifactStore,
    pub(crate) history: Arc<History>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Shared {
    pub(crate) fn new(parts: SharedParts) -> Self {
        let SharedParts {
            config,
            data_dir,
            bootstrap_key,
            bootstrap_requests,
            stopping,
            certificates,
            links,
            artifacts,
            history,
            metrics,
        } = parts;
        let signer = data_dir.signer();
        let (running, events, live) =
            (OnceLock::new(), EventRing::new(), Arc::new(LiveState::default()));
        let new_key_limiter = NewKeyLimiter::new(&config.strangers);
        let aggregator =
            Aggregator::new(data_dir.gradients(), Arc::clone(&metrics), data_dir.signer());
        let chain = ChainLink::new(&signer, config.chain.poll_interval());
        let bundle = Bundle::new(config.public.release_bundle.clone());
        Self(Arc::new(Inner {
            config,
            data_dir,
            signer,
            bootstrap_key,
            running,
            bootstrap_requests,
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
            new_key_limiter,
            log_budget: LogBudget::new(),
            aggregator,
            chain,
            bundle,
            notice: OnceLock::new(),
            caught_up: OnceLock::new(),
        }))
    }

    /// Returns the release bundle, which is empty if none is configured.
    pub(crate) fn bundle(&self) -> &Bundle {
        &self.0.bundle
    }

    /// Sets a notice for the operator, which every status response includes.
    pub(crate) fn notify_operator(&self, notice: String) {
        // Only the first notice for the operator is kept, and later ones are ignored.
        let _ = self.0.notice.set(notice);
    }

    /// Returns the operator notice, or an empty string if there is none.
    pub(crate) fn notice(&self) -> &str {
        self.0.notice.get().map_or("", String::as_str)
    }

    /// Marks this coordinator as a member of a cluster. This happens once per process.
    pub(crate) fn started(&self, running: Running) {
        let first = self.0.running.set(running).is_ok();
        assert!(first, "a process bootstraps or opens only one cluster");
        self.0.initialised.send_replace(true);
    }

    /// Resolves once this coordinator belongs to a cluster.
    pub(crate) async fn initialised(&self) {
        let mut initialised = self.0.initialised.subscribe();
        // The sender lives as long as this handle, so waiting cannot fail.
        let _ = initialised.wait_for(|initialised| *initialised).await;
    }

    /// Returns the components that require a cluster.
    ///
    /// # Errors
    /// Returns UNAVAILABLE if there is no cluster yet.
    pub(crate) fn running(&self) -> Result<&Running, Status> {
        self.0.running.get().ok_or_else(|| Status::unavailable(UNINITIALISED))
    }

    /// Whether this coordinator is on standby, refusing clients until all coordinators have been
    /// upgraded.
    pub(crate) fn is_on_standby(&self) -> bool {
        self.0.running.get().is_some_and(|running| running.views.borrow().is_former())
    }

    /// Checks that a peer that supports the rules version `by` can participate under the rules in
    /// effect.
    ///
    /// # Errors
    /// Returns FAILED_PRECONDITION if the peer's release is too old.
    pub(crate) fn check_peer_rules(&self, by: u32) -> Result<(), Status> {
        let in_effect = self.running()?.views.borrow().rules_version();
        if in_effect < rules::FIRST || by >= in_effect {
            return Ok(());
        }
        let what = format!(
            "rules {in_effect} are in effect, which this coordinator's release does not support: \
             install the newer release"
        );
        Err(Status::failed_precondition(what))
    }

    /// Returns a linearizable view, which includes everything acknowledged before this call.
    ///
    /// # Errors
    /// Returns UNAVAILABLE without a cluster or a quorum, and RESOURCE_EXHAUSTED if too many reads
    /// are waiting.
    pub(crate) async fn view(&self) -> Result<Arc<State>, Status> {
        self.running()?.replica.view(ReadMode::Linearizable).await
    }

    /// Waits until this coordinator has applied everything that was committed while it was offline.
    pub(crate) async fn catch_up(self) {
        while self.view().await.is_err() {
            tokio::time::sleep(CATCH_UP_RETRY_DELAY).await;
        }
        // The flag that says that this coordinator has caught up is set only once, so later calls
        // are ignored.
        let _ = self.0.caught_up.set(());
    }

    /// Whether this coordinator has caught up with the committed log since it started.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.0.caught_up.get().is_some()
    }

    /// Returns the ledger time to report to clients, in milliseconds. This is normally the time of
    /// the newest entry. On an idle cluster that entry can be 30 seconds old, and a deadline
    /// computed from it might already have passed, so the ledger clock fills the gap.
    pub(crate) fn ledger_ms(&self, state: &State) -> u64 {
        let clock_ms = self.running().map_or(0, |running| running.status.borrow().ledger_ms);
        let gap_ms = clock_ms.saturating_sub(state.now_ms());
        // The gap is capped because a longer one means that there is no quorum, and signed reads
        // are then still checked against the state's time.
        let filled_ms = if gap_ms > 2 * state.genesis_config().beat_ms {
            gap_ms.min(crate::core::IDLE_BEACON_INTERVAL_MS)
        } else {
            0
        };
        state.now_ms().saturating_add(filled_ms)
    }

    /// Returns this coordinator's newest local view, which may be stale.
    ///
    /// # Errors
    /// Returns UNAVAILABLE if there is no cluster yet.
    pub(crate) fn stale_view(&self) -> Result<Arc<State>, Status> {
        Ok(self.running()?.views.borrow().clone())
    }

    /// Returns a view with the consistency that the request's [`CONSISTENCY`] metadata selects.
    ///
    /// # Errors
    /// Fails like [`Shared::view`], and returns INVALID_ARGUMENT for an unknown consistency.
    pub(crate) async fn view_for(&self, metadata: &MetadataMap) -> Result<Arc<State>, Status> {
        let mode = match metadata.get(CONSISTENCY).map(|value| value.to_str()) {
            None | Some(Ok("linearizable")) => ReadMode::Linearizable,
            Some(Ok("stale")) => return self.stale_view(),
            Some(value) => value.ok().and_then(parse_bounded).ok_or_else(|| {
                let modes = "\"linearizable\", \"bounded:MILLISECONDS\" or \"stale\"";
                Status::invalid_argument(format!("{CONSISTENCY} must be {modes}"))
            })?,
        };
        self.running()?.replica.view(mode).await
    }

    /// Subscribes to new views of the state, starting with the current one.
    ///
    /// # Errors
    /// Returns UNAVAILABLE if there is no cluster yet.
    pub(crate) fn subscribe(&self) -> Result<watch::Receiver<Arc<State>>, Status> {
        Ok(self.running()?.views.clone())
    }

    /// Returns the bootstrap key, or `None` if no cluster may be bootstrapped here.
    pub(crate) fn bootstrap_key(&self) -> Option<&BootstrapKey> {
        self.0.bootstrap_key.as_ref()
    }

    /// Bootstraps the cluster of this genesis.
    ///
    /// # Errors
    /// Fails if the claim, the genesis or the data directory is invalid, or if the genesis does not
    /// list this coordinator correctly.
    pub(crate) async fn bootstrap(
        &self,
        genesis: Vec<u8>,
        claim: Option<Envelope>,
    ) -> Result<(), Status> {
        let (answer, answered) = oneshot::channel();
        let stopping = || Status::unavailable("the coordinator is stopping");
        self.0
            .bootstrap_requests
            .send(BootstrapRequest { genesis, claim, answer })
            .await
            .map_err(|_| stopping())?;
        answered.await.map_err(|_| stopping())?
    }

    /// Returns the queue of envelopes that await signature verification.
    pub(crate) fn verifier(&self) -> &Verifier<Waiter> {
        &self.0.verifier
    }

    /// Returns the rate limiter for keys that have no account.
    pub(crate) fn new_key_limiter(&self) -> &NewKeyLimiter {
        &self.0.new_key_limiter
    }

    /// Returns the bytes that this coordinator has admitted to the log lately.
    pub(crate) fn log_budget(&self) -> &LogBudget {
        &self.0.log_budget
    }

    /// Runs a query over a view and its records on a blocking thread.
    ///
    /// # Errors
    /// Fails like the query, and returns UNAVAILABLE if there is no cluster yet.
    pub(crate) async fn read_records<T: Send + 'static>(
        &self,
        view: Arc<State>,
        query: impl FnOnce(&Reader<'_>) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        // Snapshots and artifacts need the blocking threads too.
        static QUERIES: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(32);
        let (records, permit) = (Arc::clone(&self.running()?.records), QUERIES.acquire().await);
        let work = move || {
            let _permit = permit;
            query(&records.reader(&view))
        };
        let done = tokio::task::spawn_blocking(work).await;
        done.map_err(|error| Status::internal(format!("the query failed: {error}")))?
    }

    /// Returns a view with all rows of a job, even if it has retired. The job is absent from the result
    /// only if it does not exist.
    ///
    /// # Errors
    /// Returns UNAVAILABLE or DATA_LOSS if the job may be in a record that this coordinator lacks.
    pub(crate) async fn with_job(
        &self,
        view: Arc<State>,
        job: JobId,
    ) -> Result<Arc<State>, Status> {
        if view.is_resident(job) || view.records_end() == 0 {
            return Ok(view);
        }
        self.read_records(view, move |reader| {
            let mut state = reader.view().clone();
            reader.restore_job(&mut state, job)?;
            Ok(Arc::new(state))
        })
        .await
    }

    /// Returns the aggregator of step-synchronous training jobs.
    pub(crate) fn aggregator(&self) -> &Aggregator {
        &self.0.aggregator
    }

    /// Returns the key for the reserve contract, and this coordinator's knowledge of the chain.
    pub(crate) fn chain(&self) -> &ChainLink {
        &self.0.chain
    }

    /// Returns the coordinator's configuration.
    pub(crate) fn config(&self) -> &Config {
        &self.0.config
    }

    /// Returns the data directory.
    pub(crate) fn data_dir(&self) -> &DataDir {
        &self.0.data_dir
    }

    /// Returns the cluster's genesis.
    ///
    /// # Errors
    /// Returns UNAVAILABLE if there is no cluster yet.
    pub(crate) fn genesis(&self) -> Result<&Genesis, Status> {
        Ok(&self.running()?.genesis)
    }

    /// Returns the cluster id, which is the hash of the genesis.
    ///
    /// # Errors
    /// Returns UNAVAILABLE if there is no cluster yet.
    pub(crate) fn cluster_id(&self) -> Result<[u8; 32], Status> {
        Ok(self.running()?.cluster_id)
    }

    /// Returns this coordinator's node id.
    ///
    /// # Errors
    /// Returns UNAVAILABLE if there is no cluster yet.
    pub(crate) fn node(&self) -> Result<u64, Status> {
        Ok(self.running()?.node)
    }

    /// Returns the coordinator with this node id.
    pub(crate) fn peer(&self, id: u64) -> Option<Peer> {
        self.0.running.get()?.directory.peer(id)
    }

    /// Returns the signer for the node key.
    pub(crate) fn node_signer(&self) -> &Signer {
        &self.0.signer
    }

    /// Returns the connections to the other coordinators.
    pub(crate) fn links(&self) -> &Arc<Links> {
        &self.0.links
    }

    /// Verifies the claim that opens a peer's stream, and that the connection belongs to that peer.
    /// Returns the claim's payload. `caller` comes from the request's extensions.
    ///
    /// # Errors
    /// Returns UNAUTHENTICATED with the reason.
    pub(crate) fn check_peer_claim(
        &self,
        claim: Option<&Envelope>,
        caller: Option<&Caller>,
    ) -> Result<PeerClaim, Status> {
        let running = self.running()?;
        let state = running.views.borrow().clone();
        ingress::peer_claim(claim, caller, &state, (running.node, &running.era), &running.directory)
    }

    /// Returns the servers' TLS certificates, or `None` in plaintext mode.
    pub(crate) fn certificates(&self) -> Option<&Arc<Certificates>> {
        self.0.certificates.as_ref()
    }

    /// Checks that a peer whose stream was accepted has not been removed from the cluster since.
    ///
    /// # Errors
    /// Returns UNAUTHENTICATED with the refusal `node_removed`.
    pub(crate) fn check_peer_admitted(&self, from: u64) -> Result<(), Status> {
        if self.running()?.directory.has_left(from) { Err(ingress::removed_node()) } else { Ok(()) }
    }

    /// Returns the buffer of recent events.
    pub(crate) fn events(&self) -> &Arc<EventRing> {
        &self.0.events
    }

    /// Returns the artifact store.
    pub(crate) fn artifacts(&self) -> &ArtifactStore {
        &self.0.artifacts
    }

    /// Returns the account statement index.
    pub(crate) fn history(&self) -> &Arc<History> {
        &self.0.history
    }

    /// Returns the metrics served at `/metrics`.
    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.0.metrics
    }

    /// Returns the soft state for live displays, such as task progress and peer liveness.
    pub(crate) fn live(&self) -> &Arc<LiveState> {
        &self.0.live
    }

    /// Resolves when the coordinator shuts down. Long-lived streams must end then, or they would
    /// block the server's shutdown.
    pub(crate) async fn stopping(&self) {
        let mut stopping = self.0.stopping.clone();
        // An error means that the main task has exited, which also counts as shutting down.
        let _ = stopping.wait_for(|stopping| *stopping).await;
    }
}

/// Parses the read consistency `bounded:MS`, which accepts a state that is up to MS milliseconds
/// stale.
fn parse_bounded(consistency: &str) -> Option<ReadMode> {
    let age_ms = consistency.strip_prefix("bounded:")?.parse().ok()?;
    Some(ReadMode::Bounded { age_ms })
}
