//! What admins can change, one arm each for whether it may be done now and for doing it.

pub(super) use crate::rows::admin::Action;

use super::{Policy, rights::Right};
use crate::{
    accounts::AccountRole,
    blocks,
    context::Context,
    drilling,
    effect::Effect,
    genesis::{ADMINS_MAX, FEE_BP_MAX},
    ids::{AccountId, ProposalId},
    ledger::{self},
    limits::Limits,
    money::InMai,
    nodes::{self, Standing},
    outcome::{Detail, Refusal},
    state::State,
};

impl Action {
    /// What it takes to propose it.
    pub(super) const fn right(&self) -> Right {
        match self {
            Action::AddNode { .. } | Action::PromoteNode(_) | Action::RemoveNode(_) | Action::SetNodeAddress { .. } => {
                Right::ProposeOperations
            }
            // Whoever pays for it himself may ask for it.
            Action::PublishCampaign(campaign) if !campaign.reward.is_zero() => Right::TakePart,
            Action::PublishCampaign(_) => Right::ProposeOperations,
            Action::SetFee(_)
            | Action::SetLimits { .. }
            | Action::SetRole { .. }
            | Action::SetThreshold(_)
            | Action::SwitchRules(_)
            | Action::SetMinimumBalance(_)
            | Action::SetStake(_)
            | Action::SetBlocks(_)
            | Action::SetPowerPolicy(_)
            | Action::Money { .. }
            | Action::SetDisagreement { .. } => Right::ProposeAnything,
        }
    }

    /// The action with its proposer as whoever pays for it, where it costs something.
    pub(super) fn by(mut self, proposer: AccountId) -> Self {
        if let Action::PublishCampaign(campaign) = &mut self {
            campaign.sponsor = Some(proposer);
        }
        self
    }

    /// Whether it could be done now.
    ///
    /// # Errors
    /// What forbids it.
    pub(super) fn check(&self, state: &State) -> Result<(), Refusal> {
        match self {
            Action::AddNode { key, grpc, web } => nodes::check_add(state, key, grpc, web),
            Action::PromoteNode(node) => nodes::check_promote(state, *node),
            Action::RemoveNode(node) => nodes::check_remove(state, *node),
            Action::SetNodeAddress { node, grpc, web } => nodes::check_move(state, *node, grpc, web),
            Action::SetFee(fee_bp) if *fee_bp > FEE_BP_MAX => Err(Refusal::BadFee),
            Action::SetFee(_)
            | Action::SetMinimumBalance(_)
            | Action::SetStake(_)
            | Action::SetPowerPolicy(_)
            | Action::SetDisagreement { .. } => Ok(()),
            Action::SetBlocks(policy) if state.genesis.allows_blocks(*policy) => Ok(()),
            Action::SetBlocks(_) => Err(Refusal::BadBlockShare),
            Action::SetLimits { account, limits } => check_limits(state, *account, limits.as_ref()),
            Action::SetRole { account, role } => check_role(state, *account, *role),
            Action::SetThreshold(threshold) => check_threshold(*threshold, state.administration.policy.admins),
            Action::PublishCampaign(campaign) => drilling::check_campaign(state, campaign).map(|_| ()),
            Action::SwitchRules(version) if Some(*version) != state.head.rules_version().checked_add(1) => {
                Err(Refusal::BadRulesVersion)
            }
            Action::SwitchRules(version) => nodes::check_announced(state, *version),
            Action::Money { deed, amount, reference } => ledger::issue::check(state, deed, *amount, reference),
        }
    }

