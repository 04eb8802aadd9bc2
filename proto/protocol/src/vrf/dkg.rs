//! The distributed generation of a [threshold key](super::threshold) (§3.3), after Pedersen
//! (Eurocrypt 1991).
//!
//! Each dealer shares a secret with Feldman's scheme, and the key is the sum of several dealings. A
//! dealing is public. It encrypts each share to its holder's Ed25519 key with hashed ElGamal, so a
//! holder needs no secret besides that key. A holder whose share is invalid proves this by revealing
//! the Diffie-Hellman value that decrypts it.
//!
//! A dealer proves that it knows two discrete logarithms. Without the proof for its secret, the last
//! dealer could cancel the others' secrets (a rogue-key attack). Without the proof for its ephemeral
//! key, it could copy an honest dealer's, and the complaints would decrypt that dealer's shares.

#[cfg(test)]
mod tests;

use super::{
    PROOF_BYTES, Secret, decode_point, encode_to_curve, halves, prove_at, sha512,
    threshold::{KeyShare, abscissa},
    verify_at, verify_uncached,
};
use crate::{Hash, sha256};
use curve25519_dalek::{edwards::EdwardsPoint, scalar::Scalar, traits::VartimeMultiscalarMul};
use std::iter::successors;

/// The parameters of one key generation. Dealers and holders are identified by their 0-based
/// position in `holders`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parameters {
    /// A hash that covers the cluster and the holders. A dealing is valid for only one id.
    pub id: Hash,
    /// The Ed25519 public keys of the holders.
    pub holders: Vec<[u8; 32]>,
}

/// The public part of a threshold key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicKey {
    /// The key of the group, whose secret nobody knows.
    pub group_key: [u8; 32],
    /// The verification key of each holder.
    pub verification_keys: Vec<[u8; 32]>,
}

/// The proof that a dealer has given a holder an invalid share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Complaint {
    /// The position of the dealer.
    pub dealer: usize,
    /// The Diffie-Hellman value of the holder's key and the dealing's ephemeral key, with its proof.
    pub proof: [u8; PROOF_BYTES],
}

/// A decoded dealing. Its encoding is the commitments, the ephemeral key, the ciphertexts and the
/// two proofs, in this order.
struct Dealing {
    commitments: Vec<EdwardsPoint>,
    ephemeral: EdwardsPoint,
    ciphertexts: Vec<Scalar>,
    proofs: [[u8; PROOF_BYTES]; 2],
}

/// Returns the number of shares that give an output, which is a majority of the holders.
#[must_use]
pub const fn threshold(holders: usize) -> usize {
    holders / 2 + 1
}

/// Returns the size of a dealing for this many holders, in bytes.
#[must_use]
pub const fn dealing_bytes(holders: usize) -> usize {
    (threshold(holders) + 1 + holders) * 32 + 2 * PROOF_BYTES
}

impl Parameters {
    /// Returns the dealing of the holder at position `dealer`, whose key has this seed. All its
    /// secrets are derived from the seed and the id, so a dealer that restarts repeats its dealing.
    #[must_use]
    pub fn deal(&self, dealer: usize, seed: &[u8; 32]) -> Vec<u8> {
        let derive = |number: usize| {
            let number = (number as u64).to_le_bytes();
            let hash = sha512(&[b"MatrixAI/dkg/secret/v1", seed, &self.id, &number]);
            secret_of(Scalar::from_bytes_mod_order_wide(&hash))
        };
        let ephemeral = derive(0);
        let polynomial: Vec<Secret> = (1..=threshold(self.holders.len())).map(derive).collect();
        let mut bytes: Vec<u8> = polynomial.iter().flat_map(|term| term.public).collect();
        bytes.extend(ephemeral.public);
        for (holder, key) in self.holders.iter().enumerate() {
            let x = abscissa(holder);
            let share = polynomial.iter().rev().fold(Scalar::ZERO, |sum, term| sum * x + term.x);
            // A holder whose key is not a point can neither decrypt nor sign, and gets nothing.
            let ciphertext = decode_point(key).map_or(Scalar::ZERO, |key| {
                share + self.pad(dealer, holder, &(ephemeral.x * key.mul_by_cofactor()))
            });
            bytes.extend(ciphertext.to_bytes());
        }
        for secret in [&polynomial[0], &ephemeral] {
            let h = encode_to_curve(&secret.public, &self.statement(dealer))
                .expect("one of 256 candidates is a point");
            bytes.extend(prove_at(secret, &h));
        }
        bytes
    }

    /// Returns whether a dealing passes all checks that need no secret: its encoding is canonical,
    /// and its proofs are valid for this dealer and id.
    #[must_use]
    pub fn is_well_formed(&self, dealer: usize, dealing: &[u8]) -> bool {
        self.decode(dealing).is_some_and(|Dealing { commitments, ephemeral, proofs, .. }| {
            [commitments[0], ephemeral].iter().zip(&proofs).all(|(point, proof)| {
                let key = point.compress().to_bytes();
                verify_uncached(&key, &self.statement(dealer), proof).is_some()
            })
        })
    }

