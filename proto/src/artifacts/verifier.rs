//! Verifies that bytes are the artifact with a given address.
//!
//! An address is normally the SHA-256 of the bytes. A *named* artifact (protocol.md §2.14) has an address that
//! follows from its job's vault and its masked hash, and a header in which the job's key has signed its contents.

use matrixai_protocol::{
    Hash, Sha256,
    blocks::is_signed,
    encryption::{NAMED_HEADER_BYTES, named_address, vault},
    sha256,
};

/// The first bytes of a named artifact.
pub const NAMED_MAGIC: &[u8; 16] = b"MatrixAI/named/1";
/// The size of the part of a header that precedes its signature, in bytes.
const SIGNED_BYTES: usize = NAMED_HEADER_BYTES - 64;

/// The running check of one artifact.
#[derive(Debug, Clone)]
pub struct ArtifactVerifier {
    address: Hash,
    /// The first bytes, until they are enough for a header.
    header: Vec<u8>,
    hasher: Sha256,
    /// The hash that a valid header for this address gives for the bytes after it.
    signed_body: Option<Hash>,
}

impl ArtifactVerifier {
    /// Starts to verify the artifact with this address.
    pub fn new(address: Hash) -> Self {
        Self { address, header: Vec::new(), hasher: Sha256::new(), signed_body: None }
    }

    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        let (head, rest) = bytes.split_at(bytes.len().min(NAMED_HEADER_BYTES - self.header.len()));
        self.header.extend(head);
        self.hasher.update(head);
        if !head.is_empty()
            && self.header.len() == NAMED_HEADER_BYTES
            && let Some(body) = signed_body(&self.header, &self.address)
        {
            (self.signed_body, self.hasher) = (Some(body), Sha256::new());
        }
        self.hasher.update(rest);
    }

    /// Returns the address if the bytes so far are its artifact, and otherwise another hash.
    pub fn finish(self) -> Hash {
        let hash = self.hasher.finish();
        match self.signed_body {
            Some(body) if body == hash => self.address,
            Some(_) => sha256(&[&self.header, &hash]),
            None => hash,
        }
    }
}

fn signed_body(header: &[u8], address: &Hash) -> Option<Hash> {
    let (signed, signature) = header.split_at(SIGNED_BYTES);
    let ([signer, mask_hash, name, body], []) = signed.strip_prefix(NAMED_MAGIC)?.as_chunks::<32>()
    else {
        return None;
    };
    (named_address(&vault(signer, mask_hash), name) == *address
        && is_signed(signer, &sha256(&[signed]), signature))
    .then_some(*body)
}
