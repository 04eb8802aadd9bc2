//! Withdrawals that the chain has and the ledger lacks, and their reconciliation.
//!
//! Such a withdrawal was either made in the time that a restore has lost, or signed with stolen keys. The
//! ledger cannot tell which, so it holds the named account's money and leaves the decision to the
//! administrators.

use super::{
    limits::RECONCILED_MAX,
    status,
    withdrawals::{memo, money},
};
use crate::{
    context::Context,
    ids::{AccountId, hex},
    ledger,
    money::{InMai, Money},
    outcome::{Detail, Refusal},
    rows::{
        accounts::AccountRole,
        reserve::{Stage, Terms, Unexplained, WithdrawalRow},
    },
    state::State,
};

/// Records the request of an unknown withdrawal, and holds its account's money as far as it has any.
pub(super) fn open(state: &mut State, ctx: &mut Context, event: u64, terms: Terms, due_s: u64) {
    let amount = money(state, terms.amount_tokens);
    let held = amount.at_most(chargeable(state, terms.account));
    ledger::reserve::hold(state, ctx, (terms.account, held), &memo(&terms));
    let stage = Stage::Unexplained(Unexplained { event, due_s, held, is_paid: false });
    let (created_ms, release_ms) = (ctx.now_ms, ctx.now_ms);
    let sequence = state.reserve.next_sequence();
    let row = WithdrawalRow { terms, created_ms, release_ms, charged: Money::ZERO, stage };
    state.reserve.put(sequence, row);
    let head = state.reserve.head_mut();
    head.wants_pause |= head.restoring_until_s.is_none();
    let text = format!(
        "The reserve contract has accepted withdrawal {} of {} MAI from account {}, which the ledger \
         lacks.",
        hex(&terms.id),
        InMai(amount),
        terms.account
    );
    ctx.event("reserve.unexplained", terms.account, text);
}

/// Records that the contract has paid or voided an unexplained withdrawal, and that `left_tokens` have
/// left it for that. Only this amount remains to be reconciled.
pub(super) fn settle(
    state: &mut State,
    ctx: &mut Context,
    (sequence, row): (u64, WithdrawalRow),
    unexplained: Unexplained,
    left_tokens: u64,
) {
    let held = unexplained.held.at_most(money(state, left_tokens));
    let released = unexplained.held.saturating_sub(held);
    ledger::reserve::release(state, ctx, (row.terms.account, released), &memo(&row.terms));
    if left_tokens == 0 {
        state.reserve.remove(sequence);
        let text = format!("The unexplained withdrawal {} was cancelled.", hex(&row.terms.id));
        ctx.event("reserve.voided", row.terms.account, text);
        return drop_needless_pause(state);
    }
    let terms = Terms { amount_tokens: left_tokens, ..row.terms };
    let stage = Stage::Unexplained(Unexplained { held, is_paid: true, ..unexplained });
    state.reserve.put(sequence, WithdrawalRow { terms, stage, ..row });
}

/// Checks that the administrators can reconcile the withdrawals up to an event.
///
/// # Errors
/// Refuses with `not_backed` or `nothing_to_reconcile`.
pub(crate) fn check(state: &State, up_to_event: u64) -> Result<(), Refusal> {
    if !state.is_backed() {
        return Err(Refusal::NotBacked);
    }
    // An approval must not extend to events that its administrator could not have reviewed.
    let applied = state.reserve.head().event_count;
    if up_to_event > applied {
        return Err(Refusal::NothingToReconcile(Detail::new(format_args!(
            "the ledger has applied only {applied} events"
        ))));
    }
    let first = state.reserve.unexplained.first().filter(|(event, _)| **event <= up_to_event);
    first.map(|_| ()).ok_or_else(|| Refusal::NothingToReconcile(Detail::default()))
}

/// Accepts the unexplained withdrawals up to an event as part of the ledger's history. Unless the
/// accounts are spared, each one pays as much as it can. The rest comes out of the surplus, or is a
/// shortfall. [`check`] must have succeeded.
pub(crate) fn reconcile(
    state: &mut State,
    ctx: &mut Context,
    up_to_event: u64,
    spares_accounts: bool,
) {
    let chosen = state.reserve.unexplained.range(..=up_to_event).take(RECONCILED_MAX);
    let sequences: Vec<u64> = chosen.map(|(_, sequence)| *sequence).collect();
    let mut uncovered = Money::ZERO;
    for &sequence in &sequences {
        let Some(&row) = state.reserve.withdrawals.get(&sequence) else { continue };
        let Stage::Unexplained(Unexplained { due_s, held, is_paid, .. }) = row.stage else {
            continue;
        };
        let (account, amount) = (row.terms.account, money(state, row.terms.amount_tokens));
        let memo = memo(&row.terms);
        ledger::reserve::release(state, ctx, (account, held), &memo);
        // The account may have received money since the hold, such as earnings that were locked.
        let charged =
            if spares_accounts { Money::ZERO } else { amount.at_most(chargeable(state, account)) };
        ledger::reserve::burn(state, ctx, (account, charged), &memo);
        uncovered = uncovered.checked_add(amount.saturating_sub(charged)).unwrap_or(Money::MAX);
        if is_paid {
            state.reserve.remove(sequence);
        } else {
            let stage = Stage::Requested { due_s };
            state.reserve.put(sequence, WithdrawalRow { charged, stage, ..row });
        }
    }
    drop_needless_pause(state);
    let text = format!(
        "The administrators have reconciled {} withdrawals, of which no account has paid for {} MAI. \
         {} remain unexplained.",
        sequences.len(),
        InMai(uncovered),
        state.reserve.unexplained.len()
    );
    ctx.event("reserve.reconciled", [0; 20], text);
    status::announce_solvency(state, ctx);
}

/// Returns the money of an account that a withdrawal can have taken. A system account cannot withdraw.
fn chargeable(state: &State, account: AccountId) -> Money {
    let row = state.accounts.get(&account).filter(|row| row.role != AccountRole::System);
    row.map_or(Money::ZERO, |row| row.balance)
}

fn drop_needless_pause(state: &mut State) {
    if state.reserve.unexplained.is_empty() {
        state.reserve.head_mut().wants_pause = false;
    }
}
