//! Artifacts that are only on their way from one machine to others: the deltas and checkpoints of language models, which machines can make
//! again. They lie with the one coordinator that took them, in a folder of their own, so that nothing that counts as stored can go with them.

use super::{ArtifactError, Artifacts, admitted, audiences::Audience, blocking, disk::Held};
use futures::Stream;
use matrixai_protocol::Hash;
use matrixai_state::{State, jobs::JobState};
use std::{collections::BTreeSet, sync::Arc};

/// For how long one stays that no training names: its report is on its way, ms.
const UNNAMED_MS: u64 = 120_000;
/// Checkpoints of a running training that stay, with the deltas that start from them.
const NEWEST_KEPT: usize = 2;

impl Artifacts {
    /// Takes a whole upload, for this coordinator alone.
    ///
    /// # Errors
    /// As [`Artifacts::put`].
    pub(crate) async fn pass<S>(
        &self,
        hash: Hash,
        size: u64,
        audience: Audience,
        chunks: S,
    ) -> Result<(), ArtifactError>
    where
        S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
    {
        let _permit = admitted(&self.uploads, "uploads")?;
        let disk = Arc::clone(&self.passing);
        let upload = blocking(move || disk.renew(&hash).and_then(|()| disk.private(hash, size))).await?;
        self.take(upload, chunks, &[audience]).await
    }

    pub(super) async fn is_passing(&self, hash: Hash) -> Result<bool, ArtifactError> {
        let disk = Arc::clone(&self.passing);
        Ok(matches!(blocking(move || disk.held(&hash)).await?, Held::Whole(_)))
    }

    /// Removes those that no training needs any more.
    pub(super) async fn drop_passed(&self, state: State) -> Result<(), ArtifactError> {
        let disk = Arc::clone(&self.passing);
        disk.at(state.now_ms());
        if disk.bytes() == 0 {
            return Ok(());
        }
        blocking(move || {
            let before_ms = state.now_ms().saturating_sub(UNNAMED_MS);
            let old = disk.stored_before(before_ms)?;
            old.difference(&needed(&state)).try_for_each(|hash| disk.remove_if_before(hash, before_ms).map(drop))
        })
        .await
    }
}

fn needed(state: &State) -> BTreeSet<Hash> {
    let mut needed = BTreeSet::new();
    for job in state.jobs().filter(|job| !job.state.closed() && job.spec.language().is_some()) {
        let kept = if job.state == JobState::Training { NEWEST_KEPT } else { usize::MAX };
        for round in state.rounds_of(job.id).rev().take(kept) {
            needed.extend([round.model.weights, round.model.momentum]);
            needed.extend(state.tasks_of(job.id, round.round).map(|(_, task)| task.delta));
        }
    }
    needed
}
