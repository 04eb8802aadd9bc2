//! A set of tile numbers, stored as ranges.

use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A set of numbers, as ascending ranges that neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ranges(Vec<Range<u64>>);

impl Ranges {
    pub(super) fn contains(&self, number: u64) -> bool {
        self.covers(&(number..number + 1))
    }

    /// Whether the set has every number of a non-empty range.
    pub(super) fn covers(&self, range: &Range<u64>) -> bool {
        let found = self.0.get(self.0.partition_point(|of| of.end <= range.start));
        found.is_some_and(|of| of.start <= range.start && range.end <= of.end)
    }

    /// Adds the numbers of a non-empty range.
    pub(super) fn insert(&mut self, range: Range<u64>) {
        let first = self.0.partition_point(|of| of.end < range.start);
        let end = self.0.partition_point(|of| of.start <= range.end);
        let joined = (self.0[first..end].iter())
            .fold(range, |all, of| all.start.min(of.start)..all.end.max(of.end));
        self.0.splice(first..end, [joined]);
    }

    /// Returns the ranges of the numbers below `end` that the set lacks, in ascending order.
    pub(super) fn gaps(&self, end: u64) -> Vec<Range<u64>> {
        let starts = [0].into_iter().chain(self.0.iter().map(|of| of.end));
        let ends = self.0.iter().map(|of| of.start.min(end)).chain([end]);
        starts.zip(ends).map(|(start, end)| start..end).filter(|gap| !gap.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn ranges_behave_like_a_set_of_numbers() {
        let (mut ranges, mut plain) = (Ranges::default(), BTreeSet::new());
        for step in 0_u64..40 {
            let range = step * 37 % 61..step * 37 % 61 + 1 + step % 3;
            plain.extend(range.clone());
            ranges.insert(range);
            assert!((0..70).all(|number| ranges.contains(number) == plain.contains(&number)));
            let lacking: Vec<u64> = (0..50).filter(|number| !plain.contains(number)).collect();
            assert_eq!(ranges.gaps(50).into_iter().flatten().collect::<Vec<_>>(), lacking);
            assert!(ranges.0.windows(2).all(|two| two[0].end < two[1].start));
        }
    }
}
