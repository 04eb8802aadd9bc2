//! The stream to the job's aggregator (`gradients.proto`). The member finds the aggregator by
//! asking each coordinator in turn, and reconnects for as long as its lease lasts.

use super::board::{Board, Connection, Interruption};
use crate::{
    agent::Steps,
    artifacts::blocking,
    coordinators::Backoff,
    run::{failure::Failure, job::Job},
};
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_encryption::TAG_BYTES;
use matrixai_gradients::{BLOCK_BYTES_MAX, block_count};
use matrixai_proto::v1::{
    self, aggregator_message::Kind as Received, command, gradients_client::GradientsClient,
    member_message::Kind,
};
use matrixai_protocol::{spec::ROUNDS_MAX, steps::StepRecord};
use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::{Status, Streaming, transport::Channel};

/// The time within which a coordinator must accept or refuse a stream.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(5);
/// The head start that each coordinator has over the next one in the order of preference.
const CONNECT_STAGGER: Duration = Duration::from_millis(100);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The time without an aggregator after which the member tells the ledger, and tells it again.
const COMPLAINT_INTERVAL: Duration = Duration::from_secs(4);
/// The number of totals that may wait to be applied. A member that catches up receives them no
/// faster than it can use them.
const UNAPPLIED_MAX: u32 = 2;

/// The reports that a lease's aggregator cannot be reached.
#[derive(Debug)]
pub(super) struct Complaints<'a> {
    job: &'a Job,
    report: v1::AggregatorLost,
    /// The part number of the next report. The lower ones belong to checkpoints.
    part: AtomicU32,
}

impl<'a> Complaints<'a> {
    pub(super) fn new(job: &'a Job, task: &Steps) -> Self {
        let report = v1::AggregatorLost { job: task.context.job.to_vec(), attempt: task.attempt };
        Self { job, report, part: AtomicU32::new(ROUNDS_MAX + 1) }
    }

    pub(super) async fn report(&self) -> Result<(), Failure> {
        let part = self.part.fetch_add(1, Ordering::Relaxed);
        self.job.report(part, command::Kind::AggregatorLost(self.report.clone()), None, 0).await
    }

    async fn repeat(&self) -> Failure {
        loop {
            tokio::time::sleep(COMPLAINT_INTERVAL).await;
            if let Err(failure) = self.report().await {
                return failure;
            }
        }
    }
}

/// An open stream to the aggregator.
struct Exchange {
    /// The aggregator's first message, until it has been handled.
    first: Option<Received>,
    incoming: Streaming<v1::AggregatorMessage>,
    /// The queue for the foreground thread's messages, which never hold more than a share.
    outgoing: mpsc::UnboundedSender<v1::MemberMessage>,
    /// The queue for restored steps, which is bounded because they are read from disk.
    restored: mpsc::Sender<v1::MemberMessage>,
    /// The `next_step` with which the member attached.
    attached_at: u32,
}

/// Keeps the board connected to the aggregator, until the member cannot follow it any more.
pub(super) async fn run(
    job: &Job,
    board: &Arc<Board>,
    complaints: &Complaints<'_>,
) -> Result<Infallible, Interruption> {
    let mut number = 0;
    loop {
        let exchange = tokio::select! {
            exchange = find_aggregator(job, board) => exchange,
            failure = complaints.repeat() => return Err(failure.into()),
        };
        number += 1;
        let ended = receive(board, exchange, number).await;
        board.update(|state| state.connection = None);
        ended?;
        tracing::info!("the stream to the aggregator has ended; reconnecting");
        tokio::time::sleep(BACKOFF_MIN).await;
    }
}

async fn find_aggregator(job: &Job, board: &Board) -> Exchange {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        // The connections are made concurrently, so that an unreachable coordinator does not delay
        // the search. The streams are opened one at a time, because two addresses may lead to the
        // aggregator, where a second stream would replace the first.
        let coordinators = (0..).zip(job.env.coordinators.preferred_first());
        let mut channels: FuturesUnordered<_> = coordinators
            .map(|(index, coordinator)| async move {
                tokio::time::sleep(CONNECT_STAGGER * index).await;
                coordinator.target.clone().with_keep_alive().connect().await.ok()
            })
            .collect();
        while let Ok(Some(channel)) = timeout(ATTACH_TIMEOUT, channels.next()).await {
            let Some(channel) = channel else { continue };
            match timeout(ATTACH_TIMEOUT, attach(job, board, channel)).await {
                Ok(Ok(exchange)) => return exchange,
                Ok(Err(status)) => tracing::debug!(%status, "a coordinator has refused the stream"),
                Err(_) => tracing::debug!("a coordinator has not answered the stream"),
            }
        }
        tokio::time::sleep(backoff.next()).await;
    }
}

