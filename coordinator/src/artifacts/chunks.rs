//! Reads the chunks of an upload, within the limits on their size and on the pauses between them.

use super::{disk::DiskError, error::ArtifactError};
use futures::{Stream, StreamExt as _};
use matrixai_proto::artifacts::ArtifactVerifier;
use matrixai_protocol::Hash;
use std::time::Duration;
use tokio::time::timeout;

/// The maximum payload of one upload or download message, in bytes.
const CHUNK_BYTES_MAX: usize = 1 << 20;
/// The idle timeout of a transfer. An upload that times out keeps the data received so far.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn next<S>(
    chunks: &mut std::pin::Pin<&mut S>,
) -> Result<Option<Vec<u8>>, ArtifactError>
where
    S: Stream<Item = Result<Vec<u8>, ArtifactError>>,
{
    match timeout(IDLE_TIMEOUT, chunks.next()).await {
        Err(_) => Err(ArtifactError::Interrupted(format!(
            "no data arrived for {} s",
            IDLE_TIMEOUT.as_secs()
        ))),
        Ok(Some(Ok(chunk))) if chunk.len() > CHUNK_BYTES_MAX => {
            Err(ArtifactError::Protocol("a message may carry at most 1 MiB of data"))
        }
        Ok(Some(chunk)) => chunk.map(Some),
        Ok(None) => Ok(None),
    }
}

/// Reads a stream to its end without storing it. Some clients treat a response that arrives before
/// they finish sending as a broken connection.
pub(super) async fn drain<S>(
    chunks: S,
    size: u64,
    mut on_chunk: impl FnMut(&[u8]) + Send,
) -> Result<(), ArtifactError>
where
    S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
{
    let mut chunks = std::pin::pin!(chunks);
    let mut seen = 0;
    while let Some(chunk) = next(&mut chunks).await? {
        seen += chunk.len() as u64;
        if seen > size {
            return Err(DiskError::ExceedsDeclaredSize { size }.into());
        }
        on_chunk(&chunk);
    }
    Ok(())
}

/// Reads a stream and verifies that it contains the complete artifact, as proof that the sender
/// possesses it.
pub(super) async fn verify_possession<S>(
    chunks: S,
    hash: Hash,
    size: u64,
) -> Result<(), ArtifactError>
where
    S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
{
    let (mut hasher, mut received) = (ArtifactVerifier::new(hash), 0);
    drain(chunks, size, |chunk| {
        hasher.update(chunk);
        received += chunk.len() as u64;
    })
    .await?;
    match hasher.finish() {
        _ if received < size => Err(DiskError::Incomplete { received, size }.into()),
        got if got != hash => {
            Err(DiskError::WrongHash { wanted: hex::encode(hash), got: hex::encode(got) }.into())
        }
        _ => Ok(()),
    }
}
