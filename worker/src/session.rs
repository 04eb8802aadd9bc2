//! The worker's session: one bidirectional stream to a coordinator, reopened at the next
//! coordinator whenever it ends. It relays messages between the wire and the agent and answers
//! pings; the agent interprets the messages.

mod confirming;
mod heartbeats;

pub(crate) use confirming::Confirmer;

use crate::agent::Event;
use crate::cancel::Cancel;
use crate::clock::Clock;
use crate::convert;
use crate::coordinators::{Backoff, Coordinator, Coordinators};
use crate::enrolment::Enrolment;
use crate::identity::IdentityError;
use crate::mailbox::Mailbox;
use crate::run::{LiveOutput, ProgramHost};
use crate::sealer::Sealer;
use crate::shell::Outlet;
use crate::streams::TaskStreams;
use confirming::Hint;
use matrixai_proto::membership::MemberChannel;
use matrixai_proto::{
    envelope::SignatureError,
    v1::{
        Assignment, CoordinatorMessage, GetStatusRequest, Hello, Lineage, Look, Pong, Seen,
        SessionClaim, StreamAnswer, StreamRefusal, Welcome, Withdraw, WorkerMessage,
        agent_client::AgentClient, cluster_client::ClusterClient, coordinator_message::Kind,
        worker_message::Kind as Outgoing,
    },
};
use matrixai_protocol::Hash;
use matrixai_protocol::ids::machine_id;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming, metadata::MetadataValue};

