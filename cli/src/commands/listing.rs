//! Lists of jobs: `ps` and `job list`.

use super::{CliContext, checkpoint::age, paging};
use crate::{
    args::{JobFilterArgs, JobListArgs, PsArgs},
    output, result,
};
use futures::{StreamExt as _, stream};
use matrixai_client::{
    Client, Error, JobState, Result, Signer,
    access::is_submitter,
    format::{bytes, short_id},
    ids::IdKind,
    jobs::{JobPage, JobSearch},
};
use matrixai_proto::v1;
use matrixai_views::{self as views, ModelJob, Workspace, displayed_state};
use serde_json::Value;

/// The default number of jobs on a page of `ps --all`.
const PS_LIMIT: u32 = 1_000;
/// The number of bundles that are downloaded at once.
const BUNDLE_CONCURRENCY: usize = 8;

/// Implements `ps`: lists all unfinished jobs of the signing account, or a page of all its jobs.
pub(crate) async fn ps(context: &CliContext, args: PsArgs) -> Result<()> {
    let PsArgs { all, mut filter, limit } = args;
    let client = context.client().await?;
    let owner = select_own(&client, &context.signer()?, &mut filter).await;
    if all || limit.is_some() || filter.state.is_some() || filter.cursor.is_some() {
        let page = find(&client, &owner, &filter, limit.unwrap_or(PS_LIMIT)).await?;
        let next = show_page(context, &client, page, &owner, false).await?;
        paging::print_next("jobs", &next);
        return Ok(());
    }
    let jobs = client.open_jobs(&search_of(&client, &owner, &filter).await?).await?;
    if jobs.is_empty() {
        let is_filtered = filter.name.is_some()
            || filter.member.is_some()
            || !client.project().is_empty()
            || filter.since.or(filter.until).is_some();
        output::hint(match is_filtered {
            true => "none of your running or waiting jobs matches: -a also searches finished ones",
            false => {
                "none of your jobs is running or waiting: `matrixai ps -a` also lists finished ones"
            }
        });
    }
    show(context, &client, &read_commands(&client, jobs, &owner).await, None).await
}

/// Implements `show` without a job, which lists the first page of `ps --all`.
pub(crate) async fn overview(context: &CliContext) -> Result<()> {
    let client = context.client().await?;
    let mut filter = JobFilterArgs::default();
    let owner = select_own(&client, &context.signer()?, &mut filter).await;
    let page = find(&client, &owner, &filter, PS_LIMIT).await?;
    let next = show_page(context, &client, page, &owner, false).await?;
    paging::print_next_of(["ps", "-a"].map(str::to_owned), "jobs", &next);
    Ok(())
}

/// Implements `job list`.
pub(crate) async fn list(context: &CliContext, mut args: JobListArgs) -> Result<()> {
    let client = context.client().await?;
    let me = match context.signer() {
        Ok(signer) if args.mine => select_own(&client, &signer, &mut args.filter).await,
        Ok(signer) => client.own_account(&signer).await?,
        Err(error) if args.mine => return Err(error),
        Err(_) => Vec::new(),
    };
    let owner = match &args.owner {
        Some(owner) => context.resolve_id(IdKind::Account, owner).await?,
        None if args.mine => me.clone(),
        None => Vec::new(),
    };
    let page = find(&client, &owner, &args.filter, args.limit).await?;
    paging::print_next("jobs", &show_page(context, &client, page, &me, true).await?);
    Ok(())
}

/// Returns the signer's account. A member that manages only its own jobs sees only those, unless it names another member.
async fn select_own(client: &Client, signer: &Signer, filter: &mut JobFilterArgs) -> Vec<u8> {
    let (account, member) = client.own_membership(signer).await;
    filter.member = filter.member.take().or(member.filter(is_submitter).map(|member| member.name));
    account
}

