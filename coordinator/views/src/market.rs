//! JSON views of offers, trades and rental agreements.

use super::common::{known_mai, mai, reliability};
use matrixai_proto::v1;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Returns the JSON view of an offer. A `disk_gib` of 0 means the machine's whole disk.
pub fn offer(offer: &v1::Offer) -> Value {
    let id = hex::encode(&offer.id);
    json!({
        "id": id,
        "offer": id,
        "machine": hex::encode(&offer.machine),
        "owner": hex::encode(&offer.owner),
        "price_per_hour": mai(&offer.price_per_hour),
        "duration_min_s": offer.duration_min_s,
        "min_s": offer.duration_min_s,
        "duration_max_s": offer.duration_max_s,
        "max_s": offer.duration_max_s,
        "disk_gib": offer.disk_gib,
        "reserve_price": known_mai(&offer.reserve_price),
        "grace_min": offer.grace_min,
        "buyers": offer.buyers,
        "by_second": offer.by_second,
        "reliability": reliability(offer.reliability),
        "expires_ms": offer.expires_ms,
        "status": offer.status,
        "made_ms": offer.made_ms,
    })
}

/// Returns each machine's hourly price in minor units, taken from its first offer, which is its
/// cheapest available one.
pub fn prices(offers: &[v1::Offer]) -> BTreeMap<&[u8], &str> {
    let mut prices = BTreeMap::new();
    for offer in offers {
        prices.entry(offer.machine.as_slice()).or_insert(offer.price_per_hour.as_str());
    }
    prices
}

/// Returns the JSON view of a trade, which is the match of an offer with an order.
pub fn trade(trade: &v1::Trade) -> Value {
    json!({
        "order": hex::encode(&trade.order),
        "job": hex::encode(&trade.job),
        "offer": hex::encode(&trade.offer),
        "machine": hex::encode(&trade.machine),
        "buyer": hex::encode(&trade.buyer),
        "seller": hex::encode(&trade.seller),
        "price_per_hour": mai(&trade.price_per_hour),
        "matched_ms": trade.matched_ms,
    })
}

/// Returns the JSON view of a rental agreement and its payments so far.
pub fn agreement(agreement: &v1::Agreement) -> Value {
    json!({
        "agreement": hex::encode(&agreement.id),
        "order": hex::encode(&agreement.order),
        "offer": hex::encode(&agreement.offer),
        "machine": hex::encode(&agreement.machine),
        "buyer": hex::encode(&agreement.buyer),
        "seller": hex::encode(&agreement.seller),
        "price_per_hour": mai(&agreement.price_per_hour),
        "held": mai(&agreement.held),
        "earned": mai(&agreement.earned),
        "fees": mai(&agreement.fees),
        "paid": mai(&agreement.paid),
        "locked": mai(&agreement.locked),
        "returned": mai(&agreement.returned),
        "pay_ms": agreement.pay_ms,
        "matched_ms": agreement.matched_ms,
        "end_ms": agreement.end_ms,
        "closed_ms": agreement.closed_ms,
        "closed": agreement.closed,
        "fault": agreement.fault,
        "online_ms": agreement.online_ms,
        "seconds": agreement.duration_s,
        "started_ms": agreement.started_ms,
        "again": hex::encode(&agreement.again),
        "notice_ms": agreement.notice_ms,
        "waits": agreement.waits,
        "by_second": agreement.by_second,
    })
}
