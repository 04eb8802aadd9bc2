//! The money supply: the faucet, epoch emissions, issuance and redemption by administrators, burned
//! fees, voluntary burning, and payments from the budgets.
//!
//! minted = from the faucet + emitted + issued + pay-ins + refunded withdrawals, and burned = redeemed +
//! withdrawals + burned fees + burned by accounts. The emission is a formula of the epoch (`economy.rs`) and
//! the other sources have limits, so the total supply stays below [`Money::MAX`].

pub use crate::rows::ledger::{Budget, ExternalRow, MonetaryOperation, Supply};

use super::{Change, DAY_MS, FAUCET_DRAWS_MAX, change};
use crate::{
    command::{BurnFunds, FaucetDraw},
    context::{Context, MovementDetails},
    economy::WHOLE_BP,
    effect::{Cause, Reference},
    ids::{AccountId, Hash},
    invariants::ensure,
    limits,
    money::{InMai, Money},
    outcome::{Outcome, Refusal},
    state::State,
};
use matrixai_protocol::sha256;

/// The maximum length in bytes of the external reference under which administrators record a
/// monetary action.
pub const REFERENCE_BYTES_MAX: usize = 64;

impl State {
    /// Returns the money supply, broken down by origin.
    pub fn supply(&self) -> &Supply {
        self.head.supply()
    }

    /// Returns the issuer's account, if the genesis names an issuer.
    pub fn issuer(&self) -> Option<AccountId> {
        self.genesis.economy.issuer.map(|key| AccountId::of_key(&self.cluster_id, &key))
    }

    /// Returns the monetary action that was recorded under an external reference.
    pub fn external(&self, reference: &str) -> Option<&ExternalRow> {
        self.ledger.external.get(&external_key(reference))
    }
}

pub(super) fn external_key(reference: &str) -> Hash {
    sha256(&[b"MatrixAI/external/v1", reference.as_bytes()])
}

/// Pays an account from a budget. The caller must have checked the budget's balance.
pub(crate) fn pay_out(
    state: &mut State,
    ctx: &mut Context,
    from: Budget,
    to: AccountId,
    amount: Money,
    cause: Cause,
    reference: Reference,
) {
    if amount.is_zero() {
        return;
    }
    let details = |other| MovementDetails {
        cause,
        counterparty: Some(other),
        reference: Some(reference),
        memo: None,
    };
    change(state, ctx, from.account(), Change::LoseBalance(amount), details(to));
    change(state, ctx, to, Change::GainBalance(amount), details(from.account()));
}

/// Mints an epoch's new money (its emission) into the network's budget accounts when the epoch
/// closes.
pub(crate) fn emit(state: &mut State, ctx: &mut Context, epoch: u64) {
    let economy = &state.genesis.economy;
    let amount = economy.emission_of(epoch);
    if amount.is_zero() {
        return;
    }
    let parts = amount.split(economy.shares());
    let supply = state.head.supply_mut();
    supply.emitted = supply
        .emitted
        .checked_add(amount)
        .expect("genesis was checked to leave room for all emissions");
    let details = MovementDetails {
        cause: Cause::Emission,
        counterparty: Some(AccountId::MINT),
        reference: Some(Reference::Epoch(epoch)),
        memo: None,
    };
    for (budget, part) in Budget::ALL.into_iter().zip(parts) {
        if !part.is_zero() {
            mint(state, ctx, budget.account(), part, details);
        }
    }
}

/// Mints test money from the faucet. The caller must have checked the faucet's limits.
pub(super) fn faucet(state: &mut State, ctx: &mut Context, to: AccountId, amount: Money) {
    let supply = state.head.supply_mut();
    supply.from_faucet =
        supply.from_faucet.checked_add(amount).expect("the faucet's total limits what it gives");
    let details = MovementDetails {
        cause: Cause::Faucet,
        counterparty: Some(AccountId::FAUCET),
        reference: None,
        memo: None,
    };
    mint(state, ctx, to, amount, details);
}

/// Burns an account's own money. Refuses a zero amount, or more than the account has above the
/// minimum balance.
pub(crate) fn burn_own(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    cmd: &BurnFunds,
) -> Outcome {
    if cmd.amount.is_zero() {
        return Refusal::ZeroAmount.into();
    }
    if limits::spendable(state, account) < cmd.amount {
        return Refusal::InsufficientFunds.into();
    }
    let details = MovementDetails {
        cause: Cause::Burn,
        counterparty: Some(AccountId::BURN),
        reference: None,
        memo: None,
    };
    burn(state, ctx, account, cmd.amount, details);
    ctx.event(
        "economy.burned",
        account,
        format!("Account {account} burned {} MAI.", InMai(cmd.amount)),
    );
    Outcome::DONE
}

