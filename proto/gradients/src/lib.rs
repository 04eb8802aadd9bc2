//! The entropy coding and hashing of integer gradients (protocol.md §2.10), which workers and the
//! coordinators' aggregators share.
//!
//! A gradient is cut into blocks of [`BLOCK_VALUES`] values, so that a block can be sent as soon as
//! the backward pass has finished it. Each value is mapped to an unsigned number by zigzag coding,
//! and the block is split into as many byte planes as its largest number needs. A coded block is
//! the number of planes, followed by one Zstandard frame that holds the planes, lowest first.
//!
//! Hashes cover the planes and not the coded bytes, so the coder can change without changing any
//! commitment.
//!
//! The aggregator's pure parts are here too: [`dealing`] divides each batch among the machines, and
//! [`summing`] validates and adds their shares.
#![forbid(unsafe_code)]

pub mod dealing;
pub mod summing;

pub use matrixai_protocol::steps::BLOCK_VALUES;

use matrixai_protocol::{Hash, Sha256, sha256};
use std::{fmt, ops::Range};
use zstd::zstd_safe::{CCtx, CParameter, DCtx, compress_bound};

/// The maximum size of a coded block, in bytes.
pub const BLOCK_BYTES_MAX: usize = 4 * BLOCK_VALUES + 4096;

/// The error for a coded block that is damaged, has the wrong length or exceeds its range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a block of a gradient is malformed")]
pub struct BadBlock;

/// Returns the number of blocks in a gradient of this many values.
#[must_use]
pub const fn block_count(values: usize) -> usize {
    values.div_ceil(BLOCK_VALUES)
}

/// Returns the positions of a block's values in a gradient of this many values. The range is empty
/// if there is no such block.
#[must_use]
pub fn block_range(index: usize, values: usize) -> Range<usize> {
    let start = index.saturating_mul(BLOCK_VALUES).min(values);
    start..values.min(start + BLOCK_VALUES)
}

/// Returns the hash of a gradient from the hashes of its blocks, in order.
#[must_use]
pub fn gradient_hash<'a>(blocks: impl IntoIterator<Item = &'a Hash>) -> Hash {
    let mut hasher = Sha256::with_prefix(b"MatrixAI/PoT/gradient/v1");
    blocks.into_iter().for_each(|block| hasher.update(block));
    hasher.finish()
}

/// An encoder and decoder of blocks, with its reusable buffers.
pub struct BlockCodec {
    compressor: CCtx<'static>,
    decompressor: DCtx<'static>,
    planes: Vec<u8>,
}

impl Default for BlockCodec {
    fn default() -> Self {
        let mut compressor = CCtx::create();
        // Gradients are noise, in which short matches occur by chance and cost more than they save.
        // These settings leave Huffman coding, and matches for long runs of zeros.
        for parameter in
            [CParameter::CompressionLevel(1), CParameter::MinMatch(7), CParameter::HashLog(6)]
        {
            compressor.set_parameter(parameter).expect("the parameter is within its range");
        }
        Self { compressor, decompressor: DCtx::create(), planes: Vec::new() }
    }
}

impl fmt::Debug for BlockCodec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BlockCodec").finish_non_exhaustive()
    }
}

impl BlockCodec {
    /// Returns the hash of a whole gradient without coding it.
    pub fn hash(&mut self, gradient: &[i32]) -> Hash {
        let hash = |block| {
            let count = self.split(block);
            self.block_hash(count)
        };
        gradient_hash(&gradient.chunks(BLOCK_VALUES).map(hash).collect::<Vec<_>>())
    }

    /// Returns the bytes whose SHA-256 is a block's hash: the number of planes, and the planes.
    pub fn hashed_bytes(&mut self, block: &[i32]) -> Vec<u8> {
        [&[self.split(block)][..], &self.planes].concat()
    }

    /// Encodes one block, and returns the coded bytes and the block's hash.
    pub fn encode(&mut self, block: &[i32]) -> (Vec<u8>, Hash) {
        let count = self.split(block);
        let mut coded = vec![count; 1 + compress_bound(self.planes.len())];
        let length = self.compressor.compress2(&mut coded[1..], &self.planes);
        coded.truncate(1 + length.expect("the buffer has the worst-case size"));
        coded.shrink_to_fit();
        (coded, self.block_hash(count))
    }

    /// Decodes one block into `block`, and returns its hash.
    ///
    /// # Errors
    /// Fails if the bytes do not code exactly `block.len()` values with magnitudes of at most
    /// `limit`. The contents of `block` are then arbitrary.
    pub fn decode(
        &mut self,
        coded: &[u8],
        limit: u32,
        block: &mut [i32],
    ) -> Result<Hash, BadBlock> {
        let (&count @ 0..=4, frame) = coded.split_first().ok_or(BadBlock)? else {
            return Err(BadBlock);
        };
        self.planes.resize(usize::from(count) * block.len(), 0);
        if self.decompressor.decompress(&mut self.planes[..], frame) != Ok(self.planes.len()) {
            return Err(BadBlock);
        }
        let largest = merge_planes(&self.planes, block);
        // An unused plane would give the same values a second hash.
        if plane_count(largest) != count || largest > limit.saturating_mul(2) {
            return Err(BadBlock);
        }
        Ok(self.block_hash(count))
    }

