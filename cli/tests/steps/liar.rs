//! Scripted members that follow every step and report every checkpoint correctly, but either send false
//! shares or contradict the shares of others.

use crate::harness::{
    client::submit_to_any,
    machine::{Behaviour, Machine, expires_ms},
};
use matrixai_gradients::{BLOCK_VALUES, BlockCodec};
use matrixai_kernels::Unthrottled;
use matrixai_language::{
    objective::ObjectiveExample,
    rounds::run::TrainingRun,
    steps::{
        self, checkpoint, checkpoint::StepCheckpoint, recorded_rewards::append_to_excerpt,
        share::Share,
    },
    tokens::TokenDataset,
    transformer::{PlacedExample, Transformer},
};
use matrixai_proto::{
    envelope::{GRADIENTS, random},
    v1::{
        self, aggregator_message::Kind as Received, assignment::Task, command::Kind,
        gradients_client::GradientsClient, member_message::Kind as Sent,
    },
};
use matrixai_protocol::{
    ids::machine_id,
    sha256,
    steps::{
        ShareOpening, StepRecord, contributions, digest_salt, record_hash, segment_rewards,
        tallied_contributions,
    },
};
use matrixai_referee::Input;
use matrixai_training::Context;
use prost::Message as _;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};
use tokio::sync::{Semaphore, mpsc};
use tonic::Streaming;

/// The record and the total of each step so far.
type Steps = Arc<Mutex<Vec<(StepRecord, Vec<i32>)>>>;

/// The way in which the shares are false.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forgery {
    Zeros,
    /// The member samples each group twice with seeds of its own, and trains on the better one.
    PickedSamples,
    /// The member never updates the adapter with which it computes its shares.
    OldAdapter,
    InflatedReward,
    /// The member never asks the buyer, and claims rewards that nobody has signed.
    UnsignedRewards,
}

pub(crate) struct FalseShares {
    coordinators: Vec<String>,
    /// A member without a forgery never asks for examples, and so has no shares.
    forgery: Option<Forgery>,
    steps: Steps,
}

impl FalseShares {
    pub(crate) fn new(coordinators: Vec<String>) -> Self {
        Self { coordinators, forgery: Some(Forgery::Zeros), steps: Arc::default() }
    }

    pub(crate) fn with(self, forgery: Forgery) -> Self {
        Self { forgery: Some(forgery), ..self }
    }
}

impl Behaviour for FalseShares {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        match task {
            Task::Steps(task) => {
                tokio::spawn(follow(
                    machine.duplicate(),
                    self.coordinators.clone(),
                    (task, self.forgery),
                    Arc::clone(&self.steps),
                ));
                None
            }
            Task::Check(v1::CheckTask { job, attempt, .. }) => {
                let reason = "internal".to_owned();
                Some(Kind::TaskFailed(v1::TaskFailed {
                    job,
                    attempt,
                    reason,
                    ..Default::default()
                }))
            }
            _ => None,
        }
    }

    /// Supplies the steps of a job's first segment.
    fn own_input(&self, input: Input) -> Option<Vec<u8>> {
        let steps = self.steps.lock().unwrap();
        match input {
            Input::File(_) => None,
            Input::Records => {
                let records = steps
                    .iter()
                    .take(SEGMENT_STEPS)
                    .map(|(of, _)| v1::CompletedStep::from(of).encode_to_vec());
                Some(v1::StepRecords { records: records.collect() }.encode_to_vec())
            }
            Input::Total(step) => {
                Some(steps.get(step as usize)?.1.iter().flat_map(|of| of.to_le_bytes()).collect())
            }
        }
    }
}

/// A member that computes no shares, and contradicts those that it checks. It reports a check only once
/// `release` has a permit.
pub(crate) struct FalseChecks {
    member: FalseShares,
    release: Arc<Semaphore>,
}

impl FalseChecks {
    pub(crate) fn new(coordinators: Vec<String>, release: Arc<Semaphore>) -> Self {
        Self { member: FalseShares { forgery: None, ..FalseShares::new(coordinators) }, release }
    }
}

