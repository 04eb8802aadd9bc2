//! The formulas that every part of MatrixAI must agree on to the bit: random numbers, commitments, the beacon, training
//! proofs, splitting. They live in a package of their own because coordinators decide by them, workers compute by them
//! and auditors check by them; whoever disagreed on one would pay or be paid wrongly.
//!
//! Absent by design: I/O, clocks, floats, randomness of our own, and any knowledge of the wire. Numbers are integers;
//! a section sign in a comment refers to the protocol document (v1).
#![forbid(unsafe_code)]
#![deny(clippy::float_arithmetic)]

pub mod array;
pub mod beacon;
pub mod blocks;
pub mod calendar;
pub mod checkpoint;
pub mod credit;
pub mod cron;
pub mod drilling;
pub mod inclusion;
pub mod language;
mod limit;
pub mod lottery;
pub mod philox;
pub mod power;
pub mod reading;
pub mod spec;
pub mod split;
pub mod training;
pub mod vrf;

use ring::digest::{Context, SHA256};
use std::fmt;

/// A SHA-256 value.
pub type Hash = [u8; 32];

/// Largest artifact, bytes: what a user stores, and what tasks leave.
pub const ARTIFACT_BYTES_MAX: u64 = 1 << 30;

/// SHA-256 of the parts laid end to end. Callers keep the encoding unambiguous: a domain tag first, fixed widths after.
#[must_use]
pub fn sha256(parts: &[&[u8]]) -> Hash {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finish()
}

/// SHA-256 of bytes that come one after the other. Hashing is a good part of what coordinators do, and *ring* takes about half as long as the plain
/// code of others where a processor has no instructions for it.
#[derive(Clone)]
pub struct Sha256(Context);

impl Sha256 {
    /// Of nothing yet.
    #[must_use]
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    /// Of these bytes so far.
    #[must_use]
    pub fn after(bytes: &[u8]) -> Self {
        let mut hasher = Self::new();
        hasher.update(bytes);
        hasher
    }

    /// Takes in more.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The hash of all of them.
    #[must_use]
    pub fn finish(self) -> Hash {
        let mut hash = [0; 32];
        hash.copy_from_slice(self.0.finish().as_ref());
        hash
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
    //! Hex, written twice nowhere.

    /// Bytes of a hex string; test vectors only.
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
