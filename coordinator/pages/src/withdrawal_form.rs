//! The form that withdraws money from a backed network: its validation, its command, and the statement of its fee
//! and waiting time.

use crate::{
    form::Form,
    problem::{PageError, Result, sentence},
    request_context::{RequestContext, optional},
    site::ask,
    units,
};
use matrixai_chain::{Address, Units, pay_in_address_of};
use matrixai_proto::v1::{self, accounts_client::AccountsClient, command::Kind};
use matrixai_protocol::{
    money,
    reserve::{InvalidSplit, PARTS_MAX, count_parts, unusable_receiver},
};

/// The name of the form's action.
pub(crate) const ACTION: &str = "withdraw-tokens";

/// Checks that the field `receiver` is not an account's id, which has as many digits as an address.
///
/// # Errors
/// Fails if an account has this id, because nobody has a key for the same address on the chain.
pub(crate) async fn check_receiver(context: &RequestContext, form: &Form) -> Result<()> {
    let Ok(account) = hex::decode(form.text("receiver").trim_start_matches("0x")) else {
        return Ok(());
    };
    if Address::from_slice(&account).is_none_or(|address| address == Address::ZERO) {
        return Ok(());
    }
    let request = v1::GetAccountRequest { account };
    match optional(ask!(context.site, AccountsClient.get_account, request))? {
        Some(_) => Err(PageError::bad_request(
            "This is the id of an account and not an address on the chain, so the tokens would be \
             lost. To pay that account, use the form that sends money, or `matrixai account \
             transfer`.",
        )),
        None => Ok(()),
    }
}

/// A validated withdrawal.
#[derive(Debug)]
pub(crate) struct WithdrawalForm<'a> {
    backing: &'a v1::Backing,
    pub(crate) receiver: Address,
    /// The amount that leaves the account, and the fees that it includes, in minor units.
    pub(crate) amount: u128,
    fees: u128,
    parts: u64,
}

impl<'a> WithdrawalForm<'a> {
    /// Reads the fields `amount` and `receiver`.
    ///
    /// # Errors
    /// Fails if the network is not backed, if the address has no valid checksum or cannot be paid, if the token
    /// cannot express the amount, or if the amount needs too many parts or the fee would consume one of them.
    pub(crate) fn parse(genesis: &'a v1::Genesis, form: &Form) -> Result<Self> {
        let backing = genesis.backing.as_ref();
        let (backing, scale) = backing.zip(backing.and_then(Units::of)).ok_or_else(|| {
            PageError::not_found("This network is not backed by a token, so it has no withdrawals.")
        })?;
        let receiver = Address::parse_checksummed(form.text("receiver"));
        let receiver =
            receiver.map_err(|error| PageError::bad_request(sentence(&error.to_string())))?;
        if let Some(name) = unusable_receiver(&receiver.0, &backing.token, &backing.contract) {
            return Err(PageError::bad_request(format!(
                "This is {name}. Enter an address of your wallet or exchange."
            )));
        }
        let amount = form.amount("amount")?;
        let tokens = scale.to_tokens(amount).ok_or_else(|| {
            PageError::bad_request(format!(
                "The amount must be a multiple of {} MAI, which is the token's smallest unit.",
                money::exact(scale.minor_per_token_unit())
            ))
        })?;
        let (cap, fee) = (backing.daily_cap_tokens, backing.withdrawal_fee_tokens);
        let parts = count_parts(tokens.into(), cap, fee).map_err(|error| {
            let fee = money::exact(scale.to_minor(fee));
            PageError::bad_request(match error {
                InvalidSplit::TooManyParts => format!(
                    "The amount can be at most {} MAI, which is the daily cap of {PARTS_MAX} days.",
                    money::exact(scale.to_minor(cap) * u128::from(PARTS_MAX))
                ),
                InvalidSplit::PartTooSmall { parts: 1 } => {
                    format!("The amount must exceed the fee of {fee} MAI.")
                }
                InvalidSplit::PartTooSmall { parts } => format!(
                    "The amount is paid in {parts} parts, and each must exceed the fee of {fee} MAI."
                ),
            })
        })?;
        let fees = scale.to_minor(fee.saturating_mul(parts));
        Ok(Self { backing, receiver, amount, fees, parts })
    }