impl Behaviour for FalseChecks {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        let Task::Check(v1::CheckTask { job, attempt, round, .. }) = task else {
            return self.member.respond(machine, task).await;
        };
        let _permit = self.release.acquire().await.unwrap();
        // The job has at most 16 steps, so that one of them is checked.
        let opening = ShareOpening { claim: [1; 32], traces: vec![[2; 32]], path: Vec::new() };
        let openings = vec![(&opening).into()];
        let report = v1::SharesChecked { job, attempt, round, openings, ..Default::default() };
        Some(Kind::SharesChecked(report))
    }

    fn own_input(&self, input: Input) -> Option<Vec<u8>> {
        self.member.own_input(input)
    }
}

/// The number of steps in a full segment of the tests' jobs.
const SEGMENT_STEPS: usize = 32;

type Exchange = (mpsc::UnboundedSender<v1::MemberMessage>, Streaming<v1::AggregatorMessage>);

/// Opens a stream to whichever coordinator is the aggregator.
async fn attach(machine: &Machine, coordinators: &[String], job: &[u8], attempt: u32) -> Exchange {
    for address in coordinators.iter().cycle() {
        let claim = v1::ReadClaim { subject: job.to_vec(), job: job.to_vec() }.encode_to_vec();
        let claim = machine.signer.seal(
            machine.cluster_id,
            GRADIENTS,
            random().unwrap(),
            expires_ms(),
            claim,
        );
        let attach =
            v1::Attach { job: job.to_vec(), claim: Some(claim), attempt, ..Default::default() };
        let (sender, mut queue) = mpsc::unbounded_channel();
        sender.send(v1::MemberMessage { kind: Some(Sent::Attach(attach)) }).unwrap();
        let mut client = GradientsClient::connect(format!("http://{address}")).await.unwrap();
        let messages = futures::stream::poll_fn(move |context| queue.poll_recv(context));
        if let Ok(incoming) = client.exchange(messages).await {
            return (sender, incoming.into_inner());
        }
    }
    unreachable!("the cycle of coordinators does not end")
}

/// Adds an example to a share as a forger does.
fn add(share: &mut Share, model: &mut Transformer, example: PlacedExample<'_>, forgery: Forgery) {
    let example = match (forgery, example) {
        (Forgery::Zeros, _) => return,
        (Forgery::PickedSamples, PlacedExample::Objective(of, place, tokens)) => {
            let draws =
                [1, 2].map(|draw| ObjectiveExample { seed: sha256(&[&of.seed, &[draw]]), ..of });
            let best = draws.into_iter().max_by_key(|draw| {
                model.evaluate_objective(tokens, &[*draw], &mut Unthrottled).unwrap().tally.score_e6
            });
            PlacedExample::Objective(best.unwrap(), place, tokens)
        }
        _ => example,
    };
    share.add(model, example, &mut |_, _| {}, &mut Unthrottled).unwrap();
}

