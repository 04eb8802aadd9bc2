//! The text that describes the progress of a language model's training: its steps, losses,
//! throughput and time remaining, and each machine's share.

use matrixai_client::{
    duration::format_approx,
    format::{self, short_id},
};
use matrixai_proto::v1;
use matrixai_views::{MemberProgress, ObjectiveProgress, ProgressSummary, sample_line};

/// The maximum number of machines that are listed while a training job runs.
pub(super) const MACHINES_SHOWN: usize = 12;

/// Describes how far the job is, as in `step 37/100, 32 verified`.
pub(super) fn position(job: &v1::Job, summary: &ProgressSummary) -> String {
    match summary.verified_steps {
        Some(verified) => {
            // An in-house job is never verified, and one on a single machine is not even checked.
            let status = if job.in_house { "committed" } else { "verified" };
            format!("step {}/{}, {verified} {status}", summary.steps_done, summary.steps)
        }
        None => round_position(job),
    }
}

/// Describes how far a job that trains in rounds is, as in `round 2/6, task 1/3`.
pub(super) fn round_position(job: &v1::Job) -> String {
    let (rounds, tasks) = job
        .spec
        .as_ref()
        .map_or((0, 0), |of| (matrixai_views::rounds_wanted(job), of.virtual_workers));
    match job.tasks_done {
        // The ledger resets this count before it advances the round, which would look like a step back.
        0 => format!("round {}/{rounds}", job.rounds_done),
        done => format!("round {}/{rounds}, task {done}/{tasks}", job.rounds_done),
    }
}

/// Returns the losses, the throughput and the time remaining, as far as they are known.
pub(super) fn figures(summary: &ProgressSummary) -> Vec<String> {
    let validation = summary.validation_loss.map(|loss| format!(" (validation {loss:.3})"));
    let loss = summary
        .training_loss
        .map(|loss| format!("loss {loss:.3}{}", validation.unwrap_or_default()));
    let quality = summary
        .objective
        .as_ref()
        .map_or_else(|| loss.into_iter().collect(), ObjectiveProgress::figures);
    let figures = [
        summary.tokens_per_s.map(|speed| format!("{speed} tokens/s")),
        summary.remaining_ms.map(|ms| format!("{} to go", format_approx(ms.div_ceil(1_000)))),
    ];
    quality.into_iter().chain(figures.into_iter().flatten()).collect()
}

/// Returns one line for each of GRPO's latest samples.
pub(super) fn sample_lines(summary: &ProgressSummary) -> Vec<String> {
    let line = |of: &v1::TrainingSample| {
        format!("  {}", sample_line(&of.prompt, &of.completion, of.reward_e6))
    };
    summary.samples.iter().map(line).collect()
}

/// Returns one line for each machine.
pub(super) fn machine_lines(job: &v1::Job, summary: &ProgressSummary) -> Vec<String> {
    let line = |(member, share): (&MemberProgress, &v1::Share)| {
        let speed = member
            .tokens_per_s
            .map_or_else(|| format::speed(share.speed), |speed| format!("{speed} tokens/s"));
        let (machine, percent) = (short_id(&member.machine), 100.0 * member.share);
        format!("  machine {machine}  {percent:>3.0} %  {speed:>15}  {}", member.activity)
    };
    largest(summary, summary.members.iter().zip(&job.shares).map(line).collect(), "  ")
}

/// Lists the machines' shares in one line, or returns `None` before any work is done.
pub(super) fn shares(summary: &ProgressSummary) -> Option<String> {
    let item = |member: &MemberProgress| {
        format!("{} {:.0} %", short_id(&member.machine), 100.0 * member.share)
    };
    let items = largest(summary, summary.members.iter().map(item).collect(), "");
    let has_work = summary.members.iter().any(|member| member.share > 0.0);
    has_work.then(|| format!("shares: {}", items.join(", ")))
}

/// Takes one item per member. If there are too many to show, it keeps those of the largest shares
/// and adds an item that sums up the others.
fn largest(summary: &ProgressSummary, items: Vec<String>, indent: &str) -> Vec<String> {
    if items.len() <= MACHINES_SHOWN {
        return items;
    }
    let mut ranked: Vec<_> = summary.members.iter().map(|of| of.share).zip(items).collect();
    ranked.sort_by(|left, right| right.0.total_cmp(&left.0));
    let others = ranked.split_off(MACHINES_SHOWN - 1);
    let percent = 100.0 * others.iter().map(|(share, _)| share).sum::<f64>();
    let rest = format!("{indent}{} other machines {percent:.0} %", others.len());
    ranked.into_iter().map(|(_, item)| item).chain([rest]).collect()
}
