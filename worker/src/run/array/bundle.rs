//! What a job brings beside the ledger's program, made ready once for all its leases: its bundle, secrets, files and container.

use super::{
    super::{Failure, Job},
    container::ContainerPlan,
    pack::{self, Unpacked},
    stdin::StdinSource,
};
use crate::{
    agent::Array,
    launcher::{ALL_MADE, wire::Secrets},
    submit::submit,
    turns::Turn,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    Hash,
    array::{BUNDLE_BYTES_MAX, Program, SECRETS_BYTES_MAX, Work, is_contained_path},
};
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

/// How long all of it waits for the job's next lease.
const KEPT_FOR: Duration = Duration::from_secs(15);
/// Fetching that took less is not worth a command.
const REPORTED_FROM: Duration = Duration::from_secs(1);

/// Of a job without a bundle there is nothing.
#[derive(Debug, Default)]
pub(super) struct Provisions {
    pub(super) salt: Vec<u8>,
    /// Work, environment and outputs, and the checkpoint folder.
    program: Option<(Program, String)>,
    pub(super) secrets: Option<Secrets>,
    /// Files that are linked into each task's folder; a container has its own.
    pub(super) files: Option<Arc<Unpacked>>,
    pub(super) container: Option<Arc<ContainerPlan>>,
    /// Whatever tasks make is kept, and nothing is missed.
    pub(super) keeps_all: bool,
    pub(super) stdin: Option<StdinSource>,
    /// Why no task can start here. It may quote the bundle, so it goes into records, not into the ledger.
    pub(super) obstacle: Option<String>,
}

/// Why provisions cannot be made.
#[derive(Debug)]
pub(super) enum Setback {
    /// The lease fails.
    Lease(Failure),
    /// See [`Provisions::obstacle`].
    Tasks(String),
}

impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        Self::Lease(failure)
    }
}

impl From<io::Error> for Setback {
    fn from(error: io::Error) -> Self {
        Self::Tasks(error.to_string())
    }
}

/// Provisions that a lease uses.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) provisions: Arc<Provisions>,
    turn: Option<Turn<Option<Arc<Provisions>>>>,
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some(turn) = self.turn.take() {
            tokio::spawn(async move {
                tokio::time::sleep(KEPT_FOR).await;
                drop(turn);
            });
        }
    }
}

impl Provisions {
    /// Those that another lease of the array has made, or new ones.
    pub(super) async fn hold(job: &Job, array: &Array) -> Result<Held, Failure> {
        let Some(hash) = array.custody.as_ref().and_then(|custody| custody.bundle) else {
            return Ok(Held { provisions: Arc::default(), turn: None });
        };
        let turn = job.env.workplace.provisions.of(array.job);
        let mut known = turn.lock().await;
        let provisions = match &*known {
            Some(provisions) => Arc::clone(provisions),
            None => {
                let bundle = job.fetch(&hash, BUNDLE_BYTES_MAX).await?;
                let bundle = matrixai_proto::bounded::decode::<v1::Bundle>(&bundle)
                    .map_err(|_| Failure::bad_data("its bundle cannot be read"))?;
                let salt = bundle.salt.clone();
                Arc::clone(known.insert(Arc::new(match Self::make(job, array, bundle).await {
                    Ok(provisions) => provisions,
                    Err(Setback::Tasks(why)) => Self { salt, obstacle: Some(why), ..Self::default() },
                    Err(Setback::Lease(failure)) => return Err(failure),
                })))
            }
        };
        drop(known);
        Ok(Held { provisions, turn: Some(turn) })
    }

