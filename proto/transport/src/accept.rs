//! Accepts incoming connections. Each TLS handshake runs in its own task, so a slow client delays
//! nobody. Handshakes are limited in number and duration, and at the limit the oldest handshake of
//! the address with the most is aborted, so silent clients cannot block others. Connections are
//! limited per address ([`ConnectionSlots`]), because each uses a file descriptor that the log may
//! need. Dropping [`Incoming`] closes the listener immediately.

use crate::{Accepted, Certificates, ConnectionSlots, Stream, node_name, slots::Network};
use rustls::{
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName},
    server::ParsedCertificate,
};
use std::{
    collections::{BTreeMap, VecDeque},
    io,
    net::{IpAddr, Ipv6Addr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    task::{AbortHandle, JoinSet},
    time::{Sleep, sleep},
};
use tokio_rustls::TlsAcceptor;
use tonic::transport::server::Connected;

/// The maximum number of concurrent TLS handshakes. One is aborted when another arrives at the
/// limit.
pub(crate) const HANDSHAKES_MAX: usize = 256;
/// The timeout for a TLS handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a connection's first bytes. A browser reopens a speculative connection when it
/// needs one.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a failed `accept`, which keeps failing for as long as file descriptors are
/// short.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A stream of accepted connections that are ready to be served.
#[derive(Debug)]
pub struct Incoming {
    listener: TcpListener,
    certificates: Option<Arc<Certificates>>,
    handshakes: JoinSet<Option<Accepted>>,
    /// The TLS handshakes in progress, oldest first.
    oldest: VecDeque<(Network, AbortHandle)>,
    slots: Arc<ConnectionSlots>,
    /// The timer that delays the next `accept` after a failure.
    pause: Option<Pin<Box<Sleep>>>,
}

impl Incoming {
    /// Creates the stream, using TLS if `certificates` is given. Connections that get no slot are
    /// closed. The caller must ensure that a plaintext listener is bound to loopback.
    pub fn new(
        listener: TcpListener,
        certificates: Option<Arc<Certificates>>,
        slots: Arc<ConnectionSlots>,
    ) -> Self {
        Self {
            listener,
            certificates,
            handshakes: JoinSet::new(),
            oldest: VecDeque::new(),
            slots,
            pause: None,
        }
    }

    fn accepted(&mut self, stream: TcpStream, from: IpAddr) -> Option<Accepted> {
        // Without TCP_NODELAY, responses would wait for acknowledgements. A socket that rejects the
        // option is already broken.
        stream.set_nodelay(true).ok()?;
        let Some(certificates) = &self.certificates else {
            let slot = self.slots.try_acquire(from)?;
            return Some(Accepted::new(Stream::Plaintext(stream), slot, FIRST_BYTES_TIMEOUT));
        };
        // A process without its own certificate cannot complete a handshake. Configuration
        // validation prevents such a server.
        let acceptor = TlsAcceptor::from(certificates.grpc()?);
        self.evict_handshake();
        let handshake =
            self.handshakes.spawn(handshake(acceptor, stream, from, self.slots.clone()));
        self.oldest.push_back((Network::of(from), handshake));
        None
    }

    /// Aborts one TLS handshake if the limit on concurrent handshakes has been reached.
    fn evict_handshake(&mut self) {
        self.oldest.retain(|(_, handshake)| !handshake.is_finished());
        if self.oldest.len() < HANDSHAKES_MAX {
            return;
        }
        let mut counts: BTreeMap<Network, usize> = BTreeMap::new();
        self.oldest.iter().for_each(|(from, _)| *counts.entry(*from).or_default() += 1);
        let busiest = counts.into_iter().max_by_key(|(_, count)| *count).map(|(from, _)| from);
        let first = self.oldest.iter().position(|(from, _)| Some(*from) == busiest);
        if let Some((_, handshake)) = first.and_then(|at| self.oldest.remove(at)) {
            handshake.abort();
        }
    }
}

async fn handshake(
    acceptor: TlsAcceptor,
    stream: TcpStream,
    from: IpAddr,
    slots: Arc<ConnectionSlots>,
) -> Option<Accepted> {
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => {
            // Only the cluster's coordinators have client certificates from its CA.
            let known = stream.get_ref().1.peer_certificates().is_some();
            let slot =
                if known { slots.try_acquire_trusted(from) } else { slots.try_acquire(from) }?;
            Some(Accepted::new(Stream::Tls(Box::new(stream.into())), slot, FIRST_BYTES_TIMEOUT))
        }
        Ok(Err(error)) => {
            tracing::debug!(%error, "a client's TLS handshake failed");
            None
        }
        Err(_) => None,
    }
}

