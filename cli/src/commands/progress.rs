//! One-line job progress. A terminal updates the line in place; otherwise a new line is printed for
//! each change.

use crate::output;
use indicatif::{ProgressBar, ProgressStyle};
use matrixai_client::{
    Client, JobState, Result,
    format::{self, count, short_id},
};
use matrixai_proto::v1;
use matrixai_views as views;
use std::io::IsTerminal as _;

/// The maximum number of machines that a terminal lists while a training job runs.
const MACHINES_SHOWN: usize = 12;

/// Follows a job until it is closed, showing its progress.
pub(crate) async fn watch_progress(client: &Client, id: &[u8]) -> Result<v1::Job> {
    if !std::io::stderr().is_terminal() {
        let mut last_line = String::new();
        let print_change = |job: &v1::Job| {
            let before = std::mem::replace(&mut last_line, progress(job));
            if last_line != before {
                output::note(&last_line);
            }
        };
        return Ok(client.with_bundle_fields(client.follow(id, print_change).await?).await);
    }
    let line = ProgressStyle::with_template("{wide_msg}\n{prefix}")
        .unwrap_or_else(|_| ProgressStyle::default_spinner());
    let bar = ProgressBar::no_length().with_style(line);
    let job = client
        .follow(id, |job| {
            bar.set_prefix(machines(job));
            bar.set_message(progress(job));
        })
        .await;
    bar.finish_and_clear();
    let job = job.inspect(|job| output::note(&progress(job)))?;
    Ok(client.with_bundle_fields(job).await)
}

/// Returns one line per machine of a training job, shown below its progress.
fn machines(job: &v1::Job) -> String {
    let replays = job.proof.as_ref().map_or(&[][..], |proof| &proof.replayed);
    let line = |share: &v1::Share| {
        let assigned: u64 = share.tasks_per_round.iter().copied().map(u64::from).sum();
        let activity = match share.standing.as_str() {
            "active"
                if replays
                    .iter()
                    .any(|of| of.verifier == share.machine && of.state == "waiting") =>
            {
                "replays"
            }
            "active" if assigned > share.tasks => "trains",
            "active" => "waits",
            standing => standing,
        };
        let (machine, done) = (short_id(&share.machine), count(share.tasks, "segment"));
        format!("  machine {machine}  {:>12}  {done} done, {activity}", format::speed(share.speed))
    };
    job.shares.iter().take(MACHINES_SHOWN).map(line).collect::<Vec<_>>().join("\n")
}

/// Summarises a job's progress in one line.
pub(crate) fn progress(job: &v1::Job) -> String {
    if job.array.is_some() {
        return array_progress(job);
    }
    let spec = job.spec.clone().unwrap_or_default();
    let watch = job.rounds.last().map_or_else(String::new, |round| {
        if let Some(reading) = &round.reading {
            let validation = reading
                .held_back_loss_e6
                .map(|loss_e6| format!(" (validation {:.3})", views::loss(loss_e6)));
            return format!(
                ", loss {:.3}{}",
                views::loss(reading.loss_e6),
                validation.unwrap_or_default()
            );
        }
        format!(
            ", accuracy {:.1} % on {} training rows",
            100.0 * f64::from(round.watch_correct) / f64::from(round.watch_total.max(1)),
            round.watch_total
        )
    });
    let reason = if job.reason.is_empty() { String::new() } else { format!(": {}", job.reason) };
    format!(
        "{} {}{reason}; round {}/{}, task {}/{}{watch}",
        short_id(&job.id),
        job.state,
        job.rounds_done,
        spec.rounds,
        job.tasks_done,
        spec.virtual_workers
    )
}

/// Returns the state to display for a job. A running job without any leased task is shown as
/// waiting.
pub(super) fn displayed_state(job: &v1::Job) -> &str {
    match &job.array {
        Some(array) if JobState::of(job).is_open() && array.held => "held",
        Some(array) if JobState::of(job) == JobState::Running && array.leased == 0 => "waiting",
        _ => &job.state,
    }
}

/// Summarises an array job's progress in one line.
pub(crate) fn array_progress(job: &v1::Job) -> String {
    let array = job.array.clone().unwrap_or_default();
    let failed =
        if array.failed > 0 { format!(", {} failed", array.failed) } else { String::new() };
    let reason = if job.reason.is_empty() { String::new() } else { format!(": {}", job.reason) };
    let remaining = match array.rest_ms {
        0 => String::new(),
        remaining => format!(", {:.0} s to go", (remaining as f64 / 1e3).ceil()),
    };
    format!(
        "{} {}; {} of {} tasks{failed}{remaining}{reason}",
        short_id(&job.id),
        displayed_state(job),
        array.done,
        array.tasks
    )
}

/// Describes a job's final state, with the reason if it is known.
pub(crate) fn describe_end(job: &v1::Job) -> String {
    let reason = if job.reason.is_empty() { String::new() } else { format!(": {}", job.reason) };
    let verb = if matches!(job.state.as_str(), "failed" | "expired") { "has" } else { "is" };
    format!("the job {verb} {}{reason}", job.state)
}
