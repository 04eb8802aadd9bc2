//! The client side of the `Artifacts` service: streaming uploads, and streaming downloads with a
//! size limit and a hash check.
//!
//! Each call here talks to one coordinator. Failover, retries, timeouts and caching are the
//! caller's policy.

mod verifier;

pub use verifier::{ArtifactVerifier, NAMED_MAGIC};

use crate::v1::{self, artifacts_client::ArtifactsClient, put_request::Part};

use std::sync::Arc;
use tonic::{
    IntoRequest, Request, Status, Streaming,
    body::Body,
    client::GrpcService,
    codegen::{Body as HttpBody, Bytes, StdError, tokio_stream},
    metadata::{MetadataMap, MetadataValue},
};

/// Asks a coordinator whether it has an artifact, or how much of an interrupted upload it kept.
///
/// # Errors
/// Returns the status of a failed call.
pub async fn stat<C>(
    channel: C,
    request: impl IntoRequest<v1::StatRequest>,
) -> Result<v1::StatReply, Status>
where
    C: GrpcService<Body>,
    C::Error: Into<StdError>,
    C::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <C::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
{
    Ok(ArtifactsClient::new(channel).stat(request).await?.into_inner())
}

/// Uploads `bytes` from `header.offset` onwards, in messages of `chunk_bytes` (at most 1 MiB).
/// `on_progress` receives the offset reached whenever a message is handed to the transport.
///
/// # Errors
/// Returns the status of a failed call. [`stat`] then gives the offset at which to resume.
pub async fn upload<B, C>(
    channel: C,
    header: v1::PutHeader,
    bytes: Arc<B>,
    chunk_bytes: usize,
    on_progress: impl Fn(u64) + Send + 'static,
) -> Result<v1::PutReply, Status>
where
    B: AsRef<[u8]> + Send + Sync + ?Sized + 'static,
    C: GrpcService<Body>,
    C::Error: Into<StdError>,
    C::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <C::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
{
    let size = B::as_ref(&bytes).len();
    let start = usize::try_from(header.offset).unwrap_or(size);
    let chunks = (start..size).step_by(chunk_bytes).map(move |at| {
        let end = size.min(at + chunk_bytes);
        on_progress(end as u64);
        v1::PutRequest { part: Some(Part::Data(B::as_ref(&bytes)[at..end].to_vec())) }
    });
    let header = std::iter::once(v1::PutRequest { part: Some(Part::Header(header)) });
    let requests = tokio_stream::iter(header.chain(chunks));
    Ok(ArtifactsClient::new(channel).put(requests).await?.into_inner())
}

/// The reason why a download failed.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    /// The stream failed or ended early. [`Download::connect`] resumes the download.
    #[error("{}", .0.message())]
    Interrupted(#[from] Status),
    /// The artifact is larger than the caller allows.
    #[error("the artifact has {found} bytes, but at most {limit} are allowed")]
    TooLarge {
        /// The size that the coordinator announced or has sent so far, in bytes.
        found: u64,
        /// The caller's limit on the artifact's size, in bytes.
        limit: u64,
    },
    /// All bytes arrived, but they are not the requested artifact.
    #[error("the downloaded bytes do not match the artifact's hash")]
    WrongHash,
}

/// The download of one artifact. It keeps its position and its running hash when a connection
/// fails, so it can continue at another coordinator.
#[derive(Debug)]
pub struct Download {
    sha256: Vec<u8>,
    bytes_max: u64,
    offset: u64,
    /// The size of the whole artifact, once a reply has announced it.
    size: Option<u64>,
    /// The hash of the bytes before `offset`, or `None` if the caller verifies the artifact.
    hasher: Option<ArtifactVerifier>,
    audiences: Vec<v1::Audience>,
    metadata: MetadataMap,
    replies: Option<Streaming<v1::GetReply>>,
}

impl Download {
    /// Prepares a verified download of an artifact that may have at most `bytes_max` bytes.
    pub fn new(sha256: &[u8], bytes_max: u64) -> Self {
        Self {
            sha256: sha256.to_vec(),
            bytes_max,
            offset: 0,
            size: None,
            hasher: Some(ArtifactVerifier::new(sha256.try_into().unwrap_or_default())),
            audiences: Vec::new(),
            metadata: MetadataMap::new(),
            replies: None,
        }
    }

    /// Continues after the bytes that an earlier download received. The hash check covers them.
    #[must_use]
    pub fn resuming_after(mut self, prefix: &[u8]) -> Self {
        self.hasher.iter_mut().for_each(|hasher| hasher.update(prefix));
        Self { offset: prefix.len() as u64, ..self }
    }

    /// Starts at `offset` and skips the hash check, for a caller that wants only the end of an
    /// artifact or that verifies the bytes where it stores them.
    #[must_use]
    pub fn unverified_from(self, offset: u64) -> Self {
        Self { offset, hasher: None, ..self }
    }

    /// Adds a gRPC metadata entry to every request.
    #[must_use]
    pub fn with_metadata(mut self, key: &'static str, value: &'static str) -> Self {
        self.metadata.insert(key, MetadataValue::from_static(value));
        self
    }

