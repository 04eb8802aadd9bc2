//! Seals secrets to accounts and machines with HPKE (RFC 9180) in its authenticated mode.
//!
//! The X25519 keys are derived from the Ed25519 keys that everybody already has, as libsodium and age do. That is
//! secure for HPKE's key encapsulation (Thormarker, "On using the same key pair for Ed25519 and an X25519 based
//! KEM", 2021), and no second key has to be registered, signed or backed up.

use crate::{Tampered, cipher::Cipher};
use curve25519_dalek::edwards::CompressedEdwardsY;
use hpke::{
    Deserializable, Kem, OpModeR, OpModeS, Serializable, aead::AesGcm256, kdf::HkdfSha256,
    kem::X25519HkdfSha256,
};
use matrixai_proto::{envelope::Signer, v1::SealedKey};
use matrixai_protocol::Hash;
use ring::digest;

type PublicKey = <X25519HkdfSha256 as Kem>::PublicKey;
type PrivateKey = <X25519HkdfSha256 as Kem>::PrivateKey;

/// The use of a sealed secret, with the id of its cluster. A secret opens only for the use that it was sealed for.
#[derive(Debug, Clone, Copy)]
pub enum KeyPurpose<'a> {
    /// The key of a job and of its retries.
    Job(&'a Hash),
    /// The key of the volume with this name.
    Volume(&'a Hash, &'a str),
    /// The seed of an account's key that has been rotated.
    FormerKey(&'a Hash),
}

impl KeyPurpose<'_> {
    fn info(self) -> Vec<u8> {
        let (cluster, label, name) = match self {
            Self::Job(cluster) => (cluster, "job", ""),
            Self::Volume(cluster, name) => (cluster, "volume/", name),
            Self::FormerKey(cluster) => (cluster, "former-key", ""),
        };
        [b"MatrixAI/sealed-key/v1", &cluster[..], label.as_bytes(), name.as_bytes()].concat()
    }
}

/// Maps an Ed25519 public key to the Montgomery curve (RFC 7748, section 4.1).
fn public_key(key: &[u8]) -> Option<PublicKey> {
    let point = CompressedEdwardsY::from_slice(key).ok()?.decompress()?;
    PublicKey::from_bytes(point.to_montgomery().as_bytes()).ok()
}

/// Returns the scalar of an Ed25519 key (RFC 8032, section 5.1.5).
fn private_key(signer: &Signer) -> Option<PrivateKey> {
    PrivateKey::from_bytes(&digest::digest(&digest::SHA512, signer.seed()).as_ref()[..32]).ok()
}

/// Seals a secret to the holder of an Ed25519 key. Returns `None` if that key is invalid.
pub fn seal_secret(
    secret: &[u8],
    purpose: KeyPurpose<'_>,
    sender: &Signer,
    recipient: &[u8],
) -> Option<SealedKey> {
    let mode = OpModeS::Auth((private_key(sender)?, public_key(&sender.public_key())?));
    let (encapsulated, ciphertext) = hpke::single_shot_seal::<
        AesGcm256,
        HkdfSha256,
        X25519HkdfSha256,
    >(
        &mode, &public_key(recipient)?, &purpose.info(), secret, &[]
    )
    .ok()?;
    Some(SealedKey {
        recipient: recipient.into(),
        sender: sender.public_key().into(),
        ciphertext: [&encapsulated.to_bytes()[..], &ciphertext].concat(),
    })
}

/// Opens a secret. This proves that the holder of `sealed.sender` has sealed it, and the caller decides
/// whether that is the right party.
///
/// # Errors
/// Fails if the secret was changed, or sealed for another recipient or purpose.
pub fn open_secret(
    sealed: &SealedKey,
    purpose: KeyPurpose<'_>,
    recipient: &Signer,
) -> Result<[u8; 32], Tampered> {
    let open = || {
        let (encapsulated, ciphertext) = sealed.ciphertext.split_first_chunk::<32>()?;
        let (mode, encapsulated) = (
            OpModeR::Auth(public_key(&sealed.sender)?),
            Deserializable::from_bytes(encapsulated).ok()?,
        );
        let secret = hpke::single_shot_open::<AesGcm256, HkdfSha256, X25519HkdfSha256>(
            &mode,
            &private_key(recipient)?,
            &encapsulated,
            &purpose.info(),
            ciphertext,
            &[],
        );
        secret.ok()?.try_into().ok()
    };
    open().ok_or(Tampered)
}

impl Cipher {
    /// Seals this key to the holder of an Ed25519 key. Returns `None` if that key is invalid or this cipher has none.
    pub fn seal_key(
        &self,
        purpose: KeyPurpose<'_>,
        sender: &Signer,
        recipient: &[u8],
    ) -> Option<SealedKey> {
        self.has_key().then(|| seal_secret(self.secret(), purpose, sender, recipient))?
    }
}
