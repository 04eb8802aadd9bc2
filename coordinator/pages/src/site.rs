//! The state shared by all requests: cluster access, the local agent if there is one, and caches.

use crate::{
    evaluation::Evaluation,
    host::{Gateway, LocalAgent, ServiceChannel},
    submitted::Submitted,
};
use matrixai_proto::v1::{self, cluster_client::ClusterClient, jobs_client::JobsClient};
use matrixai_proto::{
    artifacts::Download,
    envelope::{MEMBER, random},
};
use matrixai_protocol::Hash;
use prost::Message as _;
use std::{
    collections::VecDeque,
    ops::Deref,
    sync::{
        Arc, Once,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Mutex, OnceCell, Semaphore, watch};
use tonic::{
    Code, Request, Response, Status,
    codegen::http::HeaderValue,
    metadata::{AsciiMetadataValue, BinaryMetadataValue},
};

/// The time limit for one coordinator before the next is tried. It exceeds the three seconds that a
/// machine has to return a task's output.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// The time limit for a training job's live progress, after which a page does without it.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum size of a gRPC response, in bytes. It fits a job with a thousand rounds of 256
/// deltas.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The maximum number of browsers subscribed to changes. Further browsers poll on a timer.
const LISTENERS_MAX: usize = 512;
/// The maximum number of stored files of task results (artifacts) that are read concurrently.
const READERS_MAX: usize = 4;
/// The number of form submissions remembered for deduplication. This is more than a person submits
/// during the time in which a form can be resubmitted.
const FORMS_MAX: usize = 4_096;
/// The lifetime of the membership claims that the host signs, in milliseconds. It outlasts a long download.
const HOST_CLAIM_MS: u64 = 3_600_000;

/// The web site of one cluster, as one visitor reads it.
#[derive(Debug)]
pub struct Site {
    state: Arc<SiteState>,
    /// The claim that accompanies every call. It is marked as sensitive, so `Debug` does not print it.
    membership: Option<HeaderValue>,
}

impl Deref for Site {
    type Target = SiteState;

    fn deref(&self) -> &SiteState {
        &self.state
    }
}

/// The state that all visitors share. Only the pages of `matrixai open`, which have one visitor, fill the caches
/// of jobs' data.
#[derive(Debug)]
pub struct SiteState {
    pub(crate) gateway: Box<dyn Gateway>,
    pub(crate) agent: Option<Box<dyn LocalAgent>>,
    /// The index of the coordinator that answered last. Requests stay with it, so that a page never
    /// shows older state than the previous one.
    nearest: AtomicUsize,
    genesis: OnceCell<v1::Genesis>,
    pub(crate) change_status: watch::Sender<ChangeStatus>,
    pub(crate) watcher_started: Once,
    pub(crate) listeners: Arc<Semaphore>,
    /// Limits how many stored files of task results (artifacts) are held in memory at once.
    pub(crate) readers: Semaphore,
    /// The envelope signed for each form and the job started by each form. A job is `None` if the
    /// outcome is unknown.
    pub(crate) signed: Mutex<RecentCache<v1::Envelope>>,
    pub(crate) started: Mutex<RecentCache<Option<String>>>,
    /// Caches of the commands and evaluations of the user's own jobs, keyed by a hash of the bundle
    /// hash and of the job id respectively.
    pub(crate) submitted: Mutex<RecentCache<Arc<Submitted>>>,
    pub(crate) evaluations: Mutex<RecentCache<Evaluation>>,
    /// The keys of the encrypted jobs that the user has looked at, by a hash of the job's id.
    pub(crate) ciphers: Mutex<RecentCache<matrixai_encryption::Cipher>>,
    /// Allows only one data set and its checkpoints in memory at a time.
    pub(crate) evaluators: Semaphore,
    /// Allows only one generation or prediction at a time, because each can use every core.
    pub(crate) model_runs: Arc<Semaphore>,
}

/// The status that is broadcast to open web pages, so that they know when to refresh.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ChangeStatus {
    /// A counter of cluster events, excluding those about benchmarks (drilling) and ledger blocks.
    pub(crate) changes: u64,
    /// Whether an up-to-date coordinator is responding.
    pub(crate) current: bool,
}

