//! Language models that answer requests: fetching their files, sharing a loaded model among its
//! users, and checking other machines' answers (`docs/decisions/0050-verified-inference.md`).
//!
//! The tasks that use a model are in `array/inference.rs` and `array/serving.rs`.

pub(super) mod check;
pub(super) mod disputed;
pub(super) mod files;
pub(super) mod meter;
pub(super) mod runner;

use super::{checked_files::CheckedFiles, failure::Failure, job::Job, listings::OpenListing};
use crate::{agent::Array, artifacts::blocking, keyed_locks::KeyedLocks};
use matrixai_answers::{ModelError, ModelFiles, PinnedModel, Processor};
use matrixai_kernels::exact::{InstructionSet, ThreadPool};
use matrixai_proto::{
    bounded,
    catalog::{GrantedListing, checkpoint_hash},
    v1,
};
use matrixai_protocol::{Hash, array::BUNDLE_BYTES_MAX, ids::machine_id};
use runner::{ModelRunner, ModelSession};
use std::{ops::Range, sync::Arc, time::Duration};

/// How long a model stays loaded after its last user has left.
const RETENTION: Duration = Duration::from_secs(15);
/// The maximum size of an artifact of requests, in bytes.
const PART_BYTES_MAX: u64 = 16 << 20;
const UNPAID_TOKENS: &str = "the requests allow more tokens than the job pays for";

/// The purpose for which layers are loaded. Checks have their own engine, so that their CPU time is
/// known and their KV cache cannot displace that of a served model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ModelUse {
    /// Answers are computed in batches of at most this many sequences.
    Answering(u32),
    Checking,
}

/// A tenant, its model's key, a range of layers and their use.
type ModelKey = (Option<[u8; 20]>, Hash, (u32, u32), ModelUse);

/// The models that are loaded on this machine.
#[derive(Debug, Default)]
pub(crate) struct LoadedModels(Arc<KeyedLocks<ModelKey, Option<ModelRunner>>>);

/// A job's bundle and its validated model.
#[derive(Debug)]
pub(super) struct JobModel {
    pub(super) model: Arc<PinnedModel>,
    parts: Vec<v1::RequestPart>,
    /// The listing that holds the weights, if the model is sold by use.
    pub(super) listing: Option<OpenListing>,
    /// Whether the buyer has added an adapter or a training to the listed model.
    extends_listing: bool,
}

impl JobModel {
    pub(super) async fn of_lease(job: &Job, array: &Array) -> Result<Self, Failure> {
        let bundle = array.custody.as_ref().and_then(|custody| custody.bundle);
        let bundle = bundle.ok_or_else(|| Failure::bad_data("the job has no bundle"))?;
        Self::fetch(
            job,
            &job.mask().remove(bundle),
            array.listings.first().copied(),
            array.agreement,
        )
        .await
    }

    async fn fetch(
        job: &Job,
        bundle: &Hash,
        granted: Option<GrantedListing>,
        agreement: Option<[u8; 20]>,
    ) -> Result<Self, Failure> {
        let bundle: v1::InferenceBundle =
            bounded::decode(&job.fetch(bundle, BUNDLE_BYTES_MAX).await?)
                .map_err(|_| Failure::bad_data("the job's bundle cannot be read"))?;
        let model = Arc::new(PinnedModel::of(&bundle).map_err(failure)?);
        let (mut listing, mut extends_listing) = (None, false);
        if let Some(granted) = granted {
            let opened = listing.insert(OpenListing::fetch(job, granted, agreement).await?);
            extends_listing = check_listed(&bundle, opened)?;
        }
        Ok(Self { model, parts: bundle.parts, listing, extends_listing })
    }

    /// Returns the requests of a range of tasks.
    pub(super) async fn requests(
        &self,
        job: &Job,
        tasks: Range<u64>,
    ) -> Result<Vec<v1::InferenceRequest>, Failure> {
        let malformed = || Failure::bad_data("the job's requests cannot be read");
        let (mut found, mut end) = (Vec::new(), 0);
        for part in &self.parts {
            let first = end;
            end += part.positions.len() as u64;
            if first < tasks.end && tasks.start < end {
                let hash = Hash::try_from(part.sha256.as_slice()).map_err(|_| malformed())?;
                let bytes = job.fetch(&hash, PART_BYTES_MAX).await?;
                let all = blocking(move || bounded::decode::<v1::InferenceRequests>(&bytes)).await;
                let all = all.ok().filter(|all| all.requests.len() == part.positions.len());
                let all = all.ok_or_else(malformed)?.requests;
                let tokens: u64 = all.iter().map(v1::InferenceRequest::billable_tokens).sum();
                if self.listing.is_some() && tokens > part.tokens_max {
                    return Err(Failure::bad_data(UNPAID_TOKENS));
                }
                let numbered = (first..).zip(all);
                found.extend(numbered.filter(|(task, _)| tasks.contains(task)).map(|(_, of)| of));
            }
        }
        if found.len() as u64 == tasks.end - tasks.start { Ok(found) } else { Err(malformed()) }
    }
}

