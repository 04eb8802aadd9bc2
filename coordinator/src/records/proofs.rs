//! Builds the proofs that a `Recall` needs. Each stored tile has the peaks over the tiles before it, so
//! a path needs one tile for each level of the tree.

use super::{error::RecordError, reader::Reader};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, inclusion::MerkleTree};
use matrixai_state::records::{Peaks, TILE_RECORDS};

impl Reader<'_> {
    /// Returns the record at a position, with its paths to the root over all of the view's records.
    pub(super) fn prove(&self, position: u64) -> Result<v1::ProvenRecord, RecordError> {
        let (tile, place) =
            (self.tile(position / TILE_RECORDS)?, (position % TILE_RECORDS) as usize);
        let wire = |path: Vec<Hash>| path.into_iter().map(Vec::from).collect();
        Ok(v1::ProvenRecord {
            record: tile.records.get(place).map(|record| record.to_vec()).unwrap_or_default(),
            position,
            tile_records: tile.records.len() as u32,
            record_path: wire(MerkleTree::new(tile.leaves()).path(place)),
            tile_path: wire(self.tile_path(&tile.before)?),
        })
    }

    /// Returns the audit path of the tile that follows these peaks (RFC 6962 §2.1.1).
    fn tile_path(&self, before: &Peaks) -> Result<Vec<Hash>, RecordError> {
        let (number, tiles) = (before.tiles(), self.view().records_end().div_ceil(TILE_RECORDS));
        let (mut left_siblings, mut path) = (before.hashes().iter().rev(), Vec::new());
        for level in (0..u64::BITS).take_while(|level| 1 << level < tiles) {
            let first = ((number >> level) + 1) << level;
            if number >> level & 1 == 1 {
                path.extend(left_siblings.next());
            } else if first < tiles {
                // The right sibling is the subtree from `first` to `last`. The peaks before `last`
                // end with those of its other tiles.
                let last = (first + (1 << level)).min(tiles) - 1;
                let (peaks, root) = self.hashes_of(last)?;
                path.extend(peaks.suffix_root((last - first).count_ones() as usize, Some(root)));
            }
        }
        Ok(path)
    }

    /// Returns the peaks before a tile and its root.
    pub(super) fn hashes_of(&self, number: u64) -> Result<(Peaks, Hash), RecordError> {
        match self.in_memory(number)? {
            Some(tile) => Ok((tile.before.clone(), tile.root)),
            None => self.store.body(number)?.split().map(|(before, root, _)| (before, root)),
        }
    }
}