    async fn make(job: &Job, array: &Array, bundle: v1::Bundle) -> Result<Self, Setback> {
        let host = &job.env.containers;
        // The ledger has only the user's word for what a bundle wants.
        host.admit(array, bundle.container.as_ref()).map_err(Setback::Tasks)?;
        let program = program(&bundle).map_err(Setback::Tasks)?;
        let secrets = secrets(job, &bundle.secrets).await?;
        let v1::Bundle { salt, checkpoint, files, container, stdin, .. } = bundle;
        let stdin = stdin
            .filter(|_| array.spec.tasks == 1)
            .map(|input| StdinSource::new(array.job, input, &job.env.coordinators, &job.env.sealer));
        let keeps_all = container.as_ref().is_some_and(|container| container.keeps_all);
        let provisions = Self { salt, secrets, keeps_all, stdin, ..Self::default() };
        let (files, meter) = (files.filter(|pack| pack.entries() > 0), Meter::start(job));
        let packed = files.iter().flat_map(|pack| &pack.parts).map(|part| u64::from(part.bytes)).sum::<u64>();
        let provisions = match container {
            None => {
                let files = pack::unpack(job, files, pack::Use::Linked).await?;
                meter.report(job, array, packed);
                Self { files, ..provisions }
            }
            Some(container) => {
                let has_files = files.is_some() || !program.outputs.is_empty() || array.checkpoint.is_some();
                let (mut plan, pulled) = host.plan(job, array, &container, has_files, files).await?;
                plan.checkpoint.clone_from(&checkpoint);
                meter.report(job, array, packed + pulled);
                Self { container: Some(plan.completed(job, &container).await?), ..provisions }
            }
        };
        Ok(Self { program: Some((program, checkpoint)), ..provisions })
    }

    /// The lease with what its bundle says in the places of the ledger's program.
    pub(super) fn opened(&self, array: &Array) -> Array {
        let mut array = array.clone();
        if let Some((Program { work, env, outputs, .. }, folder)) = self.program.clone() {
            array.program = Arc::new(Program { work, env, outputs, ..(*array.program).clone() });
            if let Some(checkpoint) = array.checkpoint.as_mut().filter(|_| !folder.is_empty()) {
                checkpoint.folder = folder;
            }
        }
        array
    }
}

/// What a bundle says of the program, checked as the ledger checks its own.
fn program(bundle: &v1::Bundle) -> Result<Program, String> {
    let container = bundle.container.as_ref();
    let argv = match container.and_then(|container| container.image.as_ref()) {
        Some(image) => [&image.entrypoint[..], if bundle.argv.is_empty() { &image.cmd } else { &bundle.argv }].concat(),
        None => bundle.argv.clone(),
    };
    if argv.is_empty() {
        return Err("neither the job nor its image names a command: write one behind `--`".to_owned());
    }
    if !bundle.checkpoint.is_empty() && !is_contained_path(&bundle.checkpoint) {
        return Err(format!("{:?} is no path within the working folder", bundle.checkpoint));
    }
    let keeps_all = container.is_some_and(|container| container.keeps_all);
    let program = Program {
        work: Work::Command(argv),
        env: bundle.env.iter().map(|variable| (variable.name.clone(), variable.value.clone())).collect(),
        outputs: if keeps_all { vec![ALL_MADE.to_owned()] } else { bundle.outputs.clone() },
        ..Program::default()
    };
    program.validate().map(|()| program).map_err(|error| format!("the job's {error}"))
}

/// They stay in memory.
async fn secrets(job: &Job, hash: &[u8]) -> Result<Option<Secrets>, Failure> {
    if hash.is_empty() {
        return Ok(None);
    }
    let unreadable = || Failure::bad_data("its secrets cannot be read");
    let hash = Hash::try_from(hash).map_err(|_| unreadable())?;
    let bytes = job.artifacts.get_unkept(&hash, SECRETS_BYTES_MAX).await.map_err(Failure::unfetched)?;
    Ok(Some(Secrets { env: matrixai_proto::bounded::decode::<v1::Secrets>(&bytes).map_err(|_| unreadable())?.env }))
}

/// The time of fetching, of which a renter pays no more than its bytes should take.
struct Meter {
    since: Instant,
    /// While tasks run he has the use of the machine.
    was_idle: bool,
}

impl Meter {
    fn start(job: &Job) -> Self {
        Self { since: Instant::now(), was_idle: job.env.workplace.is_idle() }
    }

    fn report(self, job: &Job, array: &Array, bytes: u64) {
        let took = self.since.elapsed();
        if array.agreement.is_none() || took < REPORTED_FROM || !self.was_idle || !job.env.workplace.is_idle() {
            return;
        }
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        let (coordinators, sealer) = (Arc::clone(&job.env.coordinators), Arc::clone(&job.env.sealer));
        tokio::spawn(async move {
            if let Err(error) =
                submit(&coordinators, &sealer, Kind::ReportFetching(v1::ReportFetching { bytes, took_ms })).await
            {
                tracing::warn!(%error, "the time of fetching is not reported");
            }
        });
    }
}
