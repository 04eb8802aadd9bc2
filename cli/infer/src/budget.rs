//! Divides a fleet's budget between rent and royalties. This module does no I/O and reads no clock.
//!
//! Rentals and allowances are reserved concurrently. Each is recorded here before its command is
//! sent, so that together they cannot exceed the budget. A gateway also saves the budget at that point,
//! and renews it every day. Money counts towards the day on which it is reserved.

use matrixai_client::{Error, format::short_id};
use matrixai_protocol::money::{rent_within_budget, reserved_amount};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, ops::RangeInclusive};

pub(crate) const DAY_MS: u64 = 86_400_000;
/// The longest time for which a machine is rented at once, in seconds.
pub(crate) const TERM_S: u64 = 900;
/// The time after which a command whose outcome is unknown has certainly expired, in ms.
const UNCONFIRMED_MS: u64 = 360_000;
/// The name of the error that says that the budget pays for nothing further.
const BUDGET_SPENT: &str = "total_too_low";
/// The reason for the loss of a machine that has not failed, but could no longer be paid.
pub(crate) const UNPAID: &str = "the budget does not pay for more";

/// The amounts that are spent or reserved, in minor units, including fees.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Budget {
    #[serde(skip)]
    pub(crate) total: u128,
    /// The amount that rentals must leave for a training's royalties.
    #[serde(skip)]
    pub(crate) set_aside: u128,
    /// The amount that the serving machines must leave for a verifier.
    #[serde(skip)]
    pub(crate) check_reserve: u128,
    /// The reason why no allowance can be raised any more, so that renting is useless too.
    #[serde(skip)]
    pub(crate) end: Option<Error>,
    /// The jobs whose rentals are about to end, because their renewal exceeds the budget.
    #[serde(skip)]
    pub(crate) unrenewed: BTreeSet<[u8; 20]>,
    /// The cheapest of the latest claims that were refused.
    #[serde(skip)]
    pub(crate) refused: Option<u128>,
    /// The number of the current day since 1970, in UTC.
    day: u64,
    jobs: Vec<JobCost>,
    /// The claims whose commands may still take effect, each with the time at which it no longer can.
    unconfirmed: Vec<(u128, u64)>,
    /// The final cost of the jobs that are no longer listed: today's part, the royalties, and the whole.
    retired_today: u128,
    retired_royalties: u128,
    retired_total: u128,
    /// The ledger time at which the newest of those jobs was submitted.
    retired_until_ms: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct JobCost {
    #[serde(with = "hex")]
    job: [u8; 20],
    rent: u128,
    royalty: u128,
    /// The part of the cost that earlier days have paid for.
    carried: u128,
    /// The ledger time at which the job was submitted, once its cost is final.
    settled: Option<u64>,
}

impl JobCost {
    const fn today(&self) -> u128 {
        (self.rent + self.royalty).saturating_sub(self.carried)
    }
}

impl Budget {
    /// Returns whether a job's machine has to stop for lack of money.
    pub(crate) fn ends(&self, job: &[u8; 20]) -> bool {
        self.unrenewed.contains(job) || self.has_run_out()
    }

    fn has_run_out(&self) -> bool {
        self.end.as_ref().is_some_and(|of| of.name() == BUDGET_SPENT)
    }

    /// Returns whether the next attempt to rent a machine would be refused like the last one.
    pub(crate) fn is_spent(&self) -> bool {
        self.has_run_out() || self.refused.is_some_and(|amount| amount > self.left_for_rent())
    }

    /// Returns the amount that is spent or reserved today.
    pub(crate) fn committed(&self) -> u128 {
        let unconfirmed = self.unconfirmed.iter().map(|(amount, _)| *amount);
        self.jobs.iter().map(JobCost::today).chain(unconfirmed).sum::<u128>() + self.retired_today
    }

    /// Returns the amount that is spent or reserved on all days.
    pub(crate) fn committed_ever(&self) -> u128 {
        self.jobs.iter().map(|of| of.rent + of.royalty).sum::<u128>() + self.retired_total
    }

    pub(crate) fn left_for_royalties(&self) -> u128 {
        self.total.saturating_sub(self.committed())
    }

    pub(crate) fn left_for_rent(&self) -> u128 {
        let royalties =
            self.jobs.iter().map(|of| of.royalty).sum::<u128>() + self.retired_royalties;
        self.left_for_royalties()
            .saturating_sub(self.set_aside.saturating_sub(royalties) + self.check_reserve)
    }

    pub(crate) fn set_total(&mut self, total: u128) {
        (self.total, self.end) = (total, None);
    }

    /// Renews the budget if a later day has begun. A clock that goes back grants nothing.
    pub(crate) fn renew_daily(&mut self, now_ms: u64) {
        if now_ms / DAY_MS > self.day {
            (self.day, self.retired_today, self.end) = (now_ms / DAY_MS, 0, None);
            self.jobs.iter_mut().for_each(|of| of.carried = of.rent + of.royalty);
        }
    }

