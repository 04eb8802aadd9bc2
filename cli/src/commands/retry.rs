//! `job retry`: resubmits the unsuccessful tasks of an array job as a new job.

use super::{CliContext, array, plan};
use crate::output;
use matrixai_client::{Result, ids::IdKind};
use matrixai_proto::v1;

pub(crate) async fn run(
    context: &CliContext,
    job: &str,
    budget: Option<String>,
    verifiers: Option<String>,
    require_check: bool,
    wait: bool,
) -> Result<()> {
    let client = context.client().await?;
    let job = client.job(&context.resolve_id(IdKind::Job, job).await?).await?;
    let mut retry_job = client.prepare_retry(&context.signer()?, &job).await?;
    if let Some(budget) = budget {
        retry_job.rent_within(budget)?;
    }
    if let Some(query) = verifiers {
        retry_job.set_verifiers(&query);
    }
    if require_check {
        retry_job.require_check()?;
    }
    // Mention the machines on which the job failed, because the retry prefers others if there are
    // any.
    let known = client.explain_array(&v1::ExplainArrayRequest { job: job.id }).await?;
    plan::failure_lines(&known).iter().for_each(|line| output::note(line));
    array::submit(context, vec![retry_job], wait, false).await
}
