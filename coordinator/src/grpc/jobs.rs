//! The `Jobs` service: the specification, progress, cost and proof of each job.

use super::{
    attestation,
    convert::{self, AnyJob},
    forwarding, gradients,
    market::query_blocking,
    read_access,
    stopping::UntilShutdown,
};
use crate::{
    records::{Reader, named_jobs},
    shared::Shared,
};
use matrixai_proto::envelope::INFERENCE_ATTESTATION;
use matrixai_proto::membership::MemberChannel;
use matrixai_proto::v1::{
    Envelope, ExchangeRewardsReply, ExchangeRewardsRequest, ExplainArrayReply, ExplainArrayRequest,
    GetJobRequest, Job, ListDisputesReply, ListDisputesRequest, ListJobsReply, ListJobsRequest,
    ListReportsReply, ListReportsRequest, LookAtTaskRequest, PlanArraysReply, PlanArraysRequest,
    TaskRecord, TrainingProgress, jobs_client::JobsClient, jobs_server::Jobs,
};
use matrixai_state::{State, ids::JobId};
use std::{collections::BTreeSet, pin::Pin, sync::Arc, time::Duration};
use tokio::sync::{mpsc, watch};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Code, Request, Response, Status, metadata::MetadataMap};

/// The maximum number of updates queued for a slow reader. Later changes are merged into the next
/// update.
const CHANGES_MAX: usize = 2;

/// The minimum interval between checks of a watched job. A busy log has hundreds of entries per
/// second, far more than a person can follow.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time that a machine has to return a running task's output.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(3);

/// The greatest size of another coordinator's reply, in bytes.
const FORWARDED_BYTES_MAX: usize = 64 << 20;

/// The greatest number of retired jobs that one dry run restores.
const SOURCES_MAX: usize = 4_096;

/// The implementation of the `Jobs` gRPC service.
#[derive(Debug)]
pub(crate) struct JobsService {
    pub(crate) shared: Shared,
}

impl JobsService {
    /// Returns a request's job, and a view that has all its rows if it exists.
    async fn job_view(
        &self,
        metadata: &MetadataMap,
        job: &[u8],
    ) -> Result<(JobId, Arc<State>), Status> {
        let view = self.shared.view_for(metadata).await?;
        let id = JobId(convert::id("job", job)?);
        Ok((id, self.shared.with_job(view, id).await?))
    }
}

#[tonic::async_trait]
impl Jobs for JobsService {
    type WatchJobStream = Pin<Box<dyn Stream<Item = Result<Job, Status>> + Send>>;

    async fn get_training_progress(
        &self,
        request: Request<GetJobRequest>,
    ) -> Result<Response<TrainingProgress>, Status> {
        gradients::progress(&self.shared, request).await.map(Response::new)
    }

    async fn exchange_rewards(
        &self,
        request: Request<ExchangeRewardsRequest>,
    ) -> Result<Response<ExchangeRewardsReply>, Status> {
        super::rewards::exchange(&self.shared, request).await.map(Response::new)
    }

    async fn get_job(&self, request: Request<GetJobRequest>) -> Result<Response<Job>, Status> {
        let view = self.shared.view_for(request.metadata()).await?;
        let own = own_job(&self.shared, Arc::clone(&view), &request.get_ref().job).await;
        let call = |to, request| async move { client(to).get_job(request).await };
        forwarding::unless_records_are_missing((&self.shared, &view), (&request, own), call).await
    }

    async fn attest_training(
        &self,
        request: Request<GetJobRequest>,
    ) -> Result<Response<Envelope>, Status> {
        let view = self.shared.view_for(request.metadata()).await?;
        let job = own_job(&self.shared, view, &request.get_ref().job).await?;
        attestation::signed(&self.shared, job).map(Response::new)
    }

