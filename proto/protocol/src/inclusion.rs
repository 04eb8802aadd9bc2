//! Merkle inclusion proofs (RFC 6962 §2.1.1) for the trees that [`merkle_root`] computes.

use crate::{Hash, training::merkle_root};

/// A Merkle tree that stores all its nodes, so that producing an inclusion proof needs no hashing.
#[derive(Debug, Clone)]
pub struct MerkleTree {
    /// The levels of the tree, starting with the leaves. The last node of an odd-sized level is
    /// promoted to the next level, which gives the tree shape of RFC 6962.
    levels: Vec<Vec<Hash>>,
}

impl MerkleTree {
    /// Builds a tree from leaves that are already hashed.
    #[must_use]
    pub fn new(leaves: Vec<Hash>) -> Self {
        let above = |level: &Vec<Hash>| {
            (level.len() > 1).then(|| level.chunks(2).map(merkle_root).collect())
        };
        Self { levels: std::iter::successors(Some(leaves), above).collect() }
    }

    #[must_use]
    pub fn root(&self) -> Hash {
        merkle_root(self.levels.last().map_or(&[], Vec::as_slice))
    }

    /// Returns the audit path of the leaf at an index: the sibling hashes from the leaf up to the
    /// root.
    #[must_use]
    pub fn path(&self, index: usize) -> Vec<Hash> {
        (0..)
            .zip(&self.levels)
            .filter_map(|(height, level)| level.get((index >> height) ^ 1))
            .copied()
            .collect()
    }
}

/// Computes the root of a tree with `count` leaves from one leaf, its index and its audit path.
/// Returns `None` if the path does not fit such a tree.
#[must_use]
pub fn root(leaf: &Hash, index: u64, count: u64, path: &[Hash]) -> Option<Hash> {
    if index >= count {
        return None;
    }
    let Some((sibling, below)) = path.split_last() else { return (count == 1).then_some(*leaf) };
    let left = 1 << (count - 1).checked_ilog2()?;
    Some(merkle_root(&match index.checked_sub(left) {
        None => [root(leaf, index, left, below)?, *sibling],
        Some(index) => [*sibling, root(leaf, index, count - left, below)?],
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sha256;

    #[test]
    fn a_path_verifies_only_for_its_own_leaf_and_index() {
        for count in 1..=33_u64 {
            let leaves: Vec<Hash> =
                (0..count).map(|at| sha256(&[&[0], &at.to_le_bytes()])).collect();
            let (tree, top) = (MerkleTree::new(leaves.clone()), Some(merkle_root(&leaves)));
            assert_eq!(Some(tree.root()), top);
            for (index, leaf) in (0..).zip(&leaves) {
                let path = tree.path(index as usize);
                assert_eq!(root(leaf, index, count, &path), top);
                assert_ne!(root(&[7; 32], index, count, &path), top);
                assert_ne!(root(leaf, index + 1, count, &path), top);
                assert_eq!(root(leaf, index, count, &[path.as_slice(), &[*leaf]].concat()), None);
                assert!(path.is_empty() || root(leaf, index, count, &path[1..]).is_none());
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
