//! Tests of a job's task, with fake members that exchange messages with it in the same process.
#![allow(clippy::unwrap_used)]

use super::*;
use futures::{StreamExt as _, future::join_all};
use matrixai_gradients::{BLOCK_VALUES, BlockCodec};
use matrixai_proto::v1::{
    AggregatorMessage, Attach, Attached, ExampleDeal, GradientBlock, MemberMessage, RestoreSteps,
    ShareEnd, StepReady, aggregator_message::Kind as Reply, member_message::Kind,
};
use matrixai_protocol::{
    language::{AdamW, Decoder, Family, LanguageSpec, RateDecay, RateSchedule},
    spec::TrainingSpec,
    steps::{LOSS_UNITS, ShareRecord, StepRecord, gradient_limit},
};
use matrixai_state::{ids::MachineId, steps::StepMember};
use std::{collections::BTreeSet, time::Duration};
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::Code;

const CLUSTER: [u8; 32] = [3; 32];
const JOB: JobId = JobId([9; 20]);
const BATCH: u32 = 6;
const ALL: [u32; BATCH as usize] = [0, 1, 2, 3, 4, 5];

/// Returns a job of twelve segments of one step, whose gradients have two blocks.
fn spec() -> TrainingSpec {
    let decoder = Decoder {
        family: Family::Llama,
        vocabulary: 4096,
        positions: 16,
        width: 32,
        layers: 1,
        heads: 2,
        key_heads: 2,
        head_width: 16,
        inner: 64,
        norm_epsilon_e12: 10_000_000,
        rotary_base: 10_000,
        biased: Vec::new(),
        tied: true,
        features: Default::default(),
    };
    let schedule = RateSchedule {
        peak_e12: 1,
        floor_e12: 0,
        decline: RateDecay::Constant,
        steps: 12,
        warmup_steps: 0,
        round_warmup_steps: 0,
    };
    let language = LanguageSpec {
        decoder,
        base: None,
        lora: None,
        optimiser: AdamW::default(),
        schedule,
        sequence: 16,
        mean_tokens: 10,
        watched: 4,
        patience: 0,
        papers: None,
        options: Default::default(),
    };
    TrainingSpec::of_language(language, b"tokens", BATCH, 1).step_synchronous(true, 1)
}

/// Returns the sum of some examples' gradients.
fn gradient(step: u32, examples: &[u32]) -> Vec<i32> {
    let mut values = vec![0; spec().language().unwrap().trainable_parameters() as usize];
    for &example in examples {
        values[0] -= gradient_limit(BATCH);
        values[1 + example as usize] += step.cast_signed() + 1;
        values[BLOCK_VALUES + 5] += 100 * example.cast_signed();
    }
    values
}

fn blocks(step: u32, generation: u32, values: &[i32]) -> Vec<GradientBlock> {
    let block = |(index, block)| {
        let data = BlockCodec::default().encode(block).0;
        GradientBlock { step, generation, index, data }
    };
    (0..).zip(values.chunks(BLOCK_VALUES)).map(block).collect()
}

struct Fixture {
    aggregator: Aggregator,
    handle: JobHandle,
    job: StepJob,
    index: u64,
    _directory: tempfile::TempDir,
}

struct FakeMember {
    machine: MachineId,
    sender: mpsc::UnboundedSender<Result<MemberMessage, Status>>,
    replies: ReceiverStream<Result<AggregatorMessage, Status>>,
}

impl Fixture {
    /// Starts a job whose members are the machines from 0 on, with these relative speeds.
    fn new(speeds: &[u64]) -> Self {
        let member = |(number, speed): (u8, &u64)| StepMember {
            machine: MachineId([number; 20]),
            attempt: 1,
            computes: *speed > 0,
            speed: speed * 1_000_000,
        };
        let members = (0..).zip(speeds).map(member).collect();
        let job = StepJob {
            spec: spec(),
            epoch: 0,
            aggregator: 1,
            verified: 0,
            members,
            cluster_id: CLUSTER,
            signers: vec![(1, signer(1).public_key()), (2, signer(2).public_key())],
            is_signed: false,
            is_encrypted: false,
        };
        let directory = tempfile::tempdir().unwrap();
        let aggregator = Aggregator::new(directory.path().join("spill"), Arc::default(), signer(1));
        let (handle, _) = aggregator.open(JOB, 0, job.clone()).unwrap();
        Self { aggregator, handle, job, index: 0, _directory: directory }
    }

