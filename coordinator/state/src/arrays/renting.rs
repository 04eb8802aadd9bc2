//! Machines that are rented for a single array job. The job has its own order, which ends with the
//! job, as do all agreements that it produced.

use super::{lease, verification};
use crate::custody::encryption;
use crate::{
    agreements::ending,
    catalog::royalties,
    closing::CloseReason,
    command::market::{CancelOrder, EndAgreement, PlaceOrder},
    context::Context,
    ids::{AccountId, AgreementId, JobId, OrderId},
    market::orders,
    outcome::Refusal,
    rows::arrays::ArrayRow,
    state::State,
};

/// Places the order for an array job that is about to be submitted. The order has the job's id.
pub(super) fn rent(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    job: JobId,
    order: PlaceOrder,
) -> Result<(), Refusal> {
    orders::place_with_id(state, ctx, owner, order, job.into(), Some(job))
}

/// Returns a job's orders that are waiting for machines.
pub(super) fn open_orders(state: &State, job: JobId) -> Vec<OrderId> {
    // If a rented machine was lost, a new order may have been placed for the rest of its rental.
    let reorders = lease::rentals(state, job).filter_map(|id| state.agreements.get(&id)?.reorder);
    let orders = reorders.chain([job.into()]);
    orders.filter(|order| state.market.orders().find(order).is_some()).collect()
}

/// Cancels the orders of a closed job, and ends its rentals once its last tasks have ended and
/// its checks need no more verifiers. Its royalties are settled once all checks are decided.
pub(super) fn release_rentals(state: &mut State, ctx: &mut Context, owner: AccountId, job: JobId) {
    let rented: Vec<AgreementId> = lease::rentals(state, job).collect();
    for order in open_orders(state, job) {
        orders::cancel(state, ctx, owner, &CancelOrder { order });
    }
    if royalties::are_reserved(state, job)
        && state.array_leases(job).next().is_none()
        && !verification::is_pending(state, job)
    {
        royalties::settle(state, ctx, job);
    }
    if state.array_leases(job).next().is_some() || verification::retains_verifiers(state, job) {
        return;
    }
    encryption::release(state, job);
    for agreement in rented {
        state.arrays.rentals.remove(&(job, agreement));
        if let Some(reason) = end_without_rounding(state, job, agreement) {
            ending::close(state, ctx, agreement, reason);
        } else {
            // If the rental agreement has already ended, the command is refused, and that refusal
            // is ignored.
            ending::end(state, ctx, owner, &EndAgreement { agreement });
        }
    }
}

/// Returns the reason for which a closed job's rental ends, if its machine must not earn the rest of its minute or hour.
fn end_without_rounding(state: &State, job: JobId, agreement: AgreementId) -> Option<CloseReason> {
    match state.arrays.rows.get(&job)?.closed? {
        // The machine has evicted its workspace.
        CloseReason::Seller => Some(CloseReason::MachinesFailed),
        // A machine that has finished no task is still paid for its time, because it may have been
        // only late, or have worked as a verifier.
        CloseReason::Completed | CloseReason::MachinesFailed => {
            let rental = state.agreements.get(&agreement)?;
            let has_failed = state.arrays.members.get(&(job, rental.machine))?.failures > 0;
            let has_served = lease::has_served(state, job, rental.machine, rental.started_ms?);
            (has_failed && !has_served).then_some(CloseReason::Undecided)
        }
        CloseReason::Buyer
        | CloseReason::ProviderLost
        | CloseReason::ProofRejected
        | CloseReason::NeverStarted
        | CloseReason::Expired
        | CloseReason::Revoked
        | CloseReason::BadInput
        | CloseReason::Undecided
        | CloseReason::Interrupted
        | CloseReason::Prerequisite => None,
    }
}

/// Returns the open order of a job that is waiting for rented machines.
pub(super) fn waiting_order(state: &State, row: &ArrayRow) -> Option<OrderId> {
    open_orders(state, row.id).pop()
}