/// Opens a stream. The channel is the stream's own, so that gradients delay neither the session's
/// heartbeats nor its reports.
async fn attach(job: &Job, board: &Board, channel: Channel) -> Result<Exchange, Status> {
    let claim = job.env.sealer.gradients(board.context.job);
    let claim = claim.map_err(|error| Status::internal(error.to_string()))?;
    let (next_step, previous_record) = {
        let state = board.lock();
        let previous = state.records.last_key_value().map(|(_, record)| record.hash().to_vec());
        (state.next_step, previous.unwrap_or_default())
    };
    let attach = v1::Attach {
        job: board.context.job.to_vec(),
        claim: Some(claim),
        attempt: board.attempt,
        next_step,
        previous_record,
    };
    let ((outgoing, own), (restored, earlier)) = (mpsc::unbounded_channel(), mpsc::channel(4));
    let later =
        futures::stream::select(UnboundedReceiverStream::new(own), ReceiverStream::new(earlier));
    let messages = futures::stream::iter([message(Kind::Attach(attach))]).chain(later);
    let mut incoming = GradientsClient::new(channel).exchange(messages).await?.into_inner();
    // A proxy or a dishonest coordinator may open the stream, and then end it or stay silent. If that counted as success,
    // every search would stop there.
    let first =
        incoming.message().await?.ok_or_else(|| Status::unavailable("the stream is empty"))?.kind;
    Ok(Exchange { first, incoming, outgoing, restored, attached_at: next_step })
}

/// Handles the aggregator's messages, and returns when the stream has ended.
async fn receive(
    board: &Arc<Board>,
    mut exchange: Exchange,
    number: u64,
) -> Result<(), Interruption> {
    while let Some(received) = next(&mut exchange).await {
        match received {
            Received::Attached(v1::Attached { diverged: true }) => {
                return Err(Interruption::Diverged);
            }
            Received::Attached(_) => {
                let connection = Connection {
                    number,
                    sender: exchange.outgoing.clone(),
                    deal: None,
                    rewards: None,
                };
                board.update(|state| state.connection = Some(connection));
            }
            Received::Deal(deal) => {
                let batch = board.spec().batch;
                if deal.examples.len() > batch as usize
                    || deal.examples.iter().any(|at| *at >= batch)
                {
                    return Err(Interruption::BadAggregator("a deal exceeds the batch"));
                }
                board.update(|state| {
                    if let Some(connection) = &mut state.connection {
                        connection.deal = Some(deal);
                    }
                });
            }
            Received::Rewards(rewards) => board.update(|state| {
                if let Some(connection) = &mut state.connection {
                    connection.rewards = Some(rewards);
                }
            }),
            Received::Completed(step) => receive_total(board, &mut exchange, step).await?,
            Received::Block(_) => return Err(Interruption::BadAggregator("a block has no step")),
            Received::Restore(request) => restore(board, &exchange, request.first).await?,
        }
    }
    Ok(())
}

async fn next(exchange: &mut Exchange) -> Option<Received> {
    if let Some(first) = exchange.first.take() {
        return Some(first);
    }
    loop {
        let received = exchange.incoming.message().await;
        let received =
            received.inspect_err(|status| tracing::debug!(%status, "the stream has failed"));
        // A message of a kind that this version does not know is skipped.
        if let Some(kind) = received.ok()??.kind {
            return Some(kind);
        }
    }
}

/// Receives the blocks of a step's total and stores them, unless the stream ends first.
async fn receive_total(
    board: &Arc<Board>,
    exchange: &mut Exchange,
    mut step: v1::CompletedStep,
) -> Result<(), Interruption> {
    // The ledger refuses a report with a signature of another length.
    let signature = step.signature.take().filter(|of| of.signature.len() == 64);
    let (spec, expected) = (board.spec(), board.lock().next_step);
    let record = StepRecord::try_from(step)
        .ok()
        .filter(|record| {
            record.step == expected && expected < spec.steps() && record.is_valid(spec.batch)
        })
        .ok_or(Interruption::BadAggregator("a step's record is invalid"))?;
    board.applied.subscribe().wait_for(|applied| expected - applied < UNAPPLIED_MAX).await.ok();
    let mut blocks = Vec::new();
    while blocks.len() < board.blocks_of(&record) {
        match next(exchange).await {
            Some(Received::Block(block)) if block.data.len() <= BLOCK_BYTES_MAX + TAG_BYTES => {
                blocks.push(block.data)
            }
            Some(_) => return Err(Interruption::BadAggregator("a total is incomplete")),
            None => return Ok(()),
        }
    }
    let mut sent = std::mem::take(&mut board.lock().sent_blocks);
    for (share, received) in
        record.shares.iter().zip(blocks.chunks_mut(block_count(spec.parameters() as usize)))
    {
        if let Some(own) = sent.get_mut(&share.sum).filter(|_| received.iter().all(Vec::is_empty)) {
            received.swap_with_slice(own);
        }
    }
    let stored = Arc::clone(board);
    blocking(move || stored.files.write_total(expected, &blocks)).await?;
    board.update(|state| {
        state.records.insert(expected, record);
        state.signatures.extend(signature.map(|signature| (expected, signature)));
        state.next_step = expected + 1;
    });
    Ok(())
}

/// Sends a new aggregator the steps that this member has, beginning with `first`.
async fn restore(board: &Arc<Board>, exchange: &Exchange, first: u32) -> Result<(), Failure> {
    for step in first..exchange.attached_at {
        let Some(record) = board.lock().records.get(&step).map(v1::CompletedStep::from) else {
            break;
        };
        let record =
            v1::CompletedStep { signature: board.lock().signatures.get(&step).cloned(), ..record };
        let stored = Arc::clone(board);
        let blocks = (0..).zip(blocking(move || stored.files.read_total(step)).await?);
        let blocks = blocks.map(|(index, data)| {
            Kind::Block(v1::GradientBlock { step, generation: 0, index, data })
        });
        for kind in [Kind::Restored(record)].into_iter().chain(blocks) {
            if exchange.restored.send(message(kind)).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

const fn message(kind: Kind) -> v1::MemberMessage {
    v1::MemberMessage { kind: Some(kind) }
}
