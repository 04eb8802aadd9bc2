//! Proofs that a leaf is in a Merkle tree (RFC 6962 §2.1.1), for the trees of [`merkle_root`].

use crate::{Hash, training::merkle_root};

/// All nodes of a tree, so that a path costs no hashing.
#[derive(Debug, Clone)]
pub struct MerkleTree {
    /// The leaves first. The last node of an odd level is also the last of the next, which gives the shape of RFC 6962.
    levels: Vec<Vec<Hash>>,
}

impl MerkleTree {
    /// Over leaves that are hashed already.
    #[must_use]
    pub fn new(leaves: Vec<Hash>) -> Self {
        let above = |level: &Vec<Hash>| (level.len() > 1).then(|| level.chunks(2).map(merkle_root).collect());
        Self { levels: std::iter::successors(Some(leaves), above).collect() }
    }

    #[must_use]
    pub fn root(&self) -> Hash {
        merkle_root(self.levels.last().map_or(&[], Vec::as_slice))
    }

    /// The hashes beside the way from the leaf at a place to the root, the lowest first.
    #[must_use]
    pub fn path(&self, place: usize) -> Vec<Hash> {
        (0..).zip(&self.levels).filter_map(|(height, level)| level.get((place >> height) ^ 1)).copied().collect()
    }
}

/// The root of a tree of `count` leaves that has this one at a place; none if the path cannot be of such a tree.
#[must_use]
pub fn root(leaf: &Hash, place: u64, count: u64, path: &[Hash]) -> Option<Hash> {
    if place >= count {
        return None;
    }
    let Some((beside, below)) = path.split_last() else { return (count == 1).then_some(*leaf) };
    let left = 1 << (count - 1).checked_ilog2()?;
    Some(merkle_root(&match place.checked_sub(left) {
        None => [root(leaf, place, left, below)?, *beside],
        Some(place) => [*beside, root(leaf, place, count - left, below)?],
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sha256;

    #[test]
    fn a_path_leads_to_the_root_from_its_own_leaf_and_place_alone() {
        for count in 1..=33_u64 {
            let leaves: Vec<Hash> = (0..count).map(|at| sha256(&[&[0], &at.to_le_bytes()])).collect();
            let (tree, top) = (MerkleTree::new(leaves.clone()), Some(merkle_root(&leaves)));
            assert_eq!(Some(tree.root()), top);
            for (place, leaf) in (0..).zip(&leaves) {
                let path = tree.path(place as usize);
                assert_eq!(root(leaf, place, count, &path), top);
                assert_ne!(root(&[7; 32], place, count, &path), top);
                assert_ne!(root(leaf, place + 1, count, &path), top);
                assert_eq!(root(leaf, place, count, &[path.as_slice(), &[*leaf]].concat()), None);
                assert!(path.is_empty() || root(leaf, place, count, &path[1..]).is_none());
            }
        }
    }

    /// The example of RFC 6962 §2.1.3: the path of d3 is [c, g, l], that of d6 is [i, k].
    #[test]
    fn paths_are_those_of_the_standard() {
        let d: Vec<Hash> = (0..7).map(|at| [at; 32]).collect();
        let tree = MerkleTree::new(d.clone());
        assert_eq!(tree.path(3), [d[2], merkle_root(&d[..2]), merkle_root(&d[4..])]);
        assert_eq!(tree.path(6), [merkle_root(&d[4..6]), merkle_root(&d[..4])]);
    }
}
