//! The aggregator of step-synchronous training (protocol.md §2.10). It deals each step's examples
//! to a job's members, sums their shares and returns the total.
//!
//! Everything here is soft state: nothing enters the Raft log or survives a restart, and a new
//! aggregator restores the unverified steps from the members. Each job has one task, which never
//! waits for a member, and each member's stream has another.
//!
//! | module | responsibility |
//! |---|---|
//! | `job` | follows the ledger, restores steps, and drives the scheduler of `matrixai-gradients` |
//! | `connection` | validates one member's messages, and sends it totals and deals |
//! | `gradient` | assembles and sums coded gradients on a bounded number of blocking threads |
//! | `retained` | keeps the completed steps that members may still need |
//! | `rewards` | relays groups to the job's buyer and its rewards back, and measures the wait |
//! | `storage` | holds blocks in a bounded amount of memory, and otherwise in unlinked files |
//! | `progress` | keeps the figures for live displays |

mod connection;
mod gradient;
mod job;
mod progress;
mod retained;
mod rewards;
mod storage;
#[cfg(test)]
mod tests;

pub(crate) use connection::Attachment;

use crate::telemetry::Metrics;
use gradient::{CodingPool, GradientContext};
use job::Request;
use matrixai_proto::{
    envelope::Signer,
    v1::{GroupRewards, SampledGroup, TrainingProgress},
};
use matrixai_state::{ids::JobId, steps::StepJob};
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex},
};
use storage::{Storage, locked};
use tokio::sync::{mpsc, oneshot, watch};
use tonic::Status;

/// The maximum number of jobs that one coordinator aggregates at a time.
const JOBS_MAX: usize = 64;
/// The maximum number of requests that wait for a job's task. Further callers wait.
const REQUESTS_MAX: usize = 64;

/// The jobs that this coordinator aggregates, and the resources that they share.
#[derive(Debug)]
pub(crate) struct Aggregator {
    jobs: Mutex<BTreeMap<JobId, JobHandle>>,
    pool: Arc<CodingPool>,
    storage: Storage,
    metrics: Arc<Metrics>,
    signer: Arc<Signer>,
}

/// A handle to the task of one job.
#[derive(Debug, Clone)]
pub(crate) struct JobHandle {
    /// The newest known state of the job and its log index, or `None` once the task is to end.
    view: watch::Sender<Option<(u64, StepJob)>>,
    requests: mpsc::Sender<Request>,
}

impl Aggregator {
    /// Creates an aggregator whose temporary files are created at `spill_path` and then unlinked.
    pub(crate) fn new(spill_path: PathBuf, metrics: Arc<Metrics>, signer: Signer) -> Self {
        Self {
            jobs: Mutex::default(),
            pool: Arc::default(),
            storage: Storage::new(spill_path, storage::MEMORY_BYTES_MAX),
            metrics,
            signer: Arc::new(signer),
        }
    }

    /// Returns the task of a job, given the job's state at a log index, and whether the task is
    /// new. The caller must keep a new task up to date with [`JobHandle::update`].
    ///
    /// # Errors
    /// Returns RESOURCE_EXHAUSTED if too many jobs are being aggregated.
    pub(crate) fn open(
        &self,
        id: JobId,
        index: u64,
        job: StepJob,
    ) -> Result<(JobHandle, bool), Status> {
        let mut jobs = locked(&self.jobs);
        jobs.retain(|_, handle| handle.view.borrow().is_some() && !handle.requests.is_closed());
        if let Some(handle) = jobs.get(&id) {
            handle.update(index, Some(job));
            return Ok((handle.clone(), false));
        }
        if jobs.len() >= JOBS_MAX {
            return Err(Status::resource_exhausted(format!(
                "this coordinator already aggregates {JOBS_MAX} training jobs: try again later"
            )));
        }
        let (pool, metrics) = (Arc::clone(&self.pool), Arc::clone(&self.metrics));
        let context = GradientContext::new(&job, pool, self.storage.for_job(), metrics);
        let (view, views) = watch::channel(Some((index, job)));
        let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
        tokio::spawn(job::run((id, Arc::clone(&self.signer)), Arc::new(context), views, inbox));
        let handle = JobHandle { view, requests };
        jobs.insert(id, handle.clone());
        Ok((handle, true))
    }

    /// Returns a job's progress, or `None` if no member has attached to this coordinator.
    pub(crate) async fn progress(&self, id: JobId) -> Option<TrainingProgress> {
        let requests = locked(&self.jobs).get(&id)?.requests.clone();
        let (reply, progress) = oneshot::channel();
        requests.send(Request::Progress(reply)).await.ok()?;
        progress.await.ok()
    }

    /// Passes on the buyer's rewards, and returns the next group that needs some. The call waits until
    /// there is one, so the caller must limit its time.
    pub(crate) async fn exchange_rewards(
        &self,
        id: JobId,
        rewards: Option<GroupRewards>,
    ) -> Option<SampledGroup> {
        let requests = locked(&self.jobs).get(&id)?.requests.clone();
        let (reply, group) = oneshot::channel();
        requests.send(Request::Rewards(rewards, reply)).await.ok()?;
        group.await.ok()
    }
}

impl JobHandle {
    /// Passes on the job's state at a log index, unless a newer one is known. `None` means that
    /// this coordinator no longer aggregates the job, and ends the task.
    pub(crate) fn update(&self, index: u64, job: Option<StepJob>) {
        self.view.send_if_modified(|view| {
            let is_newer = view.as_ref().is_some_and(|(known, _)| index > *known);
            if is_newer {
                *view = job.map(|job| (index, job));
            }
            is_newer
        });
    }

    /// Hands an authenticated member's stream to the job's task.
    ///
    /// # Errors
    /// Returns UNAVAILABLE if the task has just ended.
    pub(crate) async fn attach(&self, attachment: Attachment) -> Result<(), Status> {
        let sent = self.requests.send(Request::Attach(Box::new(attachment))).await;
        sent.map_err(|_| connection::superseded())
    }

    /// Resolves when the job's task has ended.
    pub(crate) async fn ended(&self) {
        self.requests.closed().await;
    }
}
