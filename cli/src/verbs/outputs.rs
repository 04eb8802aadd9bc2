//! `job output` and `logs`: what an array's tasks have written, and what they write while they run.
//!
//! Of a task that runs its machine is asked for one part after the other, so a log of any length can be followed. Whoever writes faster
//! than 4 MiB a second is followed by his newest lines; what was passed over is printed when he has ended.

mod live;

pub(super) use live::{foreground, live};

use super::{
    Desk,
    ids::Of,
    lists,
    records::{records, shown},
    written::{Paper, Stream, must_exist},
};
use crate::{
    args::{LogsArgs, OutputArgs},
    client::Client,
    error::Result,
    follow::{follow, is_open},
    output::{self, Format},
    transfer,
};
use matrixai_proto::v1::{self, OutputPart};

/// What is shown of a task that runs to who does not follow it, bytes.
const NEWEST_BYTES: u64 = 64 << 10;
/// Tasks that may run of which that is shown.
const RUNNING_MAX: usize = 32;

/// `job output`
pub(crate) async fn run(desk: &Desk, args: &OutputArgs) -> Result<()> {
    let stream = if args.stderr { Stream::Error } else { Stream::Output };
    print(desk, args, &[stream]).await
}

/// `logs`
pub(crate) async fn logs(desk: &Desk, args: LogsArgs) -> Result<()> {
    let LogsArgs { job, task, follow } = args;
    let args = OutputArgs { job, task, follow, stderr: false, failed: false };
    print(desk, &args, &[Stream::Output, Stream::ErrorBeside]).await
}

async fn print(desk: &Desk, args: &OutputArgs, streams: &[Stream]) -> Result<()> {
    let client = desk.client().await?;
    let id = desk.id(Of::Job, &args.job).await?;
    let job = transfer::job(&client, &id).await?;
    if job.array.is_none() {
        output::note("the tasks of a training write nothing: `matrixai job watch` follows it");
    }
    let only = match args.task {
        Some(task) => Some(place_of(&client, &job.array.clone().unwrap_or_default(), task).await?),
        None => None,
    };
    if args.follow && desk.format == Format::Table {
        return live(&client, &id, only, streams).await;
    }
    if args.follow {
        // One value cannot be printed before all of it is known.
        follow(&client, &id, |_| ()).await?;
    }
    let readers: Vec<Reader<'_>> =
        streams.iter().map(|stream| Reader { client: &client, job: &id, stream: *stream }).collect();
    let mut paper = Paper::new(desk.format);
    let result = print_all(&readers, &mut paper, &job, only, args.failed).await;
    paper.end(result)
}

