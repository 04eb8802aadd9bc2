//! Establishes a link between two endpoints. An endpoint has a fresh key and serves a single link,
//! so an idle machine has no open UDP port and no connection to a relay.
//!
//! The public methods return boxed futures, so that the QUIC code is compiled once, with this
//! crate's optimisation settings. An `async fn` would be compiled in each crate that awaits it.

use crate::{resolver::SystemResolver, resumable::Carrier};
use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use iroh::{
    EndpointAddr, NetReportConfig, PublicKey, RelayConfig, RelayMode, RelayUrl, SecretKey,
    dns::DnsResolver,
    endpoint::{Connection, QuicTransportConfig, RecvStream, SendStream, VarInt, presets},
};
use iroh_relay::{RelayQuicConfig, tls::CaTlsConfig};
use matrixai_transport::{Dialer, HostPort, is_loopback};
use std::{
    future::pending,
    io,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};

/// The application protocol of a link, which carries the frames of `resumable.rs`.
const ALPN: &[u8] = b"matrixai/stream/1";
/// The time within which the two endpoints must find each other.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The keep-alive interval, and the silence in ms after which a link has failed. A short timeout is
/// harmless, because the stream resumes on a new link.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT_MS: u32 = 6_000;
/// The round-trip time that QUIC assumes at first. The first packet may reach the relay before its
/// recipient does, and QUIC's default would resend it only after a second.
const INITIAL_ROUND_TRIP: Duration = Duration::from_millis(40);
/// The flow control window in bytes, which allows 330 Mbit/s at a round-trip time of 100 ms.
const WINDOW_BYTES: u32 = 4 << 20;
/// The maximum number of concurrent handshakes, of which only the expected peer's can succeed.
const HANDSHAKES_MAX: usize = 16;
/// The maximum number of a peer's addresses that are tried.
const ADDRESSES_MAX: usize = 16;
/// The time for which the last frames of a stream may wait for their acknowledgement.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The relay at which two endpoints meet.
#[derive(Clone)]
pub struct RelayRoute {
    /// The relay's URL, which has the scheme `http` only in a plaintext cluster on loopback. If it
    /// is empty, the endpoints can only connect directly.
    pub url: String,
    /// The UDP port on which the relay tells an endpoint its public address, or 0 if there is none.
    pub discovery_port: u16,
    /// The secret that admits an endpoint to the relay.
    pub ticket: String,
}

impl RelayRoute {
    /// Returns the route that a coordinator has named. A port that is out of range counts as none.
    pub fn new(url: String, discovery_port: u32, ticket: String) -> Self {
        Self { url, discovery_port: discovery_port.try_into().unwrap_or(0), ticket }
    }
}

impl std::fmt::Debug for RelayRoute {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RelayRoute").field("url", &self.url).finish_non_exhaustive()
    }
}

/// The Ed25519 key pair of one endpoint.
#[derive(Debug)]
pub struct EndpointKey(SecretKey);

impl EndpointKey {
    /// Generates a random key pair.
    pub fn generate() -> Self {
        Self(SecretKey::generate())
    }

    /// Returns the public key, which the peer needs in order to connect or to accept.
    pub fn public(&self) -> [u8; 32] {
        *self.0.public().as_bytes()
    }
}

/// One end of a future link.
#[derive(Debug)]
pub struct Endpoint {
    quic: iroh::Endpoint,
    relay: Option<RelayUrl>,
}

