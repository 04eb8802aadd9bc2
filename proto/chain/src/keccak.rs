//! Ethereum's hash function.

use matrixai_protocol::Hash;

/// Returns the Keccak-256 digest, which differs from that of SHA3-256 in its padding.
pub fn keccak256(bytes: &[u8]) -> Hash {
    alloy_primitives::keccak256(bytes).0
}
