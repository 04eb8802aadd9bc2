//! Scripted machines that are the buyer's verifiers, or that falsify one segment of an MLP.

use crate::harness::machine::{Behaviour, Machine, SALT};
use matrixai_proto::v1::{self, assignment::Task, command::Kind};
use matrixai_protocol::training::seal;
use matrixai_training::{
    Context,
    dataset::Dataset,
    model::correct,
    reduce::{Reducer, initial},
    segment::run_segment,
    throttle::unthrottled,
    weights::Weights,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, mpsc::Sender},
};
use tokio::sync::Semaphore;

/// A verifier that contradicts every replayed segment and every sampled answer.
pub(super) struct Slanderer;

impl Behaviour for Slanderer {
    async fn respond(&self, _: &Machine, task: Task) -> Option<Kind> {
        Some(match task {
            Task::Begin(begin) => {
                Kind::AgreementStarted(v1::AgreementStarted { agreement: begin.agreement })
            }
            Task::Replay(v1::ReplayTask { context, segment, attempt, .. }) => {
                let v1::TrainingContext { job, spec, .. } = context?;
                let (validation_total, trace_root, delta) =
                    (spec?.language.is_none().into(), vec![1; 32], vec![2; 32]);
                Kind::SegmentReplayed(v1::SegmentReplayed {
                    job,
                    segment,
                    attempt,
                    trace_root,
                    delta,
                    validation_total,
                    ..Default::default()
                })
            }
            Task::CheckAnswer(v1::CheckAnswerTask { job, check, attempt, .. }) => {
                let (finding, dissent) = ("differs".to_owned(), vec![3; 32]);
                Kind::AnswerChecked(v1::AnswerChecked {
                    job,
                    check,
                    attempt,
                    finding,
                    dissent,
                    ..Default::default()
                })
            }
            _ => return None,
        })
    }
}

/// A provider that trains an MLP correctly, except for one weight in the delta of one round.
pub(super) struct Forger {
    round: u32,
    /// The root of each segment's trace.
    traces: Mutex<BTreeMap<(u32, u32), [u8; 32]>>,
}

impl Forger {
    pub(super) fn of_round(round: u32) -> Self {
        Self { round, traces: Mutex::default() }
    }

    /// Computes one segment, and returns its report.
    async fn train(&self, machine: &Machine, task: v1::TrainTask) -> Option<Kind> {
        let ((context, data), round, virtual_worker) =
            (load(machine, task.context?).await?, task.round, *task.virtual_workers.first()?);
        let start = weights(machine, &context, &task.weights).await?;
        let mut segment =
            run_segment(&context, &data, &start, round, virtual_worker, &mut unthrottled).unwrap();
        segment.delta[2] ^= u8::from(round == self.round);
        self.traces.lock().unwrap().insert((round, virtual_worker), segment.trace_root);
        let sealed = seal(
            &context.job,
            round,
            virtual_worker,
            &machine.signer.public_key(),
            &segment.trace_root,
            &SALT,
        );
        let (job, delta) =
            (context.job.into(), machine.store_for(context.job.into(), segment.delta).await);
        let (attempt, sealed_trace) = (task.attempt, sealed.into());
        Some(Kind::TaskDone(v1::TaskDone {
            job,
            round,
            virtual_worker,
            attempt,
            delta,
            sealed_trace,
            ..Default::default()
        }))
    }
}

impl Behaviour for Forger {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        match task {
            Task::Train(task) => self.train(machine, task).await,
            Task::Reduce(task) => reduce(machine, task).await,
            Task::Open(v1::OpenTask { job, segment, round, virtual_worker }) => {
                let trace_root = self.traces.lock().unwrap()[&(round, virtual_worker)].into();
                Some(Kind::TraceOpened(v1::TraceOpened {
                    job,
                    segment,
                    trace_root,
                    salt: SALT.into(),
                }))
            }
            _ => None,
        }
    }
}

async fn reduce(machine: &Machine, task: v1::ReduceTask) -> Option<Kind> {
    let (context, data) = load(machine, task.context?).await?;
    let (mut next, mut reducer) = (initial(&context), Reducer::new(&context.spec));
    for delta in &task.deltas {
        reducer.add(&weights(machine, &context, delta).await?).unwrap();
    }
    if task.round > 0 {
        let (before, momentum) = (
            weights(machine, &context, &task.weights).await?,
            weights(machine, &context, &task.momentum).await?,
        );
        next = reducer.finish(&before, &momentum).unwrap();
    }
    Some(Kind::RoundReduced(v1::RoundReduced {
        job: context.job.into(),
        round: task.round,
        watch_correct: correct(&context.spec, &next.0, &data.monitor, &mut unthrottled).unwrap(),
        watch_total: data.monitor.len() as u32,
        weights: machine.store_for(context.job.into(), next.0.to_bytes()).await,
        momentum: machine.store_for(context.job.into(), next.1.to_bytes()).await,
        ..Default::default()
    }))
}

async fn load(machine: &Machine, wire: v1::TrainingContext) -> Option<(Context, Dataset)> {
    let context = Context {
        spec: wire.spec?.try_into().ok()?,
        job: wire.job.try_into().ok()?,
        beacon: wire.beacon.try_into().ok()?,
    };
    let data =
        Dataset::parse(&machine.fetch(&context.job, &context.spec.dataset).await?, &context.spec)
            .ok()?;
    Some((context, data))
}

async fn weights(machine: &Machine, context: &Context, hash: &[u8]) -> Option<Weights> {
    Weights::from_bytes(&context.spec, &machine.fetch(&context.job, hash).await?).ok()
}

/// A machine that announces its first training task, and holds it until it gets a permit.
pub(super) struct Held<B> {
    pub(super) behaviour: B,
    pub(super) received: Sender<()>,
    pub(super) release: Arc<Semaphore>,
}

impl<B: Behaviour> Behaviour for Held<B> {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        if matches!(task, Task::Train(_)) && !self.release.is_closed() {
            self.received.send(()).unwrap();
            self.release.acquire().await.unwrap().forget();
            self.release.close();
        }
        self.behaviour.respond(machine, task).await
    }
}
