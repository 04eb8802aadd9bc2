//! The client of the public RPCs, which finds a responsive coordinator, follows leader redirects
//! and retries safely.
//!
//! A submission is signed once and retried with the same command id until it is answered, so the
//! cluster executes it at most once. Reads go to any coordinator that answers, starting with the
//! one that answered last.

mod account;
pub mod acknowledgements;
mod builder;
mod claims;
mod endorsed;
mod lists;
mod order;
mod reads;
pub mod rpc;
mod trace;
mod trust;

pub use builder::ClientBuilder;

use crate::{Error, ErrorKind, Observer, Result};
use claims::CachedLedgerTime;
use matrixai_proto::{
    envelope::{self, Signer},
    forwarding,
    membership::{MemberChannel, Membership},
    v1::{self, command::Kind},
};
use matrixai_protocol::access::TEAMS_RULES_VERSION;
use matrixai_transport::Dialer;
use order::CoordinatorOrder;
use prost::Message as _;
use reads::Outage;
use rpc::{
    EXPIRED, channel, is_transient, leader_of, may_have_executed, refusal, refused,
    unknown_outcome_error, unreachable_error,
};
use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};
use tonic::{Status, metadata::AsciiMetadataValue, transport::Channel};
use trace::SubmissionSpan;
use trust::TrustStore;

/// How long an operation retries before it gives up.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The delay after which the user is told what the client is waiting for.
const WAIT_NOTICE_AFTER: Duration = Duration::from_secs(3);
/// The lifetime of an envelope. The cluster allows at most ten minutes.
const EXPIRY_MS: u64 = 300_000;
/// The gRPC metadata key under which a read request states its consistency level.
const CONSISTENCY_KEY: &str = "matrixai-consistency";
/// A connection to a cluster's coordinators, created with [`Client::builder`].
///
/// Clones share the underlying connections. The client holds no key for spending: every method that
/// changes the cluster's state takes a [`Signer`].
#[derive(Debug, Clone)]
pub struct Client {
    addresses: Vec<String>,
    channels: Vec<Channel>,
    order: Arc<CoordinatorOrder>,
    outage: Arc<Outage>,
    cluster_id: [u8; 32],
    trust: Arc<TrustStore>,
    /// Whether any coordinator has answered yet. If so, refused connections are assumed to be
    /// temporary.
    has_connected: bool,
    /// The consistency level of reads.
    consistency: AsciiMetadataValue,
    dialer: Dialer,
    /// Whether the cluster supported private jobs when the client connected.
    supports_private_jobs: bool,
    /// The key that signs read claims, which prove the right to read private data.
    reader: Option<Arc<Signer>>,
    /// The source of the claims with which a closed network answers reads.
    membership: Membership,
    /// The project to which submitted work is attributed, unless it is empty.
    project: String,
    time: CachedLedgerTime,
    ciphers: crate::encryption::KnownCiphers,
    /// The key with which uploads and downloads are named artifacts, unless it is empty.
    names: crate::encryption::Cipher,
    /// The file to which the client appends the coordinators' signed acknowledgements of its
    /// commands.
    acknowledgements: Option<PathBuf>,
    observer: Arc<dyn Observer>,
}

impl Client {
    /// Creates a client without contacting the cluster. `cache` is the directory that records which
    /// coordinator answered last, and who the voters are.
    fn unconnected(
        addresses: &[String],
        dialer: Dialer,
        cache: Option<PathBuf>,
        observer: Arc<dyn Observer>,
    ) -> Result<Self> {
        let cached = |name: &str| cache.as_ref().map(|directory| directory.join(name));
        let order = Arc::new(CoordinatorOrder::new(addresses, cached("coordinators")));
        let trust = Arc::new(TrustStore::new(addresses, cached("voters")));
        let consistency = AsciiMetadataValue::from_static("linearizable");
        let addresses = addresses.to_vec();
        let (channels, cluster_id) = (Vec::new(), [0; 32]);

        let mut client = Self {
            addresses,
            channels,
            order,
            outage: Arc::default(),
            cluster_id,
            trust,
            has_connected: false,
            consistency,
            dialer,
            supports_private_jobs: false,
            reader: None,
            membership: Membership::default(),
            project: String::new(),
            time: CachedLedgerTime::default(),
            ciphers: Default::default(),
            names: Default::default(),
            acknowledgements: None,
            observer,
        };
        for address in &client.addresses {
            client.channels.push(client.channel(address)?);
        }
        Ok(client)
    }

