//! Payment of agreements: pay is earned by the second, locked until the dispute window has passed,
//! and then paid out.
//!
//! The amount earned is a function of the row and the time. Funds move once per period, which is
//! the dispute window or a minute, whichever is longer. At the end of a period, the amount locked
//! at the end of the previous period is paid out with its fee, and the amount earned since then is
//! locked, moving from the buyer's hold to the seller's. All pay is therefore locked for at least
//! one window and at most two. After the close, everything is paid out when the window ends. If
//! genesis sets no window, everything is paid at the close.
//!
//! Payments are rounded so that they sum to the rent for the whole time, which is rounded down
//! once. Each payment is rounded up as far as the amount earned by then allows, so the remainder
//! goes to the earliest payments.
//!
//! When a machine's proof is rejected, its locked pay under all agreements is refunded to the
//! buyers.
//!
//! While a machine is a party to a dispute, all its pay from that job's buyer stays locked. The time
//! in which nobody can store evidence does not count towards a window (`disputes/stalls.rs`).
//!
//! The rental of a verified program has no periods (`agreements/contingent.rs`).

use super::{change, contingent, periods};
use crate::{
    context::Context,
    disputes::{self, debts, stalls},
    earning,
    effect::Reference,
    ids::{AccountId, AgreementId, MachineId},
    ledger::orders::{self, Parties, PaymentSource},
    money::{InMai, Money},
    rewards,
    rows::agreements::{AgreementRow, Earning},
    stakes,
    state::State,
};

/// The interval at which the pay of a closed rental is reconsidered while it depends on checks, in ms.
const UNDECIDED_RECHECK_MS: u64 = 10_000;
/// The time after the end of a rental at which its pay stops waiting for the job, in ms. A buyer could
/// otherwise withhold it forever by leaving the job open.
const UNDECIDED_MS_MAX: u64 = 86_400_000;

impl AgreementRow {
    /// Returns the amount that the seller has earned by `now_ms` but not yet received. That amount
    /// is locked on the seller's account, or is about to be.
    pub fn locked_at(&self, now_ms: u64) -> Money {
        self.earned(now_ms).saturating_sub(self.paid)
    }

    /// Returns the network fee on `pay`, capped at what remains of the hold.
    pub(super) fn fee_on(&self, pay: Money) -> Money {
        let left = self.held.saturating_sub(pay);
        pay.fee_paid(self.fee_bp).unwrap_or(left).at_most(left)
    }

    /// Returns the provider's earnings from a rental: the amount already paid out plus the amount
    /// still locked for the dispute window.
    pub(crate) fn paid_and_locked(&self) -> Money {
        self.paid.checked_add(self.locked).unwrap_or(Money::MAX)
    }

    /// Returns the part of the fee on paid and locked amounts that has not been charged yet.
    fn fee_due(&self) -> Money {
        self.fee_on(self.paid_and_locked()).saturating_sub(self.fees)
    }

    /// Returns the amount of this agreement that is still in the buyer's hold.
    pub(crate) fn on_hold(&self) -> Money {
        if self.closed.is_some() {
            return self.fee_due();
        }
        self.held
            .saturating_sub(self.paid_and_locked())
            .saturating_sub(self.returned)
            .saturating_sub(self.fees)
    }

    /// Whether the rental agreement still has money to release to the provider, now or later.
    pub(crate) fn earns(&self) -> bool {
        if self.closed.is_some() { !self.locked.is_zero() } else { self.started_ms.is_some() }
    }

    fn parties(&self) -> Parties {
        Parties { agreement: self.id, buyer: self.buyer, seller: self.seller }
    }
}

/// Registers a started agreement as a source of earnings for its machine. Returns the ledger time
/// in ms at which its first pay period ends, if it has periods.
pub(super) fn begin(
    state: &mut State,
    now_ms: u64,
    seller: AccountId,
    machine: MachineId,
    agreement: AgreementId,
) -> Option<u64> {
    state.earnings.begin(seller, machine, Earning::Agreement(agreement));
    contingent::begin(state, agreement);
    periods::next_ms(state, now_ms).filter(|_| !state.agreements.contingent.contains(&agreement))
}

fn is_disputed(state: &State, agreement: AgreementId) -> bool {
    state.agreements.get(&agreement).is_some_and(|row| disputes::views::locks_pay(state, row))
}

/// Ends a pay period of a running agreement: releases the previously locked pay and locks the new
/// earnings.
pub(super) fn on_period(state: &mut State, ctx: &mut Context, agreement: AgreementId) {
    let Some(row) = state.agreements.rows.get(&agreement) else { return };
    let next_ms = periods::next_ms(state, ctx.now_ms);
    let earned_ms = row.earned_ms(ctx.now_ms);
    let earned = row.rent(earned_ms);
    let before =
        row.price_per_hour.rent_rounded_up(row.locked_ms).unwrap_or(earned).at_most(earned);
    let pay = before.saturating_sub(row.paid);
    lock(state, ctx, agreement, earned, PaymentSource::Locked);
    if !is_disputed(state, agreement) && !stalls::has_shortened(state, periods::dispute_ms(state)) {
        release(state, ctx, agreement, pay, PaymentSource::Locked);
    }
    change(state, agreement, |row| (row.locked_ms, row.pay_ms) = (earned_ms, next_ms));
}

