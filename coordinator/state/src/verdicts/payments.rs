//! The payments of a training job, which convert its machines' lease times into money.

use crate::{
    accounting,
    accounts::keys,
    context::Context,
    earning::locked,
    effect::{Cause, Reference},
    ids::{AccountId, JobId, MachineId},
    ledger::{
        job_holds,
        pool_fees::{self, Payout},
    },
    money::Money,
    rewards,
    rows::{
        agreements::Earning,
        jobs::{JobRow, MemberStatus},
        ledger::{LockedPayment, PaidWork},
    },
    stakes,
    state::State,
};

/// One payment in the settlement of a training job, with its cause and its recipient.
struct Payment {
    cause: Cause,
    machine: MachineId,
    owner: AccountId,
    amount: Money,
}

/// Pays all machines from the job's hold, rounding down, and charges the fee on the total. The hold
/// covers every machine for the whole rental. If replays after the rental's end exceed that, the
/// last payments get what is left. A backed network locks the payments, and pays their subsidies only
/// when it releases them.
pub(crate) fn pay(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.jobs.get(&job) else { return };
    let (fee_bp, payments) = (row.fee_bp, payments(row));
    let mut total = Money::ZERO;
    let mut fees = Vec::new();
    for payment in payments {
        let pay = if state.is_backed() { lock_one } else { pay_one };
        let paid = pay(state, ctx, job, &payment);
        total = total.checked_add(paid).unwrap_or(Money::MAX);
        record_payment(state, job, &payment, paid);
        fees.push((payment.owner, payment.machine, paid.fee_paid(fee_bp).unwrap_or(Money::ZERO)));
    }
    let fee = total.fee_paid(fee_bp).unwrap_or(Money::ZERO);
    job_holds::fee_from_hold(state, ctx, job, fee);
    if state.is_backed() {
        return;
    }
    for (owner, machine, fee) in fees {
        rewards::subsidise(state, ctx, owner, machine, fee, Reference::Job(job));
    }
}

/// Locks one payment on the owner's account.
fn lock_one(state: &mut State, ctx: &mut Context, job: JobId, payment: &Payment) -> Money {
    let Payment { cause, machine, owner, amount } = *payment;
    let work =
        if cause == Cause::PayTraining { PaidWork::Training } else { PaidWork::Verification };
    let amount =
        locked::lock(state, ctx, job, LockedPayment { owner, work: work(machine), amount });
    accounting::assign_pay(state, job, machine, amount);
    amount
}

/// Makes one payment to the owner's payout account, after first topping up the machine's deposit.
fn pay_one(state: &mut State, ctx: &mut Context, job: JobId, payment: &Payment) -> Money {
    let Payment { cause, machine, owner, amount } = *payment;
    let payee = keys::payee(state, owner);
    let deposit = stakes::withheld_share(state, machine, amount);
    let own = if payee == owner { amount } else { deposit };
    let paid = job_holds::pay_from_hold(state, ctx, job, owner, own, cause);
    stakes::add_to_deposit(state, ctx, owner, machine, deposit.at_most(paid));
    let rest = job_holds::pay_from_hold(state, ctx, job, payee, amount.saturating_sub(own), cause);
    let amount = paid.checked_add(rest).unwrap_or(Money::MAX);
    accounting::assign_pay(state, job, machine, amount);
    pool_fees::on_pay(state, ctx, Payout { machine, payee, amount, deposit }, Earning::Job(job));
    amount
}

/// Returns a job's payments: training first, then verification, each in the job's order of
/// machines.
fn payments(row: &JobRow) -> Vec<Payment> {
    let rent = |price: Money, ms: u64| price.rent_paid(ms).unwrap_or(Money::MAX);
    let honest = || row.members.iter().filter(|member| member.status != MemberStatus::Guilty);
    let training = honest().map(|member| Payment {
        cause: Cause::PayTraining,
        machine: member.machine,
        owner: member.owner,
        amount: rent(member.price_per_hour, member.trained_ms.saturating_sub(member.unpaid_ms)),
    });
    let verification = honest().map(|member| Payment {
        cause: Cause::PayVerification,
        machine: member.machine,
        owner: member.owner,
        amount: rent(member.price_per_hour, member.verified_ms),
    });
    let outside =
        row.external_verifiers.iter().filter(|verifier| !verifier.guilty).map(|verifier| Payment {
            cause: Cause::PayVerification,
            machine: verifier.machine,
            owner: verifier.owner,
            amount: rent(verifier.price_per_hour, verifier.verified_ms),
        });
    training.chain(verification).chain(outside).collect()
}

/// Records a payment in the job's row.
fn record_payment(state: &mut State, job: JobId, payment: &Payment, paid: Money) {
    let Some(row) = state.jobs.get_mut_for_verdicts(&job) else { return };
    let add = |to: &mut Money| *to = to.checked_add(paid).unwrap_or(Money::MAX);
    if let Some(member) = row.member_mut(payment.machine) {
        let verified = payment.cause == Cause::PayVerification;
        return add(if verified {
            &mut member.paid_verification
        } else {
            &mut member.paid_training
        });
    }
    if let Some(verifier) =
        row.external_verifiers.iter_mut().find(|verifier| verifier.machine == payment.machine)
    {
        add(&mut verifier.paid);
    }
}