impl tokio_stream::Stream for Incoming {
    type Item = io::Result<Accepted>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            // `None` means that no handshake is running. A task that panicked or was aborted is
            // just a lost connection.
            while let Poll::Ready(Some(ended)) = this.handshakes.poll_join_next(context) {
                if let Ok(Some(stream)) = ended {
                    return Poll::Ready(Some(Ok(stream)));
                }
            }
            if let Some(pause) = &mut this.pause {
                if pause.as_mut().poll(context).is_pending() {
                    return Poll::Pending;
                }
                this.pause = None;
            }
            match this.listener.poll_accept(context) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(error)) => {
                    tracing::warn!(%error, "could not accept a connection");
                    this.pause = Some(Box::pin(sleep(ACCEPT_RETRY_DELAY)));
                }
                Poll::Ready(Ok((stream, from))) => {
                    if let Some(ready) = this.accepted(stream, from.ip()) {
                        return Poll::Ready(Some(Ok(ready)));
                    }
                }
            }
        }
    }
}

/// The identity of the client on a request's connection. Every request that arrives through
/// [`Incoming`] has it in its extensions.
#[derive(Debug, Clone)]
pub enum Caller {
    /// A plaintext client on this machine.
    Plaintext,
    /// A TLS client, with its CA-signed certificate if it presented one, and its network as defined
    /// by [`Caller::network`].
    Tls(Option<Arc<CertificateDer<'static>>>, Ipv6Addr),
}

/// The reason that a client is not the coordinator that it claims to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NodeIdentityError {
    /// The client presented no certificate.
    #[error("a call from a coordinator needs a client certificate of the cluster's CA")]
    NoCertificate,
    /// The client's certificate is for a different node key.
    #[error("the client certificate does not name this node key")]
    WrongName,
}

impl Caller {
    /// Returns the client's address for per-address limits: an IPv4-mapped address, or the /64
    /// prefix of an IPv6 address. Returns `None` for plaintext, where every client is local.
    pub fn network(&self) -> Option<Ipv6Addr> {
        match self {
            Self::Plaintext => None,
            Self::Tls(_, network) => Some(*network),
        }
    }

    /// Checks that the client is the coordinator with this node key. A plaintext client always
    /// passes, so only its signed claim authenticates it.
    ///
    /// # Errors
    /// Returns [`NodeIdentityError`] if the certificate is missing or names another key.
    pub fn is_node(&self, key: &[u8; 32]) -> Result<(), NodeIdentityError> {
        let certificate = match self {
            Self::Plaintext => return Ok(()),
            Self::Tls(None, _) => return Err(NodeIdentityError::NoCertificate),
            Self::Tls(Some(certificate), _) => certificate,
        };
        let other = |_| NodeIdentityError::WrongName;
        let name =
            ServerName::try_from(node_name(key)).map_err(|_| NodeIdentityError::WrongName)?;
        // The handshake has already verified the certificate chain and its validity period.
        let certificate = ParsedCertificate::try_from(certificate.as_ref()).map_err(other)?;
        verify_server_name(&certificate, &name).map_err(other)
    }
}

impl Connected for Accepted {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        match self.stream() {
            Stream::Plaintext(_) => Caller::Plaintext,
            Stream::Tls(stream) => {
                let shown = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
                Caller::Tls(
                    shown.map(|certificate| Arc::new(certificate.clone().into_owned())),
                    self.network(),
                )
            }
        }
    }
}