/// Prints what has ended, then the newest lines of what runs.
async fn print_all(
    readers: &[Reader<'_>],
    paper: &mut Paper,
    job: &v1::Job,
    only: Option<u64>,
    failed: bool,
) -> Result<()> {
    let Some(Reader { client, .. }) = readers.first() else { return Ok(()) };
    let (mut from, mut found) = (only.unwrap_or(0), false);
    let wanted = |report: &v1::ArrayReport| only.is_none_or(|only| covers(report, only));
    while let Some((records, next)) = records(client, &job.id, from, wanted).await? {
        for task in records.iter().filter(|task| only.is_none_or(|only| task.index == only)) {
            found = true;
            let mut written = Vec::with_capacity(readers.len());
            for reader in readers {
                let bytes = if failed { reader.failed(task) } else { Some(reader.all_of(task).await?) };
                written.extend(bytes.map(|bytes| (reader.stream, bytes)));
            }
            if !written.is_empty() {
                paper.add(shown(task), &written);
            }
        }
        if only.is_some() {
            break;
        }
        from = next;
    }
    if !failed && (!found || only.is_none()) {
        show_running(readers, paper, job, only).await?;
    }
    Ok(())
}

/// The place among an array's tasks of the one that was told an index.
async fn place_of(client: &Client, array: &v1::Array, told: u64) -> Result<u64> {
    must_exist(client, array, told).await?;
    let indices = array.program.as_ref().map(|program| program.indices.as_slice()).unwrap_or_default();
    if indices.is_empty() {
        return Ok(told);
    }
    let text = transfer::get(client, indices).await?;
    let place = String::from_utf8_lossy(&text).lines().position(|line| line.trim().parse() == Ok(told));
    Ok(place.and_then(|place| u64::try_from(place).ok()).unwrap_or(u64::MAX))
}

const fn covers(report: &v1::ArrayReport, place: u64) -> bool {
    report.first <= place && place < report.first.saturating_add(report.tasks)
}

/// Prints the newest lines of what runs.
async fn show_running(readers: &[Reader<'_>], paper: &mut Paper, job: &v1::Job, only: Option<u64>) -> Result<()> {
    let Some(Reader { client, .. }) = readers.first() else { return Ok(()) };
    let places: Vec<u64> = match only {
        Some(only) => vec![only],
        None if !is_open(job) => return Ok(()),
        None => {
            let request = v1::ExplainArrayRequest { job: job.id.clone() };
            let leases = lists::outlook(client, &request).await?.leases;
            let places = leases.iter().flat_map(|lease| lease.first..lease.first.saturating_add(lease.tasks));
            places.take(RUNNING_MAX).collect()
        }
    };
    let named = job.array.as_ref().is_some_and(|array| array.tasks > 1) && only.is_none();
    for place in places {
        let mut said = false;
        let mut written = Vec::with_capacity(readers.len());
        let mut index = place;
        for reader in readers {
            let part = OutputPart { stderr: reader.stream.is_error(), from: 0, newest: NEWEST_BYTES };
            let Some(Seen { task, mut bytes, from, total }) = reader.look(place, part).await? else { continue };
            index = shown(&task);
            if named && !std::mem::replace(&mut said, true) {
                output::note(&format!("task {index} runs and has written so far:"));
            }
            let behind = total.saturating_sub(from + bytes.len() as u64);
            let cut = if from > 0 { line_start(&bytes) } else { 0 };
            note_gap(from + cut as u64);
            note_gap(behind);
            written.push((reader.stream, bytes.split_off(cut)));
        }
        if !written.is_empty() {
            paper.add(index, &written);
        }
    }
    Ok(())
}

/// Says how much of what runs is left out, if anything.
fn note_gap(bytes: u64) {
    if bytes > 0 {
        output::note(&format!("… {bytes} bytes left out, they come at the end"));
    }
}

/// Where the first whole line begins of a text that was cut.
fn line_start(bytes: &[u8]) -> usize {
    bytes.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1)
}

/// Reads one of the two outputs of an array's tasks.
#[derive(Debug)]
struct Reader<'a> {
    client: &'a Client,
    job: &'a [u8],
    stream: Stream,
}

/// Part of what a task has written that runs.
struct Seen {
    task: v1::TaskRecord,
    bytes: Vec<u8>,
    from: u64,
    /// How much there is in all.
    total: u64,
}

impl Reader<'_> {
    /// All that a task has written which has ended.
    async fn all_of(&self, task: &v1::TaskRecord) -> Result<Vec<u8>> {
        let (beginning, bytes, all) = match self.stream.is_error() {
            true => (&task.stderr, task.stderr_bytes, &task.all_stderr),
            false => (&task.stdout, task.stdout_bytes, &task.all_stdout),
        };
        match all {
            Some(all) if all.problem.is_empty() => return transfer::get(self.client, &all.sha256).await,
            Some(all) => {
                let (index, kept) = (shown(task), beginning.len());
                output::note(&format!("of task {index} only {kept} of {bytes} bytes were kept: {}", all.problem));
            }
            None => {}
        }
        Ok(beginning.clone())
    }

    /// What is known of the last attempt that failed, if another followed.
    fn failed(&self, task: &v1::TaskRecord) -> Option<Vec<u8>> {
        let failed = task.last_failed.as_ref()?;
        let (bytes, from) = match self.stream.is_error() {
            true => (&failed.stderr, failed.stderr_from),
            false => (&failed.stdout, failed.stdout_from),
        };
        if from > 0 {
            output::note(&format!("… the first {from} bytes were not kept"));
        }
        Some(bytes.clone())
    }

    /// What a task that runs has written; none if it does not run, or has written nothing.
    async fn look(&self, place: u64, part: OutputPart) -> Result<Option<Seen>> {
        let claim = self.client.read_claim(self.job).await?;
        let request = v1::LookAtTaskRequest { job: self.job.to_vec(), task: place, part: Some(part), claim };
        // Only the coordinator that its machine speaks to knows, and none while that is away: nobody is waited for.
        let look = |channel| {
            let request = self.client.asking(request.clone());
            async move { v1::jobs_client::JobsClient::new(channel).look_at_task(request).await }
        };
        let Some(mut task) = self.client.read_once(look).await? else { return Ok(None) };
        Ok(Some(match self.stream.is_error() {
            true => {
                let (bytes, from, total) = (std::mem::take(&mut task.stderr), task.stderr_from, task.stderr_bytes);
                Seen { task, bytes, from, total }
            }
            false => {
                let (bytes, from, total) = (std::mem::take(&mut task.stdout), task.stdout_from, task.stdout_bytes);
                Seen { task, bytes, from, total }
            }
        }))
    }
}