/// Converts the options for the name, the times and the cursor to a search.
async fn search_of(client: &Client, owner: &[u8], filter: &JobFilterArgs) -> Result<JobSearch> {
    let mut search = JobSearch {
        name: filter.name.clone().unwrap_or_default(),
        member: filter.member.clone().unwrap_or_default(),
        project: client.project().to_owned(),
        cursor: filter.cursor.clone().unwrap_or_default(),
        ..JobSearch::owned_by(owner)
    };
    if filter.since.or(filter.until).is_some() {
        let now_ms = client.ledger_ms().await?;
        search.since_ms = filter.since.map_or(0, |since| since.to_ms(now_ms));
        search.until_ms = filter.until.map(|until| until.to_ms(now_ms));
    }
    if search.until_ms.is_some_and(|until_ms| until_ms < search.since_ms) {
        return Err(Error::usage("--until is earlier than --since, so no job can match")
            .with_hint(": a duration counts back from now, as in `--since 7d --until 1d`"));
    }
    Ok(search)
}

/// Fetches one page of the jobs that match the options.
async fn find(
    client: &Client,
    owner: &[u8],
    filter: &JobFilterArgs,
    limit: u32,
) -> Result<JobPage> {
    let mut search = JobSearch { limit: Some(limit), ..search_of(client, owner, filter).await? };
    let state = filter.state.as_deref();
    match state {
        // The ledger does not have these states in the sense in which the list shows them.
        Some("waiting" | "held") => search.only_open = true,
        _ => state.unwrap_or_default().clone_into(&mut search.state),
    }
    // A running job without a machine matches both "running" and "waiting"; a held job matches
    // neither.
    let has_state = |job: &v1::Job| {
        let shown = displayed_state(job);
        state.is_none_or(|state| shown == state || shown != "held" && job.state == state)
    };
    client.search_jobs_where(&search, has_state).await
}

/// Prints a page for the account `me`, and returns the next page's cursor, which is empty at the end.
async fn show_page(
    context: &CliContext,
    client: &Client,
    page: JobPage,
    me: &[u8],
    shows_owners: bool,
) -> Result<String> {
    let jobs = read_commands(client, page.jobs, me).await;
    show(context, client, &jobs, shows_owners.then_some(me)).await?;
    if page.is_incomplete {
        paging::warn_of_lost_records();
    }
    Ok(page.next.map(|cursor| cursor.to_string()).unwrap_or_default())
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
        let has_members = jobs.iter().any(|job| !job.member.is_empty());
        let has_projects = jobs.iter().any(|job| !job.project.is_empty());
        let row = |job: &v1::Job| {
            let took = job
                .closed_ms
                .checked_sub(job.submitted_ms)
                .map(|took| format!("{:.1} s", took as f64 / 1e3));
            let mut row = vec![
                short_id(&job.id),
                job.name.clone(),
                state_column(job),
                done_column(job),
                format!("{} ago", age(now_ms.saturating_sub(job.submitted_ms) / 1_000)),
                took.unwrap_or_else(|| "–".to_owned()),
            ];
            row.extend(
                me.map(|me| if job.owner == me { "mine".to_owned() } else { short_id(&job.owner) }),
            );
            row.extend(has_members.then(|| job.member.clone()));
            row.extend(has_projects.then(|| job.project.clone()));
            row.extend(has_checks.then(|| checks(job).unwrap_or_default()));
            row
        };
        let mut head = vec!["job", "name", "state", "done", "submitted", "took"];
        head.extend(me.map(|_| "owner"));
        head.extend(has_members.then_some("member"));
        head.extend(has_projects.then_some("project"));
        head.extend(has_checks.then_some("checks"));
        output::table(&head, &jobs.iter().map(row).collect::<Vec<_>>())
    });
    if context.format == output::Format::Table {
        for job in jobs.iter().filter(|job| is_last_run_refused(job)) {
            output::note(&format!("job {}: {}", short_id(&job.id), job.reason));
        }
    }
    Ok(())
}

/// Returns whether a listed job recurs and could not submit its last run. Lists give other recurring
/// jobs no reason.
fn is_last_run_refused(job: &v1::Job) -> bool {
    JobState::of(job) == JobState::Scheduled && !job.reason.is_empty()
}

fn state_column(job: &v1::Job) -> String {
    let remark = if is_last_run_refused(job) { " (last run refused)" } else { "" };
    format!("{}{remark}", displayed_state(job))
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
