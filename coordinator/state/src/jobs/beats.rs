//! The steps of a training job that wait for a beacon round: seeding, sampling challenges and
//! electing verifiers.

use super::rounds;
use crate::{
    context::Context,
    ids::JobId,
    rows::{jobs::JobState, time::Beacon},
    state::State,
    steps::progress,
    verdicts::{self, draw},
};

/// Advances a job now that the beacon round that it was waiting for has arrived.
pub(crate) fn on_beat(state: &mut State, ctx: &mut Context, job: JobId, awaited: Beacon) {
    let Some(row) = state.jobs.rows.get(&job) else { return };
    if row.state == JobState::Waiting {
        return super::in_house::try_start(state, ctx, job);
    }
    if row.spec.sync.is_step() {
        return progress::on_beat(state, ctx, job, awaited);
    }
    match row.state {
        JobState::Seeding => rounds::seed(state, ctx, job, awaited.r),
        JobState::Challenging => verdicts::challenge(state, ctx, job, awaited.r),
        JobState::Verifying => draw::assign(state, ctx, job),
        JobState::Waiting
        | JobState::Training
        | JobState::Settled
        | JobState::Cancelled
        | JobState::Expired
        | JobState::Failed
        | JobState::Rejected => {}
    }
}