/// Settles an agreement that has just closed with total earnings `earned`. The unpaid part is
/// locked, or paid at once if there is no dispute window.
pub(super) fn close(state: &mut State, ctx: &mut Context, agreement: AgreementId, earned: Money) {
    let is_undecided = contingent::is_undecided(state, agreement) || is_disputed(state, agreement);
    let window_ms = periods::window_ms(state).or(is_undecided.then_some(UNDECIDED_RECHECK_MS));
    let is_locked = window_ms.is_some() || state.agreements.contingent.contains(&agreement);
    let source = if is_locked { PaymentSource::Locked } else { PaymentSource::Hold };
    lock(state, ctx, agreement, earned, source);
    match window_ms {
        Some(window_ms) => {
            let due_ms = ctx.now_ms.saturating_add(window_ms);
            change(state, agreement, |row| row.pay_ms = (!row.locked.is_zero()).then_some(due_ms));
        }
        None => pay_all(state, ctx, agreement, source),
    }
    remove_if_settled(state, agreement);
}

/// Pays out the locked amount when the dispute window of a closed agreement ends.
pub(super) fn on_window(state: &mut State, ctx: &mut Context, agreement: AgreementId) {
    let closed_ms = state.agreements.get(&agreement).map_or(0, |row| row.closed_ms);
    if is_disputed(state, agreement)
        || stalls::running_ms(state, closed_ms) < periods::dispute_ms(state)
        || contingent::is_undecided(state, agreement)
            && ctx.now_ms.saturating_sub(closed_ms) < UNDECIDED_MS_MAX
    {
        let due_ms = ctx.now_ms.saturating_add(UNDECIDED_RECHECK_MS);
        return change(state, agreement, |row| row.pay_ms = Some(due_ms));
    }
    change(state, agreement, |row| row.pay_ms = None);
    pay_all(state, ctx, agreement, PaymentSource::Locked);
    remove_if_settled(state, agreement);
}

/// Refunds the locked pay of a machine's closed agreements after one of its proofs was rejected.
/// Its open agreement is closed separately.
pub(super) fn on_proof_rejected(
    state: &mut State,
    ctx: &mut Context,
    seller: AccountId,
    machine: MachineId,
) {
    for agreement in earning::agreements_of(state, seller, machine) {
        if state.agreements.rows.get(&agreement).is_some_and(|row| row.closed.is_some()) {
            refund_locked(state, ctx, agreement);
        }
    }
}

/// Refunds an agreement's locked pay, and the fee on it, to the buyer.
pub(super) fn refund_locked(state: &mut State, ctx: &mut Context, agreement: AgreementId) {
    let Some(row) = state.agreements.rows.get(&agreement) else { return };
    let (parties, locked, closed) = (row.parties(), row.locked, row.closed.is_some());
    let fee = if closed { row.fee_due() } else { Money::ZERO };
    change(state, agreement, |row| {
        row.returned = row.returned.checked_add(locked).unwrap_or(Money::MAX);
        (row.locked, row.pay_ms) = (Money::ZERO, row.pay_ms.filter(|_| !closed));
    });
    if !locked.is_zero() {
        orders::return_earnings(state, ctx, parties, locked);
        ctx.event(
            "agreement.returned",
            agreement,
            format!("{} MAI of locked pay is refunded to the buyer.", InMai(locked)),
        );
    }
    orders::refund(state, ctx, parties, fee);
    remove_if_settled(state, agreement);
}

/// Sets the amount locked on the seller's account so that paid and locked funds total `earned`. The
/// amount can shrink if the machine turns out to have been offline when pay was last locked.
fn lock(
    state: &mut State,
    ctx: &mut Context,
    agreement: AgreementId,
    earned: Money,
    source: PaymentSource,
) {
    let Some(row) = state.agreements.rows.get(&agreement) else { return };
    let (parties, before, locked) = (row.parties(), row.locked, earned.saturating_sub(row.paid));
    // Without a dispute window nothing is locked, and payments come directly from the buyer's hold.
    if matches!(source, PaymentSource::Locked) {
        orders::lock(state, ctx, parties, before, locked);
    }
    change(state, agreement, |row| row.locked = locked);
}

fn pay_all(state: &mut State, ctx: &mut Context, agreement: AgreementId, from: PaymentSource) {
    let locked = state.agreements.rows.get(&agreement).map_or(Money::ZERO, |row| row.locked);
    release(state, ctx, agreement, locked, from);
}

/// Pays out `amount` of the locked pay and charges the fee on it.
fn release(
    state: &mut State,
    ctx: &mut Context,
    agreement: AgreementId,
    amount: Money,
    from: PaymentSource,
) {
    let Some(row) = state.agreements.rows.get(&agreement) else { return };
    let (parties, machine) = (row.parties(), row.machine);
    let paid = row.paid.checked_add(amount).unwrap_or(Money::MAX);
    let fee = row.fee_on(paid).saturating_sub(row.fees);
    change(state, agreement, |row| {
        row.locked = row.locked.saturating_sub(amount);
        row.paid = paid;
        row.fees = row.fees.checked_add(fee).unwrap_or(Money::MAX);
    });
    let deposit = stakes::withheld_share(state, machine, amount);
    let debt = debts::withheld_share(state, parties.seller, amount.saturating_sub(deposit));
    orders::pay(state, ctx, parties, from, amount, deposit.checked_add(debt).unwrap_or(amount));
    stakes::add_to_deposit(state, ctx, parties.seller, machine, deposit);
    debts::repay(state, ctx, parties.seller, debt);
    orders::charge(state, ctx, parties, fee);
    rewards::subsidise(state, ctx, parties.seller, machine, fee, Reference::Agreement(agreement));
}

/// Removes an agreement from the earnings index once it has nothing left to pay.
fn remove_if_settled(state: &mut State, agreement: AgreementId) {
    let Some(row) = state.agreements.rows.get(&agreement).filter(|row| !row.earns()) else {
        return;
    };
    let (seller, machine) = (row.seller, row.machine);
    state.earnings.end(seller, machine, Earning::Agreement(agreement));
    state.agreements.contingent.remove(&agreement);
}