    /// Does it for a proposal; [`Action::check`] has passed on this very state.
    ///
    /// # Errors
    /// `id_reused`, for a campaign whose id was made before; nothing has changed then.
    pub(super) fn perform(&self, state: &mut State, ctx: &mut Context, proposal: ProposalId) -> Result<(), Refusal> {
        match self {
            Action::AddNode { key, grpc, web } => nodes::add(state, ctx, *key, grpc, web),
            Action::PromoteNode(node) => nodes::set_standing(state, ctx, *node, Standing::Voter),
            Action::RemoveNode(node) => nodes::set_standing(state, ctx, *node, Standing::Removed),
            Action::SetNodeAddress { node, grpc, web } => nodes::set_address(state, ctx, *node, grpc, web),
            Action::SetFee(fee_bp) => {
                state.administration.policy.fee_bp = *fee_bp;
                ctx.event("policy.fee", [0; 20], format!("The fee is {fee_bp} basis points."));
            }
            Action::SetLimits { account, limits } => set_limits(state, ctx, *account, *limits),
            Action::SetRole { account, role } => set_role(state, ctx, *account, *role),
            Action::SetThreshold(threshold) => {
                state.administration.policy.admin_threshold = *threshold;
                ctx.event("policy.threshold", [0; 20], format!("{threshold} admins must approve."));
            }
            Action::PublishCampaign(campaign) => drilling::publish(state, ctx, campaign).map(|_| ())?,
            Action::SwitchRules(version) => {
                state.head.switch_rules(*version, ctx.index);
                ctx.event("policy.rules", [0; 20], format!("Rules version {version} is in effect."));
            }
            Action::SetMinimumBalance(amount) => {
                state.administration.policy.minimum_balance = *amount;
                ctx.event("policy.minimum", [0; 20], format!("Every account keeps {} MAI.", InMai(*amount)));
            }
            // It counts from each machine's next full hour on: nothing has to be computed anew.
            Action::SetPowerPolicy(policy) => {
                state.administration.policy.power = *policy;
                ctx.event("policy.power", [0; 20], format!("Power is put together {}.", policy.combination.as_str()));
            }
            Action::SetStake(amount) => {
                state.administration.policy.stake = *amount;
                ctx.event(
                    "policy.stake",
                    [0; 20],
                    format!("Each machine that is offered deposits {} MAI.", InMai(*amount)),
                );
            }
            Action::SetBlocks(policy) => {
                blocks::policy::set(state, *policy);
                ctx.effect(Effect::Block { everybody: true });
                ctx.event(
                    "policy.blocks",
                    [0; 20],
                    format!("Blocks get {} basis points of the emission.", policy.block_bp),
                );
            }
            Action::Money { deed, amount, reference } => {
                ledger::issue::perform(state, ctx, deed, *amount, reference, proposal);
            }
            Action::SetDisagreement { credit_the_right } => {
                state.administration.policy.credit_the_right = *credit_the_right;
                let who = if *credit_the_right { "those who were wrong lose" } else { "all lose" };
                ctx.event("policy.disagreement", [0; 20], format!("Where results of a unit differ, {who}."));
            }
        }
        Ok(())
    }
}

fn check_limits(state: &State, account: Option<AccountId>, limits: Option<&Limits>) -> Result<(), Refusal> {
    match (account, limits) {
        (None, None) => return Err(Refusal::BadLimits(Detail::new("the network's default must be named"))),
        (Some(account), _) if !state.accounts.contains(&account) => return Err(Refusal::UnknownAccount),
        (Some(_) | None, _) => {}
    }
    limits.map_or(Ok(()), Limits::check)
}

fn set_limits(state: &mut State, ctx: &mut Context, account: Option<AccountId>, limits: Option<Limits>) {
    match (account, limits) {
        (Some(account), Some(limits)) => {
            state.usage.set_own(account, Some(limits));
            ctx.event("policy.limits", account, format!("Account {account} has limits of its own."));
        }
        (Some(account), None) => {
            state.usage.set_own(account, None);
            ctx.event("policy.limits", account, format!("Account {account} has the network's limits."));
        }
        (None, limits) => {
            state.administration.policy.limits = limits.unwrap_or_default();
            ctx.event("policy.limits", [0; 20], "The network's limits have changed.");
        }
    }
}

/// The number of admins must go on reaching the threshold: otherwise nothing could ever be approved again.
fn check_role(state: &State, account: AccountId, role: AccountRole) -> Result<(), Refusal> {
    let row = state.accounts.get(&account).ok_or(Refusal::UnknownAccount)?;
    let bad = |what| Err(Refusal::BadRole(Detail::new(what)));
    let Policy { admins, admin_threshold, .. } = *state.administration.policy;
    match (row.role, role) {
        (AccountRole::System, _) => bad("system accounts keep theirs"),
        (_, AccountRole::System) => bad("nobody becomes a system account"),
        (now, role) if now == role => bad("the account has it already"),
        (_, AccountRole::Admin) if row.key.is_none() => bad("nobody has taken this account over yet"),
        (_, AccountRole::Admin) if admins as usize >= ADMINS_MAX => bad("there are 64 admins already"),
        (_, AccountRole::Auditor) if row.machines > 0 || row.open > 0 => Err(Refusal::NotIndependent),
        (AccountRole::Admin, _) => check_threshold(admin_threshold, admins.saturating_sub(1)),
        (AccountRole::User | AccountRole::Operator | AccountRole::Auditor, _) => Ok(()),
    }
}

fn check_threshold(threshold: u32, admins: u32) -> Result<(), Refusal> {
    if (1..=admins).contains(&threshold) { Ok(()) } else { Err(Refusal::BadThreshold) }
}

fn set_role(state: &mut State, ctx: &mut Context, account: AccountId, role: AccountRole) {
    let Some((before, row)) = state.accounts.set_role(&account, role) else { return };
    let text =
        format!("Account {account} is {} {} now.", if role == AccountRole::User { "a" } else { "an" }, row.role_name());
    let admins = &mut state.administration.policy.admins;
    if before == AccountRole::Admin {
        *admins = admins.saturating_sub(1);
    }
    if role == AccountRole::Admin {
        *admins = admins.saturating_add(1);
    }
    match role {
        AccountRole::Admin | AccountRole::Operator | AccountRole::Auditor => {
            state.administration.staff.insert(account, role)
        }
        AccountRole::User | AccountRole::System => state.administration.staff.remove(&account),
    };
    ctx.event("account.role", account, text);
}
