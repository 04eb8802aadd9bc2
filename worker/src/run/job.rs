//! The context that every runner uses: the worker's cores, artifacts and journal, and the reporting
//! functions.

use super::{
    array::{leases::Leases, records::Recorder, work_area::WorkArea},
    failure::Failure,
    language::TrainingStore,
    players::IdlePlayers,
    rows::RowCache,
    tenants::{Tenant, Tenants},
};
use crate::{
    agent::{Event, Report},
    artifacts::{Artifacts, blocking},
    cancel::Cancel,
    checking::NewBlockCheck,
    compute::{Compute, micros},
    convert,
    coordinators::Coordinators,
    counters::Counters,
    devices::Devices,
    journal::{Journal, Secret, Subject},
    mailbox::Mailbox,
    sealer::Sealer,
    throttle::Pacer,
};
use matrixai_encryption::HashMask;
use matrixai_encryption::{Cipher, DataRole};
use matrixai_kernels::Compute as Kernels;
use matrixai_model::WeightFile;
use matrixai_proto::v1::{TaskRecord, command::Kind};
use matrixai_protocol::{
    Hash, drilling::Kernel, ids::machine_id, language::ModelFile, sha256, spec::TrainingSpec,
};
use matrixai_training::{Context, dataset::Dataset, weights::Weights};
use std::sync::atomic::AtomicBool;
use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

/// The failure reason for array tasks that are returned because the program failed on a machine
/// where no task of the job has succeeded.
pub(super) const PROGRAM: &str = "program";
/// The progress value that means that an assignment is complete, in millionths.
pub(super) const ALL_E6: u32 = 1_000_000;

/// The spec of a parsed data set, and the vault of its job if that is encrypted.
type DatasetKey = (TrainingSpec, Option<matrixai_protocol::array::Vault>);

/// The state that is shared by all runners, the async tasks that carry out assignments.
pub(crate) struct RunnerEnv {
    /// The check that a worker makes if it runs only its owner's programs.
    pub(crate) owner_check: Option<Arc<crate::owner::OwnerCheck>>,
    pub(crate) keys: crate::job_keys::JobKeys,
    pub(crate) compute: Compute,
    pub(crate) kernels: Arc<dyn Kernels>,
    pub(crate) devices: Arc<Devices>,
    /// The benchmark kernels that failed their known-answer test at startup.
    pub(crate) disabled: Vec<Kernel>,
    /// The machine's memory in bytes, which is at most that of the GPU of its language models.
    pub(crate) ram_bytes: u64,
    /// The artifact client that is not tied to a job. See [`Job::artifacts`].
    pub(crate) artifacts: Artifacts,
    pub(crate) tenants: Arc<Tenants>,
    pub(crate) coordinators: Arc<Coordinators>,
    pub(crate) sealer: Arc<Sealer>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) machine_key: [u8; 32],
    pub(crate) uploads_max: usize,
    /// The work area in which array tasks run.
    pub(crate) work_area: WorkArea,

    /// The registry of array leases and their unstarted tasks.
    pub(crate) leases: Leases,
    /// The batcher that uploads task records.
    pub(crate) recorder: Recorder,
    pub(crate) counters: Arc<Counters>,
    /// The most recently parsed data set, cached because a machine works on one job for many
    /// rounds.
    pub(crate) dataset: Mutex<Option<(DatasetKey, Arc<Dataset>)>>,
    /// The models, checkpoints and deltas of language model training jobs.
    pub(crate) trainings: Arc<TrainingStore>,
    /// The players that wait for the next round of their disputes.
    pub(crate) players: Arc<IdlePlayers>,
    /// The disputes whose verdicts will be logged.
    pub(crate) followed_disputes: Arc<crate::disputes::Followed>,
    /// The stored row digests behind the results of recent benchmark (drilling) work units.
    pub(crate) rows: Arc<RowCache>,
    /// The share of idle time spent on the machine's own work units, and the earliest time at which
    /// the next one may start.
    pub(crate) own_share: f64,
    pub(crate) next_own_unit_at: tokio::sync::watch::Sender<tokio::time::Instant>,
    pub(crate) block_check: Option<NewBlockCheck>,
    /// Whether the cluster's rules know the CPU time in reports. Earlier ones refuse unknown fields.
    pub(crate) reports_cpu_time: AtomicBool,
}

impl fmt::Debug for RunnerEnv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Env").finish_non_exhaustive()
    }
}

