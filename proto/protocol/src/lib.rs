//! The formulas that every part of MatrixAI must compute bit-identically: random numbers,
//! commitments, the randomness beacon, proofs of training and proportional splitting. These
//! formulas have their own package because coordinators, workers and auditors all depend on them,
//! and any disagreement would lead to wrong payments.
//!
//! By design, this package has no I/O, clocks, floating-point arithmetic, source of randomness or
//! knowledge of the wire format. All numbers are integers. A section sign in a comment refers to
//! the protocol document (v1).
#![forbid(unsafe_code)]
#![deny(clippy::float_arithmetic)]

pub mod access;
pub mod array;
pub mod beacon;
pub mod blocks;
pub mod calendar;
pub mod checkpoint;
pub mod credit;
pub mod cron;
pub mod drilling;
pub mod encryption;
pub mod ids;
pub mod inclusion;
pub mod jobs;
pub mod language;
mod limit;
pub mod lottery;
pub mod money;
pub mod philox;
pub mod power;
pub mod quorum;
pub mod reading;
pub mod reruns;
pub mod reserve;
pub mod spec;
pub mod split;
pub mod steps;
pub mod storage;
pub mod training;
pub mod verification;
pub mod vrf;

use ring::digest::{Context, SHA256};
use std::fmt;

/// A SHA-256 value.
pub type Hash = [u8; 32];

/// The maximum size in bytes of an artifact that a user uploads or a task produces, unless it holds
/// a model. Larger files are divided into several artifacts.
pub const ARTIFACT_BYTES_MAX: u64 = 1 << 30;
/// The maximum size in bytes of an artifact that holds a model's weights or optimiser state, which
/// is the largest artifact that coordinators store.
pub const MODEL_BYTES_MAX: u64 = 16 << 30;

/// Returns the SHA-256 hash of the concatenated parts. Callers must keep the encoding unambiguous
/// by passing a domain tag first and fixed-width fields after it.
#[must_use]
pub fn sha256(parts: &[&[u8]]) -> Hash {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finish()
}

/// An incremental SHA-256 hasher. Coordinators spend much of their time hashing, and on CPUs
/// without SHA instructions *ring* takes about half as long as the portable code of other
/// libraries.
#[derive(Clone)]
pub struct Sha256(Context);

impl Sha256 {
    /// Creates a hasher with no input.
    #[must_use]
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    /// Creates a hasher that has already consumed `bytes`.
    #[must_use]
    pub fn with_prefix(bytes: &[u8]) -> Self {
        let mut hasher = Self::new();
        hasher.update(bytes);
        hasher
    }

    /// Feeds more bytes to the hasher.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the hash of all input.
    #[must_use]
    pub fn finish(self) -> Hash {
        let mut hash = [0; 32];
        hash.copy_from_slice(self.0.finish().as_ref());
        hash
    }
}

impl Sha256 {
    /// The former name of [`Sha256::with_prefix`].
    #[deprecated(note = "renamed to `with_prefix`")]
    #[must_use]
    pub fn after(bytes: &[u8]) -> Self {
        Self::with_prefix(bytes)
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sha256")
    }
}

#[cfg(test)]
pub(crate) mod test_support {
    //! Hexadecimal encoding and decoding shared by this package's tests.

    /// Decodes a hexadecimal test vector.
    pub(crate) fn unhex(text: &str) -> Vec<u8> {
        assert!(text.len().is_multiple_of(2), "odd hex");
        text.as_bytes().chunks(2).map(|pair| nibble(pair[0]) << 4 | nibble(pair[1])).collect()
    }

    pub(crate) fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|b| format!("{b:02x}")).collect()
    }

    fn nibble(c: u8) -> u8 {
        match c {
            b'0'..=b'9' => c - b'0',
            b'a'..=b'f' => c - b'a' + 10,
            other => panic!("not hex: {other}"),
        }
    }
}
