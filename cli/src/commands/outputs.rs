//! `job output` and `logs`: print the output of an array job's finished and running tasks.
//!
//! A running task's output is fetched from its machine in consecutive parts, so a log of any length
//! can be followed. If a task writes faster than 4 MiB a second, only its newest lines are shown,
//! and the skipped part is printed when it ends.

mod live;

pub(super) use live::{foreground, live};

use super::{
    CliContext,
    ids::IdKind,
    lists,
    output_printer::{OutputPrinter, OutputStream, must_exist},
    records::{display_index, records},
};
use crate::{
    args::{LogsArgs, OutputArgs},
    output::{self, Format},
};
use matrixai_client::{Client, JobState, Result};
use matrixai_proto::v1::{self, OutputPart};

/// The number of trailing bytes shown of a running task that is not being followed.
const NEWEST_BYTES: u64 = 64 << 10;
/// The maximum number of running tasks whose latest output is shown.
const RUNNING_MAX: usize = 32;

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
    if job.array.is_none() {
        output::note(
            "the tasks of a training job have no output: `matrixai job watch` follows its progress",
        );
    }
    let only = match args.task {
        Some(task) => {
            Some(position_of(&client, &job.array.clone().unwrap_or_default(), task).await?)
        }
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
    let (mut from, mut found) = (only.unwrap_or(0), false);
    let wanted = |report: &v1::ArrayReport| only.is_none_or(|only| covers(report, only));
    while let Some((records, next)) = records(client, &job.id, from, wanted).await? {
        for task in records.iter().filter(|task| only.is_none_or(|only| task.index == only)) {
            found = true;
            let mut written = Vec::with_capacity(readers.len());
            for reader in readers {
                let bytes = if failed {
                    reader.failed_attempt_output(task)
                } else {
                    Some(reader.full_output(task).await?)
                };
                written.extend(bytes.map(|bytes| (reader.stream, bytes)));
            }
            if !written.is_empty() {
                printer.add(display_index(task), &written);
            }
        }
        if only.is_some() {
            break;
        }
        from = next;
    }
    if !failed && (!found || only.is_none()) {
        show_running(readers, printer, job, only).await?;
    }
    Ok(())
}

/// Returns the position, among an array job's tasks, of the task with the user-visible `index`.
async fn position_of(client: &Client, array: &v1::Array, index: u64) -> Result<u64> {
    must_exist(client, array, index).await?;
    let indices =
        array.program.as_ref().map(|program| program.indices.as_slice()).unwrap_or_default();
    if indices.is_empty() {
        return Ok(index);
    }
    let text = client.download(indices).await?;
    let position =
        String::from_utf8_lossy(&text).lines().position(|line| line.trim().parse() == Ok(index));
    Ok(position.and_then(|position| u64::try_from(position).ok()).unwrap_or(u64::MAX))
}

const fn covers(report: &v1::ArrayReport, position: u64) -> bool {
    report.first <= position && position < report.first.saturating_add(report.tasks)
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
            let leases = lists::explain_array(client, &request).await?.leases;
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
            let Some(OutputChunk { task, mut bytes, from, total }) =
                reader.poll(position, part).await?
            else {
                continue;
            };
            index = display_index(&task);
            if named && !std::mem::replace(&mut announced, true) {
                output::note(&format!("task {index} is running, and has written so far:"));
            }
            let remaining = total.saturating_sub(from + bytes.len() as u64);
            let cut = if from > 0 { line_start(&bytes) } else { 0 };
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

/// Reports how many bytes of a running task's output are skipped, if any.
fn note_gap(bytes: u64) {
    if bytes > 0 {
        output::note(&format!("… {bytes} bytes left out; they are printed when the task ends"));
    }
}

/// Returns the offset of the first complete line in a text whose start was cut off.
fn line_start(bytes: &[u8]) -> usize {
    bytes.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1)
}

/// Reads either the standard output or the standard error of an array job's tasks.
#[derive(Debug)]
struct Reader<'a> {
    client: &'a Client,
    job: &'a [u8],
    stream: OutputStream,
}

/// A part of a running task's output.
struct OutputChunk {
    task: v1::TaskRecord,
    bytes: Vec<u8>,
    from: u64,
    /// The total number of bytes that the task has written so far.
    total: u64,
}

impl Reader<'_> {
    /// Returns the complete output of a finished task.
    async fn full_output(&self, task: &v1::TaskRecord) -> Result<Vec<u8>> {
        let (beginning, bytes, all) = match self.stream.is_error() {
            true => (&task.stderr, task.stderr_bytes, &task.all_stderr),
            false => (&task.stdout, task.stdout_bytes, &task.all_stdout),
        };
        match all {
            Some(all) if all.problem.is_empty() => {
                return self.client.download(&all.sha256).await;
            }
            Some(all) => {
                let (index, saved) = (display_index(task), beginning.len());
                output::note(&format!(
                    "of task {index} only {saved} of {bytes} bytes were kept: {}",
                    all.problem
                ));
            }
            None => {}
        }
        Ok(beginning.clone())
    }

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

    /// Fetches part of a running task's output; `None` if the task is not running or has written
    /// nothing.
    async fn poll(&self, position: u64, part: OutputPart) -> Result<Option<OutputChunk>> {
        let claim = self.client.read_claim(self.job).await?;
        let request = v1::LookAtTaskRequest {
            job: self.job.to_vec(),
            task: position,
            part: Some(part),
            claim,
        };
        // Only the coordinator that the machine is connected to can answer, and none can while the
        // machine is offline, so each is tried only once.
        let request_output = |channel| {
            let request = self.client.read_request(request.clone());
            async move { v1::jobs_client::JobsClient::new(channel).look_at_task(request).await }
        };
        let Some(mut task) = self.client.read_once(request_output).await? else { return Ok(None) };
        Ok(Some(match self.stream.is_error() {
            true => {
                let (bytes, from, total) =
                    (std::mem::take(&mut task.stderr), task.stderr_from, task.stderr_bytes);
                OutputChunk { task, bytes, from, total }
            }
            false => {
                let (bytes, from, total) =
                    (std::mem::take(&mut task.stdout), task.stdout_from, task.stdout_bytes);
                OutputChunk { task, bytes, from, total }
            }
        }))
    }
}
