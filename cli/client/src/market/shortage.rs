//! Finds the condition of a job that leaves too few offers.
//!
//! Each search sees the market at another time. If other buyers take the offers between two
//! searches, the second one finds too few whatever its conditions are.

use crate::Result;

/// A condition that leaves too few offers, with the results of the searches that show it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Unmet<T> {
    /// The position of the condition.
    pub index: usize,
    /// The offers that meet the earlier conditions. The first condition has none before it.
    pub without: Option<T>,
    /// The offers that also meet this condition.
    pub with: T,
}

/// Returns the first of `conditions` that leaves too few offers, where `search(index)` applies the
/// conditions up to and including `index`. Three successive searches must confirm a condition's
/// shortage: one with it finds too few offers, one without it finds enough, and another with it
/// finds too few again. The first condition needs only one search. The result is `None` if all
/// conditions leave enough offers, or if the third search finds enough.
///
/// # Errors
/// Fails if a search fails.
pub(crate) async fn first_unmet<T, Search: Future<Output = Result<T>>>(
    conditions: usize,
    search: impl Fn(usize) -> Search,
    suffices: impl Fn(&T) -> bool,
) -> Result<Option<Unmet<T>>> {
    for last in 0..conditions {
        let mut with = search(last).await?;
        if suffices(&with) {
            continue;
        }
        for index in (1..=last).rev() {
            let without = search(index - 1).await?;
            if suffices(&without) {
                let with = search(index).await?;
                let is_confirmed = !suffices(&with);
                return Ok(is_confirmed.then_some(Unmet { index, without: Some(without), with }));
            }
            with = without;
        }
        return Ok(Some(Unmet { index: 0, without: None, with }));
    }
    Ok(None)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::{cell::Cell, future::ready};

    /// Diagnoses a market that has these counts of matching offers in successive searches. The last counts repeat.
    fn diagnose(markets: &[[u32; 3]]) -> Option<Unmet<u32>> {
        let searches = Cell::new(0);
        let search = |index: usize| {
            let earlier = searches.replace(searches.get() + 1);
            ready(Ok(markets[earlier.min(markets.len() - 1)][index]))
        };
        futures::executor::block_on(first_unmet(3, search, |offers| *offers > 0)).unwrap()
    }

    #[test]
    fn a_steady_market_shows_the_first_condition_that_excludes_every_offer() {
        assert_eq!(diagnose(&[[5, 2, 1]]), None);
        assert_eq!(diagnose(&[[5, 2, 0]]), Some(Unmet { index: 2, without: Some(2), with: 0 }));
        assert_eq!(diagnose(&[[5, 0, 0]]), Some(Unmet { index: 1, without: Some(5), with: 0 }));
        assert_eq!(diagnose(&[[0, 0, 0]]), Some(Unmet { index: 0, without: None, with: 0 }));
    }

    #[test]
    fn a_condition_is_not_blamed_for_offers_that_other_buyers_have_taken() {
        let (full, empty) = ([5, 5, 5], [0, 0, 0]);
        assert_eq!(
            diagnose(&[full, full, empty]),
            Some(Unmet { index: 0, without: None, with: 0 })
        );
        let earlier = Unmet { index: 1, without: Some(3), with: 0 };
        assert_eq!(diagnose(&[full, full, [3, 0, 0]]), Some(earlier));
        assert_eq!(diagnose(&[full, full, empty, full]), None);
    }
}
