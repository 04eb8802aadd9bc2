//! A client of the public RPCs: finds a coordinator that answers, follows the leader, repeats safely.
//!
//! A submission is signed once and repeated with the same command id until it is answered: the cluster decides it
//! once, however often it arrives. Reads go to any coordinator that answers, beginning with the one that answered last.

pub(crate) mod acknowledgements;
mod claims;
mod order;
mod reads;

use crate::{
    error::{CliError, Code, Result},
    traced::Submitting,
};
use claims::KnownTime;
use matrixai_proto::{
    envelope::{self, Signer},
    v1::{self, command::Kind},
};
use matrixai_protocol::calendar;
use matrixai_transport::{Callee, Certificates, Dialer, Files, distrusted, hung_up, was_reset, went_silent};
use order::Order;
use prost::Message as _;
use reads::Outage;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};
use tonic::{Status, metadata::AsciiMetadataValue, transport::Channel};

/// The name under which linked commands are refused that are not to blame.
pub(crate) const LINKED_REFUSED: &str = "linked_refused";
/// How long one verb tries before it gives up.
const PATIENCE: Duration = Duration::from_secs(30);
/// Limit for the TCP and TLS handshakes. Added to the 8 s in which a silent connection is noticed, it stays below 15 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);
/// Whoever waits is told what for after this long.
const SILENT: Duration = Duration::from_secs(3);
/// Life of an envelope; the cluster allows ten minutes.
const EXPIRY_MS: u64 = 300_000;
/// Name of the refusal of what came too late.
pub(crate) const EXPIRED: &str = "expired";
/// Longest envelope that is written out to be sent again.
const RESENT_BYTES_MAX: usize = 4_096;
/// Metadata key under which a follower names the leader.
const LEADER_KEY: &str = "matrixai-leader";
/// Metadata key under which a read says how new its answer has to be.
const CONSISTENCY_KEY: &str = "matrixai-consistency";
/// Largest message: a job with a thousand rounds of 256 deltas.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// A cluster as seen from outside.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    addresses: Vec<String>,
    channels: Vec<Channel>,
    order: Arc<Order>,
    outage: Arc<Outage>,
    cluster_id: [u8; 32],
    /// Whether any has answered yet: one that did will be back.
    met: bool,
    /// How new the answers of reads have to be.
    consistency: AsciiMetadataValue,
    dialer: Dialer,
    /// Whether the cluster knew private jobs when it connected.
    keeps_private: bool,
    /// Who reads what is private.
    reader: Option<Arc<Signer>>,
    time: KnownTime,
    /// The file that signed outcomes are added to.
    acknowledgements: Option<PathBuf>,
}

impl Client {
    /// Connects to the first of the addresses (host:port) that is part of a cluster.
    pub(crate) async fn connect(addresses: &[String], dialer: Dialer) -> Result<Self> {
        let remembered = crate::cache::cache_folder().map(|folder| folder.join("coordinators"));
        Self::unconnected(addresses, dialer, remembered)?.connected().await
    }