    /// Splits a block into byte planes, and returns their number.
    fn split(&mut self, block: &[i32]) -> u8 {
        let zigzag = |value: &i32| ((value << 1) ^ (value >> 31)).cast_unsigned();
        let count = plane_count(block.iter().map(zigzag).fold(0, |all, number| all | number));
        self.planes.clear();
        for plane in 0..count {
            self.planes.extend(block.iter().map(|value| (zigzag(value) >> (8 * plane)) as u8));
        }
        count
    }

    fn block_hash(&self, count: u8) -> Hash {
        sha256(&[&[count], &self.planes])
    }
}

/// Reads a block of `length` values from the result of [`BlockCodec::hashed_bytes`].
///
/// # Errors
/// Fails if the bytes do not hold that many values.
pub fn from_hashed_bytes(bytes: &[u8], length: usize) -> Result<Vec<i32>, BadBlock> {
    match bytes.split_first() {
        Some((&count @ 0..=4, planes)) if planes.len() == usize::from(count) * length => {
            let mut block = vec![0; length];
            merge_planes(planes, &mut block);
            Ok(block)
        }
        _ => Err(BadBlock),
    }
}

/// Reassembles a block's values from its planes, and returns the largest zigzag-coded number.
fn merge_planes(planes: &[u8], block: &mut [i32]) -> u32 {
    block.fill(0);
    for (shift, plane) in (0..).step_by(8).zip(planes.chunks(block.len().max(1))) {
        block.iter_mut().zip(plane).for_each(|(to, byte)| *to |= i32::from(*byte) << shift);
    }
    let mut largest = 0;
    for value in block {
        let number = value.cast_unsigned();
        largest = largest.max(number);
        *value = (number >> 1).cast_signed() ^ -(*value & 1);
    }
    largest
}

/// Returns the number of bytes that a number needs, which is 0 for zero.
const fn plane_count(number: u32) -> u8 {
    (u32::BITS - number.leading_zeros()).div_ceil(8) as u8
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_protocol::philox::Draw;
    use proptest::{prelude::*, test_runner::RngSeed};

    fn decoded(coded: &[u8], limit: u32, length: usize) -> Result<(Vec<i32>, Hash), BadBlock> {
        let mut block = vec![7; length];
        BlockCodec::default().decode(coded, limit, &mut block).map(|hash| (block, hash))
    }

    #[test]
    fn the_hash_has_a_known_answer_that_does_not_depend_on_the_coder() {
        let block = sha256(&[&[2], &[0, 1, 2, 0x58], &[0, 0, 0, 2]]);
        assert_eq!(BlockCodec::default().encode(&[0, -1, 1, 300]).1, block);
        let expected = sha256(&[b"MatrixAI/PoT/gradient/v1", &block]);
        assert_eq!(BlockCodec::default().hash(&[0, -1, 1, 300]), expected);
    }

    #[test]
    fn noise_costs_little_more_than_its_entropy() {
        // A centred binomial with 64 trials has a deviation of 4, and an entropy of 4.05 bits.
        let mut rng = Draw::new(&[1; 32], 0);
        let mut block: Vec<i32> =
            (0..BLOCK_VALUES).map(|_| rng.next_u64().count_ones().cast_signed() - 32).collect();
        block[5] = 100_000;
        let bits = |block: &[i32]| {
            8.0 * BlockCodec::default().encode(block).0.len() as f64 / block.len() as f64
        };
        assert!(bits(&block) < 4.15, "{}", bits(&block));
        block[1000..].fill(0);
        assert!(bits(&block) < 0.1, "{}", bits(&block));
    }

    #[test]
    fn malformed_blocks_are_refused() {
        let (coded, _) = BlockCodec::default().encode(&[5, -9, 0]);
        assert!(decoded(&coded, 9, 3).is_ok());
        for (limit, length) in [(8, 3), (9, 2), (9, 4)] {
            assert_eq!(decoded(&coded, limit, length), Err(BadBlock));
        }
        let padded = [&[2][..], &zstd::bulk::compress(&[10, 17, 0, 0, 0, 0], 1).unwrap()].concat();
        for coded in [&padded[..], &coded[..coded.len() - 1], &[], &[5]] {
            assert_eq!(decoded(coded, 9, 3), Err(BadBlock));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn blocks_survive_a_round_trip(values in prop::collection::vec(any::<i32>(), 1..300), shift in 0..32) {
            let block: Vec<i32> = values.iter().map(|value| value >> shift).collect();
            let (coded, hash) = BlockCodec::default().encode(&block);
            prop_assert_eq!(decoded(&coded, u32::MAX, block.len()), Ok((block, hash)));
        }

        #[test]
        fn a_damaged_block_is_refused_or_has_the_hash_of_its_values(at in 0..200usize, flip in 1..=255u8) {
            let block: Vec<i32> = (0..400).map(|index| index * index % 23 - 11).collect();
            let (mut coded, _) = BlockCodec::default().encode(&block);
            let at = at % coded.len();
            coded[at] ^= flip;
            if let Ok((values, hash)) = decoded(&coded, u32::MAX, block.len()) {
                prop_assert_eq!(hash, BlockCodec::default().encode(&values).1);
            }
        }
    }
}
