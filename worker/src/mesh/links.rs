//! Keeps a link to one other machine of a gang, and replaces it whenever it fails.
//!
//! A link carries frames, each of which has a kind (one byte), a length (two bytes, big-endian) and
//! that many bytes. Nothing needs to be resent on a new link except the newest announcement,
//! because the containers' own TCP recovers lost packets.

use super::{choice::Announcement, switch::Switch};
use crate::caller::{Caller, PAUSE_MIN};
use matrixai_streams::Link;
use prost::Message as _;
use std::{convert::Infallible, future::pending, io, ops::Range, sync::Arc};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter},
    sync::{mpsc, watch},
    time::sleep,
};

const ANNOUNCEMENT: u8 = 0;
const PACKET: u8 = 1;
/// The size in bytes of the buffers on a link, which hold the largest frame.
const BUFFER_BYTES: usize = 64 << 10;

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
