//! The ledger, which is the only place where a balance changes.
//!
//! Every function here is atomic, and every change produces a [`Movement`]. Money is minted and
//! burned only in `ledger/supply.rs`, so minted − burned = Σ (balance + held) after every command.
//! An account's `held` is the sum of what remains of its holds.
//!
//! A job's hold goes through `hold_for_job` → `release`* → (`pay_from_hold` | `fee_from_hold`)* →
//! `refund`, which closes it. A closed hold stays as the job's receipt, with held = paid + fees +
//! refunded. Holds between accounts are in `ledger/two_phase.rs`.

pub(crate) mod bonds;
pub(crate) mod funding;
pub(crate) mod issue;
pub(crate) mod job_holds;
pub(crate) mod orders;
pub(crate) mod pool_fees;
pub(crate) mod purchases;
pub(crate) mod reserve;
pub(crate) mod stakes;
pub mod supply;
pub(crate) mod tables;
pub mod two_phase;

pub use crate::rows::ledger::{FaucetRow, HoldRow};

use crate::{
    accounting,
    context::{Context, MovementDetails},
    effect::{Cause, Memo, Movement},
    ids::AccountId,
    money::Money,
    outcome::{Outcome, Refusal},
    plants::{InjectedBug, is_injected},
    registry::RowPosition,
    rows::accounts::{AccountRole, AccountRow},
    state::State,
};

/// The maximum length of a transfer's memo, in bytes.
pub const MEMO_BYTES_MAX: usize = 256;
/// The length of the window over which the daily limit on drawing test money from the faucet
/// applies, in ms.
const DAY_MS: u64 = 86_400_000;
/// The number of faucet draws recorded per account. Beyond this, the two oldest are merged at the
/// later time, which bounds the record without ever allowing too much.
const FAUCET_DRAWS_MAX: usize = 32;

/// A requested transfer between two accounts.
#[derive(Debug)]
pub(crate) struct Transfer {
    pub(crate) from: AccountId,
    pub(crate) to: AccountId,
    /// The positions of the sender's and the receiver's rows, where already known.
    pub(crate) places: (Option<RowPosition>, Option<RowPosition>),
    pub(crate) amount: Money,
    pub(crate) memo: Option<Memo>,
    /// Whether to create the receiving account if it does not exist.
    pub(crate) open: bool,
}

/// Moves money from one account to another. With `open`, a receiver that does not exist is created,
/// provided that it gets at least the minimum balance. That account has no key until the key's
/// holder claims it.
pub(crate) fn transfer(state: &mut State, ctx: &mut Context, transfer: Transfer) -> Outcome {
    let Transfer { from, to, places, amount, memo, open } = transfer;
    if amount.is_zero() {
        return Refusal::ZeroAmount.into();
    }
    if memo.as_ref().is_some_and(|memo| memo.len() > MEMO_BYTES_MAX) {
        return Refusal::MemoTooLong.into();
    }
    if to == from {
        return Refusal::SelfTransfer.into();
    }
    let (accounts, minimum) = (&state.accounts, state.administration.policy().minimum_balance);
    let to_place = places.1.or_else(|| accounts.find(&to));
    match to_place.map(|place| accounts.at(place).map(|row| row.role)) {
        None if !open => {
            if is_injected(InjectedBug::RefusalKeepsMoney) && balance(state, from) >= amount {
                let details = MovementDetails {
                    cause: Cause::Transfer,
                    counterparty: Some(to),
                    reference: None,
                    memo: None,
                };
                change(state, ctx, from, Change::LoseBalance(amount), details);
            }
            return Refusal::UnknownAccount.into();
        }
        None if state.requires_membership() => return Refusal::NetworkClosed.into(),
        None if amount < minimum => return Refusal::BelowMinimum.into(),
        Some(None | Some(AccountRole::System)) => return Refusal::SystemAccount.into(),
        None
        | Some(Some(
            AccountRole::User | AccountRole::Admin | AccountRole::Operator | AccountRole::Auditor,
        )) => {}
    }
    let from_place = places.0.or_else(|| accounts.find(&from));
    let Some((from_place, row)) = from_place.and_then(|place| Some((place, accounts.at(place)?)))
    else {
        return Refusal::InsufficientFunds.into();
    };
    if row.balance.saturating_sub(minimum) < amount {
        return Refusal::InsufficientFunds.into();
    }
    let to_place = to_place.unwrap_or_else(|| {
        ctx.event(
            "account.created",
            to,
            format!("Account {to} was created by a transfer from {from}."),
        );
        state.accounts.open(AccountRow::new(to, None, AccountRole::User, ctx.now_ms))
    });
    let details = |other| MovementDetails {
        cause: Cause::Transfer,
        counterparty: Some(other),
        reference: None,
        memo: memo.as_ref(),
    };
    change_at(state, ctx, from_place, Change::LoseBalance(amount), details(to));
    change_at(state, ctx, to_place, Change::GainBalance(amount), details(from));
    Outcome::DONE
}

