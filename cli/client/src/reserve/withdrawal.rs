//! Plans withdrawals: checks the receiver and the amount, and computes the fee and the waiting time.

use super::Terms;
use crate::{
    Client, Error, Result, Signer, ask,
    duration::format_approx,
    money::{mai, parse_mai, units},
};
use matrixai_chain::Address;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    calendar::DAY_MS,
    reserve::{self, InvalidSplit, PARTS_MAX, unusable_receiver},
};
use matrixai_views::{chain_name, halt_text, tokens_as_mai};

/// The only halt during which the ledger still accepts withdrawals.
const PAUSED: &str = "paused";

/// An address that a user has entered as the receiver of withdrawals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receiver(Address);

impl Receiver {
    /// Parses an address and verifies its EIP-55 checksum. An address whose letters all have the
    /// same case has no checksum, and is accepted only with `allows_no_checksum`.
    ///
    /// # Errors
    /// Fails with the name `bad_address`.
    pub fn parse(text: &str, allows_no_checksum: bool) -> Result<Self> {
        if text.len() == 40 && text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(bad_address(format!(
                "{text} has the form of an account's id, and is not an address on the chain"
            ))
            .with_hint(
                ": use `account transfer` to pay an account, or copy the whole address from your \
                 wallet",
            ));
        }
        let address = text.parse::<Address>().map_err(|error| bad_address(error.to_string()))?;
        if !allows_no_checksum && address.to_string() != text {
            return Err(bad_address(format!(
                "the address {text} has no checksum, so a typing error would go unnoticed"
            ))
            .with_hint(
                ": copy its form with upper-case and lower-case letters from your wallet, or add \
                 --allow-no-checksum",
            ));
        }
        Ok(Self(address))
    }

    /// Returns the address, unless tokens that are sent to it could not reach the user.
    fn checked(self, terms: &Terms, account: &[u8]) -> Result<Address> {
        let (address, pay_in) = (self.0, terms.pay_in_address(account)?);
        let unusable = unusable_receiver(&address.0, &terms.token.0, &terms.contract.0)
            .or((address == pay_in).then_some("this account's own pay-in address"));
        match unusable {
            Some(name) => Err(Error::refused(format!("{address} is {name}"))
                .with_hint(": give the address of your wallet or of your account at an exchange")
                .named("bad_receiver")),
            None => Ok(address),
        }
    }
}

fn bad_address(message: String) -> Error {
    Error::usage(message).named("bad_address")
}

/// The amount that leaves the account, which includes the fee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WithdrawalAmount {
    /// All whole token units of the balance that exceed the network's minimum balance.
    All,
    /// An amount in minor units.
    Exactly(u128),
}

impl WithdrawalAmount {
    /// Parses decimal MAI or the word `all`.
    ///
    /// # Errors
    /// Fails like [`parse_mai`].
    pub fn parse(text: &str) -> Result<Self> {
        if text == "all" {
            return Ok(Self::All);
        }
        parse_mai(text).map(Self::Exactly).map_err(|error| error.with_detail(", or the word `all`"))
    }
}

/// A withdrawal that has been checked and not yet submitted. Amounts are minor units.
#[derive(Debug, Clone, PartialEq)]
pub struct WithdrawalPlan {
    pub backing: v1::Backing,
    pub account: Vec<u8>,
    pub receiver: Address,
    /// The amount that leaves the account.
    pub amount: u128,
    /// The fees of all parts together.
    pub fee: u128,
    /// The number of payments. Each is at most the daily cap, and they are one day apart.
    pub parts: u32,
    /// The amount of all accounts' open withdrawals, if the daily cap cannot cover them together
    /// with the first part. Otherwise it is 0.
    pub competing: u128,
    /// Whether other withdrawals may leave too little of today's cap for the first part. The ledger
    /// does not record the day of a payment, so all payments so far count as today's.
    pub may_wait_for_cap: bool,
    /// Whether the account's automatic withdrawals have the same receiver, so that a refund ends them.
    pub has_automatic_rule: bool,
    /// The amount of this account's open withdrawals to the same receiver. It reveals an earlier
    /// attempt that has succeeded although it was interrupted.
    pub already_open: u128,
    /// Whether the reserve contract is paused, so that the withdrawal waits until it resumes.
    pub is_paused: bool,
}

