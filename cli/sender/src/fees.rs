//! The gas prices that the sender offers, and the operator's limits on them.

/// The lowest priority fee, from which doubling reaches any usual one in about ten steps.
const PRIORITY_WEI_MIN: u128 = 1_000_000;
const WEI_PER_ETHER: u128 = 1_000_000_000_000_000_000;

/// The operator's limits on what the sender spends.
#[derive(Debug, Clone, Copy)]
pub struct SpendingLimits {
    /// The most that a unit of gas may cost, including the priority fee.
    pub gas_price_wei_max: u128,
    /// The price of one ether in the token's smallest units. With it, the sender pays no more for a call than
    /// the call earns.
    pub ether_price_tokens: Option<u64>,
    /// The time after which a pending transaction is replaced.
    pub replace_after_s: u64,
}

/// The prices of a transaction for each unit of gas (EIP-1559).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fees {
    pub(crate) max_wei: u128,
    pub(crate) priority_wei: u128,
}

impl SpendingLimits {
    /// Returns the highest gas price for a call that needs `gas` and earns `fee_tokens`. A pause and a change of
    /// signers earn nothing, and are sent anyway.
    pub(crate) fn gas_price_wei(&self, gas: u64, fee_tokens: Option<u64>) -> u128 {
        let break_even = self.ether_price_tokens.zip(fee_tokens).map(|(price, fee)| {
            u128::from(fee) * WEI_PER_ETHER / u128::from(price.max(1)) / u128::from(gas.max(1))
        });
        break_even.unwrap_or(u128::MAX).min(self.gas_price_wei_max)
    }
}

impl Fees {
    /// Returns the fees of a new transaction, or `None` if the base fee exceeds the limit.
    pub(crate) fn of_market(base_wei: u128, suggested_wei: u128, limit_wei: u128) -> Option<Self> {
        let room_wei = limit_wei.checked_sub(base_wei)?;
        // A replacement must raise both fees, so the first attempt stays below the limit.
        let priority_wei = suggested_wei.max(PRIORITY_WEI_MIN).min(room_wei / 2);
        let max_wei = base_wei.saturating_add(base_wei.min(room_wei / 4)) + priority_wei;
        Some(Self { max_wei, priority_wei })
    }

    /// Returns the fees with which `self`, the market's fees, can replace a transaction with `old`. If the limit
    /// leaves no room, the old fees are repeated, which still helps if the node has dropped the transaction.
    pub(crate) fn replacing(self, old: Self, limit_wei: u128) -> Self {
        // Nodes require both fees to rise by a tenth.
        let raised = |wei: u128| wei.saturating_add(wei / 8 + 1);
        let priority_wei = self.priority_wei.max(old.priority_wei.saturating_mul(2)).max(1);
        let max_wei = (self.max_wei - self.priority_wei).saturating_add(priority_wei);
        let max_wei = max_wei.max(raised(old.max_wei));
        // A transaction at the limit can never be replaced, so the last step offers all that the limit allows.
        let (max_wei, priority_wei) = if raised(max_wei) > limit_wei {
            (limit_wei, limit_wei)
        } else {
            (max_wei, priority_wei)
        };
        if max_wei >= raised(old.max_wei) && priority_wei >= raised(old.priority_wei) {
            return Self { max_wei, priority_wei };
        }
        Self { max_wei: old.max_wei.min(limit_wei), priority_wei: old.priority_wei.min(limit_wei) }
    }
}
