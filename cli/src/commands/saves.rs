//! Waits for the final save of a workspace and describes it, for `stop`, `fetch` and `rent --from`,
//! and warns of saves that fail.

use super::CliContext;
use crate::{confirm, output};
use matrixai_client::{
    Client, Result,
    array::{is_workspace, newest_save},
    duration::format_approx,
    format::{self, short_id},
};
use matrixai_proto::v1;
use matrixai_views::{Workspace, unsaved_ms, unsaved_volumes_text};
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

/// The time limit for reading a workspace's log, so that a silent machine does not delay `stop`.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a job once it can store no final save any more, and explains a noticeable wait.
pub(super) async fn wait(client: &Client, id: &[u8]) -> Result<v1::Job> {
    let note = || {
        output::note(&format!(
            "Waiting for the final save of {}. An unreachable machine has five minutes to return.",
            short_id(id)
        ));
    };
    client.wait_for_final_save(id, note).await
}

/// Returns the directory that a job keeps, or `None` if it is not a workspace that keeps one.
pub(super) async fn kept_directory(client: &Client, job: &v1::Job) -> Result<Option<String>> {
    let Some(array) = job.array.as_ref().filter(|array| array.checkpoint.is_some()) else {
        return Ok(None);
    };
    let bundle = client.fetch_bundle(array).await?;
    Ok(is_workspace(&bundle).then_some(bundle.checkpoint))
}

/// Warns of those jobs that are workspaces whose saves fail, because stopping them deletes their
/// work. On a terminal, it asks whether to go on.
///
/// # Errors
/// Fails if the user declines.
pub(super) async fn confirm_loss(context: &CliContext, ids: &[Vec<u8>]) -> Result<()> {
    let Ok(client) = context.client().await else { return Ok(()) };
    for id in ids {
        if client.job(id).await.is_ok_and(|job| is_saved_periodically(&job))
            && let Some(warning) = failure_warning(&client, id).await
        {
            confirm::announce(&warning, false)?;
        }
    }
    Ok(())
}

/// Whether a job is an open workspace that keeps a directory.
pub(super) fn is_saved_periodically(job: &v1::Job) -> bool {
    Workspace::of(job).is_some_and(|found| found.keeps_directory() && found.end().is_none())
}

/// Returns a warning if the saves of a running workspace currently fail.
pub(super) async fn failure_warning(client: &Client, id: &[u8]) -> Option<String> {
    let failure = timeout(LOG_TIMEOUT, client.save_failure(id)).await.ok()??;
    Some(format!(
        "{} If workspace {} ends now, the changes since its last save are lost. Remove the cause, \
         or copy your files out with `scp` or `rsync`.",
        output::one_line(failure.trim_start_matches("matrixai: ")),
        short_id(id)
    ))
}

fn writes_volume(job: &v1::Job) -> bool {
    job.array
        .as_ref()
        .and_then(|array| array.again.as_ref())
        .is_some_and(|command| command.volumes.iter().any(|of| of.writable))
}

/// The final saves of stopped jobs that were lost or could not be confirmed.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The names of the volumes whose final saves were not stored.
    unsaved_volumes: Vec<String>,
    /// The ids of the jobs whose final saves could not be awaited, in hexadecimal.
    unconfirmed_saves: Vec<String>,
}

impl Losses {
    /// Adds the lists that are not empty to a JSON object.
    pub(super) fn add_to(self, object: &mut Value) {
        let lists = [
            ("unsaved_volumes", self.unsaved_volumes),
            ("unconfirmed_saves", self.unconfirmed_saves),
        ];
        for (key, list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
            object[key] = list.into();
        }
    }
}

/// Waits for the final saves of those stopped jobs that are workspaces or write to volumes, and prints them. The jobs
/// are stopped whatever happens here, so a failure is only a note.
pub(super) async fn print_final_saves(context: &CliContext, ids: &[Vec<u8>]) -> Losses {
    let mut losses = Losses::default();
    for id in ids {
        match print_final_save(context, id).await {
            Ok(unsaved) => losses.unsaved_volumes.extend(unsaved),
            // The refusal of the command has already named an unknown job.
            Err(error) if error.name() == "not_found" => {}
            Err(error) => {
                output::note(&format!(
                    "The final save of {} may be unfinished: {error}",
                    short_id(id)
                ));
                losses.unconfirmed_saves.push(hex::encode(id));
            }
        }
    }
    losses
}

/// Returns the names of the job's volumes that have lost changes.
async fn print_final_save(context: &CliContext, id: &[u8]) -> Result<Vec<String>> {
    let client = context.client().await?;
    let job = client.job(id).await?;
    let kept = kept_directory(&client, &job).await.ok().flatten();
    if kept.is_none() && !writes_volume(&job) {
        return Ok(Vec::new());
    }
    let job = wait(&client, id).await?;
    let notes =
        kept.map(|kept| describe(&job, &kept)).into_iter().chain(unsaved_volumes_text(&job));
    notes.for_each(|text| output::note(&text));
    Ok(job.array.map(|array| array.unsaved_volumes).unwrap_or_default())
}

/// Describes the newest save of a job's directory, and warns if that is not a final one.
pub(super) fn describe(job: &v1::Job, kept: &str) -> String {
    let (short, kept) = (short_id(&job.id), output::one_line(kept));
    let Some(save) = newest_save(job) else {
        return format!(
            "Workspace {short} has no saved files in {kept}. `matrixai logs {short}` shows whether \
             a save has failed."
        );
    };
    let (size, age) = (format::bytes(save.bytes), format_approx(save.age_ms / 1_000));
    let text = format!("The directory {kept} of {short} was saved {age} ago ({size}).");
    let Some(early_ms) = unsaved_ms(job, save) else { return text };
    format!(
        "{text} That was {} before the workspace ended, so any later changes are lost. `matrixai \
         logs {short}` shows whether a save has failed.",
        format_approx(early_ms.div_ceil(1_000))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(state: &str, saved_ms: u64, closed_ms: u64) -> String {
        let tasks = u64::from(saved_ms > 0);
        let save = v1::CheckpointFigures {
            saved_ms,
            tasks,
            bytes: 2_048,
            age_ms: 65_000,
            manifest: vec![],
        };
        let array = Some(v1::Array { checkpoint: Some(save), ..v1::Array::default() });
        let (id, state) = (vec![0xab; 20], state.to_owned());
        let job = v1::Job { id, state, matched_ms: 1, closed_ms, array, ..v1::Job::default() };
        describe(&job, "project")
    }

    #[test]
    fn a_save_from_before_the_end_comes_with_a_warning() {
        let plain = "The directory project of ababababab was saved 1min 5s ago (2.00 KiB).";
        assert_eq!(described("running", 50_000, 0), plain);
        assert_eq!(described("cancelled", 50_000, 49_000), plain);
        assert_eq!(described("completed", 50_000, 51_000), plain);
        assert!(described("cancelled", 50_000, 53_000).contains("3s before the workspace ended"));
        assert!(described("completed", 50_000, 90_000).contains("40s before the workspace ended"));
        assert!(described("cancelled", 0, 53_000).contains("has no saved files"));
    }
}
