//! Array jobs that their owner has put on hold.

use super::{lending, run_queue, stealing};
use crate::{
    command::arrays::HoldJob,
    context::Context,
    ids::{AccountId, JobId},
    outcome::{Outcome, Refusal},
    rows::arrays::{ArrayLease, LeaseState},
    state::State,
};

/// Puts an array job on hold or releases it, at its owner's request.
pub(crate) fn hold(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    cmd: HoldJob,
) -> Outcome {
    let Some(row) = state.arrays.rows.get_mut(&cmd.job) else { return Refusal::UnknownJob.into() };
    if row.owner != owner {
        return Refusal::NotYourJob.into();
    }
    if row.state.closed() {
        return Refusal::JobClosed.into();
    }
    row.held = cmd.held;
    let gang = row.spec.gang;
    run_queue::reindex(state, cmd.job);
    if gang {
        // Machines may have been kept idle for this job if it is a gang, whose tasks must all start
        // together.
        lending::wake_machines(state, owner);
    } else if cmd.held {
        request_unstarted(state, ctx, cmd.job);
    }
    ctx.schedule_array(cmd.job);
    Outcome::DONE
}

/// Asks a job's machines to return the leased tasks that they have not started.
fn request_unstarted(state: &mut State, ctx: &mut Context, job: JobId) {
    let may_start_more = |(_, lease): &(u32, &ArrayLease)| {
        lease.twin.is_none()
            && matches!(lease.state, LeaseState::Running | LeaseState::Asked { .. })
    };
    let leases = state.array_leases(job).filter(may_start_more);
    for (attempt, lease) in leases.map(|(attempt, lease)| (attempt, *lease)).collect::<Vec<_>>() {
        stealing::request_return(state, ctx, job, attempt, lease.first, lease.machine);
    }
}
