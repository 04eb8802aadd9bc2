//! Arrays whose tasks follow those of another one, each the task of its index: blocks wait as soon as the other's same blocks are reported.
//!
//! Whether a task succeeded is in the records, which the ledger does not read. Whoever is to run the one that follows it reads them,
//! and does not run it if there was no success (`worker/src/run/array/inputs.rs`).

use super::{ArrayRow, ArrayState, job_dependencies, lease, remaining};
use crate::{
    context::Context,
    ids::{AccountId, JobId},
    outcome::{Detail, Refusal},
    state::State,
};
use matrixai_protocol::array::{FilesOf, Program};

/// Arrays that may follow the tasks of one: each report of it looks at all of them.
const FOLLOWERS_MAX: usize = 8;

/// What an array's tasks are to follow, and whether that still runs. Refused if it is unknown, another's or ended early, or the two do not fit.
pub(super) fn check(
    state: &State,
    owner: AccountId,
    row: &ArrayRow,
    program: &Program,
    before: JobId,
) -> Result<(FilesOf, bool), Refusal> {
    let known = state.arrays.rows.get(&before).ok_or(Refusal::UnknownJob)?;
    if known.owner != owner {
        return Err(Refusal::NotYourJob);
    }
    let bad = |why: &str| Err(Refusal::BadArray(Detail::new(why)));
    let (tasks, runs) = (known.spec.tasks, known.state.is_live());
    if known.state == ArrayState::Scheduled
        || state.arrays.programs.get(&before).is_none_or(|other| other.indices.is_some())
    {
        return bad("tasks follow those of a job that is submitted once, with indices from 0 on");
    }
    if !runs && known.done < tasks {
        return Err(Refusal::JobClosed);
    }
    if program.indices.is_none() && row.spec.tasks != tasks {
        let why =
            format_args!("it has {} tasks, and the job whose tasks they are to follow has {tasks}", row.spec.tasks);
        return Err(Refusal::BadArray(Detail::new(why)));
    }
    let whole = |row: &ArrayRow| row.open || row.spec.gang;
    if runs && (whole(known) || whole(row) || program.indices.is_some()) {
        return bad("while a job runs, only one with all its indices follows its tasks; neither may be open or a gang");
    }
    if runs && known.followers.len() >= FOLLOWERS_MAX {
        return bad("eight jobs follow the tasks of that one already");
    }
    Ok((FilesOf { job: before.0, tasks }, runs))
}

/// A new array follows the tasks of one that runs: those of reported blocks may begin.
pub(super) fn follow(state: &mut State, job: JobId, before: JobId) {
    state.arrays.after.insert((before, job), ());
    if let Some(row) = state.arrays.rows.get_mut(&before) {
        row.followers.push(job);
    }
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for (first, report) in state.array_reports(before, 0) {
        match runs.last_mut().filter(|(start, count)| start.saturating_add(*count) == first) {
            Some((_, count)) => *count = count.saturating_add(report.count),
            None => runs.push((first, report.count)),
        }
    }
    runs.into_iter().for_each(|(first, count)| lease::put_waiting(state, job, first, count));
}

/// Those who follow an array's tasks.
fn followers(state: &State, job: JobId) -> Vec<JobId> {
    let all = state.arrays.rows.get(&job).map(|row| row.followers.as_slice()).unwrap_or_default();
    all.iter()
        .copied()
        .filter(|follower| state.arrays.rows.get(follower).is_some_and(|row| row.state.is_live()))
        .collect()
}

/// Blocks of an array are about to be reported: those that were not yet wait in the arrays that follow it. Answers who these are.
pub(super) fn release(state: &mut State, job: JobId, first: u32, end: u32) -> Vec<JobId> {
    let followers = followers(state, job);
    if !followers.is_empty() {
        for (first, count) in remaining::unreported(state, job, first, end) {
            followers.iter().for_each(|follower| lease::put_waiting(state, *follower, first, count));
        }
    }
    followers
}

/// An array is closed whose tasks another one follows: that goes on if all of them were run.
pub(super) fn before_closed(state: &mut State, ctx: &mut Context, job: JobId, follower: JobId) {
    if state.arrays.rows.get(&job).is_some_and(|row| row.done == row.spec.tasks) {
        if let Some(row) = state.arrays.rows.get_mut(&follower) {
            row.each_of = None;
        }
    } else {
        job_dependencies::never(state, ctx, job, follower);
    }
}

/// Tasks of an array that wait for those that they follow.
pub(super) fn not_yet(state: &State, row: &ArrayRow) -> u64 {
    let before = row.each_of.and_then(|before| state.arrays.rows.get(&before));
    // Blocks wait for whole ones.
    let done = |before: &ArrayRow| before.done.saturating_sub(remaining::tasks(state, before.id, 0, u32::MAX));
    before.map_or(0, |before| before.spec.tasks.saturating_sub(done(before)))
}

/// The same in runs of blocks.
pub(super) fn locked(state: &State, row: &ArrayRow) -> Vec<(u32, u32)> {
    row.each_of.map_or_else(Vec::new, |before| remaining::unreported(state, before, 0, row.spec.chunks().count()))
}
