//! The voters' reports of the chain, and what the ledger concludes from a quorum of them: the era, the
//! next events, the contract's balance and the end of a restore.

use super::{
    events,
    limits::EVENTS_PER_REPORT_MAX,
    quorum::{reached_by_quorum, reporters, sorted},
    status::{announce_solvency, backing_of},
};
use crate::{
    command::reserve::ReportChain,
    context::Context,
    ids::{NodeId, hex},
    outcome::{Outcome, Refusal},
    plants::{InjectedBug, is_injected},
    rows::reserve::{ChainEvent, ChainEventKind, ReporterRow},
    state::State,
};
use std::ops::RangeInclusive;

/// The most by which the wait after a restore exceeds the lifetime of a signature, in seconds. It allows
/// for clocks that were ahead in the lost time.
const CLOCK_MARGIN_S_MAX: u64 = 300;

/// Stores a voter's report, and applies what a quorum now agrees on. Events that are already applied or
/// too far ahead are ignored, because the voter's view of the ledger may lag.
///
/// # Errors
/// Refuses with `signer_changed`.
pub(super) fn report(
    state: &mut State,
    ctx: &mut Context,
    voter: NodeId,
    report: ReportChain,
) -> Result<Outcome, Refusal> {
    // Each change of an address would replace the pending proposal of signers, and restart its delay.
    match state.reserve.addresses.get(&voter) {
        Some(known) if *known != report.signer => return Err(Refusal::SignerChanged),
        Some(_) => {}
        None => _ = state.reserve.addresses.insert(voter, report.signer),
    }
    let earlier = state.reserve.reporters.get(&voter).filter(|row| row.era == report.era);
    let mut row = ReporterRow {
        era: report.era,
        index: ctx.index,
        reported_ms: ctx.now_ms,
        ..earlier.cloned().unwrap_or_default()
    };
    // The events of the lost time must not be applied before the ledger knows that it was restored.
    if report.era == state.reserve.head().era {
        if let Some(seen) = report.observation {
            (row.observation, row.is_ahead) = (Some(seen), true);
            for number in votes_after(state, voter, seen.event_count).collect::<Vec<_>>() {
                state.reserve.votes.remove(&(number, voter));
            }
        }
        let window = window(state);
        for event in report.events {
            if window.contains(&event.number) {
                state.reserve.votes.insert((event.number, voter), event);
            } else if is_injected(InjectedBug::EventCreditedTwice)
                && let ChainEventKind::Swept { account, amount_tokens } = event.kind
            {
                events::credit(state, ctx, (account, amount_tokens), &event.transaction);
            }
        }
    }
    state.reserve.reporters.insert(voter, row);
    advance(state, ctx);
    Ok(Outcome::DONE)
}

/// Returns the numbers of the events for which the ledger stores reports.
pub(super) fn window(state: &State) -> RangeInclusive<u64> {
    let applied = state.reserve.head().event_count;
    applied.saturating_add(1)..=applied.saturating_add(EVENTS_PER_REPORT_MAX as u64)
}

/// Returns the numbers above `event_count` for which a voter has reported events. An observation with that
/// count retracts them, so that chain nodes that lie at different times cannot add up to a quorum.
pub(super) fn votes_after(
    state: &State,
    voter: NodeId,
    event_count: u64,
) -> impl Iterator<Item = u64> {
    let later = state.reserve.votes.range((event_count.saturating_add(1), NodeId(0))..);
    later.filter(move |((_, node), _)| *node == voter).map(|((number, _), _)| *number)
}

/// Applies what a quorum agrees on. This runs after each report, and whenever the voters or the
/// tolerance change, because the voters do not repeat their reports.
pub(crate) fn advance(state: &mut State, ctx: &mut Context) {
    if !state.is_backed() {
        return;
    }
    adopt_era(state, ctx);
    count_observations(state);
    if state.tolerates() == 0 {
        return;
    }
    while let Some(event) = take_agreed_event(state, ctx) {
        events::apply(state, ctx, event);
        count_observations(state);
    }
    agree_on_balance(state);
    finish_restore(state, ctx);
    announce_solvency(state, ctx);
}

