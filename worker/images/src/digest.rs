//! SHA-256 digests, which identify an image's manifests, configuration and layers.

use crate::error::{ImageError, fail, quoted};

/// A SHA-256 digest.
pub type Digest = [u8; 32];

pub(crate) fn parse(text: &str) -> Result<Digest, ImageError> {
    let mut digest = [0; 32];
    match text.strip_prefix("sha256:").map(|digits| hex::decode_to_slice(digits, &mut digest)) {
        Some(Ok(())) => Ok(digest),
        _ => fail!(
            "{} is not a valid digest: write sha256: followed by 64 hexadecimal digits",
            quoted(text)
        ),
    }
}

pub(crate) fn text(digest: &[u8]) -> String {
    format!("sha256:{}", hex::encode(digest))
}

pub(crate) fn of(bytes: &[u8]) -> Digest {
    let mut digest = [0; 32];
    digest.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
    digest
}

pub(crate) fn verify(bytes: Vec<u8>, digest: &Digest) -> Result<Vec<u8>, ImageError> {
    if of(&bytes) != *digest {
        fail!(
            "the image's blob {} does not match its digest: push or save the image again",
            text(digest)
        );
    }
    Ok(bytes)
}