    /// Returns the command with which this account withdraws.
    ///
    /// # Errors
    /// Fails if the receiver is the account's own pay-in address, which its page shows just above the form.
    pub(crate) fn command(&self, account: &[u8]) -> Result<Kind> {
        if pay_in_address_of(self.backing, account) == Some(self.receiver) {
            return Err(PageError::bad_request(
                "This is your own pay-in address. Enter an address of your wallet or exchange.",
            ));
        }
        let (amount, receiver) = (self.amount.to_string(), self.receiver.to_vec());
        Ok(Kind::WithdrawTokens(v1::WithdrawTokens { amount, receiver }))
    }

    /// States the fee, the amount that arrives and the waiting time.
    pub(crate) fn terms(&self) -> String {
        let Self { backing, parts, .. } = self;
        let arrival = format!(
            "The fee is {} MAI, so the receiver gets {} {} on {}.",
            money::exact(self.fees),
            money::exact(self.amount - self.fees),
            backing.symbol,
            matrixai_views::chain_name(backing.chain_id),
        );
        let delay = units::seconds(backing.delay_s);
        match parts {
            1 => format!("{arrival} The payment takes at least {delay}."),
            _ => format!(
                "{arrival} The amount exceeds the daily cap, so it is paid in {parts} parts, one \
                 day apart. The first one takes at least {delay}."
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// An example of EIP-55.
    const RECEIVER: &str = "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed";

    fn terms(amount: &str, receiver: &str) -> std::result::Result<String, String> {
        let backing = v1::Backing {
            chain_id: 8_453,
            token: vec![0x11; 20],
            contract: vec![0x22; 20],
            symbol: "USDC".to_owned(),
            decimals: 6,
            delay_s: 7_200,
            daily_cap_tokens: 100_000_000,
            withdrawal_fee_tokens: 250_000,
            ..Default::default()
        };
        let genesis = v1::Genesis { backing: Some(backing), ..Default::default() };
        let form = Form::parse(&format!("amount={amount}&receiver={receiver}"));
        WithdrawalForm::parse(&genesis, &form).map(|of| of.terms()).map_err(|error| error.message)
    }

    #[test]
    fn the_fee_of_each_part_and_the_delay_are_stated() {
        assert_eq!(
            terms("100", RECEIVER).unwrap(),
            "The fee is 0.25 MAI, so the receiver gets 99.75 USDC on Base (chain 8453). The payment \
             takes at least 2 h."
        );
        let split = terms("250", RECEIVER).unwrap();
        assert!(split.contains("gets 249.25 USDC") && split.contains("in 3 parts"), "{split}");
    }

    #[test]
    fn the_limits_of_the_ledger_apply() {
        assert!(terms("6400", RECEIVER).unwrap().contains("in 64 parts"));
        assert!(terms("6400.000001", RECEIVER).unwrap_err().contains("at most 6400 MAI"));
        for (byte, name) in [
            (0, "the zero address"),
            (0x11, "the token's contract"),
            (0x22, "the reserve contract"),
        ] {
            let refusal = terms("1", &Address([byte; 20]).to_string()).unwrap_err();
            assert!(refusal.contains(name), "{refusal}");
        }
    }

    #[test]
    fn a_mistyped_address_and_an_impossible_amount_are_refused() {
        assert!(terms("1", &RECEIVER.replace("605", "606")).unwrap_err().contains("checksum"));
        assert!(terms("1", &RECEIVER.to_lowercase()).unwrap_err().contains("checksum"));
        assert!(terms("1.0000001", RECEIVER).unwrap_err().contains("multiple of 0.000001 MAI"));
        assert!(terms("0.25", RECEIVER).unwrap_err().contains("exceed the fee of 0.25 MAI"));
        assert!(WithdrawalForm::parse(&v1::Genesis::default(), &Form::default()).is_err());
    }
}