    async fn connected(mut self) -> Result<Self> {
        let status = self.status_of_known_cluster().await?;
        (self.has_connected, self.supports_private_jobs) = (true, status.keeps_private);
        self.cluster_id = status.cluster_id.try_into().map_err(|_| {
            Error::new(
                ErrorKind::Unreachable,
                format!("{} is not part of a cluster yet", self.addresses.join(", ")),
            )
            .with_hint(": run `matrixai cluster init` (--test gives it a faucet)")
            .named("no_cluster")
        })?;
        self.trust.follow(&self.cluster_id, status.lineage)?;
        self.time.set((!status.behind && self.tolerates() == 0).then_some(status.now_ms));
        Ok(self)
    }

    /// Returns the status of a coordinator of the cluster that these addresses belonged to before.
    async fn status_of_known_cluster(&self) -> Result<v1::GetStatusReply> {
        let mut status = self.status().await?;
        // A coordinator that waits to replace a member answers at that member's address.
        if status.cluster_id.is_empty() {
            status = self.status_of(|id| !id.is_empty()).await?.unwrap_or(status);
        }
        let Some((known, file)) = self.trust.pinned().filter(|(id, _)| status.cluster_id != id)
        else {
            return Ok(status);
        };
        self.status_of(|id| id == known).await?.ok_or_else(|| {
            let (known, found) = (hex::encode(known), hex::encode(&status.cluster_id));
            Error::refused(format!(
                "these addresses belonged to cluster {known}, and now answer for {found}"
            ))
            .with_hint(format!(": if its operators have replaced it, delete {}", file.display()))
            .named("other_cluster")
        })
    }

    /// Returns the status of the first coordinator whose cluster id `is_wanted`, if one answers.
    async fn status_of(
        &self,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<v1::GetStatusReply>> {
        let is_wanted = &is_wanted;
        let call = |channel| async move {
            let mut cluster = v1::cluster_client::ClusterClient::new(channel);
            let reply = cluster.get_status(v1::GetStatusRequest {}).await.ok();
            reply
                .filter(|reply| is_wanted(&reply.get_ref().cluster_id))
                .ok_or_else(|| Status::unavailable(""))
        };
        self.read_once(call).await
    }

    /// Sets the consistency level of reads: `linearizable` (the default), `bounded:MS` or `stale`.
    /// The coordinators validate the value.
    ///
    /// # Errors
    /// Fails if the text contains characters that gRPC metadata cannot carry.
    pub fn with_consistency(mut self, consistency: &str) -> Result<Self> {
        self.consistency = consistency.parse().map_err(|_| {
            Error::usage(format!(
                "--read {consistency}: expected linearizable, bounded:MS or stale"
            ))
        })?;
        Ok(self)
    }

    /// Wraps a message in a read request that carries the consistency level, and the reader's claim to
    /// belong to the network.
    pub fn read_request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert(CONSISTENCY_KEY, self.consistency.clone());
        self.membership.attach(request.metadata_mut());
        request
    }

    /// Returns a channel whose requests all carry the reader's claim to belong to the network.
    pub fn member_channel(&self, channel: &Channel) -> MemberChannel {
        self.membership.channel(channel.clone())
    }

    /// Attributes the work that this client submits to a project, by which usage reports can be grouped. The empty
    /// name is no project.
    ///
    /// # Errors
    /// Fails if the name is not a valid label.
    pub fn with_project(mut self, project: &str) -> Result<Self> {
        if !project.is_empty() {
            crate::label::check_label("a project's name", project)?;
        }
        project.clone_into(&mut self.project);
        Ok(self)
    }

