//! The `run` subcommand: runs a program on a remote machine as if it ran locally, forwarding its
//! output and exit status.

use super::array::uploads_outputs;
use super::{
    CliContext, array, dry_run, fetch, outputs, port,
    progress::describe_end,
    records,
    run_options::{self, Attachment},
    ssh,
    waiting::{self, WaitReasons, interruptible, with_wait_reasons},
};
use crate::{
    args::ForegroundArgs,
    output::{self, Format},
    stdin::{self, Forwarder, Spool},
};
use matrixai_client::{
    Client, Error, JobState, Result, Signer,
    array::{PreparedArray, has_outputs, succeeded, task_index},
    format::short_id,
};
use matrixai_proto::v1;
use matrixai_ssh::SessionProgram;
use matrixai_views::VerifiedJob;
use std::process::ExitCode;
use tokio::sync::watch;

/// The exit statuses that `timeout` and shells use for programs that ended without one of their
/// own.
const TIMED_OUT: u8 = 124;
const NOT_STARTED: u8 = 127;
const SIGNALLED: u8 = 128;
/// The exit status for a job that did not complete although no task failed, for example because it
/// was cancelled.
const FAILED: u8 = 1;

/// The destination of a finished job's output files.
#[derive(Debug, Clone, Copy)]
enum OutputDelivery {
    None,
    Bucket,
    Download,
}

/// Implements `run … -- PROGRAM ARGUMENTS`.
pub(crate) async fn run(context: &CliContext, args: ForegroundArgs) -> Result<ExitCode> {
    let ForegroundArgs { detach, plan, ports, run, interactive, tty } = args;
    let interactive = interactive || tty;
    if plan {
        return dry_run::run(context, run_options::prepare(context, run, Attachment::None).await?)
            .await
            .map(|()| ExitCode::SUCCESS);
    }
    let is_verified = run.verify.is_some() || run.wasm.is_some();
    // A verified program cannot recur even with --detach, which its own error explains.
    if run.every.is_some() && !detach && !is_verified {
        return Err(Error::usage(
            "--every submits the job repeatedly and never ends: add --detach",
        ));
    }
    if !ports.is_empty() && is_verified {
        return Err(Error::usage(
            "a verified program has no network, so it has no port to forward",
        ));
    }
    let ports = port::listen_on(&ports).await?;
    let (yes, no_stdin) = (run.yes, run.no_stdin || interactive);
    let offers_stdin = !no_stdin && !detach && stdin::is_piped();
    // Forwarding input needs a bundle. On a cluster without bundle support, a public job runs
    // without its input instead of failing.
    let too_old = offers_stdin
        && run.public
        && context.client().await?.require_private_jobs("").await.is_err();
    let attachment = match (interactive, offers_stdin && !too_old) {
        (true, _) => Attachment::Stream,
        (false, true) => Attachment::Stdin,
        (false, false) => Attachment::None,
    };
    let mut prepared = run_options::prepare(context, run, attachment).await?;
    // An option such as `--each-line -` may have consumed the input by now.
    let takes_stdin = prepared.stdin_mut().is_some() && stdin::is_piped();
    let mut spool = takes_stdin.then(Spool::of_stdin).transpose()?;
    prepared.save_changed_files();
    let container = prepared.bundle().and_then(|bundle| bundle.container.as_ref());
    let needs_setup = container
        .is_some_and(|container| container.image.is_some() || container.environment.is_some());
    let downloads_outputs = container.is_some() && prepared.bundle().is_some_and(has_outputs);
    let delivery = match (uploads_outputs(&prepared), downloads_outputs) {
        (true, _) => OutputDelivery::Bucket,
        (false, true) => OutputDelivery::Download,
        (false, false) => OutputDelivery::None,
    };
    prepared.url_warning().filter(|_| detach).inspect(|warning| output::note(warning));
    let (client, signer) = (context.client().await?, context.signer()?);
    let mut is_streamed = false;
    if let Some((spool, input)) = spool.as_mut().zip(prepared.stdin_mut()) {
        *input = if is_verified { spool.whole().await? } else { spool.for_bundle().await? };
        is_streamed = input.as_ref().is_some_and(|input| input.streamed);
    }
    let (arrays, ids) = array::confirm_and_submit(&client, &signer, vec![prepared], yes).await?;
    let id = &ids[0];
    if !no_stdin && !takes_stdin {
        stdin::note_unread(stdin_unread_reason(&arrays[0].command, detach, too_old));
    }
    let rent = arrays[0].command.rent.as_ref();
    if detach {
        output::show(context.format, &array::submitted(&arrays, &ids), || hex::encode(id));
        waiting::print_obstacle(&client, id, rent).await;
        return Ok(ExitCode::SUCCESS);
    }
    output::hint(&format!("job {}; Ctrl-C leaves it running", short_id(id)));
    array::keep_urls_valid(context, &client, &arrays, &ids)?;
    if needs_setup {
        output::hint(
            "A machine that lacks the image or the packages downloads them first, which can take \
             minutes.",
        );
    }
    let activity = watch::Sender::new(());
    let written = async {
        if interactive {
            // The job's own result says how its command has ended.
            let attached = ssh::attach_to_new_job(context, id, SessionProgram::Job, tty).await;
            return attached.map(drop);
        }
        match context.format {
            Format::Table => outputs::foreground(&client, id, &activity).await,
            // In JSON mode the output is not streamed, but included in the final value.
            Format::Json => client.follow(id, |_| ()).await.map(drop),
        }
    };
    let forwarder = spool
        .as_ref()
        .filter(|_| is_streamed)
        .map(|spool| Forwarder::new(&client, &signer, (id, arrays[0].cipher()), spool));
    let with_stdin = async {
        let Some(forwarder) = &forwarder else { return written.await };
        let error = tokio::select! {
            done = written => return done,
            error = forwarder.serve(|| activity.send_replace(())) => error,
        };
        // Cancel the job, because the task must not continue with truncated input.
        waiting::stop(context, &client, &ids).await.ok();
        Err(error)
    };
    let with_ports = Box::pin(port::forward_during(context, id, &ports, with_stdin));
    let on_detach = async {
        if let Some(forwarder) = &forwarder {
            forwarder.leave().await;
        }
    };
    interruptible(
        context,
        &client,
        &ids,
        with_wait_reasons(context, &client, (id, rent), WaitReasons::All, with_ports),
        on_detach,
    )
    .await?;
    let finished = finish(context, (&client, &signer), (id, &arrays[0]), delivery).await;
    finished.map_err(|error| waiting::name_unfollowed_jobs(error, &ids))
}

