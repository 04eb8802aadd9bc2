//! Keeps a link to one other machine of a gang, and replaces it whenever it fails.
//!
//! A link carries frames, each of which has a kind (one byte), a length (two bytes, big-endian) and
//! that many bytes. Nothing needs to be resent on a new link except the newest announcement,
//! because the containers' own TCP recovers lost packets.

use super::{choice::Announcement, switch::Switch};
use crate::{
    coordinators::{Backoff, Coordinators},
    sealer::Sealer,
};
use matrixai_proto::v1::{
    Envelope, OpenStreamReply, OpenStreamRequest, RelayAccess, StreamClaim, StreamGrant,
    StreamRefusal, query::Kind, streams_client::StreamsClient,
};
use matrixai_streams::{Endpoint, EndpointKey, Link, RelayRoute};
use prost::Message as _;
use std::{convert::Infallible, future::pending, io, ops::Range, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter},
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

const ANNOUNCEMENT: u8 = 0;
const PACKET: u8 = 1;
/// The size in bytes of the buffers on a link, which hold the largest frame.
const BUFFER_BYTES: usize = 64 << 10;
/// The timeout of one call to a coordinator.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest and the longest pause between two calls to a machine that is not ready.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Returns the route to the relay that a coordinator has named.
pub fn relay_route(relay: RelayAccess) -> RelayRoute {
    RelayRoute::new(relay.url, relay.discovery_port, relay.ticket)
}

/// The newest announcement of another machine, and the number of consecutive failures to reach it.
#[derive(Debug, Default)]
pub(super) struct PeerStatus {
    pub(super) announcement: Option<Announcement>,
    pub(super) failures: u32,
}

/// The origin of the links to another machine.
#[derive(Debug)]
pub(super) enum LinkSource {
    Outgoing(Caller),
    Incoming(mpsc::Receiver<io::Result<Link>>),
}

impl LinkSource {
    async fn next(&mut self) -> io::Result<Link> {
        match self {
            Self::Outgoing(caller) => caller.call().await,
            Self::Incoming(links) => match links.recv().await {
                Some(link) => link,
                None => pending().await,
            },
        }
    }
}

/// The means to call the machine whose last task is `task`.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) coordinators: Arc<Coordinators>,
    pub(crate) sealer: Arc<Sealer>,
    pub(crate) job: [u8; 20],
    pub(crate) attempt: u32,
    pub(crate) task: u32,
    /// The machine to call instead, for the exchange of the job's files.
    pub(crate) peer: Option<[u8; 20]>,
    /// The key that both machines must hold if the job is encrypted.
    pub(crate) cipher: matrixai_encryption::Cipher,
}

impl Caller {
    /// Opens a link. This waits for as long as the other machine is fetching the job's files, or no
    /// coordinator answers.
    pub(crate) async fn call(&self) -> io::Result<Link> {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let key = EndpointKey::generate();
            let OpenStreamReply { answer, relay } = self.introduction(&key).await?;
            if let Some((answer, relay)) = answer.clone().zip(relay) {
                let route = relay_route(relay);
                let endpoint = Endpoint::bind(key, &route, self.coordinators.dialer());
                let addresses: Vec<_> = answer.addresses.iter().flat_map(|at| at.parse()).collect();
                return endpoint.await?.connect(&answer.endpoint, &addresses).await;
            }
            sleep(backoff.next()).await;
            match answer.map(|answer| answer.refusal()) {
                None | Some(StreamRefusal::NotRunning) => {}
                Some(refusal) => return Err(io::Error::other(refusal.as_str_name())),
            }
        }
    }

    /// Asks a coordinator to introduce this machine. The reply is empty if none answers.
    async fn introduction(&self, key: &EndpointKey) -> io::Result<OpenStreamReply> {
        let unsigned = self.cipher.prove_claim(StreamClaim {
            job: self.job.into(),
            task: self.task.into(),
            endpoint: key.public().into(),
            attempt: self.attempt,
            peer: self.peer.map(Vec::from).unwrap_or_default(),
            ..StreamClaim::default()
        });
        let has_key = |reply: &OpenStreamReply| {
            reply.relay.is_none()
                || self.cipher.accepts_answer(&unsigned, &reply.answer.clone().unwrap_or_default())
        };
        let claim = self.sealer.stream(&unsigned).map_err(io::Error::other)?;
        for coordinator in self.coordinators.preferred_first() {
            let mut client = StreamsClient::new(coordinator.channel.clone());
            let call = client.open_stream(OpenStreamRequest { claim: Some(claim.clone()) });
            if let Ok(Ok(reply)) = timeout(CALL_TIMEOUT, call).await
                && has_key(reply.get_ref())
                && self.is_genuine(reply.get_ref(), &claim, key).await
            {
                return Ok(reply.into_inner());
            }
        }
        Ok(OpenStreamReply::default())
    }

    /// Returns whether a reply's endpoint is that of the called machine, if a coordinator could have forged it.
    async fn is_genuine(
        &self,
        reply: &OpenStreamReply,
        claim: &Envelope,
        key: &EndpointKey,
    ) -> bool {
        let is_checked = reply.relay.is_some() && self.coordinators.distrusted().is_some();
        let Some(answer) = reply.answer.as_ref().filter(|_| is_checked) else { return true };
        let cluster = self.sealer.cluster_id();
        let grant: Option<StreamGrant> =
            self.coordinators.confirmed(cluster, Kind::Stream(claim.clone())).await;
        grant.is_some_and(|grant| answer.is_from(&grant.machine_key, cluster, &key.public()))
    }
}

