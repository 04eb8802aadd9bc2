//! Copies artifacts to and from other coordinators. Data from a peer is accepted only if it matches
//! the artifact's hash.

use super::{ArtifactError, ArtifactStore, audiences::Audience, disk::DiskError, evidence::Space};
use super::{objects::Claims, quota::Holder};
use futures::StreamExt as _;
use matrixai_proto::membership::MemberChannel;
use matrixai_proto::{
    artifacts::{self as client, Download, DownloadError},
    v1::{self, StatRequest, StoreRequest, peer_client::PeerClient},
};
use matrixai_protocol::{Hash, MODEL_BYTES_MAX};
use std::{fmt, time::Duration};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status};

/// The metadata key that asks a peer to answer from its local store only. Without it, two
/// coordinators that lack the same artifact would ask each other indefinitely.
pub(crate) const LOCAL_ONLY: &str = "matrixai-local-only";

/// The base timeout of a copy to or from a peer, to which the transfer time is added.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum transfer rate that the copy timeout allows for, in bytes per second. Four
/// concurrent copies reach it on a link of 10 Mbit/s. A stalled copy ends much sooner, through the
/// store's idle timeout.
const SPEED_MIN: u64 = 256 << 10;

/// The timeout for asking a peer whether it has an artifact.
const STAT_TIMEOUT: Duration = Duration::from_secs(5);

/// A link to another coordinator, which may be unreachable.
#[derive(Debug, Clone)]
pub(crate) struct PeerLink {
    /// The peer's node id.
    pub(crate) id: u64,
    /// A channel that connects on first use and reconnects after a failure.
    pub(crate) channel: MemberChannel,
}

/// The cluster membership, as the artifact store needs it.
pub(crate) trait Peers: fmt::Debug + Send + Sync {
    /// Returns links to the other coordinators.
    fn others(&self) -> Vec<PeerLink>;
    /// Returns the number of coordinators, including this one, that must hold an artifact before it
    /// counts as stored.
    fn quorum(&self) -> u32;
    /// Returns a signed claim (method "peer") that authenticates this coordinator to the peer `to`.
    fn claim(&self, to: u64) -> v1::Envelope;
}

/// The reason that a copy to or from a peer failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    #[error("the peer does not have the artifact")]
    Absent,
    #[error("{}", status.message())]
    Refused { status: Status },
    #[error("the peer coordinator did not answer in time")]
    Timeout,
    #[error("the peer sent no size, or one above the limit")]
    Size,
    #[error(transparent)]
    Local(#[from] ArtifactError),
}

impl From<Status> for PeerError {
    fn from(status: Status) -> Self {
        if status.code() == Code::NotFound { Self::Absent } else { Self::Refused { status } }
    }
}

impl From<DownloadError> for PeerError {
    fn from(error: DownloadError) -> Self {
        match error {
            DownloadError::Interrupted(status) => status.into(),
            DownloadError::TooLarge { .. } => Self::Size,
            DownloadError::WrongHash => Status::data_loss(error.to_string()).into(),
        }
    }
}

/// Ensures that a peer has a local artifact on its disk, and refreshes the artifact's storage time
/// there.
pub(super) async fn store(
    artifacts: &ArtifactStore,
    peer: PeerLink,
    hash: Hash,
    size: u64,
    (audience, holder, space): (Audience, Option<Holder>, Space),
) -> Result<(), PeerError> {
    let known = stat(artifacts, &peer, hash).await?;
    // An artifact that is public here is public on the peer too, whichever audience the latest
    // upload named.
    let is_public = artifacts.readers(hash).await?.allows(|_| false);
    let audience = (!is_public).then(|| audience.to_wire());
    // If the peer already has the artifact, only the header is sent.
    let chunks = if known.complete && known.size == size {
        mpsc::channel(1).1
    } else {
        ArtifactStore::chunks(&artifacts.disk, hash, 0, None).await?.1
    };
    let header = StoreRequest {
        claim: Some(artifacts.peers.claim(peer.id)),
        sha256: hash.to_vec(),
        size,
        data: Vec::new(),
        audience,
        holder: holder.map(Holder::to_wire),
        is_evidence: space == Space::Evidence,
    };
    // A chunk that cannot be read ends the stream early; the peer then sees too few bytes and keeps
    // nothing.
    let rest = ReceiverStream::new(chunks)
        .take_while(|chunk| futures::future::ready(chunk.is_ok()))
        .filter_map(|chunk| futures::future::ready(chunk.ok()))
        .map(|data| StoreRequest { data, ..StoreRequest::default() });
    let messages = futures::stream::once(futures::future::ready(header)).chain(rest);
    let mut client = PeerClient::new(peer.channel);
    tokio::time::timeout(copy_timeout(size), client.store(messages))
        .await
        .map_err(|_| PeerError::Timeout)??;
    Ok(())
}

