//! The addresses of an EVM chain, and their text with the checksum of EIP-55.

use std::{fmt, str::FromStr};

/// The address of a wallet or a contract. It is displayed with its checksum.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address(pub [u8; 20]);

/// The reason for which a text is not an address. It does not quote the text, which may be a private
/// key that was pasted by mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAddress {
    #[error("an address consists of 0x and 40 hexadecimal digits: copy it from the wallet again")]
    Malformed,
    #[error(
        "the address has a wrong checksum, so one of its characters is wrong: copy it from the \
         wallet again"
    )]
    WrongChecksum,
    #[error(
        "the address has no checksum, so a wrong character would go unnoticed: copy it from the \
         wallet in the form that mixes upper and lower case"
    )]
    NoChecksum,
}

impl Address {
    pub const ZERO: Self = Self([0; 20]);

    /// Returns the address with these bytes, if there are 20.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    pub fn to_vec(self) -> Vec<u8> {
        self.0.to_vec()
    }

    /// Parses an address that must have a checksum. `from_str` also accepts one without it.
    ///
    /// # Errors
    /// Fails if the text is malformed, or if its checksum is wrong or absent.
    pub fn parse_checksummed(text: &str) -> Result<Self, InvalidAddress> {
        let address: Self = text.parse()?;
        if address.to_string() == text { Ok(address) } else { Err(InvalidAddress::NoChecksum) }
    }

    /// Returns the address of the contract that a wallet's transaction with this nonce creates.
    pub fn created_by(deployer: Self, nonce: u64) -> Self {
        // The list has at most 30 bytes, so its header is one byte.
        let fields = [alloy_rlp::encode(deployer.0.as_slice()), alloy_rlp::encode(nonce)].concat();
        let list = [&[alloy_rlp::EMPTY_LIST_CODE + fields.len() as u8], fields.as_slice()].concat();
        Self::from_abi(alloy_primitives::Address::from_word(alloy_primitives::keccak256(list)))
    }

    /// Returns the address as a topic of a log.
    pub fn to_topic(self) -> [u8; 32] {
        self.to_abi().into_word().0
    }

    pub(crate) fn from_abi(address: alloy_primitives::Address) -> Self {
        Self(address.into_array())
    }

    pub(crate) fn to_abi(self) -> alloy_primitives::Address {
        alloy_primitives::Address::new(self.0)
    }
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let digits = text.strip_prefix("0x").ok_or(InvalidAddress::Malformed)?;
        let mut address = Self::ZERO;
        hex::decode_to_slice(digits, &mut address.0).map_err(|_| InvalidAddress::Malformed)?;
        let has_checksum = digits.contains(|digit: char| digit.is_ascii_lowercase())
            && digits.contains(|digit: char| digit.is_ascii_uppercase());
        if has_checksum && address.to_string() != text {
            return Err(InvalidAddress::WrongChecksum);
        }
        Ok(address)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.to_abi().to_checksum(None))
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::{InvalidAddress::*, *};

    #[test]
    fn the_examples_of_eip_55_keep_their_checksums() {
        for text in [
            "0x52908400098527886E0F7030069857D2E4169EE7",
            "0xde709f2102306220921060314715629080e2fb77",
            "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed",
            "0xfB6916095ca1df60bB79Ce92cE3Ea74c37c5d359",
            "0xdbF03B407c01E7cD3CBea99509d93f8DDDC8C6FB",
        ] {
            assert_eq!(Address::parse_checksummed(text).unwrap().to_string(), text);
        }
    }

    #[test]
    fn each_mistake_has_its_own_error() {
        let unchecked = "0x5aaeb6053f3e94c9b9a09f33669435e7ef1beaed";
        assert!(unchecked.parse::<Address>().is_ok());
        for (text, expected) in [
            (unchecked, NoChecksum),
            ("0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAee", WrongChecksum),
            ("5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed", Malformed),
            ("0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeA", Malformed),
            ("0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAé", Malformed),
        ] {
            assert_eq!(Address::parse_checksummed(text), Err(expected), "{text}");
        }
    }

    #[test]
    fn a_contracts_address_follows_from_its_deployer_and_nonce() {
        let deployer = "0x6ac7ea33f8831ea9dcc53393aaa88b25a785dbf0".parse().unwrap();
        for (nonce, expected) in [
            (0, "0xcd234a471b72ba2f1ccf0a70fcaba648a5eecd8d"),
            (1, "0x343c43a37d37dff08ae8c4a11544c718abb4fcf8"),
        ] {
            assert_eq!(Address::created_by(deployer, nonce), expected.parse().unwrap());
        }
    }

    proptest::proptest! {
        #![proptest_config(crate::seeded())]
        #[test]
        fn every_address_survives_its_text(bytes: [u8; 20]) {
            assert_eq!(Address::parse_checksummed(&Address(bytes).to_string()), Ok(Address(bytes)));
        }

        #[test]
        fn only_the_text_of_an_address_is_accepted(text in "(0x)?[0-9a-f]{38}[0-9a-gAé ]{0,3}") {
            if let Ok(address) = text.parse::<Address>() {
                assert!(address.to_string().eq_ignore_ascii_case(&text));
            }
        }
    }
}
