//! Serves the streams that a job's owner opens to a running task
//! (`docs/decisions/0046-streams.md`), and accepts the links of a gang's other machines.
//!
//! A coordinator has checked each offer against the ledger. A stream starts with the 32-byte seed
//! of an SSH host key, and then carries SSH between the client and a server inside the task's
//! sandbox. The worker only copies those bytes. A task that serves a model takes the whole stream
//! instead.

mod revocation;

use crate::job_keys::JobKeys;
use crate::swarm::{Swarm, Swarms};
use crate::{
    caller::{LinkInbox, relay_route},
    coordinators::Coordinators,
    owner::OwnerCheck,
    run::{ProgramHost, RunningTasks, TaskAccess, TaskKey},
};
use matrixai_proto::v1::{StreamAnswer, StreamClaim, StreamHolder, StreamOffer, StreamRefusal};
use matrixai_streams::{Carrier, Endpoint, EndpointKey, Link, resumable};
use matrixai_transport::Dialer;
use revocation::Revocations;
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{sleep, timeout},
};

/// The time for which a stream without a link waits for its client to return.
const RESUME_TIMEOUT: Duration = Duration::from_secs(300);
/// The time that a client has to read the rest of a stream whose server has exited.
const LINGER: Duration = Duration::from_secs(30);
/// The maximum number of endpoints that wait for a client at the same time.
const WAITING_ENDPOINTS_MAX: usize = 128;

/// A stream's task and its ID, which the client has chosen.
type StreamKey = (TaskKey, Vec<u8>);

/// The streams to this machine's tasks.
#[derive(Debug)]
pub(crate) struct TaskStreams {
    tasks: RunningTasks,
    programs: Arc<ProgramHost>,
    swarms: Arc<Swarms>,
    dialer: Dialer,
    owner_check: Option<Arc<OwnerCheck>>,
    keys: JobKeys,
    /// The channel through which each open stream gets its next link.
    open: Mutex<BTreeMap<StreamKey, mpsc::Sender<Link>>>,
    waiting_endpoints: Arc<Semaphore>,
    revocations: Arc<Revocations>,
}

/// The use of an accepted link: a new stream to a task, a stream that resumes, a gang's mesh, or
/// the exchange of a job's files.
enum LinkTarget {
    New(Arc<TaskAccess>, OwnedSemaphorePermit),
    Existing(mpsc::Sender<Link>),
    Gang(LinkInbox),
    Peer(std::sync::Weak<Swarm>),
}

impl TaskStreams {
    pub(crate) fn new(
        tasks: RunningTasks,
        (programs, swarms): (Arc<ProgramHost>, Arc<Swarms>),
        coordinators: &Arc<Coordinators>,
        (owner_check, keys): (Option<Arc<OwnerCheck>>, JobKeys),
    ) -> Arc<Self> {
        let waiting_endpoints = Arc::new(Semaphore::new(WAITING_ENDPOINTS_MAX));
        Arc::new(Self {
            tasks,
            programs,
            swarms,
            dialer: coordinators.dialer().clone(),
            revocations: Revocations::start(coordinators),
            owner_check,
            keys,
            open: Mutex::default(),
            waiting_endpoints,
        })
    }

    /// Answers an offer. If the answer is not a refusal, an endpoint waits for the client in the
    /// background.
    pub(crate) async fn answer(self: Arc<Self>, offer: StreamOffer) -> StreamAnswer {
        let number = offer.number;
        let refuse = |refusal: StreamRefusal| StreamAnswer {
            refusal: refusal.into(),
            ..StreamAnswer::default()
        };
        StreamAnswer { number, ..self.listen(offer).await.unwrap_or_else(refuse) }
    }

