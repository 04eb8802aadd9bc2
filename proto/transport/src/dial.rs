//! Calls out. Each connection uses the newest certificates, and is refused before a byte is sent when it would leave
//! this machine in plaintext.

use crate::{Certificates, Stream, is_loopback, node_name, racing, watchdog::Watched};
use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use std::{
    error::Error,
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use tower_service::Service;

/// A connection with keep-alives sends a ping when it has received nothing for this long.
const PING_AFTER: Duration = Duration::from_secs(2);
/// A connection is closed when it has made no progress for this long. That leaves a ping six seconds on a congested link, and a caller time to
/// connect elsewhere within the 15 s that the manual promises.
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// HTTP/2's own limit for the answer to a ping, which may wait behind a transfer. The watchdog decides long before.
const PING_ANSWER_WAIT: Duration = Duration::from_secs(3_600);
/// Unsent bytes that the kernel queues for such a connection. With the default of several megabytes, the watchdog would see no progress
/// while the queue drains over a slow link. Bytes in flight do not count, so fast links are not slowed down.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// How this process calls others: with TLS everywhere, or in plaintext on its own machine.
#[derive(Debug, Clone, Default)]
pub struct Dialer {
    certificates: Option<Arc<Certificates>>,
}

/// Whose certificate the other side must show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Callee<'a> {
    /// The host's of the address.
    Host,
    /// The coordinator's with this node key, at whatever host.
    Node(&'a [u8; 32]),
}

/// An address that cannot be called.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// No address.
    #[error("{0:?} is no host:port")]
    Malformed(String),
    /// Outside this machine, without TLS.
    #[error(
        "{0} is not on this machine: plaintext is for loopback, other addresses need TLS (name the cluster's CA, --tls-ca FILE)"
    )]
    Plaintext(String),
}

impl Dialer {
    /// With these certificates; without any, plaintext to loopback.
    pub fn new(certificates: Option<Arc<Certificates>>) -> Self {
        Self { certificates }
    }

    /// "https" or "http", as links to servers of this cluster begin.
    pub fn scheme(&self) -> &'static str {
        if self.certificates.is_some() { "https" } else { "http" }
    }

    /// The way to `host:port`; nothing is dialled yet.
    ///
    /// # Errors
    /// [`AddressError`] says what is wrong with the address.
    pub fn line(&self, address: &str, callee: Callee<'_>) -> Result<Line, AddressError> {
        let malformed = || AddressError::Malformed(address.to_owned());
        // `http` is how tonic is kept from adding TLS of its own; the origin is what the other side sees.
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| malformed())?;
        let uri = endpoint.uri().clone();
        let (Some(host), Some(port)) = (uri.host(), uri.port_u16()) else { return Err(malformed()) };
        // An IPv6 address stands in brackets in an address, and without them everywhere else.
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        if !(uri.path().is_empty() || uri.path() == "/") || port == 0 {
            return Err(malformed());
        }
        let (tls, origin) = match &self.certificates {
            None if may_be_plaintext(&host) => (None, endpoint),
            None => return Err(AddressError::Plaintext(address.to_owned())),
            Some(certificates) => {
                let name = match callee {
                    Callee::Host => host.clone(),
                    Callee::Node(key) => node_name(key),
                };
                let name = ServerName::try_from(name).map_err(|_| malformed())?;
                let origin = format!("https://{address}").parse().map_err(|_| malformed())?;
                (Some((Arc::clone(certificates), name)), endpoint.origin(origin))
            }
        };
        Ok(Line { endpoint: origin.tcp_nodelay(true), connector: Connector { host, port, tls, silence_max: None } })
    }
}

