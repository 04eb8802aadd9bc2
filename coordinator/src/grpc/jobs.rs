//! Jobs: what was submitted, how far it is, what it cost and what proves it.

use super::{
    attestation,
    convert::{self, Found},
    forwarding,
    market::aside,
    readers,
    stopping::Stopping,
};
use crate::shared::Shared;
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_proto::v1::{
    Envelope, ExplainArrayReply, ExplainArrayRequest, GetJobRequest, Job, ListJobsReply, ListJobsRequest,
    ListReportsReply, ListReportsRequest, LookAtTaskRequest, PlanArraysReply, PlanArraysRequest, TaskRecord,
    jobs_client::JobsClient, jobs_server::Jobs,
};
use matrixai_state::{State, ids::JobId};
use std::{pin::Pin, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    task::spawn_blocking,
};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Code, Request, Response, Status};

/// Changes waiting for a slow reader; what changes meanwhile is seen in the next one.
const CHANGES_MAX: usize = 2;

/// Least time between two looks at a watched job: a busy log has hundreds of entries a second, people do not.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// How long a machine has to say what a task has written.
const LOOK_WAIT: Duration = Duration::from_secs(3);

/// The service.
#[derive(Debug)]
pub(crate) struct JobsService {
    pub(crate) shared: Shared,
}

#[tonic::async_trait]
impl Jobs for JobsService {
    type WatchJobStream = Pin<Box<dyn Stream<Item = Result<Job, Status>> + Send>>;

    async fn get_job(&self, request: Request<GetJobRequest>) -> Result<Response<Job>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let id = JobId(convert::id("job", &request.into_inner().job)?);
        Ok(Response::new(found(&state, id)?.whole(&state)))
    }

    async fn attest_training(&self, request: Request<GetJobRequest>) -> Result<Response<Envelope>, Status> {
        attestation::signed(&self.shared, self.get_job(request).await?.into_inner()).map(Response::new)
    }

    async fn list_reports(&self, request: Request<ListReportsRequest>) -> Result<Response<ListReportsReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let ListReportsRequest { job, from, limit } = request.into_inner();
        let id = JobId(convert::id("job", &job)?);
        let reports = convert::reports(&state, id, from, convert::limit(limit, convert::LIST_DEFAULT));
        reports.map(Response::new).ok_or_else(|| convert::unknown("array", &id))
    }

    async fn explain_array(
        &self,
        request: Request<ExplainArrayRequest>,
    ) -> Result<Response<ExplainArrayReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        Ok(Response::new(convert::explained(&state, &request.into_inner().job)?))
    }

    async fn plan_arrays(&self, request: Request<PlanArraysRequest>) -> Result<Response<PlanArraysReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        // A thousand of them on a thousand machines take a while.
        let planned = spawn_blocking(move || convert::planned(&state, request.into_inner())).await;
        planned.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
    }

    async fn look_at_task(&self, request: Request<LookAtTaskRequest>) -> Result<Response<TaskRecord>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let LookAtTaskRequest { job, task, part, claim } = request.get_ref().clone();
        let id = JobId(convert::id("job", &job)?);
        let row = state.array(id).ok_or_else(|| convert::unknown("array", &id))?;
        readers::check_job(&state, claim.as_ref(), id)?;
        let nothing = || Status::not_found("this task does not run now, or has written nothing yet");
        let machine = state.machine_of(row, task).ok_or_else(nothing)?;
        let Some(answer) = self.shared.live().look(machine, id, task, part) else {
            return look_elsewhere(&self.shared, &state, request).await;
        };
        let silent = |_| Status::deadline_exceeded("the task's machine does not answer");
        let seen = tokio::time::timeout(LOOK_WAIT, answer).await.map_err(silent)?;
        seen.ok().flatten().map(Response::new).ok_or_else(nothing)
    }

    async fn list_jobs(&self, request: Request<ListJobsRequest>) -> Result<Response<ListJobsReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        // A standing that few jobs have is looked for in all of them.
        let shared = self.shared.clone();
        aside(state, move |state| convert::job_list(state, shared.catalogue(), request.get_ref()))
            .await?
            .map(Response::new)
    }

    async fn watch_job(&self, request: Request<GetJobRequest>) -> Result<Response<Self::WatchJobStream>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let id = JobId(convert::id("job", &request.into_inner().job)?);
        found(&state, id)?;
        let views = self.shared.subscribe()?;
        let (sender, changes) = mpsc::channel(CHANGES_MAX);
        tokio::spawn(async move {
            tokio::select! {
                () = watch_changes(id, state, views, &sender) => {}
                () = sender.closed() => {}
            }
        });
        Ok(Response::new(Box::pin(Stopping::new(ReceiverStream::new(changes), &self.shared))))
    }
}

/// Asks the other coordinators what a task has written. The caller may be unable to reach the one that has the machine's session.
async fn look_elsewhere(
    shared: &Shared,
    state: &State,
    request: Request<LookAtTaskRequest>,
) -> Result<Response<TaskRecord>, Status> {
    let others = state.nodes().filter(|_| !forwarding::is_forwarded(&request));
    let ask = |channel| {
        let request = forwarding::onward(Request::new(request.get_ref().clone()));
        tokio::time::timeout(LOOK_WAIT, async move { JobsClient::new(channel).look_at_task(request).await })
    };
    let mut answers: FuturesUnordered<_> =
        others.filter_map(|node| shared.links().channel(node.id.0)).map(ask).collect();
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(Ok(record)) => return Ok(Response::new(record.into_inner())),
            Ok(Err(status)) if status.code() == Code::NotFound => return Err(status),
            Ok(Err(_)) | Err(_) => {}
        }
    }
    Err(Status::unavailable("the task's machine has no session with this coordinator, or with one that it reaches"))
}

/// Sends the job as `state` shows it and after each change, and ends behind its closing.
async fn watch_changes(
    id: JobId,
    mut state: Arc<State>,
    mut views: watch::Receiver<Arc<State>>,
    changes: &mpsc::Sender<Result<Job, Status>>,
) {
    let mut sent: Option<Found> = None;
    loop {
        // Jobs are never removed, and the view only gets newer.
        let Some(job) = Found::by_id(&state, id) else { return };
        if sent.as_ref() != Some(&job) {
            let closed = job.closed();
            if changes.send(Ok(job.whole(&state))).await.is_err() || closed {
                return;
            }
            sent = Some(job);
        }
        tokio::time::sleep(LOOK_EVERY).await;
        // This coordinator's own views may at first be older than the linearizable one that the watch began with.
        let index = state.index();
        match views.wait_for(|view| view.index() > index).await {
            Ok(view) => state = Arc::clone(&view),
            Err(_) => return,
        }
    }
}

fn found(state: &State, id: JobId) -> Result<Found, Status> {
    Found::by_id(state, id).ok_or_else(|| convert::unknown("job", &id))
}
