//! Follows a job of any kind until it reaches a final state.

use crate::{
    client::{Client, ask},
    error::Result,
};
use matrixai_proto::v1;
use std::time::Duration;

/// Pause before a stream that ended is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);

/// Whether a job can still change.
pub(crate) fn is_open(job: &v1::Job) -> bool {
    matches!(
        job.state.as_str(),
        "waiting" | "running" | "seeding" | "training" | "challenging" | "verifying"
    )
}

/// Whether a job has ended permanently. A recurring job has not, although its state does not
/// change.
pub(crate) fn is_over(job: &v1::Job) -> bool {
    !is_open(job) && job.state != "scheduled"
}

/// Follows a job until it is closed, through the loss of a coordinator and through outages of any
/// length.
pub(crate) async fn follow(
    client: &Client,
    id: &[u8],
    on_update: impl FnMut(&v1::Job),
) -> Result<v1::Job> {
    client.follow_through_outages(id);
    follow_while_reachable(client, id, on_update).await
}

/// Follows a job like [`follow`], but gives up when no coordinator answers for a while. This suits
/// a cluster that the command started itself, because nobody else would restart it.
pub(crate) async fn follow_while_reachable(
    client: &Client,
    id: &[u8],
    mut on_update: impl FnMut(&v1::Job),
) -> Result<v1::Job> {
    loop {
        let request = v1::GetJobRequest { job: id.to_vec() };
        let mut stream = ask!(client, jobs_client::JobsClient.watch_job, request.clone())?;
        while let Ok(Some(job)) = stream.message().await {
            on_update(&job);
            if !is_open(&job) {
                return Ok(job);
            }
        }
        tokio::time::sleep(REOPEN_PAUSE).await;
        // The stream's coordinator may be gone. This finds one that answers without waiting for it.
        client.status().await?;
    }
}
