//! Stored rows of the market: offers, orders and trades.

use super::reliability::BuyerProfile;
use crate::{
    ids::{AccountId, JobId, MachineId, OfferId, OrderId},
    keyed::Identified,
    market::{
        engine::entries::Rank,
        query::{Query, preference::Preference},
    },
    money::Money,
    registry::RowPosition,
};
use serde::{Deserialize, Serialize};

/// The maximum number of machines per order.
pub const ORDER_MACHINES_MAX: u32 = 64;
/// The maximum duration of a rental, in seconds (30 days).
pub const DURATION_S_MAX: u64 = 2_592_000;
/// The default start deadline, in seconds: the time within which a job must be matched, or a rented
/// machine must start.
pub const START_DEADLINE_DEFAULT_S: u64 = 120;
/// The maximum number of open offers per machine.
pub const OFFERS_PER_MACHINE_MAX: usize = 16;
/// The number of trades that are retained for `trades()`. Older ones are in the event history.
pub const TRADES_MAX: u64 = 10_000;

/// The terms of the order that rents machines for a training job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderTerms {
    /// The number of machines wanted. The job gets all of them or none.
    pub machines: u32,
    /// The maximum price of one machine, in minor units per hour.
    pub price_limit: Money,
    /// The maximum amount of money that is reserved for the whole job, including fees.
    pub total_limit: Money,
    /// The maximum rental duration, in seconds, which the reserved money must cover.
    pub duration_s: u64,
    /// The job is closed if it has not matched this many seconds after submission; 0 means 120.
    pub start_deadline_s: u64,
    /// The query that each machine must satisfy to match the order.
    pub query: Query,
}

impl OrderTerms {
    /// Returns the terms with one more condition in their query, or `None` if the query would
    /// become too large.
    pub(crate) fn with_condition(&self, condition: &str) -> Option<Self> {
        Some(Self { query: self.query.and(condition)?, ..self.clone() })
    }
}

/// The status of an offer of a machine for rent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OfferStatus {
    /// The offer is in the order book.
    Open,
    /// The machine is rented under this offer.
    Rented,
    /// The offer was withdrawn by its owner, or its machine was revoked or suspended.
    Withdrawn,
    /// The offer has expired.
    Lapsed,
}

impl OfferStatus {
    /// Returns the name of the offer status in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            OfferStatus::Open => "open",
            OfferStatus::Rented => "rented",
            OfferStatus::Withdrawn => "withdrawn",
            OfferStatus::Lapsed => "lapsed",
        }
    }

    /// Returns whether the offer has ended permanently.
    pub const fn ended(self) -> bool {
        match self {
            OfferStatus::Open | OfferStatus::Rented => false,
            OfferStatus::Withdrawn | OfferStatus::Lapsed => true,
        }
    }
}

/// An offer of a machine for rent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferRow {
    /// The offer's id.
    pub id: OfferId,
    /// The offered machine.
    pub machine: MachineId,
    /// The account that is paid for a rental.
    pub owner: AccountId,
    /// The machine's rental price, in minor units of money per hour.
    pub price_per_hour: Money,
    /// The minimum rental duration, in seconds.
    pub duration_min_s: u64,
    /// The maximum rental duration, in seconds.
    pub duration_max_s: u64,
    /// The ledger time at which the offer expires, in ms.
    pub expires_ms: u64,
    /// The offer's current status.
    pub status: OfferStatus,
    /// The ledger time at which the offer was made, in ms.
    pub created_ms: u64,
    /// The offer's sequence number among all offers and orders, which gives its time priority.
    pub sequence: u64,
    /// The claimed disk space that is included, in GiB, or `None` for the machine's whole disk.
    pub disk_gib: Option<u32>,
    /// The terms on which a rental may be preempted, or `None` for an on-demand offer.
    pub interruption: Option<Interruption>,
    /// The query that a buyer must satisfy to rent under this offer.
    pub buyers: Query,
}

impl Identified for OfferRow {
    type Id = OfferId;

    fn id(&self) -> &OfferId {
        &self.id
    }
}

