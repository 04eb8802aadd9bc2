//! Artifact retention. An artifact is kept if it was stored recently, or if an open or recently
//! closed job or drilling campaign, a volume, or a current or recently withdrawn listing, holds or
//! references it.
//! Other artifacts are deleted, which releases their quota. Job rows keep the hashes permanently,
//! so anyone who has the data can still prove that it is the original.
//!
//! Each coordinator applies retention independently, using ledger time. A file's timestamp is never
//! earlier than the ledger time at which it was last stored, so a clock jump cannot make it expire.
//! No coordination is needed, and the replicas of an artifact are deleted within hours of each
//! other.

use super::{
    ArtifactError, billing, deletion, evidence::Space, evidence_report, inventory::Inventory,
};
use super::{ArtifactStore, blocking, checkpoints, disk::DiskStore, is_stored};
use crate::shared::Shared;
use matrixai_proto::{
    bounded::{self, Described},
    v1::{Bundle, ListingManifest},
};
use matrixai_protocol::{Hash, array::BUNDLE_BYTES_MAX, calendar::DAY_MS};
use matrixai_state::ids::JobId;
use matrixai_state::{
    State,
    admin::Action,
    arrays::ArrayRow,
    disputes::DisputeStage,
    drilling::CampaignRow,
    jobs::{JobRow, Vote},
};
use std::{collections::BTreeSet, io::Read as _, sync::Arc, time::Duration};

/// The interval between retention passes over the whole store.
const PASS_INTERVAL: Duration = Duration::from_secs(3_600);
/// The interval at which the store's ledger time is updated and short-lived artifacts are
/// collected.
const TICK_INTERVAL: Duration = Duration::from_secs(60);