    /// Requests the remaining bytes from a coordinator. `claim` proves the right to read a private
    /// artifact.
    ///
    /// # Errors
    /// Returns the status with which the coordinator refused the request or the call failed.
    pub async fn connect<C>(
        &mut self,
        channel: C,
        claim: Option<v1::Envelope>,
    ) -> Result<(), Status>
    where
        C: GrpcService<Body>,
        C::Error: Into<StdError>,
        C::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
        <C::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
    {
        self.replies = None;
        let mut request = Request::new(v1::GetRequest {
            sha256: self.sha256.clone(),
            offset: self.offset,
            claim,
        });
        request.metadata_mut().clone_from(&self.metadata);
        self.replies = Some(ArtifactsClient::new(channel).get(request).await?.into_inner());
        Ok(())
    }

    /// Returns the next chunk, or `None` once the whole artifact has arrived and passed the hash
    /// check. The first chunk of a connection may be empty, because it only announces the size.
    ///
    /// # Errors
    /// Fails if the download is not connected, the stream breaks, the artifact exceeds the size
    /// limit, or its hash is wrong.
    pub async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, DownloadError> {
        let received = match &mut self.replies {
            Some(replies) => replies.message().await,
            None => Ok(None),
        };
        if !matches!(received, Ok(Some(_))) {
            self.replies = None;
        }
        self.accept(received)
    }

    /// Returns all remaining bytes.
    ///
    /// # Errors
    /// Fails as [`Download::next_chunk`] does.
    pub async fn read_to_end(mut self) -> Result<Vec<u8>, DownloadError> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self.next_chunk().await? {
            bytes.extend(chunk);
        }
        Ok(bytes)
    }

    /// Returns whether a stream is open.
    pub const fn is_connected(&self) -> bool {
        self.replies.is_some()
    }

    /// Returns the position of the next byte in the artifact.
    pub const fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the size of the whole artifact in bytes, or 0 before the first chunk.
    pub fn size(&self) -> u64 {
        self.size.unwrap_or(0)
    }

    /// Returns the artifact's audiences, which only another coordinator receives, with the first
    /// chunk.
    pub fn audiences(&self) -> &[v1::Audience] {
        &self.audiences
    }

    /// Checks and records the next event of the download's stream.
    fn accept(
        &mut self,
        received: Result<Option<v1::GetReply>, Status>,
    ) -> Result<Option<Vec<u8>>, DownloadError> {
        match received {
            Ok(Some(v1::GetReply { data, size, audiences })) => {
                let offset = self.offset.saturating_add(data.len() as u64);
                let found = size.max(offset);
                if found > self.bytes_max {
                    return Err(DownloadError::TooLarge { found, limit: self.bytes_max });
                }
                if self.size.replace(size).is_none() {
                    self.audiences = audiences;
                }
                if let Some(hasher) = &mut self.hasher {
                    hasher.update(&data);
                }
                self.offset = offset;
                Ok(Some(data))
            }
            // After the last byte, it does not matter how the stream ends.
            _ if self.size.is_some_and(|size| self.offset >= size) => {
                match self.hasher.clone().map(ArtifactVerifier::finish) {
                    Some(hash) if hash[..] != self.sha256 => Err(DownloadError::WrongHash),
                    _ => Ok(None),
                }
            }
            Ok(None) => Err(Status::unavailable("the download ended early").into()),
            Err(status) => Err(status.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_protocol::sha256;

    fn download(bytes_max: u64) -> Download {
        Download::new(&sha256(&[b"abcdef"]), bytes_max)
    }

    /// Feeds chunks that announce `size`, and then the end of the stream.
    fn feed(download: &mut Download, size: u64, chunks: &[&[u8]]) -> Result<(), DownloadError> {
        for chunk in chunks {
            let reply = v1::GetReply { data: chunk.to_vec(), size, audiences: Vec::new() };
            assert_eq!(download.accept(Ok(Some(reply)))?.as_deref(), Some(*chunk));
        }
        download.accept(Ok(None)).map(drop)
    }

    #[test]
    fn the_hash_check_spans_connections_and_earlier_downloads() {
        let mut interrupted = download(6);
        let error = feed(&mut interrupted, 6, &[b"", b"abc"]);
        assert!(matches!(error, Err(DownloadError::Interrupted(_))));
        assert_eq!(interrupted.offset(), 3);
        assert!(feed(&mut interrupted, 6, &[b"", b"def"]).is_ok());

        assert!(feed(&mut download(6).resuming_after(b"abc"), 6, &[b"def"]).is_ok());
        let error = feed(&mut download(6).resuming_after(b"abX"), 6, &[b"def"]);
        assert!(matches!(error, Err(DownloadError::WrongHash)));
        assert!(feed(&mut download(6).unverified_from(4), 6, &[b"ef"]).is_ok());
    }

    #[test]
    fn the_limit_applies_to_announced_and_to_received_bytes() {
        let announced = feed(&mut download(5), 6, &[b""]);
        assert!(matches!(announced, Err(DownloadError::TooLarge { found: 6, limit: 5 })));
        let received = feed(&mut download(5), 1, &[b"abc", b"def"]);
        assert!(matches!(received, Err(DownloadError::TooLarge { found: 6, limit: 5 })));
    }
}