    /// Checks that the cluster's rules have members and projects.
    ///
    /// # Errors
    /// Returns an error named `cluster_too_old`.
    pub async fn require_teams(&self) -> Result<()> {
        match self.policy().await {
            Ok(policy) if policy.rules_version < TEAMS_RULES_VERSION => Err(Error::refused(
                "this cluster runs an earlier version without members, projects and usage reports: upgrade all its coordinators",
            )
            .named("cluster_too_old")),
            // Only these rules can close a network.
            Err(error) if error.name() != "network_closed" => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns the name that [`Self::with_project`] has set.
    pub fn project(&self) -> &str {
        &self.project
    }

    /// Returns the observer that receives this client's notices and progress.
    pub fn observer(&self) -> &Arc<dyn Observer> {
        &self.observer
    }

    /// Returns a client that encrypts its uploads and decrypts its downloads with the key of a training or an inference job.
    /// Its caller still names each artifact by the hash of the plaintext.
    #[must_use]
    pub fn with_names(&self, names: crate::encryption::Cipher) -> Self {
        Self { names, ..self.clone() }
    }

    /// Returns the mask of the key that [`Self::with_names`] has set.
    pub fn mask(&self) -> crate::encryption::HashMask {
        self.names.mask()
    }

    pub(crate) const fn names(&self) -> &crate::encryption::Cipher {
        &self.names
    }

    pub(crate) const fn ciphers(&self) -> &crate::encryption::KnownCiphers {
        &self.ciphers
    }

    pub(crate) fn reader(&self) -> Option<&Signer> {
        self.reader.as_deref()
    }

    /// Returns the id of the cluster, which is the hash of its genesis.
    pub fn cluster_id(&self) -> [u8; 32] {
        self.cluster_id
    }

    /// Returns the coordinator addresses that the client was created with.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Iterates over the coordinators' addresses and channels, starting with the one that answered
    /// last.
    pub fn coordinators(&self) -> impl Iterator<Item = (&str, &Channel)> {
        self.order
            .positions()
            .into_iter()
            .map(|position| (self.addresses[position].as_str(), &self.channels[position]))
    }

    /// Moves the coordinator at this address to the end of the order in which coordinators are
    /// tried.
    pub(crate) fn demote(&self, address: &str) {
        if let Some(position) = self.position(address) {
            self.order.failed(position);
        }
    }

    fn position(&self, address: &str) -> Option<usize> {
        self.addresses.iter().position(|of| of == address)
    }

    /// Returns a lazily connected channel to `host:port`.
    ///
    /// # Errors
    /// Fails like [`rpc::channel`].
    pub fn channel(&self, address: &str) -> Result<Channel> {
        match self.position(address).and_then(|position| self.channels.get(position)) {
            Some(known) => Ok(known.clone()),
            None => channel(&self.dialer, address),
        }
    }

    /// Returns the ledger time. A coordinator that is up to date is preferred, but after
    /// `WAIT_NOTICE_AFTER` any answer is accepted.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn ledger_ms(&self) -> Result<u64> {
        let started = Instant::now();
        let status = self.read(|channel| async move {
            let reply = v1::cluster_client::ClusterClient::new(channel.clone())
                .get_status(v1::GetStatusRequest {})
                .await?;
            if reply.get_ref().behind && started.elapsed() < WAIT_NOTICE_AFTER {
                return Err(Status::unavailable(
                    "the coordinator is still catching up with the log or does not know the leader",
                ));
            }
            self.check_time(channel, reply.get_ref().now_ms).await?;
            Ok(reply)
        });
        let status = status.await?;
        self.time.set((!status.behind).then_some(status.now_ms));
        Ok(status.now_ms)
    }

    /// Signs and submits commands, and returns one outcome per command.
    ///
    /// # Errors
    /// Fails like [`Self::submit_envelope`]. A refused command is not an error, but an outcome with
    /// a non-zero code, which [`rpc::refusal`] converts into one.
    pub async fn submit(&self, signer: &Signer, commands: Vec<Kind>) -> Result<Vec<v1::Outcome>> {
        self.submit_batch(signer, commands, false).await
    }

    /// Submits commands atomically, so that either all or none take effect.
    ///
    /// # Errors
    /// Fails like [`Self::submit`].
    pub async fn submit_linked(
        &self,
        signer: &Signer,
        commands: Vec<Kind>,
    ) -> Result<Vec<v1::Outcome>> {
        self.submit_batch(signer, commands, true).await
    }

    async fn submit_batch(
        &self,
        signer: &Signer,
        commands: Vec<Kind>,
        linked: bool,
    ) -> Result<Vec<v1::Outcome>> {
        let submitting = SubmissionSpan::begin(&commands);
        let commands = commands.into_iter().map(|kind| v1::Command { kind: Some(kind) }).collect();
        if !self.project.is_empty() {
            self.require_teams().await?;
        }
        let payload = v1::Batch { commands, linked, project: self.project.clone() }.encode_to_vec();
        // The limit counts from the first expiry, because the first attempt may wait for as long as
        // the coordinators replay their logs.
        let mut first_expiry = None;
        loop {
            let envelope = self.seal(signer, envelope::COMMANDS, payload.clone()).await?;
            let outcomes = self.submit_envelope(envelope).await?.outcomes;
            // The envelope expired because its time came from a lagging coordinator. It can never
            // execute, so signing it again is safe, unless the refusal could be a lie.
            let late = self.tolerates() == 0
                && !outcomes.is_empty()
                && outcomes.iter().all(|outcome| outcome.name == EXPIRED);
            if !late || first_expiry.get_or_insert_with(Instant::now).elapsed() > RETRY_TIMEOUT {
                submitting.end(&outcomes);
                return Ok(outcomes);
            }
            self.invalidate_time();
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Submits one command and returns the id of the object that it created (empty if none). A
    /// refusal is returned as an error.
    ///
    /// # Errors
    /// Fails like [`Self::submit_envelope`], and with the refusal's name if the command is refused.
    pub async fn submit_one(&self, signer: &Signer, command: Kind) -> Result<Vec<u8>> {
        let outcomes = self.submit(signer, vec![command]).await?;
        let outcome = outcomes
            .into_iter()
            .next()
            .ok_or_else(|| Error::refused("the cluster's reply contains no outcome"))?;
        if outcome.code == 0 { Ok(outcome.id) } else { Err(refusal(&outcome)) }
    }

    /// Submits a signed envelope until it is answered. A follower forwards the envelope to the
    /// leader, or else redirects the client to it.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Unknown`] if the envelope may have been accepted but no outcome was
    /// received.
    pub async fn submit_envelope(&self, envelope: v1::Envelope) -> Result<v1::SubmitReply> {
        if self.tolerates() > 0 {
            let reply = self.submit_confirmed(&envelope).await?;
            self.save_acknowledgement(&envelope, &reply).await;
            return Ok(reply);
        }
        let started = Instant::now();
        let mut rotation = self.order.positions().into_iter().cycle();
        let mut leader: Option<Channel> = None;
        let (mut last, mut sent) = (String::new(), false);
        while started.elapsed() < RETRY_TIMEOUT {
            let target = match leader.take() {
                Some(channel) => channel,
                None => self.channels
                    [rotation.next().ok_or_else(|| unreachable_error("no address was given"))?]
                .clone(),
            };
            let request = forwarding::submit_request(envelope.clone());
            let mut ledger = v1::ledger_client::LedgerClient::new(target);
            match tokio::time::timeout(CALL_TIMEOUT, ledger.submit(request)).await {
                Ok(Ok(reply)) => {
                    self.save_acknowledgement(&envelope, reply.get_ref()).await;
                    return Ok(reply.into_inner());
                }
                Ok(Err(status)) => {
                    leader = leader_of(&status).and_then(|address| self.channel(&address).ok());
                    if leader.is_some() {
                        continue;
                    }
                    if !is_transient(&status) && status.code() != tonic::Code::FailedPrecondition {
                        // This rejection does not show whether an earlier attempt to submit the
                        // envelope succeeded.
                        return Err(if sent {
                            unknown_outcome_error(&envelope, status.message())
                        } else {
                            refused(&status)
                        });
                    }
                    sent |= may_have_executed(&status);
                    last = status.message().to_owned();
                }
                Err(_) => {
                    (last, sent) = (
                        format!(
                            "the coordinator did not answer within {} s",
                            CALL_TIMEOUT.as_secs()
                        ),
                        true,
                    )
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err(if sent { unknown_outcome_error(&envelope, &last) } else { unreachable_error(&last) })
    }
}