/// Returns an account's free balance, or zero if the account does not exist.
pub(crate) fn balance(state: &State, account: AccountId) -> Money {
    state.accounts.get(&account).map_or(Money::ZERO, |row| row.balance)
}

/// Moves free money between accounts, for a cause that both statements show. The caller must have
/// checked the balance.
pub(crate) fn pay(
    state: &mut State,
    ctx: &mut Context,
    from: AccountId,
    to: AccountId,
    amount: Money,
    details: MovementDetails<'_>,
) {
    change(
        state,
        ctx,
        from,
        Change::LoseBalance(amount),
        MovementDetails { counterparty: Some(to), ..details },
    );
    change(
        state,
        ctx,
        to,
        Change::GainBalance(amount),
        MovementDetails { counterparty: Some(from), ..details },
    );
}

fn from_hold(
    state: &mut State,
    ctx: &mut Context,
    payer: AccountId,
    to: AccountId,
    amount: Money,
    details: MovementDetails<'_>,
) {
    change(
        state,
        ctx,
        payer,
        Change::LoseHeld(amount),
        MovementDetails { counterparty: Some(to), ..details },
    );
    change(
        state,
        ctx,
        to,
        Change::GainBalance(amount),
        MovementDetails { counterparty: Some(payer), ..details },
    );
}

/// The ways in which an account's balance and held funds can change.
#[derive(Debug, Clone, Copy)]
enum Change {
    GainBalance(Money),
    LoseBalance(Money),
    /// Moves money from the free balance to the held funds.
    Hold(Money),
    /// Moves money from the held funds to the free balance.
    Release(Money),
    LoseHeld(Money),
    GainHeld(Money),
}

/// Changes one account and records the line of its statement. The caller must have checked that the
/// funds are sufficient. Sums cannot exceed [`Money::MAX`], because the total supply does not.
fn change(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    change: Change,
    details: MovementDetails<'_>,
) {
    let place = state.accounts.find(&account).expect("the caller has looked the account up");
    change_at(state, ctx, place, change, details);
}

fn change_at(
    state: &mut State,
    ctx: &mut Context,
    place: RowPosition,
    change: Change,
    details: MovementDetails<'_>,
) {
    let row =
        state.accounts.at_mut_for_ledger(place).expect("the caller has looked the account up");
    let before = (row.balance, row.held);
    let (balance_change, held_change) = match change {
        Change::GainBalance(amount) => (amount.gain(), 0),
        Change::LoseBalance(amount) => (amount.loss(), 0),
        Change::Hold(amount) => (amount.loss(), amount.gain()),
        Change::Release(amount) => (amount.gain(), amount.loss()),
        Change::LoseHeld(amount) => (0, amount.loss()),
        Change::GainHeld(amount) => (0, amount.gain()),
    };
    let apply = |money: Money, change: i128| {
        money
            .units()
            .checked_add_signed(change)
            .and_then(Money::minor)
            .expect("the caller has checked the amounts")
    };
    row.balance = apply(before.0, balance_change);
    row.held = apply(before.1, held_change);
    let (account, balance, held) = (row.id, row.balance, row.held);
    ctx.movement(Movement {
        sequence: state.head.next_movement(),
        account,
        counterparty: details.counterparty,
        cause: details.cause,
        balance_change,
        held_change,
        balance,
        held,
        reference: details.reference,
        memo: details.memo.cloned(),
    });
    accounting::record_money(
        state,
        ctx,
        account,
        balance_change.saturating_add(held_change),
        details,
    );
}
