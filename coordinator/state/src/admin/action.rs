//! Validation and execution of administrative actions.

use super::{oversight, rights::Right};
use crate::{
    blocks,
    context::Context,
    drilling,
    effect::Effect,
    genesis::{ADMINS_MAX, FEE_BP_MAX},
    ids::{AccountId, ProposalId},
    ledger,
    machines::presence,
    money::InMai,
    nodes,
    outcome::{Detail, Refusal},
    reserve::unexplained,
    rewards::daily,
    rows::{
        accounts::{AccountRole, Limits},
        admin::{Action, Policy},
        nodes::NodeMembership,
    },
    state::State,
};

impl Action {
    /// Returns the right that an account needs to propose this action.
    pub(super) const fn required_right(&self) -> Right {
        match self {
            Action::AddNode { .. }
            | Action::PromoteNode(_)
            | Action::RemoveNode(_)
            | Action::ReplaceNode { .. }
            | Action::AdmitAccounts(_)
            | Action::SuspendAccount { .. }
            | Action::CancelJobs(_)
            | Action::DrainMachine { .. }
            | Action::SetNodeAddress { .. } => Right::ProposeOperations,
            // Any participant may propose a benchmark campaign whose reward it pays itself.
            Action::PublishCampaign(campaign) if !campaign.reward.is_zero() => Right::Participate,
            Action::PublishCampaign(_) => Right::ProposeOperations,
            Action::SetFee(_)
            | Action::SetLimits { .. }
            | Action::SetRole { .. }
            | Action::SetThreshold(_)
            | Action::SwitchRules(_)
            | Action::SetMinimumBalance(_)
            | Action::SetStake(_)
            | Action::SetBlocks(_)
            | Action::RaiseTolerance(_)
            | Action::SetDisputeOutage(_)
            | Action::SetStoragePrice(_)
            | Action::SetRetirement(_)
            | Action::SetBudgets(_)
            | Action::SetPowerPolicy(_)
            | Action::PardonMachine(_)
            | Action::SetMembership(_)
            | Action::DeleteData { .. }
            | Action::SetPortal(_)
            | Action::Money { .. }
            | Action::ReconcileReserve { .. }
            | Action::SetRewards(_)
            | Action::SetDisagreement { .. } => Right::ProposeAnything,
        }
    }

    /// Returns the action with the proposer recorded as its sponsor, if the action costs money.
    pub(super) fn with_sponsor(mut self, proposer: AccountId) -> Self {
        if let Action::PublishCampaign(campaign) = &mut self {
            campaign.sponsor = Some(proposer);
        }
        self
    }

    /// Checks that the action can be executed in the current state.
    ///
    /// # Errors
    /// Returns the refusal for the first precondition that does not hold.
    pub(super) fn check(&self, state: &State) -> Result<(), Refusal> {
        match self {
            Action::AddNode { key, grpc, web } => nodes::check_add(state, key, (grpc, web), None),
            Action::ReplaceNode { node, key, grpc, web } => {
                nodes::replacement::check(state, *node, key, (grpc, web))
            }
            Action::PromoteNode(node) => nodes::check_promote(state, *node),
            Action::RemoveNode(node) => nodes::check_remove(state, *node),
            Action::SetNodeAddress { node, grpc, web } => {
                nodes::check_move(state, *node, grpc, web)
            }
            Action::SetFee(fee_bp) if *fee_bp > FEE_BP_MAX => Err(Refusal::BadFee),
            Action::SetFee(_)
            | Action::SetMinimumBalance(_)
            | Action::SetStake(_)
            | Action::SetPowerPolicy(_)
            | Action::SetDisputeOutage(_)
            | Action::SetRetirement(_)
            | Action::SetBudgets(_)
            | Action::AdmitAccounts(_)
            | Action::SetMembership(_)
            | Action::SetPortal(_)
            | Action::SetDisagreement { .. } => Ok(()),
            Action::SuspendAccount { account, .. } => oversight::check_suspension(state, *account),
            Action::SetStoragePrice(price) => state.check_storage_price(*price),
            Action::SetRewards(change) => daily::check(state, change),
            Action::ReconcileReserve { up_to_event, .. } => unexplained::check(state, *up_to_event),
            Action::CancelJobs(jobs) => oversight::check_cancellation(state, jobs),
            Action::DrainMachine { machine, .. } => oversight::check_drain(state, *machine),
            Action::DeleteData { jobs, volumes } => oversight::check_deletion(state, jobs, volumes),
            Action::SetBlocks(policy) if state.genesis.allows_blocks(*policy) => Ok(()),
            Action::PardonMachine(machine) => presence::check_pardon(state, *machine),
            Action::SetBlocks(_) => Err(Refusal::BadBlockShare),
            Action::SetLimits { account, limits } => check_limits(state, *account, limits.as_ref()),
            Action::SetRole { account, role } => check_role(state, *account, *role),
            Action::SetThreshold(threshold) => {
                check_threshold(*threshold, state.administration.policy.admins)?;
                nodes::tolerance::check_threshold(*threshold, state.tolerates())
            }
            Action::RaiseTolerance(tolerates) => nodes::tolerance::check_raise(state, *tolerates),
            Action::PublishCampaign(campaign) => {
                drilling::check_campaign(state, campaign).map(|_| ())
            }
            Action::SwitchRules(version)
                if Some(*version) != state.head.rules_version().checked_add(1) =>
            {
                Err(Refusal::BadRulesVersion)
            }
            Action::SwitchRules(version) => nodes::check_announced(state, *version),
            Action::Money { operation: deed, amount, reference } => {
                ledger::issue::check(state, deed, *amount, reference)
            }
        }
    }

