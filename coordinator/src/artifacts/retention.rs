//! Artifact retention. An artifact is kept if it was stored recently, or if an open or recently
//! closed job or drilling campaign, a volume, or a current or recently withdrawn listing, holds or
//! references it.
//! Other artifacts are deleted, which releases their quota. Records keep the hashes permanently,
//! so anyone who has the data can still prove that it is the original.
//!
//! Each coordinator applies retention independently, using ledger time. An artifact's timestamp is never
//! earlier than the ledger time at which it was last stored, so a clock jump cannot make it expire.
//! No coordination is needed, and the replicas of an artifact are deleted within hours of each
//! other.

use super::{
    ArtifactError, billing, deletion,
    evidence::Space,
    evidence_report,
    inventory::{Inventory, while_any},
};
use super::{
    ArtifactStore, blocking, checkpoints,
    disk::{DiskError, DiskStore, Presence},
    objects::Kind,
};
use crate::{records::RecordStore, shared::Shared};
use matrixai_proto::{
    bounded::{self, Described},
    v1::{Bundle, ListingManifest},
};
use matrixai_protocol::{Hash, array::BUNDLE_BYTES_MAX, calendar::DAY_MS, spec::DATASET_BYTES_MAX};
use matrixai_state::ids::JobId;
use matrixai_state::{
    State,
    admin::Action,
    arrays::ArrayRow,
    disputes::{DisputeRow, DisputeStage},
    drilling::CampaignRow,
    jobs::{JobRow, Vote},
};
use std::{collections::BTreeSet, io::Read as _, ops::ControlFlow, sync::Arc, time::Duration};

/// The interval between retention passes over the whole store.
const PASS_INTERVAL: Duration = Duration::from_secs(3_600);
/// The interval at which the store's ledger time is updated and short-lived artifacts are
/// collected.
const TICK_INTERVAL: Duration = Duration::from_secs(60);

/// Applies retention periodically until the coordinator stops. A `keep_days` of 0 keeps everything.
pub(crate) async fn run(shared: Shared, keep_days: u32) {
    shared.initialised().await;
    let Ok(records) = shared.running().map(|running| Arc::clone(&running.records)) else { return };
    let kept_ms = if keep_days == 0 { u64::MAX } else { u64::from(keep_days) * DAY_MS };
    tokio::spawn(checkpoints::collect_garbage(shared.clone(), Arc::clone(&records), kept_ms));
    tokio::spawn(deletion::run(shared.clone(), Arc::clone(&records), kept_ms));
    tokio::spawn(evidence_report::run(shared.clone()));
    let mut rounds = 0_u64;
    let mut ticks = tokio::time::interval(TICK_INTERVAL);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = shared.stopping() => return,
        }
        let Ok(state) = shared.stale_view() else { continue };
        shared.artifacts().disk.objects.set_ledger_time(state.now_ms());
        // The state of a coordinator on standby lacks the newest jobs and volumes.
        if state.is_former() {
            continue;
        }
        let disk = Arc::clone(&shared.artifacts().disk);
        if let Err(error) = blocking(move || disk.objects.finish_migration()).await {
            tracing::warn!(%error, "could not finish the migration of the artifact store");
        }
        if let Err(error) = shared.artifacts().prune_transient(State::clone(&state)).await {
            tracing::warn!(%error, "could not delete the deltas of earlier training rounds");
        }
        if let Err(error) = shared.artifacts().drop_checked_rows(&state).await {
            tracing::warn!(%error, "could not delete the result rows of verified work units");
        }
        billing::report(&shared, &state).await;
        // Counting from 1 avoids a full pass at start-up, when the state may be far behind and the
        // disk is busy.
        rounds += 1;
        let before_ms = state.now_ms().saturating_sub(kept_ms);
        let hourly = rounds.is_multiple_of(PASS_INTERVAL.as_secs() / TICK_INTERVAL.as_secs());
        if keep_days != 0 && hourly {
            if let Err(error) =
                fetch_descriptions(shared.artifacts(), (&state, &records), before_ms).await
            {
                tracing::warn!(%error, "could not read a job's bundle or record; skipping this artifact retention pass");
                continue;
            }
            let ArtifactStore { disk, quota, .. } = shared.artifacts().clone();
            let records = Arc::clone(&records);
            let named = move |old: &mut BTreeSet<Hash>| {
                let reader = records.reader(&state);
                reader.check_complete_since(before_ms)?;
                let inventory = Inventory::new(&state, before_ms).with_records(&reader);
                let mut held = Vec::new();
                for hash in old.iter() {
                    held.extend(quota.holders(hash)?.into_iter().map(|holder| (holder, *hash)));
                }
                let mut idle: BTreeSet<_> = held.iter().map(|(holder, _)| *holder).collect();
                inventory.exclude_live(&mut idle)?;
                for (_, hash) in held.iter().filter(|(holder, _)| !idle.contains(holder)) {
                    old.remove(hash);
                }
                exclude_named(&disk, &inventory, old)
            };
            match shared.artifacts().prune(before_ms, named).await {
                Ok(0) => {}
                Ok(bytes) => {
                    tracing::info!(bytes, "deleted expired artifacts that no recent job references")
                }
                Err(error) => tracing::warn!(%error, "could not delete expired artifacts"),
            }
        }
    }
}

