//! The Merkle tree over all records (RFC 6962). Its leaves are the roots of tiles, and the leaves of a
//! tile are its records.

use crate::ids::Hash;
use matrixai_protocol::{sha256, training::merkle_root};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The greatest number of records in a tile. A record's *position* is its tile's number times this,
/// plus its place in the tile.
pub const TILE_RECORDS: u64 = 256;
/// The size in bytes from which a tile is sealed although it has fewer records.
pub(super) const TILE_BYTES: u64 = 256 << 10;
/// A bound on the size of a tile in bytes, with room for the record that seals it.
pub const TILE_BYTES_MAX: usize = 16 << 20;

/// Returns the Merkle leaf of a stored record.
pub fn leaf(record: &[u8]) -> Hash {
    sha256(&[&[0], record])
}

/// The roots of the perfect subtrees over the first tiles, from the largest subtree to the smallest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peaks {
    tiles: u64,
    hashes: Vec<Hash>,
}

impl Peaks {
    /// Returns the peaks over this many tiles, or `None` if the number of hashes does not fit.
    pub fn new(tiles: u64, hashes: Vec<Hash>) -> Option<Self> {
        (hashes.len() == tiles.count_ones() as usize).then_some(Self { tiles, hashes })
    }

    /// Returns the number of tiles.
    pub const fn tiles(&self) -> u64 {
        self.tiles
    }

    /// Returns the roots of the subtrees.
    pub fn hashes(&self) -> &[Hash] {
        &self.hashes
    }

    /// Appends a tile with this root.
    pub fn push(&mut self, root: Hash) {
        let merged = self.tiles.trailing_ones() as usize;
        let peak = self.suffix_root(merged, Some(root)).unwrap_or(root);
        self.hashes.truncate(self.hashes.len().saturating_sub(merged));
        self.hashes.push(peak);
        self.tiles = self.tiles.saturating_add(1);
    }

    /// Returns the root over the last `count` peaks, followed by one more tile if `next` is its root.
    /// Returns `None` if that covers no tile.
    pub fn suffix_root(&self, count: usize, next: Option<Hash>) -> Option<Hash> {
        let peaks = self.hashes.iter().rev().take(count).copied();
        next.into_iter().chain(peaks).reduce(|right, left| merkle_root(&[left, right]))
    }
}

/// A group of consecutive records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tile {
    /// The peaks over all earlier tiles, whose count is this tile's number.
    pub before: Peaks,
    /// The Merkle root over the records.
    pub root: Hash,
    /// The records, each an encoded `Record`.
    pub records: Vec<Arc<[u8]>>,
}

impl Tile {
    /// Returns the tile's number, counted from 0.
    pub const fn number(&self) -> u64 {
        self.before.tiles
    }

    /// Returns the peaks over the earlier tiles and this one.
    pub fn after(&self) -> Peaks {
        let mut peaks = self.before.clone();
        peaks.push(self.root);
        peaks
    }

    /// Returns the Merkle leaves of the records.
    pub fn leaves(&self) -> Vec<Hash> {
        self.records.iter().map(|record| leaf(record)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peaks_give_the_root_of_the_standard_tree() {
        let roots: Vec<Hash> = (0..40_u8).map(|number| leaf(&[number])).collect();
        let mut peaks = Peaks::default();
        assert_eq!(peaks.suffix_root(usize::MAX, None), None);
        for (count, root) in (1..).zip(&roots) {
            let expected = Some(merkle_root(&roots[..count]));
            assert_eq!(peaks.suffix_root(usize::MAX, Some(*root)), expected);
            peaks.push(*root);
            assert_eq!(peaks.suffix_root(usize::MAX, None), expected);
            assert_eq!(Peaks::new(peaks.tiles(), peaks.hashes().to_vec()).as_ref(), Some(&peaks));
        }
        assert_eq!(Peaks::new(3, vec![[0; 32]]), None);
    }
}
