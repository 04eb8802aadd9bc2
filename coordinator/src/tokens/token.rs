//! The text form of a join token: a prefix, and in URL-safe Base64 the fingerprint, the secret, the
//! issuer's address and a checksum. The checksum distinguishes a badly copied token from a server
//! with the wrong certificate.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use matrixai_protocol::{Hash, sha256};
use matrixai_transport::HostPort;
use serde::Deserialize;
use std::fmt;

const PREFIX: &str = "mxjoin1.";
const CHECKSUM_BYTES: usize = 4;
/// The maximum length of a token's text, which fits the longest host name.
const TEXT_BYTES_MAX: usize = 512;

/// A join token. The type has no `Display`, and `Debug` omits the secret, so that no log gets it.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The gRPC address of the coordinator that issued the token.
    pub(crate) issuer: HostPort,
    /// The SHA-256 hash of the CA certificate (DER).
    pub(crate) fingerprint: Hash,
    pub(crate) secret: [u8; 16],
}

/// The unparsed value of the `token` setting, which `Debug` omits.
#[derive(Clone, Deserialize)]
#[serde(transparent)]
pub struct TokenText(pub String);

impl JoinToken {
    /// Returns the token's text, including the secret.
    pub fn reveal(&self) -> String {
        let address = self.issuer.to_string();
        let body = [&self.fingerprint[..], &self.secret[..], address.as_bytes()].concat();
        let checksum = sha256(&[&body]);
        let bytes = [&body[..], &checksum[..CHECKSUM_BYTES]].concat();
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Parses a token's text, or returns `None` if it is not a complete token.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let digits = text.trim().strip_prefix(PREFIX).filter(|_| text.len() <= TEXT_BYTES_MAX)?;
        let bytes = URL_SAFE_NO_PAD.decode(digits).ok()?;
        let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        if !sha256(&[body]).starts_with(checksum) {
            return None;
        }
        let (fingerprint, rest) = body.split_first_chunk()?;
        let (secret, address) = rest.split_first_chunk()?;
        let issuer = HostPort::parse(std::str::from_utf8(address).ok()?, 0)?;
        (issuer.port != 0).then_some(Self { issuer, fingerprint: *fingerprint, secret: *secret })
    }

    /// Returns the hash of the secret, which identifies the token in files.
    pub(crate) fn id(&self) -> Hash {
        sha256(&[&self.secret])
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("issuer", &self.issuer).finish_non_exhaustive()
    }
}

impl fmt::Debug for TokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenText").finish_non_exhaustive()
    }
}