/// Reports the end of a job whose output has been forwarded, delivers its files and returns its exit status.
async fn finish(
    context: &CliContext,
    (client, signer): (&Client, &Signer),
    (id, array): (&[u8], &PreparedArray),
    delivery: OutputDelivery,
) -> Result<ExitCode> {
    // A machine's last report on the job's tasks may arrive before the job is closed.
    let job = client.follow(id, |_| ()).await?;
    if array.command.rent.is_some() {
        array::print_rental_cost(client, signer, id).await?;
    }
    let royalties = matrixai_views::royalty_text(&job).inspect(|text| output::note(text));
    if let Some(verified) = job.array.as_ref().and_then(VerifiedJob::of) {
        verified.findings().iter().for_each(|finding| output::note(finding));
        if verified.is_wasm && royalties.is_none() {
            output::hint(&format!(
                "`matrixai proof make DIRECTORY --job {}` saves its receipt.",
                short_id(id)
            ));
        }
    }
    let checked = array::judge_checks(&job, array);
    let fetched = match delivery {
        OutputDelivery::Bucket => fetch::copy_to_bucket(client, &job).await?,
        OutputDelivery::Download => Some(fetch::download_outputs(context, client, &job).await?),
        OutputDelivery::None => None,
    };
    warn_about_old_worker(client, id, array).await?;
    let failed = first_failed(client, &job).await?;
    let status = if checked.is_ok() { status_of(&job, failed.as_ref()) } else { FAILED };
    if context.format == Format::Json {
        let mut value = array::all_values(&[client.with_bundle_fields(job.clone()).await]);
        if let Some(fetched) = fetched {
            value["fetched"] = fetched;
        }
        value["status"] = status.into();
        if let Err(unchecked) = &checked {
            value["error"] = crate::error::to_json(unchecked);
        }
        value["results"] = records::results(client, id).await?;
        output::json(&value);
    }
    matrixai_views::unsaved_volumes_text(&job).inspect(|text| output::note(text));
    matrixai_views::undisclosed_disputes_text(&job).inspect(|text| output::note(text));
    let unchecked = checked.err().map(|error| error.message_with_hint());
    if let Some(reason) = describe_failure(&job, failed.as_ref()).or(unchecked) {
        output::note(&format!("matrixai: {reason}"));
    }
    Ok(ExitCode::from(status))
}

/// Returns the reason why a job does not receive the piped input.
const fn stdin_unread_reason(job: &v1::SubmitArray, detach: bool, too_old: bool) -> &'static str {
    if detach {
        "--detach does not forward it. Send a file with --input"
    } else if job.tasks != 1 || job.open {
        "only a job with a single task gets it. Send a file with --input, or make a task of each \
         line with --each-line -"
    } else if too_old {
        "the coordinators run an earlier version that cannot forward it"
    } else {
        "this job runs no program"
    }
}