/// Applies retention periodically until the coordinator stops. A `keep_days` of 0 keeps everything.
pub(crate) async fn run(shared: Shared, keep_days: u32) {
    shared.initialised().await;
    let kept_ms = if keep_days == 0 { u64::MAX } else { u64::from(keep_days) * DAY_MS };
    tokio::spawn(checkpoints::collect_garbage(shared.clone(), kept_ms));
    tokio::spawn(deletion::run(shared.clone(), kept_ms));
    tokio::spawn(evidence_report::run(shared.clone()));
    let mut rounds = 0_u64;
    let mut ticks = tokio::time::interval(TICK_INTERVAL);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = shared.stopping() => return,
        }
        let Ok(state) = shared.stale_view() else { continue };
        shared.artifacts().disk.set_ledger_time(state.now_ms());
        // The state of a coordinator on standby lacks the newest jobs and volumes.
        if state.is_former() {
            continue;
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
        if hourly {
            let ArtifactStore { audiences, disk, transient: passing, .. } =
                shared.artifacts().clone();
            let tidy =
                move || audiences.prune(|hash| is_stored(&[&disk, &passing], hash).unwrap_or(true));
            tokio::task::spawn_blocking(tidy).await.ok();
        }
        if keep_days != 0 && hourly {
            if let Err(error) = fetch_descriptions(shared.artifacts(), &state, before_ms).await {
                tracing::warn!(%error, "could not fetch a job bundle; skipping this artifact retention pass");
                continue;
            }
            let ArtifactStore { disk, quota, .. } = shared.artifacts().clone();
            let named = move |old: &mut BTreeSet<Hash>| {
                let inventory = Inventory::new(&state, before_ms);
                let live = inventory.live_holders();
                old.retain(|hash| !quota.holders(hash).iter().any(|holder| live.contains(holder)));
                exclude_named(&disk, &inventory, old);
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

/// Fetches the bundles and manifests of kept jobs and listings that this coordinator lacks, because
/// it may still hold artifacts that they reference.
///
/// # Errors
/// Fails unless each of them is now stored locally or exists nowhere.
pub(super) async fn fetch_descriptions(
    store: &ArtifactStore,
    state: &Arc<State>,
    before_ms: u64,
) -> Result<(), ArtifactError> {
    let state = Arc::clone(state);
    let wanted = blocking(move || {
        let inventory = Inventory::new(&state, before_ms);
        let kept = state.newest_job_ids().filter(|job| inventory.keeps(*job));
        Ok(kept
            .filter_map(|job| state.custody(job)?.bundle)
            .chain(manifests(&state, before_ms))
            .collect::<BTreeSet<_>>())
    });
    for hash in wanted.await? {
        match store.fetch(hash, Space::Ordinary).await {
            Ok(()) | Err(ArtifactError::Unknown(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Removes everything that the kept jobs, listings, campaigns and disputes name from the deletion set.
pub(super) fn exclude_named(
    disk: &DiskStore,
    inventory: &Inventory<'_>,
    from: &mut BTreeSet<Hash>,
) {
    let Inventory { state, before_ms, .. } = *inventory;
    state
        .newest_job_ids()
        .filter(|job| inventory.keeps(*job))
        .for_each(|job| exclude_job(disk, state, job, from));
    manifests(state, before_ms).iter().for_each(|manifest| exclude_listing(disk, manifest, from));
    exclude_programs(state, before_ms, from);
    exclude_evidence(state, before_ms, from);
}

/// Removes the artifacts that a job names from the deletion set.
pub(super) fn exclude_job(disk: &DiskStore, state: &State, job: JobId, from: &mut BTreeSet<Hash>) {
    if let Some(bundle) = state.custody(job).and_then(|of| of.bundle) {
        exclude_bundle(disk, &bundle, from);
    }
    if let Some(row) = state.array(job) {
        exclude_array_job(state, row, from);
    }
    if let Some(row) = state.job(job) {
        exclude_training_job(state, row, from);
        if row.spec.language().is_some_and(|of| of.options.sharded) {
            exclude_shards(disk, &row.spec.dataset, from);
        }
    }
}

/// Removes the shards that a dataset's index lists (protocol.md §2.8) from the deletion set.
fn exclude_shards(disk: &DiskStore, index: &Hash, from: &mut BTreeSet<Hash>) -> Option<()> {
    // The library accepts headers whose parsing takes gigabytes.
    let is_small = |length: &[u8; 8]| u64::from_le_bytes(*length) <= 1 << 20;
    let ((file, _), mut bytes) = (disk.read(index).ok()??, Vec::new());
    file.take(matrixai_protocol::spec::DATASET_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    bytes.first_chunk().filter(|length| is_small(length))?;
    let hashes =
        safetensors::SafeTensors::deserialize(&bytes).ok()?.tensor("shard_hashes").ok()?.data();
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
                .try_for_each(|hash| disk.remove_if_before(&hash, u64::MAX).map(drop))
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
        named: impl FnOnce(&mut BTreeSet<Hash>) + Send + 'static,
    ) -> Result<u64, ArtifactError> {
        let (disk, quota) = (Arc::clone(&self.disk), Arc::clone(&self.quota));
        let bytes = blocking(move || {
            let mut old = disk.stored_before(before_ms)?;
            if !old.is_empty() {
                named(&mut old);
            }
            // The parts of task checkpoints are skipped here because they have their own garbage
            // collection.
            old.retain(|hash| matches!(checkpoints::origin(&disk, hash), Ok(None)));
            old.iter().try_fold(0, |bytes, hash| {
                let removed = disk.remove_if_before(hash, before_ms)?;
                if removed.is_some() {
                    quota.removed(hash);
                }
                Ok(bytes + removed.unwrap_or(0))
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
fn exclude_bundle(disk: &DiskStore, hash: &Hash, from: &mut BTreeSet<Hash>) {
    from.remove(hash);
    for named in read_stored(disk, hash).iter().flat_map(Bundle::artifacts) {
        from.remove(named);
    }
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
fn exclude_listing(disk: &DiskStore, manifest: &Hash, from: &mut BTreeSet<Hash>) {
    from.remove(manifest);
    for named in read_stored(disk, manifest).iter().flat_map(ListingManifest::artifacts) {
        from.remove(named);
    }
}

/// Decodes a bundle or a manifest that this coordinator stores.
fn read_stored<M: Described>(disk: &DiskStore, hash: &Hash) -> Option<M> {
    bounded::decode(&read_bytes(disk, hash)?).ok()
}

fn read_bytes(disk: &DiskStore, hash: &Hash) -> Option<Vec<u8>> {
    let ((file, _), mut bytes) = (disk.read(hash).ok()??, Vec::new());
    file.take(BUNDLE_BYTES_MAX).read_to_end(&mut bytes).ok().map(|_| bytes)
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
fn exclude_evidence(state: &State, before_ms: u64, from: &mut BTreeSet<Hash>) {
    let kept = state
        .disputes()
        .filter(|row| row.stage != DisputeStage::Closed || row.decided_ms >= before_ms);
    for evidence in kept.flat_map(|row| &row.rounds).flat_map(|round| round.moves).flatten() {
        from.remove(&evidence);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{artifacts::disk::Presence, grpc::convert::tests as rows, links::Links};
    use matrixai_proto::{
        envelope::Signer,
        v1::{
            self, AdminAction, CreateAccount, FaucetDraw, Propose, PublishCampaign, admin_action,
            command::Kind,
        },
    };
    use matrixai_protocol::{drilling::Workload, sha256};
    use matrixai_state::{ids::AccountId, jobs::Made};
    use matrixai_transport::Dialer;
    use prost::Message as _;
    use std::{fs::File, time::SystemTime};

    const BEFORE_MS: u64 = 70 * DAY_MS;

    #[tokio::test]
    async fn unreferenced_old_artifacts_are_deleted_and_their_quota_is_released() {
        let dir = tempfile::tempdir().unwrap();
        let links = Links::new(Signer::from_seed([1; 32]).unwrap(), Dialer::default());
        let artifacts = ArtifactStore::open(dir.path(), 1_000, links, Arc::default()).unwrap();
        let held = |bytes: &[u8]| {
            matches!(artifacts.disk.presence(&sha256(&[bytes])), Ok(Presence::Complete(_)))
        };
        let alice = AccountId([1; 20]);
        for bytes in [b"old".as_slice(), b"named", b"stored again"] {
            let mut upload =
                artifacts.disk.upload(sha256(&[bytes]), bytes.len() as u64, 0).unwrap();
            upload.write(bytes).unwrap();
            upload.commit().unwrap();
            artifacts
                .quota
                .hold(
                    sha256(&[bytes]),
                    bytes.len() as u64,
                    &[super::super::quota::Holder::loose(alice)],
                    false,
                )
                .unwrap();
            let file =
                File::options().write(true).open(artifacts.disk.path(&sha256(&[bytes]))).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_millis(BEFORE_MS - 1))
                .unwrap();
        }
        artifacts.disk.touch(&sha256(&[b"stored again"])).unwrap();

        let named = |old: &mut BTreeSet<Hash>| assert!(old.remove(&sha256(&[b"named"])));
        assert_eq!(artifacts.prune(BEFORE_MS, named).await.unwrap(), 3);
        assert!(!held(b"old") && held(b"named") && held(b"stored again"));
        assert_eq!(artifacts.quota().usage(alice), 17, "bytes of the two that are left");
        assert_eq!(artifacts.prune(BEFORE_MS, |_| {}).await.unwrap(), 5);
        assert_eq!(artifacts.usage().0, 12);
    }

    #[test]
    fn a_job_that_waits_or_is_repeated_keeps_its_bundle_and_all_parts() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DiskStore::open(dir.path(), 1_000).unwrap();
        for (held, every) in [(true, ""), (false, "0 3 * * *")] {
            let parts = |name: u8| vec![v1::PackPart { sha256: vec![name; 32], bytes: 1 }];
            let layers = vec![v1::ImageLayer { parts: parts(2), ..v1::ImageLayer::default() }];
            let image = Some(v1::Image { layers, name: every.to_owned(), ..v1::Image::default() });
            let bundle = Bundle {
                files: Some(v1::Pack { parts: parts(1), ..v1::Pack::default() }),
                container: Some(v1::Container { image, ..v1::Container::default() }),
                secrets: vec![3; 32],
                ..Bundle::default()
            };
            let bytes = bundle.encode_to_vec();
            let hash = sha256(&[&bytes]);
            let mut upload = disk.upload(hash, bytes.len() as u64, 0).unwrap();
            upload.write(&bytes).unwrap();
            upload.commit().unwrap();
            let array = v1::SubmitArray {
                name: "a".to_owned(),
                tasks: 1,
                program: Some(v1::Program { kind: "bundle".to_owned(), ..v1::Program::default() }),
                custody: Some(v1::Custody {
                    vault: vec![7; 16],
                    bundle: hash.to_vec(),
                    ..v1::Custody::default()
                }),
                held,
                every: every.to_owned(),
                ..v1::SubmitArray::default()
            };
            let state = rows::state(vec![
                Kind::CreateAccount(CreateAccount::default()),
                Kind::SubmitArray(Box::new(array)),
            ]);
            let mut old = BTreeSet::from([hash, [1; 32], [2; 32], [3; 32], [4; 32]]);
            exclude_named(&disk, &Inventory::new(&state, u64::MAX), &mut old);
            assert_eq!(old, BTreeSet::from([[4; 32]]), "{every:?}");
        }
    }

    #[test]
    fn a_listing_keeps_its_contents_until_a_period_after_its_withdrawal() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DiskStore::open(dir.path(), 1_000).unwrap();
        let file = |name| v1::ModelFile { sha256: vec![name; 32], ..Default::default() };
        let model = v1::InferenceModel {
            weights: Some(v1::BaseModel { hub: None, files: vec![file(1)] }),
            adapter: Some(v1::Lora { start: Some(file(2)), ..Default::default() }),
            texts: Some(file(3)),
            ..Default::default()
        };
        let parts = vec![v1::PackPart { sha256: vec![4; 32], bytes: 1 }];
        let files = Some(v1::Pack { parts, ..Default::default() });
        let bytes = ListingManifest { files, model: Some(model) }.encode_to_vec();
        let hash = sha256(&[&bytes]);
        let mut upload = disk.upload(hash, bytes.len() as u64, 0).unwrap();
        upload.write(&bytes).unwrap();
        upload.commit().unwrap();
        let [name, kind, licence, price] = ["a", "model", "MIT", "1"].map(str::to_owned);
        let terms = v1::PublishListing {
            name: name.clone(),
            kind,
            licence,
            price,
            manifest: hash.into(),
            vault: vec![7; 16],
            ..Default::default()
        };
        let commands = [
            Kind::CreateAccount(CreateAccount::default()),
            Kind::PublishListing(terms.into()),
            Kind::WithdrawListing(v1::WithdrawListing { name }),
        ];
        let deleted = |applied: usize, before_ms| {
            let mut old: BTreeSet<Hash> = (1..=5).map(|name| [name; 32]).chain([hash]).collect();
            for manifest in manifests(&rows::state(commands[..applied].to_vec()), before_ms) {
                exclude_listing(&disk, &manifest, &mut old);
            }
            old.len()
        };
        assert_eq!([deleted(2, u64::MAX), deleted(3, 0), deleted(3, u64::MAX)], [1, 1, 6]);
    }

    #[test]
    fn a_campaign_keeps_its_program() {
        let program = sha256(&[b"program"]);
        let campaign = PublishCampaign {
            kernel: "program".to_owned(),
            params: Workload::of_program(&program, 1, 1, 0).unwrap().params().to_vec(),
            program: program.to_vec(),
            units: 1,
            redundancy: 2,
            reward: "1".to_owned(),
            ..PublishCampaign::default()
        };
        let action =
            Some(AdminAction { kind: Some(admin_action::Kind::PublishCampaign(campaign)) });
        let state = rows::state(vec![
            Kind::CreateAccount(CreateAccount::default()),
            Kind::FaucetDraw(FaucetDraw { amount: "100".to_owned() }),
            Kind::Propose(Propose { action, expires_ms: 1_000_000 }),
        ]);
        let mut old = BTreeSet::from([program, [8; 32]]);
        exclude_programs(&state, BEFORE_MS, &mut old);
        assert_eq!(old, BTreeSet::from([[8; 32]]));
    }

    #[test]
    fn the_index_of_a_sharded_data_set_names_its_shards() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DiskStore::open(dir.path(), 1_000).unwrap();
        let hashes = safetensors::tensor::TensorView::new(
            safetensors::Dtype::U8,
            vec![2, 32],
            [[1; 32], [2; 32]].as_flattened(),
        )
        .unwrap();
        let index = safetensors::serialize([("shard_hashes", hashes)], None).unwrap();
        let mut upload = disk.upload(sha256(&[&index]), index.len() as u64, 0).unwrap();
        upload.write(&index).unwrap();
        upload.commit().unwrap();
        let mut old = BTreeSet::from([[1; 32], [2; 32], [3; 32]]);
        exclude_shards(&disk, &sha256(&[&index]), &mut old).unwrap();
        assert_eq!(old, BTreeSet::from([[3; 32]]));
    }

    #[test]
    fn a_training_names_its_data_and_its_results() {
        let state = rows::state(vec![Kind::CreateAccount(CreateAccount::default())]);
        let mut row = rows::settled();
        let made = Made { weights: [5; 32], momentum: [6; 32], watch_correct: 0, watch_total: 0 };
        row.members[0].vote = Some(Vote::Made(made));
        let mut old = BTreeSet::from([row.spec.dataset, [5; 32], [6; 32], [7; 32]]);
        exclude_training_job(&state, &row, &mut old);
        assert_eq!(old, BTreeSet::from([[7; 32]]));
    }

    #[test]
    fn a_job_is_kept_while_open_and_for_a_period_after_closing() {
        let submit = v1::SubmitArray {
            name: "a".to_owned(),
            tasks: 1,
            cores: 1,
            held: true,
            program: Some(v1::Program::default()),
            ..Default::default()
        };
        let mut commands = vec![
            Kind::CreateAccount(CreateAccount::default()),
            Kind::SubmitArray(Box::new(submit)),
        ];
        let open = rows::state(commands.clone());
        let job = open.newest_job_ids().next().unwrap();
        assert!(Inventory::new(&open, u64::MAX).keeps(job));
        commands.push(Kind::CancelJob(v1::CancelJob { job: job.0.into() }));
        let closed = rows::state(commands.clone());
        let closed_ms = closed.closed_ms(job).unwrap();
        assert_eq!(
            [closed_ms, closed_ms + 1]
                .map(|before_ms| Inventory::new(&closed, before_ms).keeps(job)),
            [true, false]
        );
        commands.push(Kind::DeleteJob(v1::DeleteJob { job: job.0.into() }));
        assert!(!Inventory::new(&rows::state(commands), 0).keeps(job));
    }
}
