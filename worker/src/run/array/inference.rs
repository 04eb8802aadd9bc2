//! Runs array tasks that each answer one request to a language model. The tasks of consecutive
//! leases share the model's batches, so a batch stays full when a lease ends.

use super::{
    env::ArrayEnv,
    pending::PendingTasks,
    reporter::{RECORDS_WAITING_MAX, Reporter},
    task_start::TaskStart,
    texts::TaskInput,
};
use crate::{
    agent::{Array, Event},
    run::{
        checked_files::CheckedFiles,
        failure::Failure,
        job::Job,
        models::{JobModel, ModelUse, own_id, runner::ModelSession},
    },
};
use matrixai_proto::v1;
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::mpsc;

/// The maximum number of sequences in a forward pass, and in progress for one lease.
const BATCH: u32 = 32;
/// Answers wait for a check of the model's files, which takes at most one part in this many of a core.
const CHECKING_SHARE: u32 = 20;

pub(super) async fn run(job: &Job, env: &ArrayEnv, array: &Array) -> Result<(), Failure> {
    let fetched = JobModel::of_lease(job, array).await?;
    let (model, chunks) = (&fetched.model, array.spec.chunks());
    let open = || env.models.session(job, &fetched, model.all_layers(), ModelUse::Answering(BATCH));
    let session = open().await?;
    let leased = chunks.start(array.first)..chunks.start(array.end);
    let lease = Lease {
        requests: leased.clone().zip(fetched.requests(job, leased).await?).collect(),
        is_billed: fetched.listing.is_some(),
        pending: Arc::new(Mutex::new(PendingTasks::for_lease(array, &[]))),
        unchecked: Mutex::default(),
    };
    job.env.leases.begin(array, &lease.pending);
    let (checked, records) = mpsc::channel(RECORDS_WAITING_MAX);
    let reporter = Reporter::new(job, array, chunks, &model.key);
    let answering = async {
        let checked = checked;
        // All of a machine's leases share the damaged file, and their failures would end the job.
        match answer_checked(job, session, &lease, &checked).await {
            Err(Failure::DamagedFile) => answer_checked(job, open().await?, &lease, &checked).await,
            result => result,
        }
    };
    tokio::try_join!(answering, reporter.run(records))?;
    Ok(())
}

/// The requests of a lease, and its progress.
struct Lease {
    requests: BTreeMap<u64, v1::InferenceRequest>,
    is_billed: bool,
    pending: Arc<Mutex<PendingTasks>>,
    /// The tasks that have started, and whose answers have not passed a check of the model's files.
    unchecked: Mutex<BTreeSet<u64>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Answers the lease's unchecked and pending tasks, and sends each answer once it is checked.
async fn answer_checked(
    job: &Job,
    session: ModelSession,
    lease: &Lease,
    checked: &mpsc::Sender<v1::TaskRecord>,
) -> Result<(), Failure> {
    let (done, answers) = mpsc::channel(RECORDS_WAITING_MAX);
    let checking = pass_checked(Arc::clone(&session.files), lease, answers, checked);
    tokio::try_join!(answer_all(job, session, lease, done), checking).map(|_| ())
}

/// Passes answers on to their report once the model's files have been checked after their computation.
async fn pass_checked(
    files: Arc<CheckedFiles>,
    lease: &Lease,
    mut answers: mpsc::Receiver<v1::TaskRecord>,
    checked: &mpsc::Sender<v1::TaskRecord>,
) -> Result<(), Failure> {
    while let Some(first) = answers.recv().await {
        let mut waiting = vec![first];
        let collect = async {
            while let Some(answer) = answers.recv().await {
                waiting.push(answer);
            }
        };
        // The lease's last answer ends the pause.
        tokio::time::timeout(files.pause(CHECKING_SHARE), collect).await.ok();
        files.check().await?;
        for answer in waiting {
            let index = answer.index;
            checked.send(answer).await.ok();
            lock(&lease.unchecked).remove(&index);
        }
    }
    Ok(())
}

async fn answer_all(
    job: &Job,
    mut session: ModelSession,
    lease: &Lease,
    done: mpsc::Sender<v1::TaskRecord>,
) -> Result<(), Failure> {
    let (machine, mut running) = (own_id(job), BTreeMap::new());
    let mut repeated = lock(&lease.unchecked).clone();
    loop {
        let (started, is_draining) = {
            let mut pending = lock(&lease.pending);
            let room = BATCH as usize - running.len();
            let next = || repeated.pop_first().or_else(|| pending.take());
            let started: Vec<u64> = std::iter::from_fn(next).take(room).collect();
            let all_started = pending.next == pending.end;
            (started, all_started && !mem::replace(&mut pending.draining_sent, true))
        };
        lock(&lease.unchecked).extend(&started);
        running.extend(started.iter().map(|id| (*id, TaskStart::now())));
        let request = |id| lease.requests.get(&id);
        let input =
            |id| v1::SequenceInput { id, start: request(id).cloned(), ..Default::default() };
        if !started.is_empty() {
            session.send(started.into_iter().map(input).collect()).await?;
        }
        if is_draining {
            job.mailbox.send(Event::Draining { key: job.key.to_string() }).await;
        }
        if running.is_empty() {
            return Ok(());
        }
        let output = session.next().await?;
        let ended = output.progress.iter().filter(|progress| progress.end.is_some()).count() as u64;
        for progress in output.progress {
            let Some(end) = progress.end else { continue };
            let (completed, start) =
                (end.map_err(Failure::Internal)?, running.remove(&progress.id));
            let tokens = request(progress.id)
                .filter(|_| lease.is_billed)
                .map_or(0, |request| (request.prompt.len() + completed.answer.tokens.len()) as u64);
            let seal = completed.opening.seal(&machine).into();
            let sealed = v1::SealedAnswer { answer: Some(completed.answer), seal }.encode_to_vec();
            let task = TaskInput::plain(progress.id);
            let record = start.unwrap_or_else(TaskStart::now).into_record(&task, sealed);
            // The tasks of a batch overlap, so their durations would add up to far more than the work.
            let cpu_us = output.cpu_us / ended;
            let record = v1::TaskRecord { ran_us: cpu_us, cpu_us, tokens, ..record };
            // The receiver is gone only if the lease has ended.
            done.send(record).await.ok();
        }
    }
}
