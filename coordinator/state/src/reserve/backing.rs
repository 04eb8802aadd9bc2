//! The part of a genesis that makes a network backed, and the arithmetic of its token.

use super::limits::{PARTS_MAX, threshold};
use crate::{
    genesis::{Genesis, GenesisError, NODES_MAX, field, in_range, money},
    money::{InMai, MAI, Money},
    outcome::{Detail, Refusal},
    rows::reserve::{EvmAddress, SignerSet},
};
use matrixai_proto::v1;
use matrixai_protocol::reserve::{
    DECIMALS_MAX, DELAY_S_MAX, InvalidSplit, count_parts, unusable_receiver,
};

const SYMBOL_BYTES_MAX: u64 = 32;
/// The shortest lifetime of a signature. Half of it must remain after the expiry is rounded down to seconds.
const LIFETIME_S_MIN: u64 = 4;
/// The longest lifetime of a signature, which is a week. Withdrawals wait this long after a restore.
const LIFETIME_S_MAX: u64 = 604_800;

/// The token and the reserve contract of a backed network. Amounts that end in `_tokens` count the
/// token's smallest units.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backing {
    /// The EIP-155 id of the chain.
    pub chain_id: u64,
    /// The reserve contract's address.
    pub contract: EvmAddress,
    /// The address of the ERC-20 token.
    pub token: EvmAddress,
    /// The token's symbol, which is only displayed.
    pub symbol: String,
    /// The token's decimals. One whole token is one MAI.
    pub decimals: u32,
    /// The block that created the contract.
    pub first_block: u64,
    /// The time between a request and its payment, and between a proposal of signers and its effect.
    pub delay_s: u64,
    /// The limit on the payments of one UTC day, including their fees.
    pub daily_cap_tokens: u64,
    /// The fee that the transaction sender gets for a sweep.
    pub sweep_fee_tokens: u64,
    /// The smallest balance of a pay-in address that can be swept.
    pub sweep_min_tokens: u64,
    /// The fee that the transaction senders get for each part of a withdrawal.
    pub withdrawal_fee_tokens: u64,
    /// The contract's first signers.
    pub signers: SignerSet,
    /// The longest time for which a coordinator's signature is valid.
    pub signature_lifetime_s: u64,
    /// The highest storage price that the administrators may set.
    pub storage_price_max: Money,
    /// The addresses of the offline keys, which the contract refuses as signers.
    pub guardians: Vec<EvmAddress>,
}

impl Backing {
    /// Decodes and validates the message.
    ///
    /// # Errors
    /// Returns an error that names the first invalid field.
    pub fn read(wire: &v1::Backing) -> Result<Self, GenesisError> {
        let signers = wire.signers.clone().unwrap_or_default();
        let backing = Self {
            chain_id: wire.chain_id,
            contract: address("backing.contract", &wire.contract)?,
            token: address("backing.token", &wire.token)?,
            symbol: wire.symbol.clone(),
            decimals: wire.decimals,
            first_block: wire.first_block,
            delay_s: wire.delay_s,
            daily_cap_tokens: wire.daily_cap_tokens,
            sweep_fee_tokens: wire.sweep_fee_tokens,
            sweep_min_tokens: wire.sweep_min_tokens,
            withdrawal_fee_tokens: wire.withdrawal_fee_tokens,
            signers: SignerSet {
                signers: addresses("backing.signers", &signers.signers)?,
                threshold: signers.threshold,
            },
            signature_lifetime_s: wire.signature_lifetime_s,
            storage_price_max: match wire.storage_price_max.as_str() {
                "" => Money::ZERO,
                text => money("backing.storage_price_max", text)?,
            },
            guardians: addresses("backing.guardians", &wire.guardians)?,
        };
        backing.check()?;
        Ok(backing)
    }

    /// Returns the number of minor units of MAI in the token's smallest unit.
    pub fn token_unit(&self) -> u128 {
        MAI.checked_div(10_u128.saturating_pow(self.decimals)).unwrap_or(0).max(1)
    }

    /// Converts the token's smallest units to money, up to [`Money::MAX`].
    pub fn money(&self, tokens: u128) -> Money {
        Money::minor(tokens.saturating_mul(self.token_unit())).unwrap_or(Money::MAX)
    }

    /// Returns the number of the token's smallest units in an amount, rounded down.
    pub fn tokens(&self, amount: Money) -> u128 {
        amount.units().checked_div(self.token_unit()).unwrap_or(0)
    }