impl WithdrawalPlan {
    /// Returns the amount that the receiver gets.
    pub const fn received(&self) -> u128 {
        self.amount - self.fee
    }

    /// Returns the least time until the last part can be paid.
    pub fn wait_s(&self) -> u64 {
        self.backing.delay_s.saturating_add(u64::from(self.parts - 1) * (DAY_MS / 1_000))
    }

    /// Returns the command that burns the amount and starts the withdrawal.
    pub fn command(&self) -> Kind {
        let (amount, receiver) = (self.amount.to_string(), self.receiver.to_vec());
        Kind::WithdrawTokens(v1::WithdrawTokens { amount, receiver })
    }

    /// Describes the withdrawal to a user who is about to confirm it.
    pub fn summary(&self) -> String {
        let v1::Backing { symbol, chain_id, delay_s, .. } = &self.backing;
        let mut lines = vec![
            format!(
                "{} MAI leave your account, including a fee of {} MAI.",
                mai(self.amount),
                mai(self.fee)
            ),
            format!(
                "{} receives {} {symbol} on {}.",
                self.receiver,
                mai(self.received()),
                chain_name(*chain_id)
            ),
        ];
        lines.push(match self.parts {
            1 => format!("The payment takes at least {}.", format_approx(*delay_s)),
            parts => format!(
                "The amount exceeds the daily cap, so it is paid in {parts} parts, one on each \
                 day. The first takes at least {}, and the last at least {}.",
                format_approx(*delay_s),
                format_approx(self.wait_s())
            ),
        });
        if self.competing > 0 {
            lines.push(format!(
                "Open withdrawals of {} MAI share the daily cap with it, and may delay it by days.",
                mai(self.competing)
            ));
        } else if self.may_wait_for_cap {
            lines.push(format!(
                "All withdrawals share a daily cap of {} MAI. If too little of it is left, the \
                 payment waits until the cap renews at midnight UTC.",
                tokens_as_mai(&self.backing, self.backing.daily_cap_tokens)
            ));
        }
        if self.already_open > 0 {
            lines.push(format!(
                "Your account is already withdrawing {} MAI to this address. This is an \
                 additional withdrawal.",
                mai(self.already_open)
            ));
        }
        if self.is_paused {
            lines.push(halt_text(PAUSED).to_owned());
        }
        lines.push("A withdrawal cannot be cancelled.".to_owned());
        lines.join("\n")
    }
}

/// The terms of automatic withdrawals, in minor units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AutoWithdrawalSpec {
    pub receiver: Receiver,
    /// The smallest amount that is withdrawn.
    pub threshold: u128,
    /// The part of the spendable balance that stays in the account.
    pub keep: u128,
}

