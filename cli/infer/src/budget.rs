//! Divides a fleet's budget between rent and royalties. This module does no I/O.
//!
//! Rentals and allowances are reserved concurrently. Each is recorded here before its command is
//! sent, so that together they cannot exceed the budget.

use matrixai_client::Error;
use std::collections::BTreeMap;

/// The name of the error that says that the budget pays for nothing further.
const BUDGET_SPENT: &str = "total_too_low";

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
}

impl Budget {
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

/// Returns whether an error would recur with any other machine.
pub(crate) fn is_final(error: &Error) -> bool {
    [BUDGET_SPENT, "insufficient_funds", "listing_withdrawn"].contains(&error.name())
}