/// The response header in which a coordinator reports the IPv4 address that a session comes from
/// (`coordinator/src/grpc/agent.rs`).
const OBSERVED_ADDRESS: &str = "matrixai-observed-address";
/// The request header in which this worker reports why containers do not work, for display on its
/// owner's pages.
const CONTAINERS_MISSING: &str = "matrixai-containers-missing-bin";
/// The maximum number of characters sent in that header. Exceeding the header size limit would fail
/// the session.
const CONTAINERS_MISSING_CHARS_MAX: usize = 1_000;
/// The capacity of the outgoing message queue. The agent resends reports that do not fit.
const OUTGOING_MAX: usize = 1_024;
/// The minimum heartbeat timeout, which overrides any shorter one from the coordinator.
const HEARTBEAT_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// The reason why a session could not be opened or has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionError {
    #[error("failed to connect: {0}")]
    Dial(#[from] tonic::transport::Error),
    #[error("the coordinator did not answer for {} ms", .0.as_millis())]
    Timeout(Duration),
    #[error("{}: {}", .0.code(), .0.message())]
    Status(#[from] Status),
    #[error("the coordinator is not part of a cluster yet")]
    NoCluster,
    #[error("the coordinator is still catching up with the log, or does not know the leader")]
    Behind,
    #[error("the coordinator belongs to cluster {0}, not to this worker's cluster")]
    OtherCluster(String),
    #[error("the coordinator sent {0} instead of the expected welcome message")]
    NotWelcome(&'static str),
    #[error("the coordinator closed the stream")]
    Closed,
    #[error("the coordinator's list of voters is not proven: {0}")]
    Unproven(String),
    #[error("this worker's reports do not reach the ledger through the coordinator")]
    Censored,
    #[error("the coordinator is not reading this worker's messages")]
    Stuck,
    #[error("cannot sign the session's first message: {0}")]
    Signature(#[from] SignatureError),
    #[error(transparent)]
    Enrolment(#[from] IdentityError),
}

/// The state that the worker needs to open and maintain sessions with coordinators.
#[derive(Debug)]
pub(crate) struct Session<'a> {
    pub(crate) coordinators: Arc<Coordinators>,
    pub(crate) sealer: Arc<Sealer>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) outlet: Outlet,
    pub(crate) mailbox: Mailbox,
    pub(crate) confirmer: Arc<Confirmer>,
    /// The assignment keys that the agent currently holds.
    pub(crate) held_keys: watch::Receiver<Vec<String>>,
    pub(crate) enrolment: &'a mut Enrolment,
    /// The live output of running tasks.
    pub(crate) live_output: LiveOutput,
    pub(crate) keys: crate::job_keys::JobKeys,
    /// The streams to running tasks, which outlive a session.
    pub(crate) streams: Arc<TaskStreams>,
    /// The machine's container support, which keeps containers from reaching the worker's public
    /// address as coordinators report it.
    pub(crate) programs: Arc<ProgramHost>,
    pub(crate) settings: crate::config::Session,
    /// Notified of each welcome message, with whether the coordinator accepts this machine's
    /// features.
    pub(crate) welcomed: &'a watch::Sender<matrixai_proto::v1::Welcome>,
}

impl Session<'_> {
    /// Maintains a session, reconnecting as needed, until `stop` is set.
    pub(crate) async fn run(mut self, stop: &Cancel) {
        let (confirmer, mailbox) = (Arc::clone(&self.confirmer), self.mailbox.clone());
        stop.guard(async { tokio::join!(self.reconnect_forever(), confirmer.run(&mailbox)) }).await;
        self.outlet.set(None);
    }

    async fn reconnect_forever(&mut self) {
        let (min, max) = (self.settings.backoff_ms_min, self.settings.backoff_ms_max);
        let mut rounds = Backoff::new(Duration::from_millis(min), Duration::from_millis(max));
        let mut quick_retry = Backoff::new(Duration::from_millis(min), Duration::from_millis(min));
        let mut failures = 0;
        // Log each distinct error once instead of on every attempt.
        let mut last_error = String::new();
        for index in 0..=usize::MAX {
            let mut welcomed = false;
            let coordinator = self.coordinators.at(index);
            let error = self.run_once(&coordinator, &mut welcomed).await;
            let address = coordinator.address.as_str();
            if welcomed {
                tracing::info!(address, %error, "the session ended");
                self.outlet.set(None);
                self.mailbox.send(Event::Disconnected).await;
                rounds.reset();
                failures = 0;
                last_error.clear();
            } else {
                failures += 1;
                let text = error.to_string();
                if last_error == text {
                    tracing::debug!(address, %error, "still no session with this coordinator");
                } else {
                    let remedy = remedy_for(&text);
                    tracing::warn!(address, %error, "no session with this coordinator{remedy}; \
                        retrying");
                    last_error = text;
                }
            }
            // Try every coordinator quickly before the backoff grows.
            let everyone_failed = failures > 0 && failures % self.coordinators.len() == 0;
            tokio::time::sleep(if everyone_failed { rounds.next() } else { quick_retry.next() })
                .await;
        }
    }

    /// Runs one session from connecting until it ends. Returns the reason, and sets `welcomed` if
    /// the session was established.
    async fn run_once(&mut self, coordinator: &Coordinator, welcomed: &mut bool) -> SessionError {
        match self.open(coordinator).await {
            Ok((outgoing, incoming, heartbeat_timeout)) => {
                *welcomed = true;
                self.relay(&outgoing, incoming, heartbeat_timeout).await
            }
            Err(error) => error,
        }
    }

    async fn open(
        &mut self,
        coordinator: &Coordinator,
    ) -> Result<(mpsc::Sender<WorkerMessage>, Streaming<CoordinatorMessage>, Duration), SessionError>
    {
        let timeout = Duration::from_millis(self.settings.timeout_ms);
        let channel = with_timeout(timeout, coordinator.target.connect()).await??;
        // Fetch the ledger time first, so that the hello's claim does not appear expired.
        let info = cluster_of(channel.clone(), timeout).await?;
        if info.cluster != *self.sealer.cluster_id() {
            return Err(SessionError::OtherCluster(hex::encode(info.cluster)));
        }
        self.coordinators.follow(&info.cluster, info.lineage).map_err(SessionError::Unproven)?;
        self.observe(info.now_ms.ok_or(SessionError::Behind)?);
        let held_keys = self.held_keys.borrow().clone();
        let claim =
            SessionClaim { version: env!("CARGO_PKG_VERSION").to_owned(), holding: held_keys };
        let hello = Hello {
            claim: Some(self.sealer.session(&claim)?),
            enrolment: self.enrolment.envelope(&self.sealer)?,
        };
        let (outgoing, messages) = mpsc::channel(OUTGOING_MAX);
        outgoing
            .try_send(WorkerMessage { kind: Some(Outgoing::Hello(hello)) })
            .map_err(|_| SessionError::Stuck)?;
        let mut client = AgentClient::new(channel);
        let mut request = tonic::Request::new(ReceiverStream::new(messages));
        let missing = self.programs.capabilities().borrow().missing.clone();
        if let Some(missing) = missing {
            let text: String = missing.chars().take(CONTAINERS_MISSING_CHARS_MAX).collect();
            request
                .metadata_mut()
                .insert_bin(CONTAINERS_MISSING, MetadataValue::from_bytes(text.as_bytes()));
        }
        let response = with_timeout(timeout, client.session(request)).await??;
        if let Some(address) = response
            .metadata()
            .get(OBSERVED_ADDRESS)
            .and_then(|value| value.to_str().ok()?.parse().ok())
        {
            self.programs.block_public_address(address);
        }
        let mut incoming = response.into_inner();
        let first =
            with_timeout(timeout, incoming.message()).await??.ok_or(SessionError::Closed)?;
        let welcome = welcome(first)?;
        let machine = machine_id(self.sealer.cluster_id(), &self.sealer.machine_key());
        if welcome.cluster_id != self.sealer.cluster_id() || welcome.machine != machine {
            return Err(SessionError::NotWelcome("another machine's or cluster's welcome"));
        }
        let ledger_ms = self.observe(welcome.now_ms);
        self.coordinators.prefer(coordinator);
        self.coordinators.learn(&info.coordinators);
        self.enrolment.mark_enrolled();
        self.outlet.set(Some(outgoing.clone()));
        tracing::info!(address = coordinator.address, machine = hex::encode(machine), "in session");
        self.mailbox.send(Event::Connected { ledger_ms }).await;
        self.welcomed.send_replace(welcome.clone());
        Ok((
            outgoing,
            incoming,
            Duration::from_millis(welcome.silence_ms).max(HEARTBEAT_TIMEOUT_MIN),
        ))
    }

    /// Adopts a coordinator's ledger time and returns it. If it could be a lie, the heartbeats set the clock
    /// instead, and only a worker that has no time yet takes it.
    fn observe(&self, ledger_ms: u64) -> u64 {
        if self.confirmer.is_needed() && self.clock.is_set() {
            return self.clock.ledger_ms();
        }
        self.clock.observe(ledger_ms);
        ledger_ms
    }

    async fn relay(
        &self,
        outgoing: &mpsc::Sender<WorkerMessage>,
        mut incoming: Streaming<CoordinatorMessage>,
        mut heartbeat_timeout: Duration,
    ) -> SessionError {
        loop {
            let message = match timeout(heartbeat_timeout, incoming.message()).await {
                Err(_) => return SessionError::Timeout(heartbeat_timeout),
                Ok(Err(status)) => return status.into(),
                Ok(Ok(None)) => return SessionError::Closed,
                Ok(Ok(Some(message))) => message,
            };
            match message.kind {
                Some(Kind::Ping(_)) if self.confirmer.is_censored() => {
                    return SessionError::Censored;
                }
                Some(
                    Kind::Assignment(Assignment { key, .. }) | Kind::Withdraw(Withdraw { key }),
                ) if self.confirmer.is_needed() => self.confirmer.hint(Hint::Assignment(key)),
                Some(Kind::Ping(ping)) => {
                    if ping.silence_ms > 0 {
                        heartbeat_timeout =
                            Duration::from_millis(ping.silence_ms).max(HEARTBEAT_TIMEOUT_MIN);
                    }
                    let pong = Outgoing::Pong(Pong { nonce: ping.nonce });
                    // Waiting here would also stop the reading, so treat a full queue as a dead
                    // stream.
                    if outgoing.try_send(WorkerMessage { kind: Some(pong) }).is_err() {
                        return SessionError::Stuck;
                    }
                }
                Some(Kind::Ack(ack)) => match ack.command_id.try_into() {
                    Ok(id) if !ack.outcomes.is_empty() && self.confirmer.is_needed() => {
                        self.confirmer.hint(Hint::Outcome(id))
                    }
                    Ok(id) => {
                        let verdicts = convert::verdicts(ack.outcomes);
                        self.mailbox.send(Event::Acked { id, verdicts }).await;
                    }
                    Err(_) => tracing::warn!("an acknowledgement has no command id"),
                },
                Some(Kind::Assignment(wire)) => {
                    self.clock.observe(wire.now_ms);
                    deliver_assignment(wire, &self.mailbox).await;
                }
                Some(Kind::Look(Look { number, job, task, part })) => {
                    let (live_output, keys, outgoing) =
                        (self.live_output.clone(), self.keys.clone(), outgoing.clone());
                    // Answer on a separate task, because it may read a file and other messages wait
                    // for this loop.
                    tokio::spawn(async move {
                        let task = match job.as_slice().try_into() {
                            Ok(job) => live_output.read(job, task, part).await,
                            Err(_) => None,
                        };
                        let task = task
                            .zip(keys.find(&job))
                            .map(|(record, cipher)| cipher.encrypt_live_record(&job, record));
                        // Ignore a failed send, because losing a response with a running task's
                        // output is harmless.
                        outgoing
                            .try_send(WorkerMessage {
                                kind: Some(Outgoing::Seen(Seen { number, task })),
                            })
                            .ok();
                    });
                }
                Some(Kind::StreamOffer(offer)) => {
                    let (streams, confirmer, outgoing) =
                        (self.streams.clone(), self.confirmer.clone(), outgoing.clone());
                    tokio::spawn(async move {
                        let refusal = StreamAnswer {
                            number: offer.number,
                            refusal: StreamRefusal::NotRunning.into(),
                            ..StreamAnswer::default()
                        };
                        let answer = match confirmer.authorised(offer).await {
                            Some(offer) => {
                                let caller = offer
                                    .claim
                                    .as_ref()
                                    .map(|claim| claim.endpoint.clone())
                                    .unwrap_or_default();
                                confirmer.sealer.stream_answer(streams.answer(offer).await, &caller)
                            }
                            None => refusal,
                        };
                        let kind = Some(Outgoing::StreamAnswer(answer));
                        // The client reports a missing answer.
                        outgoing.try_send(WorkerMessage { kind }).ok();
                    });
                }
                Some(Kind::Withdraw(withdraw)) => {
                    self.mailbox.send(Event::Withdrawn { key: withdraw.key }).await
                }
                Some(Kind::Welcome(_)) | None => tracing::debug!("ignoring an unexpected message"),
            }
        }
    }
}

/// Passes an assignment to the agent, unless it is invalid.
async fn deliver_assignment(wire: Assignment, mailbox: &Mailbox) {
    let (key, ledger_ms) = (wire.key.clone(), wire.now_ms);
    match convert::assignment(wire) {
        Ok(assignment) => mailbox.send(Event::Assigned { assignment, ledger_ms }).await,
        Err(error) => tracing::error!(key, %error, "ignoring an invalid assignment"),
    }
}

/// Returns the remedy to append to a refusal's log message, or an empty string if the refusal may
/// be temporary.
fn remedy_for(refusal: &str) -> &'static str {
    if refusal.contains("enrolment refused: unknown_signer") {
        ": the owner's key has no account yet, so create one with `matrixai account new --key \
         KEYFILE`"
    } else if refusal.contains("unknown_signer") {
        ": the machine has no owner, so start its worker with `--owner KEYFILE` or \
         `--owner-account ID`"
    } else if refusal.contains("handovers contradict") {
        ": if the operators confirm that they have restored a backup, delete the file `voters` in the data directory and restart the worker"
    } else if refusal.contains("revoked: ") {
        ": its owner has revoked it permanently, so start the worker with a new data directory to \
         enrol as a new machine"
    } else {
        ""
    }
}