    /// Splits a withdrawal into the fewest parts that fit the daily cap, and returns their amounts in
    /// the token's smallest units. The parts are equal to within one unit, because a small remainder
    /// might not cover its fee.
    ///
    /// # Errors
    /// Refuses with `bad_withdrawal` if the amount is not whole units of the token, needs too many parts,
    /// or has a part that does not exceed the fee.
    pub fn split(&self, amount: Money) -> Result<Vec<u64>, Refusal> {
        let bad = |reason: String| Err(Refusal::BadWithdrawal(Detail::new(reason)));
        let (tokens, cap) = (self.tokens(amount), u128::from(self.daily_cap_tokens));
        if self.money(tokens) != amount {
            return bad(format!("it must be a multiple of {} MAI", InMai(self.money(1))));
        }
        let count = match count_parts(tokens, self.daily_cap_tokens, self.withdrawal_fee_tokens) {
            Ok(count) => u128::from(count),
            Err(InvalidSplit::TooManyParts) => {
                let limit = InMai(self.money(cap.saturating_mul(PARTS_MAX.into())));
                return bad(format!(
                    "it can be at most {limit} MAI, which is {PARTS_MAX} daily caps"
                ));
            }
            Err(InvalidSplit::PartTooSmall { .. }) => {
                let fee = InMai(self.money(self.withdrawal_fee_tokens.into()));
                return bad(format!("each part must exceed the fee of {fee} MAI"));
            }
        };
        let smallest = tokens.checked_div(count).unwrap_or(0);
        let larger = tokens.checked_rem(count).unwrap_or(0);
        let part = |number| {
            let tokens = smallest.saturating_add((number < larger).into());
            u64::try_from(tokens).expect("no part exceeds the daily cap")
        };
        Ok((0..count).map(part).collect())
    }

    /// Checks that the contract could pay an address.
    pub(super) fn check_receiver(&self, receiver: EvmAddress) -> Result<(), Refusal> {
        let is_unusable = unusable_receiver(&receiver, &self.token, &self.contract).is_some();
        if is_unusable { Err(Refusal::BadReceiver) } else { Ok(()) }
    }

    /// Checks that nothing but a pay-in can create the network's money, and that no single
    /// coordinator controls it.
    pub(crate) fn check_network(&self, genesis: &Genesis) -> Result<(), GenesisError> {
        let economy = &genesis.economy;
        let rules = [
            ("test_network", !genesis.test_network, "must be false"),
            ("economy.emission", economy.emission.is_zero(), "must be 0"),
            ("economy.issuer", economy.issuer.is_none(), "must be empty"),
            ("economy.dispute_s", economy.dispute_s > 0, "must be above 0"),
            ("tolerates", genesis.tolerates > 0, "must be at least 1"),
        ];
        if let Some((name, _, rule)) = rules.into_iter().find(|(_, holds, _)| !holds) {
            return Err(field(name, format_args!("{rule} in a backed network")));
        }
        in_range(
            "backing.signers.threshold",
            self.signers.threshold.into(),
            threshold(genesis.tolerates).into(),
            self.signers.signers.len() as u64,
        )
    }

    fn check(&self) -> Result<(), GenesisError> {
        in_range("backing.chain_id", self.chain_id, 1, u64::MAX)?;
        in_range("backing.symbol", self.symbol.len() as u64, 1, SYMBOL_BYTES_MAX)?;
        in_range("backing.decimals", self.decimals.into(), 0, DECIMALS_MAX.into())?;
        in_range("backing.delay_s", self.delay_s, 1, DELAY_S_MAX)?;
        let lifetime_s = self.signature_lifetime_s;
        in_range("backing.signature_lifetime_s", lifetime_s, LIFETIME_S_MIN, LIFETIME_S_MAX)?;
        let signers = &self.signers.signers;
        let rules = [
            ("backing.token", self.token != self.contract, "must differ from the contract"),
            (
                "backing.symbol",
                !self.symbol.chars().any(char::is_control),
                "must have no control characters",
            ),
            (
                "backing.daily_cap_tokens",
                self.daily_cap_tokens > self.withdrawal_fee_tokens,
                "must exceed the withdrawal fee",
            ),
            (
                "backing.sweep_min_tokens",
                self.sweep_min_tokens > self.sweep_fee_tokens,
                "must exceed the sweep fee",
            ),
            (
                "backing.signers",
                signers.is_sorted_by(|first, next| first < next),
                "must be distinct and in ascending order",
            ),
            (
                "backing.guardians",
                !self.guardians.iter().any(|guardian| signers.contains(guardian)),
                "must not include a signer",
            ),
        ];
        let broken = rules.into_iter().find(|(_, holds, _)| !holds);
        broken.map_or(Ok(()), |(name, _, rule)| Err(field(name, rule)))
    }
}

fn address(name: &'static str, bytes: &[u8]) -> Result<EvmAddress, GenesisError> {
    let address = EvmAddress::try_from(bytes).ok().filter(|address| *address != [0; 20]);
    address.ok_or_else(|| field(name, "must have 20 bytes, which are not all zero"))
}

fn addresses(name: &'static str, wire: &[Vec<u8>]) -> Result<Vec<EvmAddress>, GenesisError> {
    in_range(name, wire.len() as u64, 0, NODES_MAX as u64)?;
    wire.iter().map(|bytes| address(name, bytes)).collect()
}
