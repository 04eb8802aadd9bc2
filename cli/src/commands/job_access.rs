//! The subcommands that give other accounts and machines access to a job.

use super::CliContext;
use crate::output;
use matrixai_client::{
    Result,
    format::{count, short_id},
    ids::IdKind,
};
use matrixai_proto::v1::{self, command::Kind};
use serde_json::json;

/// Implements `job share JOB ACCOUNT`.
pub(super) async fn share(context: &CliContext, job: &str, reader: &str, ends: bool) -> Result<()> {
    let (client, job) = (context.client().await?, context.resolve_id(IdKind::Job, job).await?);
    if !ends && client.job(&job).await?.encryption().is_some() {
        client.share_encrypted_job(&context.signer()?, &job, &reader.parse()?).await?;
        output::show(context.format, &json!({ "result": "done", "id": "" }), || {
            format!("account {reader:.10} has the job's key, and can read the job")
        });
        return Ok(());
    }
    let account = context.resolve_id(IdKind::Account, reader).await?;
    let done = format!(
        "account {} {}",
        short_id(&account),
        if ends { "can no longer read the job" } else { "can read the job" }
    );
    context.submit(Kind::ShareJob(v1::ShareJob { job, account, ends }), &done).await
}

/// Implements `job grant JOB`.
pub(super) async fn grant(context: &CliContext, job: &str) -> Result<()> {
    let id = context.resolve_id(IdKind::Job, job).await?;
    let machines = context.client().await?.grant_key(&context.signer()?, &id).await?;
    output::show(context.format, &json!({ "job": hex::encode(id), "machines": machines }), || {
        match machines {
        0 => "every machine of the trusted owners that can run encrypted jobs has the key already. Another owner's machine also has to be rented with --budget, or borrowed".to_owned(),
        _ => format!("{} got the job's key", count(machines as u64, "more machine")),
    }
    });
    Ok(())
}
