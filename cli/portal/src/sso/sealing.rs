//! Authenticates short-lived values that pass through a browser, so that the portal need not store them.
//! The values are not encrypted.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::hmac;

pub(super) struct Sealer(hmac::Key);

impl Sealer {
    pub(super) fn new(secret: &[u8; 32]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// Returns a text for URLs that [`Self::open`] accepts for the same purpose until it expires.
    pub(super) fn seal(&self, purpose: &str, contents: &[u8], expires_ms: u64) -> String {
        let body = [&expires_ms.to_be_bytes()[..], contents].concat();
        let tag = hmac::sign(&self.0, &signed(purpose, &body));
        URL_SAFE_NO_PAD.encode([tag.as_ref(), &body].concat())
    }

    pub(super) fn open(&self, purpose: &str, text: &str, now_ms: u64) -> Option<Vec<u8>> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (tag, body) = bytes.split_first_chunk::<32>()?;
        hmac::verify(&self.0, &signed(purpose, body), tag).ok()?;
        let (expiry, contents) = body.split_first_chunk()?;
        (now_ms < u64::from_be_bytes(*expiry)).then(|| contents.to_vec())
    }

    /// Derives a secret of 43 characters from a public text.
    pub(super) fn derive(&self, purpose: &str, text: &str) -> String {
        URL_SAFE_NO_PAD.encode(hmac::sign(&self.0, &signed(purpose, text.as_bytes())))
    }
}

fn signed(purpose: &str, body: &[u8]) -> Vec<u8> {
    [purpose.as_bytes(), b"\0", body].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_value_opens_only_unchanged_for_its_purpose_and_in_time() {
        let sealer = Sealer::new(&[1; 32]);
        let text = sealer.seal("state", b"abc", 100);
        assert_eq!(sealer.open("state", &text, 99).unwrap(), b"abc");
        let mut changed = URL_SAFE_NO_PAD.decode(&text).unwrap();
        changed[39] = 200;
        let refused = [
            sealer.open("state", &text, 100),
            sealer.open("error", &text, 99),
            sealer.open("state", &URL_SAFE_NO_PAD.encode(changed), 99),
            Sealer::new(&[2; 32]).open("state", &text, 99),
        ];
        assert_eq!(refused, [None, None, None, None]);
    }
}
