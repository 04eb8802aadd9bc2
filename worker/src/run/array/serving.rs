//! Runs a task that serves a model, or some of its layers, to the job's owner over a stream.
//!
//! The owner says which layers to load, and sends the sequences. Each sequence ends with a signed
//! receipt, which the owner may submit to the ledger to have it checked.
//!
//! With a model that is sold by use, the stream pauses while its tokens exceed the job's allowance.

use super::{
    env::ArrayEnv, pending::PendingTasks, reporter::Reporter, task_start::TaskStart,
    texts::TaskInput,
};
use crate::{
    agent::Array,
    run::{
        failure::Failure,
        job::Job,
        models::{
            JobModel, ModelUse,
            meter::TokenMeter,
            own_id,
            runner::{ModelSession, StepOutput},
        },
    },
};
use futures::{FutureExt as _, StreamExt as _, future::OptionFuture, stream};
use matrixai_answers::{
    Progress, frames,
    metering::{input_tokens, output_tokens},
};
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
    let fetched = JobModel::of_lease(job, array).await?;
    let mut meter = fetched.listing.as_ref().map(|_| TokenMeter::new(array.job)).transpose()?;
    let pending = Arc::new(Mutex::new(PendingTasks::for_lease(array, &[])));
    job.env.leases.begin(array, &pending);
    let (task, mut stop) = {
        let mut pending = pending.lock().unwrap_or_else(PoisonError::into_inner);
        (pending.take(), pending.stop.listen())
    };
    let (Some(task), started) = (task, TaskStart::now()) else { return Ok(()) };
    let (_registration, mut streams) = job.env.work_area.running_tasks().accept((array.job, task));
    let serve_all = async {
        let mut next = timeout(ABANDONED_AFTER, streams.recv()).await.ok().flatten();
        while let Some(stream) = next {
            next = tokio::select! {
                served = serve(job, env, array, &fetched, &mut meter, stream) => match served {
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
    let record = started.into_record(&TaskInput::plain(task), Vec::new());
    let tokens = meter.map_or(0, |meter| meter.reading());
    done.send(v1::TaskRecord { tokens, ..record }).await.ok();
    drop(done);
    Reporter::new(job, array, array.spec.chunks(), &fetched.model.key).run(records).await.map(drop)
}

/// Serves one stream until it fails or ends, or the owner has been silent for too long.
async fn serve(
    job: &Job,
    env: &ArrayEnv,
    array: &Array,
    fetched: &JobModel,
    meter: &mut Option<TokenMeter>,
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
    let mut replenishing = None;
    loop {
        if replenishing.is_none()
            && let Some(overdrawn) = meter.filter(TokenMeter::is_overdrawn)
        {
            replenishing = Some(overdrawn.replenished(&job.env.coordinators).boxed());
        }
        let is_paid = replenishing.is_none();
        // Outputs come first, so that an owner that does not read cannot pile them up.
        let reply = tokio::select! {
            biased;
            Some(replenished) = OptionFuture::from(replenishing.as_mut()) => {
                (*meter, replenishing) = (Some(replenished), None);
                continue;
            }
            Some(output) = OptionFuture::from(session.as_mut().map(ModelSession::next)), if is_paid => {
                output.map_or_else(failed, |output| sign_all(job, array, output))
            }
            Some(loaded) = OptionFuture::from(loading.as_mut()) => {
                loading = None;
                match loaded {
                    Ok(loaded) => {
                        let loaded_tokens = session.insert(loaded).capacity;
                        let meter = meter.map(|of| of.id.into()).unwrap_or_default();
                        v1::ServingReply { loaded_tokens, meter, ..Default::default() }
                    }
                    Err(failure) => failed(failure),
                }
            }
            _ = heartbeats.tick() => v1::ServingReply::default(),
            Some(request) = requests.next(), if is_paid => {
                let v1::ServingRequest { load, inputs } = request?;
                heard_at = Instant::now();
                if let Some(v1::LoadLayers { layers, batch }) = load {
                    let layers = layers.map_or(fetched.model.all_layers(), |of| of.first..of.end);
                    let purpose = ModelUse::Answering(batch.clamp(1, AT_ONCE_MAX));
                    loading = Some(env.models.session(job, fetched, layers, purpose).boxed());
                    session = None;
                }
                if let Some(session) = session.as_ref().filter(|_| !inputs.is_empty()) {
                    meter.iter_mut().for_each(|of| of.add(inputs.iter().map(input_tokens).sum()));
                    session.send(inputs).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
                }
                continue;
            }
            () = sleep_until(heard_at + ABANDONED_AFTER) => return Err(io::ErrorKind::TimedOut.into()),
        };
        // A reply is counted as it leaves, because the buyer reserves only for tokens that it has seen.
        meter.iter_mut().for_each(|of| of.add(reply.outputs.iter().map(output_tokens).sum()));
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
                let (root, evidence) =
                    (completed.opening.leaf(&prover, 0), job.mask().apply(completed.evidence));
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
