//! `run`: a program on whatever machine takes it, as if it ran here. It writes to this program's outputs, and gives it its status.

use super::{
    Desk, array, bundle, dry_run, fetch, outputs,
    patience::{self, Reasons, explained, interruptible},
    progress::closed,
    records,
};
use crate::{
    args::ForegroundArgs,
    arrayfile::Array,
    client::Client,
    error::{CliError, Result},
    follow::follow,
    output::{self, Format, short},
    stdin::{self, Forwarder, Spool},
};
use matrixai_proto::v1;
use std::process::ExitCode;
use tokio::sync::watch;

/// What `timeout` and shells say of programs that ended without a status of their own.
const TIMED_OUT: u8 = 124;
const NOT_STARTED: u8 = 127;
const SIGNALLED: u8 = 128;
/// A job that ended without any task that failed: it was stopped, say.
const FAILED: u8 = 1;

/// `run … -- PROGRAM ARGUMENTS`
pub(crate) async fn run(desk: &Desk, args: ForegroundArgs) -> Result<ExitCode> {
    let ForegroundArgs { detach, plan, run } = args;
    if plan {
        return dry_run::run(desk, array::of_options(desk, run, false).await?).await.map(|()| ExitCode::SUCCESS);
    }
    if run.every.is_some() && !detach {
        return Err(CliError::usage("--every submits it again and again, and never ends: add --detach"));
    }
    let (yes, no_stdin) = (run.yes, run.no_stdin);
    let offers_stdin = !no_stdin && !detach && stdin::is_piped();
    // Input needs a bundle. A public job can do without one, and so still runs on a cluster that knows none.
    let too_old = offers_stdin && run.public && desk.client().await?.check_keeps_private("").await.is_err();
    let mut arrays = [array::of_options(desk, run, offers_stdin && !too_old).await?];
    // An option such as `--each-line -` may have consumed the input by now.
    let takes_stdin = arrays[0].unsent.as_ref().is_some_and(|unsent| unsent.takes_stdin) && stdin::is_piped();
    let mut spool = takes_stdin.then(Spool::of_stdin).transpose()?;
    let (mut brings_back, mut is_prepared) = (false, false);
    if let Some(unsent) = &mut arrays[0].unsent
        && let Some(container) = &mut unsent.bundle.container
    {
        container.keeps_all = unsent.has_folder && unsent.bundle.outputs.is_empty();
        is_prepared = container.image.is_some() || container.environment.is_some();
        brings_back = fetch::keeps_files(&unsent.bundle);
    }
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let mut is_streamed = false;
    if let Some((spool, unsent)) = spool.as_mut().zip(arrays[0].unsent.as_mut()) {
        unsent.bundle.stdin = spool.for_bundle().await?;
        is_streamed = unsent.bundle.stdin.as_ref().is_some_and(|input| input.streamed);
    }
    let ids = array::place(desk, &client, &signer, &mut arrays, yes).await?;
    let id = ids.first().ok_or_else(|| CliError::refused("the cluster answered no id"))?;
    if !no_stdin && !takes_stdin {
        stdin::note_unread(why_no_stdin(&arrays[0].command, detach, too_old));
    }
    let rent = arrays[0].command.rent.as_ref();
    if detach {
        output::show(desk.format, &array::submitted(&arrays, &ids), || hex::encode(id));
        patience::say_obstacle(&client, id, rent).await;
        return Ok(ExitCode::SUCCESS);
    }
    output::hint(&format!("job {}; Ctrl-C leaves it running", short(id)));
    if is_prepared {
        output::hint("A machine that lacks the image or the packages gets them first, which can take minutes.");
    }
    let tell = watch::Sender::new(());
    let written = async {
        match desk.format {
            Format::Table => outputs::foreground(&client, id, &tell).await,
            // Scripts get all of it in one value.
            Format::Json => follow(&client, id, |_| ()).await.map(drop),
        }
    };
    let forwarder = spool.as_ref().filter(|_| is_streamed).map(|spool| Forwarder::new(&client, &signer, id, spool));
    let attended = async {
        let Some(forwarder) = &forwarder else { return written.await };
        let error = tokio::select! {
            done = written => return done,
            error = forwarder.serve(|| tell.send_replace(())) => error,
        };
        // The task must not go on with a part of its input.
        patience::stop(desk, &client, &ids).await.ok();
        Err(error)
    };
    let leaving = async {
        if let Some(forwarder) = &forwarder {
            forwarder.leave().await;
        }
    };
    interruptible(desk, &client, &ids, explained(desk, &client, (id, rent), Reasons::All, attended), leaving).await?;
    // Its last report may come before it is closed.
    let job = follow(&client, id, |_| ()).await?;
    if rent.is_some() {
        array::say_rented(&client, &signer, id).await?;
    }
    let fetched = if brings_back { Some(fetch::bring_back(desk, &client, &job).await?) } else { None };
    note_earlier_worker(&client, id, &arrays[0]).await?;
    let failed = first_failed(&client, &job).await?;
    let status = status_of(&job, failed.as_ref());
    if desk.format == Format::Json {
        let mut value = array::all_values(&[bundle::opened(&client, job.clone()).await]);
        if let Some(fetched) = fetched {
            value["fetched"] = fetched;
        }
        value["status"] = status.into();
        value["results"] = records::results(&client, id).await?;
        output::json(&value);
    }
    if let Some(why) = why(&job, failed.as_ref()) {
        output::note(&format!("matrixai: {why}"));
    }
    Ok(ExitCode::from(status))
}

