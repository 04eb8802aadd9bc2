//! Garbage collection of task checkpoints (`matrixai_protocol::checkpoint`). A part is kept while
//! the ledger references a checkpoint that needs it, and deleted soon afterwards. Otherwise a
//! program that writes a gigabyte every few minutes would fill the disk and its owner's quota
//! within a day.
//!
//! Each coordinator collects independently. A part's header identifies its task, so only that
//! task's checkpoints need checking, and a manifest cannot cause the deletion of an artifact stored
//! for another purpose. If a live manifest cannot be read locally, none of its task's parts are
//! deleted. A workspace keeps the header of the save from which it started, so here a chain of
//! workspaces counts as one task, and so does a volume.

use super::{
    ArtifactError, ArtifactStore, blocking,
    disk::{DiskError, DiskStore},
    objects::Kind,
    retired_checkpoints::RetiredCheckpoints,
};
use crate::{records::RecordStore, shared::Shared};
use matrixai_proto::v1::Checkpoint;
use matrixai_protocol::{
    Hash,
    checkpoint::{self, MANIFEST_BYTES_MAX, Origin},
};
use matrixai_state::{State, arrays::ArrayRow};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read as _,
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, MissedTickBehavior};

/// The interval between sweeps. A workspace replaces its save after as little as 10 s, and the
/// parts of a manifest that no sweep has seen stay until they are deleted as orphans.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between searches for stored parts that no manifest references.
const ORPHAN_SWEEP_INTERVAL: Duration = Duration::from_secs(86_400);
/// The age at which a part that no manifest references is deleted. Such a part belongs to an
/// abandoned or unfinished checkpoint, and workers take at most half this long to store one.
const ORPHAN_AGE_MS: u64 = 86_400_000;
/// The tolerated lag of a coordinator's clock behind ledger time, in milliseconds.
const CLOCK_SKEW_MS: u64 = 10_000;

/// The manifests that were live at the previous sweep, each with the task that stored its parts.
#[derive(Debug, Clone, Default)]
struct SeenManifests(BTreeMap<Hash, Origin>);

/// The manifests that are live now.
#[derive(Debug, Default)]
struct LiveCheckpoints {
    manifests: BTreeMap<Hash, Origin>,
    /// The latest manifest of each task that may store another one, and its ledger time in
    /// milliseconds.
    latest: BTreeMap<Origin, (Hash, u64)>,
}

impl LiveCheckpoints {
    /// Collects the checkpoints and volumes in the ledger, except those of jobs that were deleted or closed before
    /// `closed_before_ms`.
    fn from_state(state: &State, closed_before_ms: u64) -> Self {
        let mut live = Self::default();
        for ((job, task), set) in state.checkpoints() {
            let stays = |row: &ArrayRow| {
                !row.state.closed()
                    || row.closed_ms >= closed_before_ms && state.deletion(job.0).is_none()
            };
            let Some(row) = state.array(job).filter(|row| stays(row)) else { continue };
            live.manifests.insert(set.manifest, (job.0, task));
            if !row.state.closed() || state.array_leases(job).next().is_some() {
                live.latest.insert((job.0, task), (set.manifest, set.saved_ms));
            }
        }
        for (row, manifest) in state.volumes().filter_map(|row| Some((row, row.manifest?))) {
            let origin = matrixai_protocol::storage::origin(row.id.0);
            live.manifests.insert(manifest, origin);
            live.latest.insert(origin, (manifest, row.updated_ms));
        }
        live
    }
}

/// Sweeps periodically until the coordinator stops. The checkpoints of a closed job are kept for
/// `kept_ms` milliseconds.
pub(super) async fn collect_garbage(shared: Shared, records: Arc<RecordStore>, kept_ms: u64) {
    let mut retired = RetiredCheckpoints::default();
    let (mut seen, mut orphans_swept) = (SeenManifests::default(), Instant::now());
    let mut ticks = tokio::time::interval(SWEEP_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = shared.stopping() => return,
        }
        // The state of a coordinator on standby lacks the newest checkpoints.
        let Some(state) = shared.stale_view().ok().filter(|state| !state.is_former()) else {
            continue;
        };
        let now_ms = state.now_ms();
        let (before_ms, records) = (now_ms.saturating_sub(kept_ms), Arc::clone(&records));
        let mut live = LiveCheckpoints::from_state(&state, before_ms);
        let update = move || {
            let reader = records.reader(&state);
            let is_complete = reader.check_complete_since(before_ms).is_ok();
            Ok((retired.update(&reader, before_ms), is_complete, retired))
        };
        let Ok((updated, is_complete, returned)) = blocking(update).await else { return };
        retired = returned;
        if let Err(error) = updated {
            tracing::debug!(%error, "could not read the records; skipping this sweep");
            continue;
        }
        for (manifest, origin) in retired.manifests() {
            live.manifests.entry(manifest).or_insert(origin);
        }
        if let Err(error) = shared.artifacts().fetch_new_manifests(&seen, &live).await {
            tracing::debug!(%error, "could not fetch a checkpoint's manifest; skipping this sweep");
            continue;
        }
        let all = is_complete && orphans_swept.elapsed() >= ORPHAN_SWEEP_INTERVAL;
        if all {
            orphans_swept = Instant::now();
        }
        match shared.artifacts().sweep(seen.clone(), live, now_ms, all).await {
            Ok((next, _)) => seen = next,
            Err(error) => tracing::warn!(%error, "could not delete the parts of old checkpoints"),
        }
    }
}

