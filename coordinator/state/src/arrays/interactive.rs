//! Interactive jobs: a single task in which its owner works through streams
//! (`docs/decisions/0049-workspaces.md`).
//!
//! Such a job ends when its task is told to leave its machine. A batch job would wait for the
//! owner's next machine instead, where an abandoned workspace would take the place of other work.

use super::close;
use crate::{closing::CloseReason, context::Context, ids::JobId, state::State};

/// Closes an interactive job whose task has been told to leave its machine.
pub(super) fn on_due(state: &mut State, ctx: &mut Context, job: JobId) {
    if state.arrays.interactive.contains(&job)
        && state.array_leases(job).any(|(_, lease)| lease.ends_ms().is_some())
    {
        let reason = "Its time on the machine is over.";
        close::close(state, ctx, job, CloseReason::Buyer, reason);
    }
}