/// A bounded cache of the most recently inserted values, keyed by hash.
#[derive(Debug)]
pub(crate) struct RecentCache<T>(VecDeque<(Hash, T)>);

impl<T: Clone> RecentCache<T> {
    pub(crate) fn get(&self, key: &Hash) -> Option<T> {
        self.0.iter().find(|(of, _)| of == key).map(|(_, value)| value.clone())
    }

    pub(crate) fn insert(&mut self, key: Hash, value: T) {
        self.0.truncate(FORMS_MAX - 1);
        self.0.push_front((key, value));
    }

    pub(crate) fn remove(&mut self, key: &Hash) {
        self.0.retain(|(of, _)| of != key);
    }
}

impl Site {
    /// Creates the site. With a local agent, the server signs and must be reachable only by that
    /// user. Without one, browsers sign.
    pub fn new(gateway: Box<dyn Gateway>, agent: Option<Box<dyn LocalAgent>>) -> Self {
        let state = SiteState {
            gateway,
            agent,
            nearest: AtomicUsize::new(0),
            genesis: OnceCell::new(),
            change_status: watch::Sender::new(ChangeStatus { changes: 0, current: true }),
            watcher_started: Once::new(),
            listeners: Arc::new(Semaphore::new(LISTENERS_MAX)),
            readers: Semaphore::new(READERS_MAX),
            signed: Mutex::new(RecentCache(VecDeque::new())),
            started: Mutex::new(RecentCache(VecDeque::new())),
            submitted: Mutex::new(RecentCache(VecDeque::new())),
            evaluations: Mutex::new(RecentCache(VecDeque::new())),
            ciphers: Mutex::new(RecentCache(VecDeque::new())),
            evaluators: Semaphore::new(1),
            model_runs: Arc::new(Semaphore::new(1)),
        };
        Self { state: Arc::new(state), membership: None }
    }

    /// Returns the site for a visitor whose encoded membership claim is forwarded with every call.
    #[must_use]
    pub fn with_membership(&self, claim: Option<&[u8]>) -> Self {
        let header = |claim| {
            let encoded = BinaryMetadataValue::from_bytes(claim);
            let mut header = HeaderValue::from_bytes(encoded.as_encoded_bytes()).ok()?;
            header.set_sensitive(true);
            Some(header)
        };
        Self { state: Arc::clone(&self.state), membership: claim.and_then(header) }
    }

    /// Returns the site with a claim of the host's own key. On a coordinator, the data that it reads must not
    /// reach visitors.
    pub(crate) fn as_host(&self, status: &v1::GetStatusReply) -> Self {
        let local = self.agent.as_ref().and_then(|agent| agent.signer());
        let claim = local.as_deref().or(self.gateway.signer()).and_then(|signer| {
            let (cluster, id) = (status.cluster_id.as_slice().try_into().ok()?, random().ok()?);
            let expires_ms = status.now_ms.saturating_add(HOST_CLAIM_MS);
            Some(signer.seal(cluster, MEMBER, id, expires_ms, Vec::new()).encode_to_vec())
        });
        self.with_membership(claim.as_deref())
    }

    /// Returns the number of browsers that are currently subscribed to change notifications.
    pub fn listening(&self) -> usize {
        LISTENERS_MAX - self.listeners.available_permits()
    }

    /// Ends the change streams, which would otherwise prevent the server from shutting down.
    pub fn close(&self) {
        self.listeners.close();
        self.change_status.send_modify(|_| {});
    }

    /// Returns the coordinators' channels, starting with the one that answered last.
    pub(crate) fn channels(&self) -> Vec<(usize, ServiceChannel)> {
        let forwarding = |channel: ServiceChannel| match &self.membership {
            Some(claim) => channel.with_membership(claim.clone()),
            None => channel,
        };
        let mut channels: Vec<(usize, ServiceChannel)> =
            self.gateway.channels().into_iter().map(forwarding).enumerate().collect();
        let nearest = self.nearest.load(Ordering::Relaxed).checked_rem(channels.len()).unwrap_or(0);
        channels.rotate_left(nearest);
        channels
    }

