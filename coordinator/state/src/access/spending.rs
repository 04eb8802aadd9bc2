//! The members' daily budgets.
//!
//! A reservation counts against the budgets of its member and of all that member's sponsors, so a member
//! cannot multiply its budget by adding others. A refund restores the budget only on the day of the
//! reservation, because budgets could otherwise be saved up in waiting orders.

use super::tables::Reservation;
use crate::{
    context::Context,
    ids::AccountId,
    money::{InMai, Money},
    outcome::{Detail, Refusal},
    rows::access::{MemberNumber, MemberRow, Refundable},
    state::State,
};
use matrixai_protocol::calendar::day_of;

impl State {
    /// Returns the money that a member can still reserve today, in view of its sponsors' budgets too.
    pub fn available_today(&self, member: MemberNumber) -> Money {
        self.access.chain(member).map(|row| left(self, row)).min().unwrap_or(Money::MAX)
    }
}

fn left(state: &State, row: &MemberRow) -> Money {
    row.terms.daily_budget.saturating_sub(row.spent_on(day_of(state.now_ms())))
}

/// Checks that the command's member, if it has one, may reserve this much of an account's money.
///
/// # Errors
/// Refuses with `over_budget`.
pub(crate) fn check(
    state: &State,
    ctx: &Context,
    payer: AccountId,
    amount: Money,
) -> Result<(), Refusal> {
    let Some(member) = ctx.member_of(payer) else { return Ok(()) };
    let Some(row) = state.access.chain(member).find(|row| left(state, row) < amount) else {
        return Ok(());
    };
    let (name, budget) = (&row.name, row.terms.daily_budget);
    Err(Refusal::OverBudget(Detail::new(if budget.is_zero() {
        format!("{name:?} has no daily budget, so it can run only free jobs")
    } else {
        format!(
            "this needs {} MAI, and {name:?} has {} of its {} MAI left until 00:00 UTC",
            InMai(amount),
            InMai(left(state, row)),
            InMai(budget)
        )
    })))
}

/// Counts an amount that has passed [`check`]. It can be refunded if it is held for `reservation`.
pub(crate) fn charge(
    state: &mut State,
    ctx: &Context,
    payer: AccountId,
    amount: Money,
    reservation: Option<Reservation>,
) {
    let Some(member) = ctx.member_of(payer).filter(|_| !amount.is_zero()) else { return };
    let day = day_of(ctx.now_ms);
    change_spent(state, member, |spent| spent.checked_add(amount).unwrap_or(Money::MAX));
    let Some(reservation) = reservation else { return };
    let earlier = state.access.refundable.get(&reservation);
    let earlier = earlier.filter(|of| (of.payer, of.day) == (member, day));
    let amount = earlier.and_then(|of| of.amount.checked_add(amount)).unwrap_or(amount);
    state.access.refundable.insert(reservation, Refundable { payer: member, day, amount });
}

fn change_spent(state: &mut State, member: MemberNumber, change: impl Fn(Money) -> Money) {
    let day = day_of(state.now_ms());
    for number in state.access.chain(member).map(|row| row.number).collect::<Vec<_>>() {
        if let Some(row) = state.access.members.get_mut(&number) {
            (row.spent, row.spent_day) = (change(row.spent_on(day)), day);
        }
    }
}

/// Takes up to `amount` from the refundable part of a reservation.
fn take(state: &mut State, reservation: Reservation, amount: Money) -> Option<Refundable> {
    let row = state.access.refundable.get_mut(&reservation)?;
    let amount = amount.at_most(row.amount);
    row.amount = row.amount.saturating_sub(amount);
    Some(Refundable { amount, ..*row })
}

/// Restores the budget of the member that has made a reservation, after a refund from it.
pub(crate) fn refund(state: &mut State, reservation: Reservation, amount: Money) {
    let today = day_of(state.now_ms());
    if let Some(taken) = take(state, reservation, amount).filter(|of| of.day == today) {
        change_spent(state, taken.payer, |spent| spent.saturating_sub(taken.amount));
    }
}

/// Follows money that passes from an order to its agreement, or from that to a replacement order.
pub(crate) fn pass_on(state: &mut State, from: [u8; 20], to: [u8; 20], amount: Money) {
    if let Some(taken) = take(state, Reservation::Rental(from), amount) {
        state.access.refundable.insert(Reservation::Rental(to), taken);
    }
}

/// Forgets a reservation that holds no money any more.
pub(crate) fn close(state: &mut State, reservation: Reservation) {
    if !state.access.refundable.is_empty() {
        state.access.refundable.remove(&reservation);
    }
}
