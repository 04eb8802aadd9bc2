//! The formulas that derive ids. Clients and workers compute the same ids as the ledger, so they do
//! not have to trust a coordinator's word for them.

use crate::{Hash, sha256};

/// Returns the id of the cluster with this encoded genesis. It is the chain id in every formula of
/// the protocol.
pub fn cluster_id(genesis: &[u8]) -> Hash {
    sha256(&[b"MatrixAI/genesis/v1", genesis])
}

/// Returns the id of the account that a public key opens. An account keeps its id when its key is
/// replaced.
pub fn account_id(cluster: &Hash, key: &[u8; 32]) -> [u8; 20] {
    derive(&[b"MatrixAI/account/v1", cluster, key])
}

/// Returns the id of the machine that has this public key.
pub fn machine_id(cluster: &Hash, key: &[u8]) -> [u8; 20] {
    derive(&[b"MatrixAI/machine/v1", cluster, key])
}

/// Returns the first 20 bytes of the SHA-256 hash of the concatenated parts, the first of which is
/// a domain tag.
pub fn derive(parts: &[&[u8]]) -> [u8; 20] {
    let mut id = [0; 20];
    id.copy_from_slice(&sha256(parts)[..20]);
    id
}

/// The domain of a machine key's proof of possession.
pub const ENROL_DOMAIN: &[u8] = b"MatrixAI/enrol/v1";
/// The domain of the proof of possession of an account's new key.
pub const ACCOUNT_KEY_DOMAIN: &[u8] = b"MatrixAI/account-key/v1";

/// Returns whether a key has signed its consent to being registered for an account.
#[must_use]
pub fn has_consented(
    key: &[u8],
    domain: &[u8],
    cluster_id: &Hash,
    account: &[u8; 20],
    signature: &[u8],
) -> bool {
    let key = ring::signature::UnparsedPublicKey::new(&ring::signature::ED25519, key);
    key.verify(&[domain, cluster_id, account].concat(), signature).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_follow_the_formula() {
        let wanted = sha256(&[b"MatrixAI/machine/v1", &[1; 32], &[2; 32]]);
        assert_eq!(machine_id(&[1; 32], &[2; 32]), wanted[..20]);
        assert_ne!(machine_id(&[1; 32], &[2; 32]), account_id(&[1; 32], &[2; 32]));
    }
}