/// The start of this worker or its resumption after a pause, which identifies leases that may have
/// been interrupted.
#[derive(Debug, Clone, Copy)]
pub(super) struct WorkerStart {
    /// The ledger time in ms from which this worker has been running assignments.
    pub(super) ms: u64,
    /// Whether the previous worker process on this machine was killed.
    pub(super) after_crash: bool,
}

/// The context of one running assignment.
#[derive(Debug, Clone)]
pub(super) struct Job {
    pub(super) env: Arc<RunnerEnv>,
    /// The artifact client that reads and stores on behalf of the assignment's job.
    pub(super) artifacts: Artifacts,
    /// The job's key, which is empty unless the job is encrypted.
    pub(super) cipher: Cipher,
    /// The job's other machines, from which its files may come.
    pub(super) swarm: Option<Arc<crate::swarm::Swarm>>,
    /// The tenant that the work belongs to, or `None` for benchmarks (drilling).
    pub(super) tenant: Option<Arc<Tenant>>,
    pub(super) mailbox: Mailbox,
    pub(super) key: Arc<str>,
    pub(super) cancel: Cancel,
    pub(super) worker_start: WorkerStart,
    /// Whether programs run as `nobody` on the host, in which case they could link to files that
    /// they do not own. In a container they see no such files.
    pub(super) as_nobody: bool,
}

