//! Opens outgoing connections. Each uses the newest certificates, and a plaintext connection to
//! another machine is refused before any data is sent.

use crate::{
    Certificates, HostPort, Stream, is_loopback, node_name,
    proxy::{self, InvalidProxy, ProxyServer, ProxySettings, TunnelError},
    watchdog::IdleTimeoutStream,
};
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

/// The idle time after which a connection with keep-alives sends a ping.
const PING_AFTER: Duration = Duration::from_secs(2);
/// The time without progress after which a connection is closed. It gives a ping six seconds on a
/// congested link, and leaves the caller time to connect elsewhere within the 15 s that the manual
/// promises.
const IDLE_TIMEOUT: Duration = Duration::from_secs(8);
/// HTTP/2's own timeout for a ping's reply. It is very long because the reply may queue behind a
/// transfer, and the watchdog detects failures instead.
const PING_REPLY_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The maximum number of unsent bytes that the kernel queues for a keep-alive connection. With the
/// default of several megabytes, the watchdog would see no progress while the queue drains over a
/// slow link. Bytes in flight do not count, so fast links are not slowed down.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// Creates outgoing connections, either all with TLS or all in plaintext on loopback.
#[derive(Debug, Clone, Default)]
pub struct Dialer {
    certificates: Option<Arc<Certificates>>,
    proxy: Option<Arc<ProxySettings>>,
}

/// The identity that the server's certificate must prove.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerIdentity<'a> {
    /// The certificate must be valid for the address's host.
    Host,
    /// The certificate must belong to the coordinator with this node key, at any host.
    Node(&'a [u8; 32]),
}

/// The reason that an address cannot be dialled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The address is not a valid `host:port`.
    #[error("{0:?} is not of the form host:port")]
    Malformed(String),
    /// The address is on another machine, and TLS is not configured.
    #[error(
        "{0} is not on this machine: plaintext is for loopback only, and other addresses need TLS \
         (pass the cluster's CA with --tls-ca FILE)"
    )]
    Plaintext(String),
    /// The address must be reached through a proxy, whose URL is unusable.
    #[error(transparent)]
    Proxy(#[from] InvalidProxy),
}

impl Dialer {
    /// Creates a dialer that uses TLS with these certificates, or plaintext on loopback without
    /// any.
    pub fn new(certificates: Option<Arc<Certificates>>) -> Self {
        Self { certificates, proxy: None }
    }

    /// Connects through the HTTP proxy in `HTTPS_PROXY`, if that variable is set, except to
    /// loopback and to the hosts in `NO_PROXY`.
    #[must_use]
    pub fn with_proxy_from_environment(self) -> Self {
        Self { proxy: ProxySettings::from_environment().map(Arc::new), ..self }
    }

    /// Returns the proxy for a destination, or `None` if it is dialled directly.
    pub(crate) fn proxy_for(&self, to: &HostPort) -> Result<Option<ProxyServer>, InvalidProxy> {
        self.proxy.as_ref().map_or(Ok(None), |settings| settings.server_for(to))
    }

    /// Returns the URL of the proxy for a destination, or `None` if it is dialled directly. The URL
    /// may contain a password.
    ///
    /// # Errors
    /// Fails if the destination needs a proxy whose URL is unusable.
    pub fn proxy_url(&self, to: &HostPort) -> Result<Option<String>, InvalidProxy> {
        Ok(self.proxy_for(to)?.map(|proxy| proxy.url))
    }

