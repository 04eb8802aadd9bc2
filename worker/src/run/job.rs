//! What every runner works with: the worker's cores, artifacts and journal, the way to report, and the ways to fail.

use super::{ContainerHost, KeptRows, Leases, Recorder, Tenants, TrainingStock, Workplace, tenants::Tenant};
use crate::agent::{Event, Report};
use crate::artifacts::{ArtifactError, Artifacts, blocking};
use crate::cancel::Cancel;
use crate::checking::NewBlockCheck;
use crate::compute::{Compute, Stopped, micros};
use crate::convert;
use crate::coordinators::Coordinators;
use crate::figures::Figures;
use crate::journal::{Journal, Secret, Subject};
use crate::mailbox::Mailbox;
use crate::pace::Pacer;
use crate::sealer::Sealer;
use matrixai_kernels::Compute as Kernels;
use matrixai_proto::v1::command::Kind;
use matrixai_protocol::{Hash, drilling::Kernel, sha256, spec::TrainingSpec};
use matrixai_training::{Context, dataset::Dataset, weights::Weights};
use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

/// Why an array's tasks are given back whose program failed where nothing of the array has succeeded.
pub(super) const PROGRAM: &str = "program";
/// All of an assignment, in millionths.
pub(super) const ALL_E6: u32 = 1_000_000;

/// What all runners share.
pub(crate) struct Env {
    pub(crate) compute: Compute,
    pub(crate) kernels: Arc<dyn Kernels>,
    /// Kernels that missed a known answer at the start.
    pub(crate) disabled: Vec<Kernel>,
    /// Memory of this machine, bytes.
    pub(crate) ram_bytes: u64,
    /// For no job: see [`Job::artifacts`].
    pub(crate) artifacts: Artifacts,
    pub(crate) tenants: Arc<Tenants>,
    pub(crate) coordinators: Arc<Coordinators>,
    pub(crate) sealer: Arc<Sealer>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) machine_key: [u8; 32],
    pub(crate) uploads_max: usize,
    /// Where arrays' programs run.
    pub(crate) workplace: Workplace,
    /// Whose programs run here, and what containers have.
    pub(crate) containers: Arc<ContainerHost>,
    /// What of arrays has not begun.
    pub(crate) leases: Leases,
    /// Where the records of their tasks gather.
    pub(crate) recorder: Recorder,
    pub(crate) figures: Arc<Figures>,
    /// The data set that was parsed last: a machine works on one job for many rounds.
    pub(crate) dataset: Mutex<Option<(TrainingSpec, Arc<Dataset>)>>,
    /// What it holds of language models.
    pub(crate) trainings: Arc<TrainingStock>,
    /// The rows behind the digests of the last units.
    pub(crate) rows: Arc<KeptRows>,
    /// The share of its idle time that goes to units of its own, and when it has rested enough after the last.
    pub(crate) own_share: f64,
    pub(crate) own_rested: tokio::sync::watch::Sender<tokio::time::Instant>,
    pub(crate) block_check: Option<NewBlockCheck>,
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Env").finish_non_exhaustive()
    }
}

/// Why a task could not be done.
#[derive(Debug)]
pub(super) enum Failure {
    Stopped,
    /// The input is wrong: the job's fault.
    BadData(String),
    /// Another member of a language model's training lied about this delta: its virtual worker and hash.
    FalseDelta(u32, Hash),
    /// An artifact could not be had.
    LostInput(ArtifactError),
    /// This machine's fault.
    Internal(String),
    /// A container or a launcher did not start through this machine's fault, before any code of the job had run here.
    CannotStart(String),
    /// It had begun before this worker did.
    Crashed,
    /// An array's program failed here, where nothing of the array has succeeded.
    Program(String),
}

impl Failure {
    pub(super) fn bad_data(why: impl fmt::Display) -> Self {
        Self::BadData(why.to_string())
    }

    pub(super) fn unfetched(error: ArtifactError) -> Self {
        match error {
            ArtifactError::TooLarge { .. } => Self::bad_data(error),
            ArtifactError::Disk(error) => Self::internal(error),
            error => Self::LostInput(error),
        }
    }

    pub(super) fn internal(why: impl fmt::Display) -> Self {
        Self::Internal(why.to_string())
    }
}

impl From<Stopped> for Failure {
    fn from(Stopped: Stopped) -> Self {
        Self::Stopped
    }
}

/// What of an earlier worker on this machine, or of this one before it was paused, may have ended under way.
#[derive(Debug, Clone, Copy)]
pub(super) struct Birth {
    /// Ledger time from which on this one runs what it is given, ms.
    pub(super) ms: u64,
    /// Whether the one before was killed.
    pub(super) after_crash: bool,
}