impl Client {
    /// Checks a withdrawal from the key's account, and computes its fee and its waiting time.
    ///
    /// # Errors
    /// Fails if the network is not backed, the key is a delegated one, the receiver is unusable,
    /// the ledger would refuse the amount, or withdrawals are halted.
    pub async fn plan_withdrawal(
        &self,
        signer: &Signer,
        amount: WithdrawalAmount,
        receiver: Receiver,
    ) -> Result<WithdrawalPlan> {
        let backing = self.require_backing().await?;
        let (terms, account) = (Terms::of(&backing)?, self.owned_account(signer).await?);
        let receiver = self.usable_receiver(receiver, &terms, &account.id).await?;
        let minimum = units(&self.policy().await?.minimum_balance);
        let spendable = units(&account.balance).saturating_sub(minimum);
        let unit = terms.units.minor_per_token_unit();
        let amount = match amount {
            WithdrawalAmount::All if spendable < unit => {
                let reasons = withheld_text(&account, minimum);
                return Err(bad_withdrawal(format!(
                    "the account has nothing to withdraw{reasons}"
                )));
            }
            WithdrawalAmount::All => spendable - spendable % unit,
            WithdrawalAmount::Exactly(amount) => amount,
        };
        if amount > spendable {
            return Err(insufficient_funds(&account, spendable, minimum));
        }
        let parts = count_parts(&backing, &terms, amount)?;
        let reserve = self.reserve().await?;
        if let Some(halt) = reserve.halts.iter().find(|halt| *halt != PAUSED) {
            let message = format!("the network accepts no withdrawal now. {}", halt_text(halt));
            return Err(Error::refused(message).named("reserve_halted"));
        }
        let (cap, open) =
            (terms.units.to_minor(backing.daily_cap_tokens), units(&reserve.withdrawing));
        let demand = open.saturating_add(amount.min(cap));
        let earlier = self.withdrawals(&account.id).await?;
        let has_automatic_rule = (earlier.automatic.as_ref())
            .is_some_and(|rule| Address::from_slice(&rule.receiver) == Some(receiver));
        let already_open = (earlier.withdrawals.into_iter().filter_map(|part| part.terms))
            .filter(|part| Address::from_slice(&part.receiver) == Some(receiver))
            .map(|part| terms.units.to_minor(part.amount_tokens))
            .fold(0, u128::saturating_add);
        Ok(WithdrawalPlan {
            account: account.id,
            receiver,
            amount,
            fee: u128::from(parts) * terms.units.to_minor(backing.withdrawal_fee_tokens),
            parts,
            competing: if demand > cap { open } else { 0 },
            may_wait_for_cap: demand.saturating_add(units(&reserve.paid_out)) > cap,
            has_automatic_rule,
            already_open,
            is_paused: !reserve.halts.is_empty(),
            backing,
        })
    }

    /// Checks automatic withdrawals from the key's account. Returns their command, and a
    /// description for a user who is about to confirm it.
    ///
    /// # Errors
    /// Fails like [`Self::plan_withdrawal`], and if the threshold does not exceed the fee.
    pub async fn plan_auto_withdrawal(
        &self,
        signer: &Signer,
        spec: AutoWithdrawalSpec,
    ) -> Result<(v1::SetAutoWithdrawal, String)> {
        let backing = self.require_backing().await?;
        let (terms, account) = (Terms::of(&backing)?, self.owned_account(signer).await?);
        let receiver = self.usable_receiver(spec.receiver, &terms, &account.id).await?;
        let fee = terms.units.to_minor(backing.withdrawal_fee_tokens);
        if spec.threshold <= fee {
            return Err(too_small("the threshold", spec.threshold, fee));
        }
        let withdrawn = match spec.keep {
            0 => "all of it is".to_owned(),
            keep => format!("all but {} MAI are", mai(keep)),
        };
        let mut summary = format!(
            "Whenever your account can spend at least {} MAI, {withdrawn} withdrawn to \
             {receiver} as {} on {}.\nEach withdrawal costs {} MAI, takes at least {} and cannot \
             be cancelled.",
            mai(spec.keep.saturating_add(spec.threshold)),
            backing.symbol,
            chain_name(backing.chain_id),
            mai(fee),
            format_approx(backing.delay_s)
        );
        let economical = fee.saturating_mul(10);
        if spec.threshold < economical {
            summary.push_str(&format!(
                "\nThe fee can take more than a tenth of each withdrawal. A threshold of at least \
                 {} MAI avoids that.",
                mai(economical)
            ));
        }
        let (threshold, keep) = (spec.threshold.to_string(), spec.keep.to_string());
        Ok((v1::SetAutoWithdrawal { receiver: receiver.to_vec(), threshold, keep }, summary))
    }

