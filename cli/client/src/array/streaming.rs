//! Streams the output of tasks as they write it.

use super::{
    output::{OutputChunk, TaskStream},
    records::{covers, task_index},
};
use crate::{Client, JobState, Result};
use futures::future::try_join_all;
use matrixai_proto::v1::{self, OutputPart};
use std::{ops::Range, pin::pin, time::Duration};
use tokio::sync::watch;

/// The poll interval for a task that is writing and, below, for one that is not.
const ACTIVE_POLL_INTERVAL: Duration = Duration::from_millis(125);
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The initial poll interval. It grows slowly until the task's first output, because users are
/// waiting for that line.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The maximum number of parts fetched per poll: enough for a lag of 4 MiB plus output that
/// arrives meanwhile.
const PARTS_MAX: usize = 40;

/// The options of [`Client::stream_output`]. By default, every byte of every task is streamed in
/// order.
#[derive(Debug, Clone, Default)]
pub struct StreamOptions {
    /// The position in the job of the only task whose output is followed.
    pub only: Option<u64>,
    /// The maximum lag behind a running task, in bytes. Older output is skipped, and is delivered
    /// when the task ends.
    pub lag_bytes_max: Option<u64>,
    /// A channel on which any message triggers an immediate poll, for example after input was sent
    /// to the task.
    pub wake: watch::Sender<()>,
}

/// An event in the output of a job that is being streamed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputEvent<'a> {
    /// The task has written more output.
    Data {
        /// The output stream (standard output or standard error) that the task wrote to.
        stream: TaskStream,
        /// The bytes that the task has newly written.
        bytes: &'a [u8],
    },
    /// Output was skipped because of [`StreamOptions::lag_bytes_max`].
    Skipped {
        /// The number of bytes of the task's output that were skipped.
        bytes: u64,
    },
    /// The data that follows is a range of the task's output that was skipped earlier.
    CatchingUp {
        /// The length of the previously skipped range of output, in bytes.
        bytes: u64,
    },
    /// The running task has started again, so its output starts again too.
    Rerun {
        /// The index of the task.
        task: u64,
        /// Whether the task resumes from a checkpoint.
        resumed: bool,
    },
    /// The task's result comes from another run than the one that was streamed. The output of that
    /// run follows.
    ResultOfOtherRun {
        /// The index of the task.
        task: u64,
        /// Whether that run of the task resumed from a checkpoint.
        resumed: bool,
    },
}

impl Client {
    /// Passes the output of an array job to `on_event` as it is written, one task after another,
    /// until the last task has ended. Like [`Client::follow`], it waits through outages.
    ///
    /// # Errors
    /// Fails if the job does not exist, or its output is private or unavailable.
    pub async fn stream_output(
        &self,
        id: &[u8],
        streams: &[TaskStream],
        options: StreamOptions,
        on_event: impl Fn(OutputEvent<'_>) + Sync,
    ) -> Result<()> {
        let StreamOptions { only, lag_bytes_max, wake } = options;
        let followers = streams.iter().enumerate().map(|(at, stream)| {
            let source = OutputSource {
                client: self,
                job: id,
                stream: *stream,
                on_event: &on_event,
                reports_reruns: at == 0,
            };
            OutputFollower::new(source, only, wake.subscribe(), lag_bytes_max.unwrap_or(0)).run()
        });
        let mut delivered = pin!(try_join_all(followers));
        // Job changes wake the followers, so that a finished task's output is delivered without
        // waiting for the next poll.
        let changes = pin!(self.follow(id, |_| {
            wake.send_replace(());
        }));
        tokio::select! {
            done = &mut delivered => done?,
            closed = changes => {
                closed?;
                delivered.await?
            }
        };
        Ok(())
    }
}

/// One output stream of a job, and the receiver of its events.
#[derive(Clone, Copy)]
struct OutputSource<'a> {
    client: &'a Client,
    job: &'a [u8],
    stream: TaskStream,
    on_event: &'a (dyn Fn(OutputEvent<'_>) + Sync),
    /// Whether this stream reports reruns. When both streams are followed, only one of them does.
    reports_reruns: bool,
}

/// Identifies one run of a task by its start time and attempt number.
type RunId = (u64, u32);

const fn run_of(task: &v1::TaskRecord) -> RunId {
    (task.started_us, task.attempt)
}

/// Follows one output stream of a job in task order: first the finished tasks, then the running one
/// as it writes.
struct OutputFollower<'a> {
    source: OutputSource<'a>,
    /// The position of the only task to follow, if one was selected.
    only: Option<u64>,
    /// The position of the task being followed and, below, which run of it.
    position: u64,
    run: Option<RunId>,
    /// The offset up to which the task's output has been delivered, except for the ranges in
    /// `gaps`.
    delivered: u64,
    gaps: Vec<Range<u64>>,
    /// A channel that signals when the followed job has changed.
    job_changed: watch::Receiver<()>,
    pause: Duration,
    /// The lag in bytes beyond which output is skipped; 0 never skips.
    lag_bytes: u64,
    /// Whether no task output has been delivered yet.
    awaits_first_output: bool,
}

impl<'a> OutputFollower<'a> {
    fn new(
        source: OutputSource<'a>,
        only: Option<u64>,
        job_changed: watch::Receiver<()>,
        lag_bytes: u64,
    ) -> Self {
        let (at, gaps) = (only.unwrap_or(0), Vec::new());
        Self {
            source,
            only,
            position: at,
            run: None,
            delivered: 0,
            gaps,
            job_changed,
            pause: FIRST_POLL_INTERVAL,
            lag_bytes,
            awaits_first_output: true,
        }
    }