    /// `remembered` is the file that says which coordinator answered last.
    fn unconnected(addresses: &[String], dialer: Dialer, remembered: Option<PathBuf>) -> Result<Self> {
        let order = Arc::new(Order::new(addresses, remembered));
        let consistency = AsciiMetadataValue::from_static("linearizable");
        let addresses = addresses.to_vec();
        let (channels, cluster_id) = (Vec::new(), [0; 32]);
        let (keeps_private, reader, time) = (false, None, KnownTime::default());
        let mut client = Self {
            addresses,
            channels,
            order,
            outage: Arc::default(),
            cluster_id,
            met: false,
            consistency,
            dialer,
            keeps_private,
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
        (self.met, self.keeps_private) = (true, status.keeps_private);
        self.time.set((!status.behind).then_some(status.now_ms));
        self.cluster_id = status.cluster_id.try_into().map_err(|_| {
            CliError::new(
                Code::Unreachable,
                format!(
                    "{} is not part of a cluster yet: run `matrixai cluster init` (--test gives it a faucet)",
                    self.addresses.join(", ")
                ),
            )
            .named("no_cluster")
        })?;
        Ok(self)
    }

    /// The same, with reads of another consistency; the coordinators know which there are.
    pub(crate) fn reading(mut self, consistency: &str) -> Result<Self> {
        self.consistency = consistency
            .parse()
            .map_err(|_| CliError::usage(format!("--read {consistency}: linearizable, bounded:MS or stale")))?;
        Ok(self)
    }

    /// A read as it is sent.
    pub(crate) fn asking<T>(&self, message: T) -> tonic::Request<T> {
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

    /// The coordinators, each with its address: for what is asked of one after the other. The one that answered last comes first.
    pub(crate) fn coordinators(&self) -> impl Iterator<Item = (&str, &Channel)> {
        self.order.positions().into_iter().map(|position| (self.addresses[position].as_str(), &self.channels[position]))
    }

    /// Has the coordinator at this address asked last from now on.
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

    /// Ledger time, of a coordinator that knows what was decided lately; after a while of any that answers.
    pub(crate) async fn ledger_ms(&self) -> Result<u64> {
        let begun = Instant::now();
        let status = self.read(|channel| async move {
            let reply = v1::cluster_client::ClusterClient::new(channel).get_status(v1::GetStatusRequest {}).await?;
            if reply.get_ref().behind && begun.elapsed() < SILENT {
                return Err(Status::unavailable(
                    "it does not know yet what was decided while it was away, or who leads",
                ));
            }
            Ok(reply)
        });
        let status = status.await?;
        self.time.set((!status.behind).then_some(status.now_ms));
        Ok(status.now_ms)
    }

    /// Signs commands and submits them; answers one outcome a command.
    pub(crate) async fn submit(&self, signer: &Signer, commands: Vec<Kind>) -> Result<Vec<v1::Outcome>> {
        self.submit_batch(signer, commands, false).await
    }

    /// The same for commands of which all happen or none.
    pub(crate) async fn submit_linked(&self, signer: &Signer, commands: Vec<Kind>) -> Result<Vec<v1::Outcome>> {
        self.submit_batch(signer, commands, true).await
    }

    async fn submit_batch(&self, signer: &Signer, commands: Vec<Kind>, linked: bool) -> Result<Vec<v1::Outcome>> {
        let submitting = Submitting::begin(&commands);
        let commands = commands.into_iter().map(|kind| v1::Command { kind: Some(kind) }).collect();
        let payload = v1::Batch { commands, linked }.encode_to_vec();
        let begun = Instant::now();
        loop {
            let envelope = self.seal(signer, envelope::COMMANDS, payload.clone()).await?;
            let outcomes = self.submit_envelope(envelope).await?.outcomes;
            // The time came from a coordinator that still reads what it missed. It will never be done, so it may be signed anew.
            let late = !outcomes.is_empty() && outcomes.iter().all(|outcome| outcome.name == EXPIRED);
            if !late || begun.elapsed() > PATIENCE {
                submitting.end(&outcomes);
                return Ok(outcomes);
            }
            self.forget_time();
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Submits one command; a refusal is an error. Answers the id of what it made (empty for none).
    pub(crate) async fn submit_one(&self, signer: &Signer, command: Kind) -> Result<Vec<u8>> {
        let outcomes = self.submit(signer, vec![command]).await?;
        let outcome =
            outcomes.into_iter().next().ok_or_else(|| CliError::refused("the cluster answered no outcome"))?;
        if outcome.code == 0 { Ok(outcome.id) } else { Err(refusal(&outcome)) }
    }

    /// Submits a signed envelope, following the leader, until it is answered.
    ///
    /// # Errors
    /// [`Code::Unknown`] when it may have been taken and nobody says what became of it.
    pub(crate) async fn submit_envelope(&self, envelope: v1::Envelope) -> Result<v1::SubmitReply> {
        let begun = Instant::now();
        let mut turns = self.order.positions().into_iter().cycle();
        let mut leader: Option<Channel> = None;
        let (mut last, mut sent) = (String::new(), false);
        while begun.elapsed() < PATIENCE {
            let target = match leader.take() {
                Some(channel) => channel,
                None => self.channels[turns.next().ok_or_else(|| unreachable("no address was given"))?].clone(),
            };
            let request = v1::SubmitRequest { envelope: Some(envelope.clone()) };
            let mut ledger = v1::ledger_client::LedgerClient::new(target);
            match tokio::time::timeout(CALL_TIMEOUT, ledger.submit(request)).await {
                Ok(Ok(reply)) => {
                    self.keep_acknowledgement(&envelope, reply.get_ref()).await;
                    return Ok(reply.into_inner());
                }
                Ok(Err(status)) => {
                    leader = leader_of(&status).and_then(|address| self.channel(&address).ok());
                    if leader.is_some() {
                        continue;
                    }
                    if !transient(&status) && status.code() != tonic::Code::FailedPrecondition {
                        // What this one says is nothing about one that was sent before.
                        return Err(if sent { unknown(&envelope, status.message()) } else { refused(&status) });
                    }
                    sent |= may_be_done(&status);
                    last = status.message().to_owned();
                }
                Err(_) => (last, sent) = (format!("no answer in {} s", CALL_TIMEOUT.as_secs()), true),
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(if sent { unknown(&envelope, &last) } else { unreachable(&last) })
    }
}

/// A lazily connected channel to host:port.
pub(crate) fn channel(dialer: &Dialer, address: &str) -> Result<Channel> {
    let line = dialer.line(address, Callee::Host).map_err(|error| CliError::usage(error.to_string()))?;
    Ok(line.tuned(|endpoint| endpoint.connect_timeout(CONNECT_TIMEOUT)).kept_alive().lazy())
}

/// How coordinators are called: with TLS when a CA is named, in plaintext on this machine when none is.
pub(crate) fn dialer(ca: Option<&Path>) -> Result<Dialer> {
    let files = ca.map(|ca| Files { ca: ca.to_owned(), own: None });
    let certificates = files.map(Certificates::read).transpose();
    Ok(Dialer::new(certificates.map_err(|error| CliError::usage(format!("--tls-ca or MATRIXAI_TLS_CA: {error}")))?))
}

/// A refused outcome as an error.
pub(crate) fn refusal(outcome: &v1::Outcome) -> CliError {
    let hint = match outcome.name.as_str() {
        "insufficient_funds" => ": `account show` says what there is, and on a test network `faucet` gives some",
        "unknown_signer" => ": `account new` opens an account for this key",
        _ => "",
    };
    CliError::refused(format!("refused ({}): {}{hint}", outcome.name, outcome.detail)).named(outcome.name.clone())
}

fn leader_of(status: &Status) -> Option<String> {
    status.metadata().get(LEADER_KEY).and_then(|value| value.to_str().ok()).map(str::to_owned)
}

fn transient(status: &Status) -> bool {
    use tonic::Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable, Unknown};
    matches!(status.code(), Unavailable | DeadlineExceeded | Aborted | ResourceExhausted | Cancelled | Unknown)
        || stopped(status)
}

/// Whether the call broke off: the coordinator that was asked went away under it or fell silent, or something between reset it.
fn stopped(status: &Status) -> bool {
    std::error::Error::source(status).is_some_and(|error| hung_up(error) || was_reset(error) || went_silent(error))
}

/// Whether a call failed because of its connection. A status that a coordinator has sent has no underlying error.
pub(crate) fn broke_off(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

pub(crate) fn refused(status: &Status) -> CliError {
    if std::error::Error::source(status).is_some_and(went_silent) {
        return CliError::new(Code::Unreachable, "the connection timed out");
    }
    // What HTTP/2 makes of the first bytes of a TLS server.
    if status.message().contains("h2 protocol error") && !stopped(status) {
        let why = format!(
            "what answers does not speak as expected ({}): if it is a coordinator with TLS, name its authority with --tls-ca",
            status.message()
        );
        return CliError::new(Code::Unreachable, why);
    }
    if let Some(why) = distrust(status) {
        let why = format!(
            "the server's certificate is not trusted ({why}): --tls-ca must name the authority of its cluster, and the address a host \
             that the certificate is for"
        );
        return CliError::new(Code::Unreachable, why);
    }
    CliError::refused(format!("refused ({:?}): {}", status.code(), status.message())).named(status_name(status))
}

/// `not_found` for `NotFound`, as refusals are written.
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
fn nobody_listens(status: &Status) -> bool {
    let mut causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes.any(|cause| {
        let refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        cause.downcast_ref::<io::Error>().is_some_and(refused)
    })
}

/// Every address refused, and none had answered before.
fn absence(addresses: &[String]) -> CliError {
    let at = addresses.join(", ");
    let why = format!(
        "no coordinator listens at {at}: `matrixai up` starts a cluster on this machine, `matrixai coordinator` one coordinator; where others \
         run, name them with --cluster HOST:PORT,… (MATRIXAI_CLUSTER)"
    );
    CliError::new(Code::Unreachable, why)
}

/// What TLS has against a server's certificate, if that is why a call failed.
fn distrust(status: &Status) -> Option<String> {
    std::error::Error::source(status).and_then(distrusted)
}

fn unreachable(last: &str) -> CliError {
    CliError::new(
        Code::Unreachable,
        format!(
            "no coordinator answered within {} s (last: {last}); name them with --cluster HOST:PORT,…",
            PATIENCE.as_secs()
        ),
    )
}

/// Whether a command may be done although this is what its call ended with: not if nobody was reached, nor if it was turned back.
fn may_be_done(status: &Status) -> bool {
    use tonic::Code::{FailedPrecondition, ResourceExhausted};
    let mut cause = std::error::Error::source(status);
    let unreached = std::iter::from_fn(|| {
        let this = cause?;
        cause = this.source();
        Some(this.to_string())
    });
    let turned_back = matches!(status.code(), FailedPrecondition | ResourceExhausted);
    !turned_back && !unreached.into_iter().any(|cause| cause.contains("connect error") || cause.contains("refused"))
}

/// Nobody said what became of a command.
fn unknown(envelope: &v1::Envelope, last: &str) -> CliError {
    let bytes = envelope.encode_to_vec();
    let until = calendar::format_utc(envelope.expires_ms);
    let ask = if bytes.len() <= RESENT_BYTES_MAX {
        format!("`matrixai resend {}` asks what became of it, and does it once at most", hex::encode(&bytes))
    } else {
        "`matrixai account statement` shows what was done".to_owned()
    };
    CliError::new(
        Code::Unknown,
        format!(
            "it is not known whether this was done: no outcome came within {} s (last: {last}). It may still be done until {until} UTC. Do not \
             repeat it before you know: {ask}",
            PATIENCE.as_secs()
        ),
    )
}

/// Calls `$method` of a generated client with a request on any coordinator.
macro_rules! ask {
    ($client:expr, $service:ident :: $type:ident . $method:ident, $request:expr) => {{
        let (client, request) = (&$client, $request);
        client
            .read(|channel| {
                let request = client.asking(request.clone());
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
    use matrixai_transport::{Incoming, OwnFiles, Places, authority::Authority};
    use std::{fs, os::unix::fs::PermissionsExt as _};
    use tokio::net::TcpListener;

    const NODE: [u8; 32] = [1; 32];

    /// A server with a certificate of its authority for this host; answers where it listens, and its authority's file.
    async fn server(folder: &Path, host: &str) -> (String, std::path::PathBuf) {
        let (authority, issued) = Authority::create(1).unwrap();
        let file = |end: &str| folder.join(format!("{host}.{end}"));
        let (ca, certificate, key) = (file("ca"), file("pem"), file("key"));
        fs::write(&ca, issued.certificate).unwrap();
        let own = authority.issue(&NODE, &[host.to_owned()], 1).unwrap();
        fs::write(&certificate, own.certificate).unwrap();
        fs::write(&key, own.key).unwrap();
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
        let own = Some(OwnFiles { certificate, key, node: NODE });
        let certificates = Certificates::read(Files { ca: ca.clone(), own }).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut incoming = Incoming::new(listener, Some(certificates), Places::new(100, 0));
        tokio::spawn(async move { while incoming.next().await.is_some() {} });
        (address, ca)
    }

    #[test]
    fn what_may_be_done_is_not_called_unreachable() {
        assert!(may_be_done(&Status::unavailable("no quorum decided in time")));
        assert!(!may_be_done(&Status::failed_precondition("this coordinator does not lead")));
        assert!(!may_be_done(&Status::resource_exhausted("too many commands wait")));
        let refused = std::io::Error::new(std::io::ErrorKind::ConnectionRefused, "tcp connect error");
        assert!(!may_be_done(&Status::from_error(Box::new(refused))));
        let envelope = v1::Envelope { expires_ms: 1, ..v1::Envelope::default() };
        let said = unknown(&envelope, "no answer");
        assert!(said.code == Code::Unknown && said.message.contains(&hex::encode(envelope.encode_to_vec())));
    }

    #[test]
    fn scripts_read_the_names_of_refusals() {
        assert_eq!(refused(&Status::not_found("no such job")).name, "not_found");
        assert_eq!(refused(&Status::internal("broken")).name, "internal");
        let outcome = v1::Outcome { code: 7, name: "not_your_machine".to_owned(), ..v1::Outcome::default() };
        assert_eq!(refusal(&outcome).value()["code"], "not_your_machine");
    }

    #[tokio::test]
    async fn where_nobody_listens_that_is_said_at_once() {
        // What has been free a moment ago refuses.
        let address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
        let begun = Instant::now();
        let error = Client::connect(std::slice::from_ref(&address), dialer(None).unwrap()).await.unwrap_err();
        assert!(error.code == Code::Unreachable && error.message.contains(&address), "{}", error.message);
        assert!(begun.elapsed() < PATIENCE / 5, "{:?}", begun.elapsed());
    }

    #[tokio::test]
    async fn a_certificate_that_is_not_trusted_is_said_at_once() {
        let folder = tempfile::tempdir().unwrap();
        let (address, ca) = server(folder.path(), "elsewhere").await;
        let (_, other) = server(folder.path(), "127.0.0.1").await;
        for (ca, why) in [(ca, "elsewhere"), (other, "UnknownIssuer")] {
            let begun = Instant::now();
            let dialer = dialer(Some(&ca)).unwrap();
            let error = Client::connect(std::slice::from_ref(&address), dialer).await.unwrap_err();
            assert!(error.message.contains("--tls-ca") && error.message.contains(why), "{}", error.message);
            assert!(error.message.contains(&address), "{}", error.message);
            assert!(begun.elapsed() < PATIENCE / 2, "{:?}", begun.elapsed());
        }
    }
}
