//! The commitment to a training's checkpoint chain, and the randomness that follows from it.

use crate::{
    beacon,
    context::Context,
    ids::{Hash, JobId},
    rows::jobs::JobState,
    state::State,
};
use matrixai_protocol::training::{challenge as rho_of, merkle_root};

/// Commits the checkpoint chain once the final model exists. The challenge then waits for the
/// beacon value that follows the commit.
pub(crate) fn commit(state: &mut State, ctx: &mut Context, job: JobId) {
    let leaves: Vec<Hash> = state.rounds_of(job).map(|round_row| round_row.leaf).collect();
    let root = merkle_root(&leaves);
    let Some(row) = state.jobs.get_mut_for_verdicts(&job) else { return };
    row.state = JobState::Challenging;
    row.root = Some(root);
    for member in &mut row.members {
        member.vote = None;
        ctx.notify_machine(member.machine);
    }
    ctx.event(
        "job.committed",
        job,
        format!("Job {job} is trained; its chain of {} models is committed.", leaves.len()),
    );
    // An earlier wait that a full round has postponed would draw the sample from a known value.
    beacon::cancel_waits(state, job);
    let due = state.beats.newest().after_now();
    beacon::wait_for(state, job, due);
}

/// Returns the randomness from which challenges and verifiers are sampled, or `None` before the
/// beacon value that follows the commit.
pub(super) fn rho(state: &State, job: JobId) -> Option<Hash> {
    let row = state.jobs.get(&job)?;
    Some(rho_of(&state.cluster_id, &job.0, &row.root?, &row.challenge_beacon?))
}
