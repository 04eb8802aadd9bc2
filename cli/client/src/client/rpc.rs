//! Low-level access to the gRPC services: channels, and the conversion of failed calls into errors.
//!
//! Most programs need only [`Client`](crate::Client) and [`ask!`](crate::ask). This module is for
//! calls that must go to one particular coordinator.

use super::RETRY_TIMEOUT;
use crate::{Error, ErrorKind, Result};
use matrixai_proto::v1;
use matrixai_protocol::calendar;
use matrixai_transport::{
    Certificates, Dialer, ServerIdentity, TlsFiles, closed_gracefully, denied_by_proxy,
    refuses_http2, timed_out, untrusted_certificate, was_reset,
};
use prost::Message as _;
use std::{io, path::Path, time::Duration};
use tonic::{Status, transport::Channel};

/// The refusal name of a linked command that was refused only because another command of its batch
/// was.
pub const LINKED_REFUSED: &str = "linked_refused";
/// The name of the refusal that the cluster gives to a signed envelope that arrived after its
/// expiry time.
pub const EXPIRED: &str = "expired";
/// The refusals that concern a key, and that reads get too.
const KEY_REFUSALS: [&str; 6] = [
    "key_revoked",
    "key_expired",
    "key_retired",
    "beyond_role",
    "account_suspended",
    "network_closed",
];
/// The size of the largest envelope that is printed for `matrixai resend`.
const RESENT_BYTES_MAX: usize = 4_096;
/// The gRPC metadata key under which a follower names the leader.
const LEADER_KEY: &str = "matrixai-leader";
/// The maximum message size, which fits a job with a thousand rounds of 256 deltas.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Limit for the TCP and TLS handshakes. Added to the 8 s in which a silent connection is noticed,
/// it stays below 15 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns a lazily connected channel to `host:port`.
///
/// # Errors
/// Fails if the address is malformed, or if it is remote and the dialer has no TLS.
pub fn channel(dialer: &Dialer, address: &str) -> Result<Channel> {
    let connection = dialer
        .target(address, ServerIdentity::Host)
        .map_err(|error| Error::usage(error.to_string()))?;
    Ok(connection
        .configure(|endpoint| endpoint.connect_timeout(CONNECT_TIMEOUT))
        .with_keep_alive()
        .lazy())
}

/// Builds the dialer for coordinators: TLS if a CA is given, and otherwise plaintext to this
/// machine only. The dialer honours `HTTPS_PROXY` and `NO_PROXY`.
///
/// # Errors
/// Fails if the CA certificate cannot be read.
pub fn dialer(ca: Option<&Path>) -> Result<Dialer> {
    let files = ca.map(|ca| TlsFiles { ca: ca.to_owned(), own: None });
    let certificates = files.map(Certificates::read).transpose();
    let certificates = certificates
        .map_err(|error| Error::usage(format!("--tls-ca or MATRIXAI_TLS_CA: {error}")))?;
    Ok(Dialer::new(certificates).with_proxy_from_environment())
}

/// Converts a refused outcome into an error, with a hint for common refusals.
pub fn refusal(outcome: &v1::Outcome) -> Error {
    let hint = match outcome.name.as_str() {
        "insufficient_funds" => {
            ": `account show` prints your balance, and `account pay-in` or, on a test network, \
             `faucet` adds to it"
        }
        "account_unfunded" => {
            ": ask somebody for a transfer with --open, or run `account pay-in` on a backed network"
        }
        "unknown_signer" => ": `account new` opens an account for this key",
        "over_budget" => ": `account show` prints what is left of today's budget",
        _ => "",
    };
    Error::refused(format!("refused ({}): {}", outcome.name, outcome.detail))
        .with_hint(hint)
        .named(outcome.name.clone())
}

/// Returns whether an error says that the caller's key may not do this, which no retry would change.
pub fn is_denied(error: &Error) -> bool {
    error.name() == "permission_denied" || KEY_REFUSALS.contains(&error.name())
}

