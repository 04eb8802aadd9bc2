//! The content of an upload, which is either in memory or read from a file as it is sent. A model
//! file can be larger than the memory of the computer that submits the job.

use super::progress::Progress;
use futures::{StreamExt as _, stream};
use matrixai_encryption::NamedArtifact;
use matrixai_platform::fs::FileExt as _;
use matrixai_proto::membership::MemberChannel;
use matrixai_proto::{
    artifacts,
    v1::{self, artifacts_client::ArtifactsClient, put_request::Part},
};
use std::{
    fs::File,
    io,
    sync::{Arc, OnceLock},
};
use tonic::Status;

/// The number of bytes in one upload message.
const CHUNK_BYTES: usize = 256 << 10;

/// The bytes of an artifact that is being uploaded.
#[derive(Debug, Clone)]
pub(super) enum Content {
    Memory(Arc<Vec<u8>>),
    File {
        file: Arc<File>,
        size: u64,
    },
    /// A file that is encrypted as it is sent.
    Named(Arc<NamedArtifact>),
}

impl Content {
    /// Returns the size in bytes.
    pub(super) fn size(&self) -> u64 {
        match self {
            Self::Memory(bytes) => bytes.len() as u64,
            Self::File { size, .. } => *size,
            Self::Named(artifact) => artifact.stored_bytes(),
        }
    }

    /// Reads the chunk at `offset` of content that is not in memory. Returns `None` at its end.
    async fn read_from(self, offset: u64) -> io::Result<Option<Vec<u8>>> {
        match self {
            Self::File { file, size } => read_chunk(file, offset, size).await,
            Self::Named(artifact) if offset < artifact.stored_bytes() => {
                tokio::task::spawn_blocking(move || artifact.read_from(offset).map(Some)).await?
            }
            Self::Named(_) | Self::Memory(_) => Ok(None),
        }
    }

    /// Sends the content from `header.offset` onwards to one coordinator. The outer error is a
    /// failure to read the file, which another attempt would not fix.
    pub(super) async fn send(
        self,
        channel: MemberChannel,
        header: v1::PutHeader,
        progress: Progress,
    ) -> io::Result<Result<v1::PutReply, Status>> {
        if let Self::Memory(bytes) = self {
            let on_progress = move |offset| progress.sent_to(offset);
            return Ok(artifacts::upload(channel, header, bytes, CHUNK_BYTES, on_progress).await);
        }
        let failure = Arc::new(OnceLock::new());
        // A request stream cannot carry an error, so a failed read ends the stream early.
        let chunks = stream::unfold(
            (header.offset, self, progress, Arc::clone(&failure)),
            move |(offset, content, progress, failure)| async move {
                match content.clone().read_from(offset).await.transpose()? {
                    Ok(chunk) => {
                        let end = offset + chunk.len() as u64;
                        progress.sent_to(end);
                        Some((Part::Data(chunk), (end, content, progress, failure)))
                    }
                    Err(error) => {
                        failure.get_or_init(|| error);
                        None
                    }
                }
            },
        );
        let requests = stream::iter([Part::Header(header)]).chain(chunks).map(request).boxed();
        let reply = ArtifactsClient::new(channel).put(requests).await;
        match failure.get() {
            Some(error) => Err(io::Error::new(error.kind(), error.to_string())),
            None => Ok(reply.map(tonic::Response::into_inner)),
        }
    }
}

const fn request(part: Part) -> v1::PutRequest {
    v1::PutRequest { part: Some(part) }
}

/// Reads the chunk at `offset` of a file of `size` bytes. Returns `None` at the end of the file.
async fn read_chunk(file: Arc<File>, offset: u64, size: u64) -> io::Result<Option<Vec<u8>>> {
    let length = size.saturating_sub(offset).min(CHUNK_BYTES as u64) as usize;
    if length == 0 {
        return Ok(None);
    }
    let read = move || {
        let mut chunk = vec![0; length];
        file.read_exact_at(&mut chunk, offset).map(|()| Some(chunk))
    };
    tokio::task::spawn_blocking(read).await?
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn chunks_are_read_beyond_4_gib_and_a_truncated_file_is_an_error() {
        // The file is sparse, so it takes almost no disk space.
        let (file, size) = (Arc::new(tempfile::tempfile().unwrap()), (5 << 30) + 3);
        file.write_all_at(b"end", 5 << 30).unwrap();
        let read = |offset, size| read_chunk(Arc::clone(&file), offset, size);
        assert_eq!(read(0, size).await.unwrap().unwrap().len(), CHUNK_BYTES);
        assert_eq!(read(5 << 30, size).await.unwrap().unwrap(), b"end");
        assert_eq!(read(size, size).await.unwrap(), None);
        let truncated = read(5 << 30, size + 1).await.unwrap_err();
        assert_eq!(truncated.kind(), io::ErrorKind::UnexpectedEof);
    }
}