/// Another machine of the gang.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) tasks: Range<u32>,
    pub(super) own: watch::Receiver<Announcement>,
    pub(super) status: watch::Sender<PeerStatus>,
    pub(super) packets: mpsc::Receiver<Vec<u8>>,
    pub(super) switch: Arc<Switch>,
}

impl Peer {
    /// Exchanges frames over one link after another, until this future is dropped.
    pub(super) async fn maintain(mut self, mut source: LinkSource) {
        let mut next = source.next().await;
        loop {
            let ended = match next {
                Ok(link) => self.exchange(link, &mut source).await,
                Err(error) => Err(error),
            };
            next = match ended {
                Ok(newer) => Ok(newer),
                Err(error) => {
                    let task = self.tasks.start;
                    tracing::debug!(%error, task, "no link to another machine of a gang");
                    self.status.send_modify(|status| status.failures += 1);
                    sleep(PAUSE_MIN * self.failures().min(20)).await;
                    source.next().await
                }
            };
        }
    }

    fn failures(&self) -> u32 {
        self.status.borrow().failures
    }

    /// Uses a link until it fails, or until the other machine has opened a newer one.
    async fn exchange(&mut self, link: Link, source: &mut LinkSource) -> io::Result<Link> {
        let (from, to, closed) = link.into_parts();
        let newer = async {
            let LinkSource::Incoming(links) = source else { return pending().await };
            loop {
                match links.recv().await {
                    Some(Ok(link)) => return link,
                    Some(Err(_)) => {}
                    None => return pending().await,
                }
            }
        };
        let Err(error) = tokio::select! {
            failed = send(to, &mut self.own, &mut self.packets) => failed,
            failed = receive(from, &self.status, (&self.switch, &self.tasks)) => failed,
            error = closed => Err(error),
            link = newer => return Ok(link),
        };
        Err(error)
    }
}

async fn send(
    to: impl AsyncWrite + Unpin,
    own: &mut watch::Receiver<Announcement>,
    packets: &mut mpsc::Receiver<Vec<u8>>,
) -> io::Result<Infallible> {
    let mut to = BufWriter::with_capacity(BUFFER_BYTES, to);
    own.mark_changed();
    loop {
        let (kind, bytes) = tokio::select! {
            biased;
            changed = own.changed() => {
                changed.map_err(io::Error::other)?;
                (ANNOUNCEMENT, own.borrow_and_update().encode_to_vec())
            }
            Some(packet) = packets.recv() => (PACKET, packet),
        };
        to.write_u8(kind).await?;
        to.write_u16(bytes.len().try_into().map_err(io::Error::other)?).await?;
        to.write_all(&bytes).await?;
        if packets.is_empty() {
            to.flush().await?;
        }
    }
}

async fn receive(
    from: impl AsyncRead + Unpin,
    status: &watch::Sender<PeerStatus>,
    (switch, senders): (&Switch, &Range<u32>),
) -> io::Result<Infallible> {
    let (mut from, mut buffer) = (BufReader::with_capacity(BUFFER_BYTES, from), vec![]);
    loop {
        let kind = from.read_u8().await?;
        buffer.resize(from.read_u16().await?.into(), 0);
        from.read_exact(&mut buffer).await?;
        match kind {
            PACKET => switch.forward(&buffer, senders),
            ANNOUNCEMENT => {
                let announcement = Some(Announcement::decode(&*buffer).map_err(io::Error::other)?);
                status.send_replace(PeerStatus { announcement, failures: 0 });
            }
            // A later version may add kinds of frames.
            _ => {}
        }
    }
}
