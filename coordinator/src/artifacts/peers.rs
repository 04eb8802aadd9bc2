//! Copies to and from the other coordinators. What comes from a peer is believed only when its bytes hash to its name.

use super::{ArtifactError, Artifacts, audiences::Audience, blocking, disk::DiskError};
use futures::StreamExt as _;
use matrixai_proto::v1::{
    self, GetReply, GetRequest, StatRequest, StoreRequest, artifacts_client::ArtifactsClient, peer_client::PeerClient,
};
use matrixai_protocol::{ARTIFACT_BYTES_MAX, Hash};
use std::{fmt, sync::Arc, time::Duration};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming, transport::Channel};

/// Metadata key by which a coordinator asks another for what that one has itself: without it, two that miss the same
/// artifact would ask each other for ever.
pub(crate) const LOCAL_ONLY: &str = "matrixai-local-only";

/// How long one copy to or from a peer may take beside what its bytes need.
const COPY_WAIT: Duration = Duration::from_secs(30);
/// Slowest copy that is waited for, bytes a second.
const SPEED_MIN: u64 = 4 << 20;

/// How long a peer may take to say what it has.
const STAT_WAIT: Duration = Duration::from_secs(5);

/// Another coordinator, reachable or not.
#[derive(Debug, Clone)]
pub(crate) struct PeerLink {
    /// Its number in genesis.
    pub(crate) id: u64,
    /// A connection that is made when it is first needed, and again after it broke.
    pub(crate) channel: Channel,
}

/// What the artifacts need to know of the quorum.
pub(crate) trait Peers: fmt::Debug + Send + Sync {
    /// The other coordinators.
    fn others(&self) -> Vec<PeerLink>;
    /// Coordinators that must hold an artifact before it counts as stored, this one included.
    fn quorum(&self) -> u32;
    /// A signed claim (method "peer") from this coordinator to another.
    fn claim(&self, to: u64) -> v1::Envelope;
}

/// Why a copy did not come about.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    #[error("the peer does not have it")]
    Absent,
    #[error("{}", status.message())]
    Refused { status: Status },
    #[error("the peer took too long")]
    Slow,
    #[error("the peer sent no size, or one above the limit")]
    Size,
    #[error(transparent)]
    Here(#[from] ArtifactError),
}

impl From<Status> for PeerError {
    fn from(status: Status) -> Self {
        if status.code() == Code::NotFound { Self::Absent } else { Self::Refused { status } }
    }
}

/// Makes sure that a peer holds an artifact of ours on its disk, and counts it as stored now.
pub(super) async fn store(
    artifacts: &Artifacts,
    peer: PeerLink,
    hash: Hash,
    size: u64,
    audience: Audience,
) -> Result<(), PeerError> {
    let known = stat(artifacts, &peer, hash).await?;
    // What is everybody's here is so there, for whomever it was sent again.
    let audience = Some(audience).filter(|_| !artifacts.audiences.admit(&hash, |_| false)).map(Audience::wire);
    // Of one that it has it is told again, without the bytes.
    let chunks = if known.complete && known.size == size {
        mpsc::channel(1).1
    } else {
        Artifacts::chunks(&artifacts.disk, hash, 0, None).await?.1
    };
    let header = StoreRequest {
        claim: Some(artifacts.peers.claim(peer.id)),
        sha256: hash.to_vec(),
        size,
        data: Vec::new(),
        audience,
    };
    // A chunk that cannot be read ends the stream early; the peer then sees too few bytes and keeps nothing.
    let rest = ReceiverStream::new(chunks)
        .take_while(|chunk| futures::future::ready(chunk.is_ok()))
        .filter_map(|chunk| futures::future::ready(chunk.ok()))
        .map(|data| StoreRequest { data, ..StoreRequest::default() });
    let messages = futures::stream::once(futures::future::ready(header)).chain(rest);
    let mut client = PeerClient::new(peer.channel);
    tokio::time::timeout(copy_wait(size), client.store(messages)).await.map_err(|_| PeerError::Slow)??;
    Ok(())
}

/// Who may read an artifact, as far as a peer knows; nobody if it does not have it.
pub(super) async fn audiences(artifacts: &Artifacts, peer: PeerLink, hash: Hash) -> Result<Vec<Audience>, PeerError> {
    let known = stat(artifacts, &peer, hash).await?;
    Ok(if known.complete { read(&known.audiences)? } else { Vec::new() })
}

async fn stat(artifacts: &Artifacts, peer: &PeerLink, hash: Hash) -> Result<v1::StatReply, PeerError> {
    let mut client = ArtifactsClient::new(peer.channel.clone());
    let known =
        client.stat(local_only(StatRequest { sha256: hash.to_vec(), claim: Some(artifacts.peers.claim(peer.id)) }));
    Ok(tokio::time::timeout(STAT_WAIT, known).await.map_err(|_| PeerError::Slow)??.into_inner())
}

/// What a peer has told of an artifact's readers, the oldest first.
fn read(told: &[v1::Audience]) -> Result<Vec<Audience>, ArtifactError> {
    if told.is_empty() {
        return Ok(vec![Audience::Everybody]);
    }
    let all: Option<Vec<Audience>> = told.iter().rev().map(Audience::read).collect();
    all.ok_or(ArtifactError::Protocol("the peer names readers that this version does not know"))
}

/// Fetches an artifact that is not here from one peer, and commits it if it is what its name says.
pub(super) async fn fetch(artifacts: &Artifacts, peer: PeerLink, hash: Hash) -> Result<(), PeerError> {
    let request =
        local_only(GetRequest { sha256: hash.to_vec(), offset: 0, claim: Some(artifacts.peers.claim(peer.id)) });
    let mut client = ArtifactsClient::new(peer.channel);
    let asking = async {
        let mut replies = client.get(request).await?.into_inner();
        let first = replies.message().await?.ok_or(PeerError::Size)?;
        Ok::<_, PeerError>((first, replies))
    };
    let (first, replies) = tokio::time::timeout(COPY_WAIT, asking).await.map_err(|_| PeerError::Slow)??;
    let wait = copy_wait(first.size);
    tokio::time::timeout(wait, take(artifacts, peer.id, hash, first, replies)).await.map_err(|_| PeerError::Slow)?
}

const fn copy_wait(size: u64) -> Duration {
    COPY_WAIT.saturating_add(Duration::from_secs(size / SPEED_MIN))
}

/// Takes the bytes that a peer sends.
async fn take(
    artifacts: &Artifacts,
    peer: u64,
    hash: Hash,
    first: GetReply,
    replies: Streaming<GetReply>,
) -> Result<(), PeerError> {
    if first.size > ARTIFACT_BYTES_MAX {
        return Err(PeerError::Size);
    }
    let (disk, audiences) = (Arc::clone(&artifacts.disk), read(&first.audiences)?);
    let upload = blocking(move || disk.private(hash, first.size)).await?;
    let rest = replies.map(|reply| match reply {
        Ok(reply) => Ok(reply.data),
        Err(status) => Err(ArtifactError::Broken(status.message().to_owned())),
    });
    let chunks = futures::stream::once(futures::future::ready(Ok(first.data))).chain(rest);
    artifacts.take(upload, chunks, &audiences).await.map_err(|error| match error {
        ArtifactError::Disk(DiskError::WrongHash { .. }) => {
            tracing::error!(peer, artifact = %hex::encode(hash), "a peer sent other bytes than it was asked for");
            PeerError::Here(error)
        }
        _ => PeerError::Here(error),
    })
}

fn local_only<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(LOCAL_ONLY, tonic::metadata::MetadataValue::from_static("1"));
    request
}
