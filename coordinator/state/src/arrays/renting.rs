//! Machines that are rented for one array: an order of its own, which ends with it as all agreements do that it led to.

use super::ArrayRow;
use crate::{
    agreements::ending,
    command::{CancelOrder, EndAgreement, PlaceOrder},
    context::Context,
    ids::{AccountId, AgreementId, JobId, OrderId},
    market::orders,
    outcome::Refusal,
    state::State,
};

/// Orders machines for an array that is about to be submitted. Its order has the job's id.
pub(super) fn rent(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    job: JobId,
    order: PlaceOrder,
) -> Result<(), Refusal> {
    orders::place_with_id(state, ctx, owner, order, job.into(), Some(job))
}

/// An array is closed: nothing more is rented for it, and its machines are returned when its last tasks there have ended.
pub(super) fn let_go(state: &mut State, ctx: &mut Context, owner: AccountId, job: JobId) {
    let range = (job, AgreementId([0; 20]))..=(job, AgreementId([0xff; 20]));
    let rented: Vec<AgreementId> = state.arrays.rents.range(range).map(|((_, agreement), ())| *agreement).collect();
    // What was left of a lost agreement was ordered again.
    let again = rented.iter().filter_map(|agreement| state.agreements.get(agreement)?.again);
    let ordered: Vec<OrderId> =
        again.chain([job.into()]).filter(|order| state.market.orders().find(order).is_some()).collect();
    for order in ordered {
        orders::cancel(state, ctx, owner, &CancelOrder { order });
    }
    if state.array_leases(job).next().is_some() {
        return;
    }
    for agreement in rented {
        state.arrays.rents.remove(&(job, agreement));
        // Refused where it has ended by itself.
        ending::end(state, ctx, owner, &EndAgreement { agreement });
    }
}

/// The order for an array that waits for machines.
pub(super) fn waiting_order(state: &State, row: &ArrayRow) -> Option<OrderId> {
    Some(OrderId::from(row.id)).filter(|order| state.market.orders().find(order).is_some())
}
