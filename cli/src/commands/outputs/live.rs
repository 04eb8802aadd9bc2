//! Streams the output of tasks as they write it.

use super::{OutputChunk, Reader, covers, line_start, note_gap};
use crate::{
    commands::{
        output_printer::OutputStream,
        records::{display_index, records},
    },
    output,
};
use futures::future::try_join_all;
use matrixai_client::{Client, JobState, Result};
use matrixai_proto::v1::{self, OutputPart};
use std::{cell::Cell, io::IsTerminal as _, ops::Range, pin::pin, time::Duration};
use tokio::sync::watch;

/// The poll interval for a task that is writing and, below, for one that is not.
const ACTIVE_POLL_INTERVAL: Duration = Duration::from_millis(125);
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The initial poll interval. It grows slowly until the task's first output, because users are
/// waiting for that line.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The maximum lag behind a followed task, in bytes, which is also the most that one poll fetches.
const LAG_BYTES_MAX: u64 = 4 << 20;
/// The maximum number of parts fetched per poll: enough for `LAG_BYTES_MAX` plus output that
/// arrives meanwhile.
const PARTS_MAX: usize = 40;

/// Streams the output of an array job's tasks until all have ended, or that of the task at position
/// `only`.
pub(in crate::commands) async fn live(
    client: &Client,
    id: &[u8],
    only: Option<u64>,
    streams: &[OutputStream],
) -> Result<()> {
    live_with(client, id, only, streams, &watch::Sender::new(()), LAG_BYTES_MAX).await
}

/// Streams output for `run`, where it stands in for the program's own: a file or a pipe receives
/// every byte in order, however large the lag. `wake` triggers an immediate poll.
pub(in crate::commands) async fn foreground(
    client: &Client,
    id: &[u8],
    wake: &watch::Sender<()>,
) -> Result<()> {
    let lag_bytes = if std::io::stdout().is_terminal() { LAG_BYTES_MAX } else { 0 };
    live_with(client, id, None, &[OutputStream::Stdout, OutputStream::Stderr], wake, lag_bytes)
        .await
}

async fn live_with(
    client: &Client,
    id: &[u8],
    only: Option<u64>,
    streams: &[OutputStream],
    wake: &watch::Sender<()>,
    lag_bytes: u64,
) -> Result<()> {
    let readers: Vec<Reader<'_>> =
        streams.iter().map(|stream| Reader { client, job: id, stream: *stream }).collect();
    let mut printed = pin!(try_join_all(
        readers
            .iter()
            .map(|reader| OutputFollower::new(reader, only, wake.subscribe(), lag_bytes).run())
    ));
    // Job changes wake the followers, so that a finished task's output is printed without waiting
    // for the next poll.
    let changes = pin!(client.follow(id, |_| {
        wake.send_replace(());
    }));
    tokio::select! {
        done = &mut printed => done?,
        closed = changes => {
            closed?;
            printed.await?
        }
    };
    Ok(())
}

/// Identifies one run of a task by its start time and attempt number.
type RunId = (u64, u32);

const fn run_of(task: &v1::TaskRecord) -> RunId {
    (task.started_us, task.attempt)
}

/// Returns the notice that is printed before the output of a task that runs again.
fn rerun_notice(task: &v1::TaskRecord) -> String {
    let how =
        if task.resumed { "resumes from its checkpoint" } else { "restarts from the beginning" };
    format!("task {} {how}:", display_index(task))
}

/// Follows one output stream of a job in task order: first the finished tasks, then the running one
/// as it writes.
struct OutputFollower<'a> {
    reader: &'a Reader<'a>,
    /// The position of the only task to follow, if one was selected.
    only: Option<u64>,
    /// The position of the task being followed and, below, which run of it.
    position: u64,
    run: Option<RunId>,
    /// The offset up to which the task's output has been printed, except for the ranges in `gaps`.
    printed: u64,
    gaps: Vec<Range<u64>>,
    /// Signals that the job has changed.
    job_changed: watch::Receiver<()>,
    pause: Duration,
    /// The lag in bytes beyond which output is skipped; 0 never skips.
    lag_bytes: u64,
    /// Whether nothing has been printed yet.
    awaits_first_output: bool,
}

impl<'a> OutputFollower<'a> {
    fn new(
        reader: &'a Reader<'a>,
        only: Option<u64>,
        job_changed: watch::Receiver<()>,
        lag_bytes: u64,
    ) -> Self {
        let (at, gaps) = (only.unwrap_or(0), Vec::new());
        Self {
            reader,
            only,
            position: at,
            run: None,
            printed: 0,
            gaps,
            job_changed,
            pause: FIRST_POLL_INTERVAL,
            lag_bytes,
            awaits_first_output: true,
        }
    }

