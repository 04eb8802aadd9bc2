//! The cost of renting machines at given prices.

use crate::money::Money;

/// Returns the maximum cost of machines at these hourly prices: each rent for the whole duration,
/// plus the fee on the total, each rounded up.
pub(crate) fn price_of(
    prices: impl IntoIterator<Item = Money>,
    duration_s: u64,
    fee_bp: u32,
) -> Option<Money> {
    let rents = prices.into_iter().try_fold(Money::ZERO, |sum, price| {
        price.rent_held(duration_s).and_then(|rent| sum.checked_add(rent))
    })?;
    rents.checked_add(rents.fee_held(fee_bp)?)
}
