//! The client of the public RPCs, which finds a responsive coordinator, follows leader redirects
//! and retries safely.
//!
//! A submission is signed once and retried with the same command id until it is answered, so the
//! cluster executes it at most once. Reads go to any coordinator that answers, starting with the
//! one that answered last.

pub(crate) mod acknowledgements;
mod claims;
mod order;
mod reads;

use crate::{
    error::{CliError, Code, Result},
    trace_export::SubmissionSpan,
};
use claims::CachedLedgerTime;
use matrixai_proto::{
    envelope::{self, Signer},
    v1::{self, command::Kind},
};
use matrixai_protocol::calendar;
use matrixai_transport::{
    Certificates, Dialer, ServerIdentity, TlsFiles, closed_gracefully, timed_out,
    untrusted_certificate, was_reset,
};
use order::CoordinatorOrder;
use prost::Message as _;
use reads::Outage;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};
use tonic::{Status, metadata::AsciiMetadataValue, transport::Channel};

/// The refusal name of a linked command that was refused only because another command of its batch
/// was.
pub(crate) const LINKED_REFUSED: &str = "linked_refused";
/// How long a subcommand retries before it gives up.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Limit for the TCP and TLS handshakes. Added to the 8 s in which a silent connection is noticed,
/// it stays below 15 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The delay after which the user is told what the client is waiting for.
const WAIT_NOTICE_AFTER: Duration = Duration::from_secs(3);
/// The lifetime of an envelope. The cluster allows at most ten minutes.
const EXPIRY_MS: u64 = 300_000;
/// The refusal name of an envelope that arrived after its expiry.
pub(crate) const EXPIRED: &str = "expired";
/// The size of the largest envelope that is printed for `matrixai resend`.
const RESENT_BYTES_MAX: usize = 4_096;
/// Metadata key under which a follower names the leader.
const LEADER_KEY: &str = "matrixai-leader";
/// Metadata key under which a read states its consistency level.
const CONSISTENCY_KEY: &str = "matrixai-consistency";
/// The maximum message size, which fits a job with a thousand rounds of 256 deltas.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// A connection to a cluster's coordinators.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    addresses: Vec<String>,
    channels: Vec<Channel>,
    order: Arc<CoordinatorOrder>,
    outage: Arc<Outage>,
    cluster_id: [u8; 32],
    /// Whether any coordinator has answered yet. If so, refused connections are assumed to be
    /// temporary.
    has_connected: bool,
    /// The consistency level of reads.
    consistency: AsciiMetadataValue,
    dialer: Dialer,
    /// Whether the cluster supported private jobs when the client connected.
    supports_private_jobs: bool,
    /// The key that signs read claims for private data.
    reader: Option<Arc<Signer>>,
    time: CachedLedgerTime,
    /// The file that signed acknowledgements are appended to.
    acknowledgements: Option<PathBuf>,
}

impl Client {
    /// Connects to the first of the addresses (host:port) that is part of a cluster.
    pub(crate) async fn connect(addresses: &[String], dialer: Dialer) -> Result<Self> {
        let remembered = crate::cache::cache_dir().map(|folder| folder.join("coordinators"));
        Self::unconnected(addresses, dialer, remembered)?.connected().await
    }

    /// Creates a client without contacting the cluster. `remembered` is the file that records which
    /// coordinator answered last.
    fn unconnected(
        addresses: &[String],
        dialer: Dialer,
        remembered: Option<PathBuf>,
    ) -> Result<Self> {
        let order = Arc::new(CoordinatorOrder::new(addresses, remembered));
        let consistency = AsciiMetadataValue::from_static("linearizable");
        let addresses = addresses.to_vec();
        let (channels, cluster_id) = (Vec::new(), [0; 32]);
        let (keeps_private, reader, time) = (false, None, CachedLedgerTime::default());
        let mut client = Self {
            addresses,
            channels,
            order,
            outage: Arc::default(),
            cluster_id,
            has_connected: false,
            consistency,
            dialer,
            supports_private_jobs: keeps_private,
            reader,
            time,
            acknowledgements: None,
        };
        for address in &client.addresses {
            client.channels.push(client.channel(address)?);
        }
        Ok(client)
    }

