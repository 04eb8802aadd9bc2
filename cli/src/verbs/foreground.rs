//! `run`: a program on whatever machine takes it, as if it ran here. It writes to this program's outputs, and gives it its status.

use super::{
    Desk, array, bundle, dry_run, fetch,
    outputs::live,
    patience::{self, explained, interruptible},
    progress::closed,
    records,
    written::Stream,
};
use crate::{
    args::ForegroundArgs,
    client::Client,
    error::{CliError, Result},
    follow::follow,
    output::{self, Format, short},
};
use matrixai_proto::v1;
use std::process::ExitCode;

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
        return dry_run::run(desk, array::of_options(desk, run).await?).await.map(|()| ExitCode::SUCCESS);
    }
    if run.every.is_some() && !detach {
        return Err(CliError::usage("--every submits it again and again, and never ends: add --detach"));
    }
    let yes = run.yes;
    let mut arrays = [array::of_options(desk, run).await?];
    let (mut brings_back, mut is_prepared) = (false, false);
    if let Some(unsent) = &mut arrays[0].unsent
        && let Some(container) = &mut unsent.bundle.container
    {
        container.keeps_all = unsent.has_folder && unsent.bundle.outputs.is_empty();
        is_prepared = container.image.is_some() || container.environment.is_some();
        brings_back = fetch::keeps_files(&unsent.bundle);
    }
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let ids = array::place(desk, &client, &signer, &mut arrays, yes).await?;
    let id = ids.first().ok_or_else(|| CliError::refused("the cluster answered no id"))?;
    if detach {
        output::show(desk.format, &array::submitted(&arrays, &ids), || hex::encode(id));
        patience::say_obstacle(&client, id).await;
        return Ok(ExitCode::SUCCESS);
    }
    output::hint(&format!("job {}; Ctrl-C leaves it running", short(id)));
    if is_prepared {
        output::hint("A machine that lacks the image or the packages gets them first, which can take minutes.");
    }
    let written = async {
        match desk.format {
            Format::Table => live(&client, id, None, &[Stream::Output, Stream::ErrorBeside]).await,
            // Scripts get all of it in one value.
            Format::Json => follow(&client, id, |_| ()).await.map(drop),
        }
    };
    interruptible(desk, &client, &ids, explained(&client, id, written)).await?;
    // Its last report may come before it is closed.
    let job = follow(&client, id, |_| ()).await?;
    if arrays.iter().any(|array| array.command.rent.is_some()) {
        array::say_rented(&client, &signer, id).await?;
    }
    let fetched = if brings_back { Some(fetch::bring_back(desk, &client, &job).await?) } else { None };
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
            let missing = task.outputs.iter().find(|file| !file.problem.is_empty());
            missing.map_or_else(|| task.end.clone(), |file| format!("left no {}: {}", file.path, file.problem))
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
