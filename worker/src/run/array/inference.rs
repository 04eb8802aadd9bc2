//! Runs array tasks that each answer one request to a language model. The tasks of consecutive
//! leases share the model's batches, so a batch stays full when a lease ends.

use super::{
    env::ArrayEnv,
    outputs::{FinishedTask, RECORDS_WAITING_MAX},
    pending::PendingTasks,
    reporter::Reporter,
    task_start::TaskStart,
    texts::TaskParameters,
};
use crate::{
    agent::{Array, Event},
    run::{
        failure::Failure,
        job::Job,
        models::{JobModel, ModelUse, own_id, runner::ModelSession},
    },
};
use matrixai_proto::v1;
use prost::Message as _;
use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex, PoisonError},
};
use tokio::sync::mpsc;

/// The maximum number of sequences in a forward pass, and in progress for one lease.
const BATCH: u32 = 32;

pub(super) async fn run(job: &Job, env: &ArrayEnv, array: &Array) -> Result<(), Failure> {
    let fetched = JobModel::of_lease(job, array).await?;
    let (model, chunks) = (&fetched.model, array.spec.chunks());
    let purpose = ModelUse::Answering(BATCH);
    let session = env.models.session(job, &fetched, model.all_layers(), purpose).await?;
    let leased = chunks.start(array.first)..chunks.start(array.end);
    let requests = leased.clone().zip(fetched.requests(job, leased).await?).collect();
    let pending = Arc::new(Mutex::new(PendingTasks::for_lease(array, &[])));
    job.env.leases.begin(array, &pending);
    let (done, records) = mpsc::channel(RECORDS_WAITING_MAX);
    let reporter = Reporter::new(job, array, chunks, &model.key);
    let answering = answer_all(job, session, requests, fetched.listing.is_some(), &pending, done);
    tokio::try_join!(answering, reporter.run(records))?;
    Ok(())
}

async fn answer_all(
    job: &Job,
    mut session: ModelSession,
    mut requests: BTreeMap<u64, v1::InferenceRequest>,
    is_billed: bool,
    pending: &Mutex<PendingTasks>,
    done: mpsc::Sender<FinishedTask>,
) -> Result<(), Failure> {
    let (machine, mut running) = (own_id(job), BTreeMap::new());
    let billed_prompts: BTreeMap<u64, usize> =
        requests.iter().filter(|_| is_billed).map(|(id, of)| (*id, of.prompt.len())).collect();
    loop {
        let (started, is_draining) = {
            let mut pending = pending.lock().unwrap_or_else(PoisonError::into_inner);
            let room = BATCH as usize - running.len();
            let started: Vec<u64> = std::iter::from_fn(|| pending.take()).take(room).collect();
            let all_started = pending.next == pending.end;
            (started, all_started && !mem::replace(&mut pending.draining_sent, true))
        };
        running.extend(started.iter().map(|id| (*id, TaskStart::now())));
        let input =
            |id| v1::SequenceInput { id, start: requests.remove(&id), ..Default::default() };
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
            let tokens = billed_prompts
                .get(&progress.id)
                .map_or(0, |prompt| (prompt + completed.answer.tokens.len()) as u64);
            let seal = completed.opening.seal(&machine).into();
            let sealed = v1::SealedAnswer { answer: Some(completed.answer), seal }.encode_to_vec();
            let request = TaskParameters::default().request(progress.id, 1);
            let record = start.unwrap_or_else(TaskStart::now).into_record(&request, sealed);
            // The tasks of a batch overlap, so their durations would add up to far more than the work.
            let record = v1::TaskRecord { ran_us: output.cpu_us / ended, tokens, ..record };
            // The receiver is gone only if the lease has ended.
            done.send(record.into()).await.ok();
        }
    }
}
