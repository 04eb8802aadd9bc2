//! The task of one member's stream. It validates and assembles the member's gradients before the
//! job's task sees them, and sends totals and deals as fast as the member reads them.
//!
//! A stream holds at most one unfinished share or restored total, and a few outgoing blocks.

use super::{
    gradient::{Assembly, CodedGradient, GradientContext, storage_error},
    retained::{RetainedSteps, SummedStep},
    storage::SpillFile,
};
use futures::{StreamExt as _, stream::BoxStream};
use matrixai_gradients::dealing::{Deal, ReadyReport};
use matrixai_proto::v1::{
    AggregatorMessage, Attach, Attached, CompletedStep, ExampleDeal, ExampleStarted, GradientBlock,
    GroupRewards, MemberMessage, RestoreSteps, ShareEnd, StepReady, StepSignature, TrainingSample,
    aggregator_message::Kind as Outgoing, member_message::Kind as Incoming,
};
use matrixai_protocol::{
    language::SampledGroup,
    steps::{ShareRecord, StepRecord},
};
use matrixai_state::ids::MachineId;
use std::{convert::Infallible, sync::Arc};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// The maximum number of messages queued for a member, including the stream's final status.
const OUTGOING_MAX: usize = 4;

type Inbound = BoxStream<'static, Result<MemberMessage, Status>>;
type Outbound = mpsc::Sender<Result<AggregatorMessage, Status>>;

/// The stream of an authenticated member, whose first message has been read.
pub(crate) struct Attachment {
    pub(super) machine: MachineId,
    pub(super) attach: Attach,
    inbound: Inbound,
    outbound: Outbound,
}

/// The job task's instructions for a stream. Only the newest ones matter.
#[derive(Debug, Clone, Default)]
pub(super) struct Control {
    /// Whether the member's steps are known to be the aggregator's, so that it can be sent totals.
    pub(super) is_following: bool,
    pub(super) deal: Option<Deal>,
    /// The first step that the member is asked to restore.
    pub(super) restore: Option<u32>,
    /// The answer to the member's newest group.
    pub(super) rewards: Option<GroupRewards>,
    /// The status with which the stream ends.
    pub(super) end: Option<Status>,
}

/// A validated message from a member.
#[derive(Debug)]
pub(super) enum Report {
    Ready(ReadyReport),
    Started(ExampleStarted),
    /// A block of a share of this generation has arrived.
    Block(u32),
    Share {
        generation: u32,
        record: ShareRecord,
        sum: CodedGradient,
        samples: Vec<TrainingSample>,
    },
    /// The member waits for the buyer's rewards. The job's task validates the group.
    Sampled(SampledGroup),
    /// This many bytes of a restored total have arrived.
    Restoring(usize),
    Restored(SummedStep),
    Closed,
}

/// A stream's view of its job.
#[derive(Debug, Clone)]
pub(super) struct Connection {
    /// The number that distinguishes this stream from the job's others.
    pub(super) id: u64,
    pub(super) context: Arc<GradientContext>,
    pub(super) control: watch::Receiver<Control>,
    pub(super) steps: watch::Receiver<RetainedSteps>,
    pub(super) reports: mpsc::Sender<(u64, Report)>,
}

struct Reader {
    connection: Connection,
    machine: MachineId,
    /// The share that is arriving, and its generation.
    share: Option<(u32, Assembly)>,
    /// The step that is being restored.
    restoring: Option<(StepRecord, Option<StepSignature>, Assembly)>,
    restored_spill: Arc<SpillFile>,
}

/// Returns the status for a stream whose job has been rolled back, finished or moved.
pub(super) fn superseded() -> Status {
    Status::unavailable(
        "the job was rolled back, has ended or has another aggregator: attach again",
    )
}

impl Attachment {
    /// Wraps a member's stream, and returns the stream of the replies too.
    pub(crate) fn new(
        machine: MachineId,
        attach: Attach,
        inbound: Inbound,
    ) -> (Self, ReceiverStream<Result<AggregatorMessage, Status>>) {
        let (outbound, replies) = mpsc::channel(OUTGOING_MAX);
        (Self { machine, attach, inbound, outbound }, ReceiverStream::new(replies))
    }

    /// Ends the stream with an error.
    pub(super) fn refuse(self, status: Status) {
        // The channel is empty, so sending fails only if the member has already gone.
        let _ = self.outbound.try_send(Err(status));
    }

