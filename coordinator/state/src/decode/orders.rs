//! Decodes rental orders, both those placed on their own and those that are part of a job.

use super::{
    DecodedCommand, array, other, preference,
    values::{money, optional_money, query},
};
use crate::{
    canonical::{Fields, NotCanonical},
    command::{
        Command,
        market::{AgreementStarted, AmendOffer, AmendOrder, CancelOrder, PlaceOrder},
    },
    ids::{AgreementId, OfferId, OrderId},
    outcome::Refusal,
    rows::market::OrderTerms,
};
use matrixai_proto::v1;

/// The field numbers in `Command` of the commands that are decoded without prost.
const PLACE_ORDER: u32 = 50;
const AMEND_ORDER: u32 = 51;
const CANCEL_ORDER: u32 = 52;
const AMEND_OFFER: u32 = 53;
const AGREEMENT_STARTED: u32 = 63;

/// An order's fields, borrowed from its encoded bytes.
struct RawOrder<'a> {
    machines: u32,
    least: u32,
    price_limit: &'a str,
    total_limit: &'a str,
    duration_s: u64,
    expires_ms: u64,
    immediate: bool,
    offer: &'a [u8],
    query: &'a str,
    start_deadline_s: u64,
    away_s: u64,
    interruptible: bool,
    prefer: &'a str,
}

pub(super) fn place(wire: &v1::PlaceOrder) -> Result<PlaceOrder, Refusal> {
    placed(&RawOrder {
        machines: wire.machines,
        least: wire.least,
        price_limit: &wire.price_limit,
        total_limit: &wire.total_limit,
        duration_s: wire.duration_s,
        expires_ms: wire.expires_ms,
        immediate: wire.immediate,
        offer: &wire.offer,
        query: &wire.query,
        start_deadline_s: wire.start_deadline_s,
        away_s: wire.away_s,
        interruptible: wire.interruptible,
        prefer: &wire.prefer,
    })
}

fn placed(wire: &RawOrder<'_>) -> Result<PlaceOrder, Refusal> {
    Ok(PlaceOrder {
        machines: wire.machines,
        least: nonzero(wire.least.into()).map(|_| wire.least),
        price_limit: money("price_limit", wire.price_limit)?,
        total_limit: money("total_limit", wire.total_limit)?,
        duration_s: wire.duration_s,
        expires_ms: wire.expires_ms,
        immediate: wire.immediate,
        offer: if wire.offer.is_empty() {
            None
        } else {
            Some(OfferId(array("offer", wire.offer)?))
        },
        start_deadline_s: nonzero(wire.start_deadline_s),
        away_s: nonzero(wire.away_s),
        query: query(wire.query)?,
        interruptible: wire.interruptible,
        prefer: preference(wire.prefer)?,
    })
}

pub(super) fn amend(wire: &v1::AmendOrder) -> Result<AmendOrder, Refusal> {
    let v1::AmendOrder { order, machines, price_limit, total_limit, expires_ms } = wire;
    amended(order, *machines, price_limit, total_limit, *expires_ms)
}

fn amended(
    order: &[u8],
    machines: u32,
    price: &str,
    total: &str,
    expires_ms: u64,
) -> Result<AmendOrder, Refusal> {
    Ok(AmendOrder {
        order: OrderId(array("order", order)?),
        machines: nonzero(machines.into()).map(|_| machines),
        price_limit: optional_money("price_limit", price)?,
        total_limit: optional_money("total_limit", total)?,
        expires_ms: nonzero(expires_ms),
    })
}

pub(super) fn amend_offer(wire: &v1::AmendOffer) -> Result<AmendOffer, Refusal> {
    amended_offer(&wire.offer, &wire.price_per_hour, wire.expires_ms, &wire.reserve_price)
}

fn amended_offer(
    offer: &[u8],
    price: &str,
    expires_ms: u64,
    reserve: &str,
) -> Result<AmendOffer, Refusal> {
    Ok(AmendOffer {
        offer: OfferId(array("offer", offer)?),
        price_per_hour: money("price_per_hour", price)?,
        expires_ms: nonzero(expires_ms),
        reserve_price: optional_money("reserve_price", reserve)?,
    })
}

/// Decodes one of the market's frequent commands in place, given its field number in `Command` and
/// its bytes. Returns `None` if prost must decode it instead, for example because it is another
/// command or has fields that are not handled here.
pub(super) fn decode_in_place(number: u32, body: &[u8]) -> Option<DecodedCommand<'static>> {
    let mut fields = Fields(body);
    let read = match number {
        PLACE_ORDER => {
            let wire = fields_of_place(&mut fields).ok()?;
            fields.end().ok()?;
            return Some(other(placed(&wire).map(Command::PlaceOrder)));
        }
        AMEND_ORDER => {
            let (order, machines) =
                (fields.bytes(1).ok()?, u32::try_from(fields.uint(2).ok()?).ok()?);
            let (price, total, expires_ms) =
                (fields.text(3).ok()?, fields.text(4).ok()?, fields.uint(5).ok()?);
            amended(order, machines, price, total, expires_ms).map(DecodedCommand::AmendOrder)
        }
        CANCEL_ORDER => {
            let order = array("order", fields.bytes(1).ok()?);
            order.map(|order| DecodedCommand::CancelOrder(CancelOrder { order: OrderId(order) }))
        }
        AMEND_OFFER => {
            let (offer, price, expires_ms) =
                (fields.bytes(1).ok()?, fields.text(2).ok()?, fields.uint(3).ok()?);
            amended_offer(offer, price, expires_ms, fields.text(4).ok()?)
                .map(DecodedCommand::AmendOffer)
        }
        AGREEMENT_STARTED => {
            let agreement = array("agreement", fields.bytes(1).ok()?).map(AgreementId);
            agreement.map(|agreement| {
                DecodedCommand::Other(Box::new(Command::AgreementStarted(AgreementStarted {
                    agreement,
                })))
            })
        }
        _ => return None,
    };
    fields.end().ok()?;
    Some(read.unwrap_or_else(DecodedCommand::Refused))
}

fn fields_of_place<'a>(fields: &mut Fields<'a>) -> Result<RawOrder<'a>, NotCanonical> {
    let small = |number: u64| u32::try_from(number).map_err(|_| NotCanonical);
    Ok(RawOrder {
        machines: small(fields.uint(1)?)?,
        least: small(fields.uint(2)?)?,
        price_limit: fields.text(3)?,
        total_limit: fields.text(4)?,
        duration_s: fields.uint(5)?,
        expires_ms: fields.uint(6)?,
        immediate: flag(fields.uint(7)?)?,
        offer: fields.bytes(8)?,
        query: fields.text(9)?,
        start_deadline_s: fields.uint(10)?,
        away_s: fields.uint(11)?,
        interruptible: flag(fields.uint(12)?)?,
        prefer: fields.text(13)?,
    })
}

fn flag(number: u64) -> Result<bool, NotCanonical> {
    match number {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(NotCanonical),
    }
}

/// Converts a wire value in which zero means "not set".
fn nonzero(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}

pub(super) fn terms(wire: v1::OrderTerms) -> Result<OrderTerms, Refusal> {
    Ok(OrderTerms {
        machines: wire.machines,
        price_limit: money("price_limit", &wire.price_limit)?,
        total_limit: money("total_limit", &wire.total_limit)?,
        duration_s: wire.duration_s,
        start_deadline_s: wire.start_deadline_s,
        query: query(&wire.query)?,
    })
}
