//! The relay server, which forwards encrypted packets between endpoints that cannot reach each
//! other. It also tells endpoints their public UDP addresses, which hole punching needs.

mod accounts;
#[cfg(test)]
mod tests;

pub use accounts::RelayGrant;

use accounts::{Accounts, Authoriser};
use hyper::{
    Request, Response, StatusCode, body::Incoming, header::AUTHORIZATION, server::conn::http1,
    service::Service,
};
use hyper_util::rt::TokioIo;
use iroh_relay::{
    http::RELAY_PROBE_RELATIVE_PATH,
    server::{
        QuicConfig, Server, ServerConfig,
        http_server::{BytesBody, HyperError, RelayServiceWithNotify},
        streams::MaybeTlsStream,
    },
};
use matrixai_transport::ConnectionSlots;
use std::{
    future::{Ready, ready},
    io,
    net::{Shutdown, SocketAddr},
    num::NonZeroU32,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Notify, oneshot},
};
use tokio_rustls::TlsAcceptor;

/// The number of bytes in a megabit. Operators give a relay's rate limit in Mbit/s.
pub const BYTES_PER_MBIT: u32 = 125_000;
/// The time within which a new connection must complete its handshakes.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed `accept`, which usually means that no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of admitted connections, if the open file limit allows.
const CONNECTIONS_MAX: usize = 8_192;

/// The settings of a relay.
#[derive(Debug)]
pub struct RelaySettings {
    /// The bound TCP socket. Address discovery uses the UDP port with the same number.
    pub listener: std::net::TcpListener,
    /// The TLS configuration, or `None` for plaintext on loopback, without address discovery.
    pub tls: Option<rustls::ServerConfig>,
    /// The rate in each direction that all streams of one account share, in bytes per second.
    pub account_bytes_per_s: NonZeroU32,
    /// The number of file descriptors that the relay may use, which limits its connections.
    pub files_max: usize,
}

/// A running relay. Dropping it stops the relay and waits for its thread.
#[derive(Debug)]
pub struct Relay {
    port: u16,
    discovery_port: u16,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Drop for Relay {
    fn drop(&mut self) {
        // The thread owns the caller's authorisation function, and whatever that refers to.
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            thread.join().ok();
        }
    }
}

impl Relay {
    /// Starts a relay on a thread of its own, so that its traffic cannot delay the caller's tasks.
    /// `authorise` returns what a ticket grants, or `None` if the ticket is invalid.
    ///
    /// # Errors
    /// Fails if the thread cannot be started or the listener cannot be used.
    pub async fn start(
        settings: RelaySettings,
        authorise: impl Fn(&str) -> Option<RelayGrant> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let port = settings.listener.local_addr()?.port();
        let ((stop, stopped), (started, has_started)) = (oneshot::channel(), oneshot::channel());
        let thread = thread::Builder::new().name("relay".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let result = runtime.and_then(|runtime| {
                runtime.block_on(async {
                    tokio::select! {
                        failed = serve(settings, Box::new(authorise), started) => failed,
                        _ = stopped => Ok(()),
                    }
                })
            });
            if let Err(error) = result {
                tracing::error!(%error, "the relay has failed");
            }
        })?;
        let discovery_port = has_started.await.map_err(|_| io::Error::other("the relay failed"))?;
        Ok(Self { port, discovery_port, running: Some((stop, thread)) })
    }

    /// Returns the relay's TCP port.
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Returns the UDP port of address discovery, or 0 if the relay does not offer it.
    pub const fn discovery_port(&self) -> u16 {
        self.discovery_port
    }
}

async fn serve(
    RelaySettings { listener, tls, account_bytes_per_s, files_max }: RelaySettings,
    authorise: Authoriser,
    started: oneshot::Sender<u16>,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let discovery = match tls.clone() {
        Some(tls) => start_discovery(listener.local_addr()?, tls).await,
        None => None,
    };
    let discovery_port = discovery.as_ref().and_then(Server::quic_addr).map_or(0, |at| at.port());
    started.send(discovery_port).ok();
    let tls = tls.map(|tls| TlsAcceptor::from(Arc::new(tls)));
    // Besides the admitted connections, as many may be in their handshake, with two descriptors.
    let connections_max = (files_max / 3).min(CONNECTIONS_MAX);
    let accounts = Accounts::new(authorise, account_bytes_per_s, connections_max);
    let handshakes = ConnectionSlots::new(connections_max, 0);
    loop {
        let Ok((socket, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Some(slot) = handshakes.try_acquire(from.ip()) else { continue };
        let admission = admit(socket, tls.clone(), Arc::clone(&accounts));
        tokio::spawn(async move {
            if let Err(error) = admission.await {
                tracing::debug!(%error, %from, "a connection to the relay failed");
            }
            drop(slot);
        });
    }
}

/// Starts QUIC address discovery. Without it, streams between NAT routers are always relayed.
async fn start_discovery(address: SocketAddr, tls: rustls::ServerConfig) -> Option<Server> {
    let (mut config, mut quic) = (ServerConfig::default(), QuicConfig::new(address));
    quic.server_config = Some(tls);
    config.quic = Some(quic);
    let failed = |error: &_| {
        tracing::warn!(%error, %address, "the relay cannot open its UDP port, so machines behind \
            NAT routers cannot connect directly");
    };
    Server::spawn(config).await.inspect_err(failed).ok()
}

/// Serves a connection until the relay service of its account has taken it over.
async fn admit(
    socket: TcpStream,
    tls: Option<TlsAcceptor>,
    accounts: Arc<Accounts>,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    // The relay's own handshake runs in a task that has no timeout, and only closing the socket
    // ends it.
    let socket = socket.into_std()?;
    let same_socket = socket.try_clone()?;
    let socket = TcpStream::from_std(socket)?;
    let established = Arc::new(Notify::new());
    let is_established = established.notified();
    let router = Router { accounts, established: Arc::clone(&established) };
    let handshakes = async {
        let stream = match tls {
            Some(tls) => MaybeTlsStream::Tls(tls.accept(socket).await?),
            None => MaybeTlsStream::Plain(socket),
        };
        let http = http1::Builder::new().serve_connection(TokioIo::new(stream), router);
        http.with_upgrades().await.map_err(io::Error::other)?;
        is_established.await;
        Ok(())
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshakes).await {
        Ok(result) => result,
        Err(_) => same_socket.shutdown(Shutdown::Both),
    }
}

/// Answers latency probes, and passes each request with a valid ticket to its account's service.
struct Router {
    accounts: Arc<Accounts>,
    established: Arc<Notify>,
}

impl Service<Request<Incoming>> for Router {
    type Response = Response<BytesBody>;
    type Error = HyperError;
    type Future = Ready<Result<Self::Response, Self::Error>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let header = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let ticket = header.and_then(|header| header.strip_prefix("Bearer "));
        if let Some(service) = ticket.and_then(|ticket| self.accounts.service_for(ticket)) {
            return RelayServiceWithNotify::new(service, Arc::clone(&self.established))
                .call(request);
        }
        let mut response = Response::new(Box::new(String::new()) as BytesBody);
        if request.uri().path().strip_prefix('/') != Some(RELAY_PROBE_RELATIVE_PATH) {
            *response.status_mut() = StatusCode::UNAUTHORIZED;
        }
        ready(Ok(response))
    }
}