/// Follows a job from its first step until the aggregator ends the stream.
async fn follow(
    machine: Machine,
    coordinators: Vec<String>,
    (task, forgery): (v1::StepsTask, Option<Forgery>),
    seen: Steps,
) -> Option<()> {
    let wire = task.context?;
    let context = Context {
        spec: wire.spec?.try_into().unwrap(),
        job: wire.job.clone().try_into().unwrap(),
        beacon: wire.beacon.try_into().unwrap(),
    };
    let spec = &context.spec;
    let data = machine.fetch(&wire.job, &spec.dataset).await?;
    let tokens = TokenDataset::parse(&data, spec.language()?).unwrap();
    let run = TrainingRun::new(&context, &tokens);
    let mut base = Vec::new();
    for file in run.language.base.iter().flat_map(|base| &base.files) {
        base.push(machine.fetch(&wire.job, &file.sha256).await?);
    }
    let base: Vec<&[u8]> = base.iter().map(Vec::as_slice).collect();
    let mut model = Transformer::new(run.language, &base, None, &run.weights_seed(), 1).unwrap();
    let mut first_model = model.fork(1);
    let lengths = |step: u32| run.sampler().batch(step.into(), 0).work();
    let report = |model: &mut Transformer, round: u32, records: &[StepRecord]| {
        let StepCheckpoint { weights, optimiser } = StepCheckpoint::of(model);
        let losses: Vec<u64> = records.iter().map(StepRecord::loss).collect();
        let evaluated =
            checkpoint::evaluate(&run, &mut model.fork(1), (&weights, &losses), &mut Unthrottled);
        let (entries, waited_ms) = segment_rewards(run.language, records);
        let (reading, _) = append_to_excerpt(evaluated.unwrap().unwrap(), (&entries, waited_ms));
        let tally = records.iter().map(StepRecord::tally).sum();
        let work = match run.language.options.objective.is_sft() {
            true => contributions(records, |step, at| lengths(step)[at as usize].into()),
            false => tallied_contributions(records, run.language.work_max()),
        };
        Kind::CheckpointReached(Box::new(v1::CheckpointReached {
            job: wire.job.clone(),
            attempt: task.attempt,
            round,
            weights: sha256(&[&weights]).to_vec(),
            optimiser: sha256(&[&optimiser]).to_vec(),
            reading: Some(reading.with_steps(tally).into()),
            record: record_hash(records).to_vec(),
            contributions: work.iter().map(Into::into).collect(),
            endorses: true,
            cpu_us: 0,
            signature: None,
        }))
    };

    let (sender, mut incoming) = attach(&machine, &coordinators, &wire.job, task.attempt).await;
    let send = |kind| sender.send(v1::MemberMessage { kind: Some(kind) }).ok();
    let announce = |step: u32| {
        if forgery.is_none() {
            return Some(());
        }
        let next_tokens = if step + 1 < spec.steps() { lengths(step + 1) } else { Vec::new() };
        send(Sent::Ready(v1::StepReady {
            step,
            tokens: lengths(step),
            next_tokens,
            backlog_tokens: 0,
        }))
    };
    let (mut codec, mut total) = (BlockCodec::default(), vec![0; model.parameters()]);
    assert!(total.len() <= BLOCK_VALUES, "the script handles a single block");
    let (mut records, mut faked) = (Vec::new(), BTreeSet::new());
    submit_to_any(&coordinators, machine.seal(report(&mut model, 0, &[]))).await;
    loop {
        match incoming.message().await.ok()??.kind? {
            Received::Attached(_) => announce(0)?,
            Received::Deal(v1::ExampleDeal { step, generation, mut examples }) => {
                examples.retain(|example| faked.insert((step, generation, *example)));
                for (index, &example) in examples.iter().enumerate() {
                    let last = index + 1 == examples.len();
                    send(Sent::Started(v1::ExampleStarted { step, generation, example, last }))?;
                }
                if let Some(forgery) = forgery.filter(|_| !examples.is_empty()) {
                    examples.sort_unstable();
                    let machine = machine_id(&machine.cluster_id, &machine.signer.public_key());
                    let (mut sums, batch) =
                        (Share::new(total.len()), run.sampler().batch(step.into(), 0));
                    sums.restart(digest_salt(&context.job, &machine, step));
                    let used =
                        if forgery == Forgery::OldAdapter { &mut first_model } else { &mut model };
                    examples.iter().for_each(|at| add(&mut sums, used, batch.placed(*at), forgery));
                    let data = codec.encode(sums.sums()).0;
                    let (mut share, _) = sums.record(machine, codec.hash(sums.sums()));
                    share.rewards = vec![2; examples.len() * run.language.reward_entry_bytes()];
                    share.examples = examples;
                    share.tally.score_e6 += i64::from(forgery == Forgery::InflatedReward) * 100_000;
                    send(Sent::Block(v1::GradientBlock { step, generation, index: 0, data }))?;
                    send(Sent::ShareEnd(v1::ShareEnd {
                        step,
                        generation,
                        share: Some((&share).into()),
                        samples: Vec::new(),
                    }))?;
                }
            }
            Received::Completed(step) => records.push(StepRecord::try_from(step).unwrap()),
            Received::Block(v1::GradientBlock { step, data, .. }) => {
                codec.decode(&data, u32::MAX, &mut total).unwrap();
                seen.lock().unwrap().push((records.last()?.clone(), total.clone()));
                steps::apply(&run, &mut model, step, &mut total, &mut Unthrottled).unwrap();
                let round = (step + 1).div_ceil(spec.steps_per_round);
                if step + 1 == spec.steps_before(round) {
                    let reached = report(&mut model, round, &std::mem::take(&mut records));
                    submit_to_any(&coordinators, machine.seal(reached)).await;
                }
                if step + 1 < spec.steps() {
                    announce(step + 1)?;
                }
            }
            Received::Restore(_) | Received::Rewards(_) => {}
        }
    }
}
