//! The rewards of a backed network. It has no emission, and its budgets hold real money, so nothing
//! leaves them unless the administrators have set a daily amount.
//!
//! The subsidy is available from the start of each UTC day. The rewards for drilling and for blocks accrue
//! with ledger time and not with epochs, whose pace the leader sets.

use crate::{
    context::Context,
    money::{InMai, Money},
    outcome::Refusal,
    rows::ledger::DailyRewards,
    state::State,
};
use matrixai_protocol::calendar::{DAY_MS, day_of};

impl State {
    /// Returns the daily rewards that the administrators of a backed network have set.
    pub fn daily_rewards(&self) -> DailyRewards {
        self.rewards.daily.get(&()).map(|(amounts, _)| *amounts).unwrap_or_default()
    }
}

/// Checks that the daily rewards can be changed in this way.
///
/// # Errors
/// Refuses with `not_backed` or `blocks_disabled`, in that order.
pub(crate) fn check(state: &State, change: &DailyRewards<Option<Money>>) -> Result<(), Refusal> {
    if !state.is_backed() {
        return Err(Refusal::NotBacked);
    }
    let rewards_blocks = change.blocks.is_some_and(|amount| !amount.is_zero());
    if rewards_blocks && !state.has_blocks() { Err(Refusal::BlocksDisabled) } else { Ok(()) }
}

/// Changes the amounts that are given. They accrue from now on, and today's subsidies so far count
/// against the new amount.
pub(crate) fn set(state: &mut State, ctx: &mut Context, change: &DailyRewards<Option<Money>>) {
    restart_accrual(state, ctx.now_ms);
    let old = state.daily_rewards();
    let new = DailyRewards {
        subsidy: change.subsidy.unwrap_or(old.subsidy),
        campaigns: change.campaigns.unwrap_or(old.campaigns),
        blocks: change.blocks.unwrap_or(old.blocks),
    };
    let spent = old.subsidy.saturating_sub(state.rewards.budgets.subsidy_left);
    state.rewards.budgets.subsidy_left = new.subsidy.saturating_sub(spent);
    state.rewards.daily.insert((), (new, ctx.now_ms));
    let [subsidy, campaigns, blocks] = [new.subsidy, new.campaigns, new.blocks].map(InMai);
    let text = format!(
        "The daily rewards are {subsidy} MAI for subsidies, {campaigns} MAI for drilling and {blocks} MAI \
         for blocks."
    );
    ctx.event("policy.rewards", [0; 20], text);
}

/// Returns the part of a daily amount that has accrued in the epoch that is closing. A longer outage of
/// the cluster counts as one day.
pub(crate) fn accrued(state: &State, daily: Money) -> Money {
    let since_ms = state.rewards.daily.get(&()).map_or(u64::MAX, |(_, since_ms)| *since_ms);
    daily.part(state.now_ms().saturating_sub(since_ms).min(DAY_MS), DAY_MS)
}

/// Lets the rewards accrue anew from now, and renews the subsidy if a UTC day has begun.
pub(crate) fn restart_accrual(state: &mut State, now_ms: u64) {
    let Some((amounts, since_ms)) = state.rewards.daily.get_mut(&()) else { return };
    if day_of(std::mem::replace(since_ms, now_ms)) != day_of(now_ms) {
        state.rewards.budgets.subsidy_left = amounts.subsidy;
    }
}