    /// Calls the coordinators in turn until one responds.
    ///
    /// # Errors
    /// Returns the status with which the call was refused or, if no coordinator responded, the
    /// first failure.
    pub(crate) async fn read<T, Called>(
        &self,
        call: impl Fn(ServiceChannel) -> Called,
    ) -> Result<T, Status>
    where
        Called: Future<Output = Result<Response<T>, Status>>,
    {
        let (mut first, mut unreachable) = (None, false);
        for (index, channel) in self.channels() {
            let status = match tokio::time::timeout(RESPONSE_TIMEOUT, call(channel)).await {
                Ok(Ok(reply)) => {
                    if unreachable {
                        self.nearest.store(index, Ordering::Relaxed);
                    }
                    return Ok(reply.into_inner());
                }
                Ok(Err(status))
                    if !matches!(
                        status.code(),
                        Code::Unavailable | Code::Unknown | Code::Cancelled
                    ) =>
                {
                    return Err(status);
                }
                Ok(Err(status)) if std::error::Error::source(&status).is_none() => status,
                Ok(Err(_)) | Err(_) => {
                    // A coordinator's in-process services can be slow but never unreachable, so
                    // only `matrixai open` switches coordinators.
                    unreachable = self.agent.is_some();
                    Status::unavailable("no coordinator is responding at the moment")
                }
            };
            first.get_or_insert(status);
        }
        Err(first.unwrap_or_else(|| Status::unavailable("no coordinator address is known")))
    }

    /// Returns the live progress of a step-synchronous job that is training. Returns `None` for any
    /// other job, and if its aggregator does not answer promptly. The samples of a private job need a
    /// claim.
    pub async fn training_progress(
        &self,
        job: &v1::Job,
        claim: Option<v1::Envelope>,
    ) -> Option<v1::TrainingProgress> {
        if job.steps.is_none() || job.state != "training" {
            return None;
        }
        let reply = self.read(|channel| {
            let request = stale(v1::GetJobRequest { job: job.id.clone(), claim: claim.clone() });
            async move { JobsClient::new(channel).get_training_progress(request).await }
        });
        tokio::time::timeout(PROGRESS_TIMEOUT, reply).await.ok()?.ok().filter(|live| live.steps > 0)
    }

    /// Starts an artifact download as a stale read. `prepare` is called for each coordinator tried.
    pub(crate) async fn download(
        &self,
        prepare: impl Fn() -> Download,
        claim: Option<&v1::Envelope>,
    ) -> Result<Download, Status> {
        self.read(|channel| {
            let mut download = prepare().with_metadata(CONSISTENCY, "stale");
            async move {
                download.connect(channel, claim.cloned()).await?;
                Ok(Response::new(download))
            }
        })
        .await
    }

    /// Returns the cluster's genesis, which is fetched once.
    ///
    /// # Errors
    /// Returns UNAVAILABLE until the cluster has been bootstrapped.
    pub(crate) async fn genesis(&self) -> Result<&v1::Genesis, Status> {
        let asked = async || {
            let reply = self.read(async |channel| {
                ClusterClient::new(channel).get_genesis(v1::GetGenesisRequest {}).await
            });
            v1::Genesis::decode(reply.await?.genesis.as_slice())
                .map_err(|error| Status::internal(error.to_string()))
        };
        self.genesis.get_or_try_init(asked).await
    }
}

/// The gRPC metadata key that selects the consistency level of a read.
const CONSISTENCY: &str = "matrixai-consistency";

/// Wraps a message as a stale read, which a coordinator answers from its local state, so that pages
/// still work without a quorum.
pub(crate) fn stale<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(CONSISTENCY, AsciiMetadataValue::from_static("stale"));
    request
}

/// Performs and awaits a stale read with `$method` of a generated gRPC client.
macro_rules! ask {
    ($site:expr, $client:ident . $method:ident, $request:expr) => {{
        let request = $request;
        $site
            .read(|wire| {
                let request = $crate::site::stale(request.clone());
                let mut client =
                    $client::new(wire).max_decoding_message_size($crate::site::MESSAGE_BYTES_MAX);
                async move { client.$method(request).await }
            })
            .await
    }};
}
pub(crate) use ask;
