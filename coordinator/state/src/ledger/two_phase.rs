//! Two-phase transfers. A payer reserves money for a payee, who collects all or part of it, or
//! releases it.
//!
//! `hold` → (`post` | `void` | expiry). Only the payee can post or void a hold, so the payee can
//! rely on the money until the hold expires; the expiry protects the payer. Whatever is not
//! collected is refunded in the same log entry. A finished hold leaves no row, but both accounts'
//! statements show its outcome under its id.

pub use crate::rows::ledger::HeldTransfer;

use super::{Change, MEMO_BYTES_MAX, change_at};
use crate::{
    context::{Context, MovementDetails},
    effect::{Cause, Memo, Reference},
    ids::{AccountId, HoldId},
    invariants::ensure,
    money::Money,
    outcome::{Outcome, Refusal},
    registry::RowPosition,
    rows::accounts::AccountRole,
    state::State,
};
use std::collections::BTreeMap;

/// The maximum lifetime of a hold, in seconds (30 days).
pub const HOLD_S_MAX: u64 = 30 * 86_400;
/// The maximum number of open holds per payer.
pub const HOLDS_OPEN_MAX: u32 = 1_024;

/// The maximum number of holds that expire in one log entry.
const EXPIRED_PER_ENTRY_MAX: u32 = 8_192;

impl State {
    /// Returns the open two-phase transfer with this id.
    pub fn held_transfer(&self, id: HoldId) -> Option<&HeldTransfer> {
        self.ledger.held_transfers.get(&id)
    }

    /// Returns all open two-phase transfers, in no particular order.
    pub fn held_transfers(&self) -> impl Iterator<Item = &HeldTransfer> {
        self.ledger.held_transfers.iter().map(|(_, row)| row)
    }

    /// Returns the holds of which an account is the payer or the payee, in order of id, starting
    /// after `after` if it is given.
    pub fn holds_of(
        &self,
        account: AccountId,
        after: Option<HoldId>,
    ) -> impl Iterator<Item = &HeldTransfer> {
        use std::ops::Bound::{Excluded, Included};
        let of_place = move |place| {
            let first =
                after.map_or(Included((place, HoldId([0; 20]))), |after| Excluded((place, after)));
            let last = Included((place, HoldId([0xff; 20])));
            self.ledger
                .holds_of
                .range((first, last))
                .filter_map(|((_, id), ())| self.ledger.held_transfers.get(id))
        };
        self.accounts.find(&account).into_iter().flat_map(of_place)
    }
}

/// A request to reserve money for another account (a hold).
#[derive(Debug)]
pub(crate) struct NewHold<'a> {
    pub(crate) payer: AccountId,
    pub(crate) to: AccountId,
    /// The positions of the payer's and the payee's rows, where already known.
    pub(crate) places: (Option<RowPosition>, Option<RowPosition>),
    pub(crate) amount: Money,
    pub(crate) duration_s: u64,
    pub(crate) memo: &'a str,
}

/// Reserves money for another account.
pub(crate) fn hold(state: &mut State, ctx: &mut Context, hold: NewHold<'_>) -> Outcome {
    let NewHold { payer, to, places, amount, duration_s, memo } = hold;
    if amount.is_zero() {
        return Refusal::ZeroAmount.into();
    }
    if memo.len() > MEMO_BYTES_MAX {
        return Refusal::MemoTooLong.into();
    }
    if to == payer {
        return Refusal::SelfTransfer.into();
    }
    let payee_position = places.1.or_else(|| state.accounts.find(&to));
    match payee_position.and_then(|place| state.accounts.at(place)).map(|row| row.role) {
        None => return Refusal::UnknownAccount.into(),
        Some(AccountRole::System) => return Refusal::SystemAccount.into(),
        Some(
            AccountRole::User | AccountRole::Admin | AccountRole::Operator | AccountRole::Auditor,
        ) => {}
    }
    if !(1..=HOLD_S_MAX).contains(&duration_s) {
        return Refusal::BadHoldDuration.into();
    }
    let minimum = state.administration.policy().minimum_balance;
    let both = places.0.or_else(|| state.accounts.find(&payer)).zip(payee_position);
    let Some((places, row)) = both.and_then(|places| Some((places, state.accounts.at(places.0)?)))
    else {
        return Refusal::UnknownAccount.into();
    };
    if row.holds >= HOLDS_OPEN_MAX {
        return Refusal::TooManyHolds.into();
    }
    if row.balance.saturating_sub(minimum) < amount {
        return Refusal::InsufficientFunds.into();
    }
    let id = HoldId(ctx.new_id("hold"));
    // An id can recur after its envelope has expired. The existing hold then stays.
    if state.ledger.held_transfers.find(&id).is_some() {
        return Refusal::IdReused.into();
    }
    let expires_ms = ctx.now_ms.saturating_add(duration_s.saturating_mul(1_000));
    let memo = Memo::of(memo);
    change_at(
        state,
        ctx,
        places.0,
        Change::Hold(amount),
        details(Cause::HoldPlaced, to, id, memo.as_ref()),
    );
    update_hold_count(state, places.0, |open| open.saturating_add(1));
    let place = state.ledger.held_transfers.insert(HeldTransfer {
        id,
        payer,
        to,
        amount,
        expires_ms,
        memo,
        places,
    });
    state.ledger.hold_expiry.insert((expires_ms, place), ());
    for account in [places.0, places.1] {
        state.ledger.holds_of.insert((account, id), ());
    }
    Outcome::created(id)
}