    /// Tells the member to start again from the verified checkpoint, and ends the stream.
    pub(super) fn report_divergence(self) {
        let kind = Some(Outgoing::Attached(Attached { diverged: true }));
        // The channel is empty, so sending fails only if the member has already gone.
        let _ = self.outbound.try_send(Ok(AggregatorMessage { kind }));
    }

    /// Serves the stream until either side ends it.
    pub(super) async fn serve(self, connection: Connection) {
        let Self { machine, attach, inbound, outbound } = self;
        // The slot for the final status is reserved first, because the member may stop reading.
        if let Ok(slot) = outbound.reserve().await {
            let restored_spill = connection.context.storage.spill_file();
            let (share, restoring, mut control) = (None, None, connection.control.clone());
            let reader = Reader {
                connection: connection.clone(),
                machine,
                share,
                restoring,
                restored_spill,
            };
            let ended = async {
                let control = control.wait_for(|control| control.end.is_some()).await;
                control.ok().and_then(|control| control.end.clone()).unwrap_or_else(superseded)
            };
            let status = tokio::select! {
                biased;
                status = ended => Some(status),
                Err(status) = connection.clone().write(attach.next_step, &outbound) => Some(status),
                result = reader.run(inbound) => result.err(),
                () = outbound.closed() => None,
            };
            if let Some(status) = status {
                tracing::debug!(%machine, reason = status.message(), "a gradient stream ended");
                slot.send(Err(status));
            }
        }
        // Sending fails only if the job has ended, and then nobody needs to know.
        let _ = connection.report(Report::Closed).await;
    }
}

impl Connection {
    async fn report(&self, report: Report) -> Result<(), Status> {
        self.reports.send((self.id, report)).await.map_err(|_| superseded())
    }

    /// Sends the totals from step `position` on, and the deals of the step after the newest total.
    async fn write(mut self, mut position: u32, outbound: &Outbound) -> Result<Infallible, Status> {
        send(outbound, Outgoing::Attached(Attached { diverged: false })).await?;
        let (mut sent_deal, mut sent_restore, mut sent_rewards) = (None, None, None);
        loop {
            let control = self.control.borrow_and_update().clone();
            let (first, next) = {
                let steps = self.steps.borrow_and_update();
                (steps.first(), steps.get(position))
            };
            if position < first {
                return Err(Status::aborted(
                    "the machine has fallen behind the last verified checkpoint: attach again",
                ));
            }
            if let Some(step) = next.filter(|_| control.is_following) {
                self.send_step(&step, outbound).await?;
                position += 1;
                continue;
            }
            if let Some(first) = control.restore.filter(|_| control.restore != sent_restore) {
                send(outbound, Outgoing::Restore(RestoreSteps { first })).await?;
                sent_restore = control.restore;
            }
            if let Some(rewards) = control.rewards.filter(|of| sent_rewards.as_ref() != Some(of)) {
                send(outbound, Outgoing::Rewards(rewards.clone())).await?;
                sent_rewards = Some(rewards);
            }
            let is_new = |deal: &Deal| deal.step == position && sent_deal.as_ref() != Some(deal);
            if let Some(deal) = control.deal.filter(is_new) {
                let Deal { step, generation, examples, .. } = deal.clone();
                send(outbound, Outgoing::Deal(ExampleDeal { step, generation, examples })).await?;
                sent_deal = Some(deal);
            }
            let changed = tokio::select! {
                changed = self.control.changed() => changed,
                changed = self.steps.changed() => changed,
            };
            changed.map_err(|_| superseded())?;
        }
    }

    async fn send_step(&self, summed: &SummedStep, outbound: &Outbound) -> Result<(), Status> {
        let completed =
            CompletedStep { signature: summed.signature.clone(), ..(&summed.record).into() };
        send(outbound, Outgoing::Completed(completed)).await?;
        for (index, block) in summed.total.iter().enumerate() {
            let data = if summed.senders.get(index / self.context.blocks()) == Some(&self.id) {
                // An empty block tells the member to use its own copy.
                Vec::new()
            } else if let Some(data) = block.cached() {
                data
            } else {
                let block = Arc::clone(block);
                self.context.blocking(move |_| block.read()).await.map_err(storage_error)?
            };
            self.context.metrics.gradient_sent_bytes.inc_by(data.len() as u64);
            let (step, index) = (summed.record.step, index as u32);
            send(outbound, Outgoing::Block(GradientBlock { step, generation: 0, index, data }))
                .await?;
        }
        Ok(())
    }

