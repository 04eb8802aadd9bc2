//! Validates and adds coded blocks. An aggregator handles one block at a time, so it never holds a
//! whole decoded gradient.

use crate::{BadBlock, BlockCodec};
use matrixai_protocol::Hash;

/// A codec with the buffers for one decoded block and for the sum of several.
#[derive(Debug, Default)]
pub struct BlockAdder {
    codec: BlockCodec,
    block: Vec<i32>,
    sum: Vec<i32>,
}

impl BlockAdder {
    /// Validates a coded block, and returns its hash and the largest magnitude of its values.
    ///
    /// # Errors
    /// Fails if the bytes do not code exactly `values` values with magnitudes of at most `limit`.
    pub fn inspect(
        &mut self,
        coded: &[u8],
        values: usize,
        limit: u32,
    ) -> Result<(Hash, u32), BadBlock> {
        self.block.resize(values, 0);
        let hash = self.codec.decode(coded, limit, &mut self.block)?;
        Ok((hash, self.block.iter().fold(0, |largest, value| value.unsigned_abs().max(largest))))
    }

    /// Starts a sum of blocks with this many values each.
    pub fn start(&mut self, values: usize) {
        self.sum.clear();
        self.sum.resize(values, 0);
    }

    /// Adds a coded block to the sum. The caller's limits on the shares rule out an overflow.
    ///
    /// # Errors
    /// Fails if the block is malformed or has another length than the sum.
    pub fn add(&mut self, coded: &[u8]) -> Result<(), BadBlock> {
        self.block.resize(self.sum.len(), 0);
        self.codec.decode(coded, u32::MAX, &mut self.block)?;
        let pairs = self.sum.iter_mut().zip(&self.block);
        pairs.for_each(|(sum, value)| *sum = sum.wrapping_add(*value));
        Ok(())
    }

    /// Encodes the sum, and returns the coded bytes and the block's hash.
    pub fn finish(&mut self) -> (Vec<u8>, Hash) {
        self.codec.encode(&self.sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coded_blocks_are_inspected_and_added() {
        let encode = |block: &[i32]| BlockCodec::default().encode(block);
        let (mut adder, (coded, hash)) = (BlockAdder::default(), encode(&[5, -900, 0]));
        assert_eq!(adder.inspect(&coded, 3, 900), Ok((hash, 900)));
        assert_eq!(adder.inspect(&coded, 3, 899), Err(BadBlock));
        for _ in 0..2 {
            adder.start(3);
            assert_eq!(adder.add(&coded), Ok(()));
            assert_eq!(adder.add(&encode(&[1]).0), Err(BadBlock));
            assert_eq!(adder.add(&encode(&[-6, 901, 7]).0), Ok(()));
            assert_eq!(adder.finish(), encode(&[-1, 1, 7]));
        }
    }
}
