//! Expiry of waiting orders.

use super::{book, orders};
use crate::{context::Context, ids::OrderId, jobs::close, state::State};

/// Handles the deadline of an order that is still waiting.
pub(crate) fn on_order_due(state: &mut State, ctx: &mut Context, order: OrderId) {
    match state.market.orders.get(&order).map(|row| row.job) {
        Some(Some(job)) => {
            book::end_order(state, order);
            close::order_lapsed(state, ctx, job);
        }
        Some(None) => orders::lapse(state, ctx, order),
        None => {}
    }
}
