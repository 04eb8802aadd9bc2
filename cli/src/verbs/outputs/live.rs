//! What tasks write, as they write it.

use super::{Reader, Seen, covers, line_start, note_gap};
use crate::{
    client::Client,
    error::Result,
    follow::{follow, is_open},
    output, transfer,
    verbs::{
        records::{records, shown},
        written::Stream,
    },
};
use futures::future::try_join_all;
use matrixai_proto::v1::{self, OutputPart};
use std::{cell::Cell, io::IsTerminal as _, ops::Range, pin::pin, time::Duration};
use tokio::sync::watch;

/// How soon a task that writes is looked at again, and how often one that is silent.
const LOOK_SOON: Duration = Duration::from_millis(125);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Until a task has written anything it is looked at so often at first, and a little less often each time: the first line is waited for.
const LOOK_FIRST: Duration = Duration::from_millis(25);
/// How far behind a task who follows it may be, bytes; also the most that is fetched at a look.
const LAG_BYTES_MAX: u64 = 4 << 20;
/// Parts that are fetched at a look: as many as that has, and some that came meanwhile.
const PARTS_MAX: usize = 40;

/// Prints what an array's tasks write until all have ended, or the only one that is wanted.
pub(in crate::verbs) async fn live(client: &Client, id: &[u8], only: Option<u64>, streams: &[Stream]) -> Result<()> {
    live_with(client, id, only, streams, &watch::Sender::new(()), LAG_BYTES_MAX).await
}

/// The same for `run`, whose output stands for the program's own: a file or a pipe gets every byte in order, however far behind that is.
/// `tell` makes it look again at once.
pub(in crate::verbs) async fn foreground(client: &Client, id: &[u8], tell: &watch::Sender<()>) -> Result<()> {
    let lag_bytes = if std::io::stdout().is_terminal() { LAG_BYTES_MAX } else { 0 };
    live_with(client, id, None, &[Stream::Output, Stream::ErrorBeside], tell, lag_bytes).await
}

