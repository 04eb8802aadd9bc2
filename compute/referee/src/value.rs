//! The byte strings that steps exchange, and their encodings of numbers.

use matrixai_language::transformer::units::canonical;
use matrixai_model::WeightFile;
use matrixai_protocol::{Hash, sha256};
use std::{
    ops::Range,
    sync::{Arc, OnceLock},
};

/// Shared bytes, which may be part of a mapped file.
pub(crate) type Bytes = WeightFile;

/// A byte string that is identified by its length and its SHA-256. A player has its contents and
/// hashes them only on demand, and the referee usually has only the hash.
#[derive(Debug, Clone)]
pub(crate) struct Value(Arc<Contents>);

#[derive(Debug)]
struct Contents {
    length: usize,
    hash: OnceLock<Hash>,
    bytes: Option<Bytes>,
}

impl Value {
    /// Returns a value whose hash is already known.
    pub(crate) fn named(hash: Hash, length: usize, bytes: Option<Bytes>) -> Self {
        Self(Arc::new(Contents { length, hash: hash.into(), bytes }))
    }

    pub(crate) fn zeros(length: usize) -> Self {
        vec![0; length].into()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.length
    }

    pub(crate) fn hash(&self) -> Hash {
        let bytes = || self.0.bytes.as_ref().expect("a value has its hash or its bytes").bytes();
        *self.0.hash.get_or_init(|| sha256(&[bytes()]))
    }

    pub(crate) fn bytes(&self) -> Option<&Bytes> {
        self.0.bytes.as_ref()
    }

    /// Returns the same value with other contents in memory, or with none.
    pub(crate) fn holding(&self, bytes: Option<Bytes>) -> Self {
        Self::named(self.hash(), self.len(), bytes)
    }

    /// Returns whether anything else refers to this value.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl From<Bytes> for Value {
    fn from(bytes: Bytes) -> Self {
        let length = bytes.bytes().len();
        Self(Arc::new(Contents { length, hash: OnceLock::new(), bytes: Some(bytes) }))
    }
}

impl From<Vec<u8>> for Value {
    fn from(bytes: Vec<u8>) -> Self {
        Bytes::from(bytes).into()
    }
}

/// Divides `0..length` into ranges of `step`, of which the last may be shorter.
pub(crate) fn ranges(length: usize, step: usize) -> Vec<Range<usize>> {
    (0..length).step_by(step).map(|start| start..length.min(start + step)).collect()
}

/// Reads little-endian numbers, such as `numbers(bytes, f32::from_le_bytes)`.
pub(crate) fn numbers<T, const N: usize>(
    bytes: impl AsRef<[u8]>,
    read: fn([u8; N]) -> T,
) -> Vec<T> {
    bytes.as_ref().as_chunks().0.iter().map(|word| read(*word)).collect()
}

pub(crate) fn floats(bytes: impl AsRef<[u8]>) -> Vec<f32> {
    bytes.as_ref().as_chunks().0.iter().map(|word| f32::from_le_bytes(*word)).collect()
}

/// Reads the floats of several byte strings into one array.
pub(crate) fn joined_floats(parts: &[Bytes]) -> Vec<f32> {
    parts.iter().flat_map(floats).collect()
}

/// Writes numbers in little-endian order, such as `encoded(values, u32::to_le_bytes)`.
pub(crate) fn encoded<T: Copy, const N: usize>(
    values: &[T],
    write: impl Fn(T) -> [u8; N],
) -> Vec<u8> {
    values.iter().map(|value| write(*value)).collect::<Vec<_>>().into_flattened()
}

/// Writes floats whose zeros keep their sign, as in weights and in inference. The bits of a NaN
/// depend on the CPU, so all NaNs are written alike.
pub(crate) fn exact_bytes(values: &[f32]) -> Vec<u8> {
    encoded(values, |value| if value.is_nan() { canonical(value) } else { value }.to_le_bytes())
}

/// Writes the activations or gradients of a training, in which the sign of a zero depends on the CPU
/// too, and affects no result.
pub(crate) fn canonical_bytes(values: &[f32]) -> Vec<u8> {
    encoded(values, |value| canonical(value).to_le_bytes())
}