impl ArtifactStore {
    /// Fetches the live manifests that this coordinator lacks, because only a manifest's header
    /// tells whose parts it needs.
    async fn fetch_new_manifests(
        &self,
        seen: &SeenManifests,
        live: &LiveCheckpoints,
    ) -> Result<(), ArtifactError> {
        for manifest in live.manifests.keys() {
            if seen.0.contains_key(manifest) {
                continue;
            }
            match self.fetch(*manifest, super::evidence::Space::Ordinary).await {
                Ok(()) | Err(ArtifactError::Unknown(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Deletes the artifacts that only dropped checkpoints needed, and returns the bytes freed.
    /// With `all`, it also deletes parts that no manifest ever referenced.
    ///
    /// # Errors
    /// Fails if the disk fails.
    async fn sweep(
        &self,
        seen: SeenManifests,
        live: LiveCheckpoints,
        now_ms: u64,
        all: bool,
    ) -> Result<(SeenManifests, u64), ArtifactError> {
        let disk = Arc::clone(&self.disk);
        let swept = blocking(move || {
            let mut sweep = Sweep { disk: &disk, live, needed: BTreeMap::new() };
            let (seen, old) = sweep.find_dropped(seen, now_ms)?;
            let bytes =
                sweep.remove_unneeded(&old)? + if all { sweep.remove_orphans(now_ms)? } else { 0 };
            Ok((seen, bytes))
        });
        let swept = swept.await?;
        self.update_gauges();
        Ok(swept)
    }
}

/// The state of one garbage collection pass over the stored task checkpoints.
struct Sweep<'a> {
    disk: &'a DiskStore,
    live: LiveCheckpoints,
    /// The artifacts that each task's live checkpoints need; `None` if one of its manifests cannot
    /// be read locally.
    needed: BTreeMap<Origin, Option<BTreeSet<Hash>>>,
}

/// Candidates for deletion, each with its task and the ledger time in milliseconds before which it
/// must have been stored.
type Candidates = Vec<(Hash, Origin, u64)>;

impl Sweep<'_> {
    /// Returns the manifests to compare against in the next sweep, and the artifacts of checkpoints
    /// dropped since the last sweep.
    fn find_dropped(
        &mut self,
        seen: SeenManifests,
        now_ms: u64,
    ) -> Result<(SeenManifests, Candidates), DiskError> {
        let mut old = Candidates::new();
        let mut next = SeenManifests::default();
        for (manifest, by) in std::mem::take(&mut self.live.manifests) {
            // A retried job resumes from the checkpoints of its previous attempt, so the manifest's
            // own header identifies the task.
            let origin = match seen.0.get(&manifest) {
                Some(origin) => *origin,
                None => self.disk.objects.origin(&manifest)?.unwrap_or(by),
            };
            next.0.insert(manifest, origin);
        }
        self.live.manifests.clone_from(&next.0);
        // Several running workspaces may have started from one save, and so share its origin.
        let mut saved_ms: BTreeMap<Origin, u64> = BTreeMap::new();
        for (task, (manifest, at_ms)) in &self.live.latest {
            let earliest = saved_ms.entry(*next.0.get(manifest).unwrap_or(task)).or_insert(*at_ms);
            *earliest = (*earliest).min(*at_ms);
        }
        for (manifest, origin) in seen.0 {
            if next.0.contains_key(&manifest) {
                continue;
            }
            if self.needed(origin)?.is_none() {
                // The manifest is checked again once the task's live manifests are readable.
                next.0.insert(manifest, origin);
                continue;
            }
            // A part stored again since the last checkpoint may belong to one that is still being
            // uploaded.
            let before_ms =
                saved_ms.get(&origin).map_or(now_ms, |ms| ms.saturating_sub(CLOCK_SKEW_MS));
            let parts = parts(self.disk, &manifest, origin)?.unwrap_or_default();
            old.extend(parts.into_iter().chain([manifest]).map(|hash| (hash, origin, before_ms)));
        }
        Ok((next, old))
    }

    /// Deletes the candidates that no live checkpoint of their task needs, and returns the bytes
    /// freed.
    fn remove_unneeded(&mut self, old: &Candidates) -> Result<u64, DiskError> {
        let mut bytes = 0;
        for (hash, of, before_ms) in old {
            let needed = self.needed(*of)?.as_ref().is_none_or(|needed| needed.contains(hash));
            if needed || self.disk.objects.origin(hash)? != Some(*of) {
                continue;
            }
            bytes += self.disk.objects.remove_if_before(hash, *before_ms)?.unwrap_or(0);
        }
        Ok(bytes)
    }

    /// Deletes old parts that no manifest references, and returns the bytes freed.
    fn remove_orphans(&mut self, now_ms: u64) -> Result<u64, DiskError> {
        let before_ms = now_ms.saturating_sub(ORPHAN_AGE_MS);
        let mut old = Candidates::new();
        for hash in self.disk.objects.stored_before(Kind::CheckpointParts, before_ms)? {
            old.extend(self.disk.objects.origin(&hash)?.map(|origin| (hash, origin, before_ms)));
        }
        self.remove_unneeded(&old)
    }

    /// Returns the artifacts that make up a task's live checkpoints.
    fn needed(&mut self, of: Origin) -> Result<&Option<BTreeSet<Hash>>, DiskError> {
        let needed = match self.needed.remove(&of) {
            Some(known) => known,
            None => self.read_needed(of)?,
        };
        Ok(self.needed.entry(of).or_insert(needed))
    }

    fn read_needed(&self, of: Origin) -> Result<Option<BTreeSet<Hash>>, DiskError> {
        let mut needed = BTreeSet::new();
        for (manifest, _) in self.live.manifests.iter().filter(|(_, origin)| **origin == of) {
            let Some(parts) = parts(self.disk, manifest, of)? else { return Ok(None) };
            needed.extend(parts.into_iter().chain([*manifest]));
        }
        Ok(Some(needed))
    }
}

/// Returns the parts that a manifest lists, or `None` if it is not stored locally or belongs to
/// another task.
fn parts(disk: &DiskStore, manifest: &Hash, of: Origin) -> Result<Option<Vec<Hash>>, DiskError> {
    let Some((file, _)) = disk.read(manifest)? else { return Ok(None) };
    let mut bytes = Vec::new();
    let read = file.take(MANIFEST_BYTES_MAX).read_to_end(&mut bytes);
    read.map_err(DiskError::io("read", &disk.objects.path(manifest)))?;
    let named = checkpoint::read(&bytes).filter(|(origin, _)| *origin == of);
    let named =
        named.and_then(|(_, rest)| matrixai_proto::bounded::decode::<Checkpoint>(rest).ok());
    Ok(named.map(|named| {
        named.parts.iter().filter_map(|part| part.sha256.as_slice().try_into().ok()).collect()
    }))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{
        artifacts::{disk::Presence, quota::Holder, tests::put_at},
        links::Links,
    };
    use matrixai_proto::{envelope::Signer, v1::CheckpointPart};
    use matrixai_state::ids::AccountId;
    use matrixai_transport::Dialer;
    use prost::Message as _;

    const OF: Origin = ([1; 20], 0);

    struct Store {
        artifacts: ArtifactStore,
        _folder: tempfile::TempDir,
    }

    impl Store {
        /// Stores an artifact at a given ledger time.
        fn put(&self, bytes: &[u8], at_ms: u64) -> Hash {
            let holder = Holder::loose(AccountId([9; 20]));
            put_at(&self.artifacts.disk, bytes, holder, at_ms)
        }

        fn part(&self, of: Origin, text: &str, at_ms: u64) -> Hash {
            self.put(&[&checkpoint::head(of)[..], text.as_bytes()].concat(), at_ms)
        }

        fn set(&self, of: Origin, parts: &[Hash], at_ms: u64) -> Hash {
            let parts = parts
                .iter()
                .map(|hash| CheckpointPart { sha256: hash.to_vec(), bytes: 1 })
                .collect();
            let named = Checkpoint { parts, ..Checkpoint::default() }.encode_to_vec();
            self.put(&[&checkpoint::head(of)[..], &named].concat(), at_ms)
        }

        fn has(&self, hash: &Hash) -> bool {
            matches!(self.artifacts.disk.presence(hash), Ok(Presence::Complete(_)))
        }
    }

    fn store() -> Store {
        let dir = tempfile::tempdir().unwrap();
        let links = Links::new(Signer::from_seed([1; 32]).unwrap(), Dialer::default());
        let artifacts =
            ArtifactStore::open(dir.path(), (1 << 20, None), links, Arc::default()).unwrap();
        Store { artifacts, _folder: dir }
    }

    fn live(manifests: &[Hash], saved_ms: u64) -> LiveCheckpoints {
        let latest = manifests.iter().map(|hash| (OF, (*hash, saved_ms))).collect();
        LiveCheckpoints { manifests: manifests.iter().map(|hash| (*hash, OF)).collect(), latest }
    }

    #[tokio::test]
    async fn a_workspace_shares_parts_with_the_one_from_which_it_started() {
        let (store, next): (_, Origin) = (store(), ([2; 20], 0));
        let [shared, deleted] = ["shared", "deleted"].map(|text| store.part(OF, text, 1_000));
        let inherited = store.set(OF, &[shared, deleted], 1_000);
        let [log, reverted] = ["log", "reverted"].map(|text| store.part(OF, text, 30_000));
        let first = store.set(OF, &[shared, log, reverted], 30_000);
        let second = store.set(OF, &[shared], 50_000);
        // The next save is being uploaded, and needs a part of the first one again.
        store.part(OF, "reverted", 55_000);
        let mut seen = SeenManifests::default();
        for (own, saved_ms, has_expired) in
            [(first, 30_000, false), (second, 50_000, false), (second, 50_000, true)]
        {
            let mut manifests = BTreeMap::from([(own, next)]);
            manifests.extend((!has_expired).then_some((inherited, OF)));
            let live = LiveCheckpoints { manifests, latest: [(next, (own, saved_ms))].into() };
            (seen, _) = store.artifacts.sweep(seen, live, 60_000, false).await.unwrap();
            assert_eq!([store.has(&log), store.has(&deleted)], [own == first, !has_expired]);
            assert!(store.has(&shared) && store.has(&reverted));
        }
    }

    #[tokio::test]
    async fn parts_needed_only_by_a_dropped_checkpoint_are_deleted() {
        let store = store();
        let [a, b, c] = ["a", "b", "c"].map(|text| store.part(OF, text, 1_000));
        let (data, others) = (store.put(b"data", 1_000), store.part(([2; 20], 0), "a", 1_000));
        let first = store.set(OF, &[a, b, data, others], 1_000);
        let second = store.set(OF, &[b, c], 50_000);
        let (seen, bytes) = store
            .artifacts
            .sweep(SeenManifests::default(), live(&[first], 1_500), 60_000, false)
            .await
            .unwrap();
        assert_eq!(bytes, 0);
        // A part stored since the last checkpoint may belong to the next one.
        let again = store.part(OF, "again", 55_000);
        let (seen, bytes) =
            store.artifacts.sweep(seen, live(&[second], 50_000), 60_000, false).await.unwrap();
        assert!(bytes > 0 && !store.has(&a) && !store.has(&first));
        assert!([b, c, second, data, others, again].iter().all(|hash| store.has(hash)));
        // The task has finished, so none of its checkpoints are live.
        let none = || LiveCheckpoints::default();
        let (_, bytes) = store.artifacts.sweep(seen, none(), 60_000, false).await.unwrap();
        assert!(bytes > 0 && ![b, c, second].iter().any(|hash| store.has(hash)));
        // Unreferenced parts are deleted after a day. Artifacts that are not checkpoint parts are
        // never deleted here.
        store.artifacts.sweep(SeenManifests::default(), none(), 60_000, true).await.unwrap();
        assert!(store.has(&again));
        store
            .artifacts
            .sweep(SeenManifests::default(), none(), 60_000 + ORPHAN_AGE_MS, true)
            .await
            .unwrap();
        assert!(!store.has(&again) && !store.has(&others) && store.has(&data));
        assert!(
            store
                .artifacts
                .quota
                .reserve(AccountId([9; 20]), (&[0; 32], 996), 1_000)
                .unwrap()
                .is_ok(),
            "the quota was not released"
        );
    }

    #[tokio::test]
    async fn nothing_is_deleted_while_a_live_manifest_is_unreadable() {
        let store = store();
        let part = store.part(OF, "a", 1_000);
        let first = store.set(OF, &[part], 1_000);
        let (seen, _) = store
            .artifacts
            .sweep(SeenManifests::default(), live(&[first], 1_000), 5_000, false)
            .await
            .unwrap();
        // The manifest of the checkpoint that is still in use has not been replicated to this
        // coordinator yet.
        let (seen, bytes) =
            store.artifacts.sweep(seen, live(&[[7; 32]], 50_000), 60_000, true).await.unwrap();
        assert_eq!(bytes, 0);
        let second = store.set(OF, &[], 50_000);
        store.artifacts.sweep(seen, live(&[second], 50_000), 60_000, false).await.unwrap();
        assert!(!store.has(&part) && store.has(&second));
    }
}
