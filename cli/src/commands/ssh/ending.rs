//! Explains why a connection has ended together with its job. The end of a workspace is an ordinary
//! event, so its owner learns the cause, what was saved and how to continue.

use super::termination_signal;
use crate::{
    commands::{progress::describe_end, waiting::START_POLL_INTERVAL, workspace},
    output,
};
use matrixai_client::{Client, Error, JobState};
use matrixai_proto::v1;
use matrixai_protocol::array::STORING_S;
use matrixai_views::Workspace;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time limit for reading the job. The connection may have ended because the network is down.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces the message of a connection's error if its job has ended for a known cause. The kind
/// and the name stay, because scripts rely on them.
pub(crate) async fn explain(client: &Client, job: &[u8], error: Error) -> Error {
    match describe(client, job, true).await {
        Some(text) => Error::new(error.kind(), text).named(error.name().to_owned()),
        None => error,
    }
}

/// Prints the cause if the job has ended, for a session that has no error of its own. `waits` is as
/// in [`describe`].
pub(super) async fn report(client: &Client, job: &[u8], waits: bool) {
    if let Some(text) = describe(client, job, waits).await {
        output::note(&text);
    }
}

/// Describes the end of a job, or returns `None` if it is open or the ledger knows no cause. With
/// `waits`, a workspace's final save is awaited first, until a signal interrupts the wait.
pub(super) async fn describe(client: &Client, job: &[u8], waits: bool) -> Option<String> {
    let job = timeout(READ_TIMEOUT, client.job(job)).await.ok()?.ok()?;
    if JobState::of(&job).is_open() {
        return None;
    }
    let mut job = client.with_bundle_fields(job).await;
    let Some(ended) = Workspace::of(&job) else {
        // The reason of a failed job only counts its tasks, so its log is the better source.
        let has_cause = JobState::of(&job) == JobState::Cancelled && !job.reason.is_empty();
        return has_cause.then(|| describe_end(&job));
    };
    if waits && ended.is_saving() {
        output::note("The workspace has ended. Waiting for its final save; Ctrl-C stops waiting.");
        let interrupted = termination_signal().ok()?;
        let saved = tokio::select! {
            saved = final_save(client, &job) => saved,
            _ = interrupted => None,
        };
        job = saved.unwrap_or(job);
    }
    workspace::describe(client, &job).await
}

/// Returns the job once its final save is stored, or `None` if that cannot be observed within the
/// time that the ledger allows for it.
async fn final_save(client: &Client, job: &v1::Job) -> Option<v1::Job> {
    let limit_s = job.array.as_ref()?.grace_s.saturating_add(STORING_S);
    let saved = async {
        loop {
            sleep(START_POLL_INTERVAL).await;
            let job = client.job(&job.id).await.ok()?;
            if !Workspace::of(&job)?.is_saving() {
                return Some(job);
            }
        }
    };
    timeout(Duration::from_secs(limit_s.into()), saved).await.ok()?
}