    fn change(&mut self, change: impl FnOnce(&mut StepJob)) {
        change(&mut self.job);
        self.index += 1;
        self.handle.update(self.index, Some(self.job.clone()));
    }

    async fn connect(&self, number: u8, next_step: u32, previous: &[u8]) -> FakeMember {
        let (machine, previous_record) = (MachineId([number; 20]), previous.to_vec());
        let attach = Attach { attempt: 1, next_step, previous_record, ..Attach::default() };
        let (sender, inbound) = mpsc::unbounded_channel();
        let inbound = Box::pin(UnboundedReceiverStream::new(inbound));
        let (attachment, replies) = Attachment::new(machine, attach, inbound);
        self.handle.attach(attachment).await.unwrap();
        FakeMember { machine, sender, replies }
    }

    async fn attach(&self, number: u8, next_step: u32, previous: &[u8]) -> FakeMember {
        let mut member = self.connect(number, next_step, previous).await;
        assert_eq!(member.next().await.unwrap(), Reply::Attached(Attached { diverged: false }));
        member.ready(next_step);
        member
    }

    async fn assert_diverged(&self, number: u8, next_step: u32, previous: &[u8]) {
        let mut member = self.connect(number, next_step, previous).await;
        assert_eq!(member.next().await.unwrap(), Reply::Attached(Attached { diverged: true }));
        assert!(member.replies.next().await.is_none());
    }
}

impl FakeMember {
    fn send(&self, kind: Kind) {
        // A test that expects the stream to end checks the status of the replies.
        let _ = self.sender.send(Ok(MemberMessage { kind: Some(kind) }));
    }

    async fn next(&mut self) -> Result<Reply, Code> {
        let reply = tokio::time::timeout(Duration::from_secs(60), self.replies.next()).await;
        reply.unwrap().unwrap().map(|reply| reply.kind.unwrap()).map_err(|status| status.code())
    }

    async fn deal(&mut self) -> ExampleDeal {
        let Ok(Reply::Deal(deal)) = self.next().await else { panic!("a deal was expected") };
        deal
    }

    /// Skips any deals, and returns the code with which the stream ends.
    async fn end(&mut self) -> Code {
        loop {
            match self.next().await {
                Ok(reply) => assert!(matches!(reply, Reply::Deal(_)), "{reply:?}"),
                Err(code) => return code,
            }
        }
    }

    fn ready(&self, step: u32) {
        let (tokens, next_tokens) = (vec![10; ALL.len()], vec![10; ALL.len()]);
        self.send(Kind::Ready(StepReady { step, tokens, next_tokens, backlog_tokens: 0 }));
    }

    fn record(&self, examples: &[u32], values: &[i32]) -> ShareRecord {
        let mut examples = examples.to_vec();
        examples.sort_unstable();
        let (loss, sum) = (examples.len() as u64 * LOSS_UNITS, BlockCodec::default().hash(values));
        ShareRecord {
            rewards: Vec::new(),
            machine: self.machine.0,
            examples,
            loss,
            sum,
            seal: [0; 32],
            tally: Default::default(),
        }
    }

    fn send_share(&self, deal: &ExampleDeal, blocks: Vec<GradientBlock>, record: &ShareRecord) {
        blocks.into_iter().rev().for_each(|block| self.send(Kind::Block(block)));
        let (step, generation, share) = (deal.step, deal.generation, Some(record.into()));
        self.send(Kind::ShareEnd(ShareEnd { step, generation, share, samples: Vec::new() }));
    }

    fn compute(&self, deal: &ExampleDeal, examples: &[u32]) {
        let values = gradient(deal.step, examples);
        let blocks = blocks(deal.step, deal.generation, &values);
        self.send_share(deal, blocks, &self.record(examples, &values));
    }

    /// Computes whatever is dealt until the step's total arrives, and checks the total.
    async fn take_step(&mut self, step: u32) -> StepRecord {
        let mut started = BTreeSet::new();
        let record = loop {
            match self.next().await.unwrap() {
                Reply::Deal(deal) => {
                    let mut examples = deal.examples.clone();
                    examples.retain(|example| started.insert((deal.generation, *example)));
                    if !examples.is_empty() {
                        self.compute(&deal, &examples);
                    }
                }
                Reply::Completed(record) => break StepRecord::try_from(record).unwrap(),
                other => panic!("{other:?} was not expected"),
            }
        };
        let total = gradient(step, &ALL);
        assert!(record.is_valid(BATCH));
        assert_eq!((record.step, record.total), (step, BlockCodec::default().hash(&total)));
        for block in blocks(step, 0, &total) {
            assert_eq!(self.next().await.unwrap(), Reply::Block(block));
        }
        self.ready(step + 1);
        record
    }

