//! The password-encrypted key format, shared with the web pages: one line,
//! `matrixai-key-1 ITERATIONS SALT NONCE CIPHERTEXT`.
//!
//! The encryption key is derived from the password (UTF-8, NFC) with PBKDF2-HMAC-SHA256 (RFC 8018),
//! and encrypts the seed with AES-256-GCM without additional data. The last three fields are hex,
//! and the authentication tag follows the encrypted seed.

use crate::{Error, Result};
use matrixai_proto::envelope::{Signer, random};
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    pbkdf2,
};
use std::num::NonZeroU32;
use unicode_normalization::UnicodeNormalization as _;

/// The prefix shared by all versions of the encrypted key format.
pub(super) const FORMAT_PREFIX: &str = "matrixai-key-";
const FORMAT_V1: &str = "matrixai-key-1";
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();
/// The maximum iteration count. A higher one would let a crafted file occupy its reader for
/// minutes.
const ITERATIONS_MAX: u32 = 10_000_000;

/// A key that is encrypted with a password.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EncryptedKey {
    iterations: NonZeroU32,
    salt: [u8; 16],
    nonce: [u8; 12],
    sealed: [u8; 48],
}

/// Encrypts a key with a password and returns the line, without a line terminator.
///
/// # Errors
/// Fails if the password is empty or the system cannot supply random bytes.
pub fn locked(signer: &Signer, password: &str) -> Result<String> {
    if password.is_empty() {
        return Err(Error::usage("the password must not be empty"));
    }
    let failed = |error| Error::local("encrypt the key", error);
    let (salt, nonce) = (random().map_err(failed)?, random().map_err(failed)?);
    let mut sealed = signer.seed().to_vec();
    key(password, ITERATIONS, &salt)
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
        .expect("a seed is not too long for AES-GCM");
    Ok(format!(
        "{FORMAT_V1} {ITERATIONS} {} {} {}",
        hex::encode(salt),
        hex::encode(nonce),
        hex::encode(sealed)
    ))
}

impl EncryptedKey {
    /// # Errors
    /// Returns a description of the problem, worded to follow the file's name.
    pub(super) fn parse(line: &str) -> std::result::Result<Self, String> {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        if words.first() != Some(&FORMAT_V1) {
            return Err(format!(
                "has a format that this version does not support: only {FORMAT_V1} can be read"
            ));
        }
        let [_, iterations, salt, nonce, sealed] = words[..] else {
            return Err(format!(
                "is damaged: it must be one line, {FORMAT_V1} ITERATIONS SALT NONCE CIPHERTEXT"
            ));
        };
        let iterations =
            iterations.parse().ok().filter(|count: &NonZeroU32| count.get() <= ITERATIONS_MAX);
        Ok(Self {
            iterations: iterations.ok_or_else(|| {
                format!("is damaged: its iterations must be 1 to {ITERATIONS_MAX}")
            })?,
            salt: bytes("salt", salt)?,
            nonce: bytes("nonce", nonce)?,
            sealed: bytes("ciphertext", sealed)?,
        })
    }

    /// Decrypts the seed; `None` if the password is wrong or the line was modified.
    pub(super) fn decrypt(&self, password: &str) -> Option<[u8; 32]> {
        let (mut sealed, nonce) = (self.sealed, Nonce::assume_unique_for_key(self.nonce));
        let seed = key(password, self.iterations, &self.salt)
            .open_in_place(nonce, Aad::empty(), &mut sealed)
            .ok()?;
        seed.try_into().ok()
    }
}

fn key(password: &str, iterations: NonZeroU32, salt: &[u8; 16]) -> LessSafeKey {
    let mut key = [0; 32];
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        iterations,
        salt,
        password.nfc().collect::<String>().as_bytes(),
        &mut key,
    );
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).expect("AES-256 takes 32 bytes"))
}

fn bytes<const BYTES: usize>(what: &str, text: &str) -> std::result::Result<[u8; BYTES], String> {
    let mut bytes = [0; BYTES];
    hex::decode_to_slice(text, &mut bytes)
        .map_err(|_| format!("is damaged: its {what} must be {} hex digits", 2 * BYTES))?;
    Ok(bytes)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// A test vector made with Node.js WebCrypto from the seed 0, 1, … 31 and the password "grün 🔑"
    /// (with a precomposed ü).
    const KNOWN: &str = "matrixai-key-1 600000 7ebfdc2f67c591d51fae6f215016b5ce \
        40ade5fc098271ba5d7e7370 \
        9c2b367f0b7ba506c22fd890205dd1aabdb729da53870b9c0daa2ab033932514bd04faefbb6f0e6ef9f9d87f706eab47";

    #[test]
    fn a_key_encrypted_by_a_browser_decrypts_under_any_unicode_normalisation() {
        let known = EncryptedKey::parse(KNOWN).unwrap();
        assert_eq!(
            known.decrypt("gru\u{308}n \u{1f511}"),
            Some(std::array::from_fn(|at| at as u8))
        );
        assert_eq!(known.decrypt("grun \u{1f511}"), None);
    }

    #[test]
    fn each_encryption_uses_a_fresh_salt_and_nonce() {
        let signer = Signer::from_seed([7; 32]).unwrap();
        let [one, other] =
            [(); 2].map(|()| EncryptedKey::parse(&locked(&signer, "word").unwrap()).unwrap());
        assert!(one.salt != other.salt && one.nonce != other.nonce);
        assert_eq!(one.decrypt("word"), Some([7; 32]));
        assert!(locked(&signer, "").is_err());
    }

    #[test]
    fn malformed_lines_are_rejected_before_key_derivation() {
        for (line, reason) in [
            (KNOWN.replace(" 600000 ", " 10000001 "), "iterations"),
            (KNOWN.replace(" 600000 ", " 0 "), "iterations"),
            (KNOWN.replace("key-1", "key-2"), "this version"),
            (KNOWN[..KNOWN.len() - 2].to_owned(), "ciphertext"),
            (format!("{KNOWN} 00"), "one line"),
        ] {
            assert!(EncryptedKey::parse(&line).unwrap_err().contains(reason), "{line}");
        }
    }
}
