//! Applies a job's rewards on this computer for as long as the command follows the job.

use crate::output;
use matrixai_client::{
    Client, Result,
    format::short_id,
    training::language::{RewardScorer, ScoringEvent},
};
use matrixai_proto::{envelope::Signer, v1};
use std::path::Path;

/// Returns the note on what becomes of a job without this command, if its rewards run here.
pub(super) fn note(job: &v1::Job, directory: &Path) -> Option<String> {
    job.spec.as_ref()?.language.as_ref()?.options.as_ref()?.buyer_rewards.as_ref()?;
    let short = short_id(&job.id);
    Some(format!(
        "Job {short} needs this command for its rewards. Without it, the machines are paid to wait until \
         the time limit. To continue after an interruption, run:\n  \
         matrixai train --attach {short} --out {} --reward ...",
        matrixai_platform::console::quote(&directory.display().to_string())
    ))
}

/// Runs `following`, and meanwhile answers the job's groups if there is a scorer.
pub(super) async fn alongside(
    scorer: Option<&RewardScorer>,
    (client, signer, id): (&Client, &Signer, &[u8]),
    following: impl Future<Output = Result<()>>,
) -> Result<()> {
    let Some(scorer) = scorer else { return following.await };
    let report = |event| {
        output::note(&match event {
            ScoringEvent::Failed(reason) => {
                format!("A group is not trained on, because {}", output::one_line(&reason))
            }
            ScoringEvent::Cancelled(groups) => format!(
                "The rewards failed for the last {groups} groups, so the job ends at its next checkpoint."
            ),
        });
    };
    tokio::select! {
        result = following => result,
        Err(error) = scorer.serve((client, signer), id, report) => Err(error),
    }
}
