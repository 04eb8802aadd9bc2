//! The usage of work that has not ended, and so is not in the sums yet.

use super::work;
use crate::{
    arrays,
    rows::accounting::{UsageKey, UsageTotals},
    state::State,
    storage::bills,
};

impl State {
    /// Returns the usage so far of running tasks, open trainings, open rentals and stored data.
    pub fn usage_in_progress(&self) -> Vec<(UsageKey, UsageTotals)> {
        let rentals = self.agreements().filter(|row| row.closed.is_none());
        let trainings = self.jobs().filter(|row| !row.state.closed());
        (rentals.flat_map(|row| work::of_rental(self, row)))
            .chain(trainings.flat_map(|row| work::of_training(self, row)))
            .chain(arrays::usage::in_progress(self))
            .chain(bills::usage_in_progress(self))
            .collect()
    }
}