    /// Returns the record of a step that this member computed alone.
    fn own_step(&self, step: u32) -> StepRecord {
        let share = self.record(&ALL, &gradient(step, &ALL));
        StepRecord { step, total: share.sum, shares: vec![share], waited_ms: 0 }
    }

    fn restore(&self, record: &StepRecord, total: &[i32]) {
        self.send(Kind::Restored(record.into()));
        blocks(record.step, 0, total).into_iter().for_each(|block| self.send(Kind::Block(block)));
    }
}

fn signer(node: u8) -> matrixai_proto::envelope::Signer {
    matrixai_proto::envelope::Signer::from_seed([node; 32]).unwrap()
}

#[tokio::test]
async fn a_new_aggregator_restores_no_step_that_a_coordinator_has_not_signed() {
    use matrixai_proto::v1::{CompletedStep, StepSignature};
    use matrixai_protocol::steps::{record_hash, statement};
    let mut fixture = Fixture::new(&[1, 0, 0, 0, 0]);
    fixture.change(|job| job.is_signed = true);
    let mut behind = fixture.attach(0, 0, &[]).await;
    let record = behind.own_step(0);
    let signed = |key: u8, epoch: u32| {
        let statement =
            statement(&CLUSTER, &JOB.0, epoch, &record_hash(std::slice::from_ref(&record)));
        Some(StepSignature { node: 2, signature: signer(key).sign_raw(&statement).into() })
    };
    // The member that is furthest ahead is asked first.
    let offers = [(4, None), (3, signed(9, 0)), (2, signed(2, 1)), (1, signed(2, 0))];
    let mut sources = Vec::new();
    for (number, _) in &offers {
        sources.push(fixture.attach(*number, (*number).into(), &record.hash()).await);
    }
    for (source, (number, signature)) in sources.iter_mut().zip(offers) {
        assert_eq!(source.next().await.unwrap(), Reply::Restore(RestoreSteps { first: 0 }));
        source.send(Kind::Restored(CompletedStep { signature, ..(&record).into() }));
        blocks(0, 0, &gradient(0, &ALL))
            .into_iter()
            .for_each(|block| source.send(Kind::Block(block)));
        if number > 1 {
            assert_eq!(source.end().await, Code::InvalidArgument, "member {number}");
        }
    }
    assert_eq!(behind.take_step(0).await, record);
}

#[tokio::test]
async fn the_total_is_the_same_for_any_division() {
    for speeds in [&[1][..], &[1, 1], &[3, 2, 1], &[1, 0]] {
        let fixture = Fixture::new(speeds);
        let numbers = 0..speeds.len() as u8;
        let mut members = join_all(numbers.map(|number| fixture.attach(number, 0, &[]))).await;
        for step in 0..2 {
            let records = join_all(members.iter_mut().map(|member| member.take_step(step))).await;
            assert!(records.iter().all(|record| *record == records[0]));
        }
        let progress = fixture.aggregator.progress(JOB).await.unwrap();
        assert_eq!((progress.steps_done, progress.steps), (2, 12));
        assert_eq!(progress.losses_e6, [6_000_000; 2]);
        assert_eq!(progress.machines.iter().map(|machine| machine.tokens).sum::<u64>(), 120);
        for (machine, speed) in progress.machines.iter().zip(speeds) {
            assert!(machine.connected && (*speed > 0 || machine.examples == 0));
        }
    }
}

#[tokio::test]
async fn an_overlapping_share_is_refused_with_a_new_generation() {
    let fixture = Fixture::new(&[1]);
    let mut member = fixture.attach(0, 0, &[]).await;
    let first = member.deal().await;
    member.compute(&first, &[0, 1]);
    member.compute(&first, &[1, 2]);
    let mut deal = member.deal().await;
    while deal.generation == first.generation {
        deal = member.deal().await;
    }
    assert_eq!(deal.examples, [2, 3, 4, 5]);
    member.compute(&first, &[2]);
    member.compute(&deal, &deal.examples);
    let shares = member.take_step(0).await.shares.into_iter().map(|share| share.examples);
    assert_eq!(Vec::from_iter(shares), [vec![0, 1], deal.examples]);
}