/// An order that is waiting for machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderRow {
    /// The order's id. A job's order has the job's id.
    pub id: OrderId,
    /// The training job for which the order was placed, or `None` for a standalone order.
    pub job: Option<JobId>,
    /// The array job with which the order and all of its agreements end, if any.
    pub array: Option<JobId>,
    /// The account that pays for the machines.
    pub buyer: AccountId,
    /// The number of machines that the order still wants.
    pub wanted: u32,
    /// The minimum number of machines that the order accepts at once.
    pub least: u32,
    /// The maximum price of one machine, in minor units per hour.
    pub price_limit: Money,
    /// The maximum total cost of the order's future agreements, including fees. This amount is on
    /// hold, for the job or for the order itself.
    pub money: Money,
    /// The rental duration, in seconds.
    pub duration_s: u64,
    /// The time that a machine may take to start, in seconds. It is 0 for a training job's order,
    /// which has its own rules.
    pub start_s: u64,
    /// The time that a rented machine may stay offline, in seconds. It is 0 for a training job's
    /// order.
    pub away_s: u64,
    /// The query that each machine must satisfy to match the order.
    pub query: Query,
    /// The only offer that the order may take, if it names one.
    pub select: Option<OfferId>,
    /// Whether the unfilled part of the order rests in the order book.
    pub rests: bool,
    /// The fee at the time that the order was placed, in basis points. The hold covers it.
    pub fee_bp: u32,
    /// The memory that each machine must claim to have, in bytes.
    pub memory_bytes: u64,
    /// The order's sequence number among all offers and orders, which gives its time priority.
    pub sequence: u64,
    /// The ledger time until which the order waits, in ms.
    pub due_ms: u64,
    /// Whether the order accepts preemptible machines. A training job's order never does, because
    /// its machines check each other until the end.
    pub interruptible: bool,
    /// The expression by which machines are ranked. By default the cheapest come first.
    pub prefer: Option<Preference>,
    /// The buyer's account age and reliability when the order was placed or amended.
    pub buyer_profile: BuyerProfile,
}

impl Identified for OrderRow {
    type Id = OrderId;

    fn id(&self) -> &OrderId {
        &self.id
    }
}

/// A trade: the match of one machine to an order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TradeRow {
    /// The rental order that was matched in this trade.
    pub order: OrderId,
    /// The training job for which the machine works, or `None` for a standalone order.
    pub job: Option<JobId>,
    /// The machine's offer that was accepted in this trade.
    pub offer: OfferId,
    /// The rented machine.
    pub machine: MachineId,
    /// The account that pays for the rental.
    pub buyer: AccountId,
    /// The account that is paid for the rental.
    pub seller: AccountId,
    /// The agreed price, in minor units per hour.
    pub price_per_hour: Money,
    /// The ledger time at which the machine was matched to the order, in ms.
    pub matched_ms: u64,
}

/// A machine that was matched to an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MatchedMachine {
    pub(crate) machine: MachineId,
    pub(crate) owner: AccountId,
    pub(crate) offer: OfferId,
    /// The position in the table of offers of the row for the machine's offer.
    pub(crate) place: RowPosition,
    pub(crate) price_per_hour: Money,
}

/// The new or changed offers and orders that matching has not examined yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fresh {
    /// The new or changed offers that may satisfy a waiting order.
    pub(crate) offers: Vec<FreshOffer>,
    /// The orders that market matching still has to examine, in order of arrival.
    pub(crate) orders: Vec<FreshOrder>,
    /// The order at which the scan for the new offers resumes, once it has started.
    pub(crate) from: Option<OrderKey>,
}

/// An offer that has not been matched against the waiting orders yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FreshOffer {
    pub(crate) id: OfferId,
    /// The probable position of the offer's row. This hint is not stored.
    #[serde(skip)]
    pub(crate) place: RowPosition,
}

/// An order that has not been matched against the open offers yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FreshOrder {
    pub(crate) id: OrderId,
    /// Whether the order was placed rather than amended, so that its query may be new.
    pub(crate) placed: bool,
    /// The probable position of the order's row. This hint is not stored.
    #[serde(skip)]
    pub(crate) place: RowPosition,
}

/// An order's priority key: the highest price limit first, and then the oldest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OrderKey {
    /// [`Money::MAX`] minus the order's price limit, so that the highest limit sorts first.
    pub(crate) below_max: Money,
    pub(crate) sequence: u64,
}

impl From<Rank> for OrderKey {
    fn from(rank: Rank) -> Self {
        Self { below_max: rank.price, sequence: rank.sequence }
    }
}

/// A logarithmic price bucket. There are four buckets per power of two.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct PriceClass(pub(crate) u16);

impl PriceClass {
    /// Returns the bucket of a price. A higher price is never in a lower bucket.
    pub(crate) fn of(price: Money) -> Self {
        let units = price.units();
        // Use the two bits after the leading one. Each price below four has its own bucket.
        let power = units.checked_ilog2().unwrap_or(0).max(2);
        let leading = u16::try_from(units >> power.saturating_sub(2)).unwrap_or(u16::MAX);
        Self(u16::try_from(power).unwrap_or(u16::MAX).saturating_mul(4).saturating_add(leading))
    }
}

/// The terms on which a rented machine may be preempted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interruption {
    /// The minimum price at which another order may preempt the rental, in minor units per hour. It
    /// is never below the offer's price.
    pub reserve_price: Money,
    /// The paid grace period that the preempted buyer gets, in minutes: 1 to
    /// [`GRACE_MIN_MAX`](crate::market::GRACE_MIN_MAX).
    pub grace_min: u32,
}
