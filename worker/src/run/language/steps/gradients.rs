//! The gradients of an encrypted job. The aggregator cannot add them up, so it relays every share to the other
//! members, and each member computes the total (`docs/decisions/0064-encrypted-jobs.md`).

use super::board::Board;
use matrixai_gradients::{BLOCK_VALUES, BlockCodec, block_count, gradient_hash};

use matrixai_protocol::{
    Hash, sha256,
    steps::{ShareRecord, StepRecord, digest_salt, gradient_limit},
};

impl Board {
    /// Returns the salt of a machine's digests in a step. With a public one, the seal of the first step would confirm a
    /// guess at an example.
    pub(super) fn digest_salt(&self, machine: &[u8; 20], step: u32) -> Hash {
        self.cipher.mask().apply(digest_salt(&self.context.job, machine, step))
    }

    /// Returns a share's record in the form that the aggregator sees.
    pub(super) fn masked(&self, share: ShareRecord) -> ShareRecord {
        if self.cipher.has_key() {
            ShareRecord { sum: self.masked_sum(&share.sum, &share), ..share }
        } else {
            share
        }
    }

    /// Masks the hash of a share's sum together with its examples and its loss, which the aggregator then cannot change.
    fn masked_sum(&self, sum: &Hash, share: &ShareRecord) -> Hash {
        let examples: Vec<u8> =
            share.examples.iter().flat_map(|example| example.to_le_bytes()).collect();
        self.cipher.mask().apply(sha256(&[sum, &share.loss.to_le_bytes(), &examples]))
    }

    /// Returns the number of blocks that follow a step's record.
    pub(super) fn blocks_of(&self, record: &StepRecord) -> usize {
        block_count(self.spec().parameters() as usize)
            * if self.cipher.has_key() { record.shares.len() } else { 1 }
    }

    /// Decrypts a step's shares and adds them up in `total`. Returns `None` unless they are those of its record.
    pub(super) fn add_shares(
        &self,
        record: &StepRecord,
        blocks: Vec<Vec<u8>>,
        codec: &mut BlockCodec,
        total: &mut [i32],
    ) -> Option<()> {
        let mut blocks = (blocks.len() == self.blocks_of(record)).then(|| blocks.into_iter())?;
        let mut values = Vec::new();
        total.fill(0);
        for share in &record.shares {
            // A valid record has each example once, so the sum of these limits fits.
            let limit =
                share.examples.len() as u32 * gradient_limit(self.spec().batch).cast_unsigned();
            let mut hashes = Vec::new();
            for (index, sums) in (0..).zip(total.chunks_mut(BLOCK_VALUES)) {
                let coded = self
                    .cipher
                    .decrypt_gradient(
                        (&self.context.job, &share.machine),
                        (record.step, index),
                        blocks.next()?,
                    )
                    .ok()?;
                values.resize(sums.len(), 0);
                hashes.push(codec.decode(&coded, limit, &mut values).ok()?);
                sums.iter_mut().zip(&values).for_each(|(sum, value)| *sum += value);
            }
            (self.masked_sum(&gradient_hash(&hashes), share) == share.sum).then_some(())?;
        }
        Some(())
    }
}