/// Begins a restore if a quorum reports an era other than the ledger's.
fn adopt_era(state: &mut State, ctx: &mut Context) {
    let (own, quorum) = (state.reserve.head().era, state.reserve_quorum());
    let is_agreed = |era| reporters(state).filter(|row| row.era == era).count() >= quorum;
    let Some(era) = reporters(state).map(|row| row.era).find(|era| *era != own && is_agreed(*era))
    else {
        return;
    };
    let lifetime_s = backing_of(state).signature_lifetime_s;
    let wait_s = lifetime_s.saturating_add(lifetime_s.min(CLOCK_MARGIN_S_MAX));
    let until_s = (ctx.now_ms / 1_000).saturating_add(wait_s);
    state.reserve.clear_era();
    let head = state.reserve.head_mut();
    head.era = era;
    head.restoring_until_s = (!is_injected(InjectedBug::RestoreDoesNotWait)).then_some(until_s);
    let text = format!(
        "The cluster has begun era {}. Withdrawals wait at least {wait_s} s, until the chain has \
         finalised the expiry of all earlier signatures.",
        hex(&era)
    );
    ctx.event("reserve.restoring", [0; 20], text);
}

/// Evaluates the observations whose events are all applied. Each one is compared with the events at the
/// moment when the ledger has applied exactly those, so the voters need not observe the same block.
fn count_observations(state: &mut State) {
    let head = state.reserve.head();
    let voters = state.voters().filter_map(|node| {
        let row = state.reserve.reporters.get(&node.id).filter(|row| row.is_ahead)?;
        let seen = row.observation.filter(|seen| seen.event_count <= head.event_count)?;
        let offset_tokens =
            head.offset_of(seen.event_count, seen.balance_tokens).or(row.offset_tokens);
        let finalised_s = seen.block_time_s;
        Some((node.id, ReporterRow { is_ahead: false, finalised_s, offset_tokens, ..row.clone() }))
    });
    for (node, row) in voters.collect::<Vec<_>>() {
        state.reserve.reporters.insert(node, row);
    }
}

/// Returns the next event if a quorum of the current voters has reported it identically, and removes
/// all reports of it.
fn take_agreed_event(state: &mut State, ctx: &mut Context) -> Option<ChainEvent> {
    let (number, quorum) = (*window(state).start(), state.reserve_quorum());
    let vote = |node| Some((node, state.reserve.votes.get(&(number, node))?));
    let votes: Vec<(NodeId, &ChainEvent)> = state.voters().filter_map(|of| vote(of.id)).collect();
    let is_agreed = |event| votes.iter().filter(|(_, other)| *other == event).count() >= quorum;
    let agreed = votes.iter().map(|(_, event)| *event).find(|event| is_agreed(*event))?.clone();
    for (node, _) in votes.iter().filter(|(_, event)| **event != agreed) {
        let text = format!(
            "Node {node} has reported another version of the reserve contract's event {number}. \
             Its operator should check its chain node."
        );
        ctx.event("reserve.disagreement", [0; 20], text);
    }
    while let Some((&key, _)) = state.reserve.votes.first().filter(|((of, _), _)| *of == number) {
        state.reserve.votes.remove(&key);
    }
    Some(agreed)
}

/// Adopts the median of the observed balances. At least 2F + 1 voters contribute to it, so it lies
/// between the values of two honest ones.
fn agree_on_balance(state: &mut State) {
    let offsets = sorted(state, |row| row.offset_tokens);
    if offsets.len() >= state.reserve_quorum()
        && let Some(median) = offsets.get(offsets.len().saturating_sub(1) / 2)
    {
        state.reserve.head_mut().offset_tokens = *median;
    }
}

/// Ends a restore once no signature of the lost time can still cause an event that is not applied.
fn finish_restore(state: &mut State, ctx: &mut Context) {
    let Some(until_s) = state.reserve.head().restoring_until_s else { return };
    if reached_by_quorum(state, |row| row.finalised_s).is_some_and(|time_s| time_s > until_s) {
        state.reserve.head_mut().restoring_until_s = None;
        let text = format!(
            "The ledger has caught up with the reserve contract, and {} withdrawals are unexplained.",
            state.reserve.unexplained.len()
        );
        ctx.event("reserve.restored", [0; 20], text);
    }
}
