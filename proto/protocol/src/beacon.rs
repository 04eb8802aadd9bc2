//! The ledger's randomness beacon (§0a) is a chain of values R_0, R_1, …. Each beacon round hashes
//! the output of the coordinators' [threshold VRF](crate::vrf::threshold) into the next value, which
//! a minority can neither predict nor choose. Until a cluster has a threshold key, a round hashes
//! the VRF outputs of a majority of the node keys instead.

use crate::{Hash, sha256};

/// Returns the VRF input for beacon round `b`. The input contains the previous round's value, so
/// nobody can compute a share in advance.
#[must_use]
pub fn alpha(chain_id: &Hash, b: u64, prev: &Hash) -> Hash {
    sha256(&[b"MatrixAI/beacon/v1", chain_id, &b.to_le_bytes(), prev])
}

/// Returns the next beacon value from the previous value and the round's VRF outputs. That is one
/// output of the threshold key, or those of the node keys in the order of their node ids.
#[must_use]
pub fn next(prev: &Hash, betas: &[[u8; 64]]) -> Hash {
    let mut parts: Vec<&[u8]> = Vec::with_capacity(betas.len() + 1);
    parts.push(prev);
    parts.extend(betas.iter().map(|beta| beta.as_slice()));
    sha256(&parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chain_depends_on_everything() {
        let (chain, r) = ([1; 32], [2; 32]);
        assert_eq!(
            alpha(&chain, 258, &r),
            sha256(&[b"MatrixAI/beacon/v1", &chain, &[2, 1, 0, 0, 0, 0, 0, 0], &r])
        );
        assert_ne!(alpha(&chain, 1, &r), alpha(&chain, 2, &r));

        let (a, b) = ([3; 64], [4; 64]);
        assert_eq!(next(&r, &[a, b]), sha256(&[&r, &a, &b]));
        assert_ne!(next(&r, &[a, b]), next(&r, &[b, a]));
        assert_ne!(next(&r, &[a]), next(&r, &[a, b]));
    }
}
