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
use std::sync::Arc;
use tonic::Code;

/// The result of repeating an answer.
struct Recomputed {
    opening: AnswerOpening,
    /// The audit path of the prover's leaf.
    path: Vec<Hash>,
    cpu_us: u64,
    /// Whether the report bills other tokens than those of its requests and answers.
    is_misbilled: bool,
}

pub(in crate::run) async fn run(
    job: &Job,
    models: &LoadedModels,
    check: &CheckAnswer,
) -> Result<(), Failure> {
    let (id, number, attempt) = (check.job.to_vec(), check.check, check.attempt);
    let mut report = v1::AnswerChecked { job: id, check: number, attempt, ..Default::default() };
    let mut recomputed = recompute(job, models, check).await;
    if matches!(recomputed, Err(Failure::DamagedFile)) {
        recomputed = recompute(job, models, check).await;
    }
    let finding = match recomputed {
        Ok(Some(Recomputed { opening, path, cpu_us, is_misbilled })) => {
            report.cpu_us = cpu_us;
            if !is_misbilled
                && (check.decides || check.commitment.is_opened_by(check.task, &opening, &path))
            {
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
    let mut is_misbilled = false;
    let (layers, input, path) = if check.streamed {
        let (layers, input) = evidence::read(artifact.bytes())
            .ok_or_else(|| Failure::bad_data("the evidence cannot be read"))?;
        (layers, input, Vec::new())
    } else {
        let (key, id, at) = (model.key, check.job, task.saturating_sub(commitment.first) as usize);
        let reported = blocking(move || reported_answers(&key, &id, &commitment, artifact.bytes()));
        let reported = reported.await;
        if let Some((billed, (answers, _))) = check.tokens.zip(reported.as_ref()) {
            let first = u64::from(commitment.first);
            let requests =
                fetched.requests(job, first..first + u64::from(commitment.count)).await?;
            let generated =
                answers.iter().flat_map(|sealed| &sealed.answer).map(|answer| answer.tokens.len());
            let tokens: usize =
                requests.iter().map(|request| request.prompt.len()).chain(generated).sum();
            is_misbilled = billed != tokens as u64;
        }
        // Records that do not match their commitment give no draft and no path, so the true answer
        // is generated, and contradicts them.
        let claimed = reported.and_then(|(answers, tree)| {
            Some((token_ids(answers.get(at)?.answer.as_ref()?), tree.path(at)))
        });
        let (tokens, path) = claimed.unwrap_or_default();
        let start = fetched.requests(job, task.into()..u64::from(task) + 1).await?.pop();
        (model.all_layers(), v1::SequenceInput { start, tokens, ..Default::default() }, path)
    };
    let session = models.session(job, &fetched, layers, ModelUse::Checking).await?;
    let files = Arc::clone(&session.files);
    let (completed, cpu_us) = session.complete(input).await?;
    // A confirmation from damaged weights is impossible, and would risk nothing.
    if !commitment.is_opened_by(task, &completed.opening, &path) {
        files.check().await?;
    }
    Ok(Some(Recomputed { opening: completed.opening, path, cpu_us, is_misbilled }))
}