/// Returns an artifact's audiences according to a peer. The list is empty if the peer lacks the
/// artifact.
pub(super) async fn audiences(
    artifacts: &ArtifactStore,
    peer: PeerLink,
    hash: Hash,
) -> Result<Vec<Audience>, PeerError> {
    let known = stat(artifacts, &peer, hash).await?;
    Ok(if known.complete { parse_audiences(&known.audiences)? } else { Vec::new() })
}

async fn stat(
    artifacts: &ArtifactStore,
    peer: &PeerLink,
    hash: Hash,
) -> Result<v1::StatReply, PeerError> {
    let known = client::stat(
        peer.channel.clone(),
        local_only(StatRequest {
            sha256: hash.to_vec(),
            claim: Some(artifacts.peers.claim(peer.id)),
        }),
    );
    Ok(tokio::time::timeout(STAT_TIMEOUT, known).await.map_err(|_| PeerError::Timeout)??)
}

/// Converts the audiences that a peer sent, and orders them oldest first.
fn parse_audiences(wire: &[v1::Audience]) -> Result<Vec<Audience>, ArtifactError> {
    if wire.is_empty() {
        return Ok(vec![Audience::Everybody]);
    }
    let all: Option<Vec<Audience>> = wire.iter().rev().map(Audience::from_wire).collect();
    all.ok_or(ArtifactError::Protocol(
        "the peer sent an artifact audience that this release does not recognise",
    ))
}

/// Fetches a missing artifact from one peer, and stores it if it matches its hash.
pub(super) async fn fetch(
    artifacts: &ArtifactStore,
    peer: PeerLink,
    hash: Hash,
    space: Space,
) -> Result<(), PeerError> {
    // The store verifies the hash while it writes the file, so the download need not.
    let mut download =
        Download::new(&hash, MODEL_BYTES_MAX).unverified_from(0).with_metadata(LOCAL_ONLY, "1");
    let opening = async {
        download.connect(peer.channel.clone(), Some(artifacts.peers.claim(peer.id))).await?;
        download.next_chunk().await?.ok_or(PeerError::Size)
    };
    let first =
        tokio::time::timeout(COPY_TIMEOUT, opening).await.map_err(|_| PeerError::Timeout)??;
    let wait = copy_timeout(download.size());
    let holders: Vec<Holder> =
        stat(artifacts, &peer, hash).await?.holders.iter().filter_map(Holder::from_wire).collect();
    tokio::time::timeout(wait, receive(artifacts, peer.id, (hash, space, holders), first, download))
        .await
        .map_err(|_| PeerError::Timeout)?
}

const fn copy_timeout(size: u64) -> Duration {
    COPY_TIMEOUT.saturating_add(transfer_time(size))
}

/// Returns the longest time that `size` bytes may take to reach a peer.
pub(super) const fn transfer_time(size: u64) -> Duration {
    Duration::from_secs(size / SPEED_MIN)
}

/// Receives and stores the artifact data that a peer sends.
async fn receive(
    artifacts: &ArtifactStore,
    peer: u64,
    (hash, space, holders): (Hash, Space, Vec<Holder>),
    first: Vec<u8>,
    download: Download,
) -> Result<(), PeerError> {
    let (size, audiences) = (download.size(), parse_audiences(download.audiences())?);
    let rest = futures::stream::try_unfold(download, |mut download| async move {
        match download.next_chunk().await {
            Ok(chunk) => Ok(chunk.map(|chunk| (chunk, download))),
            Err(error) => Err(ArtifactError::Interrupted(error.to_string())),
        }
    });
    let chunks = futures::stream::once(futures::future::ready(Ok(first))).chain(rest);
    artifacts.write_whole((hash, size), space, chunks, Claims { audiences, holders }).await.map_err(|error| match error {
        ArtifactError::Disk(DiskError::WrongHash { .. }) => {
            tracing::error!(peer, artifact = %hex::encode(hash), "a peer sent data that does not \
                match the requested artifact's hash");
            PeerError::Local(error)
        }
        _ => PeerError::Local(error),
    })
}

fn local_only<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(LOCAL_ONLY, tonic::metadata::MetadataValue::from_static("1"));
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_artifact_reaches_four_peers_over_10_mbit_per_second() {
        let needed = Duration::from_secs(4 * MODEL_BYTES_MAX * 8 / 10_000_000);
        assert!(transfer_time(MODEL_BYTES_MAX) > needed);
        assert_eq!(copy_timeout(1_000), COPY_TIMEOUT);
    }
}