#[tokio::test]
async fn a_malformed_share_ends_the_stream_and_its_examples_are_dealt_again() {
    let faults: [fn(&mut Vec<GradientBlock>, &mut ShareRecord); 8] = [
        |blocks, _| blocks[0].data.truncate(4),
        |blocks, _| blocks[0].index = 2,
        |blocks, _| blocks.push(blocks[0].clone()),
        |blocks, _| blocks.truncate(1),
        |_, record| record.sum[0] ^= 1,
        |_, record| record.machine[0] ^= 1,
        |_, record| record.examples.reverse(),
        // Five examples cannot add up to the first value of six.
        |_, record| record.examples.truncate(5),
    ];
    let fixture = Fixture::new(&[1]);
    for fault in faults {
        let mut member = fixture.attach(0, 0, &[]).await;
        let (deal, values) = (member.deal().await, gradient(0, &ALL));
        let mut blocks = blocks(0, deal.generation, &values);
        let mut record = member.record(&deal.examples, &values);
        fault(&mut blocks, &mut record);
        member.send_share(&deal, blocks, &record);
        assert_eq!(member.end().await, Code::InvalidArgument);
    }
    fixture.attach(0, 0, &[]).await.take_step(0).await;
}

#[tokio::test]
async fn a_new_aggregator_restores_steps_from_the_first_member_that_sends_valid_ones() {
    let fixture = Fixture::new(&[1, 1, 0, 0]);
    let mut behind = fixture.attach(0, 0, &[]).await;
    let records = [behind.own_step(0), behind.own_step(1)];
    let mut ahead = fixture.attach(1, 2, &records[1].hash()).await;
    let mut faulty = fixture.attach(2, 3, &[1; 32]).await;
    let mut differing = fixture.attach(3, 1, &[2; 32]).await;

    assert_eq!(faulty.next().await.unwrap(), Reply::Restore(RestoreSteps { first: 0 }));
    faulty.restore(&records[0], &gradient(7, &ALL));
    assert_eq!(faulty.end().await, Code::InvalidArgument);
    assert_eq!(ahead.next().await.unwrap(), Reply::Restore(RestoreSteps { first: 0 }));
    records.iter().for_each(|record| ahead.restore(record, &gradient(record.step, &ALL)));

    assert_eq!([behind.take_step(0).await, behind.take_step(1).await], records);
    assert_eq!(differing.end().await, Code::Aborted);
    fixture.assert_diverged(3, 1, &[2; 32]).await;
    fixture.assert_diverged(2, 3, &[1; 32]).await;
    tokio::join!(behind.take_step(2), ahead.take_step(2));
}

#[tokio::test]
async fn training_stays_within_the_window_and_old_steps_are_dropped() {
    let mut fixture = Fixture::new(&[1, 0]);
    let mut member = fixture.attach(0, 0, &[]).await;
    // This member never reads its totals, which must not hold up the other one.
    let _stalled = fixture.attach(1, 0, &[]).await;
    let mut records = Vec::new();
    for step in 0..3 {
        records.push(member.take_step(step).await);
    }
    let mut replacement = fixture.attach(0, 3, &records[2].hash()).await;
    assert_eq!(member.next().await, Err(Code::Aborted), "step 3 must not have been dealt");
    for step in 3..12 {
        fixture.change(|job| job.verified = step - 2);
        records.push(replacement.take_step(step).await);
    }
    fixture.assert_diverged(1, 0, &[]).await;
    let mut joiner = fixture.attach(1, 1, &records[0].hash()).await;
    for record in &records[1..] {
        assert_eq!(joiner.take_step(record.step).await, *record);
    }
}

#[tokio::test]
async fn streams_end_with_their_lease_their_epoch_and_their_job() {
    let mut fixture = Fixture::new(&[1, 1]);
    let (mut kept, mut lost) = tokio::join!(fixture.attach(0, 0, &[]), fixture.attach(1, 0, &[]));
    lost.deal().await;
    fixture.change(|job| job.members.truncate(1));
    assert_eq!(lost.end().await, Code::PermissionDenied);
    assert_eq!(fixture.connect(1, 0, &[]).await.end().await, Code::Unavailable);
    kept.take_step(0).await;

    fixture.change(|job| job.epoch += 1);
    assert_eq!(kept.end().await, Code::Unavailable);
    let mut member = fixture.attach(0, 0, &[]).await;
    assert_eq!(member.deal().await.step, 0);

    fixture.handle.update(u64::MAX, None);
    assert_eq!(member.end().await, Code::Unavailable);
    assert_eq!(fixture.aggregator.progress(JOB).await, None);
}
