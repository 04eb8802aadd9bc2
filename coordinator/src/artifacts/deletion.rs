//! Removes the artifacts of deleted jobs and volumes. Each coordinator does so independently. It
//! releases their holders, and deletes the artifacts that nobody else holds or names.

use super::{
    ArtifactError, ArtifactStore, blocking,
    disk::DiskError,
    inventory::{Inventory, holders_of},
    quota::Holder,
    retention::{exclude_job, exclude_named, fetch_descriptions},
};
use crate::{
    clock,
    records::{Feed, Lookup, Reader, RecordError, RecordStore, Topic},
    shared::Shared,
};
use matrixai_protocol::{Hash, calendar::DAY_MS, storage};
use matrixai_state::{State, ids::JobId};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::MissedTickBehavior;

const INTERVAL: Duration = Duration::from_secs(5);
/// The number of intervals after which deletions that had to wait are examined again.
const RETRY_ROUNDS: u64 = 12;
/// The number of intervals after which all deletions are examined again, for copies that came late.
const REPEAT_ROUNDS: u64 = 720;

/// The age of the records whose deletions are examined again, in ms.
const REPEATED_MS: u64 = 7 * DAY_MS;
/// The number of deletions that are carried out together.
const BATCH_MAX: usize = 4_096;

/// The deletions that this process has examined, by the id of their job or volume.
#[derive(Debug, Default)]
struct Progress {
    done: BTreeSet<[u8; 20]>,
    waiting: BTreeSet<[u8; 20]>,
    /// The deletions in records that are not done.
    recorded: BTreeSet<[u8; 20]>,
    feed: Option<Feed>,
}

