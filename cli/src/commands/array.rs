//! Subcommands for array jobs: submitting them, appending tasks, and showing their state and task
//! results.

use super::{
    CliContext, checkpoint, order,
    output_printer::OutputStream,
    outputs, plan,
    progress::{array_progress, describe_end, distrusted_machines, watch_progress},
    records::record_json,
    run_options, waiting,
};
use crate::{
    args::{AppendArgs, RunArgs},
    confirm,
    output::{self, Format},
    stdin,
};
use matrixai_client::{
    Client, Error, JobState, Result,
    array::{
        NewTasks, PreparedArray, bundle_hash, ensure_checked, is_budget, succeeded, task_index,
    },
    duration,
    format::{count, short_id},
    ids::IdKind,
    market::program_vote_text,
    money::{mai, wire_mai},
};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::array::Work;
use matrixai_views as views;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Implements `job run … -- PROGRAM ARGUMENTS`.
pub(crate) async fn run(context: &CliContext, args: RunArgs) -> Result<()> {
    let (wait, yes, no_stdin) = (args.wait, args.yes, args.no_stdin);
    let arrays = vec![run_options::prepare(context, args, run_options::Attachment::None).await?];
    submit_as(context, arrays, wait, yes, no_stdin).await
}

/// Plans array jobs, announces what their rented machines may cost, and submits them atomically.
/// Returns the jobs and their ids.
pub(super) async fn confirm_and_submit(
    client: &Client,
    signer: &Signer,
    arrays: Vec<PreparedArray>,
    yes: bool,
) -> Result<(Vec<PreparedArray>, Vec<Vec<u8>>)> {
    let plan = client.plan_arrays(signer, arrays).await?;
    plan.encryption_texts().collect::<BTreeSet<_>>().iter().for_each(|text| output::note(text));
    let mut costs: Vec<String> = plan.commands().filter_map(describe_rental).collect();
    let renting = plan.commands().filter(|job| job.rent.is_some());
    costs.extend(renting.filter_map(program_vote_text).collect::<BTreeSet<_>>());
    if plan.royalty_limit() > 0 {
        costs.push(format!(
            "the royalties add at most {} MAI, fees included",
            mai(plan.royalty_limit())
        ));
    }
    if !costs.is_empty() {
        confirm::announce(&costs.join("\n"), yes)?;
    }
    Ok(plan.submit(client, signer).await?.into_iter().map(|job| (job.prepared, job.id)).unzip())
}

/// Submits array jobs atomically and, with `wait`, follows them until they end.
pub(crate) async fn submit(
    context: &CliContext,
    arrays: Vec<PreparedArray>,
    wait: bool,
    yes: bool,
) -> Result<()> {
    submit_as(context, arrays, wait, yes, false).await
}

async fn submit_as(
    context: &CliContext,
    arrays: Vec<PreparedArray>,
    wait: bool,
    yes: bool,
    no_stdin: bool,
) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    arrays
        .iter()
        .find_map(PreparedArray::url_warning)
        .filter(|_| !wait)
        .inspect(|warning| output::note(warning));
    let (arrays, ids) = confirm_and_submit(&client, &signer, arrays, yes).await?;
    if !no_stdin {
        stdin::note_unread(
            "only `matrixai run` forwards it. Send a file with --input, or a list of tasks with \
             --each-line -",
        );
    }
    if !wait {
        show_submitted(context, &arrays, &ids);
        // The hint is given only for a single job, because several jobs from one file are expected
        // to wait for each other.
        if let ([id], [array]) = (ids.as_slice(), arrays.as_slice()) {
            waiting::print_obstacle(&client, id, array.command.rent.as_ref()).await;
        }
        return Ok(());
    }
    output::hint("Ctrl-C stops waiting; the job keeps running.");
    keep_urls_valid(context, &client, &arrays, &ids)?;
    let waiting = async {
        let mut jobs = Vec::with_capacity(ids.len());
        for (id, array) in ids.iter().zip(&arrays) {
            let Some(rent) = &array.command.rent else {
                jobs.push(watch_progress(&client, id).await?);
                continue;
            };
            waiting::wait_for_rental_start(&client, id).await;
            let reasons = waiting::WaitReasons::RentalOnly;
            jobs.push(
                waiting::with_wait_reasons(
                    context,
                    &client,
                    (id, Some(rent)),
                    reasons,
                    watch_progress(&client, id),
                )
                .await?,
            );
            print_rental_cost(&client, &signer, id).await?;
        }
        Ok::<_, Error>(jobs)
    };
    let jobs = waiting::interruptible(context, &client, &ids, waiting, async {}).await?;
    for (job, _) in jobs.iter().zip(&arrays).filter(|(_, array)| uploads_outputs(array)) {
        super::fetch::copy_to_bucket(&client, job).await?;
    }
    // Print the results of all jobs before the first failure ends the process.
    let checked = || jobs.iter().zip(&arrays).try_for_each(|(job, array)| judge_checks(job, array));
    let verdict = jobs.iter().try_for_each(check_succeeded).and_then(|()| checked());
    if context.format == Format::Json {
        return context.print_result(all_values(&jobs), verdict, String::new);
    }
    for job in &jobs {
        print(context, job);
        let array = job.array.as_ref();
        let work = array.and_then(|array| array.program.as_ref()?.work());
        if array.and_then(bundle_hash).is_none() && work.is_none_or(|work| work == Work::Nothing) {
            continue;
        }
        if jobs.len() == 1 && array.is_some_and(|array| array.tasks == 1) {
            output::line("");
            outputs::live(&client, &job.id, None, &[OutputStream::Stdout]).await?;
        } else {
            output::hint(&format!("`matrixai logs {}` prints its output.", short_id(&job.id)));
        }
    }
    verdict
}

