//! Rents machines to a step-synchronous job outside the order book, whose matches have one machine
//! of each owner. These are further machines of the same owners, and recruits for a running job. The
//! offers are searched directly, under the same conditions as in a match.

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
    steps::members::OWNERS_MIN,
};
use std::collections::BTreeSet;

/// The maximum number of offers that one search examines.
const OFFERS_SCANNED_MAX: usize = 4_096;

/// Returns the offers of free machines that fit a job's order, cheapest first and then oldest
/// first. If there are too many offers, the cheapest are examined, to within a price bucket.
pub(crate) fn offers_for(state: &State, now_ms: u64, job: &JobRow) -> Vec<MatchedMachine> {
    let order = &job.order;
    let buyer = Buyer::new(job.owner, BuyerProfile::of(state, job.owner, now_ms));
    let needs = members::MemberNeeds::of(&job.spec);
    let fits = |offer: &&OfferRow| {
        let rows = OfferRows::of(state, offer);
        offer.price_per_hour <= order.price_limit
            && offer.owner != job.owner
            && offer.expires_ms > now_ms
            && offer.interruption.is_none()
            && (offer.duration_min_s..=offer.duration_max_s).contains(&order.duration_s)
            && index_sync::available(state, offer)
            && needs.are_met_by(state, offer.machine)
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

/// Returns the number of machines of distinct owners that a new job orders from the book. It is less
/// than the job's size only if a step-synchronous job finds enough machines now, but too few owners.
pub(crate) fn owners_to_order(state: &State, now_ms: u64, job: &JobRow) -> u32 {
    let wanted = job.order.machines;
    if !job.spec.sync.is_step() || wanted <= OWNERS_MIN {
        return wanted;
    }
    let (machines, owners): (BTreeSet<_>, BTreeSet<_>) = offers_for(state, now_ms, job)
        .iter()
        .map(|offer| (offer.machine, state.party_of_owner(offer.owner)))
        .unzip();
    let (machines, owners) = (machines.len() as u32, owners.len() as u32);
    if machines >= wanted && owners >= OWNERS_MIN { owners.min(wanted) } else { wanted }
}

/// Adds the cheapest fitting machines of any owner to a job's match until it has the job's size, and
/// returns whether it has. The search is charged to the entry's work budget for matching.
pub(super) fn complete_match(
    state: &State,
    ctx: &mut Context,
    job: JobId,
    machines: &mut Vec<MatchedMachine>,
) -> bool {
    let is_short =
        |row: &&JobRow| row.spec.sync.is_step() && machines.len() < row.order.machines as usize;
    let Some(row) = state.jobs.get(&job).filter(is_short) else { return true };
    let scanned = state.market.machine_offers.len().min(OFFERS_SCANNED_MAX as u64);
    ctx.match_budget = ctx.match_budget.saturating_sub(scanned as u32);
    let mut taken: BTreeSet<_> = machines.iter().map(|matched| matched.machine).collect();
    let missing = (row.order.machines as usize).saturating_sub(machines.len());
    let offers = offers_for(state, ctx.now_ms, row).into_iter();
    machines.extend(offers.filter(|offer| taken.insert(offer.machine)).take(missing));
    machines.len() == row.order.machines as usize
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
