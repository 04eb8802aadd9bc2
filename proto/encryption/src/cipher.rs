//! Deterministic authenticated encryption with AES-256-GCM-SIV (RFC 8452).
//!
//! The nonce is always zero. Equal plaintexts in the same role therefore have equal ciphertexts, which lets
//! the coordinators compare reruns and store unchanged chunks once. They learn nothing else but the length.

use crate::{HashMask, Tampered};
use aes_gcm_siv::{AeadInOut, Aes256GcmSiv, KeyInit, Nonce};
use matrixai_proto::envelope::Signer;
use matrixai_proto::envelope::{SignatureError, random};
use matrixai_protocol::array::Vault;
use matrixai_protocol::encryption::TAG_BYTES;
use ring::hkdf;
use std::{fmt, sync::Arc};

/// The role of a ciphertext. It is authenticated, so that no ciphertext can stand in for one of another role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataRole {
    /// A job's bundle.
    Bundle,
    /// A part of a job's files or image layers.
    Input,
    /// The input lines of tasks.
    Lines,
    /// The list of task indices.
    Indices,
    /// A job's secrets.
    Secrets,
    /// The signatures of a job's bucket URLs.
    Urls,
    /// A part of an output file or of a long output stream.
    Output,
}

impl DataRole {
    const fn label(self) -> &'static str {
        match self {
            Self::Bundle => "bundle",
            Self::Input => "input",
            Self::Lines => "lines",
            Self::Indices => "indices",
            Self::Secrets => "secrets",
            Self::Urls => "urls",
            Self::Output => "output",
        }
    }
}

/// The key of a job or a volume. The default has no key: it leaves data as it is and accepts everything.
#[derive(Clone, Default)]
pub struct Cipher(Option<Arc<Keys>>);

struct Keys {
    secret: [u8; 32],
    vault: Vault,
    aead: Aes256GcmSiv,
    /// The key that signs named artifacts.
    signer: Signer,
    mask: HashMask,
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cipher").field("vault", &self.vault()).finish_non_exhaustive()
    }
}

/// Expands a secret with HKDF-SHA256 (RFC 5869).
fn derive(secret: &[u8; 32], info: &[u8]) -> [u8; 32] {
    let (key, mut derived) =
        (hkdf::Salt::new(hkdf::HKDF_SHA256, b"MatrixAI/encryption/v1").extract(secret), [0; 32]);
    key.expand(&[info], hkdf::HKDF_SHA256)
        .and_then(|output| output.fill(&mut derived))
        .expect("the output has the length of one hash");
    derived
}

/// Returns the associated data: the label, a zero byte and the context.
fn associated(label: &str, context: &[u8]) -> Vec<u8> {
    [label.as_bytes(), &[0], context].concat()
}

impl Cipher {
    /// Returns the cipher of a key.
    pub fn new(secret: [u8; 32]) -> Self {
        let signer =
            Signer::from_seed(derive(&secret, b"signer")).expect("every seed is a valid key");
        let mask = HashMask::new(signer.public_key(), derive(&secret, b"mask"));
        let vault = mask.vault().expect("the mask has a key");
        Self(Some(Arc::new(Keys {
            secret,
            vault,
            signer,
            mask,
            aead: Aes256GcmSiv::new(&derive(&secret, b"data").into()),
        })))
    }

    /// Draws a new key.
    ///
    /// # Errors
    /// Fails if the system's random number generator fails.
    pub fn generate() -> Result<Self, SignatureError> {
        random().map(Self::new)
    }

    /// Parses what [`Self::secret`] returns.
    ///
    /// # Errors
    /// Fails unless there are 32 bytes or none.
    pub fn from_secret(secret: &[u8]) -> Result<Self, Tampered> {
        if secret.is_empty() {
            Ok(Self::default())
        } else {
            secret.try_into().map(Self::new).map_err(|_| Tampered)
        }
    }

