//! Masks the hashes that the protocols of training and inference put into the ledger, so that nobody can test a guess
//! against them. The mask is a permutation: the ledger still compares results, and a machine recovers each real hash.

use crate::Tampered;
use aes::{
    Aes256,
    cipher::{BlockCipherDecrypt as _, BlockCipherEncrypt as _, KeyInit as _},
};
use matrixai_protocol::{Hash, array::Vault, encryption, sha256};
use std::{fmt, sync::Arc};

/// AES-256 on each half of a hash. The inputs are hashes, so their halves never repeat by chance. The default has no
/// key and changes nothing.
///
/// A mask decrypts no data. A proof contains it, and so does the evidence of a dispute.
#[derive(Clone, Default)]
pub struct HashMask(Option<Arc<MaskKey>>);

struct MaskKey {
    /// The public key that signs the job's named artifacts, followed by the AES key.
    disclosure: [[u8; 32]; 2],
    aes: Aes256,
}

impl fmt::Debug for HashMask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HashMask").field("vault", &self.vault()).finish_non_exhaustive()
    }
}

impl HashMask {
    pub(crate) fn new(signer: [u8; 32], key: [u8; 32]) -> Self {
        Self(Some(Arc::new(MaskKey { disclosure: [signer, key], aes: Aes256::new(&key.into()) })))
    }

    /// Parses what [`Self::disclosure`] returns.
    ///
    /// # Errors
    /// Fails unless there are 64 bytes or none.
    pub fn from_disclosure(bytes: &[u8]) -> Result<Self, Tampered> {
        match bytes.as_chunks() {
            ([], []) => Ok(Self::default()),
            ([signer, key], []) => Ok(Self::new(*signer, *key)),
            _ => Err(Tampered),
        }
    }

    /// Returns the bytes from which this mask and its vault follow. They are empty without a key.
    pub fn disclosure(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |key| key.disclosure.as_flattened())
    }

    /// Returns whether there is a key.
    pub const fn has_key(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the vault of the job to which this mask belongs.
    pub fn vault(&self) -> Option<Vault> {
        self.0.as_ref().map(|key| encryption::vault(&key.disclosure[0], &self.key_hash()))
    }

    pub(crate) fn key_hash(&self) -> Hash {
        sha256(&[self.disclosure().get(32..).unwrap_or_default()])
    }

    /// Returns the form of a hash that the coordinators see.
    pub fn apply(&self, mut hash: Hash) -> Hash {
        self.apply_to(&mut hash);
        hash
    }

    /// Returns the real hash behind a masked one.
    pub fn remove(&self, mut hash: Hash) -> Hash {
        self.remove_from(&mut hash);
        hash
    }

    pub(crate) fn apply_to(&self, bytes: &mut [u8]) {
        let Some(key) = &self.0 else { return };
        bytes
            .as_chunks_mut::<16>()
            .0
            .iter_mut()
            .for_each(|block| key.aes.encrypt_block(block.into()));
    }

    pub(crate) fn remove_from(&self, bytes: &mut [u8]) {
        let Some(key) = &self.0 else { return };
        bytes
            .as_chunks_mut::<16>()
            .0
            .iter_mut()
            .for_each(|block| key.aes.decrypt_block(block.into()));
    }

    /// Returns a keyed form of the eight bytes that mark a point of a trace. It cannot be inverted.
    pub fn apply_to_mark(&self, mark: u64) -> u64 {
        let mut block = u128::from(mark).to_le_bytes();
        self.apply_to(&mut block);
        u128::from_le_bytes(block) as u64
    }

    /// Returns the address under which the coordinators store the artifact whose plaintext has this hash.
    pub fn address(&self, hash: &Hash) -> Hash {
        self.vault().map_or(*hash, |vault| encryption::named_address(&vault, &self.apply(*hash)))
    }

    /// Returns the stored size in bytes of an artifact with so many bytes of plaintext.
    pub const fn stored_bytes(&self, bytes: u64) -> u64 {
        if self.has_key() { encryption::named_bytes(bytes) } else { bytes }
    }
}