    /// Executes the action for a proposal. [`Action::check`] must have succeeded on the same state.
    ///
    /// # Errors
    /// Refuses with `id_reused`, and changes nothing, if a new campaign's id already exists.
    pub(super) fn perform(
        &self,
        state: &mut State,
        ctx: &mut Context,
        proposal: ProposalId,
    ) -> Result<(), Refusal> {
        match self {
            Action::AddNode { key, grpc, web } => {
                nodes::add(state, ctx, *key, (grpc, web));
            }
            Action::ReplaceNode { node, key, grpc, web } => {
                nodes::replacement::begin(state, ctx, *node, *key, (grpc, web))
            }
            Action::PromoteNode(node) => nodes::tolerance::promote(state, ctx, *node),
            Action::RaiseTolerance(tolerates) => nodes::tolerance::raise(state, ctx, *tolerates),
            Action::RemoveNode(node) => {
                nodes::set_status(state, ctx, *node, NodeMembership::Removed)
            }
            Action::SetNodeAddress { node, grpc, web } => {
                nodes::set_address(state, ctx, *node, grpc, web)
            }
            Action::SetFee(fee_bp) => {
                state.administration.policy.fee_bp = *fee_bp;
                ctx.event("policy.fee", [0; 20], format!("The fee is {fee_bp} basis points."));
            }
            Action::SetLimits { account, limits } => set_limits(state, ctx, *account, *limits),
            Action::SetRole { account, role } => set_role(state, ctx, *account, *role),
            Action::SetThreshold(threshold) => {
                state.administration.policy.admin_threshold = *threshold;
                ctx.event(
                    "policy.threshold",
                    [0; 20],
                    format!("Proposals now need the approval of {threshold} admins."),
                );
            }
            Action::PublishCampaign(campaign) => {
                drilling::publish(state, ctx, campaign).map(|_| ())?
            }
            Action::SwitchRules(version) => {
                state.head.switch_rules(*version, ctx.index);
                ctx.event(
                    "policy.rules",
                    [0; 20],
                    format!("Rules version {version} is in effect."),
                );
            }
            Action::SetMinimumBalance(amount) => {
                state.administration.policy.minimum_balance = *amount;
                ctx.event(
                    "policy.minimum",
                    [0; 20],
                    format!("The minimum account balance is {} MAI.", InMai(*amount)),
                );
            }
            // The policy applies from each machine's next full hour, so nothing has to be
            // recomputed.
            Action::SetPowerPolicy(policy) => {
                state.administration.policy.power = *policy;
                ctx.event(
                    "policy.power",
                    [0; 20],
                    format!(
                        "The formula for computing power is now {}.",
                        policy.combination.as_str()
                    ),
                );
            }
            Action::SetStake(amount) => {
                state.administration.policy.stake = *amount;
                ctx.event(
                    "policy.stake",
                    [0; 20],
                    format!("Each offered machine requires a deposit of {} MAI.", InMai(*amount)),
                );
            }
            Action::SetStoragePrice(price) => state.set_storage_price(ctx, *price),
            Action::SetRewards(change) => daily::set(state, ctx, change),
            Action::SetRetirement(policy) => {
                state.records.set_policy(*policy);
                let text = format!("Closed jobs stay in memory for up to {} s.", policy.after_s);
                ctx.event("policy.retirement", [0; 20], text);
            }
            Action::SetBudgets(budgets) => {
                state.budgets.set_limits(*budgets);
                ctx.event("policy.budgets", [0; 20], "The budgets for state and log have changed.");
            }
            Action::SuspendAccount { account, resumes } => {
                oversight::suspend(state, ctx, *account, *resumes)
            }
            Action::AdmitAccounts(accounts) => oversight::admit(state, ctx, accounts),
            Action::SetMembership(is_required) => {
                oversight::change_membership(state, |of| of.is_required = *is_required);
                let text = if *is_required { "closed to all but its members" } else { "open" };
                ctx.event("policy.membership", [0; 20], format!("The network is {text}."));
            }
            Action::SetPortal(url) => {
                oversight::change_membership(state, |of| of.portal.clone_from(url));
                ctx.event("policy.portal", [0; 20], format!("The portal's URL is {url:?}."));
            }
            Action::ReconcileReserve { up_to_event, spares_accounts } => {
                unexplained::reconcile(state, ctx, *up_to_event, *spares_accounts)
            }
            Action::CancelJobs(jobs) => oversight::cancel_jobs(state, ctx, jobs),
            Action::DrainMachine { machine, resumes } => {
                oversight::drain(state, ctx, *machine, *resumes)
            }
            Action::DeleteData { jobs, volumes } => oversight::delete(state, ctx, jobs, volumes),
            Action::PardonMachine(machine) => presence::pardon(state, ctx, *machine),
            Action::SetDisputeOutage(outage_s) => {
                state.disputes.set_outage_s(*outage_s);
                let text = format!("A party to a dispute may be offline for {outage_s} s.");
                ctx.event("policy.dispute_outage", [0; 20], text);
            }
            Action::SetBlocks(policy) => {
                blocks::policy::set(state, *policy);
                ctx.effect(Effect::Block { everybody: true });
                let text = match (state.is_backed(), state.has_blocks()) {
                    (true, true) => "Blocks are enabled.".to_owned(),
                    (true, false) => "Blocks are disabled.".to_owned(),
                    (false, _) => {
                        format!("Blocks get {} basis points of the emission.", policy.block_bp)
                    }
                };
                ctx.event("policy.blocks", [0; 20], text);
            }
            Action::Money { operation: deed, amount, reference } => {
                ledger::issue::perform(state, ctx, deed, *amount, reference, proposal);
            }
            Action::SetDisagreement { credit_correct: credit_the_right } => {
                state.administration.policy.credit_correct = *credit_the_right;
                let consequence = if *credit_the_right {
                    "only the machines that were wrong lose their credit"
                } else {
                    "all of its machines lose their credit"
                };
                ctx.event(
                    "policy.disagreement",
                    [0; 20],
                    format!("When the results of a work unit differ, {consequence}."),
                );
            }
        }
        Ok(())
    }
}

