//! A threshold verifiable random function (§3.3): any t holders of shares of a key compute the same
//! output, and fewer cannot predict it.
//!
//! This is the DDH-based distributed VRF of Galindo, Liu, Ordean and Wong (EuroS&P 2021). A holder's
//! share of an output is an ECVRF proof under its share of the key. The only difference from
//! RFC 9381 is that the input is hashed to the curve with the group's key as the salt, so that all
//! holders multiply the same point H. Lagrange interpolation of their points Gamma then gives x·H
//! for the group's secret x. The output clears the cofactor, so a component of small order in a key
//! or in Gamma cannot change it.

use super::{
    OUTPUT_BYTES, PROOF_BYTES, Secret, cached, decode_point, encode_to_curve, output, prove_at,
    sha512, verify_at,
};
use crate::Hash;
use curve25519_dalek::{edwards::EdwardsPoint, scalar::Scalar, traits::VartimeMultiscalarMul};
use std::{cell::LazyCell, fmt};

/// The size of an encoded [`Share`], in bytes.
const SHARE_BYTES: usize = 1 + 32 + PROOF_BYTES;

/// A holder's secret share of a threshold key.
pub struct KeyShare {
    pub(super) secret: Secret,
    pub(super) group_key: [u8; 32],
}

impl KeyShare {
    /// Returns the holder's share of the output for `alpha`.
    #[must_use]
    pub fn prove(&self, alpha: &Hash) -> [u8; PROOF_BYTES] {
        let h = encode_to_curve(&self.group_key, alpha).expect("one of 256 candidates is a point");
        prove_at(&self.secret, &h)
    }
}

impl fmt::Debug for KeyShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyShare")
    }
}

/// A holder's share of an output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    /// The holder's 0-based position among the holders of the key.
    pub holder: u8,
    /// The holder's verification key.
    pub key: [u8; 32],
    /// The result of [`KeyShare::prove`].
    pub proof: [u8; PROOF_BYTES],
}

/// Returns whether a share is valid for `alpha`.
#[must_use]
pub fn is_valid(group_key: &[u8; 32], alpha: &Hash, share: &Share) -> bool {
    is_valid_at(group_key, alpha, share, || encode_to_curve(group_key, alpha))
}

fn is_valid_at(
    group_key: &[u8; 32],
    alpha: &Hash,
    share: &Share,
    h: impl FnOnce() -> Option<EdwardsPoint>,
) -> bool {
    let claim = sha512(&[b"s", group_key, alpha, &share.key, &share.proof]);
    cached(claim, || verify_at(&share.key, &h()?, &share.proof).map(|_| [0; OUTPUT_BYTES]))
        .is_some()
}

/// Verifies shares and returns the output for `alpha`. Returns `None` if there are fewer than
/// `threshold`, if one is invalid, or if they are not in strictly ascending order of their holders.
#[must_use]
pub fn verify(
    group_key: &[u8; 32],
    threshold: u8,
    alpha: &Hash,
    shares: &[Share],
) -> Option<[u8; OUTPUT_BYTES]> {
    let mut request = [group_key.as_slice(), alpha, &[threshold]].concat();
    for share in shares {
        request.push(share.holder);
        request.extend_from_slice(&share.key);
        request.extend_from_slice(&share.proof);
    }
    verify_encoded(&request)
}

/// Works like [`verify`] on its encoded arguments. A preserved version of the rules calls this
/// function of its host (`coordinator/rules/build.sh`), so the encoding must never change.
#[must_use]
pub fn verify_encoded(request: &[u8]) -> Option<[u8; OUTPUT_BYTES]> {
    cached(sha512(&[b"t", request]), || {
        let (group_key, rest) = request.split_first_chunk::<32>()?;
        let (alpha, rest) = rest.split_first_chunk::<32>()?;
        let (threshold, rest) = rest.split_first()?;
        let (shares, []) = rest.as_chunks::<SHARE_BYTES>() else { return None };
        let shares: Vec<Share> = shares.iter().map(decode_share).collect::<Option<_>>()?;
        let combined = shares.get(..usize::from(*threshold)).filter(|of| !of.is_empty())?;
        let h = LazyCell::new(|| encode_to_curve(group_key, alpha));
        let are_valid = shares.is_sorted_by(|left, right| left.holder < right.holder)
            && shares.iter().all(|share| is_valid_at(group_key, alpha, share, || *h));
        are_valid.then(|| interpolate(combined))?.map(|gamma| output(&gamma))
    })
}

fn decode_share(bytes: &[u8; SHARE_BYTES]) -> Option<Share> {
    let (key, proof) = bytes[1..].split_first_chunk::<32>()?;
    Some(Share { holder: bytes[0], key: *key, proof: proof.try_into().ok()? })
}

/// Returns the point at which the polynomial is evaluated for a holder. The secret is at 0.
pub(super) fn abscissa(holder: usize) -> Scalar {
    Scalar::from(holder as u64 + 1)
}

/// Interpolates the points Gamma of distinct holders at 0.
fn interpolate(shares: &[Share]) -> Option<EdwardsPoint> {
    let coefficient = |share: &Share| {
        let own = abscissa(share.holder.into());
        let others = shares.iter().filter(|other| other.holder != share.holder);
        let (numerator, denominator) = others
            .map(|other| abscissa(other.holder.into()))
            .fold((Scalar::ONE, Scalar::ONE), |(above, below), x| (above * x, below * (x - own)));
        numerator * denominator.invert()
    };
    let gammas = shares.iter().map(|share| decode_point(share.proof.first_chunk()?));
    let gammas: Vec<EdwardsPoint> = gammas.collect::<Option<_>>()?;
    Some(EdwardsPoint::vartime_multiscalar_mul(shares.iter().map(coefficient), gammas))
}