    async fn attest_inference(
        &self,
        request: Request<GetJobRequest>,
    ) -> Result<Response<Envelope>, Status> {
        let (id, state) = self.job_view(request.metadata(), &request.get_ref().job).await?;
        let record = query_blocking(state, move |state| {
            state.array(id).and_then(|row| {
                let is_decided =
                    state.verification(id)?.open == 0 && state.unsampled_reports(id) == 0;
                let is_final = row.state.closed() && is_decided;
                Some((convert::inference_record(state, row)?, is_final))
            })
        });
        let (record, is_final) = record.await?.ok_or_else(|| convert::unknown("job", &id))?;
        if !is_final {
            return Err(Status::failed_precondition("the job is open, or has open checks"));
        }
        attestation::sign(&self.shared, INFERENCE_ATTESTATION, &record).map(Response::new)
    }

    async fn list_disputes(
        &self,
        request: Request<ListDisputesRequest>,
    ) -> Result<Response<ListDisputesReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let wanted = request.get_ref().clone();
        let list = move |reader: &Reader<'_>| convert::dispute_list(reader, &wanted);
        let own = self.shared.read_records(Arc::clone(&state), list).await;
        let call = |to, request| async move { client(to).list_disputes(request).await };
        forwarding::unless_records_are_missing((&self.shared, &state), (&request, own), call).await
    }

    async fn list_reports(
        &self,
        request: Request<ListReportsRequest>,
    ) -> Result<Response<ListReportsReply>, Status> {
        let view = self.shared.view_for(request.metadata()).await?;
        let ListReportsRequest { job, from, limit } = request.get_ref();
        let (id, limit) =
            (JobId(convert::id("job", job)?), convert::limit(*limit, convert::LIST_DEFAULT));
        let own = self.shared.with_job(Arc::clone(&view), id).await.and_then(|state| {
            convert::reports(&state, id, *from, limit)
                .ok_or_else(|| convert::unknown_array(&state, id))
        });
        let call = |to, request| async move { client(to).list_reports(request).await };
        forwarding::unless_records_are_missing((&self.shared, &view), (&request, own), call).await
    }

    async fn explain_array(
        &self,
        request: Request<ExplainArrayRequest>,
    ) -> Result<Response<ExplainArrayReply>, Status> {
        let (id, state) = self.job_view(request.metadata(), &request.get_ref().job).await?;
        Ok(Response::new(convert::explained(&state, &id.0)?))
    }

    async fn plan_arrays(
        &self,
        request: Request<PlanArraysRequest>,
    ) -> Result<Response<PlanArraysReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        // Planning runs on a blocking thread, because a thousand jobs on a thousand machines take a
        // while.
        let plan = move |reader: &Reader<'_>| {
            let (mut state, wanted) = (reader.view().clone(), request.into_inner());
            let sources: BTreeSet<JobId> =
                wanted.arrays.iter().flat_map(named_jobs::sources).collect();
            for job in
                sources.into_iter().filter(|job| !reader.view().is_resident(*job)).take(SOURCES_MAX)
            {
                reader.restore_job(&mut state, job)?;
            }
            convert::planned(&state, wanted)
        };
        self.shared.read_records(state, plan).await.map(Response::new)
    }

    async fn look_at_task(
        &self,
        request: Request<LookAtTaskRequest>,
    ) -> Result<Response<TaskRecord>, Status> {
        let LookAtTaskRequest { job, task, part, claim } = request.get_ref().clone();
        let (id, state) = self.job_view(request.metadata(), &job).await?;
        let row = state.array(id).ok_or_else(|| convert::unknown_array(&state, id))?;
        read_access::check_job(&state, claim.as_ref(), id)?;
        let nothing =
            || Status::not_found("this task is not running, or has not written any output yet");
        let machine = state
            .machine_of(row, task)
            .filter(|of| !state.withholds(id, *of))
            .ok_or_else(nothing)?;
        let Some(answer) = self.shared.live().request_output(machine, id, task, part) else {
            return ask_peers_for_output(&self.shared, &state, request).await;
        };
        let silent = |_| Status::deadline_exceeded("the task's machine is not responding");
        let seen = tokio::time::timeout(OUTPUT_TIMEOUT, answer).await.map_err(silent)?;
        seen.ok().flatten().map(Response::new).ok_or_else(nothing)
    }

    async fn list_jobs(
        &self,
        request: Request<ListJobsRequest>,
    ) -> Result<Response<ListJobsReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let wanted = request.get_ref().clone();
        let list = move |reader: &Reader<'_>| convert::job_list(reader, &wanted);
        let own = self.shared.read_records(Arc::clone(&state), list).await;
        let call = |to, request| async move { client(to).list_jobs(request).await };
        forwarding::unless_records_are_missing((&self.shared, &state), (&request, own), call).await
    }

    async fn watch_job(
        &self,
        request: Request<GetJobRequest>,
    ) -> Result<Response<Self::WatchJobStream>, Status> {
        let (id, state) = self.job_view(request.metadata(), &request.get_ref().job).await?;
        find_job(&state, id)?;
        let (shared, views) = (self.shared.clone(), self.shared.subscribe()?);
        let (sender, changes) = mpsc::channel(CHANGES_MAX);
        tokio::spawn(async move {
            tokio::select! {
                () = watch_changes(&shared, (id, state), views, &sender) => {}
                () = sender.closed() => {}
            }
        });
        Ok(Response::new(Box::pin(UntilShutdown::new(ReceiverStream::new(changes), &self.shared))))
    }
}