/// Converts the status of a read that was denied because of its key into the error that a command would get.
pub(crate) fn key_refusal(status: &Status) -> Option<Error> {
    let is_denied =
        matches!(status.code(), tonic::Code::Unauthenticated | tonic::Code::PermissionDenied);
    key_refusal_in(status.message()).filter(|_| is_denied)
}

/// Parses a message of the form "NAME: DETAIL", if the name is that of a refusal which concerns a key.
pub(super) fn key_refusal_in(message: &str) -> Option<Error> {
    let (name, detail) =
        message.split_once(": ").filter(|(name, _)| KEY_REFUSALS.contains(name))?;
    Some(refusal(&v1::Outcome {
        name: name.to_owned(),
        detail: detail.to_owned(),
        ..Default::default()
    }))
}

pub(super) fn leader_of(status: &Status) -> Option<String> {
    status.metadata().get(LEADER_KEY).and_then(|value| value.to_str().ok()).map(str::to_owned)
}

pub(super) fn is_transient(status: &Status) -> bool {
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

/// Converts the status of a failed call into an error that is named after the status code.
pub fn refused(status: &Status) -> Error {
    if std::error::Error::source(status).is_some_and(timed_out) {
        return Error::new(ErrorKind::Unreachable, "the connection timed out");
    }
    if is_denied_by_proxy(status) {
        return Error::new(ErrorKind::Unreachable, status.message());
    }
    if is_web_server(status) {
        return Error::new(ErrorKind::Unreachable, "the server serves web pages, and not gRPC")
            .with_hint(": use a coordinator's gRPC address, which usually has the port 7600");
    }
    // HTTP/2 reports this error when a plaintext client reaches a TLS server or a web server.
    if status.message().contains("h2 protocol error") && !was_interrupted(status) {
        let reason = format!("the server's reply is not valid gRPC ({})", status.message());
        return Error::new(ErrorKind::Unreachable, reason).with_hint(
            ": if the coordinator uses TLS, give its CA certificate with --tls-ca, and check \
                 that the address is not that of its web pages",
        );
    }
    if let Some(reason) = certificate_error(status) {
        let reason = format!("the server's certificate is not trusted ({reason})");
        return Error::new(ErrorKind::Unreachable, reason).with_hint(
            ": --tls-ca must be the \
            cluster's CA certificate, and the address must be a host named in the server's \
            certificate",
        );
    }
    if let Some(error) = key_refusal(status) {
        return error;
    }
    let message = match status.code() {
        // The coordinator's message already says which argument is invalid.
        tonic::Code::InvalidArgument => status.message().to_owned(),
        code => format!("refused ({code:?}): {}", status.message()),
    };
    Error::refused(message).named(status_name(status))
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
pub(super) fn is_connection_refused(status: &Status) -> bool {
    let mut causes =
        std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes.any(|cause| {
        let refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        cause.downcast_ref::<io::Error>().is_some_and(refused)
    })
}

/// Builds the error for when every address refuses connections and none has answered before.
pub(super) fn no_coordinator_error(addresses: &[String]) -> Error {
    let reason = format!("no coordinator listens at {}", addresses.join(", "));
    Error::new(ErrorKind::Unreachable, reason).with_hint(
        ": try again later, or give the addresses of running coordinators with --cluster \
        HOST:PORT,… (MATRIXAI_CLUSTER). A full build on Linux can also start a local cluster with \
        `matrixai up`, or a single coordinator with `matrixai coordinator`",
    )
}

/// Returns the TLS certificate verification error, if that caused the call to fail.
pub(super) fn certificate_error(status: &Status) -> Option<String> {
    std::error::Error::source(status).and_then(untrusted_certificate)
}

pub(super) fn is_web_server(status: &Status) -> bool {
    std::error::Error::source(status).is_some_and(refuses_http2)
}

pub(super) fn is_denied_by_proxy(status: &Status) -> bool {
    std::error::Error::source(status).is_some_and(denied_by_proxy)
}

pub(super) fn unreachable_error(last: &str) -> Error {
    let reason =
        format!("no coordinator answered within {} s (last: {last})", RETRY_TIMEOUT.as_secs());
    Error::new(ErrorKind::Unreachable, reason).with_hint("; name them with --cluster HOST:PORT,…")
}

/// Builds the error for a read that a coordinator has refused as unavailable for the whole retry period.
pub(super) fn unavailable_error(address: &str, status: &Status) -> Error {
    let (seconds, reason) = (RETRY_TIMEOUT.as_secs(), status.message());
    let message = format!("no coordinator could answer within {seconds} s ({address}: {reason})");
    Error::new(ErrorKind::Unreachable, message)
}

/// Whether a command may have been executed although its call failed with this status. That is
/// impossible if the connection failed or the coordinator rejected the request.
pub(super) fn may_have_executed(status: &Status) -> bool {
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
pub(super) fn unknown_outcome_error(envelope: &v1::Envelope, last: &str) -> Error {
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
    Error::new(
        ErrorKind::Unknown,
        format!(
            "it is not known whether the command was executed: no outcome arrived within {} s \
             (last error: {last}). It may still be executed until {until} UTC. Do not repeat it \
             before checking",
            RETRY_TIMEOUT.as_secs()
        ),
    )
    .with_hint(format!(": {remedy}"))
}

/// Calls a read-only RPC with failover between coordinators, and evaluates to a [`Result`] of its
/// reply. It must be used in an `async` context.
///
/// ```ignore
/// let status = ask!(client, cluster_client::ClusterClient.get_status, v1::GetStatusRequest {})?;
/// ```
#[macro_export]
macro_rules! ask {
    ($client:expr, $service:ident :: $type:ident . $method:ident, $request:expr) => {{
        let (client, request) = (&$client, $request);
        client
            .read(|channel| {
                let request = client.read_request(request.clone());
                async move {
                    $crate::v1::$service::$type::new(channel)
                        .max_decoding_message_size($crate::rpc::MESSAGE_BYTES_MAX)
                        .$method(request)
                        .await
                }
            })
            .await
    }};
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Client;
    use futures::StreamExt as _;
    use matrixai_transport::{
        ConnectionSlots, Incoming, NodeTlsFiles, ReservedPort, authority::Authority,
    };
    use std::time::Instant;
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
            error.kind() == ErrorKind::Unknown
                && error.message_with_hint().contains(&hex::encode(envelope.encode_to_vec()))
        );
    }

    #[test]
    fn errors_carry_the_refusal_name() {
        assert_eq!(refused(&Status::not_found("no such job")).name(), "not_found");
        assert_eq!(refused(&Status::internal("broken")).name(), "internal");
        let outcome =
            v1::Outcome { code: 7, name: "not_your_machine".to_owned(), ..v1::Outcome::default() };
        assert_eq!(refusal(&outcome).name(), "not_your_machine");
    }

    #[tokio::test]
    async fn a_refused_connection_is_reported_quickly() {
        let closed = ReservedPort::new().unwrap();
        let address = closed.address().to_string();
        let started = Instant::now();
        let error = Client::builder([&address]).connect().await.unwrap_err();
        assert!(
            error.kind() == ErrorKind::Unreachable && error.message_with_hint().contains(&address),
            "{}",
            error.message_with_hint()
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

            let error = Client::builder([&address]).tls_ca(ca).connect().await.unwrap_err();
            assert!(
                error.message_with_hint().contains("--tls-ca")
                    && error.message_with_hint().contains(reason),
                "{}",
                error.message_with_hint()
            );
            assert!(error.message_with_hint().contains(&address), "{}", error.message_with_hint());
            assert!(started.elapsed() < RETRY_TIMEOUT / 2, "{:?}", started.elapsed());
        }
    }
}