/// Warns about parts of a job's bundle that an older worker has ignored.
async fn warn_about_old_worker(client: &Client, job: &[u8], array: &PreparedArray) -> Result<()> {
    let has_input = array.bundle().is_some_and(|bundle| bundle.stdin.is_some());
    let has_entries = array.has_links_or_empty_directories();
    if !has_input && !has_entries {
        return Ok(());
    }
    let tasks = client.task_records(job).next_page().await?.unwrap_or_default();
    let Some(task) = tasks.iter().find(|task| task.bundle_revision == 0) else { return Ok(()) };
    let reason =
        format!("the worker of machine {} runs an earlier version", short_id(&task.machine));
    if has_input {
        output::note(&format!("the standard input is not read: {reason}"));
    }
    if has_entries {
        output::note(&format!("links and empty folders did not arrive: {reason}"));
    }
    Ok(())
}

/// Returns the first unsuccessful task of a closed job.
async fn first_failed(client: &Client, job: &v1::Job) -> Result<Option<v1::TaskRecord>> {
    let mut pages = client.task_records(&job.id);
    // The number of failures is a coordinator's word, whereas an encrypted job's records are authenticated.
    let is_encrypted = job.array.as_ref().is_some_and(|array| array.trust.is_some());
    while let Some(records) = pages.next_page_of(|report| is_encrypted || report.failed > 0).await?
    {
        if let Some(failed) = records.into_iter().find(|task| !succeeded(task)) {
            return Ok(Some(failed));
        }
    }
    pages.check_complete(job).map(|()| None)
}

/// Returns the exit status that the program would have had locally: that of the first failed task.
fn status_of(job: &v1::Job, failed: Option<&v1::TaskRecord>) -> u8 {
    let Some(task) = failed else {
        return if JobState::of(job) == JobState::Completed { 0 } else { FAILED };
    };
    let code = u8::try_from(task.code).unwrap_or(FAILED);
    match task.end.as_str() {
        "exited" => code,
        "signalled" => SIGNALLED.saturating_add(code),
        "timed_out" => TIMED_OUT,
        "not_started" => NOT_STARTED,
        // The task did not produce a required output file.
        _ => FAILED,
    }
}

/// Describes a failure that the program's own output and exit status do not already explain.
fn describe_failure(job: &v1::Job, failed: Option<&v1::TaskRecord>) -> Option<String> {
    let tasks = job.array.as_ref().map_or(0, |array| array.tasks);
    let Some(task) = failed else {
        return (JobState::of(job) != JobState::Completed).then(|| describe_end(job));
    };
    let how = match task.end.as_str() {
        "exited" if tasks == 1 => return None,
        "exited" => format!("ended with status {}", task.code),
        // The virtual machine has already printed why it stopped the program.
        "signalled" | "timed_out" if tasks == 1 && !task.memory_hash.is_empty() => return None,
        "timed_out" if !task.memory_hash.is_empty() => "ran out of fuel".to_owned(),
        "signalled" => format!("was ended by signal {}", task.code),
        "timed_out" => "exceeded its time limit".to_owned(),
        "not_started" => "could not be started".to_owned(),
        _ => {
            let missing = task.outputs.iter().find(|file| file.is_missing());
            let cut_off = || {
                if task.stdin_bytes > 0 {
                    "got only a part of its standard input".to_owned()
                } else if job
                    .array
                    .as_ref()
                    .and_then(|of| of.again.as_ref())
                    .is_some_and(|of| !of.volumes.is_empty())
                {
                    "ended, but its volume could not be saved".to_owned()
                } else {
                    task.end.clone()
                }
            };
            missing.map_or_else(cut_off, |file| {
                format!("did not produce {}: {}", file.path, file.problem)
            })
        }
    };
    if tasks == 1 {
        return Some(format!("the program {how}"));
    }
    let (count, id) = (job.array.as_ref().map_or(0, |array| array.failed), short_id(&job.id));
    let index = task_index(task);
    Some(format!(
        "{count} of {tasks} tasks failed; task {index} {how}. `matrixai job tasks --failed {id}` \
         lists them"
    ))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_status_is_the_programs() {
        let job = |state: &str, tasks| v1::Job {
            state: state.to_owned(),
            array: Some(v1::Array { tasks, failed: 1, ..v1::Array::default() }),
            ..v1::Job::default()
        };
        let task = |end: &str, code| v1::TaskRecord {
            end: end.to_owned(),
            code,
            ..v1::TaskRecord::default()
        };
        let status = |end, code| status_of(&job("failed", 1), Some(&task(end, code)));
        assert_eq!(
            [status("exited", 7), status("signalled", 9), status("timed_out", 15)],
            [7, 137, 124]
        );
        assert_eq!([status("not_started", 0), status("incomplete", 0)], [127, 1]);
        assert_eq!(
            [status_of(&job("completed", 1), None), status_of(&job("cancelled", 1), None)],
            [0, 1]
        );

        assert_eq!(
            describe_failure(&job("failed", 1), Some(&task("exited", 7))),
            None,
            "the exit status is enough"
        );
        let message = describe_failure(&job("failed", 9), Some(&task("exited", 7))).unwrap();
        assert!(
            message.starts_with("1 of 9 tasks failed; task 0 ended with status 7"),
            "{message}"
        );
    }
}