impl Endpoint {
    /// Opens an endpoint that trusts the same CA as `dialer`. If the relay is on loopback, so is
    /// the endpoint.
    ///
    /// # Errors
    /// Fails if the relay's URL is invalid or not as secure as `dialer` requires, or if no UDP
    /// socket can be opened.
    pub fn bind<'a>(
        key: EndpointKey,
        route: &'a RelayRoute,
        dialer: &'a Dialer,
    ) -> BoxFuture<'a, io::Result<Self>> {
        Box::pin(Self::bind_unboxed(key, route, dialer))
    }

    async fn bind_unboxed(
        key: EndpointKey,
        route: &RelayRoute,
        dialer: &Dialer,
    ) -> io::Result<Self> {
        let mut probes = NetReportConfig::default();
        probes.captive_portal_check = false;
        let mut builder = iroh::Endpoint::builder(presets::Minimal)
            .secret_key(key.0)
            .alpns(vec![ALPN.to_vec()])
            .relay_mode(RelayMode::Disabled)
            .net_report_config(probes)
            .dns_resolver(DnsResolver::custom(SystemResolver))
            .transport_config(transport_config());
        let relay = Some(&route.url).filter(|url| !url.is_empty()).map(|url| url.parse());
        let relay: Option<RelayUrl> = relay.transpose().map_err(io::Error::other)?;
        let mut is_local = dialer.scheme() == "http";
        if let Some(relay) = &relay {
            let host = relay.host_str().unwrap_or_default().trim_matches(['[', ']', '.']);
            is_local = host == "localhost" || host.parse().is_ok_and(is_loopback);
            if relay.scheme() != dialer.scheme() || relay.scheme() == "http" && !is_local {
                return Err(io::Error::other("the relay does not use the cluster's TLS settings"));
            }
            let discovery = (route.discovery_port != 0).then_some(route.discovery_port);
            let config = RelayConfig::new(relay.clone(), discovery.map(RelayQuicConfig::new));
            let config = config.with_auth_token(route.ticket.clone());
            builder = builder.relay_mode(RelayMode::Custom(config.into()));
            let port = relay.port_or_known_default().unwrap_or_default();
            let proxy = dialer.proxy_url(&HostPort { host: host.to_owned(), port });
            if let Some(url) = proxy.map_err(io::Error::other)? {
                builder = builder.proxy_url(url.parse().map_err(io::Error::other)?);
            }
        }
        let authorities = dialer.authorities();
        if !authorities.is_empty() {
            builder = builder.ca_tls_config(CaTlsConfig::custom_roots(authorities));
        }
        if is_local {
            let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
            builder =
                builder.clear_ip_transports().bind_addr(loopback).map_err(io::Error::other)?;
        }
        Ok(Self { quic: builder.bind().await.map_err(io::Error::other)?, relay })
    }

    /// Returns the addresses at which this endpoint may be reachable without the relay.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.quic.addr().ip_addrs().copied().take(ADDRESSES_MAX).collect()
    }

    /// Connects to the endpoint with the public key `peer`, through the relay or at one of its
    /// `addresses`.
    ///
    /// # Errors
    /// Fails if the key is invalid, or if its owner does not answer within 15 s.
    pub fn connect<'a>(
        self,
        peer: &'a [u8],
        addresses: &'a [SocketAddr],
    ) -> BoxFuture<'a, io::Result<Link>> {
        Box::pin(self.connect_unboxed(peer, addresses))
    }

    async fn connect_unboxed(self, peer: &[u8], addresses: &[SocketAddr]) -> io::Result<Link> {
        let addresses = addresses.iter().copied().take(ADDRESSES_MAX);
        let peer = addresses.fold(self.at_relay(peer)?, EndpointAddr::with_ip_addr);
        let connecting = async {
            let connection = self.quic.connect(peer, ALPN).await.map_err(io::Error::other)?;
            let streams = connection.open_bi().await?;
            Ok::<_, io::Error>((connection, streams))
        };
        let (connection, (send, receive)) = timeout(CONNECT_TIMEOUT, connecting).await??;
        Ok(Link { connection, send, receive, endpoint: self })
    }

    /// Waits for a link from the endpoint with the public key `peer`, and refuses all others.
    ///
    /// # Errors
    /// Fails if the key is invalid, or if its owner does not connect within 15 s.
    pub fn accept(self, peer: &[u8]) -> BoxFuture<'_, io::Result<Link>> {
        Box::pin(self.accept_unboxed(peer))
    }

    async fn accept_unboxed(self, peer: &[u8]) -> io::Result<Link> {
        let peer = self.at_relay(peer)?;
        // An endpoint joins its relay only after probing the network, which takes seconds where UDP
        // is blocked, or when it sends a packet. The peer ignores this attempt.
        let join_relay = async {
            drop(self.quic.connect(peer.clone(), ALPN).await);
            pending().await
        };
        let accepting = async {
            let connection = tokio::select! {
                accepted = self.next_connection_from(peer.id) => accepted?,
                never = join_relay => never,
            };
            let streams = connection.accept_bi().await?;
            Ok::<_, io::Error>((connection, streams))
        };
        let (connection, (send, receive)) = timeout(CONNECT_TIMEOUT, accepting).await??;
        Ok(Link { connection, send, receive, endpoint: self })
    }

    async fn next_connection_from(&self, peer: PublicKey) -> io::Result<Connection> {
        let mut handshakes = FuturesUnordered::new();
        loop {
            tokio::select! {
                incoming = self.quic.accept(), if handshakes.len() < HANDSHAKES_MAX => {
                    handshakes.push(incoming.ok_or(io::ErrorKind::NotConnected)?.into_future());
                }
                Some(handshake) = handshakes.next() => match handshake {
                    Ok(connection) if connection.remote_id() == peer => return Ok(connection),
                    Ok(_) | Err(_) => {}
                }
            }
        }
    }

    /// Discards further connection attempts, which would otherwise stay in the endpoint's queue.
    async fn ignore_others(&self) -> io::Error {
        while let Some(incoming) = self.quic.accept().await {
            incoming.ignore();
        }
        io::ErrorKind::NotConnected.into()
    }

    fn at_relay(&self, peer: &[u8]) -> io::Result<EndpointAddr> {
        let key = peer.try_into().ok().and_then(|key| PublicKey::from_bytes(key).ok());
        let key = key.ok_or_else(|| io::Error::other("the peer's public key is invalid"))?;
        Ok(self.relay.iter().cloned().fold(EndpointAddr::new(key), EndpointAddr::with_relay_url))
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        let quic = self.quic.clone();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { quic.close().await });
        }
    }
}

