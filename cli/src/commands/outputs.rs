//! `job output` and `logs`: print the output of an array job's finished and running tasks.
//!
//! A running task's output is fetched from its machine in consecutive parts, so a log of any length
//! can be followed. If a task writes faster than 4 MiB a second, only its newest lines are shown,
//! and the skipped part is printed when it ends.

use super::{
    CliContext,
    output_printer::{OutputPrinter, OutputStream},
};
use crate::{
    args::{LogsArgs, OutputArgs},
    output::{self, Format},
};
use matrixai_client::{
    Client, Error, JobState, Result,
    array::{OutputChunk, OutputEvent, StreamOptions, TaskStream, refuse_model_job, task_index},
    ids::IdKind,
};
use matrixai_proto::v1::{self, OutputPart};
use std::io::IsTerminal as _;
use tokio::sync::watch;

/// The number of trailing bytes shown of a running task that is not being followed.
const NEWEST_BYTES: u64 = 64 << 10;
/// The maximum number of running tasks whose latest output is shown.
const RUNNING_MAX: usize = 32;

/// The maximum lag behind a followed task, in bytes, which is also the most that one poll fetches.
const LAG_BYTES_MAX: u64 = 4 << 20;

/// Implements `job output`.
pub(crate) async fn run(context: &CliContext, args: &OutputArgs) -> Result<()> {
    let stream = if args.stderr { OutputStream::StderrOnly } else { OutputStream::Stdout };
    print(context, args, &[stream]).await
}

/// Implements `logs`.
pub(crate) async fn logs(context: &CliContext, args: LogsArgs) -> Result<()> {
    let LogsArgs { job, task, follow } = args;
    let args = OutputArgs { job, task, follow, stderr: false, failed: false };
    print(context, &args, &[OutputStream::Stdout, OutputStream::Stderr]).await
}

async fn print(context: &CliContext, args: &OutputArgs, streams: &[OutputStream]) -> Result<()> {
    let client = context.client().await?;
    let id = context.resolve_id(IdKind::Job, &args.job).await?;
    let job = client.job(&id).await?;
    matrixai_client::storage::refuse_deleted(&job)?;
    let Some(array) = &job.array else {
        return Err(Error::usage("the tasks of a training job have no output")
            .with_hint(": `matrixai job watch` follows its progress")
            .named("not_found"));
    };
    refuse_model_job(array, "its tasks print no text")?;
    if !args.follow && array.reruns.as_ref().is_some_and(|of| of.withheld) {
        output::note("results that are subject to checks appear when the job has ended");
    }
    let only = match args.task {
        Some(task) => Some(client.task_position(array, task).await?),
        None => None,
    };
    if args.follow && context.format == Format::Table {
        return live(&client, &id, only, streams).await;
    }
    if args.follow {
        // A single JSON value can be printed only once the job has ended.
        client.follow(&id, |_| ()).await?;
    }
    let readers: Vec<Reader<'_>> = streams
        .iter()
        .map(|stream| Reader { client: &client, job: &id, stream: *stream })
        .collect();
    let mut printer = OutputPrinter::new(context.format);
    let result = print_all(&readers, &mut printer, &job, only, args.failed).await;
    printer.end(result)
}

