//! Parses the `ADDRESS#FINGERPRINT` of `login`.

use matrixai_client::{Error, Result};
use matrixai_protocol::Hash;
use matrixai_transport::HostPort;

const DEFAULT_PORT: u16 = 7600;
const ADDRESSES_MAX: usize = 32;
/// The maximum number of characters of an invalid address that an error quotes.
const QUOTED_CHARS_MAX: usize = 253;
/// The remedy for a user who has given the address of the web pages.
pub(super) const GRPC_ADDRESS_HINT: &str = ": use a coordinator's gRPC address, which usually has \
    the port 7600. The pages show the whole `matrixai login` line when you submit a job there";

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LoginAddress {
    /// The coordinators, of which there is at least one.
    pub(crate) coordinators: Vec<HostPort>,
    /// The SHA-256 hash of the CA certificate (DER).
    pub(crate) fingerprint: Option<Hash>,
}

impl LoginAddress {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        // The printed line has single quotation marks, which cmd.exe does not remove.
        let text = text.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')).unwrap_or(text);
        let (addresses, fingerprint) = match text.trim().split_once('#') {
            Some((addresses, digits)) => (addresses, Some(parse_fingerprint(digits)?)),
            None => (text, None),
        };
        if addresses.split(',').count() > ADDRESSES_MAX {
            return Err(Error::usage(format!("a login takes at most {ADDRESSES_MAX} addresses")));
        }
        let parse = |address: &str| {
            let bare = address.trim().trim_start_matches("https://").trim_end_matches('/');
            HostPort::parse(bare, DEFAULT_PORT).ok_or_else(|| {
                let shown: String = address.chars().take(QUOTED_CHARS_MAX).collect();
                let is_page = bare.contains('/');
                Error::usage(format!("{shown:?} is not of the form HOST or HOST:PORT"))
                    .with_hint(if is_page { GRPC_ADDRESS_HINT } else { "" })
            })
        };
        Ok(Self {
            coordinators: addresses.split(',').map(parse).collect::<Result<_>>()?,
            fingerprint,
        })
    }
}

/// Accepts plain hex digits, and the pairs with colons that OpenSSL prints.
fn parse_fingerprint(digits: &str) -> Result<Hash> {
    let bytes = hex::decode(digits.replace(':', "")).ok();
    bytes.and_then(|bytes| bytes.try_into().ok()).ok_or_else(|| {
        Error::usage("the fingerprint after # must have 64 hex digits: copy the whole line")
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_protocol::philox::Draw;

    fn addresses(login: &LoginAddress) -> String {
        login.coordinators.iter().map(HostPort::to_string).collect::<Vec<_>>().join(",")
    }

    #[test]
    fn addresses_are_accepted_as_people_write_them() {
        let text = format!("c1.test, https://c2.test:1/,[::1],[::2]:9#{}AB\n", "ab:".repeat(31));
        let login = LoginAddress::parse(&text).unwrap();
        assert_eq!(addresses(&login), "c1.test:7600,c2.test:1,[::1]:7600,[::2]:9");
        assert_eq!(login.fingerprint, Some([0xab; 32]));
        for text in ["", "a,", "a:0", "a:65536", "::1", "[a]", "a/b", "a b", "a#", "a#abcd"] {
            assert!(LoginAddress::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn any_accepted_text_is_printed_in_a_form_with_the_same_meaning() {
        let pieces = ["a", ".", ":", "[", "]", "::1", "80", ",", "/", "https://", " ", "é", "#"];
        let (mut draw, mut accepted) = (Draw::new(&[1; 32], 0), 0);
        for _ in 0..20_000 {
            let text: String = (0..draw.below(7))
                .map(|_| pieces[draw.below(pieces.len() as u64) as usize])
                .collect();
            if let Ok(login) = LoginAddress::parse(&text) {
                assert_eq!(LoginAddress::parse(&addresses(&login)).unwrap(), login, "{text}");
                accepted += 1;
            }
        }
        assert!(accepted > 500);
    }
}