/// Why a job does not get the input that is piped in.
const fn why_no_stdin(job: &v1::SubmitArray, detach: bool, too_old: bool) -> &'static str {
    if detach {
        "--detach does not forward it. Send a file with --input"
    } else if job.tasks != 1 || job.open {
        "only a job with a single task gets it. Send a file with --input, or make a task of each line with --each-line -"
    } else if too_old {
        "the coordinators are of an earlier version"
    } else {
        "this job runs no program"
    }
}

/// Says which parts of a job's bundle a worker of an earlier version has ignored.
async fn note_earlier_worker(client: &Client, job: &[u8], array: &Array) -> Result<()> {
    let Some(unsent) = &array.unsent else { return Ok(()) };
    let (has_input, has_entries) = (unsent.bundle.stdin.is_some(), unsent.files.iter().any(|file| !file.is_file()));
    if !has_input && !has_entries {
        return Ok(());
    }
    let tasks = records::records(client, job, 0, |_| true).await?.map(|(tasks, _)| tasks).unwrap_or_default();
    let Some(task) = tasks.iter().find(|task| task.bundle_revision == 0) else { return Ok(()) };
    let why = format!("the worker of machine {} is of an earlier version", short(&task.machine));
    if has_input {
        output::note(&format!("the standard input is not read: {why}"));
    }
    if has_entries {
        output::note(&format!("links and empty folders did not arrive: {why}"));
    }
    Ok(())
}

/// The first task of a closed job that did not succeed.
async fn first_failed(client: &Client, job: &v1::Job) -> Result<Option<v1::TaskRecord>> {
    let mut from = 0;
    while let Some((records, next)) = records::records(client, &job.id, from, |report| report.failed > 0).await? {
        if let Some(failed) = records.into_iter().find(|task| !records::succeeded(task)) {
            return Ok(Some(failed));
        }
        from = next;
    }
    Ok(None)
}

/// The status that the program would have given here: that of the first task that failed.
fn status_of(job: &v1::Job, failed: Option<&v1::TaskRecord>) -> u8 {
    let Some(task) = failed else { return if job.state == "completed" { 0 } else { FAILED } };
    let code = u8::try_from(task.code).unwrap_or(FAILED);
    match task.end.as_str() {
        "exited" => code,
        "signalled" => SIGNALLED.saturating_add(code),
        "timed_out" => TIMED_OUT,
        "not_started" => NOT_STARTED,
        // It left no file where one was to be kept.
        _ => FAILED,
    }
}

/// What the program itself cannot have said of its end.
fn why(job: &v1::Job, failed: Option<&v1::TaskRecord>) -> Option<String> {
    let tasks = job.array.as_ref().map_or(0, |array| array.tasks);
    let Some(task) = failed else { return (job.state != "completed").then(|| closed(job)) };
    let how = match task.end.as_str() {
        "exited" if tasks == 1 => return None,
        "exited" => format!("ended with status {}", task.code),
        "signalled" => format!("was ended by signal {}", task.code),
        "timed_out" => "ran into its time limit".to_owned(),
        "not_started" => "could not be started".to_owned(),
        _ => {
            let missing = task.outputs.iter().find(|file| file.is_missing());
            let cut_off = || {
                if task.stdin_bytes > 0 { "got only a part of its standard input".to_owned() } else { task.end.clone() }
            };
            missing.map_or_else(cut_off, |file| format!("left no {}: {}", file.path, file.problem))
        }
    };
    if tasks == 1 {
        return Some(format!("the program {how}"));
    }
    let (count, id) = (job.array.as_ref().map_or(0, |array| array.failed), short(&job.id));
    let index = records::shown(task);
    Some(format!("{count} of {tasks} tasks failed; task {index} {how}. `matrixai job tasks --failed {id}` lists them"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_status_is_the_programs() {
        let job = |state: &str, tasks| v1::Job {
            state: state.to_owned(),
            array: Some(v1::Array { tasks, failed: 1, ..v1::Array::default() }),
            ..v1::Job::default()
        };
        let task = |end: &str, code| v1::TaskRecord { end: end.to_owned(), code, ..v1::TaskRecord::default() };
        let status = |end, code| status_of(&job("failed", 1), Some(&task(end, code)));
        assert_eq!([status("exited", 7), status("signalled", 9), status("timed_out", 15)], [7, 137, 124]);
        assert_eq!([status("not_started", 0), status("incomplete", 0)], [127, 1]);
        assert_eq!([status_of(&job("completed", 1), None), status_of(&job("cancelled", 1), None)], [0, 1]);

        assert_eq!(why(&job("failed", 1), Some(&task("exited", 7))), None, "it has said so itself");
        let said = why(&job("failed", 9), Some(&task("exited", 7))).unwrap();
        assert!(said.starts_with("1 of 9 tasks failed; task 0 ended with status 7"), "{said}");
    }
}
