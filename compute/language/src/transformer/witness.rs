//! The witness of a pipeline stage's work, which is a hash of activations that the stage never
//! sends. A verifier that is shown a call's inputs and outputs still has to compute the call to
//! learn the witness.

use matrixai_protocol::{Hash, Sha256};

/// A hash of activations, to which a stage adds one matrix after another.
#[derive(Debug)]
pub struct Witness(Sha256);

impl Witness {
    #[must_use]
    #[expect(clippy::new_without_default, reason = "a witness starts with a prefix")]
    pub fn new() -> Self {
        Self(Sha256::with_prefix(b"MatrixAI/stage/witness/v1"))
    }

    /// Adds a matrix, as the [`row_bits`] of its rows. Such a sum depends on the
    /// rounding of every value, and costs much less than hashing the row. Collisions do no harm,
    /// because a verifier compares the outputs themselves.
    pub fn add_rows(&mut self, sums: impl IntoIterator<Item = u64>) {
        sums.into_iter().for_each(|sum| self.0.update(&sum.to_le_bytes()));
    }

    pub fn add_digest(&mut self, digest: &Hash) {
        self.0.update(digest);
    }

    #[must_use]
    pub fn finish(self) -> Hash {
        self.0.finish()
    }
}

/// Returns the integer sum of a row's canonical bit patterns.
#[must_use]
pub fn row_bits(row: &[f32]) -> u64 {
    row.iter().map(|&value| u64::from(canonical(value).to_bits())).fold(0, u64::wrapping_add)
}

/// Replaces −0 with +0 and every NaN with the same one. The bits of both depend on the CPU, and
/// do not affect a loss or an integer gradient.
#[must_use]
pub fn canonical(value: f32) -> f32 {
    if value.is_nan() { f32::from_bits(0x7FC0_0000) } else { value + 0.0 }
}
