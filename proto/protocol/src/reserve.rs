//! The limits and rules of a backed network's reserve, on which the ledger and its clients must
//! agree.

use crate::money;

/// The maximum number of a token's decimals, which is the number of decimals of MAI.
pub const DECIMALS_MAX: u32 = money::DECIMALS as u32;
/// The longest delay that the contract accepts, which is 365 days.
pub const DELAY_S_MAX: u64 = 365 * 86_400;
/// The maximum number of parts into which a withdrawal above the daily cap is split.
pub const PARTS_MAX: u64 = 64;
/// The lowest threshold that the contract accepts.
const THRESHOLD_MIN: u32 = 3;

/// Returns the number of signatures that the contract must require: 2F + 1, and at least three.
pub const fn threshold(tolerates: u32) -> u32 {
    let needed = tolerates.saturating_mul(2).saturating_add(1);
    if needed < THRESHOLD_MIN { THRESHOLD_MIN } else { needed }
}

/// The reason why an amount cannot be split into the parts of a withdrawal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidSplit {
    /// The amount needs more than [`PARTS_MAX`] parts.
    TooManyParts,
    /// The smallest part does not exceed the fee.
    PartTooSmall {
        /// The number of parts that the amount needs.
        parts: u64,
    },
}

/// Returns the smallest number of parts of a withdrawal that each fit the daily cap. The parts are
/// equal to within one unit, and each pays the fee. All amounts count the token's smallest units.
///
/// # Errors
/// Fails if the amount needs too many parts, or else if a part does not exceed the fee.
pub fn count_parts(tokens: u128, daily_cap: u64, fee: u64) -> Result<u64, InvalidSplit> {
    let parts = tokens.div_ceil(u128::from(daily_cap.max(1))).max(1);
    let parts = u64::try_from(parts).unwrap_or(u64::MAX);
    if parts > PARTS_MAX {
        return Err(InvalidSplit::TooManyParts);
    }
    if tokens / u128::from(parts) <= u128::from(fee) {
        return Err(InvalidSplit::PartTooSmall { parts });
    }
    Ok(parts)
}

/// Describes an address that cannot receive a withdrawal, or returns `None` if the contract can pay
/// it. Each argument is an address of 20 bytes.
pub fn unusable_receiver(receiver: &[u8], token: &[u8], contract: &[u8]) -> Option<&'static str> {
    if receiver == [0_u8; 20].as_slice() {
        Some("the zero address")
    } else if receiver == token {
        Some("the token's contract")
    } else if receiver == contract {
        Some("the reserve contract")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_threshold_is_at_least_three() {
        assert_eq!([0, 1, 2, 4].map(threshold), [3, 3, 5, 9]);
    }

    #[test]
    fn a_withdrawal_has_at_most_64_parts() {
        assert_eq!(count_parts(100, 100, 1), Ok(1));
        assert_eq!(count_parts(6_400, 100, 1), Ok(64));
        assert_eq!(count_parts(6_401, 100, 1), Err(InvalidSplit::TooManyParts));
        assert_eq!(count_parts(u128::MAX, 1, 0), Err(InvalidSplit::TooManyParts));
    }

    #[test]
    fn every_part_must_exceed_the_fee() {
        assert_eq!(count_parts(0, 100, 0), Err(InvalidSplit::PartTooSmall { parts: 1 }));
        // The amount exceeds both fees together, but its parts are 61 and 60.
        assert_eq!(count_parts(121, 100, 60), Err(InvalidSplit::PartTooSmall { parts: 2 }));
        assert_eq!(count_parts(122, 100, 60), Ok(2));
    }

    #[test]
    fn the_zero_address_and_the_contracts_are_unusable() {
        let is_unusable = |byte: u8| unusable_receiver(&[byte; 20], &[1; 20], &[2; 20]).is_some();
        assert_eq!([0, 1, 2, 3].map(is_unusable), [true, true, true, false]);
    }
}
