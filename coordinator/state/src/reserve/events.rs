//! Applies the reserve contract's finalised events. No event can be refused, because it has already
//! happened and later ones wait behind it.

use super::{automatic, status::hash_events, unexplained, wire, withdrawals};
use crate::{
    context::Context,
    effect::{Cause, Memo},
    ids::{AccountId, Hash, hex},
    ledger,
    money::{InMai, Money},
    rows::{
        accounts::{AccountRole, AccountRow},
        reserve::{ChainEvent, ChainEventKind, Stage, Terms, WithdrawalRow},
    },
    state::State,
};

/// Applies the event that follows the applied ones.
pub(super) fn apply(state: &mut State, ctx: &mut Context, event: ChainEvent) {
    let head = state.reserve.head_mut();
    (head.event_count, head.event_block) = (event.number, event.block);
    head.events_hash = hash_events(&head.events_hash, &wire::event(&event));
    match event.kind {
        ChainEventKind::Swept { account, amount_tokens } => {
            head.paid_in_tokens = head.paid_in_tokens.saturating_add(amount_tokens.into());
            credit(state, ctx, (account, amount_tokens), &event.transaction);
        }
        ChainEventKind::Requested { terms, due_s, .. } => {
            on_requested(state, ctx, event.number, terms, due_s);
        }
        ChainEventKind::Paid(id) => on_paid(state, ctx, &id),
        ChainEventKind::Voided { id, fee_tokens } => {
            head.paid_out_tokens = head.paid_out_tokens.saturating_add(fee_tokens.into());
            on_voided(state, ctx, &id, fee_tokens);
        }
        ChainEventKind::SignersProposed { signers, due_s } => {
            let text = format!(
                "A set of {} signers with a threshold of {} was proposed to the reserve contract.",
                signers.signers.len(),
                signers.threshold
            );
            head.proposal = Some((signers, due_s));
            head.proposals = head.proposals.saturating_add(1);
            ctx.event("reserve.signers", [0; 20], text);
        }
        ChainEventKind::SignersChanged(signers) => {
            (head.signers, head.proposal) = (signers, None);
            ctx.event("reserve.signers", [0; 20], "The reserve contract has new signers.");
        }
        ChainEventKind::SignersCancelled => {
            head.proposal = None;
            let text = "The guardians have cancelled the proposal of signers.";
            ctx.event("reserve.signers", [0; 20], text);
        }
        ChainEventKind::SignerRemoved(signer) => {
            head.signers.signers.retain(|other| *other != signer);
            head.proposal = None;
            state.reserve.banned.insert(signer, ());
            let text = format!("The guardians have removed the signer 0x{}.", hex(&signer));
            ctx.event("reserve.signers", [0; 20], text);
        }
        ChainEventKind::PauseChanged(true) => {
            (head.is_paused, head.wants_pause) = (true, false);
            head.pauses = head.pauses.saturating_add(1);
            ctx.event("reserve.paused", [0; 20], "A signer has paused the reserve contract.");
        }
        ChainEventKind::PauseChanged(false) => {
            head.is_paused = false;
            let text = "The guardians have resumed the reserve contract.";
            ctx.event("reserve.resumed", [0; 20], text);
        }
    }
}

/// Credits a pay-in, and creates its account if necessary.
pub(super) fn credit(
    state: &mut State,
    ctx: &mut Context,
    (named, amount_tokens): (AccountId, u64),
    transaction: &Hash,
) {
    // These three accounts can have no balance, and the administrators can return money from the treasury.
    let is_nominal = [AccountId::MINT, AccountId::BURN, AccountId::FAUCET].contains(&named);
    let account = if is_nominal { AccountId::TREASURY } else { named };
    let amount = withdrawals::money(state, amount_tokens);
    // Half of the limit on minting is left for refunds.
    if amount > Money::MAX.halved(1).saturating_sub(state.minted()) {
        let text = format!(
            "A pay-in to account {account} exceeds the maximum money supply, and counts as surplus."
        );
        return ctx.event("reserve.uncredited", account, text);
    }
    if !state.accounts.contains(&account) {
        state.accounts.open(AccountRow::new(account, None, AccountRole::User, ctx.now_ms));
        // An existing account can be claimed, so a pay-in would otherwise admit anybody.
        if state.requires_membership() {
            state.reserve.unadmitted.insert(account, ());
        }
        let text = format!("Account {account} was created by a pay-in.");
        ctx.event("account.created", account, text);
    }
    let memo = Memo::from(format!("0x{}", hex(transaction)).as_str());
    ledger::reserve::mint(state, ctx, (account, amount), Cause::PayIn, &memo);
    let text = format!("Account {account} has received a pay-in of {} MAI.", InMai(amount));
    ctx.event("reserve.paid_in", account, text);
}

fn on_requested(state: &mut State, ctx: &mut Context, event: u64, terms: Terms, due_s: u64) {
    match state.reserve.find(&terms.id) {
        // The contract accepts an id only once.
        Some((_, row)) if row.stage != Stage::Unrequested => {}
        Some((sequence, row)) if row.terms == terms => {
            state.reserve.put(sequence, WithdrawalRow { stage: Stage::Requested { due_s }, ..row });
            let text = format!("The reserve contract has accepted withdrawal {}.", hex(&terms.id));
            ctx.event("reserve.requested", terms.account, text);
        }
        // Stolen keys have used up this id for other terms, so the real withdrawal can never be paid.
        Some(found) => {
            withdrawals::refund(state, ctx, found, 0);
            unexplained::open(state, ctx, event, terms, due_s);
        }
        None => unexplained::open(state, ctx, event, terms, due_s),
    }
}

fn on_paid(state: &mut State, ctx: &mut Context, id: &Hash) {
    // Every payment follows a request, whose row stays until now.
    let Some((sequence, row)) = state.reserve.find(id) else { return };
    let total = &mut state.reserve.head_mut().paid_out_tokens;
    *total = total.saturating_add(row.unpaid_tokens().into());
    match row.stage {
        Stage::Unexplained(of) => {
            unexplained::settle(state, ctx, (sequence, row), of, row.terms.amount_tokens);
        }
        Stage::Unrequested | Stage::Requested { .. } => state.reserve.remove(sequence),
    }
    let text = format!("Withdrawal {} was paid to 0x{}.", hex(id), hex(&row.terms.receiver));
    ctx.event("reserve.paid", row.terms.account, text);
}

fn on_voided(state: &mut State, ctx: &mut Context, id: &Hash, fee_tokens: u64) {
    // The guardians can cancel an id that the ledger has never had.
    let Some((sequence, row)) = state.reserve.find(id) else { return };
    match row.stage {
        Stage::Unexplained(of) => unexplained::settle(state, ctx, (sequence, row), of, fee_tokens),
        Stage::Unrequested | Stage::Requested { .. } => {
            withdrawals::refund(state, ctx, (sequence, row), fee_tokens);
        }
    }
    // The refund would otherwise be withdrawn again and again, until the fees had used it up.
    let Terms { account, receiver, .. } = row.terms;
    if state.reserve.automatic.get(&account).is_some_and(|of| of.terms.receiver == receiver) {
        automatic::end(state, ctx, account, "a withdrawal to their receiver was voided");
    }
}
