//! Fetches a job of any kind, and follows it until it reaches a final state.

mod events;

pub use events::TrainingEvent;

use crate::encryption::pins::Pin;
use crate::{Client, Error, JobState, Result, ask};
use matrixai_proto::v1;
use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

/// The pause before a stream of job updates that has ended is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);
/// The pause between two requests for a training job's live progress.
const POLL_PAUSE: Duration = Duration::from_secs(1);
/// The time limit of a request for a training job's live progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of consecutive unanswered requests after which the last live progress is discarded.
const MISSES_MAX: u32 = 5;

/// The state that the two sources of a followed job's updates share.
struct Followed<F> {
    on_update: F,
    /// The job's latest record, while the job has live progress.
    job: Option<v1::Job>,
    live: Option<v1::TrainingProgress>,
}

/// Returns the number of rollbacks of a step-synchronous job that is training, and otherwise
/// `None`.
fn epoch(job: &v1::Job) -> Option<u32> {
    job.steps.as_ref().filter(|_| job.state == "training").map(|steps| steps.rollbacks)
}

impl Client {
    /// Fetches a job by its full id.
    ///
    /// # Errors
    /// Fails with the name `not_found` if the job does not exist, or if the cluster is unreachable.
    pub async fn job(&self, id: &[u8]) -> Result<v1::Job> {
        let job = ask!(
            self,
            jobs_client::JobsClient.get_job,
            v1::GetJobRequest { job: id.to_vec(), claim: None }
        )?;
        self.check_description(id, &job).map(|()| job)
    }

    /// Checks that a coordinator has described the requested job, and with the key that it had before.
    fn check_description(&self, id: &[u8], job: &v1::Job) -> Result<()> {
        if job.id != id {
            return Err(Error::refused(
                "a coordinator described another job than the requested one",
            )
            .named("tampered"));
        }
        let vault = job.encryption().map(|trust| trust.vault.as_slice());
        Pin::of_job(&self.cluster_id(), id).check("job", vault)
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

    /// Returns the live progress of a step-synchronous job that is training. The figures come from
    /// the job's aggregator and are not verified. Returns `None` for any other job, and if the
    /// cluster does not answer promptly.
    pub async fn training_progress(&self, job: &v1::Job) -> Option<v1::TrainingProgress> {
        epoch(job)?;
        self.request_progress(&job.id).await
    }

    async fn request_progress(&self, id: &[u8]) -> Option<v1::TrainingProgress> {
        // Without a claim, the reply only lacks the samples of a private job.
        let claim =
            tokio::time::timeout(PROGRESS_TIMEOUT, self.read_claim(id)).await.ok()?.ok().flatten();
        let call = |channel| {
            let request =
                self.read_request(v1::GetJobRequest { job: id.to_vec(), claim: claim.clone() });
            async move { v1::jobs_client::JobsClient::new(channel).get_training_progress(request).await }
        };
        let reply = tokio::time::timeout(PROGRESS_TIMEOUT, self.read_once(call)).await;
        reply.ok()?.ok()?.filter(|live| live.steps > 0)
    }

    /// Follows a job like [`Self::follow`]. While a step-synchronous job is training, `on_update`
    /// is also called about once a second, with the job's [live progress](Self::training_progress).
    ///
    /// # Errors
    /// Fails if the job does not exist.
    pub async fn follow_with_progress(
        &self,
        id: &[u8],
        on_update: impl FnMut(&v1::Job, Option<&v1::TrainingProgress>),
    ) -> Result<v1::Job> {
        let followed = Mutex::new(Followed { on_update, job: None, live: None });
        let lock = || followed.lock().unwrap_or_else(PoisonError::into_inner);
        let records = self.follow(id, |job| {
            let followed = &mut *lock();
            // Live figures from before a rollback describe steps that no longer count.
            if followed.job.as_ref().and_then(epoch) != epoch(job) {
                followed.live = None;
            }
            followed.job = epoch(job).map(|_| job.clone());
            (followed.on_update)(job, followed.live.as_ref());
        });
        let polls = async {
            let mut misses = 0u32;
            loop {
                tokio::time::sleep(POLL_PAUSE).await;
                let Some(asked_in) = lock().job.as_ref().and_then(epoch) else { continue };
                let reply = self.request_progress(id).await;
                misses = if reply.is_some() { 0 } else { misses.saturating_add(1) };
                let Followed { on_update, job, live } = &mut *lock();
                if let Some(job) = job.as_ref().filter(|job| epoch(job) == Some(asked_in))
                    && (misses == 0 || misses == MISSES_MAX)
                {
                    *live = reply;
                    on_update(job, live.as_ref());
                }
            }
        };
        tokio::select! {
            closed = records => closed,
            never = polls => never,
        }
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
            let request = v1::GetJobRequest { job: id.to_vec(), claim: None };
            let mut stream = ask!(self, jobs_client::JobsClient.watch_job, request)?;
            while let Ok(Some(job)) = stream.message().await {
                self.check_description(id, &job)?;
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
