//! The sizes and limits of encrypted jobs and volumes (§2.14) that the ledger and the clients share.

use crate::{Hash, array::Vault, sha256};

/// The size of HPKE's encapsulated key and of a sealed 32-byte secret together, in bytes.
pub const SEALED_KEY_BYTES: usize = 32 + 32 + 16;
/// The maximum number of owners that a job trusts. They must fit into a query.
pub const TRUSTED_OWNERS_MAX: usize = 12;
/// The maximum number of sealed keys in one command.
pub const KEYS_PER_COMMAND_MAX: usize = 256;
/// The maximum number of machines that hold the key of one job.
pub const KEY_HOLDERS_MAX: usize = 4_096;
/// The maximum size of a job's encrypted terms, in bytes.
pub const TERMS_BYTES_MAX: usize = 1_024;
/// The size of an authentication tag, by which a ciphertext is longer than its plaintext, in bytes.
pub const TAG_BYTES: usize = 16;
/// The size of a named artifact's header, in bytes.
pub const NAMED_HEADER_BYTES: usize = 208;
/// The size of the plaintext in each chunk of a named artifact but the last, in bytes.
pub const NAMED_CHUNK_BYTES: usize = 256 << 10;

/// Returns the vault of a job, from the public key that signs its named artifacts and the hash of its mask's key.
#[must_use]
pub fn vault(signer: &[u8], mask_hash: &[u8]) -> Vault {
    let hash = sha256(&[b"MatrixAI/vault/v1", signer, mask_hash]);
    std::array::from_fn(|index| hash[index])
}

/// Returns the address under which the coordinators store the artifact with this masked hash.
#[must_use]
pub fn named_address(vault: &Vault, name: &[u8]) -> Hash {
    sha256(&[b"MatrixAI/named/v1", vault, name])
}

/// Returns the stored size of a named artifact with so many bytes of plaintext.
#[must_use]
pub const fn named_bytes(bytes: u64) -> u64 {
    bytes.saturating_add(
        NAMED_HEADER_BYTES as u64 + bytes.div_ceil(NAMED_CHUNK_BYTES as u64) * TAG_BYTES as u64,
    )
}
