//! Lists of jobs: `ps` and `job list`.

use super::{CliContext, checkpoint::age, progress::displayed_state};
use crate::{output, result};
use futures::{StreamExt as _, stream};
use matrixai_client::{
    Client, JobState, Result,
    format::{bytes, short_id},
};
use matrixai_proto::v1;
use matrixai_views::{self as views, ModelJob, Workspace};
use serde_json::Value;

/// The maximum number of jobs that a coordinator returns in one listing.
const LISTED_MAX: u32 = 1_000;
/// The number of bundles that are downloaded at once.
const BUNDLE_CONCURRENCY: usize = 8;

/// Implements `ps`: lists the signing account's unfinished jobs, or all of them.
pub(crate) async fn ps(context: &CliContext, all: bool) -> Result<()> {
    let client = context.client().await?;
    let owner = client.own_account(&context.signer()?).await?;
    let mut jobs = client.list_jobs(owner.clone(), LISTED_MAX).await?;
    jobs.retain(|job| all || !JobState::of(job).is_over());
    if jobs.is_empty() && !all {
        output::hint(
            "none of your jobs is running or waiting: `matrixai ps -a` also lists finished ones",
        );
    }
    show(context, &client, &read_commands(&client, jobs, &owner).await, None).await
}

/// Implements `job list`.
pub(crate) async fn list(
    context: &CliContext,
    mine: bool,
    state: Option<&str>,
    limit: u32,
) -> Result<()> {
    let client = context.client().await?;
    let owner = match context.signer() {
        Ok(signer) => client.own_account(&signer).await?,
        Err(error) if mine => return Err(error),
        Err(_) => Vec::new(),
    };
    // Search further back when filtering, because a waiting job may be older than many closed ones.
    let examined = if state.is_some() { LISTED_MAX.max(limit) } else { limit };
    let mut jobs =
        client.list_jobs(if mine { owner.clone() } else { Vec::new() }, examined).await?;
    if state.is_some() && jobs.len() >= examined as usize {
        output::hint(&format!("only the newest {examined} jobs were searched"));
    }
    // A running job without a machine matches both "running" and "waiting"; a held job matches
    // neither.
    jobs.retain(|job| {
        let shown = displayed_state(job);
        state.is_none_or(|state| shown == state || shown != "held" && job.state == state)
    });
    if limit > 0 {
        jobs.truncate(limit as usize);
    }
    show(context, &client, &read_commands(&client, jobs, &owner).await, Some(&owner)).await
}

/// Reads the bundles of the owner's interactive jobs, which tell `run -it` from a workspace.
async fn read_commands(client: &Client, jobs: Vec<v1::Job>, owner: &[u8]) -> Vec<v1::Job> {
    let read = |job: v1::Job| async move {
        let is_undecided = job.owner == owner && Workspace::of(&job).is_some();
        if is_undecided { client.with_bundle_fields(job).await } else { job }
    };
    stream::iter(jobs).map(read).buffered(BUNDLE_CONCURRENCY).collect().await
}

/// Prints jobs. If `me` (the reader's account) is given, an owner column is added.
async fn show(
    context: &CliContext,
    client: &Client,
    jobs: &[v1::Job],
    me: Option<&[u8]>,
) -> Result<()> {
    let now_ms = client.ledger_ms().await?;
    let value =
        |job: &v1::Job| if job.array.is_some() { views::array(job) } else { result::receipt(job) };
    output::show(context.format, &jobs.iter().map(value).collect::<Value>(), || {
        let checks = |job: &v1::Job| Some(ModelJob::of(job.array.as_ref()?)?.checks_text());
        let has_checks = jobs.iter().any(|job| checks(job).is_some());
        let row = |job: &v1::Job| {
            let took = job
                .closed_ms
                .checked_sub(job.submitted_ms)
                .map(|took| format!("{:.1} s", took as f64 / 1e3));
            let mut row = vec![
                short_id(&job.id),
                job.name.clone(),
                displayed_state(job).to_owned(),
                done_column(job),
                format!("{} ago", age(now_ms.saturating_sub(job.submitted_ms) / 1_000)),
                took.unwrap_or_else(|| "–".to_owned()),
            ];
            row.extend(
                me.map(|me| if job.owner == me { "mine".to_owned() } else { short_id(&job.owner) }),
            );
            row.extend(has_checks.then(|| checks(job).unwrap_or_default()));
            row
        };
        let mut head = vec!["job", "name", "state", "done", "submitted", "took"];
        head.extend(me.map(|_| "owner"));
        head.extend(has_checks.then_some("checks"));
        output::table(&head, &jobs.iter().map(row).collect::<Vec<_>>())
    });
    Ok(())
}

/// Summarises the progress of any kind of job.
fn done_column(job: &v1::Job) -> String {
    match (&job.array, Workspace::of(job)) {
        (None, _) => training_column(job),
        (_, Some(workspace)) => workspace.summary(bytes),
        (Some(array), _) if ModelJob::of(array).is_some_and(|of| of.is_serving) => {
            ModelJob::serving_verb(job).to_owned()
        }
        (Some(array), _) => tasks_column(array),
    }
}

/// Names the latest checkpoint of a training job.
fn training_column(job: &v1::Job) -> String {
    match job.spec.as_ref().filter(|spec| spec.step_sync.is_some()) {
        Some(spec) => format!("step {}", views::steps_before(spec, job.rounds_done)),
        None => format!("round {}", job.rounds_done),
    }
}

/// Formats the numbers of succeeded and failed tasks of an array job.
fn tasks_column(array: &v1::Array) -> String {
    let succeeded = array.done.saturating_sub(array.failed);
    if ModelJob::of(array).is_some() {
        return format!("{succeeded} of {} answers", array.tasks);
    }
    let of = if array.open {
        format!("{succeeded}, open")
    } else {
        format!("{succeeded} of {}", array.tasks)
    };
    if array.failed > 0 { format!("{of}, {} failed", array.failed) } else { of }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_has_ended_is_not_serving() {
        let array = Some(v1::Array {
            program: Some(v1::Program { kind: "serving".to_owned(), ..Default::default() }),
            verification: Some(v1::VerificationSummary::default()),
            ..Default::default()
        });
        let job = |closed_ms| v1::Job { closed_ms, array: array.clone(), ..Default::default() };
        assert_eq!([done_column(&job(0)), done_column(&job(5))], ["serving", "served"]);
    }

    #[test]
    fn failed_tasks_are_not_counted_as_done() {
        let array = |tasks, tasks_column, failed, open| v1::Array {
            tasks,
            done: tasks_column,
            failed,
            open,
            ..v1::Array::default()
        };
        let message = [array(10, 10, 4, false), array(10, 3, 0, false), array(7, 7, 0, true)]
            .map(|array| tasks_column(&array));
        assert_eq!(message, ["6 of 10, 4 failed", "3 of 10", "7, open"]);
    }
}