    /// Returns the certificates of the trusted authorities, which are none without TLS.
    pub fn authorities(&self) -> Vec<rustls::pki_types::CertificateDer<'static>> {
        self.certificates.as_deref().map(Certificates::authorities).unwrap_or_default()
    }

    /// Returns the path of the file with the trusted authorities, if the dialer uses TLS.
    pub fn authority_file(&self) -> Option<&std::path::Path> {
        self.certificates.as_deref().map(Certificates::authority_file)
    }

    /// Returns the URL scheme of this cluster's servers: "https" or "http".
    pub fn scheme(&self) -> &'static str {
        if self.certificates.is_some() { "https" } else { "http" }
    }

    /// Returns an endpoint for `host:port` without connecting to it.
    ///
    /// # Errors
    /// Returns an [`AddressError`] if the address is malformed or needs TLS.
    pub fn target(
        &self,
        address: &str,
        identity: ServerIdentity<'_>,
    ) -> Result<DialTarget, AddressError> {
        let malformed = || AddressError::Malformed(address.to_owned());
        // The `http` scheme stops tonic from adding its own TLS. The server sees the origin that is
        // set below.
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).map_err(|_| malformed())?;
        let uri = endpoint.uri().clone();
        let (Some(host), Some(port)) = (uri.host(), uri.port_u16()) else {
            return Err(malformed());
        };
        // An IPv6 host is bracketed only inside a `host:port` address.
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        if !(uri.path().is_empty() || uri.path() == "/") || port == 0 {
            return Err(malformed());
        }
        let (tls, origin) = match &self.certificates {
            None if may_be_plaintext(&host) => (None, endpoint),
            None => return Err(AddressError::Plaintext(address.to_owned())),
            Some(certificates) => {
                let name = match identity {
                    ServerIdentity::Host => host.clone(),
                    ServerIdentity::Node(key) => node_name(key),
                };
                let name = ServerName::try_from(name).map_err(|_| malformed())?;
                let origin = format!("https://{address}").parse().map_err(|_| malformed())?;
                (Some((Arc::clone(certificates), name)), endpoint.origin(origin))
            }
        };
        let address = HostPort { host, port };
        let proxy = self.proxy_for(&address)?;
        Ok(DialTarget {
            endpoint: origin.tcp_nodelay(true),
            connector: Connector { address, proxy, tls, idle_timeout: None },
        })
    }
}

