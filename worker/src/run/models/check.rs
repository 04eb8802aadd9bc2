//! Checks another machine's answer in one teacher-forced pass, and reports the finding.

use super::{JobModel, LoadedModels, ModelUse, own_id};
use crate::{
    agent::CheckAnswer,
    artifacts::{ArtifactError, blocking},
    run::{
        failure::Failure,
        job::{ALL_E6, Job},
    },
};
use matrixai_answers::{convert::token_ids, evidence, hashes::reported_answers};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{ARTIFACT_BYTES_MAX, Hash, verification::AnswerOpening};
use tonic::Code;

/// The hashes that this machine has computed, the audit path of the prover's leaf, and the CPU time
/// in microseconds.
type Recomputed = (AnswerOpening, Vec<Hash>, u64);

pub(in crate::run) async fn run(
    job: &Job,
    models: &LoadedModels,
    check: &CheckAnswer,
) -> Result<(), Failure> {
    let (id, number, attempt) = (check.job.to_vec(), check.check, check.attempt);
    let mut report = v1::AnswerChecked { job: id, check: number, attempt, ..Default::default() };
    let finding = match recompute(job, models, check).await {
        Ok(Some((opening, path, cpu_us))) => {
            report.cpu_us = cpu_us;
            if check.decides || check.commitment.is_opened_by(check.task, &opening, &path) {
                (report.result, report.witness) = (opening.result.into(), opening.witness.into());
                report.path = path.into_iter().map(Vec::from).collect();
                "opened"
            } else {
                report.dissent = opening.leaf(&own_id(job), check.task).into();
                "differs"
            }
        }
        Ok(None) => "missing",
        Err(Failure::Stopped) => return Err(Failure::Stopped),
        Err(failure) => {
            tracing::warn!(key = &*job.key, ?failure, "cannot check an answer");
            "failed"
        }
    };
    finding.clone_into(&mut report.finding);
    job.report(0, Kind::AnswerChecked(report), None, ALL_E6).await
}

/// Recomputes the answer, or returns `None` if no coordinator has the evidence.
async fn recompute(
    job: &Job,
    models: &LoadedModels,
    check: &CheckAnswer,
) -> Result<Option<Recomputed>, Failure> {
    let fetched = JobModel::fetch(job, &check.bundle, check.listing, Some(check.agreement)).await?;
    let (model, CheckAnswer { commitment, task, .. }) = (&fetched.model, *check);
    let artifact = match job.artifacts.map(&commitment.evidence, ARTIFACT_BYTES_MAX).await {
        Err(ArtifactError::Unavailable { last, .. })
            if matches!(last.code(), Code::NotFound | Code::PermissionDenied) =>
        {
            return Ok(None);
        }
        artifact => artifact.map_err(Failure::from_download)?,
    };
    let (layers, input, path) = if check.streamed {
        let (layers, input) = evidence::read(artifact.bytes())
            .ok_or_else(|| Failure::bad_data("the evidence cannot be read"))?;
        (layers, input, Vec::new())
    } else {
        let (key, id, at) = (model.key, check.job, task.saturating_sub(commitment.first) as usize);
        let reported = blocking(move || reported_answers(&key, &id, &commitment, artifact.bytes()));
        // Records that do not match their commitment give no draft and no path, so the true answer
        // is generated, and contradicts them.
        let claimed = reported.await.and_then(|(answers, tree)| {
            Some((token_ids(answers.get(at)?.answer.as_ref()?), tree.path(at)))
        });
        let (tokens, path) = claimed.unwrap_or_default();
        let start = fetched.requests(job, task.into()..u64::from(task) + 1).await?.pop();
        (model.all_layers(), v1::SequenceInput { start, tokens, ..Default::default() }, path)
    };
    let session = models.session(job, &fetched, layers, ModelUse::Checking).await?;
    let (completed, cpu_us) = session.complete(input).await?;
    Ok(Some((completed.opening, path, cpu_us)))
}