    async fn connected(mut self) -> Result<Self> {
        let status = self.status().await?;
        (self.has_connected, self.supports_private_jobs) = (true, status.keeps_private);
        self.time.set((!status.behind).then_some(status.now_ms));
        self.cluster_id = status.cluster_id.try_into().map_err(|_| {
            CliError::new(
                Code::Unreachable,
                format!(
                    "{} is not part of a cluster yet: run `matrixai cluster init` (--test gives \
                     it a faucet)",
                    self.addresses.join(", ")
                ),
            )
            .named("no_cluster")
        })?;
        Ok(self)
    }

    /// Sets the consistency level of reads. The coordinators validate the value.
    pub(crate) fn with_consistency(mut self, consistency: &str) -> Result<Self> {
        self.consistency = consistency.parse().map_err(|_| {
            CliError::usage(format!(
                "--read {consistency}: expected linearizable, bounded:MS or stale"
            ))
        })?;
        Ok(self)
    }

    /// Wraps a message in a read request that carries the consistency level.
    pub(crate) fn read_request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert(CONSISTENCY_KEY, self.consistency.clone());
        request
    }

    pub(crate) fn cluster_id(&self) -> [u8; 32] {
        self.cluster_id
    }

    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Iterates over the coordinators' addresses and channels, starting with the one that answered
    /// last.
    pub(crate) fn coordinators(&self) -> impl Iterator<Item = (&str, &Channel)> {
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

    /// A lazily connected channel to host:port.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel> {
        match self.position(address).and_then(|position| self.channels.get(position)) {
            Some(known) => Ok(known.clone()),
            None => channel(&self.dialer, address),
        }
    }

    /// Returns the ledger time. A coordinator that is up to date is preferred, but after
    /// `WAIT_NOTICE_AFTER` any answer is accepted.
    pub(crate) async fn ledger_ms(&self) -> Result<u64> {
        let started = Instant::now();
        let status = self.read(|channel| async move {
            let reply = v1::cluster_client::ClusterClient::new(channel)
                .get_status(v1::GetStatusRequest {})
                .await?;
            if reply.get_ref().behind && started.elapsed() < WAIT_NOTICE_AFTER {
                return Err(Status::unavailable(
                    "the coordinator is still catching up with the log or does not know the leader",
                ));
            }
            Ok(reply)
        });
        let status = status.await?;
        self.time.set((!status.behind).then_some(status.now_ms));
        Ok(status.now_ms)
    }

    /// Signs and submits commands, and returns one outcome per command.
    pub(crate) async fn submit(
        &self,
        signer: &Signer,
        commands: Vec<Kind>,
    ) -> Result<Vec<v1::Outcome>> {
        self.submit_batch(signer, commands, false).await
    }

    /// Submits commands atomically, so that either all or none take effect.
    pub(crate) async fn submit_linked(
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
        let payload = v1::Batch { commands, linked }.encode_to_vec();
        let started = Instant::now();
        loop {
            let envelope = self.seal(signer, envelope::COMMANDS, payload.clone()).await?;
            let outcomes = self.submit_envelope(envelope).await?.outcomes;
            // The envelope expired because its time came from a lagging coordinator. It can never
            // execute, so signing it again is safe.
            let late =
                !outcomes.is_empty() && outcomes.iter().all(|outcome| outcome.name == EXPIRED);
            if !late || started.elapsed() > RETRY_TIMEOUT {
                submitting.end(&outcomes);
                return Ok(outcomes);
            }
            self.invalidate_time();
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Submits one command and returns the id of the object that it created (empty if none). A
    /// refusal is returned as an error.
    pub(crate) async fn submit_one(&self, signer: &Signer, command: Kind) -> Result<Vec<u8>> {
        let outcomes = self.submit(signer, vec![command]).await?;
        let outcome = outcomes
            .into_iter()
            .next()
            .ok_or_else(|| CliError::refused("the cluster's reply contains no outcome"))?;
        if outcome.code == 0 { Ok(outcome.id) } else { Err(refusal(&outcome)) }
    }

    /// Submits a signed envelope, following the leader, until it is answered.
    ///
    /// # Errors
    /// Returns [`Code::Unknown`] if the envelope may have been accepted but no outcome was
    /// received.
    pub(crate) async fn submit_envelope(&self, envelope: v1::Envelope) -> Result<v1::SubmitReply> {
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
            let request = v1::SubmitRequest { envelope: Some(envelope.clone()) };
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
                        // This rejection says nothing about the outcome of an earlier attempt.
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
                    (last, sent) = (format!("no answer in {} s", CALL_TIMEOUT.as_secs()), true)
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err(if sent { unknown_outcome_error(&envelope, &last) } else { unreachable_error(&last) })
    }
}

/// A lazily connected channel to host:port.
pub(crate) fn channel(dialer: &Dialer, address: &str) -> Result<Channel> {
    let connection = dialer
        .target(address, ServerIdentity::Host)
        .map_err(|error| CliError::usage(error.to_string()))?;
    Ok(connection
        .configure(|endpoint| endpoint.connect_timeout(CONNECT_TIMEOUT))
        .with_keep_alive()
        .lazy())
}

/// Builds the dialer for coordinators: TLS if a CA is given, and otherwise plaintext to this
/// machine only.
pub(crate) fn dialer(ca: Option<&Path>) -> Result<Dialer> {
    let files = ca.map(|ca| TlsFiles { ca: ca.to_owned(), own: None });
    let certificates = files.map(Certificates::read).transpose();
    Ok(Dialer::new(
        certificates
            .map_err(|error| CliError::usage(format!("--tls-ca or MATRIXAI_TLS_CA: {error}")))?,
    ))
}

/// Converts a refused outcome into an error, with a hint for common refusals.
pub(crate) fn refusal(outcome: &v1::Outcome) -> CliError {
    let hint = match outcome.name.as_str() {
        "insufficient_funds" => {
            ": `account show` prints your balance, and on a test network `faucet` adds to it"
        }
        "unknown_signer" => ": `account new` opens an account for this key",
        _ => "",
    };
    CliError::refused(format!("refused ({}): {}{hint}", outcome.name, outcome.detail))
        .named(outcome.name.clone())
}

fn leader_of(status: &Status) -> Option<String> {
    status.metadata().get(LEADER_KEY).and_then(|value| value.to_str().ok()).map(str::to_owned)
}

fn is_transient(status: &Status) -> bool {
    use tonic::Code::{
        Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable, Unknown,
    };
    matches!(
        status.code(),
        Unavailable | DeadlineExceeded | Aborted | ResourceExhausted | Cancelled | Unknown
    ) || was_interrupted(status)
}

/// Whether a call was interrupted because the coordinator closed the connection or stopped
/// responding, or the connection was reset.
fn was_interrupted(status: &Status) -> bool {
    std::error::Error::source(status)
        .is_some_and(|error| closed_gracefully(error) || was_reset(error) || timed_out(error))
}

/// Whether a call failed because of its connection. A status that a coordinator has sent has no
/// underlying error.
pub(crate) fn is_connection_error(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

pub(crate) fn refused(status: &Status) -> CliError {
    if std::error::Error::source(status).is_some_and(timed_out) {
        return CliError::new(Code::Unreachable, "the connection timed out");
    }
    // HTTP/2 reports this error when a plaintext client reaches a TLS server.
    if status.message().contains("h2 protocol error") && !was_interrupted(status) {
        let reason = format!(
            "the server's reply is not valid gRPC ({}): if the coordinator uses TLS, give its CA \
             certificate with --tls-ca",
            status.message()
        );
        return CliError::new(Code::Unreachable, reason);
    }
    if let Some(reason) = certificate_error(status) {
        let reason = format!(
            "the server's certificate is not trusted ({reason}): --tls-ca must be the cluster's \
             CA certificate, and the address must be a host named in the server's certificate"
        );
        return CliError::new(Code::Unreachable, reason);
    }
    CliError::refused(format!("refused ({:?}): {}", status.code(), status.message()))
        .named(status_name(status))
}

/// Returns the status code in the snake case of refusal names, such as `not_found` for `NotFound`.
fn status_name(status: &Status) -> String {
    let mut name = String::new();
    for letter in format!("{:?}", status.code()).chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

/// Whether a call failed because no program listens at its address.
fn is_connection_refused(status: &Status) -> bool {
    let mut causes =
        std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes.any(|cause| {
        let refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        cause.downcast_ref::<io::Error>().is_some_and(refused)
    })
}

/// Builds the error for when every address refuses connections and none has answered before.
fn no_coordinator_error(addresses: &[String]) -> CliError {
    let at = addresses.join(", ");
    let reason = format!(
        "no coordinator listens at {at}: start a local cluster with `matrixai up` or a single \
         coordinator with `matrixai coordinator`, or give the addresses of running ones with \
         --cluster HOST:PORT,… (MATRIXAI_CLUSTER)"
    );
    CliError::new(Code::Unreachable, reason)
}

/// Returns the TLS certificate verification error, if that caused the call to fail.
fn certificate_error(status: &Status) -> Option<String> {
    std::error::Error::source(status).and_then(untrusted_certificate)
}

fn unreachable_error(last: &str) -> CliError {
    CliError::new(
        Code::Unreachable,
        format!(
            "no coordinator answered within {} s (last: {last}); name them with --cluster \
             HOST:PORT,…",
            RETRY_TIMEOUT.as_secs()
        ),
    )
}

/// Whether a command may have been executed although its call failed with this status. That is
/// impossible if the connection failed or the coordinator rejected the request.
fn may_have_executed(status: &Status) -> bool {
    use tonic::Code::{FailedPrecondition, ResourceExhausted};
    let mut cause = std::error::Error::source(status);
    let causes = std::iter::from_fn(|| {
        let this = cause?;
        cause = this.source();
        Some(this.to_string())
    });
    let rejected = matches!(status.code(), FailedPrecondition | ResourceExhausted);
    !rejected
        && !causes
            .into_iter()
            .any(|cause| cause.contains("connect error") || cause.contains("refused"))
}

/// Builds the error for a command whose outcome is unknown.
fn unknown_outcome_error(envelope: &v1::Envelope, last: &str) -> CliError {
    let bytes = envelope.encode_to_vec();
    let until = calendar::format_utc(envelope.expires_ms);
    let remedy = if bytes.len() <= RESENT_BYTES_MAX {
        format!(
            "`matrixai resend {}` reports its outcome, and executes it at most once",
            hex::encode(&bytes)
        )
    } else {
        "`matrixai account statement` shows whether it took effect".to_owned()
    };
    CliError::new(
        Code::Unknown,
        format!(
            "it is not known whether the command was executed: no outcome arrived within {} s \
             (last error: {last}). It may still be executed until {until} UTC. Do not repeat it \
             before checking: {remedy}",
            RETRY_TIMEOUT.as_secs()
        ),
    )
}

/// Calls `$method` of a generated client with a request on any coordinator.
macro_rules! ask {
    ($client:expr, $service:ident :: $type:ident . $method:ident, $request:expr) => {{
        let (client, request) = (&$client, $request);
        client
            .read(|channel| {
                let request = client.read_request(request.clone());
                async move {
                    matrixai_proto::v1::$service::$type::new(channel)
                        .max_decoding_message_size($crate::client::message_bytes_max())
                        .$method(request)
                        .await
                }
            })
            .await
    }};
}
pub(crate) use ask;

pub(crate) const fn message_bytes_max() -> usize {
    MESSAGE_BYTES_MAX
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use futures::StreamExt as _;
    use matrixai_transport::{ConnectionSlots, Incoming, NodeTlsFiles, authority::Authority};
    use std::{fs, os::unix::fs::PermissionsExt as _};
    use tokio::net::TcpListener;

    const NODE: [u8; 32] = [1; 32];

    /// Starts a TLS server with a certificate for `host`, and returns its address and the path of
    /// its CA certificate.
    async fn server(folder: &Path, host: &str) -> (String, std::path::PathBuf) {
        let (authority, issued) = Authority::create(1).unwrap();
        let file = |end: &str| folder.join(format!("{host}.{end}"));
        let (ca, certificate, key) = (file("ca"), file("pem"), file("key"));
        fs::write(&ca, issued.certificate).unwrap();
        let own = authority.issue(&NODE, &[host.to_owned()], 1).unwrap();
        fs::write(&certificate, own.certificate).unwrap();
        fs::write(&key, own.key).unwrap();
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
        let own = Some(NodeTlsFiles { certificate, key, node: NODE });
        let certificates = Certificates::read(TlsFiles { ca: ca.clone(), own }).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut incoming =
            Incoming::new(listener, Some(certificates), ConnectionSlots::new(100, 0));
        tokio::spawn(async move { while incoming.next().await.is_some() {} });
        (address, ca)
    }

    #[test]
    fn a_possibly_executed_command_has_an_unknown_outcome() {
        assert!(may_have_executed(&Status::unavailable(
            "no quorum of coordinators decided in time"
        )));
        assert!(!may_have_executed(&Status::failed_precondition(
            "this coordinator is not the leader"
        )));
        assert!(!may_have_executed(&Status::resource_exhausted("too many commands wait")));
        let refused =
            std::io::Error::new(std::io::ErrorKind::ConnectionRefused, "tcp connect error");
        assert!(!may_have_executed(&Status::from_error(Box::new(refused))));
        let envelope = v1::Envelope { expires_ms: 1, ..v1::Envelope::default() };
        let error = unknown_outcome_error(&envelope, "no answer");
        assert!(
            error.code == Code::Unknown
                && error.message.contains(&hex::encode(envelope.encode_to_vec()))
        );
    }

    #[test]
    fn errors_carry_the_refusal_name() {
        assert_eq!(refused(&Status::not_found("no such job")).name, "not_found");
        assert_eq!(refused(&Status::internal("broken")).name, "internal");
        let outcome =
            v1::Outcome { code: 7, name: "not_your_machine".to_owned(), ..v1::Outcome::default() };
        assert_eq!(refusal(&outcome).to_json()["code"], "not_your_machine");
    }

    #[tokio::test]
    async fn a_refused_connection_is_reported_quickly() {
        // A port that was just released refuses connections.
        let address =
            TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
        let started = Instant::now();
        let error = Client::connect(std::slice::from_ref(&address), dialer(None).unwrap())
            .await
            .unwrap_err();
        assert!(
            error.code == Code::Unreachable && error.message.contains(&address),
            "{}",
            error.message
        );
        assert!(started.elapsed() < RETRY_TIMEOUT / 5, "{:?}", started.elapsed());
    }

    #[tokio::test]
    async fn an_untrusted_certificate_is_reported_quickly() {
        let folder = tempfile::tempdir().unwrap();
        let (address, ca) = server(folder.path(), "elsewhere").await;
        let (_, other) = server(folder.path(), "127.0.0.1").await;
        for (ca, reason) in [(ca, "elsewhere"), (other, "UnknownIssuer")] {
            let started = Instant::now();
            let dialer = dialer(Some(&ca)).unwrap();
            let error = Client::connect(std::slice::from_ref(&address), dialer).await.unwrap_err();
            assert!(
                error.message.contains("--tls-ca") && error.message.contains(reason),
                "{}",
                error.message
            );
            assert!(error.message.contains(&address), "{}", error.message);
            assert!(started.elapsed() < RETRY_TIMEOUT / 2, "{:?}", started.elapsed());
        }
    }
}