    /// Returns the key, which is empty if there is none. It may be stored only inside encrypted data.
    pub fn secret(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |keys| &keys.secret)
    }

    /// Returns whether there is a key.
    pub const fn has_key(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the key's public fingerprint, which is the vault of the jobs that use it.
    pub fn vault(&self) -> Option<Vault> {
        self.0.as_ref().map(|keys| keys.vault)
    }

    /// Returns the mask for the hashes of a training or an inference job.
    pub fn mask(&self) -> HashMask {
        self.0.as_ref().map(|keys| keys.mask.clone()).unwrap_or_default()
    }

    pub(crate) fn signer(&self) -> Option<&Signer> {
        self.0.as_ref().map(|keys| &keys.signer)
    }

    /// Returns the size in bytes of the ciphertext of so many bytes.
    pub const fn stored_bytes(&self, bytes: u64) -> u64 {
        bytes.saturating_add(if self.has_key() { TAG_BYTES as u64 } else { 0 })
    }

    /// Encrypts the contents of an artifact.
    pub fn encrypt(&self, role: DataRole, bytes: Vec<u8>) -> Vec<u8> {
        self.encrypt_from(role.label(), &[], bytes, 0)
    }

    /// Decrypts the contents of an artifact.
    ///
    /// # Errors
    /// Fails unless they were encrypted with this key in this role.
    pub fn decrypt(&self, role: DataRole, bytes: Vec<u8>) -> Result<Vec<u8>, Tampered> {
        self.decrypt_from(role.label(), &[], bytes, 0)
    }

    /// Works like [`Self::decrypt`] for shared bytes, which it copies once, and only if there is a key.
    ///
    /// # Errors
    /// Fails like [`Self::decrypt`].
    pub fn decrypt_shared(&self, role: DataRole, bytes: Arc<[u8]>) -> Result<Arc<[u8]>, Tampered> {
        if !self.has_key() {
            return Ok(bytes);
        }
        let (data, tag) = bytes.split_last_chunk::<TAG_BYTES>().ok_or(Tampered)?;
        let mut plain: Arc<[u8]> = data.into();
        self.decrypt_detached(role.label(), &[], Arc::make_mut(&mut plain), tag).map(|()| plain)
    }

    /// Encrypts the bytes from the offset `start` on, and appends the tag.
    pub(crate) fn encrypt_from(
        &self,
        label: &str,
        context: &[u8],
        mut bytes: Vec<u8>,
        start: usize,
    ) -> Vec<u8> {
        let tag = self.encrypt_detached(label, context, &mut bytes[start..]);
        // Growing by doubling would reserve twice the size of a large part.
        bytes.reserve_exact(tag.len());
        bytes.extend(tag);
        bytes
    }

    pub(crate) fn decrypt_from(
        &self,
        label: &str,
        context: &[u8],
        mut bytes: Vec<u8>,
        start: usize,
    ) -> Result<Vec<u8>, Tampered> {
        if self.has_key() {
            let (data, tag) = bytes
                .get_mut(start..)
                .and_then(<[u8]>::split_last_chunk_mut::<TAG_BYTES>)
                .ok_or(Tampered)?;
            self.decrypt_detached(label, context, data, tag)?;
            bytes.truncate(bytes.len() - TAG_BYTES);
        }
        Ok(bytes)
    }

    /// Encrypts in place, and returns the tag, which is empty without a key.
    pub(crate) fn encrypt_detached(&self, label: &str, context: &[u8], data: &mut [u8]) -> Vec<u8> {
        let Some(keys) = &self.0 else { return Vec::new() };
        let tag = keys.aead.encrypt_inout_detached(
            &Nonce::default(),
            &associated(label, context),
            data.into(),
        );
        tag.expect("no message has 64 GiB").to_vec()
    }

    pub(crate) fn decrypt_detached(
        &self,
        label: &str,
        context: &[u8],
        data: &mut [u8],
        tag: &[u8],
    ) -> Result<(), Tampered> {
        let Some(keys) = &self.0 else { return Ok(()) };
        let tag = tag.try_into().map_err(|_| Tampered)?;
        keys.aead
            .decrypt_inout_detached(
                &Nonce::default(),
                &associated(label, context),
                data.into(),
                tag,
            )
            .map_err(|_| Tampered)
    }

    /// Returns a message authentication code of the context, which is the tag of an empty message.
    pub(crate) fn authenticate(&self, label: &str, context: &[u8]) -> Vec<u8> {
        self.encrypt_detached(label, context, &mut [])
    }

    pub(crate) fn verify(&self, label: &str, context: &[u8], tag: &[u8]) -> Result<(), Tampered> {
        self.decrypt_detached(label, context, &mut [], tag)
    }
}