/// Carries out deletions until the coordinator stops. Other data is kept for `kept_ms` ms.
pub(super) async fn run(shared: Shared, records: Arc<RecordStore>, kept_ms: u64) {
    let (mut progress, mut ticks) = (Progress::default(), tokio::time::interval(INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for round in 1_u64.. {
        tokio::select! {
            _ = ticks.tick() => {}
            () = shared.stopping() => return,
        }
        let catalog = Arc::clone(&shared.artifacts().disk.objects.catalog);
        if let Err(error) = blocking(move || catalog.erase_deleted()).await {
            tracing::warn!(%error, "could not erase deleted artifacts from their catalog");
        }
        // A state that lags may lack a later job that needs the same vault.
        let Some(state) = shared.stale_view().ok().filter(|_| shared.has_caught_up()) else {
            continue;
        };
        if round.is_multiple_of(RETRY_ROUNDS) {
            progress.waiting.clear();
        }
        if round.is_multiple_of(REPEAT_ROUNDS) {
            progress.done.clear();
            progress.feed = progress.feed.map(|feed| feed.rewound(REPEATED_MS));
        }
        // The data of an earlier deletion has expired by now.
        let feed = progress.feed.unwrap_or(Feed::since(state.now_ms().saturating_sub(kept_ms)));
        if feed.is_behind(&state) {
            let news = move |reader: &Reader<'_>| Ok(reader.news(Topic::Deletions, feed)?);
            let Ok(ids) = shared.read_records(Arc::clone(&state), news).await else { continue };
            progress.recorded.extend(ids.difference(&progress.done));
            progress.feed = Some(Feed::after(&state));
        }
        let is_new = |id: &[u8; 20]| !progress.done.contains(id) && !progress.waiting.contains(id);
        let all = state.deletions().map(|(id, _)| id).chain(progress.recorded.iter().copied());
        let due: BTreeSet<_> = all.filter(is_new).take(BATCH_MAX).collect();
        if due.is_empty() {
            continue;
        }
        progress.waiting.extend(&due);
        match shared.artifacts().delete((state, Arc::clone(&records)), kept_ms, due).await {
            Ok(done) => {
                progress.recorded.retain(|id| !done.contains(id));
                progress.done.extend(done);
            }
            Err(error) => {
                tracing::warn!(%error, "could not remove the data of deleted jobs and volumes")
            }
        }
    }
}

/// Returns the view with the rows of those of these jobs and volumes that have retired.
fn with_deleted(reader: &Reader<'_>, ids: &BTreeSet<[u8; 20]>) -> Result<State, RecordError> {
    let mut state = reader.view().clone();
    for id in ids {
        let is_job = reader.find(Lookup::Job, &(*id..=*id), None).next().transpose()?.is_some();
        let restored = match (is_job, reader.view().deletion(*id)) {
            (true, _) => reader.restore_job(&mut state, JobId(*id)).map(drop),
            (false, None) => reader.restore(&mut state, Lookup::Volume, *id),
            (false, Some(_)) => Ok(()),
        };
        restored.or_else(|error| if error == RecordError::Lost { Ok(()) } else { Err(error) })?;
    }
    Ok(state)
}

/// The deletions that need not wait any longer, and their effect.
struct Plan {
    /// The view with the rows of the deleted jobs and volumes.
    state: State,
    done: BTreeSet<[u8; 20]>,
    /// The artifacts, each with the holder that gives it up.
    released: Vec<(Holder, Hash)>,
}

impl ArtifactStore {
    /// Carries out these deletions, and returns those that are complete.
    async fn delete(
        &self,
        (state, records): (Arc<State>, Arc<RecordStore>),
        kept_ms: u64,
        due: BTreeSet<[u8; 20]>,
    ) -> Result<BTreeSet<[u8; 20]>, ArtifactError> {
        let (before_ms, started_ms) = (state.now_ms().saturating_sub(kept_ms), clock::wall_ms());
        let (this, view, store) = (self.clone(), Arc::clone(&state), Arc::clone(&records));
        let plan = blocking(move || Ok(this.plan(&store.reader(&view), before_ms, due))).await??;
        // The rest reads the records of all jobs whose data is kept, and most deletions are repeats.
        if plan.released.is_empty() {
            return Ok(plan.done);
        }
        fetch_descriptions(self, (&state, &records), before_ms).await?;
        let this = self.clone();
        let work = move || {
            let done = this.delete_now(&records.reader(&state), (before_ms, started_ms), plan);
            this.disk.objects.catalog.erase_deleted().map(|()| done)
        };
        let done = blocking(work).await??;
        self.update_gauges();
        Ok(done)
    }

    fn plan(
        &self,
        reader: &Reader<'_>,
        before_ms: u64,
        mut due: BTreeSet<[u8; 20]>,
    ) -> Result<Plan, ArtifactError> {
        let state = with_deleted(reader, &due)?;
        let inventory = Inventory::new(&state, before_ms);
        due.retain(|id| state.owner_of(JobId(*id)).is_none() || !inventory.keeps(JobId(*id)));
        let mut released = Vec::new();
        for id in &due {
            released.extend(self.releases(&inventory, *id)?);
        }
        Ok(Plan { state, done: due, released })
    }

    fn delete_now(
        &self,
        reader: &Reader<'_>,
        (before_ms, started_ms): (u64, u64),
        Plan { state, done, mut released }: Plan,
    ) -> Result<BTreeSet<[u8; 20]>, ArtifactError> {
        let inventory = Inventory::new(&state, before_ms).with_records(reader);
        let mut idle: BTreeSet<Holder> = released.iter().map(|(holder, _)| *holder).collect();
        inventory.exclude_live(&mut idle)?;
        released.retain(|(holder, _)| idle.contains(holder));
        let mut unnamed: BTreeSet<Hash> = released.iter().map(|(_, hash)| *hash).collect();
        exclude_named(&self.disk, &inventory, &mut unnamed)?;
        for (holder, hash) in released {
            // A public input stays with its account while another of its jobs may need it.
            if unnamed.contains(&hash) || holder != Holder::loose(holder.account) {
                self.release(holder, &hash, unnamed.contains(&hash).then_some(started_ms))?;
            }
        }
        Ok(done)
    }

    /// Returns the artifacts of a deleted job or volume, each with the holder that gives it up.
    fn releases(
        &self,
        inventory: &Inventory<'_>,
        id: [u8; 20],
    ) -> Result<Vec<(Holder, Hash)>, DiskError> {
        let Some(deletion) = inventory.state.deletion(id) else { return Ok(Vec::new()) };
        let held = |holder: Holder| -> Result<Vec<_>, DiskError> {
            Ok(self.quota.held_by(holder)?.into_iter().map(|hash| (holder, hash)).collect())
        };
        if inventory.state.owner_of(JobId(id)).is_none() {
            return held(Holder::of_vault(deletion.owner, storage::vault(&id)));
        }
        let mut public_inputs = held(Holder::loose(deletion.owner))?;
        let mut others = public_inputs.iter().map(|(_, hash)| *hash).collect();
        exclude_job(&self.disk, inventory.state, JobId(id), &mut others)?;
        public_inputs.retain(|(_, hash)| !others.contains(hash));
        // A public job can resume from the checkpoints of another vault.
        let (is_public, mut released) =
            (inventory.state.output_scope(JobId(id)).is_none(), Vec::new());
        for holder in holders_of(inventory.state, JobId(id)) {
            for (holder, hash) in held(holder)? {
                let is_shared = is_public && self.disk.objects.origin(&hash)?.is_some();
                released.extend((!is_shared).then_some((holder, hash)));
            }
        }
        Ok([released, public_inputs].concat())
    }

    /// Takes a holder from an artifact. If it was the last one, the artifact is deleted, provided that
    /// `before_ms` is given and nobody has stored it again since that time.
    fn release(
        &self,
        holder: Holder,
        hash: &Hash,
        before_ms: Option<u64>,
    ) -> Result<(), DiskError> {
        let is_last = self.quota.holders(hash)? == [holder];
        match before_ms.filter(|_| is_last) {
            Some(before_ms) => drop(self.disk.objects.remove_if_before(hash, before_ms)?),
            None => self.quota.release(hash, holder)?,
        }
        Ok(())
    }
}
