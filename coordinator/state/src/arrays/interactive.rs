//! Interactive jobs: a single task in which its owner works through streams
//! (`docs/decisions/0049-workspaces.md`).
//!
//! Such a job ends when its task is told to leave its machine. A batch job would wait for the
//! owner's next machine instead, where an abandoned workspace would take the place of other work.
//! A job that has ordered a machine is *dedicated*: it runs only on the rentals of that order
//! (`arrays/tenancy.rs`), and ends when the order can supply no more.

use super::{close, grace, lease, matching, renting};
use crate::{
    closing::CloseReason,
    context::Context,
    ids::{JobId, MachineId},
    state::State,
};

impl State {
    /// Returns whether a job's owner works in its only task through streams.
    pub fn is_interactive(&self, job: JobId) -> bool {
        self.arrays.interactive.contains(&job)
    }

    /// Returns whether a job's task saves a directory when it ends. Its lease then lasts through an
    /// outage even after the job has closed, because the machine has the only copy of the newest work.
    pub(super) fn has_final_save(&self, job: JobId) -> bool {
        self.is_interactive(job) && self.arrays.checkpoint_directories.contains(&job)
            || self.mounts(job).iter().any(|of| of.writable)
    }
}

/// Registers a new interactive job, and whether it has ordered a machine.
pub(super) fn configure(state: &mut State, job: JobId, rents: bool) {
    state.arrays.interactive.insert(job, ());
    if rents {
        state.arrays.dedicated.insert(job, ());
    }
}

/// Closes an interactive job whose task has been told to leave its machine, or can get none.
pub(super) fn on_due(state: &mut State, ctx: &mut Context, job: JobId) {
    if let Some((closed, reason)) = ending(state, job) {
        close::close(state, ctx, job, closed, reason);
    }
}

fn ending(state: &State, job: JobId) -> Option<(CloseReason, &'static str)> {
    let row = state.arrays.rows.get(&job).filter(|_| state.arrays.interactive.contains(&job))?;
    if let Some((_, lease)) = state.array_leases(job).next() {
        lease.ends_ms()?;
        let machine = state.machines.get(&lease.machine);
        if machine.is_some_and(|machine| matching::has_withdrawn(state, machine, row)) {
            return Some((CloseReason::Seller, "Its machine no longer provides what it needs."));
        }
        if is_ended_by_seller(state, job, lease.machine) {
            return Some((CloseReason::Seller, "Its provider has ended the rental."));
        }
        let reason = if machine.is_some_and(|machine| !grace::has_time(state, machine, &row.spec)) {
            "Its rental has ended."
        } else {
            "Its time on the machine is over."
        };
        return Some((CloseReason::Buyer, reason));
    }
    if !state.arrays.dedicated.contains(&job)
        || lease::has_active_rental(state, job)
        || !renting::open_orders(state, job).is_empty()
    {
        return None;
    }
    Some(if lease::has_rented(state, job) {
        (CloseReason::ProviderLost, "It has lost its machine, and no other could be rented for it.")
    } else {
        (CloseReason::Expired, "Its order ended before a machine could be rented for it.")
    })
}

/// Returns whether a machine's seller has ended the rental that a job had ordered on it.
fn is_ended_by_seller(state: &State, job: JobId, machine: MachineId) -> bool {
    let mut rentals = lease::rentals(state, job).filter_map(|id| state.agreements.get(&id));
    rentals.any(|row| row.machine == machine && row.closed == Some(CloseReason::Seller))
}
