//! Time-driven work: what is due at a ledger time, done before the entry's commands, a bounded number an entry.
//!
//! Whatever is due but not reached keeps its place and is done first in the next entry. A timer is a hint: its handler
//! looks whether it still means something, so a timer that was not removed in time does no harm.

pub(crate) use crate::rows::time::Timer;

use crate::{
    admin, agreements, arrays, blocks, context::Context, drilling, jobs, ledger::two_phase, limits, market, power,
    rewards, stakes, state::State, verdicts,
};

/// Work that timers may be in one entry, by [`Timer::cost`]. Anyone may have thousands of offers lapse at once: they must
/// not keep leases and reveals waiting for minutes.
const WORK_PER_ENTRY_MAX: u32 = 8_192;

/// Does what is due when an entry of so many envelopes comes, within limits. Holds, remembered envelopes and buckets have lists of
/// their own, each with its limit.
pub(crate) fn run(state: &mut State, ctx: &mut Context, envelopes: usize) {
    let mut left = WORK_PER_ENTRY_MAX;
    while let Some((due_ms, timer)) = state.timers.first() {
        let Some(rest) = left.checked_sub(timer.cost()).filter(|_| due_ms <= ctx.now_ms) else { break };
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
            Timer::Lease { job, attempt } => jobs::deadlines::on_lease_due(state, ctx, job, attempt),
            Timer::Open { job, segment } => verdicts::on_open_due(state, ctx, job, segment),
            Timer::Job(job) => jobs::deadlines::on_due(state, ctx, job),
            Timer::Proposal(proposal) => admin::on_due(state, ctx, proposal),
            Timer::Agreement(agreement) => agreements::ending::on_due(state, ctx, agreement),
            Timer::Power(machine) => power::effective::on_due(state, ctx, machine),
            Timer::Weight(machine) => blocks::weights::on_due(state, ctx, machine),
            Timer::Inquiry(unit) => drilling::inquiry::on_due(state, ctx, unit),
            Timer::Stake(machine) => stakes::on_due(state, ctx, machine),
            Timer::Loan(user) => arrays::lending::look_again(state, user),
            Timer::Machine(machine) => {
                arrays::notice::mind_rent(state, ctx, machine);
                ctx.look_for_work(machine);
            }
        }
    }
    rewards::pay(state, ctx);
    two_phase::expire(state, ctx);
    state.windows.expire(ctx.now_ms, envelopes);
    limits::expire(state, ctx.now_ms);
}
