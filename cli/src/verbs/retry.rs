//! `job retry`: those tasks of an array that did not succeed, as an array of their own.

use super::{Desk, array, bundle, ids::Of, lists, own_account, plan, records};
use crate::{
    arrayfile::{self, Array, Needs, lines},
    client::{Client, ask},
    error::{CliError, Result},
    follow::is_open,
    output, transfer,
};
use matrixai_proto::{convert::BadMessage, v1};
use matrixai_protocol::sha256;
use prost::Message as _;
use std::collections::BTreeSet;

/// Reports that are asked for at once.
const REPORTS: u32 = 1_000;

pub(crate) async fn run(desk: &Desk, job: &str, budget: Option<String>, wait: bool) -> Result<()> {
    let client = desk.client().await?;
    let job = transfer::job(&client, &desk.id(Of::Job, job).await?).await?;
    let Some(array) = job.array.clone() else {
        return Err(CliError::usage(
            "only arrays have tasks that can be tried again; submit the training's file again",
        ));
    };
    bundle::check_repeatable(&client, &job, &own_account(&client, &desk.signer()?).await?).await?;
    let places = unsuccessful(&client, &job, array.tasks).await?;
    if places.is_empty() {
        let yet = if is_open(&job) { " so far" } else { "" };
        return Err(CliError::refused(format!("no task of this job has failed{yet}")));
    }
    let (gang, keeps) = (array.gang, array.checkpoint.is_some());
    let mut part = part(&client, &job.id, job.name, array, places.clone()).await?;
    part.command.again.clone_from(&job.id);
    if let Some(budget) = budget {
        Needs::rent_for(&mut part.command, budget)?;
    }
    if keeps {
        // Its tasks go on from where they were.
        part.command.checkpoints_of.clone_from(&job.id);
        part.command.checkpoint_tasks = if gang { Vec::new() } else { places };
    }
    // Others go first where there are any.
    let known = lists::outlook(&client, &v1::ExplainArrayRequest { job: job.id }).await?;
    plan::failed(&known).iter().for_each(|line| output::note(line));
    array::submit(desk, vec![part], wait, false).await
}

/// The tasks at these places of an array, as an array of their own; all of a gang, whose tasks run all or not at all.
pub(super) async fn part(
    client: &Client,
    job: &[u8],
    name: String,
    array: v1::Array,
    places: Vec<u64>,
) -> Result<Array> {
    let bundle = without_stream(client, job, &array).await?;
    let mut command = match array.again {
        Some(again) => again,
        None => as_shown(&array)?,
    };
    command.name = name;
    if let Some((custody, bundle)) = command.custody.as_mut().zip(bundle.as_ref()) {
        custody.bundle = sha256(&[bundle]).to_vec();
    }
    if array.gang {
        return Ok(Array::again(command, Vec::from_iter(bundle)));
    }
    let mut program = command.program.take().unwrap_or_default();
    let private = command.custody.as_ref().is_some_and(|custody| !custody.public);
    command.tasks = places.len() as u64;
    let indices = lines::stored(arrayfile::text_of(&indices_of(client, &program, places).await?), private)?;
    let mut artifacts = vec![indices.clone()];
    artifacts.extend(bundle);
    if !program.more_lines.is_empty() {
        // Those of tasks that were appended, in one text with the others.
        let text = lines::stored(all_lines(client, &program).await?, private)?;
        program.lines = sha256(&[&text]).to_vec();
        program.more_lines.clear();
        artifacts.push(text);
    }
    program.indices = sha256(&[&indices]).to_vec();
    command.program = Some(program);
    Ok(Array::again(command, artifacts))
}

/// The bundle for repeating a job whose standard input was streamed, since nobody serves that stream any more; `None` for other jobs.
///
/// # Errors
/// When the stream had any data, which is not stored.
async fn without_stream(client: &Client, job: &[u8], array: &v1::Array) -> Result<Option<Vec<u8>>> {
    if array.tasks != 1 {
        return Ok(None);
    }
    let mut bundle = bundle::of(client, array).await?;
    if !bundle.stdin.take().is_some_and(|input| input.streamed) {
        return Ok(None);
    }
    let tasks = records::records(client, job, 0, |_| true).await?.map(|(tasks, _)| tasks).unwrap_or_default();
    if tasks.iter().any(|task| task.stdin_bytes > 0) {
        let why = "this job's standard input was streamed, and is not stored: pipe it into `matrixai run` again";
        return Err(CliError::refused(why).named("input_not_stored"));
    }
    if tasks.is_empty() {
        output::note("the standard input of this job was a pipe, and is not stored: the task now gets an empty one");
    }
    Ok(Some(bundle.encode_to_vec()))
}