/// Returns the problem with the server's certificate, if that is why a call failed.
pub fn untrusted_certificate(error: &(dyn Error + 'static)) -> Option<String> {
    causes(error).find_map(|cause| match cause.downcast_ref() {
        Some(tls @ rustls::Error::InvalidCertificate(_)) => Some(tls.to_string()),
        _ => None,
    })
}

/// Whether a TLS server has refused HTTP/2, which gRPC needs. A coordinator's web server does that.
pub fn refuses_http2(error: &(dyn Error + 'static)) -> bool {
    let refusal = rustls::Error::AlertReceived(rustls::AlertDescription::NoApplicationProtocol);
    causes(error).any(|cause| cause.downcast_ref::<rustls::Error>() == Some(&refusal))
}

/// Whether a call failed because the proxy denied access, which a retry cannot change.
pub fn denied_by_proxy(error: &(dyn Error + 'static)) -> bool {
    causes(error).filter_map(|cause| cause.downcast_ref::<TunnelError>()).any(|of| of.is_denied)
}

/// Whether a call failed because the server closed the connection gracefully (GOAWAY), as it does
/// at shutdown. gRPC reports this as INTERNAL, but the call can be retried on another coordinator.
/// The request may already have been executed.
pub fn closed_gracefully(error: &(dyn Error + 'static)) -> bool {
    causes(error).filter_map(|cause| cause.downcast_ref::<h2::Error>()).any(|error| {
        error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR)
    })
}

/// Whether a call failed because the server or a proxy reset its stream. gRPC usually reports this
/// as INTERNAL. The request may already have been executed.
pub fn was_reset(error: &(dyn Error + 'static)) -> bool {
    causes(error)
        .filter_map(|cause| cause.downcast_ref::<h2::Error>())
        .any(|error| error.is_reset() && error.is_remote())
}

/// Whether a call failed because its connection timed out. The request may already have been
/// executed.
pub fn timed_out(error: &(dyn Error + 'static)) -> bool {
    causes(error)
        .filter_map(|cause| {
            cause.downcast_ref::<h2::Error>().and_then(h2::Error::get_io).or(cause.downcast_ref())
        })
        .any(|error: &io::Error| error.kind() == io::ErrorKind::TimedOut)
}

/// Iterates over an error and its causes, outermost first.
fn causes<'error>(
    error: &'error (dyn Error + 'static),
) -> impl Iterator<Item = &'error (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        // The `source` of an `io::Error` skips the error that it wraps, so that error is taken
        // directly.
        Some(error) => error.get_ref().map(|held| held as &(dyn Error + 'static)),
        None => error.source(),
    })
}

/// Whether a host is local to this machine. The only name accepted is `localhost`, whose address is
/// checked again on connection.
fn may_be_plaintext(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(is_loopback)
}

/// A configured endpoint for one address, from which connections are made.
#[derive(Debug, Clone)]
pub struct DialTarget {
    endpoint: Endpoint,
    pub(crate) connector: Connector,
}

impl DialTarget {
    /// Adjusts the endpoint's settings, such as timeouts and keep-alives.
    #[must_use]
    pub fn configure(self, adjust: impl FnOnce(Endpoint) -> Endpoint) -> Self {
        Self { endpoint: adjust(self.endpoint), ..self }
    }

    /// Enables keep-alives. A connection that goes silent then fails its calls within 8 s, and a
    /// lazy channel reconnects.
    #[must_use]
    pub fn with_keep_alive(mut self) -> Self {
        self.connector.idle_timeout = Some(IDLE_TIMEOUT);
        self.configure(|endpoint| {
            endpoint
                .keep_alive_while_idle(true)
                .http2_keep_alive_interval(PING_AFTER)
                .keep_alive_timeout(PING_REPLY_TIMEOUT)
        })
    }

    /// Connects immediately.
    ///
    /// # Errors
    /// Fails if the connection cannot be made within the endpoint's timeout, or the server's
    /// identity cannot be verified.
    pub async fn connect(&self) -> Result<Channel, tonic::transport::Error> {
        self.endpoint.connect_with_connector(self.connector.clone()).await
    }

    /// Returns a channel that connects on first use and reconnects after failures. This must be
    /// called within the tokio runtime.
    pub fn lazy(&self) -> Channel {
        self.endpoint.connect_with_connector_lazy(self.connector.clone())
    }
}

/// Opens the connections of one [`DialTarget`].
#[derive(Debug, Clone)]
pub(crate) struct Connector {
    address: HostPort,
    proxy: Option<ProxyServer>,
    tls: Option<(Arc<Certificates>, ServerName<'static>)>,
    idle_timeout: Option<Duration>,
}

impl Connector {
    pub(crate) async fn connect(self) -> io::Result<Stream> {
        let stream = proxy::connect(self.proxy.as_ref(), &self.address).await?;
        stream.set_nodelay(true)?;
        if self.idle_timeout.is_some()
            && let Err(error) =
                matrixai_platform::network::limit_unsent_bytes(&stream, UNSENT_BYTES_MAX)
        {
            tracing::debug!(%error, "could not limit the socket's send queue, so very slow uploads \
                may have to reconnect");
        }
        let Some((certificates, name)) = self.tls else {
            return require_loopback(stream.peer_addr()?).map(|()| Stream::Plaintext(stream));
        };
        let connector = TlsConnector::from(certificates.client());
        let stream = connector.connect(name, stream).await?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }
}

/// Refuses a plaintext connection if `localhost` resolved to a non-loopback address.
fn require_loopback(address: SocketAddr) -> io::Result<()> {
    if is_loopback(address.ip()) {
        return Ok(());
    }
    Err(io::Error::other(AddressError::Plaintext(address.to_string())))
}

impl Service<Uri> for Connector {
    type Response = TokioIo<IdleTimeoutStream<Stream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let (connector, idle_timeout) = (self.clone(), self.idle_timeout);
        Box::pin(async move {
            Ok(TokioIo::new(IdleTimeoutStream::new(connector.connect().await?, idle_timeout)))
        })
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
            assert!(dialer.target(address, ServerIdentity::Host).is_ok(), "{address}");
        }
        for address in
            ["10.0.0.1:1", "[fe80::1]:1", "example.org:1", "0.0.0.0:1", "localhost.example.org:1"]
        {
            let refused = dialer.target(address, ServerIdentity::Host).unwrap_err();
            assert_eq!(refused, AddressError::Plaintext(address.to_owned()));
        }
        for address in [
            "",
            "127.0.0.1",
            "127.0.0.1:",
            "127.0.0.1:0",
            "127.0.0.1:1/path",
            "a b:1",
            "127.0.0.1:99999",
        ] {
            let refused = dialer.target(address, ServerIdentity::Host).unwrap_err();
            assert_eq!(refused, AddressError::Malformed(address.to_owned()));
        }
        assert!(require_loopback(SocketAddr::from(([192, 0, 2, 1], 1))).is_err());
    }
}