impl LoadedModels {
    /// Opens a session with a range of a model's layers, which are fetched and loaded if necessary.
    pub(super) async fn session(
        &self,
        job: &Job,
        fetched: &JobModel,
        layers: Range<u32>,
        purpose: ModelUse,
    ) -> Result<ModelSession, Failure> {
        let JobModel { model, listing, .. } = fetched;
        // Hidden states would show the buyer each layer's input and output, and so its weights.
        if listing.is_some() && layers != model.all_layers() {
            return Err(Failure::bad_data("a model that is sold by use cannot be split"));
        }
        // A listed model belongs to its own tenant, so a job without the listing cannot find it here.
        let reader = listing.as_ref().map_or(job, |listing| &listing.reader);
        let readers = (reader, if fetched.extends_listing { job } else { reader });
        let tenant = reader.tenant.as_ref().map(|tenant| tenant.id);
        let entry = self.0.get((tenant, model.key, (layers.start, layers.end), purpose));
        let mut loaded = entry.lock().await;
        loaded.take_if(|runner| runner.has_stopped());
        let runner = match &mut *loaded {
            Some(runner) => runner,
            vacant => vacant.insert(load(readers, fetched, layers, purpose).await?),
        };
        let (session, ended) = runner.open_session();
        drop(loaded);
        // The tenant's files must outlive the mappings, so that a later lease finds them again.
        let kept = (entry, reader.tenant.clone());
        tokio::spawn(async move {
            ended.await;
            tokio::time::sleep(RETENTION).await;
            drop(kept);
        });
        Ok(session)
    }
}

async fn load(
    readers @ (job, _): (&Job, &Job),
    fetched: &JobModel,
    layers: Range<u32>,
    purpose: ModelUse,
) -> Result<ModelRunner, Failure> {
    const CHECKED_AT_ONCE: u32 = 16;
    let (model, extends_listing) = (Arc::clone(&fetched.model), fetched.extends_listing);
    let checkpoint = fetched.listing.as_ref().and_then(|listing| listing.granted.checkpoint);
    let needed = model.memory_bytes(&layers);
    if needed > job.env.ram_bytes {
        return Err(failure(ModelError::TooLarge));
    }
    let (batch, ram_bytes) = match purpose {
        ModelUse::Answering(batch) => (batch, job.env.ram_bytes),
        ModelUse::Checking => (CHECKED_AT_ONCE, needed),
    };
    let files = files::fetch(readers, &model, &layers).await?;
    let (threads, device) = (job.env.compute.concurrency() as usize, job.env.devices.for_models());
    let gpu = device.gpu().cloned();
    let loaded = blocking(move || {
        if checkpoint.is_some() && trained_hash(&files, extends_listing) != checkpoint {
            return Err(ModelError::Invalid(
                "its weights are not those of its training job".to_owned(),
            ));
        }
        let checked = CheckedFiles::new(files::weights_in_use(&files, &model, &layers));
        let thread_pool = ThreadPool::new(InstructionSet::fastest(), threads);
        Processor::load(&model, files, layers, (&device, thread_pool, ram_bytes), batch as usize)
            .map(|processor| (processor, checked))
    });
    let (processor, checked) = loaded.await.map_err(failure)?;
    Ok(ModelRunner::start((processor, gpu), checked, job.env.compute.clone()))
}

/// Checks that a buyer's bundle has the listed model, and declares no unpaid tokens. Returns whether
/// it adds an adapter or a training.
fn check_listed(bundle: &v1::InferenceBundle, listing: &OpenListing) -> Result<bool, Failure> {
    let OpenListing { manifest, granted, .. } = listing;
    let is_extended = match &bundle.model {
        Some(model) if manifest.describes(model) => false,
        Some(model) if granted.allows_training && manifest.is_base_of(model) => true,
        _ => return Err(Failure::bad_data("the job's model differs from its listing")),
    };
    let tokens = bundle.parts.iter().map(|part| u128::from(part.tokens_max)).sum::<u128>();
    if tokens > granted.units_max.into() {
        Err(Failure::bad_data(UNPAID_TOKENS))
    } else {
        Ok(is_extended)
    }
}

/// Returns the hash of the checkpoint in a listed model's adapter, or in its only weight file.
fn trained_hash(files: &ModelFiles, extends_listing: bool) -> Option<Hash> {
    let listed_adapter = if extends_listing { &files.merged_adapter } else { &files.adapter };
    match (listed_adapter, &files.weights[..]) {
        (Some(file), _) | (None, [file]) => checkpoint_hash(file.bytes()),
        (None, _) => None,
    }
}

/// Returns the ID of this machine, which its seals include.
pub(super) fn own_id(job: &Job) -> [u8; 20] {
    machine_id(job.env.sealer.cluster_id(), &job.env.machine_key)
}

fn failure(error: ModelError) -> Failure {
    match error {
        ModelError::Invalid(_) => Failure::bad_data(error),
        // Another machine may have a newer worker or more memory.
        ModelError::OtherVersion | ModelError::TooLarge | ModelError::Device(_) => {
            Failure::internal(error)
        }
    }
}
