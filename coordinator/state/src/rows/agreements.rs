//! Stored rows of agreements, and of what machines earn by them.

use super::market::{Interruption, OrderRow};
use crate::{
    closing::CloseReason,
    ids::{AccountId, AgreementId, JobId, MachineId, OfferId, OrderId},
    keyed::Identified,
    money::Money,
};
use serde::{Deserialize, Serialize};

pub(crate) const MS_PER_S: u64 = 1_000;

/// A machine and who has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgreementRow {
    /// Its id.
    pub id: AgreementId,
    /// The order that it serves.
    pub order: OrderId,
    /// The offer that was taken.
    pub offer: OfferId,
    /// The machine.
    pub machine: MachineId,
    /// Who pays.
    pub buyer: AccountId,
    /// Who is paid.
    pub seller: AccountId,
    /// The price agreed on, minor units per hour.
    pub price_per_hour: Money,
    /// The fee on what is paid, basis points, as it was when the order was placed.
    pub fee_bp: u32,
    /// What was set aside for it: the whole rent, and the fee.
    pub held: Money,
    /// Paid to the seller so far, and charged as a fee on it.
    pub paid: Money,
    /// See `paid`.
    pub fees: Money,
    /// Earned, and locked on the seller's account. What was neither earned nor charged went back at the close, or into the
    /// order `again`.
    pub locked: Money,
    /// Was locked, and went back to the buyer because a proof of the machine was rejected.
    pub returned: Money,
    /// Time that had been earned when it was last locked, ms.
    pub locked_ms: u64,
    /// Ledger time at which something of it is paid next, ms; none if nothing will be before the close, or ever.
    pub pay_ms: Option<u64>,
    /// How long the machine is rented, from its start on, seconds.
    pub duration_s: u64,
    /// How long the machine may stay away, seconds.
    pub away_s: u64,
    /// Ledger time of the match, ms.
    pub matched_ms: u64,
    /// Ledger time by which the machine must say that it has begun, ms.
    pub start_by_ms: u64,
    /// Ledger time at which it did, ms; none before.
    pub started_ms: Option<u64>,
    /// Ledger time at which it is over at the latest, ms.
    pub end_ms: u64,
    /// Ledger time at which it was closed, ms; 0 while it runs.
    pub closed_ms: u64,
    /// Why it was closed; none while it runs.
    pub closed: Option<CloseReason>,
    /// Time for which its machine has been there since the start, ms, up to `online_since_ms` if it is now.
    pub online_ms: u64,
    /// Ledger time since which its machine has been there, ms; none before the start, while it is away, or after the close.
    pub online_since_ms: Option<u64>,
    /// Ledger time since which its machine is known to be away, ms; none before the start, while it is there, or after the
    /// close.
    pub away_since_ms: Option<u64>,
    /// The order as it was at the match: what is left of a lost agreement is ordered again by it. None after the close.
    pub asked: Option<Box<OrderRow>>,
    /// The order that wants another machine for what was left.
    pub again: Option<OrderId>,
    /// How the machine may be taken back, as it was offered at the match; none for whoever has it on demand.
    pub interruption: Option<Interruption>,
    /// Who has the machine next, because another order takes it back.
    pub next: Option<Next>,
}

impl Identified for AgreementRow {
    type Id = AgreementId;

    fn id(&self) -> &AgreementId {
        &self.id
    }
}

impl AgreementRow {
    /// Time for which the machine was there by then, ms.
    pub fn earned_ms(&self, now_ms: u64) -> u64 {
        let until_ms = now_ms.min(self.end_ms);
        let now = self.online_since_ms.map_or(0, |since_ms| until_ms.saturating_sub(since_ms));
        self.online_ms.saturating_add(now)
    }

    /// What the seller has earned by then, and was not returned.
    pub fn earned(&self, now_ms: u64) -> Money {
        let moved = self.paid_and_locked();
        if self.closed.is_some() { moved } else { self.rent(self.earned_ms(now_ms)).max(self.paid) }
    }

    /// What so much time costs, ms, as far as there is money for it.
    pub(crate) fn rent(&self, ms: u64) -> Money {
        self.price_per_hour.rent_paid(ms).unwrap_or(Money::MAX).at_most(self.held)
    }

    /// The ledger time at which it is closed unless something happens before, ms; none after the close.
    pub(crate) fn close_ms(&self) -> Option<u64> {
        if self.closed.is_some() {
            return None;
        }
        let over_ms = if self.started_ms.is_some() { self.end_ms } else { self.start_by_ms };
        let lost_ms = self.away_since_ms.map(|since_ms| after(since_ms, self.away_s));
        Some(lost_ms.map_or(over_ms, |lost_ms| lost_ms.min(over_ms)))
    }

    /// The next ledger time at which something happens to it by itself, ms.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        [self.close_ms(), self.pay_ms].into_iter().flatten().min()
    }
}

/// The agreement that has a machine next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Next {
    /// Which.
    pub agreement: AgreementId,
    /// Ledger time at which it has the machine at the latest, ms.
    pub at_ms: u64,
}

/// Under what a machine earns. Closed; append at the end (stored by position).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Earning {
    Agreement(AgreementId),
    Job(JobId),
}

/// So many seconds after a ledger time, ms.
pub(crate) fn after(ms: u64, seconds: u64) -> u64 {
    ms.saturating_add(seconds.saturating_mul(MS_PER_S))
}
