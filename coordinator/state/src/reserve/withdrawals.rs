//! Withdrawals, from the burning of their money to their payment or their refund.

use super::{
    limits::{OPEN_MAX, OPEN_PER_ACCOUNT_MAX},
    status::{backing_of, check_accepts_withdrawals},
};
use crate::{
    context::Context,
    effect::{Cause, Memo},
    ids::{AccountId, hex},
    ledger, limits,
    money::{InMai, Money},
    outcome::{Outcome, Refusal},
    rows::{
        reserve::{EvmAddress, Stage, Terms, WithdrawalRow},
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::sha256;

/// The time between the releases of two parts of a withdrawal, which is the period of the contract's cap.
const PART_INTERVAL_MS: u64 = 86_400_000;

/// Burns an account's money and queues it for payment.
///
/// # Errors
/// Refuses with `bad_receiver`, `bad_withdrawal`, `reserve_halted`, `insufficient_funds` or
/// `too_many_withdrawals`, in that order.
pub(super) fn withdraw(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    amount: Money,
    receiver: EvmAddress,
) -> Result<Outcome, Refusal> {
    backing_of(state).check_receiver(receiver)?;
    let parts = backing_of(state).split(amount)?;
    check_accepts_withdrawals(state)?;
    if limits::spendable(state, account) < amount {
        return Err(Refusal::InsufficientFunds);
    }
    if parts.len() as u64 > free_parts(state, account) {
        return Err(Refusal::TooManyWithdrawals);
    }
    let mut first = None;
    for (number, amount_tokens) in (0_u64..).zip(parts) {
        let sequence = state.reserve.next_sequence();
        // A restored ledger uses a sequence number again, and even an era if one backup is restored
        // twice. The time distinguishes the new withdrawal from the lost one.
        let id = sha256(&[
            b"MatrixAI/withdrawal/v1",
            &state.cluster_id,
            &state.reserve.head().era,
            &sequence.to_le_bytes(),
            &account.0,
            &receiver,
            &amount_tokens.to_le_bytes(),
            &ctx.now_ms.to_le_bytes(),
        ]);
        let terms = Terms { id, account, receiver, amount_tokens };
        let charged = money(state, amount_tokens);
        let release_ms = ctx.now_ms.saturating_add(number.saturating_mul(PART_INTERVAL_MS));
        ledger::reserve::burn(state, ctx, (account, charged), &memo(&terms));
        let (created_ms, stage) = (ctx.now_ms, Stage::Unrequested);
        state
            .reserve
            .put(sequence, WithdrawalRow { terms, created_ms, release_ms, charged, stage });
        if release_ms > ctx.now_ms {
            state.timers.set(release_ms, Timer::Reserve);
        }
        first = first.or_else(|| id.first_chunk().copied());
    }
    let text =
        format!("Account {account} withdraws {} MAI to 0x{}.", InMai(amount), hex(&receiver));
    ctx.event("reserve.withdrawal", account, text);
    Ok(Outcome::Done { id: first })
}

/// Returns the number of parts that an account may add to its open withdrawals.
pub(super) fn free_parts(state: &State, account: AccountId) -> u64 {
    let open = state.reserve.of_account(account, 0).take(OPEN_PER_ACCOUNT_MAX).count();
    let of_account = OPEN_PER_ACCOUNT_MAX.saturating_sub(open) as u64;
    of_account.min(OPEN_MAX.saturating_sub(state.reserve.withdrawals.len()))
}

/// Closes a withdrawal that the contract will never pay, and refunds it less the fee that has left the
/// contract.
pub(super) fn refund(
    state: &mut State,
    ctx: &mut Context,
    (sequence, row): (u64, WithdrawalRow),
    fee_tokens: u64,
) {
    state.reserve.remove(sequence);
    let Terms { id, account, .. } = row.terms;
    // Pay-ins stop at half of the limit, so only the refunds of 5 · 10^17 MAI could exhaust it.
    let mintable = Money::MAX.saturating_sub(state.minted());
    let amount = row.charged.saturating_sub(money(state, fee_tokens)).at_most(mintable);
    let memo = memo(&row.terms);
    ledger::reserve::mint(state, ctx, (account, amount), Cause::WithdrawalRefund, &memo);
    let text = format!(
        "Withdrawal {} will never be paid, and account {account} got {} MAI back.",
        hex(&id),
        InMai(amount)
    );
    ctx.event("reserve.voided", account, text);
}

/// Converts an amount of the token's smallest units to money.
pub(super) fn money(state: &State, tokens: u64) -> Money {
    backing_of(state).money(tokens.into())
}

/// Returns the memo of a withdrawal's lines in a statement.
pub(super) fn memo(terms: &Terms) -> Memo {
    Memo::from(format!("{} to 0x{}", hex(&terms.id), hex(&terms.receiver)).as_str())
}
