//! The operations on the store that concern only this coordinator: queries of its catalog, access to
//! artifacts as local files, and the upkeep of its bucket.

use super::{
    ArtifactError, ArtifactStore,
    audiences::Readers,
    blocking,
    disk::{DiskError, Presence},
    evidence::Space,
    quota::{Holder, Reservation},
};
use crate::bucket::OperatorBucket;
use matrixai_protocol::Hash;
use matrixai_state::{custody::AccessScope, ids::AccountId};
use std::{path::PathBuf, sync::Arc, time::Duration};

/// The time for which a query of an artifact's presence waits for the bucket.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

impl ArtifactStore {
    /// Returns how much of an artifact this coordinator holds. If only the bucket has the artifact, the
    /// bucket is asked too, so that an upload replaces a lost object.
    ///
    /// # Errors
    /// Returns [`ArtifactError::Disk`] if the disk fails.
    pub(crate) async fn stat(&self, hash: Hash) -> Result<Presence, ArtifactError> {
        if self.disk.bucket.is_some() {
            let disk = Arc::clone(&self.disk);
            let confirm = blocking(move || {
                let remote = disk.objects.locate(&hash)?.filter(|location| !location.is_local());
                let confirmed =
                    disk.offloader().zip(remote).map(|(of, at)| of.confirm((&hash, at.size)));
                confirmed.transpose()
            });
            // During an outage, the catalog's word stands.
            tokio::time::timeout(CONFIRM_TIMEOUT, confirm).await.ok();
        }
        let disk = Arc::clone(&self.disk);
        blocking(move || disk.presence(&hash)).await
    }

    /// Returns the access control list of an artifact.
    pub(crate) async fn readers(&self, hash: Hash) -> Result<Readers, ArtifactError> {
        let disk = Arc::clone(&self.disk);
        blocking(move || disk.objects.readers(&hash)).await
    }

    pub(crate) async fn holders(&self, hash: Hash) -> Result<Vec<Holder>, ArtifactError> {
        let quota = Arc::clone(&self.quota);
        blocking(move || quota.holders(&hash)).await
    }

    /// Returns the total size of the distinct artifacts that an account holds, in bytes.
    pub(crate) async fn usage_of(&self, account: AccountId) -> Result<u64, ArtifactError> {
        let quota = Arc::clone(&self.quota);
        blocking(move || quota.usage(account)).await
    }

    /// Reserves room for an artifact of an account, within a `limit` in bytes unless that is 0. The inner
    /// error is the account's usage, if the upload would exceed the limit.
    pub(crate) async fn reserve(
        &self,
        account: AccountId,
        (hash, size): (Hash, u64),
        limit: u64,
    ) -> Result<Result<Reservation, u64>, ArtifactError> {
        let quota = Arc::clone(&self.quota);
        blocking(move || quota.reserve(account, (&hash, size), limit)).await
    }

    /// Returns the operator's bucket, if one is configured.
    pub(crate) fn bucket(&self) -> Option<Arc<OperatorBucket>> {
        self.disk.bucket.clone()
    }

    /// Whether an earlier release may still open the data directory again.
    pub(crate) fn is_migrating(&self) -> bool {
        self.disk.objects.is_migrating()
    }

    /// Does a batch of the bucket's work, and returns whether there was any. The local copies then take at
    /// most half of the store's limit, so that the rest is free for an outage. Blocks.
    pub(crate) fn offload(&self) -> Result<bool, DiskError> {
        let Some(offloader) = self.disk.offloader() else { return Ok(false) };
        let (has_worked, evicted) =
            (offloader.step(), offloader.evict_to(self.disk.bytes_max() / 2));
        self.update_gauges();
        evicted.and(has_worked)
    }

    /// Fetches a durable artifact if necessary, and returns its path and size. Returns `None` if a
    /// majority of the coordinators lacks it. The copy may use the reserve, because a finding needs it.
    pub(crate) async fn local_file(
        &self,
        hash: Hash,
    ) -> Result<Option<(PathBuf, u64)>, ArtifactError> {
        let disk = Arc::clone(&self.disk);
        blocking(move || disk.objects.pin(&hash)).await?;
        match self.fetch(hash, Space::Evidence).await {
            Err(ArtifactError::Unknown(_)) => return Ok(None),
            fetched => fetched?,
        }
        let disk = Arc::clone(&self.disk);
        let located = blocking(move || {
            disk.objects.pin(&hash).and_then(|()| disk.objects.unpack(&hash))?;
            disk.objects.locate(&hash)
        });
        match located.await?.filter(|location| location.is_local()) {
            Some(location) => Ok(Some((self.disk.objects.path(&hash), location.size))),
            None => Err(ArtifactError::Unanswered(hex::encode(hash))),
        }
    }

    /// Returns whether a local artifact is public or was stored for a selected scope.
    pub(crate) async fn is_readable(
        &self,
        hash: Hash,
        is_selected: impl Fn(&AccessScope) -> bool,
    ) -> Result<bool, ArtifactError> {
        if self.readers(hash).await?.allows(&is_selected) {
            return Ok(true);
        }
        self.sync_audiences(hash).await?;
        Ok(self.readers(hash).await?.allows(is_selected))
    }

    /// Reads a local artifact to its end, which deletes it if it is damaged.
    pub(crate) async fn scrub(&self, hash: Hash) {
        if let Ok((_, mut chunks)) = self.get(hash, 0, false).await {
            while chunks.recv().await.is_some() {}
        }
    }
}
