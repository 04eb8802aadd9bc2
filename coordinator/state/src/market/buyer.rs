//! The attributes of a buyer, with which an offer can restrict who may rent it
//! (`offer make --buyers`).
//!
//! A buyer is evaluated as of the time of the order. Whether an offer accepts an order therefore
//! never changes while both wait, and matching need not re-examine them as time passes.

use super::{
    engine::entries::Bid,
    query::{
        EXPRESSION_BYTES_MAX, Query,
        attributes::{Attribute, NumberAttribute, Provenance, TextAttribute},
        eval::AttributeSource,
        number::Number,
    },
};
use crate::{ids::AccountId, outcome::Detail, rows::reliability::BuyerProfile};
use std::{borrow::Cow, cell::OnceCell};

pub(super) const MS_PER_S: u64 = 1_000;
/// The attributes that a buyer has.
const BUYER_ATTRIBUTES: [Attribute; 3] = [
    Attribute::Number(NumberAttribute::Age),
    Attribute::Number(NumberAttribute::Reliability),
    Attribute::Text(TextAttribute::Owner),
];

/// Checks that a buyer condition uses only buyer attributes and is short, because it is evaluated
/// for every order that reaches the offer.
///
/// # Errors
/// States the length limit or the available attributes.
pub(crate) fn check(condition: &Query) -> Result<(), Detail> {
    if condition.text().len() > EXPRESSION_BYTES_MAX {
        return Err(Detail::new(format_args!(
            "a condition on buyers may have at most {EXPRESSION_BYTES_MAX} bytes"
        )));
    }
    let numbers = NumberAttribute::ALL.iter().map(|attribute| Attribute::Number(*attribute));
    let all = numbers.chain(TextAttribute::ALL.iter().map(|attribute| Attribute::Text(*attribute)));
    match all
        .filter(|attribute| !BUYER_ATTRIBUTES.contains(attribute))
        .find(|attribute| condition.condition().mentions(*attribute))
    {
        Some(other) => Err(Detail::new(format_args!(
            "a buyer has age, reliability and owner (the account), but no {other}"
        ))),
        None => Ok(()),
    }
}

/// Checks that a query over machines uses no attribute that only buyers have.
///
/// # Errors
/// Names that attribute.
pub(crate) fn check_machine(query: &Query) -> Result<(), Detail> {
    let age = Attribute::Number(NumberAttribute::Age);
    if query.condition().mentions(age) {
        Err(Detail::new("only a buyer has an age"))
    } else {
        Ok(())
    }
}

/// A buyer's attributes, against which an offer's conditions on who may rent it are evaluated.
pub(super) struct Buyer {
    id: AccountId,
    standing: BuyerProfile,
    /// The account id in hexadecimal, formatted on first use.
    account: OnceCell<String>,
}

impl Buyer {
    /// Returns the buyer of an order.
    pub(super) const fn of(bid: &Bid) -> Self {
        Self::new(bid.buyer, bid.standing)
    }

    pub(super) const fn new(id: AccountId, standing: BuyerProfile) -> Self {
        Self { id, standing, account: OnceCell::new() }
    }
}

impl AttributeSource for Buyer {
    fn number(&self, attribute: NumberAttribute) -> Option<Number> {
        match attribute {
            NumberAttribute::Age => Some(Number::whole(self.standing.age_s)),
            NumberAttribute::Reliability => self.standing.reliability.share(),
            NumberAttribute::Price
            | NumberAttribute::RentMin
            | NumberAttribute::RentMax
            | NumberAttribute::Cores
            | NumberAttribute::Reserve
            | NumberAttribute::Grace
            | NumberAttribute::Ram
            | NumberAttribute::Disk
            | NumberAttribute::GpuRam
            | NumberAttribute::Gpus
            | NumberAttribute::PoolReliability
            | NumberAttribute::Int8Speedup
            | NumberAttribute::DiskSpeed
            | NumberAttribute::Network
            | NumberAttribute::SpeedIgemm
            | NumberAttribute::SpeedFgemm
            | NumberAttribute::SpeedMemwalk
            | NumberAttribute::SpeedQmlp
            | NumberAttribute::Power
            | NumberAttribute::Cps
            | NumberAttribute::TotalPower => None,
        }
    }

    fn text(&self, attribute: TextAttribute) -> Option<Cow<'_, str>> {
        let account = || self.account.get_or_init(|| self.id.to_string()).as_str();
        (attribute == TextAttribute::Owner).then(|| Cow::Borrowed(account()))
    }

    fn provenance(&self, attribute: Attribute) -> Option<Provenance> {
        let defined = match attribute {
            Attribute::Number(attribute) => self.number(attribute).is_some(),
            Attribute::Text(attribute) => self.text(attribute).is_some(),
        };
        defined.then_some(Provenance::Ledger)
    }
}
