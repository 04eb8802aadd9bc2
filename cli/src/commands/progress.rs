//! The progress of a job. A terminal updates it in place; otherwise a new line is printed for each
//! change in the ledger, and now and then for the live figures of a training job.

mod language;

use crate::output;
use indicatif::{ProgressBar, ProgressStyle};
use language::MACHINES_SHOWN;
use matrixai_client::{
    Client, Result, TrainingEvent,
    format::{self, count, short_id},
};
use matrixai_proto::v1;
use matrixai_views::{ModelJob, ProgressSummary, VerifiedJob, Workspace, displayed_state};
use std::{
    io::IsTerminal as _,
    time::{Duration, Instant},
};

/// The minimum time before a log gets another line in which only the live figures have changed.
const LOG_INTERVAL: Duration = Duration::from_secs(15);

/// Follows a job until it is closed, showing its progress.
pub(crate) async fn watch_progress(client: &Client, id: &[u8]) -> Result<v1::Job> {
    let mut previous: Option<v1::Job> = None;
    let mut events = |job: &v1::Job| {
        let before = previous.replace(job.clone());
        before.map(|before| TrainingEvent::between(&before, job)).unwrap_or_default()
    };
    if !std::io::stderr().is_terminal() {
        let mut log = ProgressLog::default();
        let job = client.follow_with_progress(id, |job, live| {
            events(job).iter().for_each(|event| output::note(&event.to_string()));
            if let Some(line) = log.next_line(job, live, Instant::now()) {
                output::note(&line);
                let samples = ProgressSummary::of(job, live).map(|of| language::sample_lines(&of));
                samples
                    .unwrap_or_default()
                    .iter()
                    .rev()
                    .take(2)
                    .for_each(|line| output::note(line));
            }
        });
        return Ok(client.with_bundle_fields(job.await?).await);
    }
    let line = ProgressStyle::with_template("{wide_msg}\n{prefix}")
        .unwrap_or_else(|_| ProgressStyle::default_spinner());
    let bar = ProgressBar::no_length().with_style(line);
    let job = client
        .follow_with_progress(id, |job, live| {
            for event in events(job) {
                bar.suspend(|| output::note(&event.to_string()));
            }
            let (headline, details) = panel(job, live);
            bar.set_prefix(output::sanitise(&details.join("\n")));
            bar.set_message(output::one_line(&headline));
        })
        .await;
    bar.finish_and_clear();
    let job = job.inspect(|job| output::note(&progress(job)))?;
    Ok(client.with_bundle_fields(job).await)
}

/// The state that decides which updates of a job are worth a line in a log.
#[derive(Debug, Default)]
struct ProgressLog {
    /// The job's progress according to the ledger alone.
    recorded: String,
    /// The last line that was printed, and its time.
    printed: Option<(String, Instant)>,
}

impl ProgressLog {
    /// Returns the line to print for an update, if any.
    fn next_line(
        &mut self,
        job: &v1::Job,
        live: Option<&v1::TrainingProgress>,
        now: Instant,
    ) -> Option<String> {
        let before = std::mem::replace(&mut self.recorded, progress(job));
        let line = progress_with_shares(job, live);
        let is_due = self.printed.as_ref().is_none_or(|(last, at)| {
            *last != line && (before != self.recorded || now.duration_since(*at) >= LOG_INTERVAL)
        });
        is_due.then(|| self.printed.insert((line, now)).0.clone())
    }
}

/// Returns the headline that a terminal shows for a job, and the lines below it.
fn panel(job: &v1::Job, live: Option<&v1::TrainingProgress>) -> (String, Vec<String>) {
    let Some(summary) = ProgressSummary::of(job, live) else {
        return (progress(job), machines(job));
    };
    let figures = language::figures(&summary);
    let figures = (!figures.is_empty()).then(|| format!("  {}", figures.join(", ")));
    let details = figures
        .into_iter()
        .chain(language::machine_lines(job, &summary))
        .chain(language::sample_lines(&summary));
    (headline(job, &language::position(job, &summary)), details.collect())
}

