//! Whose machines a table's training could have. Its members are of different owners, and what one computes is replayed by a machine of
//! neither its owner nor the buyer: so it needs two owners at least, however few machines it rents.

use crate::{
    client::ask,
    error::Result,
    money::{units, wire_mai},
    output::count,
    verbs::{Desk, market::shown::split_speed, own_account},
};
use matrixai_proto::v1;
use std::{collections::BTreeSet, time::Duration};

pub(super) const OWNERS_MIN: u32 = 2;
/// Offers that are looked at, the cheapest first.
const OFFERS_MAX: u32 = 100;
/// A table is planned without a cluster, too.
const ANSWER_WAIT: Duration = Duration::from_secs(5);

/// The offers of others whose machines are measured.
#[derive(Debug)]
pub(super) struct Owners(Vec<v1::Offer>);

impl Owners {
    /// None where no coordinator says it soon, or there are more offers than are looked at.
    pub(super) async fn now(desk: &Desk, query: Option<&str>) -> Option<Self> {
        tokio::time::timeout(ANSWER_WAIT, Self::asked(desk, query)).await.ok()?.ok()?
    }

    async fn asked(desk: &Desk, query: Option<&str>) -> Result<Option<Self>> {
        let (signer, client) = (desk.signer()?, desk.client().await?);
        let (buyer, query) = (own_account(&client, &signer).await?, query.unwrap_or_default().to_owned());
        let sort = "price".to_owned();
        let request = v1::SearchOffersRequest { buyer, query, sort, per_page: OFFERS_MAX, ..Default::default() };
        let reply = ask!(client, market_client::MarketClient.search_offers, request.clone())?;
        let usable = |listing: v1::Listing| {
            split_speed(listing.machine.as_ref()?).filter(|speed| !speed.provisional)?;
            listing.offer.filter(|offer| offer.owner != request.buyer && offer.reserve_price.is_empty())
        };
        Ok((reply.total <= OFFERS_MAX).then(|| Self(reply.listings.into_iter().filter_map(usable).collect())))
    }

    pub(super) fn count(&self) -> u32 {
        self.0.iter().map(|offer| &offer.owner).collect::<BTreeSet<_>>().len() as u32
    }

    /// How many would take an order.
    fn taking(&self, order: &v1::OrderTerms) -> u32 {
        let takes = |offer: &&v1::Offer| {
            let lasts = (offer.duration_min_s..=offer.duration_max_s).contains(&order.duration_s);
            lasts && units(&offer.price_per_hour) <= units(&order.price_limit)
        };
        self.0.iter().filter(takes).map(|offer| &offer.owner).collect::<BTreeSet<_>>().len() as u32
    }

    /// What keeps an order from becoming a proven model now, as a sentence. `all`: the offers whatever the order's query says, since a
    /// machine that only checks need not fit it.
    pub(super) fn lack(&self, all: &Self, order: &v1::OrderTerms) -> Option<String> {
        let (taking, needed) = match self.taking(order) {
            taking if taking < order.machines => (taking, order.machines),
            _ => (all.taking(order), OWNERS_MIN),
        };
        let then =
            if taking < order.machines { "It would wait" } else { "Nobody could check it, so it would stay unproven" };
        let price = wire_mai(&order.price_limit);
        (taking < needed).then(|| {
            format!(
                "{then}: it needs machines of {} besides you, and those of {} are on offer for up to {price} MAI an hour.",
                count(needed.into(), "owner"),
                count(taking.into(), "owner")
            )
        })
    }
}
