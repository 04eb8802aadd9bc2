//! Encrypts the artifacts of training and inference, which their protocols refer to by the hash of the plaintext.
//!
//! Such an artifact is *named*: its address follows from its masked hash. It consists of a signed header, with which
//! the coordinators verify their copies, and of chunks that can be encrypted and decrypted one at a time.

use crate::{Cipher, TAG_BYTES, Tampered};
use matrixai_platform::fs::FileExt as _;
use matrixai_proto::artifacts::NAMED_MAGIC;
use matrixai_protocol::{
    Hash, Sha256,
    encryption::{NAMED_CHUNK_BYTES, NAMED_HEADER_BYTES, named_bytes},
    sha256,
};
use std::{fs::File, io};

const LABEL: &str = "named";
const STORED_CHUNK_BYTES: usize = NAMED_CHUNK_BYTES + TAG_BYTES;

/// Returns the associated data of a chunk. The hash identifies the whole plaintext, so no chunk can be moved.
fn place(hash: &Hash, index: u64) -> Vec<u8> {
    [&hash[..], &index.to_le_bytes()].concat()
}

/// The encrypted form of a file, any part of which can be computed without holding the rest in memory.
#[derive(Debug)]
pub struct NamedArtifact {
    cipher: Cipher,
    hash: Hash,
    file: File,
    bytes: u64,
    header: Vec<u8>,
}

impl NamedArtifact {
    /// Reads a file of `bytes` bytes once, to sign its ciphertext. The call blocks.
    ///
    /// # Errors
    /// Fails if the file cannot be read or does not have this hash, which no coordinator could notice.
    pub fn of_file(cipher: &Cipher, hash: Hash, file: File, bytes: u64) -> io::Result<Self> {
        let mut artifact = Self { cipher: cipher.clone(), hash, file, bytes, header: Vec::new() };
        let (mut plain, mut body) = (Sha256::new(), Sha256::new());
        for index in 0..bytes.div_ceil(NAMED_CHUNK_BYTES as u64) {
            let chunk = artifact.plain_chunk(index)?;
            plain.update(&chunk);
            body.update(&cipher.encrypt_from(LABEL, &place(&hash, index), chunk, 0));
        }
        if plain.finish() != hash {
            return Err(io::Error::other("the file has changed since it was hashed"));
        }
        artifact.header = cipher.named_header(&hash, &body.finish());
        Ok(artifact)
    }

    /// Returns the stored size in bytes.
    pub const fn stored_bytes(&self) -> u64 {
        named_bytes(self.bytes)
    }

    /// Returns the stored bytes from `offset`, which must be less than their size, to the end of its chunk. The call blocks.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read_from(&self, offset: u64) -> io::Result<Vec<u8>> {
        let Some(offset) = offset.checked_sub(NAMED_HEADER_BYTES as u64) else {
            return Ok(self.header[offset as usize..].to_vec());
        };
        let (index, skipped) =
            (offset / STORED_CHUNK_BYTES as u64, offset % STORED_CHUNK_BYTES as u64);
        let mut chunk =
            self.cipher.encrypt_from(LABEL, &place(&self.hash, index), self.plain_chunk(index)?, 0);
        chunk.drain(..skipped as usize);
        Ok(chunk)
    }

    fn plain_chunk(&self, index: u64) -> io::Result<Vec<u8>> {
        let start = index * NAMED_CHUNK_BYTES as u64;
        let mut chunk = vec![0; (self.bytes - start).min(NAMED_CHUNK_BYTES as u64) as usize];
        self.file.read_exact_at(&mut chunk, start).map(|()| chunk)
    }
}

impl Cipher {
    fn named_header(&self, hash: &Hash, body: &Hash) -> Vec<u8> {
        let (Some(signer), mask) = (self.signer(), self.mask()) else { return Vec::new() };
        let signed =
            [&NAMED_MAGIC[..], &signer.public_key(), &mask.key_hash(), &mask.apply(*hash), body]
                .concat();
        [&signed[..], &signer.sign_raw(&sha256(&[&signed]))].concat()
    }

    /// Returns the named artifact of a plaintext with this hash, or `None` if there is no key.
    pub fn encrypt_named(&self, hash: &Hash, plain: &[u8]) -> Option<Vec<u8>> {
        let mut stored =
            self.has_key().then(|| Vec::with_capacity(named_bytes(plain.len() as u64) as usize))?;
        stored.resize(NAMED_HEADER_BYTES, 0);
        for (index, chunk) in (0..).zip(plain.chunks(NAMED_CHUNK_BYTES)) {
            let start = stored.len();
            stored.extend(chunk);
            stored = self.encrypt_from(LABEL, &place(hash, index), stored, start);
        }
        let (header, body) = stored.split_at_mut(NAMED_HEADER_BYTES);
        header.copy_from_slice(&self.named_header(hash, &sha256(&[body])));
        Some(stored)
    }

    /// Decrypts a named artifact in place. Without a key, it returns the bytes as they are.
    ///
    /// # Errors
    /// Fails unless the plaintext has this hash.
    pub fn decrypt_named(&self, hash: &Hash, mut stored: Vec<u8>) -> Result<Vec<u8>, Tampered> {
        if !self.has_key() {
            return Ok(stored);
        }
        let mut length = 0;
        for (index, start) in
            (0..).zip((NAMED_HEADER_BYTES..stored.len()).step_by(STORED_CHUNK_BYTES))
        {
            let end = stored.len().min(start + STORED_CHUNK_BYTES);
            let bytes = self.decrypt_chunk(hash, index, &mut stored[start..end])?.len();
            stored.copy_within(start..start + bytes, length);
            length += bytes;
        }
        stored.truncate(length);
        if sha256(&[&stored]) == *hash { Ok(stored) } else { Err(Tampered) }
    }

    /// Works like [`Self::decrypt_named`] on a file, which must be discarded after a failure. The call blocks.
    ///
    /// # Errors
    /// The outer error is one of the disk.
    pub fn decrypt_named_file(&self, hash: &Hash, file: &File) -> io::Result<Result<(), Tampered>> {
        if !self.has_key() {
            return Ok(Ok(()));
        }
        let (size, mut length, mut hasher, mut chunk) =
            (file.metadata()?.len(), 0, Sha256::new(), Vec::new());
        for (index, start) in
            (0..).zip((NAMED_HEADER_BYTES as u64..size).step_by(STORED_CHUNK_BYTES))
        {
            chunk.resize((size - start).min(STORED_CHUNK_BYTES as u64) as usize, 0);
            file.read_exact_at(&mut chunk, start)?;
            let Ok(plain) = self.decrypt_chunk(hash, index, &mut chunk) else {
                return Ok(Err(Tampered));
            };
            hasher.update(plain);
            file.write_all_at(plain, length)?;
            length += plain.len() as u64;
        }
        file.set_len(length)?;
        Ok(if hasher.finish() == *hash { Ok(()) } else { Err(Tampered) })
    }

    fn decrypt_chunk<'a>(
        &self,
        hash: &Hash,
        index: u64,
        chunk: &'a mut [u8],
    ) -> Result<&'a [u8], Tampered> {
        let (data, tag) = chunk.split_last_chunk_mut::<TAG_BYTES>().ok_or(Tampered)?;
        self.decrypt_detached(LABEL, &place(hash, index), data, tag)?;
        Ok(data)
    }
}