/// Returns one line per machine of a job that trains on a table, shown below its progress.
fn machines(job: &v1::Job) -> Vec<String> {
    let replays =
        || job.proof.iter().flat_map(|proof| proof.replayed.iter().chain(&proof.suspects));
    let line = |share: &v1::Share| {
        let assigned: u64 = share.tasks_per_round.iter().copied().map(u64::from).sum();
        let activity = match share.standing.as_str() {
            "active"
                if replays().any(|of| of.verifier == share.machine && of.state == "waiting") =>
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
    job.shares.iter().take(MACHINES_SHOWN).map(line).collect()
}

/// Summarises a job's progress in one line, from the ledger alone.
pub(crate) fn progress(job: &v1::Job) -> String {
    if job.array.is_some() {
        return array_progress(job);
    }
    if let Some(summary) = ProgressSummary::of(job, None) {
        return language_progress(job, &summary);
    }
    let accuracy = job.rounds.last().map_or_else(String::new, |round| {
        format!(
            ", accuracy {:.1} % on {} training rows",
            100.0 * f64::from(round.watch_correct) / f64::from(round.watch_total.max(1)),
            round.watch_total
        )
    });
    headline(job, &language::round_position(job)) + &accuracy
}

/// Summarises a job's progress in one line. For a language model, the line includes the live
/// figures and each machine's share.
pub(super) fn progress_with_shares(job: &v1::Job, live: Option<&v1::TrainingProgress>) -> String {
    let Some(summary) = ProgressSummary::of(job, live) else { return progress(job) };
    let line = language_progress(job, &summary);
    match language::shares(&summary) {
        Some(shares) => format!("{line}; {shares}"),
        None => line,
    }
}

fn language_progress(job: &v1::Job, summary: &ProgressSummary) -> String {
    let headline = headline(job, &language::position(job, summary));
    [vec![headline], language::figures(summary)].concat().join(", ")
}

fn headline(job: &v1::Job, position: &str) -> String {
    // The line continues after the reason, which may be a complete sentence.
    let reason = job.reason.trim_end_matches('.');
    let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
    format!("{} {}{reason}; {position}", short_id(&job.id), job.state)
}

/// Summarises an array job's progress in one line.
pub(crate) fn array_progress(job: &v1::Job) -> String {
    if let Some(workspace) = Workspace::of(job) {
        // The cause of a workspace's end is explained in a sentence of its own.
        let is_waiting = workspace.end().is_none() && !job.reason.is_empty();
        let reason = if is_waiting { format!(": {}", job.reason) } else { String::new() };
        return format!("{} {}; workspace{reason}", short_id(&job.id), displayed_state(job));
    }
    let array = job.array.clone().unwrap_or_default();
    let failed =
        if array.failed > 0 { format!(", {} failed", array.failed) } else { String::new() };
    let reason = if job.reason.is_empty() { String::new() } else { format!(": {}", job.reason) };
    let remaining = match array.rest_ms {
        0 => String::new(),
        remaining => format!(", {:.0} s to go", (remaining as f64 / 1e3).ceil()),
    };
    let position = match ModelJob::of(&array) {
        None => {
            let checks = VerifiedJob::of(&array).and_then(VerifiedJob::checks_text);
            let checks = checks.map(|text| format!(" ({text})")).unwrap_or_default();
            format!("{} of {} tasks{failed}{checks}{remaining}", array.done, array.tasks)
        }
        Some(of) if of.is_serving => {
            format!("{} a model ({})", ModelJob::serving_verb(job), of.checks_text())
        }
        Some(of) => format!(
            "inference, {} of {} answers ({}){remaining}",
            array.done,
            array.tasks,
            of.checks_text()
        ),
    };
    format!("{} {}; {position}{reason}", short_id(&job.id), displayed_state(job))
}

/// Names the machines whose results are not used, each on a new line. For a verified program, the
/// lines also summarise its checks.
pub(super) fn distrusted_machines(array: &v1::Array) -> String {
    if let Some(verified) = VerifiedJob::of(array) {
        return verified.findings().iter().map(|finding| format!("\n{finding}")).collect();
    }
    let Some(checks) = &array.verification else { return String::new() };
    let lines = |(ids, verdict): (&Vec<Vec<u8>>, &str)| -> String {
        let line =
            |id: &Vec<u8>| format!("\nThe answers of machine {} were {verdict}.", short_id(id));
        ids.iter().map(line).collect()
    };
    [(&checks.rejected, "rejected"), (&checks.disputed, "disputed")].map(lines).concat()
}

/// Describes a job's final state, with the reason if it is known.
pub(crate) fn describe_end(job: &v1::Job) -> String {
    let reason = if job.reason.is_empty() { String::new() } else { format!(": {}", job.reason) };
    let verb = if matches!(job.state.as_str(), "failed" | "expired") { "has" } else { "is" };
    format!("the job {verb} {}{reason}", job.state)
}

#[cfg(test)]
mod tests;