    /// Returns the public part of the key that is the sum of these dealings, each of which follows
    /// its dealer's position. Returns `None` if one of them cannot be decoded.
    #[must_use]
    pub fn public_key(&self, dealings: &[(usize, &[u8])]) -> Option<PublicKey> {
        let mut sum = vec![EdwardsPoint::default(); threshold(self.holders.len())];
        for (_, dealing) in dealings {
            sum.iter_mut().zip(self.decode(dealing)?.commitments).for_each(|(sum, of)| *sum += of);
        }
        let key_of = |holder| evaluate(&sum, holder).compress().to_bytes();
        let verification_keys = (0..self.holders.len()).map(key_of).collect();
        Some(PublicKey { group_key: sum[0].compress().to_bytes(), verification_keys })
    }

    /// Decrypts a holder's share of the key that is the sum of these dealings.
    ///
    /// # Errors
    /// Returns a complaint about the first dealing whose share is invalid.
    ///
    /// # Panics
    /// Panics if a dealing is not [well formed](Self::is_well_formed), or if there is no such holder.
    pub fn key_share(
        &self,
        (holder, seed): (usize, &[u8; 32]),
        dealings: &[(usize, &[u8])],
    ) -> Result<KeyShare, Complaint> {
        // The nonces of complaints are independent of those of the key's signatures and VRF proofs.
        let own = secret_of(Secret::expand(seed).x);
        let (mut sum, mut group_key) = (Scalar::ZERO, EdwardsPoint::default());
        for &(dealer, dealing) in dealings {
            let dealing = self.decode(dealing).expect("the caller has checked the dealing");
            let base = dealing.ephemeral.mul_by_cofactor();
            sum += self
                .decrypt((dealer, &dealing), holder, &(own.x * base))
                .ok_or_else(|| Complaint { dealer, proof: prove_at(&own, &base) })?;
            group_key += dealing.commitments[0];
        }
        Ok(KeyShare { secret: secret_of(sum), group_key: group_key.compress().to_bytes() })
    }

    /// Returns whether a complaint proves that `dealing` has an invalid share for `holder`.
    #[must_use]
    pub fn is_justified(&self, holder: usize, complaint: &Complaint, dealing: &[u8]) -> bool {
        let Some((key, dealing)) = self.holders.get(holder).zip(self.decode(dealing)) else {
            return false;
        };
        verify_at(key, &dealing.ephemeral.mul_by_cofactor(), &complaint.proof).is_some_and(
            |shared| self.decrypt((complaint.dealer, &dealing), holder, &shared).is_none(),
        )
    }

    /// Returns a holder's share of a dealing, or `None` if it contradicts the commitments.
    fn decrypt(
        &self,
        (dealer, dealing): (usize, &Dealing),
        holder: usize,
        shared: &EdwardsPoint,
    ) -> Option<Scalar> {
        let share = dealing.ciphertexts[holder] - self.pad(dealer, holder, shared);
        (EdwardsPoint::mul_base(&share) == evaluate(&dealing.commitments, holder)).then_some(share)
    }

    /// Returns the one-time pad of a share. A complaint proves the Diffie-Hellman value only up to a
    /// point of small order, so the cofactor is cleared. A holder could otherwise frame an honest dealer.
    fn pad(&self, dealer: usize, holder: usize, shared: &EdwardsPoint) -> Scalar {
        Scalar::from_bytes_mod_order_wide(&sha512(&[
            b"MatrixAI/dkg/pad/v1",
            &self.statement(dealer),
            &(holder as u64).to_le_bytes(),
            shared.mul_by_cofactor().compress().as_bytes(),
        ]))
    }

    /// Returns the input of a dealer's proofs of knowledge.
    fn statement(&self, dealer: usize) -> Hash {
        sha256(&[b"MatrixAI/dkg/dealer/v1", &self.id, &(dealer as u64).to_le_bytes()])
    }

    fn decode(&self, bytes: &[u8]) -> Option<Dealing> {
        if bytes.len() != dealing_bytes(self.holders.len()) {
            return None;
        }
        let (rest, ephemeral_proof) = bytes.split_last_chunk()?;
        let (rest, secret_proof) = rest.split_last_chunk()?;
        let (commitments, rest) = rest.as_chunks::<32>().0.split_at(threshold(self.holders.len()));
        let (ephemeral, ciphertexts) = rest.split_first()?;
        let scalar =
            |bytes: &[u8; 32]| Option::<Scalar>::from(Scalar::from_canonical_bytes(*bytes));
        Some(Dealing {
            commitments: commitments.iter().map(decode_point).collect::<Option<_>>()?,
            ephemeral: decode_point(ephemeral)?,
            ciphertexts: ciphertexts.iter().map(scalar).collect::<Option<_>>()?,
            proofs: [*secret_proof, *ephemeral_proof],
        })
    }
}

/// Evaluates a committed polynomial for a holder, which gives the public key of its share.
fn evaluate(commitments: &[EdwardsPoint], holder: usize) -> EdwardsPoint {
    let powers = successors(Some(Scalar::ONE), |power| Some(power * abscissa(holder)));
    let powers: Vec<Scalar> = powers.take(commitments.len()).collect();
    EdwardsPoint::vartime_multiscalar_mul(powers, commitments)
}

/// Returns the proving key of a secret scalar.
fn secret_of(x: Scalar) -> Secret {
    let (prefix, _) = halves(&sha512(&[b"MatrixAI/dkg/nonce/v1", x.as_bytes()]));
    Secret { x, prefix, public: EdwardsPoint::mul_base(&x).compress().to_bytes() }
}