/// Whether a job's outputs go to a bucket.
pub(super) fn uploads_outputs(array: &PreparedArray) -> bool {
    array.bundle().and_then(|bundle| bundle.buckets.as_ref()).is_some_and(|of| of.output.is_some())
}

/// Keeps the bucket URLs of submitted jobs valid for as long as this process runs. A retry has the
/// bundle of an earlier job, which may have some.
pub(super) fn keep_urls_valid(
    context: &CliContext,
    client: &Client,
    arrays: &[PreparedArray],
    ids: &[Vec<u8>],
) -> Result<()> {
    let may_have_urls = |array: &PreparedArray| {
        array.bundle().map_or(!array.command.again.is_empty(), |bundle| bundle.buckets.is_some())
    };
    for (_, id) in
        arrays.iter().zip(ids).filter(|(array, _)| may_have_urls(array) || array.cipher().has_key())
    {
        super::storage::renew_in_background(client, context.signer()?, id);
    }
    Ok(())
}

/// Prints the cost of the machines rented for an array job. The job's order has the same id as the
/// job.
pub(super) async fn print_rental_cost(client: &Client, signer: &Signer, id: &[u8]) -> Result<()> {
    let (machines, earned) = order::rental_totals(client, signer, id).await?;
    output::note(&match machines {
        0 => "no machine had to be rented, so it cost nothing".to_owned(),
        _ => format!("rented {} for {earned} MAI plus the fee", count(machines as u64, "machine")),
    });
    Ok(())
}

fn show_submitted(context: &CliContext, arrays: &[PreparedArray], ids: &[Vec<u8>]) {
    let names = arrays.iter().map(|array| array.command.name.as_str());
    let submitted_jobs: Vec<(&str, String)> = names.zip(ids.iter().map(hex::encode)).collect();
    output::show(context.format, &submitted(arrays, ids), || {
        let lines = submitted_jobs.iter().zip(arrays).map(|((name, id), array)| {
            let rental_note = if array.command.rent.is_some() {
                "\nit rents machines: `matrixai order list`"
            } else {
                ""
            };
            format!("submitted job {id} ({name}){rental_note}")
        });
        lines.collect::<Vec<_>>().join("\n")
    });
}

/// Returns the ids of submitted array jobs as JSON.
pub(super) fn submitted(arrays: &[PreparedArray], ids: &[Vec<u8>]) -> Value {
    let ids: Vec<String> = ids.iter().map(hex::encode).collect();
    let jobs: Vec<Value> = arrays
        .iter()
        .zip(&ids)
        .map(|(array, id)| json!({ "name": array.command.name, "job": id }))
        .collect();
    json!({ "job": ids.first(), "jobs": jobs })
}

/// Returns the results of jobs as one JSON object. With several jobs, the top level describes the
/// last one and `jobs` lists all.
pub(super) fn all_values(jobs: &[v1::Job]) -> Value {
    let mut last = jobs.last().map(views::array).unwrap_or_default();
    if jobs.len() > 1 {
        last["jobs"] = jobs.iter().map(views::array).collect();
    }
    last
}

/// Describes the maximum cost of the machines rented for an array job.
fn describe_rental(job: &v1::SubmitArray) -> Option<String> {
    let (name, order) = (&job.name, job.rent.as_ref()?);
    let (max_price, total) = (wire_mai(&order.price_limit), wire_mai(&order.total_limit));
    let (working_s, margin) = super::rent::working_time(job, order);
    let (machines, time) =
        (count(order.machines.into(), "machine"), duration::format_approx(working_s));
    Some(format!(
        "{name} rents up to {machines} at up to {max_price} MAI an hour for up to {time}: at most \
         {total} MAI in all, fees included; {}{margin}",
        billing(job)
    ))
}