/// Asks the other coordinators for a task's output. The caller may be unable to reach the one that
/// has the machine's session.
async fn ask_peers_for_output(
    shared: &Shared,
    state: &State,
    request: Request<LookAtTaskRequest>,
) -> Result<Response<TaskRecord>, Status> {
    let call = |to, request| async move { JobsClient::new(to).look_at_task(request).await };
    let limits = (OUTPUT_TIMEOUT, Code::NotFound);
    forwarding::ask_others((shared, state), &request, limits, call).await.unwrap_or_else(|| {
        Err(Status::unavailable(
            "the task's machine has no session with this coordinator or with any coordinator that \
             it can reach",
        ))
    })
}

/// Sends the job as it is in `state`, then again after each change, until the job closes.
async fn watch_changes(
    shared: &Shared,
    (id, mut state): (JobId, Arc<State>),
    mut views: watch::Receiver<Arc<State>>,
    changes: &mpsc::Sender<Result<Job, Status>>,
) {
    let mut sent: Option<(AnyJob, bool)> = None;
    loop {
        // The job always exists, because views only advance and a retired job is restored.
        let Some(job) = AnyJob::by_id(&state, id) else { return };
        // A training's reason also depends on the space in the stores.
        let is_stalled = state.are_trainings_stalled();
        if sent
            .as_ref()
            .is_none_or(|(before, was_stalled)| (before, *was_stalled) != (&job, is_stalled))
        {
            let closed = job.closed();
            if changes.send(Ok(job.to_wire(&state))).await.is_err() || closed {
                return;
            }
            sent = Some((job, is_stalled));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        // This coordinator's published views may initially be older than the linearizable view that
        // started the watch.
        let index = state.index();
        let newer = views.wait_for(|view| view.index() > index).await.map(|view| Arc::clone(&view));
        let Ok(view) = newer else { return };
        match shared.with_job(view, id).await {
            Ok(view) => state = view,
            Err(status) => return drop(changes.send(Err(status)).await),
        }
    }
}

/// Returns a job from this coordinator's own state or records.
async fn own_job(shared: &Shared, view: Arc<State>, job: &[u8]) -> Result<Job, Status> {
    let id = JobId(convert::id("job", job)?);
    let state = shared.with_job(view, id).await?;
    Ok(find_job(&state, id)?.to_wire(&state))
}

/// Returns a client for another coordinator, whose replies are as large as this one's can be.
fn client(to: MemberChannel) -> JobsClient<MemberChannel> {
    JobsClient::new(to).max_decoding_message_size(FORWARDED_BYTES_MAX)
}

fn find_job(state: &State, id: JobId) -> Result<AnyJob, Status> {
    AnyJob::by_id(state, id).ok_or_else(|| convert::unknown("job", &id))
}
