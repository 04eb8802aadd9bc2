//! Reads an artifact from disk in chunks, and deletes a local copy that turns out to be corrupt.

use super::{
    disk::{DiskError, DiskStore},
    objects::Contents,
};
use crate::files;
use matrixai_proto::artifacts::ArtifactVerifier;
use matrixai_protocol::Hash;
use std::{io::Read as _, path::Path, sync::Arc};

/// The payload size of outgoing messages, small enough that one message never delays another for
/// long.
const CHUNK_BYTES: usize = 256 << 10;

/// A reader of an artifact, which also verifies the hash if it starts at offset 0.
#[derive(Debug)]
pub(super) struct ArtifactReader {
    pub(super) disk: Arc<DiskStore>,
    pub(super) hash: Hash,
    pub(super) file: Box<dyn Contents>,
    pub(super) hasher: Option<ArtifactVerifier>,
}

impl ArtifactReader {
    /// Reads the next chunk, blocking on disk I/O. Returns `None` at the end of the file if the
    /// hash matches.
    pub(super) fn next(&mut self) -> Result<Option<Vec<u8>>, DiskError> {
        let path = self.disk.objects.path(&self.hash);
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let read = (&mut self.file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
        if let Err(error) = &read
            && files::is_damage(error)
        {
            self.discard(&path, "an artifact is unreadable on disk; deleting the local copy");
        }
        if read.map_err(DiskError::io("read", &path))? > 0 {
            if let Some(hasher) = self.hasher.as_mut() {
                hasher.update(&chunk);
            }
            return Ok(Some(chunk));
        }
        let Some(got) = self.hasher.take().map(ArtifactVerifier::finish) else { return Ok(None) };
        if got == self.hash {
            return Ok(None);
        }
        self.discard(
            &path,
            "an artifact on disk no longer matches its hash; deleting the local copy",
        );
        Err(DiskError::WrongHash { wanted: hex::encode(self.hash), got: hex::encode(got) })
    }

    /// Deletes a corrupt local copy, so that it is fetched again when needed.
    fn discard(&self, path: &Path, reason: &str) {
        tracing::error!(path = %path.display(), "{reason}");
        if let Err(error) = self.disk.objects.discard(&self.hash) {
            tracing::error!(%error, "could not delete the corrupt copy of an artifact");
        }
    }
}
