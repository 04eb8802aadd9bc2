//! Rents further machines to a training job that is already running. Its order has left the book by
//! then, so the offers are searched directly, under the same conditions as in a match.

use super::{attributes::OfferRows, book, buyer::Buyer, index_sync, matching};
use crate::{
    context::Context,
    ids::JobId,
    jobs::members,
    rows::{
        jobs::JobRow,
        market::{MatchedMachine, OfferRow, PriceClass},
        reliability::BuyerProfile,
    },
    state::State,
};

/// The maximum number of offers that one search examines.
const OFFERS_SCANNED_MAX: usize = 4_096;

/// Returns the offers of free machines that fit a job's order, cheapest first and then oldest
/// first. If there are too many offers, the cheapest are examined, to within a price bucket.
pub(crate) fn offers_for(state: &State, now_ms: u64, job: &JobRow) -> Vec<MatchedMachine> {
    let (order, memory_bytes) = (&job.order, members::memory_bytes(&job.spec));
    let buyer = Buyer::new(job.owner, BuyerProfile::of(state, job.owner, now_ms));
    let fits = |offer: &&OfferRow| {
        let rows = OfferRows::of(state, offer);
        offer.price_per_hour <= order.price_limit
            && offer.owner != job.owner
            && offer.expires_ms > now_ms
            && offer.interruption.is_none()
            && (offer.duration_min_s..=offer.duration_max_s).contains(&order.duration_s)
            && index_sync::available(state, offer)
            && rows.memory_bytes() >= memory_bytes
            && offer.buyers.accepts(&buyer)
            && order.query.accepts(&rows)
    };
    let mut offers: Vec<&OfferRow> = state
        .open_offers_by_class()
        .take_while(|(class, _)| *class <= PriceClass::of(order.price_limit))
        .take(OFFERS_SCANNED_MAX)
        .map(|(_, offer)| offer)
        .filter(fits)
        .collect();
    offers.sort_unstable_by_key(|offer| (offer.price_per_hour, offer.sequence));
    let matched = |offer: &OfferRow| {
        Some(MatchedMachine {
            machine: offer.machine,
            owner: offer.owner,
            offer: offer.id,
            place: state.market.offers.find(&offer.id)?,
            price_per_hour: offer.price_per_hour,
        })
    };
    offers.into_iter().filter_map(matched).collect()
}

/// Rents a machine that [`offers_for`] has found to a job, until the job closes.
pub(crate) fn rent(state: &mut State, ctx: &mut Context, job: JobId, matched: &MatchedMachine) {
    let Some(buyer) = state.jobs.get(&job).map(|row| row.owner) else { return };
    book::mark_rented(state, matched.place);
    state.market.rented.insert(matched.machine, matched.offer);
    matching::record_trade(state, ctx, (job.into(), Some(job), buyer), matched);
    matching::assign_machine(state, ctx, job, matched.machine);
    index_sync::machine_changed(state, ctx, matched.machine);
}
