//! Prepares what a job needs besides the program in the ledger, once for all of its leases: its
//! bundle, secrets, files and container.

use super::{buckets::BucketAccess, volumes};
use super::{
    container::{ContainerHost, planning},
    env::ArrayEnv,
    pack,
    prepare_error::PrepareError,
    prepared::PreparedJob,
    stdin::StdinSource,
};
use crate::{
    agent::Array,
    keyed_locks::KeyedLock,
    launcher::{ALL_CREATED, wire::Secrets},
    run::{failure::Failure, job::Job},
    submit::submit,
};
use matrixai_encryption::{Cipher, DataRole};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    Hash,
    array::{BUNDLE_BYTES_MAX, Program, SECRETS_BYTES_MAX, Work, is_contained_path},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long the prepared resources are retained for the job's next lease.
const RETENTION: Duration = Duration::from_secs(15);
/// Downloads of a job's files that take less time than this are not reported to the ledger.
const REPORT_THRESHOLD: Duration = Duration::from_secs(1);

/// A lease's reference to a prepared job, which stays cached for a while after this is dropped.
#[derive(Debug)]
pub(super) struct PreparedJobGuard {
    pub(super) prepared: Arc<PreparedJob>,
    entry: Option<KeyedLock<Option<Arc<PreparedJob>>>>,
}

impl Drop for PreparedJobGuard {
    fn drop(&mut self) {
        if let Some(entry) = self.entry.take() {
            tokio::spawn(async move {
                tokio::time::sleep(RETENTION).await;
                drop(entry);
            });
        }
    }
}

/// Returns the prepared job, reusing the work of an earlier lease if it is still cached.
pub(super) async fn acquire(
    job: &Job,
    env: &ArrayEnv,
    array: &Array,
) -> Result<PreparedJobGuard, Failure> {
    let Some(hash) = array.custody.as_ref().and_then(|custody| custody.bundle) else {
        return Ok(PreparedJobGuard { prepared: Arc::default(), entry: None });
    };
    // Another machine may have changed a writable volume since an earlier lease.
    let is_shared = array.volumes.iter().all(|of| !of.writable);
    let entry =
        if is_shared { env.programs.prepared_jobs.get(array.job) } else { KeyedLock::default() };
    let mut cached = entry.lock().await;
    let prepared = match &*cached {
        Some(prepared) => Arc::clone(prepared),
        None => {
            let bundle = job.fetch_decrypted(DataRole::Bundle, &hash, BUNDLE_BYTES_MAX).await;
            let bundle = bundle.map_err(Failure::before_start)?;
            let bundle = matrixai_proto::bounded::decode::<v1::Bundle>(&bundle)
                .map_err(|_| Failure::bad_data("the job's bundle cannot be read"))?;
            let salt = bundle.salt.clone();
            Arc::clone(cached.insert(Arc::new(match prepare(job, env, array, bundle).await {
                Ok(prepared) => prepared,
                Err(PrepareError::Tasks(reason)) => {
                    PreparedJob { salt, obstacle: Some(reason), ..PreparedJob::default() }
                }
                Err(PrepareError::Lease(failure)) => return Err(failure),
            })))
        }
    };
    drop(cached);
    Ok(PreparedJobGuard { prepared, entry: is_shared.then_some(entry) })
}

async fn prepare(
    job: &Job,
    env: &ArrayEnv,
    array: &Array,
    bundle: v1::Bundle,
) -> Result<PreparedJob, PrepareError> {
    let host: &ContainerHost = &env.programs.containers;
    // Check the bundle's requirements here, because the ledger knows only what the submitter
    // declared about them.
    host.admit(array, bundle.container.as_ref()).map_err(PrepareError::Tasks)?;
    let declares_container = array.custody.as_ref().is_some_and(|custody| custody.container);
    let is_connected = bundle.interaction.is_some()
        || bundle.stdin.as_ref().is_some_and(|input| input.streamed)
        || bundle.container.as_ref().is_some_and(|of| of.internet || of.environment.is_some());
    if array.verified && (is_connected || declares_container != bundle.container.is_some()) {
        let reason = "a verified program must declare its container, and has no outside connection";
        return Err(Failure::bad_data(reason).into());
    }
    if job.cipher.has_key() && lacks_inputs(array, &bundle) {
        return Err(Failure::Rejected(
            "the assignment of an encrypted job lacks inputs that its buyer gave it",
        )
        .into());
    }
    let program = program(&bundle).map_err(PrepareError::Tasks)?;
    let secrets = secrets(job, &bundle.secrets).await?;
    let swarm = env.swarms.join(array, &bundle, &job.artifacts, &job.cipher);
    let job = &Job { swarm: swarm.clone(), ..job.clone() };
    let v1::Bundle {
        salt,
        checkpoint,
        files,
        container,
        stdin,
        interaction,
        volumes,
        buckets,
        source_keys,
        ..
    } = bundle;
    let bucket = buckets
        .map(|transfers| BucketAccess::new(job, array, &env.programs.bucket_rules, transfers));
    // The results of a verified program are withheld, so its owner's client copies them later.
    let output_bucket = bucket.clone().filter(|of| of.has_output() && !array.verified);
    let bucket = bucket.filter(|of| !of.inputs().is_empty());
    let stdin = stdin.filter(|_| array.spec.tasks == 1).map(|input| {
        StdinSource::new((array.job, &job.cipher), input, &job.env.coordinators, &job.env.sealer)
    });
    let collects_all = container.as_ref().is_some_and(|container| container.keeps_all);
    let prepared = PreparedJob {
        salt,
        secrets,
        collects_all,
        stdin,
        interaction,
        output_bucket,
        _swarm: swarm,
        source_keys: source_keys
            .iter()
            .map(|key| Cipher::from_secret(key))
            .collect::<Result<_, _>>()
            .map_err(Failure::from)?,
        ..PreparedJob::default()
    };
    let files =
        Some(files.unwrap_or_default()).filter(|pack| pack.entries() > 0 || bucket.is_some());
    let meter = DownloadMeter::start(job);
    let packed =
        files.iter().flat_map(|pack| &pack.parts).map(|part| u64::from(part.bytes)).sum::<u64>();
    let packed = packed.saturating_add(bucket.as_ref().map_or(0, |of| of.input_bytes()));
    let files = files.map(|pack| (pack, bucket));
    let prepared = match container {
        None => {
            let files = pack::unpack(job, files, pack::FileAccess::Linked).await?;
            meter.report(job, array, packed);
            PreparedJob { files, ..prepared }
        }
        Some(container) => {
            let has_files = files.is_some()
                || !program.outputs.is_empty()
                || array.checkpoint.is_some()
                || prepared.is_workspace();
            let (mut plan, pulled) =
                planning::plan(host, job, array, &container, has_files, files).await?;
            plan.checkpoint.clone_from(&checkpoint);
            let kept_inputs = match &plan.files {
                Some(files) if prepared.is_workspace() && !checkpoint.is_empty() => {
                    super::checkpoint::kept::inputs::set_aside(files, &checkpoint)?
                }
                Some(_) | None => None,
            };
            meter.report(job, array, packed.saturating_add(pulled));
            let caches = planning::CacheSettings {
                job_env: program.env.iter().cloned().collect(),
                mount_points: volumes
                    .iter()
                    .zip(&array.volumes)
                    .map(|(mount, grant)| (mount.path.clone(), grant.writable))
                    .collect(),
                is_workspace: prepared.is_workspace(),
            };
            let mut plan = planning::complete(plan, job, &container, caches).await?;
            PreparedJob {
                volumes: volumes::mount(job, array, volumes, Arc::make_mut(&mut plan)).await?,
                container: Some(plan),
                kept_inputs,
                ..prepared
            }
        }
    };
    Ok(PreparedJob { program: Some((program, checkpoint)), ..prepared })
}

