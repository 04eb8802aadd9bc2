//! Verifies the rows that peers offer for a gap. The state has no hash of past movements, so in a
//! cluster that tolerates F dishonest voters, F + 1 voters must send the same rows.

use super::runs::Rows;
use std::ops::Range;

/// The answers of distinct peers to a request for one range of sequence numbers.
#[derive(Debug)]
pub(super) struct Offers {
    wanted: Range<u64>,
    /// The number of peers that must agree.
    quorum: usize,
    /// Each offer ends with the last wanted row, but a peer with a gap offers fewer rows than others.
    offers: Vec<Rows>,
}

impl Offers {
    pub(super) fn new(wanted: Range<u64>, tolerated: usize) -> Self {
        Self { wanted, quorum: tolerated + 1, offers: Vec::new() }
    }

    /// Adds one peer's answer. Returns `false`, and ignores it, if it is empty or malformed.
    pub(super) fn add(&mut self, encoded: &[u8]) -> bool {
        let Some(rows) = Rows::decode_consecutive(encoded, &self.wanted) else { return false };
        self.offers.push(rows);
        true
    }

    /// Whether a quorum agrees on the whole range, so that no further peer has to be asked.
    pub(super) fn is_complete(&self) -> bool {
        self.agreement().is_some_and(|(_, first)| first == self.wanted.start)
    }

    /// Returns the longest end of the range on which a quorum agrees.
    pub(super) fn into_agreed(mut self) -> Option<Rows> {
        let (position, first) = self.agreement()?;
        let mut rows = self.offers.swap_remove(position);
        rows.retain(&(first..self.wanted.end));
        Some(rows)
    }

    /// Returns the position of an offer, and the lowest sequence number from which a quorum confirms it.
    fn agreement(&self) -> Option<(usize, u64)> {
        let mut starts: Vec<u64> = self.offers.iter().filter_map(Rows::oldest).collect();
        starts.sort_unstable();
        starts.dedup();
        starts.into_iter().find_map(|first| {
            let hashes: Vec<_> = self.offers.iter().map(|rows| rows.hash_from(first)).collect();
            let position = hashes.iter().position(|hash| {
                hash.is_some()
                    && hashes.iter().filter(|other| *other == hash).count() >= self.quorum
            })?;
            Some((position, first))
        })
    }
}
