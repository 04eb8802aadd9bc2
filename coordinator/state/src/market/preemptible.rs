//! A rented machine that is preemptible stays in the order book at the price of preempting it. The
//! matcher, the explainer and the naive matcher therefore need to know only that price, the grace
//! period and the current renter.

use crate::{
    ids::AccountId,
    money::Money,
    rows::market::{OfferRow, OfferStatus},
    state::State,
};

/// The cost of preempting a rented machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PreemptionCost {
    /// The price in minor units per hour: the reserve price of the current agreement or of the
    /// offer, whichever is higher.
    pub(crate) price: Money,
    /// The grace period that the machine's current renter gets before being preempted, in seconds.
    pub(crate) notice_s: u64,
    /// The current renter, who cannot preempt their own rental.
    pub(crate) tenant: AccountId,
}

/// Returns the cost of preempting the current rental under an offer, or `None` if there is no
/// preemptible rental.
pub(super) fn preemption_cost(state: &State, offer: &OfferRow) -> Option<PreemptionCost> {
    // Nearly every offer is not a rented, preemptible one, so the function usually returns here.
    let offered = offer.interruption.filter(|_| offer.status == OfferStatus::Rented)?;
    let machine = state.machines.get(&offer.machine).filter(|row| row.accepts_work())?;
    let agreement =
        state.agreements.get(&machine.agreement?).filter(|row| row.offer == offer.id)?;
    let agreed = agreement.preemption_terms()?;
    Some(PreemptionCost {
        price: agreed.reserve_price.max(offered.reserve_price),
        notice_s: agreed.grace_s(),
        tenant: agreement.buyer,
    })
}
