//! Who orders, as sellers see him: an offer may say whom it takes (`offer make --buyers`).
//!
//! He is judged by what he was when he ordered. So whether an offer takes an order never changes while both wait, and matching need not
//! look at them again because time has passed.

pub(crate) use crate::rows::reliability::Standing;

use super::{
    engine::entries::Bid,
    query::{Attribute, Described, Number, NumberAttribute, Provenance, Query, TextAttribute, WISH_BYTES_MAX},
};
use crate::{ids::AccountId, outcome::Detail};
use std::{borrow::Cow, cell::OnceCell};

pub(super) const MS_PER_S: u64 = 1_000;
/// What can be asked of a buyer.
const ASKED: [Attribute; 3] = [
    Attribute::Number(NumberAttribute::Age),
    Attribute::Number(NumberAttribute::Reliability),
    Attribute::Text(TextAttribute::Owner),
];

/// Checks that a condition asks a buyer for what he has, and is short: each order that comes past the offer pays for it.
///
/// # Errors
/// Says what can be asked.
pub(crate) fn check(condition: &Query) -> Result<(), Detail> {
    if condition.text().len() > WISH_BYTES_MAX {
        return Err(Detail::new(format_args!("what a buyer must be has at most {WISH_BYTES_MAX} bytes")));
    }
    let numbers = NumberAttribute::ALL.iter().map(|one| Attribute::Number(*one));
    let all = numbers.chain(TextAttribute::ALL.iter().map(|one| Attribute::Text(*one)));
    match all.filter(|one| !ASKED.contains(one)).find(|one| condition.condition().mentions(*one)) {
        Some(other) => {
            Err(Detail::new(format_args!("a buyer has age, reliability and owner (his account), no {other}")))
        }
        None => Ok(()),
    }
}

/// Checks that a query asks a machine for nothing that only buyers have.
///
/// # Errors
/// Says what that is.
pub(crate) fn check_machine(query: &Query) -> Result<(), Detail> {
    let age = Attribute::Number(NumberAttribute::Age);
    if query.condition().mentions(age) { Err(Detail::new("only a buyer has an age")) } else { Ok(()) }
}

/// A buyer, while offers are asked whether they take him.
pub(super) struct Buyer {
    id: AccountId,
    standing: Standing,
    /// His account in hexadecimal, once an offer asked for it.
    account: OnceCell<String>,
}

impl Buyer {
    /// The one behind an order.
    pub(super) const fn of(bid: &Bid) -> Self {
        Self::new(bid.buyer, bid.standing)
    }

    pub(super) const fn new(id: AccountId, standing: Standing) -> Self {
        Self { id, standing, account: OnceCell::new() }
    }
}

impl Described for Buyer {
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
