//! Stored rows of the reliability of machines, buyers and sellers.

use crate::market::query::number::Number;
use serde::{Deserialize, Serialize};

/// A buyer's account age and reliability at the time that an order was placed or last amended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuyerProfile {
    /// The age of the buyer's account, in seconds.
    pub age_s: u64,
    /// The numbers of the buyer's rentals that were completed and that failed through its fault.
    pub reliability: Reliability,
}

/// The numbers of agreements and jobs that a party completed and that failed through its fault.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reliability {
    /// The number of agreements and jobs that were completed.
    pub completed: u64,
    /// The number of agreements and jobs that failed through the party's fault.
    pub failed: u64,
}

impl Reliability {
    /// Returns completed / (completed + failed), rounded down to nine decimals, or `None` if both
    /// are zero.
    pub fn share(self) -> Option<Number> {
        Number::ratio(
            self.completed.into(),
            u128::from(self.completed).saturating_add(self.failed.into()),
        )
    }

    pub(crate) fn count(&mut self, completed: bool) {
        let counted = if completed { &mut self.completed } else { &mut self.failed };
        *counted = counted.saturating_add(1);
    }
}

/// An account's reliability as a seller and as a buyer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountReliability {
    /// The reliability of the account's machines.
    pub seller: Reliability,
    /// The account's reliability as a buyer of rentals.
    pub buyer: Reliability,
}