/// Burns the share of a fee that the genesis specifies. The treasury must just have received the
/// fee.
pub(super) fn burn_share(
    state: &mut State,
    ctx: &mut Context,
    fee: Money,
    reference: impl Into<Option<Reference>>,
) {
    let burn_bp = state.genesis.economy.burn_bp;
    let [_, burned] = fee.split([WHOLE_BP.saturating_sub(burn_bp), burn_bp]);
    if !burned.is_zero() {
        let details = MovementDetails {
            cause: Cause::Burn,
            counterparty: Some(AccountId::BURN),
            reference: reference.into(),
            memo: None,
        };
        burn(state, ctx, AccountId::TREASURY, burned, details);
    }
}

pub(super) fn mint(
    state: &mut State,
    ctx: &mut Context,
    to: AccountId,
    amount: Money,
    details: MovementDetails<'_>,
) {
    state.head.mint(amount);
    change(state, ctx, to, Change::GainBalance(amount), details);
}

pub(super) fn burn(
    state: &mut State,
    ctx: &mut Context,
    of: AccountId,
    amount: Money,
    details: MovementDetails<'_>,
) {
    change(state, ctx, of, Change::LoseBalance(amount), details);
    state.head.burn(amount);
}

/// Burns money that an account has on hold.
pub(super) fn burn_held(
    state: &mut State,
    ctx: &mut Context,
    of: AccountId,
    amount: Money,
    details: MovementDetails<'_>,
) {
    change(state, ctx, of, Change::LoseHeld(amount), details);
    state.head.burn(amount);
}

/// Checks that all minted money has a known origin and is within the limits of the genesis.
pub(crate) fn check_supply(state: &State) -> Result<(), String> {
    let Supply { from_faucet, emitted, issued, redeemed } = *state.head.supply();
    let (from_reserve, _) = state.reserve.totals();
    let accounted =
        [emitted, issued, from_reserve].into_iter().try_fold(from_faucet, Money::checked_add);
    ensure(accounted == Some(state.minted()), || {
        format!("{} minted, {accounted:?} of known origin", state.minted())
    })?;
    ensure(from_faucet <= state.genesis.faucet_total, || {
        "the faucet gave more than genesis allows".to_owned()
    })?;
    ensure(redeemed <= state.burned(), || "more was redeemed than burned".to_owned())?;
    // `redeemed <= issued` is not an invariant, because the rules before version 7 allowed more.
    let outstanding = issued.saturating_sub(redeemed);
    ensure(outstanding <= state.genesis.economy.issue_max, || {
        format!("{outstanding} issued and not redeemed")
    })?;
    let wanted = state.genesis.economy.emitted_by(state.closed_epochs());
    ensure(emitted == wanted, || format!("{emitted} emitted, {wanted} by the formula"))
}

/// Draws test money from the faucet: at most `faucet_daily` per account in any 24 hours, and
/// `faucet_total` across the network.
pub(crate) fn faucet_draw(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    cmd: &FaucetDraw,
) -> Outcome {
    if !state.genesis.test_network {
        return Refusal::NoFaucet.into();
    }
    if cmd.amount.is_zero() {
        return Refusal::ZeroAmount.into();
    }
    let since = ctx.now_ms.saturating_sub(DAY_MS);
    let mut row = state.ledger.faucet.get(&account).cloned().unwrap_or_default();
    // A draw counts for one day; a draw made exactly a day ago no longer counts.
    row.draws.retain(|(at, _)| *at > since);
    let drawn = row.draws.iter().try_fold(cmd.amount, |sum, (_, amount)| sum.checked_add(*amount));
    if drawn.is_none_or(|drawn| drawn > state.genesis.faucet_daily) {
        return Refusal::FaucetDaily.into();
    }
    let total = state.head.supply().from_faucet.checked_add(cmd.amount);
    if total.is_none_or(|total| total > state.genesis.faucet_total) {
        return Refusal::FaucetExhausted.into();
    }
    if row.draws.len() >= FAUCET_DRAWS_MAX {
        let (_, oldest) = row.draws.remove(0);
        if let Some((_, second)) = row.draws.first_mut() {
            *second = second.checked_add(oldest).unwrap_or(Money::MAX);
        }
    }
    row.draws.push((ctx.now_ms, cmd.amount));
    state.ledger.faucet.insert(account, row);
    faucet(state, ctx, account, cmd.amount);
    Outcome::DONE
}