/// Whether an assignment leaves out the standard input or an upstream job that its bundle expects.
fn lacks_inputs(array: &Array, bundle: &v1::Bundle) -> bool {
    let sources = array.program.files_of.len() + usize::from(array.program.each_of.is_some());
    (bundle.stdin.is_some() && array.spec.tasks != 1)
        || sources < std::collections::BTreeSet::from_iter(&bundle.source_keys).len()
}

/// Builds the program from a bundle, and validates it as the ledger validates its own programs.
fn program(bundle: &v1::Bundle) -> Result<Program, String> {
    let container = bundle.container.as_ref();
    let argv = match container.and_then(|container| container.image.as_ref()) {
        Some(image) => {
            [&image.entrypoint[..], if bundle.argv.is_empty() { &image.cmd } else { &bundle.argv }]
                .concat()
        }
        None => bundle.argv.clone(),
    };
    if argv.is_empty() {
        return Err("neither the job nor its image names a command: give one after `--`".to_owned());
    }
    if !bundle.checkpoint.is_empty() && !is_contained_path(&bundle.checkpoint) {
        return Err(format!("{:?} is not a path within the working directory", bundle.checkpoint));
    }
    let collects_all = container.is_some_and(|container| container.keeps_all);
    let program = Program {
        work: Work::Command(argv),
        env: bundle
            .env
            .iter()
            .map(|variable| (variable.name.clone(), variable.value.clone()))
            .collect(),
        outputs: if collects_all { vec![ALL_CREATED.to_owned()] } else { bundle.outputs.clone() },
        ..Program::default()
    };
    program.validate().map(|()| program).map_err(|error| format!("the job's {error}"))
}

/// Downloads the job's secrets, which are kept only in memory.
async fn secrets(job: &Job, hash: &[u8]) -> Result<Option<Secrets>, Failure> {
    if hash.is_empty() {
        return Ok(None);
    }
    let unreadable = || Failure::bad_data("the job's secrets cannot be read");
    let hash = Hash::try_from(hash).map_err(|_| unreadable())?;
    let bytes = job.fetch_uncached(DataRole::Secrets, &hash, SECRETS_BYTES_MAX).await?;
    Ok(Some(Secrets {
        env: matrixai_proto::bounded::decode::<v1::Secrets>(&bytes).map_err(|_| unreadable())?.env,
    }))
}

/// Measures download time, so that a renter pays only for as long as the downloaded bytes should
/// take.
struct DownloadMeter {
    since: Instant,
    /// Whether no task was running at the start. While tasks run, the renter has the use of the
    /// machine anyway.
    was_idle: bool,
}

impl DownloadMeter {
    fn start(job: &Job) -> Self {
        Self { since: Instant::now(), was_idle: job.env.work_area.is_idle() }
    }

    fn report(self, job: &Job, array: &Array, bytes: u64) {
        let elapsed = self.since.elapsed();
        if array.agreement.is_none()
            || elapsed < REPORT_THRESHOLD
            || !self.was_idle
            || !job.env.work_area.is_idle()
        {
            return;
        }
        let took_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let (coordinators, sealer) =
            (Arc::clone(&job.env.coordinators), Arc::clone(&job.env.sealer));
        tokio::spawn(async move {
            if let Err(error) = submit(
                &coordinators,
                &sealer,
                Kind::ReportFetching(v1::ReportFetching { bytes, took_ms }),
            )
            .await
            {
                tracing::warn!(%error, "failed to report the download time");
            }
        });
    }
}
