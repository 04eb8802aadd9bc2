//! A scripted member that follows every step and reports every checkpoint correctly, but saves its
//! work by sending shares of zeros.

use crate::harness::{
    client::submit_to_any,
    machine::{Behaviour, Machine, expires_ms},
};
use matrixai_gradients::{BLOCK_VALUES, BlockCodec};
use matrixai_kernels::Unthrottled;
use matrixai_language::{
    rounds::run::TrainingRun,
    steps::{self, checkpoint, checkpoint::StepCheckpoint},
    tokens::TokenDataset,
    transformer::Transformer,
};
use matrixai_proto::{
    artifacts::Download,
    envelope::{GRADIENTS, Signer, random},
    v1::{
        self, aggregator_message::Kind as Received, assignment::Task, command::Kind,
        gradients_client::GradientsClient, member_message::Kind as Sent,
    },
};
use matrixai_protocol::{
    ids::machine_id,
    sha256,
    steps::{ShareRecord, StepRecord, contributions, record_hash},
};
use matrixai_training::Context;
use prost::Message as _;
use std::collections::BTreeSet;
use tokio::sync::mpsc;
use tonic::{Streaming, transport::Endpoint};

pub(super) struct FalseShares {
    coordinators: Vec<String>,
}

impl FalseShares {
    pub(super) const fn new(coordinators: Vec<String>) -> Self {
        Self { coordinators }
    }
}

impl Behaviour for FalseShares {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        match task {
            Task::Steps(task) => {
                let signer = Signer::from_seed(*machine.signer.seed()).unwrap();
                let machine = Machine { signer, address: machine.address.clone(), ..*machine };
                tokio::spawn(follow(machine, self.coordinators.clone(), task));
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
}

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

/// Follows a job from its first step until the aggregator ends the stream.
async fn follow(machine: Machine, coordinators: Vec<String>, task: v1::StepsTask) -> Option<()> {
    let wire = task.context?;
    let context = Context {
        spec: wire.spec?.try_into().unwrap(),
        job: wire.job.clone().try_into().unwrap(),
        beacon: wire.beacon.try_into().unwrap(),
    };
    let spec = &context.spec;
    let channel =
        Endpoint::from_shared(format!("http://{}", machine.address)).unwrap().connect_lazy();
    let mut download = Download::new(&spec.dataset, spec.dataset_bytes);
    download.connect(channel, None).await.unwrap();
    let tokens =
        TokenDataset::parse(&download.read_to_end().await.unwrap(), spec.language()?).unwrap();
    let run = TrainingRun::new(&context, &tokens);
    let mut model = Transformer::new(run.language, &[], None, &run.weights_seed(), 1).unwrap();
    let lengths = |step: u32| -> Vec<u32> {
        run.sampler().batch(step.into(), 0).iter().map(|example| example.tokens() as u32).collect()
    };
    let report = |model: &mut Transformer, round: u32, records: &[StepRecord]| {
        let StepCheckpoint { weights, optimiser } = StepCheckpoint::of(model);
        let losses: Vec<u64> = records.iter().map(StepRecord::loss).collect();
        let evaluated =
            checkpoint::evaluate(&run, &mut model.fork(1), (&weights, &losses), &mut Unthrottled);
        let work = contributions(records, |step, at| lengths(step)[at as usize].into());
        Kind::CheckpointReached(Box::new(v1::CheckpointReached {
            job: wire.job.clone(),
            attempt: task.attempt,
            round,
            weights: sha256(&[&weights]).to_vec(),
            optimiser: sha256(&[&optimiser]).to_vec(),
            reading: Some(evaluated.unwrap().unwrap().0.into()),
            record: record_hash(records).to_vec(),
            contributions: work.iter().map(Into::into).collect(),
            endorses: true,
            cpu_us: 0,
        }))
    };

    let (sender, mut incoming) = attach(&machine, &coordinators, &wire.job, task.attempt).await;
    let send = |kind| sender.send(v1::MemberMessage { kind: Some(kind) }).ok();
    let announce = |step: u32| {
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
                if !examples.is_empty() {
                    examples.sort_unstable();
                    let (data, sum) = (codec.encode(&total).0, codec.hash(&total));
                    let machine = machine_id(&machine.cluster_id, &machine.signer.public_key());
                    let share = ShareRecord { machine, examples, loss: 0, sum, seal: [1; 32] };
                    send(Sent::Block(v1::GradientBlock { step, generation, index: 0, data }))?;
                    send(Sent::ShareEnd(v1::ShareEnd {
                        step,
                        generation,
                        share: Some((&share).into()),
                    }))?;
                }
            }
            Received::Completed(step) => records.push(StepRecord::try_from(step).unwrap()),
            Received::Block(v1::GradientBlock { step, data, .. }) => {
                codec.decode(&data, u32::MAX, &mut total).unwrap();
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
            Received::Restore(_) => {}
        }
    }
}