/// Pays all or part of the reserved money to its payee, and refunds the rest.
pub(crate) fn post(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    hold: HoldId,
    amount: Option<Money>,
) -> Outcome {
    let (place, row) = match find_for_payee(state, ctx, account, hold) {
        Ok(found) => found,
        Err(refusal) => return refusal.into(),
    };
    let amount = amount.unwrap_or(row.amount);
    if amount.is_zero() {
        return Refusal::ZeroAmount.into();
    }
    if amount > row.amount {
        return Refusal::HoldExceeded.into();
    }
    close(state, ctx, place, amount, Cause::HoldVoided);
    Outcome::DONE
}

/// Releases reserved money back to its payer.
pub(crate) fn void(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    hold: HoldId,
) -> Outcome {
    match find_for_payee(state, ctx, account, hold) {
        Ok((place, _)) => close(state, ctx, place, Money::ZERO, Cause::HoldVoided),
        Err(refusal) => return refusal.into(),
    }
    Outcome::DONE
}

/// Refunds the reservations of money (holds) that have expired.
pub(crate) fn expire(state: &mut State, ctx: &mut Context) {
    for _ in 0..EXPIRED_PER_ENTRY_MAX {
        let Some((due_ms, place)) = state.ledger.hold_expiry.first().map(|(key, ())| *key) else {
            return;
        };
        if due_ms > ctx.now_ms {
            return;
        }
        close(state, ctx, place, Money::ZERO, Cause::HoldLapsed);
    }
}

/// Returns a hold if this account may post or void it now. An expired hold may still have a row,
/// because each log entry refunds only a limited number.
fn find_for_payee<'a>(
    state: &'a State,
    ctx: &Context,
    account: AccountId,
    hold: HoldId,
) -> Result<(RowPosition, &'a HeldTransfer), Refusal> {
    let place = state.ledger.held_transfers.find(&hold).ok_or(Refusal::UnknownHold)?;
    let row = state.ledger.held_transfers.at(place).filter(|row| row.expires_ms > ctx.now_ms);
    let row = row.ok_or(Refusal::UnknownHold)?;
    if row.to == account { Ok((place, row)) } else { Err(Refusal::NotYourHold) }
}

/// Closes the hold at a position. Pays `taken`, which the hold must cover, and refunds the rest
/// with the given cause.
fn close(
    state: &mut State,
    ctx: &mut Context,
    place: RowPosition,
    taken: Money,
    refund_cause: Cause,
) {
    let row = state
        .ledger
        .held_transfers
        .remove_at(place)
        .expect("the caller has found the hold at this position");
    let HeldTransfer {
        id,
        payer,
        to,
        amount,
        expires_ms,
        memo,
        places: (payer_position, payee_position),
    } = row;
    state.ledger.hold_expiry.remove(&(expires_ms, place));
    for account in [payer_position, payee_position] {
        state.ledger.holds_of.remove(&(account, id));
    }
    update_hold_count(state, payer_position, |open| {
        open.checked_sub(1).expect("what is closed was counted when it was opened")
    });
    if !taken.is_zero() {
        let details = |other| details(Cause::HoldPosted, other, id, memo.as_ref());
        change_at(state, ctx, payer_position, Change::LoseHeld(taken), details(to));
        change_at(state, ctx, payee_position, Change::GainBalance(taken), details(payer));
    }
    let rest = amount.checked_sub(taken).expect("no more is taken than was on hold");
    if !rest.is_zero() {
        change_at(
            state,
            ctx,
            payer_position,
            Change::Release(rest),
            details(refund_cause, to, id, memo.as_ref()),
        );
    }
}

fn details(
    cause: Cause,
    counterparty: AccountId,
    hold: HoldId,
    memo: Option<&Memo>,
) -> MovementDetails<'_> {
    MovementDetails {
        cause,
        counterparty: Some(counterparty),
        reference: Some(Reference::Hold(hold)),
        memo,
    }
}

fn update_hold_count(state: &mut State, payer: RowPosition, change: impl FnOnce(u32) -> u32) {
    if let Some(row) = state.accounts.at_mut_for_ledger(payer) {
        row.holds = change(row.holds);
    }
}

/// Checks that holds are counted, have an expiry, and are indexed by id and by both accounts.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let mut open: BTreeMap<AccountId, u32> = BTreeMap::new();
    for (place, row) in state.ledger.held_transfers.iter() {
        let count = open.entry(row.payer).or_default();
        *count = count.saturating_add(1);
        let at = |place, account| state.accounts.at(place).is_some_and(|row| row.id == account);
        ensure(at(row.places.0, row.payer) && at(row.places.1, row.to), || {
            format!("hold {} has wrong account positions", row.id)
        })?;
        ensure(state.ledger.held_transfers.find(&row.id) == Some(place), || {
            format!("hold {} is not found", row.id)
        })?;
        let found = |account| state.ledger.holds_of.contains(&(account, row.id));
        let both = found(row.places.0) && found(row.places.1);
        ensure(both, || format!("hold {} is not found by its accounts", row.id))?;
        let has_expiry = state.ledger.hold_expiry.contains(&(row.expires_ms, place));
        ensure(has_expiry && !row.amount.is_zero(), || {
            format!("hold {} has no expiry or is empty", row.id)
        })?;
    }
    let all = state.ledger.held_transfers.len();
    let listed = (state.ledger.holds_of.len(), state.ledger.hold_expiry.len());
    ensure(listed == (all.saturating_mul(2), all), || {
        format!("the indexes have {listed:?} entries for {all} holds")
    })?;
    state.accounts().try_for_each(|row| {
        let wanted = open.get(&row.id).copied().unwrap_or(0);
        ensure(row.holds == wanted, || {
            format!("account {} has {wanted} holds, {} counted", row.id, row.holds)
        })
    })
}
