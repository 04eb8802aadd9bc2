//! Automatic withdrawals, which pay an account's balance out whenever it reaches a threshold.
//!
//! After each log entry, the ledger examines the accounts that the entry has paid for work, and a few
//! others in turn. Transfers are noticed only in that rotation, so they cost no additional lookup.
//!
//! A due withdrawal is made only after a quorum of voters has reported in the ledger's era. A restored
//! ledger would otherwise repeat the lost automatic withdrawals in its first entry, before it knew of
//! the restore, and the accounts could not be charged for the lost ones.

use super::{
    limits::PARTS_MAX,
    quorum,
    status::{backing_of, check_accepts_withdrawals},
    withdrawals,
};
use crate::{
    context::Context,
    effect::Cause,
    ids::{AccountId, hex},
    limits,
    money::{InMai, Money},
    outcome::{Detail, Outcome, Refusal},
    rows::{
        reserve::{AutomaticRow, AutomaticTerms},
        time::Timer,
    },
    state::State,
};
use std::ops::Bound::{Excluded, Unbounded};

/// The number of accounts that one log entry examines in turn.
const REVIEWED_MAX: usize = 16;
/// The maximum number of automatic withdrawals in one log entry.
const MADE_MAX: usize = 64;

/// Sets an account's automatic withdrawals, or ends them.
///
/// # Errors
/// Refuses with `bad_receiver` or `bad_withdrawal`.
pub(super) fn set(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    terms: Option<AutomaticTerms>,
) -> Result<Outcome, Refusal> {
    let Some(terms) = terms else {
        end(state, ctx, account, "its owner has ended them");
        return Ok(Outcome::DONE);
    };
    backing_of(state).check_receiver(terms.receiver)?;
    let fee = withdrawals::money(state, backing_of(state).withdrawal_fee_tokens);
    if terms.threshold <= fee {
        return Err(Refusal::BadWithdrawal(Detail::new(format_args!(
            "the threshold must exceed the fee of {} MAI",
            InMai(fee)
        ))));
    }
    remove(state, account);
    state.reserve.automatic.insert(account, AutomaticRow { terms, due_index: None });
    let text = format!(
        "Account {account} withdraws to 0x{} automatically, from {} MAI.",
        hex(&terms.receiver),
        InMai(terms.threshold)
    );
    ctx.event("reserve.automatic", account, text);
    Ok(Outcome::DONE)
}

/// Ends an account's automatic withdrawals, if it has any. `reason` completes a sentence after "because".
pub(crate) fn end(state: &mut State, ctx: &mut Context, account: AccountId, reason: &str) {
    if remove(state, account) {
        let text =
            format!("Account {account} has no more automatic withdrawals, because {reason}.");
        ctx.event("reserve.automatic", account, text);
    }
}

fn remove(state: &mut State, account: AccountId) -> bool {
    let row = state.reserve.automatic.remove(&account);
    if let Some(index) = row.and_then(|row| row.due_index) {
        state.reserve.automatic_due.remove(&(index, account));
    }
    row.is_some()
}

/// Makes the withdrawals that a quorum has confirmed, and finds the newly due ones. This runs at the end
/// of every log entry.
pub(crate) fn run(state: &mut State, ctx: &mut Context) {
    if state.reserve.automatic.is_empty() {
        return;
    }
    make_confirmed(state, ctx);
    if check_accepts_withdrawals(state).is_err() {
        return;
    }
    let credited = ctx.movements.iter().filter(|movement| {
        movement.balance_change > 0
            && !matches!(movement.cause, Cause::Transfer | Cause::HoldPosted)
    });
    for account in credited.map(|movement| movement.account).chain(next_in_turn(state)) {
        let row = state.reserve.automatic.get(&account).copied();
        let Some(row) = row.filter(|row| row.due_index.is_none()) else { continue };
        if due_amount(state, account, row.terms).is_some() {
            let row = AutomaticRow { due_index: Some(ctx.index), ..row };
            state.reserve.automatic.insert(account, row);
            state.reserve.automatic_due.insert((ctx.index, account), ());
        }
    }
}

/// Returns the next few accounts with automatic withdrawals, and advances the rotation.
fn next_in_turn(state: &mut State) -> Vec<AccountId> {
    let reserve = &mut state.reserve;
    let reviewed = reserve.head().reviewed;
    let mut rest = reserve.automatic.range((reviewed.map_or(Unbounded, Excluded), Unbounded));
    let next: Vec<AccountId> = rest.by_ref().take(REVIEWED_MAX).map(|(id, _)| *id).collect();
    let last = rest.next().and(next.last().copied());
    if last != reviewed {
        reserve.head_mut().reviewed = last;
    }
    next
}

fn make_confirmed(state: &mut State, ctx: &mut Context) {
    if state.reserve.automatic_due.is_empty() {
        return;
    }
    let Some(confirmed) = quorum::reached_by_quorum(state, |row| row.index) else { return };
    let due = state.reserve.automatic_due.iter().map(|(key, ())| *key);
    let mut due = due.take_while(|(index, _)| *index < confirmed);
    let next: Vec<(u64, AccountId)> = due.by_ref().take(MADE_MAX).collect();
    if due.next().is_some() {
        state.timers.set(ctx.now_ms, Timer::Reserve);
    }
    for (index, account) in next {
        state.reserve.automatic_due.remove(&(index, account));
        let Some(row) = state.reserve.automatic.get_mut(&account) else { continue };
        row.due_index = None;
        let terms = row.terms;
        if let Some(amount) = due_amount(state, account, terms) {
            // A halt refuses the withdrawal, and the rotation finds the account again after it.
            _ = withdrawals::withdraw(state, ctx, account, amount, terms.receiver);
        }
    }
}

/// Returns the amount that an account's automatic withdrawal would have now, unless none is due.
fn due_amount(state: &State, account: AccountId, terms: AutomaticTerms) -> Option<Money> {
    let backing = backing_of(state);
    let tokens = backing.tokens(limits::spendable(state, account).saturating_sub(terms.keep));
    if backing.money(tokens) < terms.threshold || state.is_suspended(account) {
        return None;
    }
    let cap = u128::from(backing.daily_cap_tokens);
    let parts = withdrawals::free_parts(state, account).min(PARTS_MAX);
    let most = tokens.min(cap.saturating_mul(parts.into()));
    // With a fee above half of the cap, two equal parts may be too small although one full part is not.
    let amounts = [most, most.min(cap)].map(|tokens| backing.money(tokens));
    amounts.into_iter().find(|amount| backing.split(*amount).is_ok())
}