    /// Returns the receiver's address, unless it is unusable or is really the id of an account.
    async fn usable_receiver(
        &self,
        receiver: Receiver,
        terms: &Terms,
        account: &[u8],
    ) -> Result<Address> {
        let address = receiver.checked(terms, account)?;
        match self.confirmed_account(&address.0).await {
            Ok(_) => Err(Error::refused(format!(
                "{} is the id of an account and not an address on the chain, so the tokens would \
                 be lost",
                hex::encode(address.0)
            ))
            .with_hint(": use `account transfer` to pay an account")
            .named("bad_receiver")),
            Err(error) if error.name() == "not_found" => Ok(address),
            Err(error) => Err(error),
        }
    }

    /// Asks one coordinator about a key, because a confirmed read does not say why it has no account.
    async fn account_of_key(&self, signer: &Signer) -> Result<v1::Account> {
        let request = v1::GetAccountRequest { account: signer.public_key().to_vec() };
        ask!(self, accounts_client::AccountsClient.get_account, request)
    }

    /// Returns the account whose own key this is.
    async fn owned_account(&self, signer: &Signer) -> Result<v1::Account> {
        let account = match self.confirmed_account(&signer.public_key()).await {
            Err(error) if error.name() == "not_found" => {
                let reply = self.account_of_key(signer).await;
                let error = if reply
                    .is_err_and(|error| error.message().contains(matrixai_views::USED_KEY))
                {
                    Error::refused("this key has been replaced or revoked")
                        .with_hint(": give the account's current key with --key")
                } else {
                    Error::refused("this key has no open account")
                        .with_hint(": `account pay-in` opens one, and --key selects another key")
                };
                return Err(error.named("unknown_signer"));
            }
            found => found?,
        };
        if account.member.is_some() || !account.key_status.is_empty() {
            return Err(Error::refused("a delegated key cannot withdraw")
                .with_hint(": give the account's own key with --key")
                .named("beyond_role"));
        }
        Ok(account)
    }
}

/// Returns the number of parts into which the ledger splits an amount.
fn count_parts(backing: &v1::Backing, terms: &Terms, amount: u128) -> Result<u32> {
    let unit = terms.units.minor_per_token_unit();
    if !amount.is_multiple_of(unit) {
        return Err(bad_withdrawal(format!(
            "{} has {} decimals, so {} MAI cannot be withdrawn: the next smaller amount is {} MAI",
            backing.symbol,
            backing.decimals,
            mai(amount),
            mai(amount - amount % unit)
        )));
    }
    let (cap, fee) = (backing.daily_cap_tokens, backing.withdrawal_fee_tokens);
    match reserve::count_parts(amount / unit, cap, fee) {
        Ok(parts) => Ok(parts as u32),
        Err(InvalidSplit::TooManyParts) => Err(bad_withdrawal(format!(
            "one withdrawal takes at most {} MAI, which is the daily cap of {PARTS_MAX} days",
            mai(terms.units.to_minor(cap) * u128::from(PARTS_MAX))
        ))),
        Err(InvalidSplit::PartTooSmall { parts }) => {
            Err(too_small("the amount", amount, terms.units.to_minor(fee) * u128::from(parts)))
        }
    }
}

fn too_small(subject: &str, amount: u128, fee: u128) -> Error {
    bad_withdrawal(format!(
        "{subject} of {} MAI does not exceed the withdrawal fee of {} MAI",
        mai(amount),
        mai(fee)
    ))
}

fn bad_withdrawal(message: String) -> Error {
    Error::refused(message).named("bad_withdrawal")
}

fn insufficient_funds(account: &v1::Account, spendable: u128, minimum: u128) -> Error {
    let reasons = withheld_text(account, minimum);
    Error::refused(format!("the account can withdraw at most {} MAI{reasons}", mai(spendable)))
        .named("insufficient_funds")
}

/// Continues a message with the reasons for which a part of the account's money cannot be withdrawn.
fn withheld_text(account: &v1::Account, minimum: u128) -> String {
    let mut message = String::new();
    if minimum > 0 {
        message.push_str(&format!(", because it must keep {} MAI", mai(minimum)));
    }
    let locked = units(&account.locked);
    if locked > 0 {
        message.push_str(&format!(
            "; earnings of {} MAI are locked until their dispute window ends",
            mai(locked)
        ));
    }
    message
}