/// Returns the sentences of a plan on a job's reruns, disputes and royalties, if it has any.
pub(super) fn describe_terms(array: &PreparedArray) -> Vec<String> {
    let command = &array.command;
    let reruns = command.reruns.filter(|terms| terms.checks_unrented || command.rent.is_some());
    let reruns = reruns.map(|terms| {
        let percent = f64::from(terms.share_e6) / 1e4;
        format!(
            "Other machines rerun at least {percent} % of the tasks before results are released."
        )
    });
    let royalties = (array.royalty_limit() > 0).then(|| {
        format!("The royalties add at most {} MAI, fees included.", mai(array.royalty_limit()))
    });
    let verifiers = reruns.as_ref().filter(|_| command.listings.is_none());
    let verifiers = verifiers.filter(|_| !command.verifier_query.is_empty());
    let verifiers =
        verifiers.map(|_| format!("Verifiers must match `{}`.", command.verifier_query));
    let vote = reruns.as_ref().and_then(|_| program_vote_text(command));
    reruns
        .into_iter()
        .chain(verifiers)
        .chain(vote)
        .chain(royalties)
        .chain(array.url_warning())
        .chain(array.encryption_text())
        .collect()
}

/// Describes how machines are billed when a rental ends early.
pub(super) fn billing(job: &v1::SubmitArray) -> &'static str {
    match job.rent.as_ref().is_some_and(is_budget) {
        _ if job.program.as_ref().is_some_and(|of| of.kind == Work::Wasm.kind()) => "paid by fuel",
        true => "paid by the second, at least a minute",
        false => "paid by the second or by the started hour, depending on the offer",
    }
}

/// Implements `job append JOB`.
pub(crate) async fn append(context: &CliContext, args: &AppendArgs) -> Result<()> {
    let id = context.resolve_id(IdKind::OpenJob, &args.job).await?;
    let (client, signer) = (context.client().await?, context.signer()?);
    let tasks = NewTasks { count: args.tasks, each_line: args.each_line.clone(), last: args.last };
    let append = client.prepare_append(&signer, &id, &tasks).await;
    stdin::note_unread("use --each-line - to read the new tasks' lines from it");
    let append = append?;
    let done = format!(
        "{} tasks appended{}",
        append.tasks,
        if args.last { ", and the job takes no more" } else { "" }
    );
    context.submit(Kind::AppendTasks(append), &done).await
}

/// Prints an array job and its machines. Fails with exit status 1 if the job failed or was
/// cancelled.
pub(crate) fn show(context: &CliContext, job: &v1::Job, value: serde_json::Value) -> Result<()> {
    context.print_result(value, check_succeeded(job), || status_text(job))
}

/// Returns an error if a job that requires a check has ended without one. For any other verified
/// program that lacked a verifier, it only prints a warning.
pub(super) fn judge_checks(job: &v1::Job, array: &PreparedArray) -> Result<()> {
    if array.requires_check() {
        return ensure_checked(job);
    }
    let checks = job.array.as_ref().and_then(|array| array.reruns.as_ref()?.checks.as_ref());
    if checks.is_some_and(|checks| checks.unchecked > 0) && JobState::of(job).is_success() {
        output::note(
            "The job counts as successful although it was not fully checked. With --require-check, \
             it is refused or fails instead.",
        );
    }
    Ok(())
}

/// Returns an error if an array job failed or was cancelled.
fn check_succeeded(job: &v1::Job) -> Result<()> {
    let failed = job.array.as_ref().is_some_and(|array| array.failed > 0);
    let workspace_end = views::Workspace::of(job).and_then(views::Workspace::end_text);
    let failed = failed && workspace_end.is_none();
    let mut reason = workspace_end.unwrap_or_else(|| describe_end(job));
    if failed {
        let end = if reason.ends_with('.') { "" } else { "." };
        reason.push_str(&format!(
            "{end} `job tasks --failed {0}` and `job output --stderr {0}` show why.",
            hex::encode(&job.id)
        ));
    }
    match JobState::of(job) {
        JobState::Failed | JobState::Cancelled => {
            Err(Error::refused(reason).named(job.state.clone()))
        }
        _ => Ok(()),
    }
}

/// Prints an array job and its machines.
pub(crate) fn print(context: &CliContext, job: &v1::Job) {
    output::show(context.format, &views::array(job), || status_text(job));
}