    async fn listen(self: Arc<Self>, offer: StreamOffer) -> Result<StreamAnswer, StreamRefusal> {
        let (claim, relay) =
            offer.claim.clone().zip(offer.relay.clone()).ok_or(StreamRefusal::Failed)?;
        let StreamClaim { job, task, endpoint: client, stream, resumes, peer, .. } = claim.clone();
        let key: StreamKey = ((job.try_into().map_err(|_| StreamRefusal::Failed)?, task), stream);
        let target = match offer.gang {
            _ if !peer.is_empty() => {
                LinkTarget::Peer(self.swarms.find(&key.0.0).ok_or(StreamRefusal::NotRunning)?)
            }
            Some(caller) => {
                let inbox = self.programs.gang_inbox(&(key.0.0, caller.attempt, caller.end));
                LinkTarget::Gang(inbox.ok_or(StreamRefusal::NotRunning)?)
            }
            None => self.target(&key, resumes)?,
        };
        let cipher = self.keys.find(&claim.job).ok_or(StreamRefusal::NotRunning)?;
        if !cipher.accepts_claim(&claim) {
            return Err(StreamRefusal::Failed);
        }
        // A task that takes its streams itself serves a model, which renters may use too.
        let is_shell = offer.gang.is_none()
            && peer.is_empty()
            && self.tasks.find(&key.0).is_none_or(|task| !task.takes_streams());
        if let Some(check) = self.owner_check.as_ref().filter(|_| is_shell)
            && !check.admits(&offer).await
        {
            return Err(StreamRefusal::Failed);
        }
        let waiting = Arc::clone(&self.waiting_endpoints).try_acquire_owned();
        let waiting = waiting.map_err(|_| StreamRefusal::TooMany)?;
        let route = relay_route(relay);
        let endpoint_key = EndpointKey::generate();
        let public_key = endpoint_key.public();
        let endpoint =
            Endpoint::bind(endpoint_key, &route, &self.dialer).await.map_err(|error| {
                tracing::warn!(%error, "cannot open an endpoint for a stream to a task");
                StreamRefusal::Failed
            })?;
        let addresses = endpoint.addresses().iter().map(ToString::to_string).collect();
        let holder = offer
            .signed_claim
            .map(|signed| StreamHolder { job: claim.job.clone(), key: signed.key });
        tokio::spawn(async move {
            let accepted = endpoint.accept(&client).await;
            drop(waiting);
            match (accepted, target) {
                (accepted, LinkTarget::Gang(inbox)) => drop(inbox.send(accepted).await),
                (Ok(link), LinkTarget::New(task, _permit)) => {
                    self.serve(key, &task, link, holder).await
                }
                (Ok(link), LinkTarget::Peer(swarm)) => Swarm::serve(swarm, link).await,
                (Ok(link), LinkTarget::Existing(links)) => drop(links.send(link).await),
                (Err(error), _) => {
                    tracing::debug!(%error, "the client of a stream did not connect")
                }
            }
        });
        Ok(cipher.prove_answer(
            &claim,
            StreamAnswer { endpoint: public_key.into(), addresses, ..StreamAnswer::default() },
        ))
    }

    fn target(&self, key: &StreamKey, resumes: bool) -> Result<LinkTarget, StreamRefusal> {
        if resumes {
            let links = self.open().get(key).cloned();
            return links.map(LinkTarget::Existing).ok_or(StreamRefusal::Ended);
        }
        let task = self.tasks.find(&key.0).ok_or(StreamRefusal::NotRunning)?;
        let permit = task.reserve_stream().ok_or(StreamRefusal::TooMany)?;
        Ok(LinkTarget::New(task, permit))
    }

    /// Serves a stream from its first link until it ends.
    async fn serve(
        &self,
        key: StreamKey,
        task: &TaskAccess,
        first: Link,
        holder: Option<StreamHolder>,
    ) {
        let (sender, links) = mpsc::channel(1);
        self.open().insert(key.clone(), sender);
        let (job, index) = (hex::encode(key.0.0), key.0.1);
        tracing::info!(job, task = index, "the owner of a job has connected to its task");
        let (stream, carrier) = resumable();
        let served = async {
            if let Err(error) = task.connect(stream).await {
                tracing::debug!(job, task = index, %error, "a stream to a task has failed");
            }
            sleep(LINGER).await;
        };
        // A client that stops reading must not keep a stream open after the task has ended.
        let expired = async {
            task.ended.wait().await;
            sleep(LINGER).await;
        };
        tokio::select! {
            () = carry(&carrier, first, links) => {}
            () = served => {}
            () = expired => {}
            () = self.revocations.wait(holder) => {
                tracing::info!(job, task = index, "ending a stream whose key has lost its authorisation");
            }
        }
        self.open().remove(&key);
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<StreamKey, mpsc::Sender<Link>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Carries a stream over the newest link, until it has ended or its client stays away.
async fn carry(carrier: &Carrier, first: Link, mut links: mpsc::Receiver<Link>) {
    let mut next = Some(first);
    while let Some(link) = next {
        next = tokio::select! {
            carried = link.carry(carrier) => match carried {
                Err(error) if error.kind() != io::ErrorKind::InvalidData => {
                    tracing::info!(%error, "a stream has lost its link, and waits for its client");
                    timeout(RESUME_TIMEOUT, links.recv()).await.ok().flatten()
                }
                Ok(()) | Err(_) => None,
            },
            newer = links.recv() => newer,
        };
    }
}