    async fn run(mut self) -> Result<()> {
        let Reader { client, job: id, .. } = *self.reader;
        loop {
            // Read the job before its reports: once it is closed, any report that is still missing
            // will never arrive.
            let job = client.job(id).await?;
            let (open, before) = (JobState::of(&job).is_open(), self.position);
            // In a closed job, permanently missing tasks are skipped and the next finished one
            // follows.
            let next_position = Cell::new(if open { self.position } else { u64::MAX });
            let next = |report: &v1::ArrayReport| {
                let is_next = self
                    .only
                    .map_or(report.first <= next_position.get(), |only| covers(report, only));
                if is_next {
                    next_position.set(report.first.saturating_add(report.tasks));
                }
                is_next
            };
            let ended = records(client, id, self.position, next)
                .await?
                .map(|(records, _)| records)
                .unwrap_or_default();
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
                let seen = self.printed;
                self.poll().await?;
                self.wait(self.printed > seen).await;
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
                // The sender is gone, so only the timeout remains.
                std::future::pending::<()>().await;
            }
        };
        if tokio::time::timeout(self.pause, changed).await.is_ok() {
            // Output often follows soon.
            self.pause = FIRST_POLL_INTERVAL;
        }
    }

    /// Prints a notice about the output. When both streams are followed, only one of them prints
    /// it.
    fn note(&self, text: &str) {
        if self.reader.stream != OutputStream::Stderr {
            output::note(text);
        }
    }

    fn advance_to(&mut self, position: u64) {
        (self.position, self.run, self.printed) = (position, None, 0);
        self.gaps.clear();
    }

    /// Prints what the task has written since the last poll.
    async fn poll(&mut self) -> Result<()> {
        for _ in 0..PARTS_MAX {
            let part = OutputPart {
                stderr: self.reader.stream.is_error(),
                from: self.printed,
                newest: self.lag_bytes,
            };
            let Some(OutputChunk { task, bytes, from, total }) =
                self.reader.poll(self.position, part).await?
            else {
                break;
            };
            if self.run.replace(run_of(&task)).is_some_and(|run| run != run_of(&task)) {
                self.note(&rerun_notice(&task));
                self.printed = 0;
                self.gaps.clear();
                continue;
            }
            let new = self.take_unprinted(&bytes, from);
            self.reader.stream.print(new);
            if new.is_empty() || self.printed >= total {
                break;
            }
        }
        Ok(())
    }

    /// Returns the portion of a part that has not been printed yet, and marks it as printed.
    fn take_unprinted<'b>(&mut self, bytes: &'b [u8], from: u64) -> &'b [u8] {
        let mut start = usize::try_from(self.printed.saturating_sub(from)).unwrap_or(usize::MAX);
        if from > self.printed {
            start = line_start(bytes);
            let gap = self.printed..from + start as u64;
            note_gap(gap.end - gap.start);
            self.gaps.push(gap);
        }
        let new = bytes.get(start..).unwrap_or_default();
        self.printed = self.printed.max(from + bytes.len() as u64);
        new
    }

    /// Prints the remaining output of a finished task, followed by any skipped ranges.
    async fn end(&mut self, task: &v1::TaskRecord) -> Result<()> {
        let total =
            if self.reader.stream.is_error() { task.stderr_bytes } else { task.stdout_bytes };
        if self.run.is_some_and(|run| run != run_of(task)) {
            let resumed = if task.resumed { " resumed from its checkpoint and" } else { "" };
            self.note(&format!(
                "the result of task {} comes from another run, which{resumed} has written:",
                display_index(task)
            ));
            self.advance_to(task.index);
        }
        if self.printed >= total && self.gaps.is_empty() {
            return Ok(());
        }
        let all = self.reader.full_output(task).await?;
        let part = |range: Range<u64>| {
            let [start, end] =
                [range.start, range.end].map(|at| usize::try_from(at).unwrap_or(usize::MAX));
            all.get(start.min(all.len())..end.min(all.len())).unwrap_or_default()
        };
        self.reader.stream.print(part(self.printed..u64::MAX));
        for gap in std::mem::take(&mut self.gaps) {
            output::note(&format!("… the {} bytes that were left out:", gap.end - gap.start));
            self.reader.stream.print(part(gap));
        }
        Ok(())
    }
}
