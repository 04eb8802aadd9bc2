//! How far a job is, in one line: on a terminal the same one is written again, elsewhere there is a line for each change.

use super::array;
use crate::{client::Client, error::Result, follow::follow, output};
use indicatif::{ProgressBar, ProgressStyle};
use matrixai_coordinator::views;
use matrixai_proto::v1;
use std::io::IsTerminal as _;

/// Machines that a terminal lists while a training runs.
const MACHINES_SHOWN: usize = 12;

/// Follows a job until it is closed, and shows how far it is.
pub(crate) async fn watched(client: &Client, id: &[u8]) -> Result<v1::Job> {
    if !std::io::stderr().is_terminal() {
        let mut said = String::new();
        let say = |job: &v1::Job| {
            let before = std::mem::replace(&mut said, progress(job));
            if said != before {
                output::note(&said);
            }
        };
        return Ok(super::bundle::opened(client, follow(client, id, say).await?).await);
    }
    let line =
        ProgressStyle::with_template("{wide_msg}\n{prefix}").unwrap_or_else(|_| ProgressStyle::default_spinner());
    let bar = ProgressBar::no_length().with_style(line);
    let job = follow(client, id, |job| {
        bar.set_prefix(machines(job));
        bar.set_message(progress(job));
    })
    .await;
    bar.finish_and_clear();
    let job = job.inspect(|job| output::note(&progress(job)))?;
    Ok(super::bundle::opened(client, job).await)
}

/// A line for each machine of a training, below its progress.
fn machines(job: &v1::Job) -> String {
    let replays = job.proof.as_ref().map_or(&[][..], |proof| &proof.replayed);
    let line = |share: &v1::Share| {
        let given: u64 = share.tasks_per_round.iter().copied().map(u64::from).sum();
        let doing = match share.standing.as_str() {
            "active" if replays.iter().any(|of| of.verifier == share.machine && of.state == "waiting") => "replays",
            "active" if given > share.tasks => "trains",
            "active" => "waits",
            standing => standing,
        };
        let (machine, done) = (output::short(&share.machine), output::count(share.tasks, "segment"));
        format!("  machine {machine}  {:>12}  {done} done, {doing}", output::speed(share.speed))
    };
    job.shares.iter().take(MACHINES_SHOWN).map(line).collect::<Vec<_>>().join("\n")
}

/// One line on where a job is.
pub(crate) fn progress(job: &v1::Job) -> String {
    if job.array.is_some() {
        return array::progress(job);
    }
    let spec = job.spec.clone().unwrap_or_default();
    let watch = job.rounds.last().map_or_else(String::new, |round| {
        if let Some(reading) = &round.reading {
            let held_back =
                reading.held_back_loss_e6.map(|loss_e6| format!(" ({:.3} held back)", views::loss(loss_e6)));
            return format!(", loss {:.3}{}", views::loss(reading.loss_e6), held_back.unwrap_or_default());
        }
        format!(
            ", accuracy {:.1} % on {} training rows",
            100.0 * f64::from(round.watch_correct) / f64::from(round.watch_total.max(1)),
            round.watch_total
        )
    });
    let why = if job.reason.is_empty() { String::new() } else { format!(": {}", job.reason) };
    format!(
        "{} {}{why}; round {}/{}, task {}/{}{watch}",
        output::short(&job.id),
        job.state,
        job.rounds_done,
        spec.rounds,
        job.tasks_done,
        spec.virtual_workers
    )
}

/// How a job ended, and why if that is known.
pub(crate) fn closed(job: &v1::Job) -> String {
    let why = if job.reason.is_empty() { String::new() } else { format!(": {}", job.reason) };
    format!("the job is {}{why}", job.state)
}
