//! Timer-driven work. A bounded number of the timers that are due at a log entry's time fire before
//! its commands.
//!
//! Due timers that exceed the budget fire first in the next entry. A timer is only a hint: its
//! handler checks whether it still applies, so a stale timer does no harm.

use crate::{
    admin, agreements, arrays, blocks, context::Context, disputes, drilling, jobs,
    ledger::two_phase, limits, market, nodes, pools, power, records::retire, rewards,
    rows::time::Timer, stakes, state::State, steps, verdicts,
};

/// The budget for timers in one log entry, in units of [`Timer::cost`]. It is large because anyone
/// can make thousands of offers expire at once, and they must not delay lease and reveal timers for
/// minutes.
const WORK_PER_ENTRY_MAX: u32 = 8_192;

/// Fires the timers that are due before a log entry with this many envelopes, within the budget.
/// Holds, deduplication records and rate limit buckets have their own expiry lists, each with its
/// own limit.
pub(crate) fn run(state: &mut State, ctx: &mut Context, envelopes: usize) {
    let mut left = WORK_PER_ENTRY_MAX;
    while let Some((due_ms, timer)) = state.timers.first() {
        let Some(rest) = left.checked_sub(timer.cost()).filter(|_| due_ms <= ctx.now_ms) else {
            break;
        };
        left = rest;
        state.timers.cancel(due_ms, timer);
        match timer {
            Timer::Offer(offer) => market::book::on_offer_due(state, ctx, offer),
            Timer::Order(order) => market::deadlines::on_order_due(state, ctx, order),
            Timer::Drill { unit, machine, attempt } => {
                drilling::unit_leases::on_lease_due(state, ctx, unit, machine, attempt)
            }
            Timer::Reveal(unit) => drilling::decide::on_reveal_due(state, ctx, unit),
            Timer::Lease { job, attempt } if state.arrays.contains(&job) => {
                arrays::outages::on_due(state, ctx, job, attempt);
                arrays::lost_leases::on_lease_due(state, ctx, job, attempt)
            }
            Timer::Job(job) if state.arrays.contains(&job) => arrays::due::on_due(state, ctx, job),
            Timer::Job(job) if state.steps.contains(&job) => {
                steps::progress::advance(state, ctx, job)
            }
            Timer::Lease { job, attempt } => {
                jobs::deadlines::on_lease_due(state, ctx, job, attempt)
            }
            Timer::Open { job, segment } => verdicts::on_open_due(state, ctx, job, segment),
            Timer::Job(job) => jobs::deadlines::on_due(state, ctx, job),
            Timer::Checks(job) => arrays::verifiers::advance(state, ctx, job),
            Timer::Dispute(dispute) => disputes::hearings::on_due(state, ctx, dispute),
            Timer::Escrow(dispute) => disputes::escrow::review(state, ctx, dispute),
            Timer::Promotion(node) => nodes::tolerance::on_promotion_due(state, ctx, node),
            Timer::Proposal(proposal) => admin::on_due(state, ctx, proposal),
            Timer::Agreement(agreement) => agreements::ending::on_due(state, ctx, agreement),
            Timer::Power(machine) => power::effective::on_due(state, ctx, machine),
            Timer::Weight(machine) => blocks::weights::on_due(state, ctx, machine),
            Timer::Inquiry(unit) => drilling::inquiry::on_due(state, ctx, unit),
            Timer::Stake(machine) => stakes::on_due(state, ctx, machine),
            Timer::Pool(operator) => pools::commands::refresh_offers(state, ctx, operator),
            Timer::Affiliation(owner) => pools::departure::on_affiliation_due(state, owner),
            Timer::Loan(user) => arrays::lending::wake_machines(state, user),
            Timer::KeyExpiry(_) | Timer::Reserve => {}
            Timer::LockedPay(job) => crate::earning::locked::on_due(state, ctx, job),
            Timer::Retire(retiree, ended_ms) => {
                let rows = retire::examine(state, ctx, retiree, ended_ms);
                left = left.saturating_sub(u32::try_from(rows).unwrap_or(u32::MAX));
            }
            Timer::Machine(machine) => {
                arrays::grace::check_rental_end(state, ctx, machine);
                ctx.schedule_machine(machine);
            }
        }
    }
    rewards::pay(state, ctx);
    two_phase::expire(state, ctx);
    state.windows.expire(ctx.now_ms, envelopes);
    limits::expire(state, ctx.now_ms);
}
