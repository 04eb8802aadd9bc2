//! Divides a fleet's budget between rent and royalties. This module does no I/O.
//!
//! Rentals and allowances are reserved concurrently. Each is recorded here before its command is
//! sent, so that together they cannot exceed the budget.

use matrixai_client::{Error, format::short_id};
use std::collections::{BTreeMap, BTreeSet};

/// The name of the error that says that the budget pays for nothing further.
const BUDGET_SPENT: &str = "total_too_low";
/// The reason for the loss of a machine that has not failed, but could no longer be paid.
pub(crate) const UNPAID: &str = "the budget does not pay for more";

/// The amounts that are spent or reserved, in minor units, including fees.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    pub(crate) total: u128,
    /// The amount that rentals must leave for a training's royalties.
    pub(crate) set_aside: u128,
    pub(crate) rent: u128,
    pub(crate) royalties: BTreeMap<[u8; 20], u128>,
    /// The reason why no allowance can be raised any more, so that renting is useless too.
    pub(crate) end: Option<Error>,
    /// The jobs whose rentals are about to end, because their renewal exceeds the budget.
    pub(crate) unrenewed: BTreeSet<[u8; 20]>,
}

impl Budget {
    /// Returns whether a job's machine has to stop for lack of money.
    pub(crate) fn ends(&self, job: &[u8; 20]) -> bool {
        self.unrenewed.contains(job)
            || self.end.as_ref().is_some_and(|of| of.name() == BUDGET_SPENT)
    }

    pub(crate) fn left_for_royalties(&self) -> u128 {
        self.total.saturating_sub(self.rent).saturating_sub(self.royalties.values().sum())
    }

    pub(crate) fn left_for_rent(&self) -> u128 {
        let unplanned = self.total.saturating_sub(self.rent).saturating_sub(self.set_aside);
        unplanned.min(self.left_for_royalties())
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