/// The command that submits an array once more, from what coordinators of earlier versions show of it.
fn as_shown(array: &v1::Array) -> Result<v1::SubmitArray> {
    let unreadable = |error: BadMessage| CliError::refused(format!("the job cannot be read: {error}"));
    let mut program = array.program.clone().unwrap_or_default();
    Ok(v1::SubmitArray {
        files_of: std::mem::take(&mut program.files_of).into_iter().map(|of| of.job).collect(),
        each_of: program.each_of.take().map(|of| of.job).unwrap_or_default(),
        program: Some(program),
        query: array.query.clone(),
        prefer: array.prefer.clone(),
        urgent: array.urgent,
        no_copies: array.no_copies,
        no_notice: array.grace_s == 0,
        ..v1::SubmitArray::with_figures(&array.figures().map_err(unreadable)?)
    })
}

/// Places of tasks that failed; of a job that is closed also of those that nobody reported.
async fn unsuccessful(client: &Client, job: &v1::Job, tasks: u64) -> Result<Vec<u64>> {
    let closed = !is_open(job);
    let (mut found, mut behind, mut from) = (Vec::new(), 0, 0);
    loop {
        let request = v1::ListReportsRequest { job: job.id.clone(), from, limit: REPORTS };
        let reply = ask!(client, jobs_client::JobsClient.list_reports, request.clone())?;
        for report in &reply.reports {
            found.extend((behind..report.first).filter(|_| closed));
            behind = report.first + report.tasks;
            if report.failed > 0 || report.done > 0 {
                let records = records::records_of(client, &job.id, report).await?;
                found.extend(records.iter().filter(|task| !records::succeeded(task)).map(|task| task.index));
                // Of a block that is reported in part the others were not.
                let known: BTreeSet<u64> = records.iter().map(|task| task.index).collect();
                let all = report.first..report.first + report.tasks;
                found.extend(all.filter(|task| closed && report.done > 0 && !known.contains(task)));
            }
        }
        from = reply.next;
        if from == 0 {
            break;
        }
    }
    found.extend((behind..tasks).filter(|_| closed));
    found.sort_unstable();
    Ok(found)
}

/// The lines of all tasks of a job to which some were appended.
async fn all_lines(client: &Client, program: &v1::Program) -> Result<Vec<u8>> {
    let more = program.more_lines.iter();
    let parts = std::iter::once((0, &program.lines)).chain(more.clone().map(|more| (more.first, &more.lines)));
    let ends = more.map(|more| Some(more.first)).chain([None]);
    let mut text = Vec::new();
    for ((first, hash), end) in parts.zip(ends) {
        let part = transfer::get(client, hash).await?;
        // A part may have more lines than tasks.
        let tasks = end.map_or(usize::MAX, |end| usize::try_from(end - first).unwrap_or(usize::MAX));
        for line in part.split_inclusive(|byte| *byte == b'\n').take(tasks) {
            text.extend(line.strip_suffix(b"\n").unwrap_or(line));
            text.push(b'\n');
        }
    }
    Ok(text)
}

/// The indices that tasks at these places stood for.
async fn indices_of(client: &Client, program: &v1::Program, places: Vec<u64>) -> Result<Vec<u64>> {
    if program.indices.is_empty() {
        return Ok(places);
    }
    let text = transfer::get(client, &program.indices).await?;
    let text = String::from_utf8_lossy(&text);
    let all: Vec<u64> = text.lines().map_while(|line| line.trim().parse().ok()).collect();
    let index = |place: u64| usize::try_from(place).ok().and_then(|place| all.get(place).copied());
    let found: Option<Vec<u64>> = places.into_iter().map(index).collect();
    found.ok_or_else(|| CliError::refused("the list of this job's indices cannot be read"))
}
