//! Downloads the output files of an array job's tasks, for `job fetch` and automatically after
//! `run`, and the save of a workspace.

use super::{CliContext, saves};
use crate::{args::FetchArgs, output};
use indicatif::HumanBytes;
use matrixai_client::{
    Client, Result,
    array::{BACKUP_DIR, FetchedOutputs},
    format::{count, entries, short_id},
    ids::IdKind,
};
use matrixai_proto::v1;
use serde_json::{Value, json};
use std::path::Path;

/// The maximum number of files named individually in a list and, below, in a single line.
const NAMED_MAX: usize = 20;
const NAMED_IN_LINE_MAX: usize = 5;

pub(crate) async fn run(context: &CliContext, args: &FetchArgs) -> Result<()> {
    let client = context.client().await?;
    let id = context.resolve_id(IdKind::Job, &args.job).await?;
    let directory = args.to.clone().unwrap_or_default();
    let mut job = client.job(&id).await?;
    matrixai_client::storage::refuse_deleted(&job)?;
    if args.to.is_none()
        && args.task.is_none()
        && let Some(files) = copy_to_bucket(&client, &job).await?
    {
        return context.print_result(files, Ok(()), String::new);
    }
    let kept = saves::kept_directory(&client, &job).await?;
    if kept.is_some() {
        job = saves::wait(&client, &id).await?;
    }
    let fetched = client.fetch_outputs(&job, &directory, args.task).await?;
    if let Some(kept) = kept {
        output::note(&saves::describe(&job, &kept));
    }
    show(context, &fetched)
}

/// Copies the outputs that the coordinators have to the job's bucket, if it has one, and returns them
/// as JSON.
pub(super) async fn copy_to_bucket(client: &Client, job: &v1::Job) -> Result<Option<Value>> {
    let hint = format!(
        ". The outputs stay with the coordinators: `matrixai fetch {}` tries again, and saves them here with -o",
        short_id(&job.id)
    );
    let copied = client
        .copy_outputs_to_bucket(job)
        .await
        .map_err(|error| if error.name() == "bucket" { error.with_hint(hint) } else { error })?;
    let Some(copied) = copied else { return Ok(None) };
    let through_here = if copied.files.is_empty() {
        String::new()
    } else {
        format!(", {} of them through this computer", copied.files.len())
    };
    output::note(&format!(
        "uploaded to the bucket: {}{through_here}",
        count(copied.in_bucket + copied.files.len() as u64, "file")
    ));
    if copied.links + copied.folders > 0 {
        output::note(&format!(
            "left out: {} (a bucket has only files)",
            entries(0, copied.links, copied.folders)
        ));
    }
    note_omitted(&copied);
    copied.check_complete().map(|()| Some(files_json(&copied)))
}

/// Tells the user if a closed job's first tasks have outputs that its machines did not store in its bucket.
pub(super) async fn note_outputs_outside_bucket(client: &Client, job: &v1::Job) {
    // Only a job that uses a bucket or a volume has this condition, so no other job's bundle is downloaded.
    let Some(array) =
        job.array.as_ref().filter(|of| job.closed_ms > 0 && of.query.contains("storage =="))
    else {
        return;
    };
    if client
        .fetch_bundle(array)
        .await
        .is_ok_and(|bundle| bundle.buckets.is_some_and(|of| of.output.is_some()))
        && let Ok(Some(tasks)) = client.task_records(&job.id).next_page().await
        && tasks
            .iter()
            .flat_map(|task| &task.outputs)
            .any(|file| file.kind.is_empty() && file.problem.is_empty())
    {
        output::note(&format!(
            "The machines stored some outputs with the coordinators instead of the bucket. `matrixai fetch {}` copies them there, unless a waiting client has done so.",
            short_id(&job.id)
        ));
    }
}

/// Prints the result of a download into a directory.
pub(super) fn show(context: &CliContext, fetched: &FetchedOutputs) -> Result<()> {
    if fetched.in_bucket > 0 {
        output::note(&format!(
            "left out: {} (they are in the job's bucket)",
            count(fetched.in_bucket, "file")
        ));
    }
    note_omitted(fetched);
    for group in fetched.stale.groups() {
        output::note(&output::one_line(&format!(
            "not deleted here: {group}. For an exact copy, fetch into an empty directory."
        )));
    }
    context.print_result(files_json(fetched), fetched.check_complete(), || {
        let shown = if fetched.files.len() > NAMED_MAX { &[] } else { fetched.files.as_slice() };
        let lines = shown.iter().map(|(path, _)| path.display().to_string());
        lines
            .chain([format!("{}, {} bytes", counts(fetched), fetched.bytes())])
            .collect::<Vec<_>>()
            .join("\n")
    })
}

/// Downloads a job's outputs into the current directory where that is safe, prints a summary, and
/// returns the list of files as JSON.
pub(super) async fn download_outputs(
    context: &CliContext,
    client: &Client,
    job: &v1::Job,
) -> Result<Value> {
    let fetched = client.fetch_outputs_into_project(job, Path::new(""), &context.key).await;
    let fetched = fetched.map_err(|error| {
        error.with_hint(format!("; `matrixai fetch {}` gets the job's files", short_id(&job.id)))
    })?;
    let mut notes = Vec::new();
    if !fetched.files.is_empty() || fetched.links + fetched.folders > 0 {
        let names = fetched
            .files
            .iter()
            .take(NAMED_IN_LINE_MAX)
            .map(|(path, _)| path.display().to_string());
        let names: Vec<String> = names
            .chain((fetched.files.len() > NAMED_IN_LINE_MAX).then(|| "…".to_owned()))
            .collect();
        let names =
            if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
        notes.push(format!(
            "{} downloaded, {}{names}",
            counts(&fetched),
            HumanBytes(fetched.bytes())
        ));
    }
    if fetched.replaced > 0 {
        let files = count(fetched.replaced, "file");
        notes.push(format!("{files} replaced, with the previous versions saved in {BACKUP_DIR}"));
    }
    if fetched.refused > 0 {
        let (files, id) = (count(fetched.refused, "file"), short_id(&job.id));
        notes.push(format!(
            "left out as hidden or unsafe here: {files} (`matrixai job fetch {id} -o FOLDER` gets \
             all)"
        ));
    }
    if !notes.is_empty() {
        output::note(&notes.join("; "));
    }
    note_omitted(&fetched);
    Ok(files_json(&fetched))
}

fn note_omitted(fetched: &FetchedOutputs) {
    for group in fetched.omitted.groups() {
        output::note(&output::one_line(&format!("left out: {group}")));
    }
}

/// Summarises how many outputs were fetched, for example `2 files, 1 link`.
fn counts(fetched: &FetchedOutputs) -> String {
    entries(fetched.files.len() as u64, fetched.links, fetched.folders)
}

/// Returns the regular files among the fetched outputs as JSON.
fn files_json(fetched: &FetchedOutputs) -> Value {
    fetched
        .files
        .iter()
        .map(|(path, bytes)| json!({ "path": path.display().to_string(), "bytes": bytes }))
        .collect()
}
