//! The secp256k1 keys of wallets, signers and guardians, and their recoverable signatures.

use crate::{Hash, address::Address, keccak::keccak256};
use k256::ecdsa::{RecoveryId, Signature, SigningKey, VerifyingKey};
use std::{fmt, fs::File, io::Read as _, path::Path};

/// Separates a coordinator's signer key from every other use of its node key's seed.
const SIGNER_KEY_DOMAIN: &[u8] = b"MatrixAI/reserve-signer/v1";
const KEY_FILE_BYTES_MAX: u64 = 1024;
/// The value of `v` in a signature whose point R has an even y coordinate. An odd one adds 1.
pub(crate) const V_EVEN: u8 = 27;

/// A private key. Its `Debug` output shows only the address.
#[derive(Clone)]
pub struct ChainKey {
    key: SigningKey,
    address: Address,
}

/// The reason for which a key cannot be used. It never quotes the key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidKey(String);

impl ChainKey {
    /// # Errors
    /// Fails if the number is zero or not below the order of the curve.
    pub fn from_bytes(bytes: &[u8; 32]) -> Result<Self, InvalidKey> {
        let key = SigningKey::from_slice(bytes)
            .map_err(|_| InvalidKey("the number is not a private key of secp256k1".to_owned()))?;
        Ok(Self { address: address_of(key.verifying_key()), key })
    }

    /// Derives a coordinator's signer key from the seed of its node key.
    pub fn from_node_seed(seed: &[u8; 32]) -> Self {
        (0..=u8::MAX)
            .map(|attempt| keccak256(&[SIGNER_KEY_DOMAIN, seed, &[attempt]].concat()))
            .find_map(|bytes| Self::from_bytes(&bytes).ok())
            .expect("each attempt fails with a probability below 2^-127")
    }

    /// Parses a wallet file, which has 64 hexadecimal digits, with or without `0x`.
    ///
    /// # Errors
    /// Fails if the text is anything else.
    pub fn from_file_text(text: &str) -> Result<Self, InvalidKey> {
        let (text, mut bytes) = (text.trim(), [0; 32]);
        hex::decode_to_slice(text.strip_prefix("0x").unwrap_or(text), &mut bytes).map_err(
            |_| {
                InvalidKey(
                    "a wallet file contains a private key as 64 hexadecimal digits".to_owned(),
                )
            },
        )?;
        Self::from_bytes(&bytes)
    }

    /// Reads a wallet file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or contains no key.
    pub fn read(path: &Path) -> Result<Self, InvalidKey> {
        let failed = |reason: &dyn fmt::Display| {
            InvalidKey(format!(
                "cannot read the wallet {}: {reason}. `matrixai reserve wallet FILE` creates one",
                path.display()
            ))
        };
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(KEY_FILE_BYTES_MAX).read_to_end(&mut bytes))
            .map_err(|error| failed(&error))?;
        Self::from_file_text(&String::from_utf8_lossy(&bytes)).map_err(|error| failed(&error))
    }

    /// Returns the contents of a wallet file, which are secret.
    pub fn to_file_text(&self) -> String {
        format!("{}\n", hex::encode(self.key.to_bytes()))
    }

    pub const fn address(&self) -> Address {
        self.address
    }

    /// Signs a digest deterministically (RFC 6979), and returns r, s and v. The s is the lower of
    /// its two possible values (EIP-2).
    pub fn sign(&self, digest: &Hash) -> [u8; 65] {
        let (signature, recovery) = self.key.sign_prehash_recoverable(digest);
        let mut bytes = [V_EVEN + u8::from(recovery.is_y_odd()); 65];
        bytes[..64].copy_from_slice(&signature.to_bytes());
        bytes
    }
}

impl fmt::Debug for ChainKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChainKey").field("address", &self.address).finish_non_exhaustive()
    }
}

/// Returns the address whose key has signed a digest, unless the signature is malformed or has the
/// higher s.
pub fn recover(digest: &Hash, signature: &[u8]) -> Option<Address> {
    let (v, scalars) = signature.split_last()?;
    let parity = v.checked_sub(V_EVEN).filter(|parity| *parity <= 1)?;
    let signature = Signature::from_slice(scalars).ok().filter(|it| it.normalize_s() == *it)?;
    let recovery = RecoveryId::new(parity == 1, false);
    VerifyingKey::recover_from_prehash(digest, &signature, recovery).ok().as_ref().map(address_of)
}

fn address_of(key: &VerifyingKey) -> Address {
    let point = key.to_sec1_point(false);
    Address::from_abi(alloy_primitives::Address::from_raw_public_key(&point.as_bytes()[1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key, the digest and the signature are those of the example in EIP-155.
    #[test]
    fn the_example_of_eip_155_is_reproduced() {
        let key = ChainKey::from_bytes(&[0x46; 32]).unwrap();
        assert_eq!(key.address().to_string(), "0x9d8A62f656a8d1615C1294fd71e9CFb3E4855A4F");
        let digest = "daf5a779ae972f972197303d7b574746c7ef83eadac0f2791ad23db92e4c8e53";
        let digest = hex::decode(digest).unwrap().try_into().unwrap();
        let signature = key.sign(&digest);
        assert_eq!(
            hex::encode(signature),
            "28ef61340bd939bc2195fe537567866003e1a15d3c71ff63e1590620aa636276\
             67cbe9d8997f761aecb703304b3800ccf555c9f3dc64214b297fb1966a3b6d831b"
        );
        assert_eq!(recover(&digest, &signature), Some(key.address()));
    }

    /// Deployed contracts list these addresses, so the derivation can never change.
    #[test]
    fn a_node_keys_seed_has_a_known_signer() {
        let address = ChainKey::from_node_seed(&[7; 32]).address();
        assert_eq!(address.to_string(), "0x0888f54edC94371c47860B36Ba6e2B1B0c190684");
    }

    #[test]
    fn malleable_and_malformed_signatures_have_no_signer() {
        let signature = ChainKey::from_node_seed(&[1; 32]).sign(&[2; 32]);
        let (r, s) = Signature::from_slice(&signature[..64]).unwrap().split_scalars();
        let mut high = Signature::from_scalars(r, -s).unwrap().to_bytes().to_vec();
        high.push(2 * V_EVEN + 1 - signature[64]);
        let with_v = |v: u8| [&signature[..64], &[v]].concat();
        for wrong in [high, with_v(0), with_v(29), signature[1..].to_vec(), vec![0; 65], vec![]] {
            assert_eq!(recover(&[2; 32], &wrong), None, "{}", hex::encode(&wrong));
        }
    }

    #[test]
    fn a_wallet_file_is_parsed_and_never_quoted() {
        let key = ChainKey::from_node_seed(&[7; 32]);
        let text = key.to_file_text();
        for text in [text.clone(), format!(" 0x{text}")] {
            assert_eq!(ChainKey::from_file_text(&text).unwrap().address(), key.address());
        }
        assert!(!format!("{key:?}").contains(&text[..16]));
        for wrong in [&text[..62], &"0".repeat(64), &"f".repeat(64), &format!("{text}00")] {
            let error = ChainKey::from_file_text(wrong).unwrap_err().to_string();
            assert!(!error.contains(&wrong[..16]), "{error}");
        }
    }
}