/// One running assignment.
#[derive(Debug, Clone)]
pub(super) struct Job {
    pub(super) env: Arc<Env>,
    /// Reads and stores in the name of its job.
    pub(super) artifacts: Artifacts,
    /// For whom it works; none for drilling.
    pub(super) tenant: Option<Arc<Tenant>>,
    pub(super) mailbox: Mailbox,
    pub(super) key: Arc<str>,
    pub(super) cancel: Cancel,
    pub(super) birth: Birth,
    /// Whether its programs are another user of the machine, who could link to files that are not his. In a container they see none.
    pub(super) apart: bool,
}

impl Job {
    /// Computes on a thread; the CPU time is in microseconds. `work` gives `None` only when its pacer said stop.
    pub(super) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Pacer<'_>) -> Option<T> + Send + 'static,
    ) -> Result<(T, u64), Failure> {
        let (result, took) = self.env.compute.turn().await.run(&self.cancel, work).await?;
        Ok((result, micros(took)))
    }

    pub(super) async fn fetch(&self, hash: &Hash, bytes_max: u64) -> Result<Arc<[u8]>, Failure> {
        self.artifacts.get(hash, bytes_max).await.map_err(Failure::unfetched)
    }

    pub(super) async fn store(&self, hash: &Hash, bytes: Vec<u8>) -> Result<(), Failure> {
        let stored = self.artifacts.put(hash, bytes.into()).await;
        stored.map_err(Failure::internal)
    }

    /// Weights, or anything of their shape.
    pub(super) async fn fetch_weights(&self, context: &Context, hash: &Hash) -> Result<Weights, Failure> {
        let bytes = self.fetch(hash, weights_bytes(context)).await?;
        Weights::from_bytes(&context.spec, &bytes).map_err(Failure::bad_data)
    }

    /// The job's data set, parsed.
    pub(super) async fn dataset(&self, context: &Arc<Context>) -> Result<Arc<Dataset>, Failure> {
        let known = |slot: &Option<(TrainingSpec, Arc<Dataset>)>| {
            slot.as_ref().filter(|(spec, _)| *spec == context.spec).map(|(_, data)| Arc::clone(data))
        };
        if let Some(data) = known(&self.env.dataset.lock().unwrap_or_else(PoisonError::into_inner)) {
            return Ok(data);
        }
        let bytes = self.fetch(&context.spec.dataset, context.spec.dataset_bytes).await?;
        let for_thread = Arc::clone(context);
        let (parsed, _) = self
            .compute(move |pacer| {
                let parsed = Dataset::parse(&bytes, &for_thread.spec);
                pacer.go_on().then_some(parsed)
            })
            .await?;
        let data = Arc::new(parsed.map_err(Failure::bad_data)?);
        let slot = &mut *self.env.dataset.lock().unwrap_or_else(PoisonError::into_inner);
        *slot = Some((context.spec.clone(), Arc::clone(&data)));
        Ok(data)
    }

    /// A value with what hides it: the salt of an earlier run that came to the same value, so that whichever of two leases counts, this
    /// machine can open what it sent; otherwise a new one. What an earlier run found is never taken for granted: a cluster that was
    /// restored from a backup gives the same ids to other things.
    pub(super) async fn hide(&self, subject: Subject, value: Hash) -> Result<Secret, Failure> {
        let journal = Arc::clone(&self.env.journal);
        let earlier = blocking(move || journal.salt(&subject, &value)).await;
        let salt = match earlier.map_err(Failure::internal)? {
            Some(salt) => salt,
            None => salt()?,
        };
        Ok(Secret { value, salt })
    }

    /// Journals the report with the secret behind it, waits until both are on disk, then hands it to the agent.
    pub(super) async fn report(
        &self,
        part: u32,
        command: Kind,
        secret: Option<(Subject, Secret)>,
        done_e6: u32,
    ) -> Result<(), Failure> {
        self.report_all(vec![convert::report(&self.key, part, command)], secret, done_e6).await
    }

    /// The same for several reports, which wait for the disk once.
    pub(super) async fn report_all(
        &self,
        reports: Vec<Report>,
        secret: Option<(Subject, Secret)>,
        done_e6: u32,
    ) -> Result<(), Failure> {
        let (journal, kept) = (Arc::clone(&self.env.journal), reports.clone());
        let written: Result<(), _> = blocking(move || journal.keep(secret, &kept)).await;
        written.map_err(Failure::internal)?;
        for report in reports {
            self.mailbox.tell(Event::Produced { report, done_e6 }).await;
        }
        Ok(())
    }
}

pub(super) fn weights_bytes(context: &Context) -> u64 {
    context.spec.parameters().saturating_mul(size_of::<f32>() as u64)
}

/// A salt that nobody can guess.
fn salt() -> Result<[u8; 32], Failure> {
    matrixai_proto::envelope::random().map_err(|_| Failure::Internal("the system gives no random bytes".to_owned()))
}

/// A hash of bytes, on a thread that may be busy for a while.
pub(super) async fn hash(bytes: Vec<u8>) -> (Hash, Vec<u8>) {
    blocking(move || (sha256(&[&bytes]), bytes)).await
}