/// Prints the output of finished tasks, then the newest lines of running ones.
async fn print_all(
    readers: &[Reader<'_>],
    printer: &mut OutputPrinter,
    job: &v1::Job,
    only: Option<u64>,
    failed: bool,
) -> Result<()> {
    let Some(Reader { client, .. }) = readers.first() else { return Ok(()) };
    let mut found = false;
    if let Some(position) = only {
        if let Some(task) = client.task_record(&job.id, position).await? {
            found = true;
            print_finished(readers, printer, &task, failed).await?;
        }
    } else {
        let mut pages = client.task_records(&job.id);
        while let Some(records) = pages.next_page().await? {
            for task in &records {
                print_finished(readers, printer, task, failed).await?;
            }
        }
    }
    if !failed && !found {
        show_running(readers, printer, job, only).await?;
    }
    Ok(())
}

/// Prints the output of a finished task or, with `failed`, that of its last failed attempt.
async fn print_finished(
    readers: &[Reader<'_>],
    printer: &mut OutputPrinter,
    task: &v1::TaskRecord,
    failed: bool,
) -> Result<()> {
    let mut written = Vec::with_capacity(readers.len());
    for reader in readers {
        let bytes = if failed {
            reader.failed_attempt_output(task)
        } else {
            Some(reader.client.task_output(task, reader.stream.source()).await?)
        };
        written.extend(bytes.map(|bytes| (reader.stream, bytes)));
    }
    if !written.is_empty() {
        printer.add(task_index(task), &written);
    }
    Ok(())
}

/// Prints the newest lines of running tasks.
async fn show_running(
    readers: &[Reader<'_>],
    printer: &mut OutputPrinter,
    job: &v1::Job,
    only: Option<u64>,
) -> Result<()> {
    let Some(Reader { client, .. }) = readers.first() else { return Ok(()) };
    let positions: Vec<u64> = match only {
        Some(only) => vec![only],
        None if !JobState::of(job).is_open() => return Ok(()),
        None => {
            let request = v1::ExplainArrayRequest { job: job.id.clone() };
            let leases = client.explain_array(&request).await?.leases;
            let positions = leases
                .iter()
                .flat_map(|lease| lease.first..lease.first.saturating_add(lease.tasks));
            positions.take(RUNNING_MAX).collect()
        }
    };
    let named = job.array.as_ref().is_some_and(|array| array.tasks > 1) && only.is_none();
    for position in positions {
        let mut announced = false;
        let mut written = Vec::with_capacity(readers.len());
        let mut index = position;
        for reader in readers {
            let part =
                OutputPart { stderr: reader.stream.is_error(), from: 0, newest: NEWEST_BYTES };
            let Some(chunk) = client.running_output(reader.job, position, part).await? else {
                continue;
            };
            let cut = if chunk.from > 0 { chunk.line_start() } else { 0 };
            let OutputChunk { task, mut bytes, from, total } = chunk;
            index = task_index(&task);
            if named && !std::mem::replace(&mut announced, true) {
                output::note(&format!("task {index} is running, and has written so far:"));
            }
            let remaining = total.saturating_sub(from + bytes.len() as u64);

            note_gap(from + cut as u64);
            note_gap(remaining);
            written.push((reader.stream, bytes.split_off(cut)));
        }
        if !written.is_empty() {
            printer.add(index, &written);
        }
    }
    Ok(())
}

/// Streams the output of an array job's tasks until all have ended, or that of the task at position
/// `only`.
pub(super) async fn live(
    client: &Client,
    id: &[u8],
    only: Option<u64>,
    streams: &[OutputStream],
) -> Result<()> {
    let options =
        StreamOptions { only, lag_bytes_max: Some(LAG_BYTES_MAX), ..StreamOptions::default() };
    print_stream(client, id, streams, options).await
}

/// Streams output for `run`, where it stands in for the program's own: a file or a pipe receives
/// every byte in order, however large the lag. `wake` triggers an immediate poll.
pub(super) async fn foreground(client: &Client, id: &[u8], wake: &watch::Sender<()>) -> Result<()> {
    let lag_bytes_max = std::io::stdout().is_terminal().then_some(LAG_BYTES_MAX);
    let options = StreamOptions { only: None, lag_bytes_max, wake: wake.clone() };
    print_stream(client, id, &[OutputStream::Stdout, OutputStream::Stderr], options).await
}

async fn print_stream(
    client: &Client,
    id: &[u8],
    streams: &[OutputStream],
    options: StreamOptions,
) -> Result<()> {
    let sources: Vec<TaskStream> = streams.iter().map(|stream| stream.source()).collect();
    let print = |event: OutputEvent<'_>| match event {
        OutputEvent::Data { stream, bytes } => {
            streams.iter().filter(|to| to.source() == stream).for_each(|to| to.print(bytes));
        }
        OutputEvent::Skipped { bytes } => note_gap(bytes),
        OutputEvent::CatchingUp { bytes } => {
            output::note(&format!("… the {bytes} bytes that were left out:"))
        }
        OutputEvent::Rerun { task, resumed } => {
            let how =
                if resumed { "resumes from its checkpoint" } else { "restarts from the beginning" };
            output::note(&format!("task {task} {how}:"));
        }
        OutputEvent::ResultOfOtherRun { task, resumed } => {
            let resumed = if resumed { " resumed from its checkpoint and" } else { "" };
            output::note(&format!(
                "the result of task {task} comes from another run, which{resumed} has written:"
            ));
        }
    };
    client.stream_output(id, &sources, options, print).await
}

/// Reports how many bytes of a running task's output are skipped, if any.
fn note_gap(bytes: u64) {
    if bytes > 0 {
        output::note(&format!("… {bytes} bytes left out; they are printed when the task ends"));
    }
}

/// Reads either the standard output or the standard error of an array job's tasks.
#[derive(Debug)]
struct Reader<'a> {
    client: &'a Client,
    job: &'a [u8],
    stream: OutputStream,
}

impl Reader<'_> {
    /// Returns the saved output of the last failed attempt, if the task was retried after it.
    fn failed_attempt_output(&self, task: &v1::TaskRecord) -> Option<Vec<u8>> {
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
}