    /// Takes the price of a rental from the budget, and returns its duration in seconds. One rental takes
    /// only a part of what remains, so that all `stages` and their verifiers can be paid. The claim counts
    /// until [`Self::resolve_claim`], or else until it expires.
    pub(crate) fn claim_rent(
        &mut self,
        (price, fee_bp): (u128, u32),
        seconds: RangeInclusive<u64>,
        stages: usize,
        now_ms: u64,
    ) -> Result<u64, Error> {
        let (left, least) =
            (self.left_for_rent(), reserved_amount(price, *seconds.start(), fee_bp));
        if left < least {
            self.refused = Some(self.refused.map_or(least, |earlier| earlier.min(least)));
            return Err(spent());
        }
        let part = rent_within_budget(left, fee_bp) / (2 * stages as u128 + 2);
        let affordable = u64::try_from(part.saturating_mul(3_600) / price.max(1)).unwrap_or(TERM_S);
        let seconds = affordable.min(TERM_S).min(*seconds.end()).max(*seconds.start());
        self.unconfirmed.push((reserved_amount(price, seconds, fee_bp), now_ms + UNCONFIRMED_MS));
        self.refused = None;
        Ok(seconds)
    }

    /// Gives the latest claim to the job that has used it, or returns it if its command had no effect.
    pub(crate) fn resolve_claim(&mut self, job: Option<[u8; 20]>) {
        if let (Some((amount, _)), Some(job)) = (self.unconfirmed.pop(), job) {
            self.cost_of(job).rent += amount;
        }
    }

    pub(crate) const fn has_unconfirmed_claims(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Returns the time of the oldest claim whose outcome is unknown, in ms.
    pub(crate) fn oldest_claim_ms(&self) -> Option<u64> {
        let earliest_expiry_ms =
            self.unconfirmed.iter().map(|(_, expires_ms)| *expires_ms).min()?;
        Some(earliest_expiry_ms.saturating_sub(UNCONFIRMED_MS))
    }

    /// Forgets the claims that had expired at this time. Every job that they may have created must have
    /// been discovered and counted since.
    pub(crate) fn expire_claims(&mut self, now_ms: u64) {
        self.unconfirmed.retain(|(_, expires_ms)| *expires_ms > now_ms);
        self.retire();
    }

    /// Lists a job that the ledger has, unless its cost is already counted.
    pub(crate) fn discover(&mut self, job: [u8; 20], submitted_ms: u64) {
        if submitted_ms > self.retired_until_ms {
            self.cost_of(job);
        }
    }

    /// Returns the jobs whose cost may still change.
    pub(crate) fn unsettled(&self) -> Vec<[u8; 20]> {
        self.jobs.iter().filter(|of| of.settled.is_none()).map(|of| of.job).collect()
    }

    pub(crate) fn set_rent(&mut self, job: [u8; 20], rent: u128) {
        self.cost_of(job).rent = rent;
    }

    pub(crate) fn royalty(&self, job: &[u8; 20]) -> u128 {
        self.jobs.iter().find(|of| of.job == *job).map_or(0, |of| of.royalty)
    }

    pub(crate) fn set_royalty(&mut self, job: [u8; 20], royalty: u128) {
        self.cost_of(job).royalty = royalty;
    }

    /// Records that a job's cost is final.
    pub(crate) fn settle(&mut self, job: [u8; 20], submitted_ms: u64) {
        self.cost_of(job).settled = Some(submitted_ms);
        self.unrenewed.remove(&job);
        self.retire();
    }

    /// Adds up the settled jobs, so that the list stays short. That waits while a claim may have created a
    /// job, which must not be mistaken for a retired one.
    fn retire(&mut self) {
        let may_retire = self.unconfirmed.is_empty();
        for cost in self.jobs.extract_if(.., |of| may_retire && of.settled.is_some()) {
            self.retired_today += cost.today();
            self.retired_royalties += cost.royalty;
            self.retired_total += cost.rent + cost.royalty;
            self.retired_until_ms = self.retired_until_ms.max(cost.settled.unwrap_or(0));
        }
    }

    fn cost_of(&mut self, job: [u8; 20]) -> &mut JobCost {
        let index = self.jobs.iter().position(|of| of.job == job).unwrap_or_else(|| {
            self.jobs.push(JobCost { job, ..JobCost::default() });
            self.jobs.len() - 1
        });
        &mut self.jobs[index]
    }
}

pub(crate) fn spent() -> Error {
    Error::refused("the budget is spent").named(BUDGET_SPENT)
}

/// Returns the sentence that tells the user that a machine is lost for this reason.
pub(crate) fn loss_notice(machine: &[u8], reason: &str) -> String {
    let fate = if reason == UNPAID { "is released" } else { "is being replaced" };
    format!("Machine {} {fate}, because {reason}.", short_id(machine))
}

/// Returns whether an error would recur with any other machine.
pub(crate) fn is_final(error: &Error) -> bool {
    [BUDGET_SPENT, "insufficient_funds", "listing_withdrawn"].contains(&error.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_cannot_be_paid_is_not_blamed() {
        let mut budget = Budget { unrenewed: [[1; 20]].into(), ..Budget::default() };
        assert!(budget.ends(&[1; 20]) && !budget.ends(&[2; 20]));
        budget.end = Some(spent());
        assert!(budget.ends(&[2; 20]));
        assert!(loss_notice(&[1; 20], UNPAID).contains("is released, because the budget"));
        assert!(loss_notice(&[1; 20], "its stream has ended").contains("is being replaced"));
    }
}
