//! Runs a task that serves a model, or some of its layers, to the job's owner over a stream.
//!
//! The owner says which layers to load, and sends the sequences. Each sequence ends with a signed
//! receipt, which the owner may submit to the ledger to have it checked.

use super::{
    env::ArrayEnv, pending::PendingTasks, reporter::Reporter, task_start::TaskStart,
    texts::TaskParameters,
};
use crate::{
    agent::Array,
    run::{
        failure::Failure,
        job::Job,
        models::{
            JobModel, ModelUse, own_id,
            runner::{ModelSession, StepOutput},
        },
    },
};
use futures::{FutureExt as _, StreamExt as _, future::OptionFuture, stream};
use matrixai_answers::{PinnedModel, Progress, frames};
use matrixai_proto::v1;
use matrixai_protocol::verification::{AT_ONCE_MAX, AnswerCommitment};
use matrixai_streams::ResumableStream;
use std::{
    io,
    pin::pin,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    io::split,
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep_until, timeout},
};

/// The interval at which the owner is told that this machine is alive.
const HEARTBEAT: Duration = Duration::from_millis(500);
/// The time without a message from the owner after which the task ends, and with it the rental. An
/// owner whose client was killed therefore stops paying.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

pub(super) async fn run(job: &Job, env: &ArrayEnv, array: &Array) -> Result<(), Failure> {
    let model = JobModel::of_lease(job, array).await?.model;
    let pending = Arc::new(Mutex::new(PendingTasks::for_lease(array, &[])));
    job.env.leases.begin(array, &pending);
    let (task, mut stop) = {
        let mut pending = pending.lock().unwrap_or_else(PoisonError::into_inner);
        (pending.take(), pending.stop.listen())
    };
    let (Some(task), started) = (task, TaskStart::now()) else { return Ok(()) };
    let (_listing, mut streams) = job.env.workspace.running_tasks().accept((array.job, task));
    let serve_all = async {
        let mut next = timeout(ABANDONED_AFTER, streams.recv()).await.ok().flatten();
        while let Some(stream) = next {
            next = tokio::select! {
                served = serve(job, env, array, &model, stream) => match served {
                    Err(error) if error.kind() == io::ErrorKind::TimedOut => None,
                    _ => timeout(ABANDONED_AFTER, streams.recv()).await.ok().flatten(),
                },
                newer = streams.recv() => newer,
            };
        }
    };
    tokio::select! {
        () = serve_all => {}
        _ = stop.next() => {}
    }
    // The task is reported even if it was stopped, because its owner replaces it with a new job.
    let (done, records) = mpsc::channel(1);
    let record = started.into_record(&TaskParameters::default().request(task, 1), Vec::new());
    done.send(record.into()).await.ok();
    drop(done);
    Reporter::new(job, array, array.spec.chunks(), &model.key).run(records).await.map(drop)
}

/// Serves one stream until it fails or ends, or the owner has been silent for too long.
async fn serve(
    job: &Job,
    env: &ArrayEnv,
    array: &Array,
    model: &Arc<PinnedModel>,
    stream: ResumableStream,
) -> io::Result<()> {
    let (from, mut to) = split(stream);
    let mut requests = pin!(stream::unfold(from, |mut from| async move {
        Some((frames::read::<v1::ServingRequest>(&mut from).await, from))
    }));
    let (mut session, mut loading) = (None::<ModelSession>, None);
    let (mut heartbeats, mut heard_at) = (interval(HEARTBEAT), Instant::now());
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let failed = |failure| v1::ServingReply { failure: describe(failure), ..Default::default() };
    loop {
        // Outputs come first, so that an owner that does not read cannot pile them up.
        let reply = tokio::select! {
            biased;
            Some(output) = OptionFuture::from(session.as_mut().map(ModelSession::next)) => {
                output.map_or_else(failed, |output| sign_all(job, array, output))
            }
            Some(loaded) = OptionFuture::from(loading.as_mut()) => {
                loading = None;
                match loaded {
                    Ok(loaded) => {
                        let loaded_tokens = session.insert(loaded).capacity;
                        v1::ServingReply { loaded_tokens, ..Default::default() }
                    }
                    Err(failure) => failed(failure),
                }
            }
            _ = heartbeats.tick() => v1::ServingReply::default(),
            Some(request) = requests.next() => {
                let v1::ServingRequest { load, inputs } = request?;
                heard_at = Instant::now();
                if let Some(v1::LoadLayers { layers, batch }) = load {
                    let layers = layers.map_or_else(|| model.all_layers(), |of| of.first..of.end);
                    let purpose = ModelUse::Answering(batch.clamp(1, AT_ONCE_MAX));
                    loading = Some(env.models.session(job, (model, None), layers, purpose).boxed());
                    session = None;
                }
                if let Some(session) = session.as_ref().filter(|_| !inputs.is_empty()) {
                    session.send(inputs).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
                }
                continue;
            }
            () = sleep_until(heard_at + ABANDONED_AFTER) => return Err(io::ErrorKind::TimedOut.into()),
        };
        timeout(ABANDONED_AFTER, frames::write(&mut to, &reply)).await??;
    }
}

fn sign_all(job: &Job, array: &Array, output: StepOutput) -> v1::ServingReply {
    let prover = own_id(job);
    let signed = |Progress { id, part, hidden, end }| {
        let mut output =
            v1::SequenceOutput { id, answer: Some(part), hidden, ..Default::default() };
        match end {
            None => {}
            Some(Err(reason)) => output.aborted = reason,
            Some(Ok(completed)) => {
                let (root, evidence) = (completed.opening.leaf(&prover, 0), completed.evidence);
                let commitment = AnswerCommitment { prover, first: 0, count: 1, root, evidence };
                output.seal = completed.opening.seal(&prover).into();
                output.signature = job.env.sealer.receipt(&array.job, &commitment).into();
                output.cached_tokens = completed.cached_tokens;
            }
        }
        output
    };
    let outputs = output.progress.into_iter().map(signed).collect();
    v1::ServingReply { outputs, ..Default::default() }
}

fn describe(failure: Failure) -> String {
    match failure {
        Failure::BadData(reason) | Failure::Internal(reason) => reason,
        Failure::LostInput(error) => error.to_string(),
        _ => "the worker is stopping".to_owned(),
    }
}