    async fn run(mut self) -> Result<()> {
        let OutputSource { client, job: id, .. } = self.source;
        loop {
            // Read the job before its reports: once it is closed, any report that is still missing
            // will never arrive.
            let job = client.job(id).await?;
            let (open, before) = (JobState::of(&job).is_open(), self.position);
            // In a closed job, permanently missing tasks are skipped and the next finished one
            // follows.
            let mut next_position = if open { self.position } else { u64::MAX };
            let next = |report: &v1::ArrayReport| {
                let is_next =
                    self.only.map_or(report.first <= next_position, |only| covers(report, only));
                if is_next {
                    next_position = report.first.saturating_add(report.tasks);
                }
                is_next
            };
            let mut pages = client.task_records(id).starting_at(self.position);
            let ended = pages.next_page_of(next).await?.unwrap_or_default();
            for task in &ended {
                if self.only.is_some_and(|only| task.index != only) {
                    return Ok(());
                }
                if task.index != self.position {
                    self.advance_to(task.index);
                }
                self.end(task).await?;
                if self.only.is_some() {
                    return Ok(());
                }
                self.advance_to(task.index + 1);
            }
            let array = job.array.unwrap_or_default();
            if !array.open && self.position >= array.tasks || ended.is_empty() && !open {
                return Ok(());
            }
            if self.position == before {
                let seen = self.delivered;
                self.poll().await?;
                self.wait(self.delivered > seen).await;
            }
        }
    }

    /// Waits until the job changes or the next poll is due.
    async fn wait(&mut self, writes: bool) {
        self.awaits_first_output &= !writes && self.position == self.only.unwrap_or(0);
        // Growing the interval by a tenth each time delays the first line by at most a tenth of the
        // time that it took to appear.
        let longer = if self.awaits_first_output { self.pause * 11 / 10 } else { self.pause * 2 };
        self.pause = if writes { ACTIVE_POLL_INTERVAL } else { longer.min(IDLE_POLL_INTERVAL) };
        let job_changed = &mut self.job_changed;
        let changed = async {
            if job_changed.changed().await.is_err() {
                // The channel that signals job changes is closed, so only the timeout can end the
                // wait.
                std::future::pending::<()>().await;
            }
        };
        if tokio::time::timeout(self.pause, changed).await.is_ok() {
            // Task output often follows soon after the job changes, so the poll interval is reset.
            self.pause = FIRST_POLL_INTERVAL;
        }
    }

    fn report_rerun(&self, event: OutputEvent<'_>) {
        if self.source.reports_reruns {
            (self.source.on_event)(event);
        }
    }

    fn deliver(&self, bytes: &[u8]) {
        if !bytes.is_empty() {
            (self.source.on_event)(OutputEvent::Data { stream: self.source.stream, bytes });
        }
    }

    fn advance_to(&mut self, position: u64) {
        (self.position, self.run, self.delivered) = (position, None, 0);
        self.gaps.clear();
    }

    /// Delivers the output that the task has written since the last poll.
    async fn poll(&mut self) -> Result<()> {
        for _ in 0..PARTS_MAX {
            let part = OutputPart {
                stderr: self.source.stream == TaskStream::Stderr,
                from: self.delivered,
                newest: self.lag_bytes,
            };
            let OutputSource { client, job, .. } = self.source;
            let Some(chunk) = client.running_output(job, self.position, part).await? else { break };
            let task = &chunk.task;
            if self.run.replace(run_of(task)).is_some_and(|run| run != run_of(task)) {
                self.report_rerun(OutputEvent::Rerun {
                    task: task_index(task),
                    resumed: task.resumed,
                });
                self.delivered = 0;
                self.gaps.clear();
                continue;
            }
            let new = self.take_undelivered(&chunk);
            self.deliver(new);
            if new.is_empty() || self.delivered >= chunk.total {
                break;
            }
        }
        Ok(())
    }

    /// Returns the portion of a part that has not been delivered yet, and marks it as delivered.
    fn take_undelivered<'b>(&mut self, chunk: &'b OutputChunk) -> &'b [u8] {
        let (bytes, from) = (chunk.bytes.as_slice(), chunk.from);
        let mut start = usize::try_from(self.delivered.saturating_sub(from)).unwrap_or(usize::MAX);
        if from > self.delivered {
            start = chunk.line_start();
            let gap = self.delivered..from + start as u64;
            (self.source.on_event)(OutputEvent::Skipped { bytes: gap.end - gap.start });
            self.gaps.push(gap);
        }
        let new = bytes.get(start..).unwrap_or_default();
        self.delivered = self.delivered.max(from + bytes.len() as u64);
        new
    }

    /// Delivers the remaining output of a finished task, followed by any skipped ranges.
    async fn end(&mut self, task: &v1::TaskRecord) -> Result<()> {
        let total = if self.source.stream == TaskStream::Stderr {
            task.stderr_bytes
        } else {
            task.stdout_bytes
        };
        if self.run.is_some_and(|run| run != run_of(task)) {
            self.report_rerun(OutputEvent::ResultOfOtherRun {
                task: task_index(task),
                resumed: task.resumed,
            });
            self.advance_to(task.index);
        }
        if self.delivered >= total && self.gaps.is_empty() {
            return Ok(());
        }
        let all = self.source.client.task_output(task, self.source.stream).await?;
        let part = |range: Range<u64>| {
            let [start, end] =
                [range.start, range.end].map(|at| usize::try_from(at).unwrap_or(usize::MAX));
            all.get(start.min(all.len())..end.min(all.len())).unwrap_or_default()
        };
        self.deliver(part(self.delivered..u64::MAX));
        for gap in std::mem::take(&mut self.gaps) {
            (self.source.on_event)(OutputEvent::CatchingUp { bytes: gap.end - gap.start });
            self.deliver(part(gap));
        }
        Ok(())
    }
}