fn status_text(job: &v1::Job) -> String {
    let array = job.array.clone().unwrap_or_default();
    let rows: Vec<Vec<String>> = array
        .members
        .iter()
        .map(|member| {
            let busy = member.busy_ms as f64 / 1e3;
            vec![
                short_id(&member.machine),
                member.tasks.to_string(),
                format!("{busy:.1} s"),
                format!("{:.1}", member.tasks as f64 / busy.max(1e-3)),
                member.leased.to_string(),
                (member.failures + member.lost).to_string(),
            ]
        })
        .collect();
    let head = ["machine", "tasks", "busy", "tasks/s", "assigned", "leases lost"];
    let took =
        if job.closed_ms > 0 { format!(" ({:.1} s)", views::seconds(job)) } else { String::new() };
    let mut details = match views::Workspace::of(job) {
        Some(workspace) => format!("\n{}", workspace.save_text(matrixai_client::format::bytes)),
        None => checkpoint::line(job, &array) + &distrusted_machines(&array),
    };
    details.extend(
        views::royalty_text(job)
            .into_iter()
            .chain(views::unsaved_volumes_text(job))
            .map(|text| format!("\n{text}")),
    );
    format!("{}{took}{details}\n\n{}", array_progress(job), output::table(&head, &rows))
}

/// Implements `job tasks`, which lists the result of each task.
pub(crate) async fn tasks(
    context: &CliContext,
    id: &str,
    failed: bool,
    running: bool,
) -> Result<()> {
    let client = context.client().await?;
    if running {
        return plan::running(context, &client, context.resolve_id(IdKind::Job, id).await?).await;
    }
    matrixai_client::storage::refuse_deleted(
        &client.job(&context.resolve_id(IdKind::Job, id).await?).await?,
    )?;
    let mut found: Vec<v1::TaskRecord> = Vec::new();
    let wanted = |task: &v1::TaskRecord| !failed || !succeeded(task);
    let id = context.resolve_id(IdKind::Job, id).await?;
    let mut pages = client.task_records(&id);
    while let Some(records) = pages.next_page_of(|report| !failed || report.failed > 0).await? {
        found.extend(records.into_iter().filter(wanted));
    }
    let values: Vec<Value> = found.iter().map(record_json).collect();
    output::show(context.format, &Value::Array(values), || {
        let rows: Vec<Vec<String>> = found
            .iter()
            .map(|task| {
                // A missing output is mentioned only for a task that exited with 0, since a failed
                // task is expected to lack it.
                let missed = task.outputs.iter().find(|file| file.is_missing() && task.code == 0);
                vec![
                    task_index(task).to_string(),
                    format!("{} {}", task.end, task.code),
                    task.attempt.to_string(),
                    format!("{:.3} s", task.ran_us as f64 / 1e6),
                    if task.cpu_us == 0 {
                        "–".to_owned()
                    } else {
                        format!("{:.3} s", task.cpu_us as f64 / 1e6)
                    },
                    format!("{} MiB", task.peak_kib.div_ceil(1 << 10)),
                    task.stdout_bytes.to_string(),
                    task.stderr_bytes.to_string(),
                    short_id(&task.machine),
                    missed
                        .map(|file| format!("{}: {}", file.path, file.problem))
                        .unwrap_or_default(),
                ]
            })
            .collect();
        output::table(
            &["task", "end", "attempt", "ran", "CPU", "memory", "stdout", "stderr", "machine", ""],
            &rows,
        )
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_jobs_are_one_value() {
        let job = |id: u8, state: &str| v1::Job {
            id: vec![id; 20],
            state: state.to_owned(),
            ..v1::Job::default()
        };
        let both = all_values(&[job(1, "failed"), job(2, "completed")]);
        assert_eq!(
            (&both["state"], &both["jobs"][0]["state"]),
            (&"completed".into(), &"failed".into())
        );
        assert_eq!(both["jobs"][1]["job"], both["job"]);
        assert!(all_values(&[job(1, "completed")]).get("jobs").is_none());
    }

    #[test]
    fn a_cancelled_job_says_why_if_that_is_known() {
        let job = |reason: &str| v1::Job {
            state: "cancelled".to_owned(),
            reason: reason.to_owned(),
            ..v1::Job::default()
        };
        let message =
            |reason: &str| check_succeeded(&job(reason)).map_err(|error| error.message_with_hint());
        assert_eq!(message(""), Err("the job is cancelled".to_owned()));
        assert_eq!(
            message("its time is over"),
            Err("the job is cancelled: its time is over".to_owned())
        );
    }
}