    /// Whether a step and a generation are those of the member's newest deal.
    fn is_current(&self, step: u32, generation: u32) -> bool {
        let control = self.control.borrow();
        control.deal.as_ref().is_some_and(|deal| (deal.step, deal.generation) == (step, generation))
    }
}

async fn send(outbound: &Outbound, kind: Outgoing) -> Result<(), Status> {
    let sent = outbound.send(Ok(AggregatorMessage { kind: Some(kind) })).await;
    sent.map_err(|_| Status::cancelled("the machine has closed the stream"))
}

impl Reader {
    async fn run(mut self, mut inbound: Inbound) -> Result<(), Status> {
        while let Some(message) = inbound.next().await {
            let report = match message?.kind {
                Some(Incoming::Ready(StepReady { step, tokens, next_tokens, backlog_tokens })) => {
                    Some(Report::Ready(ReadyReport { step, tokens, next_tokens, backlog_tokens }))
                }
                Some(Incoming::Started(started)) => Some(Report::Started(started)),
                Some(Incoming::Block(block)) => self.add_block(block).await?,
                Some(Incoming::ShareEnd(end)) => self.finish_share(end)?,
                Some(Incoming::Restored(record)) => self.begin_restored(record).map(|()| None)?,
                Some(Incoming::Sampled(group)) => Some(Report::Sampled(group.into())),
                Some(Incoming::Attach(_)) => {
                    return Err(Status::invalid_argument("a stream has only one Attach message"));
                }
                // A newer release may send kinds of messages that this one does not know.
                None => None,
            };
            let dealt = self.connection.control.borrow().deal.as_ref().map(|deal| deal.generation);
            self.share.take_if(|(generation, _)| dealt != Some(*generation));
            if let Some(report) = report {
                self.connection.report(report).await?;
            }
        }
        Ok(())
    }

    async fn add_block(&mut self, block: GradientBlock) -> Result<Option<Report>, Status> {
        let (context, bytes) = (&self.connection.context, block.data.len());
        context.metrics.gradient_received_bytes.inc_by(bytes as u64);
        if let Some((record, signature, mut total)) = self.restoring.take() {
            total.add(context, block).await?;
            self.connection.report(Report::Restoring(bytes)).await?;
            if !total.is_complete() {
                self.restoring = Some((record, signature, total));
                return Ok(None);
            }
            let total = total.finish(context, context.batch as usize, &record.total)?;
            return Ok(Some(Report::Restored(SummedStep {
                record,
                total,
                signature,
                senders: Vec::new(),
            })));
        }
        let generation = block.generation;
        if !self.connection.is_current(block.step, generation) {
            return Ok(None);
        }
        self.share.take_if(|(of, _)| *of != generation);
        let begin = || (generation, Assembly::new(context, 1, context.storage.spill_file()));
        self.share.get_or_insert_with(begin).1.add(context, block).await?;
        Ok(Some(Report::Block(generation)))
    }

    fn finish_share(&mut self, end: ShareEnd) -> Result<Option<Report>, Status> {
        let (context, generation) = (&self.connection.context, end.generation);
        if !self.connection.is_current(end.step, generation) {
            return Ok(None);
        }
        let record = end.share.and_then(|share| ShareRecord::try_from(share).ok());
        let record = record
            .filter(|record| record.machine == self.machine.0 && record.is_valid(context.batch))
            .ok_or_else(|| {
                Status::invalid_argument("the share's record is malformed or names another machine")
            })?;
        let (_, sum) = self
            .share
            .take_if(|(of, _)| *of == generation)
            .ok_or_else(|| Status::invalid_argument("the share has no blocks"))?;
        let sum = sum.finish(context, record.examples.len(), &record.sum)?;
        Ok(Some(Report::Share { generation, record, sum, samples: end.samples }))
    }

    fn begin_restored(&mut self, mut record: CompletedStep) -> Result<(), Status> {
        let signature = record.signature.take();
        let context = &self.connection.context;
        if self.connection.control.borrow().restore.is_none() || self.restoring.is_some() {
            return Err(Status::invalid_argument("the aggregator does not expect a step's record"));
        }
        let record = StepRecord::try_from(record).ok().filter(|of| of.is_valid(context.batch));
        let record = record.ok_or_else(|| Status::invalid_argument("the record is malformed"))?;
        let total =
            Assembly::new(context, context.gradients_in(&record), Arc::clone(&self.restored_spill));
        self.restoring = Some((record, signature, total));
        Ok(())
    }
}
