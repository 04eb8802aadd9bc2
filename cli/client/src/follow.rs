//! Fetches a job of any kind, and follows it until it reaches a final state.

use crate::{Client, JobState, Result, ask};
use matrixai_proto::v1;
use std::time::Duration;

/// The pause before a stream of job updates that has ended is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);

impl Client {
    /// Fetches a job by its full id.
    ///
    /// # Errors
    /// Fails with the name `not_found` if the job does not exist, or if the cluster is unreachable.
    pub async fn job(&self, id: &[u8]) -> Result<v1::Job> {
        ask!(self, jobs_client::JobsClient.get_job, v1::GetJobRequest { job: id.to_vec() })
    }

    /// Calls `on_update` with each change of a job, and returns the job once it is no longer open.
    ///
    /// From this call on, all reads of this client and its clones retry through outages of any
    /// length, because the job keeps running meanwhile. Dropping the future does not cancel the
    /// job.
    ///
    /// # Errors
    /// Fails if the job does not exist. A job that has failed is not an error: see
    /// [`JobState::of`].
    pub async fn follow(&self, id: &[u8], on_update: impl FnMut(&v1::Job)) -> Result<v1::Job> {
        self.follow_through_outages(id);
        self.follow_while_reachable(id, on_update).await
    }

    /// Follows a job like [`Self::follow`], but gives up when no coordinator answers for 30
    /// seconds.
    ///
    /// # Errors
    /// Fails if the job does not exist or the cluster is unreachable.
    pub async fn follow_while_reachable(
        &self,
        id: &[u8],
        mut on_update: impl FnMut(&v1::Job),
    ) -> Result<v1::Job> {
        loop {
            let request = v1::GetJobRequest { job: id.to_vec() };
            let mut stream = ask!(self, jobs_client::JobsClient.watch_job, request)?;
            while let Ok(Some(job)) = stream.message().await {
                on_update(&job);
                if !JobState::of(&job).is_open() {
                    return Ok(job);
                }
            }
            tokio::time::sleep(REOPEN_PAUSE).await;
            // The stream's coordinator may be gone. This call finds one that answers without
            // waiting for it.
            self.status().await?;
        }
    }
}
