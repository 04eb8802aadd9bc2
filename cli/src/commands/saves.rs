//! Waits for the final save of a workspace and describes it, for `stop`, `fetch` and `rent --from`.

use super::CliContext;
use crate::output;
use matrixai_client::{
    Client, JobState, Result,
    array::{is_workspace, newest_save},
    duration::format_approx,
    format::{self, short_id},
};
use matrixai_proto::v1;

/// The longest time from a final save to the end of a workspace that ends by itself, in ms. Such a
/// workspace is saved first, whereas a stopped one is saved after its job has closed.
const REPORT_DELAY_MS_MAX: u64 = 10_000;

/// Returns a job once it can store no final save any more, and explains a noticeable wait.
pub(super) async fn wait(client: &Client, id: &[u8]) -> Result<v1::Job> {
    let note = || output::note(&format!("Waiting for the final save of {}.", short_id(id)));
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

/// Waits for the final saves of those stopped jobs that are workspaces, and prints them. The jobs
/// are stopped whatever happens here, so a failure is only a note.
pub(super) async fn print_final_saves(context: &CliContext, ids: &[Vec<u8>]) {
    let Ok(client) = context.client().await else { return };
    for id in ids {
        let Ok(job) = client.job(id).await else { continue };
        let Ok(Some(kept)) = kept_directory(&client, &job).await else { continue };
        output::note(&match wait(&client, id).await {
            Ok(job) => describe(&job, &kept),
            Err(error) => format!("The final save of {} may be unfinished: {error}", short_id(id)),
        });
    }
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
    let delay_ms = if JobState::of(job) == JobState::Cancelled { 0 } else { REPORT_DELAY_MS_MAX };
    let early_ms = job.closed_ms.saturating_sub(save.saved_ms);
    // A workspace that never ran still has the save with which it was to start.
    if early_ms <= delay_ms || job.matched_ms == 0 {
        return text;
    }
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