impl Job {
    /// Runs `work` on a compute thread, and returns its result and CPU time in microseconds. `work`
    /// must return `None` only when its pacer signals a stop.
    pub(super) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Pacer<'_>) -> Option<T> + Send + 'static,
    ) -> Result<(T, u64), Failure> {
        let (result, cpu_time) = self.env.compute.acquire().await.run(&self.cancel, work).await?;
        Ok((result, micros(cpu_time)))
    }

    pub(super) async fn fetch(&self, hash: &Hash, bytes_max: u64) -> Result<Arc<[u8]>, Failure> {
        if let Some(bytes) = self.fetch_from_peer(hash).await {
            return Ok(bytes);
        }
        self.artifacts.get(hash, bytes_max).await.map_err(Failure::from_download)
    }

    /// Downloads an artifact whose plaintext has at most `bytes_max` bytes, and decrypts it if the job is encrypted.
    pub(super) async fn fetch_decrypted(
        &self,
        role: DataRole,
        hash: &Hash,
        bytes_max: u64,
    ) -> Result<Arc<[u8]>, Failure> {
        let (bytes, cipher) =
            (self.fetch(hash, self.cipher.stored_bytes(bytes_max)).await?, self.cipher.clone());
        if !cipher.has_key() {
            return Ok(bytes);
        }
        Ok(blocking(move || cipher.decrypt_shared(role, bytes)).await?)
    }

    /// Works like [`Self::fetch_decrypted`], but writes nothing that it downloads from a coordinator to the disk.
    pub(super) async fn fetch_uncached(
        &self,
        role: DataRole,
        hash: &Hash,
        bytes_max: u64,
    ) -> Result<Vec<u8>, Failure> {
        let bytes = match self.fetch_from_peer(hash).await {
            Some(bytes) => bytes.to_vec(),
            None => self
                .artifacts
                .get_uncached(hash, self.cipher.stored_bytes(bytes_max))
                .await
                .map_err(Failure::from_download)?,
        };
        let cipher = self.cipher.clone();
        Ok(blocking(move || cipher.decrypt(role, bytes)).await?)
    }

    async fn fetch_from_peer(&self, hash: &Hash) -> Option<Arc<[u8]>> {
        self.swarm.as_ref()?.fetch(hash).await
    }

    /// Returns the mask for the hashes that the ledger sees. It has a key only in an encrypted training or inference.
    pub(super) const fn mask(&self) -> &HashMask {
        self.artifacts.mask()
    }

    pub(super) fn masked_marks(&self, marks: Vec<u64>) -> Vec<u64> {
        marks.into_iter().map(|mark| self.mask().apply_to_mark(mark)).collect()
    }

    /// Returns this context with the key of a volume or of another job.
    pub(super) fn with_cipher(&self, cipher: Cipher) -> Self {
        Self { cipher, ..self.clone() }
    }

    /// Downloads a model's weight file, and maps it into memory.
    pub(super) async fn fetch_mapped(&self, file: &ModelFile) -> Result<WeightFile, Failure> {
        self.artifacts.map(&file.sha256, file.bytes).await.map_err(Failure::from_download)
    }

    pub(super) async fn store(&self, hash: &Hash, bytes: Vec<u8>) -> Result<(), Failure> {
        let stored = self.artifacts.put(hash, bytes.into()).await;
        stored.map_err(Failure::internal)
    }

    /// Downloads weights, or any artifact of the same shape, such as momentum.
    pub(super) async fn fetch_weights(
        &self,
        context: &Context,
        hash: &Hash,
    ) -> Result<Weights, Failure> {
        let bytes = self.fetch(hash, weights_bytes(context)).await?;
        Weights::from_bytes(&context.spec, &bytes).map_err(Failure::bad_data)
    }

    /// Returns the job's parsed data set.
    pub(super) async fn dataset(&self, context: &Arc<Context>) -> Result<Arc<Dataset>, Failure> {
        let key = (context.spec.clone(), self.cipher.vault());
        let known = |slot: &Option<(DatasetKey, Arc<Dataset>)>| {
            slot.as_ref().filter(|(known, _)| *known == key).map(|(_, data)| Arc::clone(data))
        };
        if let Some(data) = known(&self.env.dataset.lock().unwrap_or_else(PoisonError::into_inner))
        {
            return Ok(data);
        }
        let bytes = self.fetch(&context.spec.dataset, context.spec.dataset_bytes).await?;
        let for_thread = Arc::clone(context);
        let (parsed, _) = self
            .compute(move |pacer| {
                let parsed = Dataset::parse(&bytes, &for_thread.spec);
                pacer.proceed().then_some(parsed)
            })
            .await?;
        let data = Arc::new(parsed.map_err(Failure::bad_data)?);
        let slot = &mut *self.env.dataset.lock().unwrap_or_else(PoisonError::into_inner);
        *slot = Some((key, Arc::clone(&data)));
        Ok(data)
    }

    /// Pairs a value with a salt for a commitment. The salt of an earlier run with the same value
    /// is reused, so that this machine can open its commitment whichever lease counts. The earlier
    /// value itself is never trusted, because a cluster restored from a backup reuses IDs.
    pub(super) async fn salted(&self, subject: Subject, value: Hash) -> Result<Secret, Failure> {
        let journal = Arc::clone(&self.env.journal);
        let earlier = blocking(move || journal.salt(&subject, &value)).await;
        let salt = match earlier.map_err(Failure::internal)? {
            Some(salt) => salt,
            None => salt()?,
        };
        Ok(Secret { value, salt })
    }

    /// Marks the record of a verified program's task as this machine's, and adds random bytes so that
    /// nobody can confirm a guess at it from a hash.
    pub(super) fn blind(&self, job: &[u8], record: &mut TaskRecord) -> Result<(), Failure> {
        let machine = machine_id(self.env.sealer.cluster_id(), &self.env.machine_key);
        (record.job, record.machine, record.blinding) =
            (job.into(), machine.into(), salt()?.into());
        Ok(())
    }

    /// Masks the hashes of a report, durably journals it with its secret, then passes the report to the agent.
    pub(super) async fn report(
        &self,
        part: u32,
        command: Kind,
        secret: Option<(Subject, Secret)>,
        done_e6: u32,
    ) -> Result<(), Failure> {
        self.report_all(
            vec![convert::report(&self.key, part, self.mask().applied(command))],
            secret,
            done_e6,
        )
        .await
    }

    /// Like [`Self::report`], for several reports with a single disk sync.
    pub(super) async fn report_all(
        &self,
        reports: Vec<Report>,
        secret: Option<(Subject, Secret)>,
        done_e6: u32,
    ) -> Result<(), Failure> {
        let (journal, journalled) = (Arc::clone(&self.env.journal), reports.clone());
        let written: Result<(), _> = blocking(move || journal.save(secret, &journalled)).await;
        written.map_err(Failure::internal)?;
        for report in reports {
            self.mailbox.send(Event::Produced { report, done_e6 }).await;
        }
        Ok(())
    }
}

pub(super) fn weights_bytes(context: &Context) -> u64 {
    context.spec.parameters().saturating_mul(size_of::<f32>() as u64)
}

/// Generates a random salt.
fn salt() -> Result<[u8; 32], Failure> {
    matrixai_proto::envelope::random()
        .map_err(|_| Failure::Internal("the operating system's random source failed".to_owned()))
}

/// Hashes bytes on the blocking thread pool, and returns the hash with the bytes.
pub(super) async fn hash(bytes: Vec<u8>) -> (Hash, Vec<u8>) {
    blocking(move || (sha256(&[&bytes]), bytes)).await
}
