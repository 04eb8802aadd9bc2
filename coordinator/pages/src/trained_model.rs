//! The conditions under which `matrixai open` runs a job's trained model on the user's computer:
//! the job must have finished, the key must be allowed to read it, and no other run may be active.

use crate::{
    host::{AgentError, LocalAgent},
    problem::{PageError, Result},
    request_context::RequestContext,
    site::ask,
};
use actix_web::{http::StatusCode, rt::task::JoinHandle};
use matrixai_proto::v1::{self, jobs_client::JobsClient};
use matrixai_protocol::ARTIFACT_BYTES_MAX;
use std::{sync::Arc, time::Duration};

/// The maximum size of a table to predict, in bytes. `matrixai predict` has the same limit.
pub(crate) const TABLE_BYTES_MAX: u64 = ARTIFACT_BYTES_MAX;
/// How long a run waits for the previous one before it is refused. A generation that was just
/// stopped still has to finish its current token.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The purpose for which a visitor runs a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ModelUse {
    /// A language model answers a prompt.
    Generate,
    /// A tabular model predicts the rows of a table.
    Predict,
}

/// A generation or prediction that has started.
#[derive(Debug)]
pub(crate) struct ModelRun<T>(JoinHandle<std::result::Result<T, AgentError>>);

impl<T> ModelRun<T> {
    /// Waits for the result of the run.
    pub(crate) async fn finish(self) -> Result<T> {
        Ok(self.0.await.map_err(|error| PageError::internal("run the model", error))??)
    }
}

/// Whether the visitor may read a job's data and results.
pub(crate) fn can_read(context: &RequestContext, job: &v1::Job) -> bool {
    !job.private
        || context.is_own(&job.owner)
        || job.readers.iter().any(|reader| context.is_own(reader))
}

/// Whether a training job has produced its final model.
pub(crate) fn exists(job: &v1::Job) -> bool {
    job.state == "settled" || is_unproven(job)
}

/// Whether a tabular training job has produced its final model but is still unverified.
/// Verification needs a machine with a different owner, which may never become available.
pub(crate) fn is_unproven(job: &v1::Job) -> bool {
    let trained = job
        .spec
        .as_ref()
        .is_some_and(|spec| spec.language.is_none() && job.rounds_done == spec.rounds);
    trained && !job.model.is_empty() && !matches!(job.state.as_str(), "settled" | "rejected")
}

/// Fetches the job that the request's path names.
///
/// # Errors
/// Fails unless the job has a model that the visitor can use for this purpose.
pub(crate) async fn job_for(context: &RequestContext, purpose: ModelUse) -> Result<v1::Job> {
    let request = v1::GetJobRequest { job: context.id("job").await?, claim: None };
    let job = ask!(context.site, JobsClient.get_job, request)?;
    check(&job, can_read(context, &job), purpose)?;
    Ok(job)
}

/// Starts a run of a model. The run is a task of its own, so that it excludes other runs until it
/// has really ended, even if the browser disconnects.
///
/// # Errors
/// Fails if another run is active.
pub(crate) async fn start<T: 'static>(
    context: &RequestContext,
    run: impl AsyncFnOnce(&dyn LocalAgent) -> std::result::Result<T, AgentError> + 'static,
) -> Result<ModelRun<T>> {
    let site = context.site.clone();
    let permit = Arc::clone(&site.model_runs).acquire_owned();
    let Ok(Ok(permit)) = tokio::time::timeout(HANDOVER_TIMEOUT, permit).await else {
        return Err(PageError {
            status: StatusCode::TOO_MANY_REQUESTS,
            message: "A model is already running or being downloaded on this computer, and only \
                      one runs at a time. Try again when it has finished."
                .to_owned(),
        });
    };
    Ok(ModelRun(actix_web::rt::spawn(async move {
        let _permit = permit;
        run(site.agent.as_deref().ok_or(AgentError::Unknown)?).await
    })))
}

fn check(job: &v1::Job, can_read: bool, purpose: ModelUse) -> Result<()> {
    let Some(spec) = job.spec.as_ref().filter(|_| job.array.is_none()) else {
        return Err(PageError::bad_request("This job is not a training job, so it has no model."));
    };
    if !can_read {
        return Err(PageError {
            status: StatusCode::FORBIDDEN,
            message: "This job is private, and your key may not read its model. Its owner can \
                      give you access with `matrixai job share`."
                .to_owned(),
        });
    }
    Err(PageError::bad_request(match (purpose, spec.language.is_some()) {
        (ModelUse::Generate, false) => {
            "This job trains a model on a table, which cannot answer a prompt."
        }
        (ModelUse::Predict, true) => {
            "This job trains a language model, which cannot predict a table."
        }
        _ if exists(job) => return Ok(()),
        _ if job.closed_ms == 0 => "This job has not finished. Try again when it is complete.",
        _ => "This job has ended without a finished model.",
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(state: &str, closed_ms: u64, is_language: bool) -> v1::Job {
        let language = is_language.then(Box::default);
        let spec = Some(v1::TrainingSpec { language, rounds: 2, ..Default::default() });
        v1::Job { spec, state: state.to_owned(), closed_ms, model: vec![1], ..Default::default() }
    }

    #[test]
    fn only_a_finished_and_readable_model_of_the_right_kind_runs() {
        use ModelUse::{Generate, Predict};
        let array = v1::Job { array: Some(Default::default()), ..Default::default() };
        let unverified =
            |is_language| v1::Job { rounds_done: 2, ..job("verifying", 0, is_language) };
        for (job, can_read, purpose, refusal) in [
            (job("settled", 5, true), true, Generate, None),
            (job("settled", 5, false), true, Predict, None),
            (unverified(false), true, Predict, None),
            (unverified(true), true, Generate, Some("has not finished")),
            (job("training", 0, false), true, Predict, Some("has not finished")),
            (job("cancelled", 5, true), true, Generate, Some("ended without")),
            (job("settled", 5, true), false, Generate, Some("is private")),
            (job("settled", 5, true), true, Predict, Some("cannot predict a table")),
            (job("settled", 5, false), true, Generate, Some("cannot answer a prompt")),
            (array, true, Predict, Some("not a training job")),
        ] {
            match (check(&job, can_read, purpose), refusal) {
                (Ok(()), None) => {}
                (Err(error), Some(words)) if error.message.contains(words) => {}
                (result, _) => panic!("{} for {purpose:?}: {result:?}", job.state),
            }
        }
    }
}
