//! The payments of trainings and royalties in a backed network, which stay locked for the dispute window.
//!
//! Money that has been withdrawn cannot be reclaimed. A job therefore pays into its recipients' holds,
//! as a rental does (`agreements/pay.rs`). The deposit, the payout account, the pool's fee and the
//! subsidy all follow at the release, so the whole payment is in one place until then.
//!
//! | what happens within the window | the payment |
//! |---|---|
//! | Nothing happens. | is released when the window ends |
//! | The buyer challenges the machine, or has an answer of a listing checked. | waits for the verdict |
//! | The machine loses that challenge, or a host's answers are rejected. | is refunded at once |
//! | The machine is proven wrong elsewhere, so that nobody can challenge it. | is refunded when the window ends |

use crate::{
    accounts::keys,
    agreements::periods,
    context::Context,
    disputes::{debts, stalls},
    effect::Reference,
    ids::{JobId, ListingId, MachineId},
    invariants::ensure,
    ledger::{
        job_holds,
        pool_fees::{self, Payout},
    },
    money::{InMai, Money},
    rewards,
    rows::{
        agreements::Earning,
        ledger::{LockedPayment, PaidWork},
        time::Timer,
    },
    stakes,
    state::State,
};

/// The interval at which locked payments are reconsidered while a verdict or a stall delays them, in ms.
const RECHECK_MS: u64 = 10_000;

/// Moves a payment from its job's hold to its recipient's. Returns the amount, which never exceeds what
/// remains of the job's hold.
pub(crate) fn lock(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    payment: LockedPayment,
) -> Money {
    let amount = job_holds::lock_from_hold(state, ctx, job, payment);
    if !amount.is_zero() {
        let payments = [state.earnings.locked_in(job), &[LockedPayment { amount, ..payment }]];
        let payments = payments.concat();
        state.earnings.set_locked(job, payments);
        // A buyer can still open a challenge in the window's last millisecond.
        let due_ms = ctx.now_ms.saturating_add(periods::dispute_ms(state)).saturating_add(1);
        state.timers.set(due_ms, Timer::LockedPay(job));
    }
    amount
}

/// Settles the payments of a job whose window has ended, except for those that wait for a verdict.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, job: JobId) {
    let closed_ms = state.closed_ms(job).unwrap_or(ctx.now_ms);
    let is_open = stalls::running_ms(state, closed_ms) <= periods::dispute_ms(state);
    let all = state.earnings.locked_in(job).iter().copied();
    let (waiting, due): (Vec<_>, Vec<_>) =
        all.partition(|payment| is_open || awaits_verdict(state, job, payment.work));
    if !waiting.is_empty() {
        state.timers.set(ctx.now_ms.saturating_add(RECHECK_MS), Timer::LockedPay(job));
    }
    if !due.is_empty() {
        state.earnings.set_locked(job, waiting);
    }
    for payment in due {
        let is_wrong = |machine| state.machines.get(&machine).is_some_and(|row| row.proven_wrong());
        match payment.work.machine() {
            Some(machine) if is_wrong(machine) => refund(state, ctx, job, payment),
            Some(machine) => pay_machine(state, ctx, job, payment, machine),
            None => job_holds::pay_locked(state, ctx, job, payment, payment.owner),
        }
    }
}

fn awaits_verdict(state: &State, job: JobId, work: PaidWork) -> bool {
    match work.machine() {
        Some(machine) => {
            state.disputes.involving(machine).any(|row| row.job == job && row.verdict.is_none())
        }
        None => state.verification(job).is_some_and(|row| row.open > 0),
    }
}

/// Pays the owner's payout account, after withholding the shares for the machine's deposit and for the
/// owner's debts.
fn pay_machine(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    payment: LockedPayment,
    machine: MachineId,
) {
    let LockedPayment { owner, amount, .. } = payment;
    let deposit = stakes::withheld_share(state, machine, amount);
    let debt = debts::withheld_share(state, owner, amount.saturating_sub(deposit));
    let (payee, withheld) =
        (keys::payee(state, owner), deposit.checked_add(debt).unwrap_or(amount));
    let own = if payee == owner { amount } else { withheld };
    for (to, amount) in [(owner, own), (payee, amount.saturating_sub(own))] {
        job_holds::pay_locked(state, ctx, job, LockedPayment { amount, ..payment }, to);
    }
    stakes::add_to_deposit(state, ctx, owner, machine, deposit);
    debts::repay(state, ctx, owner, debt);
    let payout = Payout { machine, payee, amount, deposit: withheld };
    pool_fees::on_pay(state, ctx, payout, Earning::Job(job));
    let fee = charged_fee(state, job, amount);
    rewards::subsidise(state, ctx, owner, machine, fee, Reference::Job(job));
}

/// Returns the fee that a training has paid on an amount. Replays can exhaust a hold before its fee is
/// charged, and a buyer that rents its own machines would then collect a subsidy for nothing.
fn charged_fee(state: &State, job: JobId, amount: Money) -> Money {
    let Some((row, hold)) = state.jobs.get(&job).zip(state.hold(job)) else { return Money::ZERO };
    let is_charged = hold.paid.fee_paid(row.fee_bp) == Some(hold.fees);
    amount.fee_paid(row.fee_bp).filter(|_| is_charged).unwrap_or_default()
}

fn refund(state: &mut State, ctx: &mut Context, job: JobId, payment: LockedPayment) {
    if !payment.amount.is_zero() {
        job_holds::refund_locked(state, ctx, job, payment);
        let amount = InMai(payment.amount);
        let text = format!("{amount} MAI of locked pay for job {job} is refunded to the buyer.");
        ctx.event("job.pay_returned", job, text);
    }
}

/// Refunds the locked royalty of a listing to the job's buyer, up to this amount.
pub(crate) fn refund_royalty(
    state: &mut State,
    ctx: &mut Context,
    (job, listing): (JobId, ListingId),
    amount: Money,
) {
    let mut payments = state.earnings.locked_in(job).to_vec();
    let Some(payment) = payments.iter_mut().find(|of| of.work == PaidWork::Royalty(listing)) else {
        return;
    };
    let refunded = LockedPayment { amount: amount.at_most(payment.amount), ..*payment };
    payment.amount = payment.amount.saturating_sub(refunded.amount);
    state.earnings.set_locked(job, payments);
    refund(state, ctx, job, refunded);
}

/// Ends the lock on a machine's pay for a job, and returns the amount. The money stays on its owner's
/// hold, and the caller must account for it from then on.
pub(crate) fn take(state: &mut State, job: JobId, machine: MachineId) -> Money {
    let all = state.earnings.locked_in(job).iter().copied();
    let (taken, others): (Vec<_>, Vec<_>) = all.partition(|of| of.work.machine() == Some(machine));
    state.earnings.set_locked(job, others);
    taken.iter().fold(Money::ZERO, |sum, of| sum.checked_add(of.amount).unwrap_or(Money::MAX))
}

/// Checks that only closed jobs of a backed network have locked payments, and that each has a timer.
pub(crate) fn check(state: &State) -> Result<(), String> {
    state.earnings.locked.iter().try_for_each(|(job, _)| {
        let is_expected = state.is_backed() && state.closed_ms(*job).is_some();
        ensure(is_expected && state.timers.has(Timer::LockedPay(*job)), || {
            format!("the locked pay of job {job} will never be released")
        })
    })
}
