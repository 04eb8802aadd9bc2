//! Hashes a tensor as the root of an RFC 6962 Merkle tree over chunks of 1,024 values (4 KiB of
//! little-endian f32), so that one chunk can be proved without the others.

use matrixai_kernels::{Stopped, Throttle};
use matrixai_protocol::{Hash, sha256, training::merkle_root};

/// The number of values per leaf. The last leaf may have fewer.
pub const LEAF_VALUES: usize = 1024;
/// The number of chunks hashed between two ticks, which takes about a millisecond.
const LEAVES_PER_TICK: usize = 256;

/// Returns the leaf hash of a chunk. NaNs are canonicalised, since their bits differ between CPUs.
#[must_use]
pub fn leaf(run: &[f32]) -> Hash {
    let mut bytes = [[0; 4]; LEAF_VALUES];
    for (to, number) in bytes.iter_mut().zip(run) {
        *to = if number.is_nan() { 0x7fc0_0000 } else { number.to_bits() }.to_le_bytes();
    }
    sha256(&[&[0], bytes[..run.len()].as_flattened()])
}

/// Returns the leaf hashes of all chunks.
///
/// # Errors
/// Returns `Stopped` if the throttle cancels the computation.
pub fn leaves(numbers: &[f32], throttle: &mut dyn Throttle) -> Result<Vec<Hash>, Stopped> {
    let mut leaves = Vec::with_capacity(numbers.len().div_ceil(LEAF_VALUES));
    for runs in numbers.chunks(LEAF_VALUES * LEAVES_PER_TICK) {
        leaves.extend(runs.chunks(LEAF_VALUES).map(leaf));
        throttle.tick()?;
    }
    Ok(leaves)
}

/// Returns the Merkle root of the values.
///
/// # Errors
/// Returns `Stopped` if the throttle cancels the computation.
pub fn root(numbers: &[f32], throttle: &mut dyn Throttle) -> Result<Hash, Stopped> {
    Ok(merkle_root(&leaves(numbers, throttle)?))
}

/// Builds a Merkle multiproof: the roots of the largest subtrees without a revealed leaf, from left
/// to right. `revealed` holds ascending leaf indices, and `first` is the index of `leaves[0]`.
pub(super) fn multiproof(
    leaves: &[Hash],
    first: usize,
    revealed: &[usize],
    siblings: &mut Vec<Hash>,
) {
    if revealed.is_empty() {
        siblings.push(merkle_root(leaves));
    } else if leaves.len() > 1 {
        let half = leaves.len().next_power_of_two() / 2;
        let (left, right) =
            revealed.split_at(revealed.partition_point(|&index| index < first + half));
        multiproof(&leaves[..half], first, left, siblings);
        multiproof(&leaves[half..], first + half, right, siblings);
    }
}

/// Computes the root over `count` leaves starting at `first`, from the revealed leaves and the
/// output of [`multiproof`]. Returns `None` if the proof has too few hashes.
pub(super) fn root_from_multiproof(
    first: usize,
    count: usize,
    revealed: &[(usize, Hash)],
    siblings: &mut dyn Iterator<Item = Hash>,
) -> Option<Hash> {
    match revealed {
        [] => siblings.next(),
        [(_, leaf)] if count == 1 => Some(*leaf),
        _ => {
            let half = count.next_power_of_two() / 2;
            let (left, right) =
                revealed.split_at(revealed.partition_point(|(index, _)| *index < first + half));
            let left = root_from_multiproof(first, half, left, siblings)?;
            Some(merkle_root(&[
                left,
                root_from_multiproof(first + half, count - half, right, siblings)?,
            ]))
        }
    }
}
