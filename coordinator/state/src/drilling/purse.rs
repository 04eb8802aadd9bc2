//! Sponsored campaigns. The sponsor deposits the whole reward into a purse (the campaign's escrow)
//! at publication. Each machine with a verified unit is paid from the purse, and the remainder is
//! refunded.
//!
//! A purse is a reserved part of the campaigns budget. Neither epoch rewards (`rewards.rs`) nor
//! administrators' grants may spend it.

use crate::{
    command::drilling::PublishCampaign,
    context::{Context, MovementDetails},
    effect::{Cause, Reference},
    ids::CampaignId,
    ledger, limits,
    money::Money,
    outcome::Refusal,
    rows::{
        drilling::{CampaignFund, CampaignRow},
        ledger::Budget,
    },
    state::State,
};

/// The time in ms from a campaign's last unit to the closing of its purse. All disputes about units
/// have ended by then.
const CLOSED_AFTER_MS: u64 = 600_000;

impl State {
    /// Returns the escrow (purse) from which a sponsored benchmark campaign pays its machines.
    pub fn purse(&self, campaign: CampaignId) -> Option<&CampaignFund> {
        self.drilling.purses.get(&campaign)
    }
}

/// Returns the total of all purses, which is the reserved part of the campaigns budget.
pub(crate) fn pledged(state: &State) -> Money {
    let left = state.drilling.purses.iter().map(|(_, purse)| purse.left);
    left.fold(Money::ZERO, |sum, left| sum.checked_add(left).unwrap_or(Money::MAX))
}

/// Checks that the sponsor can afford the campaign's total reward.
///
/// # Errors
/// Returns `insufficient_funds` if the sponsor cannot.
pub(super) fn check(state: &State, cmd: &PublishCampaign) -> Result<(), Refusal> {
    if cmd.reward.is_zero() {
        return Ok(());
    }
    let total_reward = total_reward(cmd).ok_or(Refusal::InsufficientFunds)?;
    let spendable = cmd.sponsor.map_or(Money::ZERO, |sponsor| limits::spendable(state, sponsor));
    if spendable < total_reward { Err(Refusal::InsufficientFunds) } else { Ok(()) }
}

fn total_reward(cmd: &PublishCampaign) -> Option<Money> {
    cmd.reward.times(u64::from(cmd.units).saturating_mul(cmd.redundancy.into()))
}

/// Funds a campaign's purse. [`check`] must have passed on the same state.
pub(super) fn fill(
    state: &mut State,
    ctx: &mut Context,
    campaign: CampaignId,
    cmd: &PublishCampaign,
) {
    let (Some(sponsor), Some(total_reward)) =
        (cmd.sponsor, total_reward(cmd).filter(|total_reward| !total_reward.is_zero()))
    else {
        return;
    };
    let budget = Budget::Campaigns.account();
    ledger::pay(state, ctx, sponsor, budget, total_reward, about(campaign));
    state
        .drilling
        .purses
        .insert(campaign, CampaignFund { sponsor, each: cmd.reward, left: total_reward });
}

fn about<'a>(campaign: CampaignId) -> MovementDetails<'a> {
    let reference = Some(Reference::Campaign(campaign));
    MovementDetails { cause: Cause::Campaign, counterparty: None, reference, memo: None }
}

/// Refunds the remainder of finished campaigns' purses at the close of an epoch.
pub(crate) fn close(state: &mut State, ctx: &mut Context) {
    let finished = |row: &CampaignRow| {
        row.drawn >= row.units && ctx.now_ms >= row.drawn_ms.saturating_add(CLOSED_AFTER_MS)
    };
    let finished = state
        .drilling
        .purses
        .iter()
        .filter(|(id, _)| state.drilling.campaigns.get(id).is_none_or(finished));
    let finished: Vec<CampaignId> = finished.map(|(id, _)| *id).collect();
    for id in finished {
        let Some(purse) = state.drilling.purses.remove(&id) else { continue };
        if !purse.left.is_zero() {
            ledger::pay(
                state,
                ctx,
                Budget::Campaigns.account(),
                purse.sponsor,
                purse.left,
                about(id),
            );
        }
    }
}