fn check_limits(
    state: &State,
    account: Option<AccountId>,
    limits: Option<&Limits>,
) -> Result<(), Refusal> {
    match (account, limits) {
        (None, None) => {
            return Err(Refusal::BadLimits(Detail::new(
                "the network's default limits cannot be removed, only replaced",
            )));
        }
        (Some(account), _) if !state.accounts.contains(&account) => {
            return Err(Refusal::UnknownAccount);
        }
        (Some(_) | None, _) => {}
    }
    limits.map_or(Ok(()), Limits::check)
}

fn set_limits(
    state: &mut State,
    ctx: &mut Context,
    account: Option<AccountId>,
    limits: Option<Limits>,
) {
    match (account, limits) {
        (Some(account), Some(limits)) => {
            state.usage.set_custom(account, Some(limits));
            ctx.event(
                "policy.limits",
                account,
                format!("Account {account} now has custom limits."),
            );
        }
        (Some(account), None) => {
            state.usage.set_custom(account, None);
            ctx.event(
                "policy.limits",
                account,
                format!("Account {account} now has the network's default limits."),
            );
        }
        (None, limits) => {
            state.administration.policy.limits = limits.unwrap_or_default();
            ctx.event("policy.limits", [0; 20], "The network's default limits have changed.");
        }
    }
}

/// Checks a role change. The number of administrators must not fall below the approval threshold,
/// or no proposal could ever be approved again.
fn check_role(state: &State, account: AccountId, role: AccountRole) -> Result<(), Refusal> {
    let row = state.accounts.get(&account).ok_or(Refusal::UnknownAccount)?;
    let bad = |what| Err(Refusal::BadRole(Detail::new(what)));
    let Policy { admins, admin_threshold, .. } = *state.administration.policy;
    match (row.role, role) {
        (AccountRole::System, _) => bad("the role of a system account cannot be changed"),
        (_, AccountRole::System) => bad("an account cannot be made a system account"),
        (now, role) if now == role => bad("the account already has this role"),
        (_, AccountRole::Admin) if row.key.is_none() => {
            bad("the account's owner has not opened it yet")
        }
        (_, AccountRole::Admin) if state.is_suspended(account) => bad("the account is suspended"),
        (_, AccountRole::Admin) if admins as usize >= ADMINS_MAX => {
            bad("the network already has the maximum of 64 admins")
        }
        (_, AccountRole::Auditor) if row.machines > 0 || row.open > 0 => {
            Err(Refusal::NotIndependent)
        }
        (AccountRole::Admin, _) => check_threshold(admin_threshold, admins.saturating_sub(1)),
        (AccountRole::User | AccountRole::Operator | AccountRole::Auditor, _) => Ok(()),
    }
}

fn check_threshold(threshold: u32, admins: u32) -> Result<(), Refusal> {
    if (1..=admins).contains(&threshold) { Ok(()) } else { Err(Refusal::BadThreshold) }
}

fn set_role(state: &mut State, ctx: &mut Context, account: AccountId, role: AccountRole) {
    let Some((before, row)) = state.accounts.set_role(&account, role) else { return };
    let text = format!(
        "Account {account} is {} {} now.",
        if role == AccountRole::User { "a" } else { "an" },
        row.role_name()
    );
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
