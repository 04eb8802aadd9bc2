//! Gives this coordinator's own findings access to artifacts as local files.

use super::{ArtifactError, ArtifactStore, disk::Presence, evidence::Space};
use matrixai_protocol::Hash;
use matrixai_state::custody::AccessScope;
use std::path::PathBuf;

impl ArtifactStore {
    /// Fetches a durable artifact if necessary, and returns its path and size. Returns `None` if a
    /// majority of the coordinators lacks it. The copy may use the reserve, because a finding needs it.
    pub(crate) async fn local_file(
        &self,
        hash: Hash,
    ) -> Result<Option<(PathBuf, u64)>, ArtifactError> {
        match self.fetch(hash, Space::Evidence).await {
            Err(ArtifactError::Unknown(_)) => return Ok(None),
            fetched => fetched?,
        }
        match self.stat(hash).await? {
            Presence::Complete(size) => Ok(Some((self.disk.path(&hash), size))),
            Presence::Partial(_) => Err(ArtifactError::Unanswered(hex::encode(hash))),
        }
    }

    /// Returns whether a local artifact is public or was stored for a selected scope.
    pub(crate) async fn is_readable(
        &self,
        hash: Hash,
        is_selected: impl Fn(&AccessScope) -> bool,
    ) -> Result<bool, ArtifactError> {
        if !self.audiences.allows(&hash, &is_selected) {
            self.sync_audiences(hash).await?;
        }
        Ok(self.audiences.allows(&hash, is_selected))
    }

    /// Reads a local artifact to its end, which deletes it if it is damaged.
    pub(crate) async fn scrub(&self, hash: Hash) {
        if let Ok((_, mut chunks)) = self.get(hash, 0, false).await {
            while chunks.recv().await.is_some() {}
        }
    }
}