async fn live_with(
    client: &Client,
    id: &[u8],
    only: Option<u64>,
    streams: &[Stream],
    tell: &watch::Sender<()>,
    lag_bytes: u64,
) -> Result<()> {
    let readers: Vec<Reader<'_>> = streams.iter().map(|stream| Reader { client, job: id, stream: *stream }).collect();
    let mut printed =
        pin!(try_join_all(readers.iter().map(|reader| Follower::new(reader, only, tell.subscribe(), lag_bytes).run())));
    // What has ended is printed at once, not at the next look.
    let changes = pin!(follow(client, id, |_| {
        tell.send_replace(());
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

/// Which run of a task something is of: when it began, and which attempt it was.
type Run = (u64, u32);

const fn run_of(task: &v1::TaskRecord) -> Run {
    (task.started_us, task.attempt)
}

/// The notice that is printed before the output of a task that runs once more.
fn rerun(task: &v1::TaskRecord) -> String {
    let how = if task.resumed { "resumes from its checkpoint" } else { "runs anew, from its beginning" };
    format!("task {} {how}:", shown(task))
}

/// What has ended, then what runs as it writes, in order of their places.
struct Follower<'a> {
    reader: &'a Reader<'a>,
    /// Only the task of this place is wanted.
    only: Option<u64>,
    /// The place of the task that is followed, and which run of it.
    at: u64,
    run: Option<Run>,
    /// So many bytes of it are printed, but for these.
    seen: u64,
    gaps: Vec<Range<u64>>,
    /// Says when the job has changed.
    news: watch::Receiver<()>,
    pause: Duration,
    /// How far behind the task it may be before it passes over output, bytes; 0: it passes over nothing.
    lag_bytes: u64,
    /// Whether nothing has been printed yet.
    begins: bool,
}

impl<'a> Follower<'a> {
    fn new(reader: &'a Reader<'a>, only: Option<u64>, news: watch::Receiver<()>, lag_bytes: u64) -> Self {
        let (at, gaps) = (only.unwrap_or(0), Vec::new());
        Self { reader, only, at, run: None, seen: 0, gaps, news, pause: LOOK_FIRST, lag_bytes, begins: true }
    }

    async fn run(mut self) -> Result<()> {
        let Reader { client, job: id, .. } = *self.reader;
        loop {
            // Read first: what it had not reported when it was closed never comes.
            let job = transfer::job(client, id).await?;
            let (open, before) = (is_open(&job), self.at);
            // Where something is missing for good the next that has ended goes on.
            let behind = Cell::new(if open { self.at } else { u64::MAX });
            let next = |report: &v1::ArrayReport| {
                let goes_on = self.only.map_or(report.first <= behind.get(), |only| covers(report, only));
                if goes_on {
                    behind.set(report.first.saturating_add(report.tasks));
                }
                goes_on
            };
            let ended = records(client, id, self.at, next).await?.map(|(records, _)| records).unwrap_or_default();
            for task in &ended {
                if self.only.is_some_and(|only| task.index != only) {
                    return Ok(());
                }
                if task.index != self.at {
                    self.go_on_with(task.index);
                }
                self.end(task).await?;
                if self.only.is_some() {
                    return Ok(());
                }
                self.go_on_with(task.index + 1);
            }
            let array = job.array.unwrap_or_default();
            if !array.open && self.at >= array.tasks || ended.is_empty() && !open {
                return Ok(());
            }
            if self.at == before {
                let seen = self.seen;
                self.look().await?;
                self.wait(self.seen > seen).await;
            }
        }
    }

    /// Waits until the job has changed, or what runs may have written more.
    async fn wait(&mut self, writes: bool) {
        self.begins &= !writes && self.at == self.only.unwrap_or(0);
        // A tenth more each time: a line is late by a tenth of the time that it took to come.
        let longer = if self.begins { self.pause * 11 / 10 } else { self.pause * 2 };
        self.pause = if writes { LOOK_SOON } else { longer.min(LOOK_EVERY) };
        let news = &mut self.news;
        let changed = async {
            if news.changed().await.is_err() {
                // Nobody tells any more.
                std::future::pending::<()>().await;
            }
        };
        if tokio::time::timeout(self.pause, changed).await.is_ok() {
            // Output often follows soon.
            self.pause = LOOK_FIRST;
        }
    }

    /// A note on what is printed; where both streams are, one of them says it.
    fn note(&self, text: &str) {
        if self.reader.stream != Stream::ErrorBeside {
            output::note(text);
        }
    }

    fn go_on_with(&mut self, place: u64) {
        (self.at, self.run, self.seen) = (place, None, 0);
        self.gaps.clear();
    }

    /// Prints what the task has written since the last look.
    async fn look(&mut self) -> Result<()> {
        for _ in 0..PARTS_MAX {
            let part = OutputPart { stderr: self.reader.stream.is_error(), from: self.seen, newest: self.lag_bytes };
            let Some(Seen { task, bytes, from, total }) = self.reader.look(self.at, part).await? else { break };
            if self.run.replace(run_of(&task)).is_some_and(|run| run != run_of(&task)) {
                self.note(&rerun(&task));
                self.seen = 0;
                self.gaps.clear();
                continue;
            }
            let new = self.new_of(&bytes, from);
            self.reader.stream.print(new);
            if new.is_empty() || self.seen >= total {
                break;
            }
        }
        Ok(())
    }

    /// What of a part is not printed yet. It is taken for printed.
    fn new_of<'b>(&mut self, bytes: &'b [u8], from: u64) -> &'b [u8] {
        let mut start = usize::try_from(self.seen.saturating_sub(from)).unwrap_or(usize::MAX);
        if from > self.seen {
            start = line_start(bytes);
            let gap = self.seen..from + start as u64;
            note_gap(gap.end - gap.start);
            self.gaps.push(gap);
        }
        let new = bytes.get(start..).unwrap_or_default();
        self.seen = self.seen.max(from + bytes.len() as u64);
        new
    }

    /// Prints the rest of what a task has written which has ended, and what was left out.
    async fn end(&mut self, task: &v1::TaskRecord) -> Result<()> {
        let total = if self.reader.stream.is_error() { task.stderr_bytes } else { task.stdout_bytes };
        if self.run.is_some_and(|run| run != run_of(task)) {
            let resumed = if task.resumed { " resumed from its checkpoint and" } else { "" };
            self.note(&format!("another run of task {} counts, which{resumed} has written:", shown(task)));
            self.go_on_with(task.index);
        }
        if self.seen >= total && self.gaps.is_empty() {
            return Ok(());
        }
        let all = self.reader.all_of(task).await?;
        let part = |range: Range<u64>| {
            let [start, end] = [range.start, range.end].map(|at| usize::try_from(at).unwrap_or(usize::MAX));
            all.get(start.min(all.len())..end.min(all.len())).unwrap_or_default()
        };
        self.reader.stream.print(part(self.seen..u64::MAX));
        for gap in std::mem::take(&mut self.gaps) {
            output::note(&format!("… the {} bytes that were left out:", gap.end - gap.start));
            self.reader.stream.print(part(gap));
        }
        Ok(())
    }
}
