//! Converts between a token's smallest units and minor units of MAI. One whole token is one MAI.

use matrixai_proto::v1;
use matrixai_protocol::reserve::DECIMALS_MAX;

/// The exchange between the smallest units of one token and minor units of MAI.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Units {
    minor_per_token_unit: u128,
}

impl Units {
    /// Returns `None` if the token has more decimals than MAI.
    pub fn new(decimals: u32) -> Option<Self> {
        Some(Self { minor_per_token_unit: 10u128.pow(DECIMALS_MAX.checked_sub(decimals)?) })
    }

    pub fn of(backing: &v1::Backing) -> Option<Self> {
        Self::new(backing.decimals)
    }

    pub const fn minor_per_token_unit(self) -> u128 {
        self.minor_per_token_unit
    }

    pub fn to_minor(self, tokens: u64) -> u128 {
        u128::from(tokens) * self.minor_per_token_unit
    }

    /// Returns `None` unless the amount is a whole number of the token's units that fits 64 bits.
    pub fn to_tokens(self, minor: u128) -> Option<u64> {
        let tokens = u64::try_from(minor / self.minor_per_token_unit).ok()?;
        (self.to_minor(tokens) == minor).then_some(tokens)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversions_are_exact_or_refused() {
        let usdc = Units::new(6).unwrap();
        assert_eq!(usdc.to_minor(1_000_000), 1_000_000_000);
        assert_eq!([2_000, 2_001].map(|minor| usdc.to_tokens(minor)), [Some(2), None]);
        let whole = Units::new(0).unwrap();
        assert_eq!(whole.to_tokens(whole.to_minor(u64::MAX)), Some(u64::MAX));
        assert_eq!(whole.to_tokens(whole.to_minor(u64::MAX) + 1_000_000_000), None);
        assert_eq!(Units::new(18), None);
    }
}
