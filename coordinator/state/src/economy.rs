//! The economic parameters that a cluster is bootstrapped with: the emission schedule and its
//! recipients, burning, issuance, and the time for which earnings are locked.
//!
//! The emission halves periodically. With h = `halving_epochs`, epoch e ≥ 1 lies in period p = ⌊(e
//! − 1) / h⌋, and its close emits E(e) = ⌊E / 2^p⌋ minor units. The total emitted up to epoch e is
//! therefore
//!
//! ```text
//! S(e) = h · Σ_{q<p} ⌊E / 2^q⌋ + (e − p·h) · ⌊E / 2^p⌋   ≤   2·h·E
//! ```
//!
//! This is exact, because halving a rounded-down half gives the rounded-down quarter, so no history
//! has to be stored. Each emission is split between the budgets by the largest remainder method, so
//! that the parts add up to it.

use crate::{
    genesis::{GenesisError, field, hash, in_range, money},
    ids::Key,
    money::Money,
    rows::blocks::BlockPolicy,
};
use matrixai_proto::v1;

/// The maximum period between two halvings, in epochs. At one epoch per second this is more than
/// 300 years.
pub const HALVING_EPOCHS_MAX: u64 = 10_000_000_000;
/// The maximum time for which earnings are locked, in seconds (one week).
pub const DISPUTE_S_MAX: u64 = 604_800;
/// One hundred per cent, in basis points.
pub(crate) const WHOLE_BP: u32 = 10_000;
/// The number of halvings of the emission of new money after which the emitted amount is always
/// zero.
const PERIODS_MAX: u64 = 127;

/// A cluster's economic parameters; see the module documentation. The default emits, burns and
/// issues nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Economy {
    /// The amount of new money that each epoch creates before the first halving.
    pub emission: Money,
    /// The number of epochs between halvings. It must be positive if anything is emitted.
    pub halving_epochs: u64,
    /// The share of the emission that goes to the subsidy budget, in basis points.
    pub subsidy_bp: u32,
    /// The share of the emission that goes to the campaign budget, in basis points. The remainder
    /// goes to the treasury.
    pub campaign_bp: u32,
    /// The share of each fee that is burned, in basis points.
    pub burn_bp: u32,
    /// The key of the account that receives the money that administrators issue, and from which
    /// they redeem it.
    pub issuer: Option<Key>,
    /// The maximum amount that may be issued and not yet redeemed at any time.
    pub issue_max: Money,
    /// The time, in seconds, during which earnings under an agreement can be refunded because one
    /// of the machine's proofs is rejected.
    pub dispute_s: u64,
    /// The initial policy for producing blocks of log entries, which the administrators can change.
    pub blocks: BlockPolicy,
}

impl Economy {
    pub(crate) fn read(wire: &v1::Economy) -> Result<Self, GenesisError> {
        let amount =
            |name, text: &str| if text.is_empty() { Ok(Money::ZERO) } else { money(name, text) };
        let economy = Self {
            emission: amount("economy.emission", &wire.emission)?,
            halving_epochs: wire.halving_epochs,
            subsidy_bp: wire.subsidy_bp,
            campaign_bp: wire.campaign_bp,
            burn_bp: wire.burn_bp,
            issuer: if wire.issuer.is_empty() {
                None
            } else {
                Some(hash("economy.issuer", &wire.issuer)?)
            },
            issue_max: amount("economy.issue_max", &wire.issue_max)?,
            dispute_s: wire.dispute_s,
            blocks: BlockPolicy { block_bp: wire.block_bp, epochs: wire.block_epochs },
        };
        let shares = u64::from(economy.subsidy_bp).saturating_add(economy.campaign_bp.into());
        in_range("economy.subsidy_bp and campaign_bp together", shares, 0, WHOLE_BP.into())?;
        in_range("economy.burn_bp", economy.burn_bp.into(), 0, WHOLE_BP.into())?;
        in_range("economy.dispute_s", economy.dispute_s, 0, DISPUTE_S_MAX)?;
        if !economy.emission.is_zero() {
            in_range("economy.halving_epochs", economy.halving_epochs, 1, HALVING_EPOCHS_MAX)?;
        }
        if economy.issuer.is_none() && !economy.issue_max.is_zero() {
            return Err(field("economy.issue_max", "must be 0 if there is no issuer"));
        }
        if economy.emission_bound().is_none() {
            return Err(field(
                "economy.emission",
                "would exceed the maximum money supply before the emission ends",
            ));
        }
        Ok(economy)
    }

    /// Returns the amount that is emitted when an epoch (counted from 1) closes.
    pub fn emission_of(&self, epoch: u64) -> Money {
        let period =
            epoch.checked_sub(1).and_then(|before| before.checked_div(self.halving_epochs));
        period.map_or(Money::ZERO, |period| self.emission.halved(period))
    }

    /// Returns the total emitted by all epochs up to this one: S(e) in the module documentation.
    pub fn emitted_by(&self, epoch: u64) -> Money {
        let sum = |whole: u64, in_last: u64| {
            let full = (0..whole.min(PERIODS_MAX)).try_fold(Money::ZERO, |sum, period| {
                sum.checked_add(self.emission.halved(period).times(self.halving_epochs)?)
            });
            full?.checked_add(self.emission.halved(whole).times(in_last)?)
        };
        let parts =
            epoch.checked_div(self.halving_epochs).zip(epoch.checked_rem(self.halving_epochs));
        parts.and_then(|(whole, in_last)| sum(whole, in_last)).unwrap_or(Money::ZERO)
    }

    /// Returns an upper bound on the total emission, or `None` if it exceeds [`Money::MAX`].
    pub(crate) fn emission_bound(&self) -> Option<Money> {
        self.emission.times(self.halving_epochs)?.times(2)
    }

    /// Returns the shares of the treasury, the subsidy budget and the campaign budget, in basis
    /// points.
    pub(crate) fn shares(&self) -> [u32; 3] {
        let budgets = self.subsidy_bp.saturating_add(self.campaign_bp);
        [WHOLE_BP.saturating_sub(budgets), self.subsidy_bp, self.campaign_bp]
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_closed_form_is_the_sum() {
        for (emission, halving_epochs) in
            [(1_000, 1), (1_000_003, 3), (7, 10), (0, 5), (u128::from(u64::MAX), 2)]
        {
            let economy = Economy {
                emission: Money::minor(emission).unwrap(),
                halving_epochs,
                ..Economy::default()
            };
            let mut sum = Money::ZERO;
            for epoch in 1..=400 {
                sum = sum.checked_add(economy.emission_of(epoch)).unwrap();
                assert_eq!(
                    economy.emitted_by(epoch),
                    sum,
                    "{emission} halved every {halving_epochs}, epoch {epoch}"
                );
            }
            assert!(sum <= economy.emission_bound().unwrap());
        }
    }

    #[test]
    fn an_emission_halves_and_ends() {
        let economy =
            Economy { emission: Money::minor(5).unwrap(), halving_epochs: 2, ..Economy::default() };
        let emitted: Vec<u128> = (0..9).map(|epoch| economy.emission_of(epoch).units()).collect();
        assert_eq!(emitted, [0, 5, 5, 2, 2, 1, 1, 0, 0]);
        assert_eq!(economy.emission_of(u64::MAX), Money::ZERO);
    }
}