/// Fetches the bundles, shard indexes and manifests of kept jobs and listings that this coordinator lacks, because
/// it may still hold artifacts that they reference.
///
/// # Errors
/// Fails unless each of them is now stored locally or exists nowhere.
pub(super) async fn fetch_descriptions(
    store: &ArtifactStore,
    (state, records): (&Arc<State>, &Arc<RecordStore>),
    before_ms: u64,
) -> Result<(), ArtifactError> {
    let (state, records, disk) = (Arc::clone(state), Arc::clone(records), Arc::clone(&store.disk));
    let wanted = blocking(move || {
        let (reader, mut wanted) = (records.reader(&state), manifests(&state, before_ms));
        let is_lacking = |hash: &Hash| !matches!(disk.presence(hash), Ok(Presence::Complete(_)));
        let visited = Inventory::new(&state, before_ms).with_records(&reader).visit_kept(
            &mut |state, job| {
                wanted.extend(state.custody(job).and_then(|of| of.bundle).filter(is_lacking));
                let is_sharded =
                    |row: &&JobRow| row.spec.language().is_some_and(|of| of.options.sharded);
                let index = state.job(job).filter(is_sharded).map(|row| row.spec.dataset);
                wanted.extend(index.filter(is_lacking));
                ControlFlow::Continue(())
            },
        );
        Ok(visited.map(|()| wanted))
    });
    for hash in wanted.await?? {
        match store.fetch(hash, Space::Ordinary).await {
            Ok(()) | Err(ArtifactError::Unknown(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Removes everything that the kept jobs, listings, campaigns and disputes name from the deletion set.
///
/// # Errors
/// Fails if a record or a bundle cannot be read, in which case nothing may be deleted.
pub(super) fn exclude_named(
    disk: &DiskStore,
    inventory: &Inventory<'_>,
    from: &mut BTreeSet<Hash>,
) -> Result<(), ArtifactError> {
    let Inventory { state, before_ms, .. } = *inventory;
    for manifest in manifests(state, before_ms) {
        exclude_listing(disk, &manifest, from)?;
    }
    exclude_programs(state, before_ms, from);
    exclude_evidence(state.disputes(), before_ms, from);
    let mut excluded = Ok(());
    inventory.visit_kept(&mut |state, job| {
        excluded = exclude_job(disk, state, job, from);
        exclude_evidence(state.disputes_in(job), before_ms, from);
        if excluded.is_ok() { while_any(from) } else { ControlFlow::Break(()) }
    })?;
    Ok(excluded?)
}

/// Removes the artifacts that a job names from the deletion set.
pub(super) fn exclude_job(
    disk: &DiskStore,
    state: &State,
    job: JobId,
    from: &mut BTreeSet<Hash>,
) -> Result<(), DiskError> {
    if let Some(bundle) = state.custody(job).and_then(|of| of.bundle) {
        exclude_bundle(disk, &bundle, from)?;
    }
    if let Some(row) = state.array(job) {
        exclude_array_job(state, row, from);
    }
    if let Some(row) = state.job(job) {
        exclude_training_job(state, row, from);
        if row.spec.language().is_some_and(|of| of.options.sharded) {
            let index = read_bytes(disk, &row.spec.dataset, DATASET_BYTES_MAX)?;
            index.and_then(|index| exclude_shards(&index, from));
        }
    }
    Ok(())
}

/// Removes the shards that a dataset's index lists (protocol.md §2.8) from the deletion set.
fn exclude_shards(index: &[u8], from: &mut BTreeSet<Hash>) -> Option<()> {
    // The library accepts headers whose parsing takes gigabytes.
    index.first_chunk().filter(|length| u64::from_le_bytes(**length) <= 1 << 20)?;
    let hashes =
        safetensors::SafeTensors::deserialize(index).ok()?.tensor("shard_hashes").ok()?.data();
    for hash in hashes.as_chunks::<32>().0 {
        from.remove(hash);
    }
    Some(())
}

impl ArtifactStore {
    /// Deletes the row lists of machines' solo work units that were verified as correct, because
    /// two lists per second would fill any disk. Only a verified list is safe to delete, since a
    /// machine can claim any artifact's hash as its row list.
    async fn drop_checked_rows(&self, state: &State) -> Result<(), ArtifactError> {
        let (disk, state) = (Arc::clone(&self.disk), state.clone());
        let remove = move || {
            state
                .checked_own_rows()
                .try_for_each(|hash| disk.objects.remove_if_before(&hash, u64::MAX).map(drop))
        };
        blocking(remove).await?;
        self.update_gauges();
        Ok(())
    }

    /// Deletes the artifacts stored before the ledger time `before_ms`, except those that the
    /// callback removes from the set. Returns the bytes freed.
    ///
    /// # Errors
    /// Fails if the disk fails.
    async fn prune(
        &self,
        before_ms: u64,
        named: impl FnOnce(&mut BTreeSet<Hash>) -> Result<(), ArtifactError> + Send + 'static,
    ) -> Result<u64, ArtifactError> {
        let disk = Arc::clone(&self.disk);
        let bytes = blocking(move || {
            // The parts of task checkpoints have their own garbage collection.
            let mut old = disk.objects.stored_before(Kind::Others, before_ms)?;
            if !old.is_empty()
                && let Err(error) = named(&mut old)
            {
                tracing::warn!(%error, "could not read a job's bundle or record; skipping this artifact retention pass");
                return Ok(0);
            }
            old.iter().try_fold(0, |bytes, hash| {
                Ok(bytes + disk.objects.remove_if_before(hash, before_ms)?.unwrap_or(0))
            })
        });
        let bytes = bytes.await?;
        self.update_gauges();
        Ok(bytes)
    }
}

/// Removes a training job's dataset, deltas and models from the deletion set.
fn exclude_training_job(state: &State, row: &JobRow, from: &mut BTreeSet<Hash>) {
    from.remove(&row.spec.dataset);
    if let Some(language) = row.spec.language() {
        for named in language.buyers_files().map(|file| &file.sha256).chain(&language.papers) {
            from.remove(named);
        }
    }
    for round in state.rounds_of(row.id) {
        if let Some(reading) = state.reading(row.id, round.round) {
            from.remove(&reading.excerpt);
        }
        from.remove(&round.model.weights);
        from.remove(&round.model.momentum);
        for (_, task) in state.tasks_of(row.id, round.round) {
            from.remove(&task.delta);
        }
    }
    for vote in row.members.iter().filter_map(|member| member.vote.as_ref()) {
        if let Vote::Made(made) = vote {
            from.remove(&made.weights);
            from.remove(&made.momentum);
        }
    }
}

/// Removes an array job's inputs and task records from the deletion set.
fn exclude_array_job(state: &State, row: &ArrayRow, from: &mut BTreeSet<Hash>) {
    if let Some(program) = state.program(row.id) {
        for named in program.inputs.iter().map(|input| &input.sha256).chain(&program.lines) {
            from.remove(named);
        }
    }
    let in_part = state.array_partial_reports(row.id, 0).map(|(_, part)| part.records);
    for named in
        state.array_reports(row.id, 0).filter_map(|(_, report)| report.records).chain(in_part)
    {
        from.remove(&named);
    }
}

/// Removes a bundle and all the artifacts that it references from the deletion set.
fn exclude_bundle(
    disk: &DiskStore,
    hash: &Hash,
    from: &mut BTreeSet<Hash>,
) -> Result<(), DiskError> {
    from.remove(hash);
    for named in read_stored(disk, hash)?.iter().flat_map(Bundle::artifacts) {
        from.remove(named);
    }
    Ok(())
}

/// Returns the manifests of the listings that were not withdrawn before `before_ms`, or that an open
/// or disputable job uses.
fn manifests(state: &State, before_ms: u64) -> BTreeSet<Hash> {
    let recent = state
        .catalog_entries()
        .filter(|row| row.withdrawn_ms.is_none_or(|at_ms| at_ms >= before_ms));
    let open = state
        .newest_job_ids()
        .filter(|id| state.listings_of(*id).next().is_some())
        .filter(|id| state.closed_ms(*id).is_none() || state.is_disputable(*id));
    recent.chain(open.flat_map(|id| state.listings_of(id))).map(|row| row.terms.manifest).collect()
}

/// Removes a listing's manifest and contents from the deletion set.
fn exclude_listing(
    disk: &DiskStore,
    manifest: &Hash,
    from: &mut BTreeSet<Hash>,
) -> Result<(), DiskError> {
    from.remove(manifest);
    for named in read_stored(disk, manifest)?.iter().flat_map(ListingManifest::artifacts) {
        from.remove(named);
    }
    Ok(())
}

/// Decodes a bundle or a manifest that this coordinator stores.
fn read_stored<M: Described>(disk: &DiskStore, hash: &Hash) -> Result<Option<M>, DiskError> {
    Ok(read_bytes(disk, hash, BUNDLE_BYTES_MAX)?.and_then(|bytes| bounded::decode(&bytes).ok()))
}

fn read_bytes(disk: &DiskStore, hash: &Hash, max: u64) -> Result<Option<Vec<u8>>, DiskError> {
    let (Some(_), mut bytes) = (disk.objects.locate(hash)?, Vec::new()) else { return Ok(None) };
    // The next pass fetches a copy from a peer.
    let lost = || DiskError::Bucket(format!("it has lost the artifact {}", hex::encode(hash)));
    let (contents, _) = disk.read(hash)?.ok_or_else(lost)?;
    let read = contents.take(max).read_to_end(&mut bytes);
    read.map(|_| Some(bytes)).map_err(DiskError::io("read", &disk.objects.path(hash)))
}

/// Removes the programs of recent or proposed benchmark (drilling) campaigns from the set of
/// artifacts to delete.
fn exclude_programs(state: &State, before_ms: u64, from: &mut BTreeSet<Hash>) {
    let open = |row: &&CampaignRow| row.drawn < row.units || row.drawn_ms >= before_ms;
    let drawn = state.campaigns().filter(open).filter_map(|row| row.program);
    let proposed = state.proposals().filter_map(|row| match &row.action {
        Action::PublishCampaign(campaign) => campaign.program,
        _ => None,
    });
    for program in drawn.chain(proposed) {
        from.remove(&program);
    }
}

/// Removes the evidence of disputes from the deletion set, unless they ended before `before_ms`.
fn exclude_evidence<'a>(
    disputes: impl Iterator<Item = &'a DisputeRow>,
    before_ms: u64,
    from: &mut BTreeSet<Hash>,
) {
    let kept =
        disputes.filter(|row| row.stage != DisputeStage::Closed || row.decided_ms >= before_ms);
    for evidence in kept.flat_map(|row| &row.rounds).flat_map(|round| round.moves).flatten() {
        from.remove(&evidence);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
