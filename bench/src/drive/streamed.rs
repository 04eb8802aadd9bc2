//! Load generation over streams, with one stream per connection. A broken stream is reopened and
//! its unanswered envelopes are sent again.

use super::{GRACE, LoadMode, LoadRun, PAUSE, RunStats, gather};
use crate::{people, wire};
use matrixai_proto::v1::StreamReply;
use prost::{Message as _, bytes::Bytes};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    sync::mpsc::{self, UnboundedSender},
    task::JoinSet,
    time::{sleep_until, timeout, timeout_at},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status, transport::Channel};

/// The time after which a stream without a response is reopened, because its server may be frozen.
const ANSWER_WAIT: Duration = Duration::from_secs(2);

/// Runs `Ledger.SubmitStream` on this many streams until the time is up or all envelopes have been
/// sent.
pub async fn streamed(run: LoadRun, streams: usize, mode: LoadMode) -> RunStats {
    let run = Arc::new(run);
    let (next, started) = (Arc::new(AtomicUsize::new(0)), Instant::now());
    let mut tasks = JoinSet::new();
    for number in 0..streams {
        let window = (run.clients / streams).max(1);
        let sender = Sender {
            run: run.clone(),
            mode,
            next: next.clone(),
            started,
            number,
            window,
            scheduled: None,
            waiting: BTreeMap::new(),
            stats: RunStats::default(),
        };
        tasks.spawn(sender.all());
    }
    gather(tasks, started).await
}

struct Sender {
    run: Arc<LoadRun>,
    mode: LoadMode,
    next: Arc<AtomicUsize>,
    started: Instant,
    number: usize,
    /// The maximum number of envelopes in flight under closed-loop load, where each response allows
    /// the next request.
    window: usize,
    /// The next envelope to send and its scheduled time, under open-loop (fixed-rate) load.
    scheduled: Option<(usize, Instant)>,
    /// The envelopes in flight and their start times.
    waiting: BTreeMap<usize, Instant>,
    stats: RunStats,
}

impl Sender {
    async fn all(mut self) -> RunStats {
        loop {
            let (node, channel) = self.run.route.leader_channel(self.number);
            let Err(status) = self.one_stream(node, channel).await else { break };
            self.stats.failed(format!("{:?}", status.code()));
            if self.started.elapsed() > self.run.length + GRACE {
                break;
            }
            self.run.route.refused(node, &status);
            tokio::time::sleep(PAUSE).await;
        }
        self.stats
    }

    /// Runs one stream until all envelopes are answered or the stream breaks.
    async fn one_stream(&mut self, node: usize, channel: Channel) -> Result<(), Status> {
        // The queue is unbounded because an open loop must never block. Its size is limited by the
        // prepared requests.
        let (envelopes, queue) = mpsc::unbounded_channel();
        let opening = wire::streaming(channel, self.run.path, UnboundedReceiverStream::new(queue));
        let late = |_| Status::deadline_exceeded("no answer");
        let mut answers = timeout(ANSWER_WAIT, opening).await.map_err(late)??;
        for number in self.waiting.keys() {
            self.send(&envelopes, *number)?;
        }
        let mut last_response = Instant::now();
        loop {
            while let Some((number, since)) = self.due() {
                if self.waiting.is_empty() {
                    last_response = Instant::now();
                }
                self.waiting.insert(number, since);
                self.send(&envelopes, number)?;
            }
            let next = self.scheduled.map(|(_, due)| due);
            if self.waiting.is_empty() && next.is_none() {
                return Ok(());
            }
            tokio::select! {
                answer = timeout_at((last_response + ANSWER_WAIT).into(), answers.message()), if !self.waiting.is_empty() => {
                    last_response = Instant::now();
                    let answer = answer.map_err(late)??.ok_or_else(|| Status::unavailable("the stream ended"))?;
                    let answer = StreamReply::decode(answer).map_err(|error| Status::internal(error.to_string()))?;
                    self.answered(node, answer, &envelopes).await?;
                }
                () = sleep_until(next.unwrap_or(last_response).into()), if next.is_some() => {}
            }
        }
    }

    /// Returns the next envelope that is due, with its scheduled time.
    fn due(&mut self) -> Option<(usize, Instant)> {
        let now = Instant::now();
        let full = matches!(self.mode, LoadMode::Closed) && self.waiting.len() >= self.window;
        if self.scheduled.is_none() && !full && now < self.started + self.run.length {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let due = match self.mode {
                LoadMode::Closed => now,
                LoadMode::Open(per_s) => {
                    self.started + Duration::from_secs_f64(number as f64 / per_s)
                }
            };
            let more = number < self.run.work.len() && due < self.started + self.run.length;
            self.scheduled = more.then_some((number, due));
        }
        self.scheduled.take_if(|(_, due)| *due <= now)
    }

    fn send(&self, envelopes: &UnboundedSender<Bytes>, number: usize) -> Result<(), Status> {
        let Some(ready) = self.run.work.get(number) else { return Ok(()) };
        envelopes.send(ready.request.clone()).map_err(|_| Status::unavailable("the stream ended"))
    }

    async fn answered(
        &mut self,
        node: usize,
        answer: StreamReply,
        envelopes: &UnboundedSender<Bytes>,
    ) -> Result<(), Status> {
        let Some(number) = people::number(&answer.command_id) else { return Ok(()) };
        if answer.code != 0 {
            let code = Code::from(i32::try_from(answer.code).unwrap_or_default());
            if code == Code::ResourceExhausted {
                // The server is the leader but is overloaded, so retry on the same stream.
                self.stats.failed(format!("{code:?}"));
                tokio::time::sleep(Duration::from_millis(5)).await;
                return self.send(envelopes, number);
            }
            self.run.route.update_leader(
                node,
                Some(answer.leader.as_str()).filter(|leader| !leader.is_empty()),
                code,
            );
            return Err(Status::new(code, answer.message));
        }
        // An envelope that was resent on a second stream is answered twice.
        let Some(since) = self.waiting.remove(&number) else { return Ok(()) };
        let refused = answer
            .notable
            .iter()
            .filter_map(|placed| placed.outcome.as_ref())
            .find(|one| one.code != 0);
        let result = refused.map_or(Ok(answer.index), |outcome| Err(outcome.name.clone()));
        let commands = self.run.work.get(number).map_or(0, |ready| ready.commands);
        self.stats.answered(commands, result, since.elapsed());
        Ok(())
    }
}
