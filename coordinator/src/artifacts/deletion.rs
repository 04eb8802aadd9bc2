//! Removes the artifacts of deleted jobs and volumes. Each coordinator does so independently. It
//! releases their holders, and deletes the artifacts that nobody else holds or names.

use super::{
    ArtifactError, ArtifactStore, blocking, checkpoints,
    disk::DiskError,
    inventory::Inventory,
    quota::Holder,
    retention::{exclude_job, exclude_named, fetch_descriptions},
};
use crate::{clock, shared::Shared};
use matrixai_protocol::{Hash, storage};
use matrixai_state::{State, ids::JobId};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::MissedTickBehavior;

const INTERVAL: Duration = Duration::from_secs(5);
/// The number of intervals after which deletions that had to wait are examined again.
const RETRY_ROUNDS: u64 = 12;
/// The number of intervals after which all deletions are examined again, for copies that came late.
const REPEAT_ROUNDS: u64 = 720;

/// The deletions that this process has examined, by the id of their job or volume.
#[derive(Debug, Default)]
struct Progress {
    done: BTreeSet<[u8; 20]>,
    waiting: BTreeSet<[u8; 20]>,
}

/// Carries out deletions until the coordinator stops. Other data is kept for `kept_ms` ms.
pub(super) async fn run(shared: Shared, kept_ms: u64) {
    let (mut progress, mut ticks) = (Progress::default(), tokio::time::interval(INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for round in 1_u64.. {
        tokio::select! {
            _ = ticks.tick() => {}
            () = shared.stopping() => return,
        }
        if round.is_multiple_of(RETRY_ROUNDS) {
            progress.waiting.clear();
        }
        if round.is_multiple_of(REPEAT_ROUNDS) {
            progress.done.clear();
        }
        // A state that lags may lack a later job that needs the same vault.
        let Some(state) = shared.stale_view().ok().filter(|_| shared.has_caught_up()) else {
            continue;
        };
        let is_new = |id: &[u8; 20]| !progress.done.contains(id) && !progress.waiting.contains(id);
        let due: Vec<_> = state.deletions().map(|(id, _)| id).filter(is_new).collect();
        if due.is_empty() {
            continue;
        }
        progress.waiting.extend(&due);
        match shared.artifacts().delete(state, kept_ms, due).await {
            Ok(done) => progress.done.extend(done),
            Err(error) => {
                tracing::warn!(%error, "could not remove the data of deleted jobs and volumes")
            }
        }
    }
}

impl ArtifactStore {
    /// Carries out these deletions, and returns those that are complete.
    async fn delete(
        &self,
        state: Arc<State>,
        kept_ms: u64,
        due: Vec<[u8; 20]>,
    ) -> Result<Vec<[u8; 20]>, ArtifactError> {
        let (before_ms, this) = (state.now_ms().saturating_sub(kept_ms), self.clone());
        fetch_descriptions(self, &state, before_ms).await?;
        let done = blocking(move || {
            let (started_ms, inventory) = (clock::wall_ms(), Inventory::new(&state, before_ms));
            let (live, mut done, mut released) = (inventory.live_holders(), Vec::new(), Vec::new());
            for id in due
                .into_iter()
                .filter(|id| state.owner_of(JobId(*id)).is_none() || !inventory.keeps(JobId(*id)))
            {
                released.extend(
                    this.releases(&inventory, id)
                        .into_iter()
                        .filter(|(holder, ..)| !live.contains(holder)),
                );
                done.push(id);
            }
            let mut unnamed: BTreeSet<Hash> = released.iter().map(|(_, hash)| *hash).collect();
            if !unnamed.is_empty() {
                exclude_named(&this.disk, &inventory, &mut unnamed);
            }
            for (holder, hash) in released {
                // A public input stays with its account while another of its jobs may need it.
                if unnamed.contains(&hash) || holder != Holder::loose(holder.account) {
                    this.release(holder, &hash, unnamed.contains(&hash).then_some(started_ms))?;
                }
            }
            Ok(done)
        });
        let done = done.await?;
        self.update_gauges();
        Ok(done)
    }

    /// Returns the artifacts of a deleted job or volume, each with the holder that gives it up.
    fn releases(&self, inventory: &Inventory<'_>, id: [u8; 20]) -> Vec<(Holder, Hash)> {
        let Some(deletion) = inventory.state.deletion(id) else { return Vec::new() };
        let held =
            |holder: Holder| self.quota.held_by(holder).into_iter().map(move |hash| (holder, hash));
        if inventory.state.owner_of(JobId(id)).is_none() {
            return held(Holder::of_vault(deletion.owner, storage::vault(&id))).collect();
        }
        let loose = Holder::loose(deletion.owner);
        let mut others = self.quota.held_by(loose);
        exclude_job(&self.disk, inventory.state, JobId(id), &mut others);
        let public_inputs = held(loose).filter(|(_, hash)| !others.contains(hash));
        // A public job can resume from the checkpoints of another vault.
        let is_public = inventory.state.output_scope(JobId(id)).is_none();
        let is_shared =
            |hash: &Hash| is_public && !matches!(checkpoints::origin(&self.disk, hash), Ok(None));
        inventory
            .holders_of(JobId(id))
            .flat_map(held)
            .filter(|(_, hash)| !is_shared(hash))
            .chain(public_inputs)
            .collect()
    }

    /// Takes a holder from an artifact. If it was the last one, the artifact is deleted, provided that
    /// `before_ms` is given and nobody has stored it again since that time.
    fn release(
        &self,
        holder: Holder,
        hash: &Hash,
        before_ms: Option<u64>,
    ) -> Result<(), DiskError> {
        match before_ms.filter(|_| self.quota.holders(hash) == [holder]) {
            Some(before_ms) if self.disk.remove_if_before(hash, before_ms)?.is_some() => {
                self.quota.removed(hash)
            }
            Some(_) => {}
            None => self.quota.release(hash, holder),
        }
        Ok(())
    }
}