/// What is wrong with the certificate of the other side, if a call failed for that.
pub fn distrusted(error: &(dyn Error + 'static)) -> Option<String> {
    causes(error).find_map(|cause| match cause.downcast_ref() {
        Some(tls @ rustls::Error::InvalidCertificate(_)) => Some(tls.to_string()),
        _ => None,
    })
}

/// Whether a call failed because the other side closed the connection in good order, as one that stops does. gRPC calls
/// that INTERNAL, like a fault; yet another coordinator can be asked, and what was asked for may have been done.
pub fn hung_up(error: &(dyn Error + 'static)) -> bool {
    causes(error)
        .filter_map(|cause| cause.downcast_ref::<h2::Error>())
        .any(|error| error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR))
}

/// Whether a call failed because its stream was reset, by whoever answers or a proxy in between. gRPC calls most of that INTERNAL; what was
/// asked for may have been done.
pub fn was_reset(error: &(dyn Error + 'static)) -> bool {
    causes(error)
        .filter_map(|cause| cause.downcast_ref::<h2::Error>())
        .any(|error| error.is_reset() && error.is_remote())
}

/// Whether a call failed because its connection timed out. What was asked for may have been done.
pub fn went_silent(error: &(dyn Error + 'static)) -> bool {
    causes(error)
        .filter_map(|cause| cause.downcast_ref::<h2::Error>().and_then(h2::Error::get_io).or(cause.downcast_ref()))
        .any(|error: &io::Error| error.kind() == io::ErrorKind::TimedOut)
}

/// An error and what caused it, outermost first.
fn causes<'error>(error: &'error (dyn Error + 'static)) -> impl Iterator<Item = &'error (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        // An error of the system names the source of what it holds, and not what it holds.
        Some(error) => error.get_ref().map(|held| held as &(dyn Error + 'static)),
        None => error.source(),
    })
}

/// Whether a host stays on this machine. Of names only `localhost` is taken at its word, and checked when it is dialled.
fn may_be_plaintext(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(is_loopback)
}

/// The way to one address.
#[derive(Debug, Clone)]
pub struct Line {
    endpoint: Endpoint,
    pub(crate) connector: Connector,
}

impl Line {
    /// With other settings of the endpoint: time limits, keep-alive.
    #[must_use]
    pub fn tuned(self, tune: impl FnOnce(Endpoint) -> Endpoint) -> Self {
        Self { endpoint: tune(self.endpoint), ..self }
    }

    /// With keep-alives: a connection that goes silent fails its calls within 8 s, and a lazy channel then dials again.
    #[must_use]
    pub fn kept_alive(mut self) -> Self {
        self.connector.silence_max = Some(SILENCE_MAX);
        self.tuned(|endpoint| {
            endpoint
                .keep_alive_while_idle(true)
                .http2_keep_alive_interval(PING_AFTER)
                .keep_alive_timeout(PING_ANSWER_WAIT)
        })
    }

    /// Dials now.
    ///
    /// # Errors
    /// When there is no connection within the endpoint's limit, or the other side is not who it should be.
    pub async fn connect(&self) -> Result<Channel, tonic::transport::Error> {
        self.endpoint.connect_with_connector(self.connector.clone()).await
    }

    /// Dials when it is first needed, and again after it broke. Must be called inside the runtime.
    pub fn lazy(&self) -> Channel {
        self.endpoint.connect_with_connector_lazy(self.connector.clone())
    }
}

/// Makes the connections of one [`Line`].
#[derive(Debug, Clone)]
pub(crate) struct Connector {
    host: String,
    port: u16,
    tls: Option<(Arc<Certificates>, ServerName<'static>)>,
    silence_max: Option<Duration>,
}

impl Connector {
    pub(crate) async fn connect(self) -> io::Result<Stream> {
        let stream = racing::connect(&self.host, self.port).await?;
        stream.set_nodelay(true)?;
        #[cfg(target_os = "linux")]
        if self.silence_max.is_some()
            && let Err(error) = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
        {
            tracing::debug!(%error, "the send queue cannot be limited, so very slow uploads may have to reconnect");
        }
        let Some((certificates, name)) = self.tls else {
            return here(stream.peer_addr()?).map(|()| Stream::Plaintext(stream));
        };
        let connector = TlsConnector::from(certificates.client());
        let stream = connector.connect(name, stream).await?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }
}

/// Refuses plaintext to a `localhost` that is somewhere else.
fn here(address: SocketAddr) -> io::Result<()> {
    if is_loopback(address.ip()) {
        return Ok(());
    }
    Err(io::Error::other(AddressError::Plaintext(address.to_string())))
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Watched<Stream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let (connector, silence_max) = (self.clone(), self.silence_max);
        Box::pin(async move { Ok(TokioIo::new(Watched::new(connector.connect().await?, silence_max))) })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn plaintext_stays_on_this_machine() {
        let dialer = Dialer::default();
        for address in ["127.0.0.1:1", "[::1]:1", "localhost:1", "127.9.0.1:65535"] {
            assert!(dialer.line(address, Callee::Host).is_ok(), "{address}");
        }
        for address in ["10.0.0.1:1", "[fe80::1]:1", "example.org:1", "0.0.0.0:1", "localhost.example.org:1"] {
            let refused = dialer.line(address, Callee::Host).unwrap_err();
            assert_eq!(refused, AddressError::Plaintext(address.to_owned()));
        }
        for address in ["", "127.0.0.1", "127.0.0.1:", "127.0.0.1:0", "127.0.0.1:1/path", "a b:1", "127.0.0.1:99999"] {
            let refused = dialer.line(address, Callee::Host).unwrap_err();
            assert_eq!(refused, AddressError::Malformed(address.to_owned()));
        }
        assert!(here(SocketAddr::from(([192, 0, 2, 1], 1))).is_err());
    }
}
