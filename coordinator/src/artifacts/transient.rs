//! Transient artifacts, which are only in transit between machines: the deltas and checkpoints of
//! language model training, which machines can recompute. They are not replicated. The receiving
//! coordinator keeps them in a separate directory, so that deleting them cannot affect durable
//! artifacts.

use super::{
    ArtifactError, ArtifactStore,
    audiences::Audience,
    blocking,
    disk::Presence,
    objects::{Claims, Kind},
    try_acquire,
};
use futures::Stream;
use matrixai_protocol::Hash;
use matrixai_state::{State, jobs::JobState};
use std::{collections::BTreeSet, sync::Arc};

/// The time in milliseconds for which an unreferenced transient artifact is kept, because the
/// report that references it may still be in flight.
const UNREFERENCED_AGE_MS: u64 = 120_000;
/// The number of newest checkpoints of a running training job that are kept, together with the
/// deltas computed from them.
const NEWEST_KEPT: usize = 2;

impl ArtifactStore {
    /// Receives a complete upload and stores it only on this coordinator.
    ///
    /// # Errors
    /// Fails like [`ArtifactStore::put`].
    pub(crate) async fn put_transient<S>(
        &self,
        hash: Hash,
        size: u64,
        audience: Audience,
        chunks: S,
    ) -> Result<(), ArtifactError>
    where
        S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
    {
        let _permit = try_acquire(&self.uploads, "uploads")?;
        let disk = Arc::clone(&self.transient);
        let upload = blocking(move || disk.upload_temporary(hash, size)).await?;
        let claims = Claims { audiences: vec![audience], holders: Vec::new() };
        self.write_upload(upload, chunks, claims).await
    }

    pub(super) async fn is_transient(&self, hash: Hash) -> Result<bool, ArtifactError> {
        let disk = Arc::clone(&self.transient);
        Ok(matches!(blocking(move || disk.presence(&hash)).await?, Presence::Complete(_)))
    }

    /// Deletes the transient artifacts that no training job needs any more.
    pub(super) async fn prune_transient(&self, state: State) -> Result<(), ArtifactError> {
        let disk = Arc::clone(&self.transient);
        disk.objects.set_ledger_time(state.now_ms());
        blocking(move || {
            let before_ms = state.now_ms().saturating_sub(UNREFERENCED_AGE_MS);
            let mut old = disk.objects.stored_before(Kind::Others, before_ms)?;
            old.extend(disk.objects.stored_before(Kind::CheckpointParts, before_ms)?);
            if old.is_empty() {
                return Ok(());
            }
            old.difference(&needed(&state))
                .try_for_each(|hash| disk.objects.remove_if_before(hash, before_ms).map(drop))
        })
        .await
    }
}

fn needed(state: &State) -> BTreeSet<Hash> {
    let mut needed = BTreeSet::new();
    for job in state.jobs().filter(|job| !job.state.closed() && job.spec.language().is_some()) {
        let kept = if job.state == JobState::Training { NEWEST_KEPT } else { usize::MAX };
        for round in state.rounds_of(job.id).rev().take(kept) {
            let deltas = state.tasks_of(job.id, round.round).map(|(_, task)| task.delta);
            needed.extend(
                deltas
                    .chain([round.model.weights, round.model.momentum])
                    .map(|hash| state.artifact_address(job.id, hash)),
            );
        }
    }
    needed
}