fn transport_config() -> QuicTransportConfig {
    QuicTransportConfig::builder()
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(WINDOW_BYTES))
        .keep_alive_interval(KEEP_ALIVE)
        .max_idle_timeout(Some(VarInt::from_u32(IDLE_TIMEOUT_MS).into()))
        .initial_rtt(INITIAL_ROUND_TRIP)
        .build()
}

/// An authenticated and encrypted connection between two endpoints. Dropping it closes it.
#[derive(Debug)]
pub struct Link {
    connection: Connection,
    send: SendStream,
    receive: RecvStream,
    endpoint: Endpoint,
}

impl Link {
    /// Returns the two directions of the link, for a protocol that copes with its failure by
    /// itself, and a future that keeps the link open. The caller of [`Endpoint::connect`] must
    /// write first.
    pub fn into_parts(
        self,
    ) -> (impl AsyncRead + Unpin, impl AsyncWrite + Unpin, impl Future<Output = io::Error>) {
        let Self { connection, send, receive, endpoint } = self;
        (receive, send, async move {
            let _open = connection;
            endpoint.ignore_others().await
        })
    }

    /// Carries a stream until both parties have ended it. Dropping the future loses nothing.
    ///
    /// # Errors
    /// Fails like [`Carrier::run`], after which the stream can resume on another link.
    pub fn carry(self, carrier: &Carrier) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(self.carry_unboxed(carrier))
    }

    async fn carry_unboxed(mut self, carrier: &Carrier) -> io::Result<()> {
        tokio::select! {
            carried = carrier.run(&mut self.receive, &mut self.send) => carried?,
            error = self.endpoint.ignore_others() => return Err(error),
        }
        // Closing a QUIC connection discards the data that is still in flight.
        drop(timeout(FLUSH_TIMEOUT, self.send.stopped()).await);
        self.connection.close(VarInt::from_u32(0), b"");
        Ok(())
    }
}