fn welcome(message: CoordinatorMessage) -> Result<Welcome, SessionError> {
    Err(SessionError::NotWelcome(match message.kind {
        Some(Kind::Welcome(welcome)) => return Ok(welcome),
        Some(Kind::Ack(_)) => "an acknowledgement",
        Some(Kind::Ping(_)) => "a ping",
        Some(Kind::Assignment(_)) => "an assignment",
        Some(Kind::Withdraw(_)) => "a withdrawal",
        Some(Kind::Look(_)) => "a request for task output",
        Some(Kind::StreamOffer(_)) => "the offer of a stream",
        None => "an unknown message",
    }))
}

/// The cluster information that a coordinator reports.
#[derive(Debug)]
pub(crate) struct CoordinatorStatus {
    pub(crate) cluster: Hash,
    /// The ledger time, or `None` if the coordinator is still catching up.
    pub(crate) now_ms: Option<u64>,
    /// The addresses of all coordinators.
    pub(crate) coordinators: Vec<String>,
    /// The proof of who the voters are.
    lineage: Option<Lineage>,
    /// The address of the coordinator's web interface.
    web: String,
    /// The URL that replaces `web` for users, or an empty string.
    public_url: String,
}

impl CoordinatorStatus {
    /// Returns the URL of the coordinator's web pages, without a final slash.
    pub(crate) fn pages_url(&self, has_tls: bool) -> String {
        match self.public_url.as_str() {
            "" => format!("{}://{}", if has_tls { "https" } else { "http" }, self.web),
            public => public.to_owned(),
        }
    }
}

/// Asks a coordinator which cluster it belongs to.
pub(crate) async fn cluster_of(
    channel: impl Into<MemberChannel>,
    timeout: Duration,
) -> Result<CoordinatorStatus, SessionError> {
    let mut client = ClusterClient::new(channel.into());
    let status = with_timeout(timeout, client.get_status(GetStatusRequest {})).await??.into_inner();
    let cluster = status.cluster_id.try_into().map_err(|_| SessionError::NoCluster)?;
    let own = status.nodes.iter().find(|node| node.id == status.node).or(status.nodes.first());
    let web = own.map(|node| node.web.clone()).unwrap_or_default();
    let coordinators = status.nodes.into_iter().map(|node| node.grpc).collect();
    Ok(CoordinatorStatus {
        cluster,
        now_ms: (!status.behind).then_some(status.now_ms),
        coordinators,
        lineage: status.lineage,
        web,
        public_url: status.public_url,
    })
}

async fn with_timeout<T>(
    limit: Duration,
    work: impl Future<Output = T>,
) -> Result<T, SessionError> {
    timeout(limit, work).await.map_err(|_| SessionError::Timeout(limit))
}
