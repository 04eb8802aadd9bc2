//! Stored rows of rental agreements and of machines' earnings.

use super::market::{Interruption, OrderRow};
use crate::{
    closing::CloseReason,
    ids::{AccountId, AgreementId, JobId, MachineId, OfferId, OrderId},
    keyed::Identified,
    money::Money,
};
use serde::{Deserialize, Serialize};

pub(crate) const MS_PER_S: u64 = 1_000;

/// An agreement under which a buyer rents one machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgreementRow {
    /// The agreement's id.
    pub id: AgreementId,
    /// The order that the agreement fills.
    pub order: OrderId,
    /// The offer that was accepted.
    pub offer: OfferId,
    /// The rented machine.
    pub machine: MachineId,
    /// The account that pays for the rental.
    pub buyer: AccountId,
    /// The account that is paid for the rental.
    pub seller: AccountId,
    /// The agreed price, in minor units per hour.
    pub price_per_hour: Money,
    /// The fee on payments, in basis points, as it was when the order was placed.
    pub fee_bp: u32,
    /// The amount reserved for the agreement: the whole rental plus the fee.
    pub held: Money,
    /// The amount paid to the seller so far.
    pub paid: Money,
    /// The fees charged on the payments so far.
    pub fees: Money,
    /// The earnings that are locked on the seller's account. At the close, whatever was neither
    /// earned nor charged is refunded or passed to the replacement order.
    pub locked: Money,
    /// The locked earnings that were refunded to the buyer because one of the machine's proofs was
    /// rejected.
    pub returned: Money,
    /// The billable time that had accrued when earnings were last locked, in ms.
    pub locked_ms: u64,
    /// The ledger time of the next payment, in ms, or `None` if none is due before the close or
    /// ever.
    pub pay_ms: Option<u64>,
    /// The duration of the rental from its start, in seconds.
    pub duration_s: u64,
    /// The time that the machine may stay offline, in seconds.
    pub away_s: u64,
    /// The ledger time of the match, in ms.
    pub matched_ms: u64,
    /// The ledger time by which the machine must confirm that it has started, in ms.
    pub start_by_ms: u64,
    /// The ledger time at which the machine started, in ms, or `None` before that.
    pub started_ms: Option<u64>,
    /// The latest ledger time at which the agreement ends, in ms.
    pub end_ms: u64,
    /// The ledger time at which the agreement was closed, in ms, or 0 while it is open.
    pub closed_ms: u64,
    /// The reason that the agreement was closed, or `None` while it is open.
    pub closed: Option<CloseReason>,
    /// The time that the machine has been online since the start, in ms, excluding the current
    /// period since `online_since_ms`.
    pub online_ms: u64,
    /// The ledger time since which the machine has been online, in ms. It is `None` before the
    /// start, while the machine is offline, and after the close.
    pub online_since_ms: Option<u64>,
    /// The ledger time since which the machine is known to be offline, in ms. It is `None` before
    /// the start, while the machine is online, and after the close.
    pub away_since_ms: Option<u64>,
    /// The order as it was at the match, from which the remainder of a lost agreement is reordered.
    /// It is `None` after the close.
    pub original_order: Option<Box<OrderRow>>,
    /// The order that was placed to rent a replacement machine for the remaining time of this
    /// agreement.
    pub reorder: Option<OrderId>,
    /// The terms on which the rental may be preempted, as offered at the match. It is `None` for an
    /// on-demand rental.
    pub interruption: Option<Interruption>,
    /// The agreement that gets the machine next, because another order has preempted this one.
    pub next: Option<SuccessorAgreement>,
}

impl Identified for AgreementRow {
    type Id = AgreementId;

    fn id(&self) -> &AgreementId {
        &self.id
    }
}

impl AgreementRow {
    /// Returns the time for which the machine has been online by `now_ms`, in ms.
    pub fn earned_ms(&self, now_ms: u64) -> u64 {
        let until_ms = now_ms.min(self.end_ms);
        let now = self.online_since_ms.map_or(0, |since_ms| until_ms.saturating_sub(since_ms));
        self.online_ms.saturating_add(now)
    }

    /// Returns the amount that the seller has earned by `now_ms` and that was not refunded.
    pub fn earned(&self, now_ms: u64) -> Money {
        let moved = self.paid_and_locked();
        if self.closed.is_some() { moved } else { self.rent(self.earned_ms(now_ms)).max(self.paid) }
    }

    /// Returns the cost of `ms` milliseconds of the rental, capped at the reserved amount.
    pub(crate) fn rent(&self, ms: u64) -> Money {
        self.price_per_hour.rent_paid(ms).unwrap_or(Money::MAX).at_most(self.held)
    }

    /// Returns the ledger time, in ms, at which the agreement closes if nothing else happens, or
    /// `None` if it is closed.
    pub(crate) fn close_ms(&self) -> Option<u64> {
        if self.closed.is_some() {
            return None;
        }
        let over_ms = if self.started_ms.is_some() { self.end_ms } else { self.start_by_ms };
        let lost_ms = self.away_since_ms.map(|since_ms| after(since_ms, self.away_s));
        Some(lost_ms.map_or(over_ms, |lost_ms| lost_ms.min(over_ms)))
    }

    /// Returns the ledger time of the agreement's next timer, in ms.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        [self.close_ms(), self.pay_ms].into_iter().flatten().min()
    }
}

/// The agreement that takes over a preempted machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuccessorAgreement {
    /// The id of the rental agreement that takes over the preempted machine.
    pub agreement: AgreementId,
    /// The latest ledger time at which the succeeding agreement gets the machine, in ms.
    pub at_ms: u64,
}

/// The agreement or job under which a machine earns money. Variants are stored by position, so add
/// new ones only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Earning {
    Agreement(AgreementId),
    Job(JobId),
}

/// Returns the ledger time, in ms, that is `seconds` after `ms`.
pub(crate) fn after(ms: u64, seconds: u64) -> u64 {
    ms.saturating_add(seconds.saturating_mul(MS_PER_S))
}
