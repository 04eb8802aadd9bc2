//! Administration through proposals in the log. A proposal is executed by the approval command that
//! reaches the threshold. If the threshold is 1, an administrator's proposal is executed
//! immediately.
//!
//! An action's preconditions are checked when it is proposed and again when it is executed, because
//! the state may have changed in between. An approval that would execute an action that is no
//! longer valid is refused and not counted. Only approvals from accounts that are still
//! administrators count.

mod action;
pub(crate) mod oversight;
pub(crate) mod rights;
pub(crate) mod tables;

pub use crate::rows::admin::{Action, Policy, ProposalRow};

use crate::{
    command::{Approve, Propose, WithdrawProposal},
    context::Context,
    ids::{AccountId, ProposalId},
    outcome::{Outcome, Refusal},
    rows::{accounts::AccountRole, time::Timer},
    state::State,
};
use rights::Right;

/// The maximum number of proposals for administrative actions that may be open at once.
pub const PROPOSALS_OPEN_MAX: u64 = 64;
/// The maximum number of open proposals per account, so that one operator cannot use up the
/// network's limit.
pub const PROPOSALS_PER_ACCOUNT_MAX: usize = 16;
/// The maximum total number of open proposals from guests: ordinary users who want to sponsor a
/// benchmark (drilling) campaign.
pub const PROPOSALS_OF_GUESTS_MAX: usize = 16;
/// The maximum lifetime of a proposal for an administrative action, in ms (30 days).
pub const PROPOSAL_LIFE_MS_MAX: u64 = 2_592_000_000;

impl State {
    /// Returns the network policy that the administrators have set.
    pub fn policy(&self) -> &Policy {
        &self.administration.policy
    }

    /// Returns the open proposals in order of id.
    pub fn proposals(&self) -> impl Iterator<Item = &ProposalRow> {
        self.administration.proposals.iter().map(|(_, row)| row)
    }

    /// Returns the administrators, operators and auditors in order of id.
    pub fn staff(&self) -> impl Iterator<Item = (AccountId, AccountRole)> + '_ {
        self.administration.staff.iter().map(|(account, role)| (*account, *role))
    }
}

/// Creates a proposal for an administrative action.
pub(crate) fn propose(
    state: &mut State,
    ctx: &mut Context,
    proposer: AccountId,
    cmd: Propose,
) -> Outcome {
    let (action, expires_ms) = (cmd.action.with_sponsor(proposer), cmd.expires_ms);
    if let Err(refusal) = rights::check(state, proposer, action.required_right()) {
        return refusal.into();
    }
    if expires_ms <= ctx.now_ms || expires_ms > ctx.now_ms.saturating_add(PROPOSAL_LIFE_MS_MAX) {
        return Refusal::BadExpiry.into();
    }
    if let Err(refusal) = action.check(state) {
        return refusal.into();
    }
    let proposer_count = state.proposals().filter(|row| row.proposer == proposer).count();
    let is_guest = |account| rights::check(state, account, Right::ProposeOperations).is_err();
    let guest_limit_reached = is_guest(proposer)
        && state.proposals().filter(|row| is_guest(row.proposer)).count()
            >= PROPOSALS_OF_GUESTS_MAX;
    if state.administration.proposals.len() >= PROPOSALS_OPEN_MAX
        || proposer_count >= PROPOSALS_PER_ACCOUNT_MAX
        || guest_limit_reached
    {
        return Refusal::TooManyProposals.into();
    }
    let id = ProposalId(ctx.new_id("proposal"));
    if state.administration.proposals.contains(&id) {
        return Refusal::IdReused.into();
    }
    let approves = rights::check(state, proposer, Right::Approve).is_ok();
    let approvals = if approves { vec![proposer] } else { Vec::new() };
    let row = ProposalRow { id, proposer, action, approvals, created_ms: ctx.now_ms, expires_ms };
    if threshold_reached(state, &row.approvals) {
        return match row.action.perform(state, ctx, id) {
            Ok(()) => Outcome::created(id),
            Err(refusal) => refusal.into(),
        };
    }
    ctx.event("proposal.made", id, format!("Account {proposer} proposed {id}."));
    state.timers.set(expires_ms, Timer::Proposal(id));
    state.administration.proposals.insert(id, row);
    Outcome::created(id)
}

/// Approves a proposal, and executes it if the approval threshold is reached.
pub(crate) fn approve(
    state: &mut State,
    ctx: &mut Context,
    admin: AccountId,
    cmd: &Approve,
) -> Outcome {
    if let Err(refusal) = rights::check(state, admin, Right::Approve) {
        return refusal.into();
    }
    let Some(row) = state.administration.proposals.get(&cmd.proposal) else {
        return Refusal::UnknownProposal.into();
    };
    let mut approvals = row.approvals.clone();
    let new = match approvals.binary_search(&admin) {
        Ok(_) => false,
        Err(at) => {
            approvals.insert(at, admin);
            true
        }
    };
    if !threshold_reached(state, &approvals) {
        // A repeated approval has an effect only if the threshold was lowered in the meantime.
        if !new {
            return Refusal::AlreadyApproved.into();
        }
        if let Some(row) = state.administration.proposals.get_mut(&cmd.proposal) {
            row.approvals = approvals;
        }
        ctx.event(
            "proposal.approved",
            cmd.proposal,
            format!("Account {admin} approved proposal {}.", cmd.proposal),
        );
        return Outcome::DONE;
    }
    let action = row.action.clone();
    if let Err(refusal) =
        action.check(state).and_then(|()| action.perform(state, ctx, cmd.proposal))
    {
        return refusal.into();
    }
    close(state, cmd.proposal);
    ctx.event(
        "proposal.executed",
        cmd.proposal,
        format!("Proposal {} was executed.", cmd.proposal),
    );
    Outcome::DONE
}

/// Withdraws a proposal at its proposer's request.
pub(crate) fn withdraw(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    cmd: &WithdrawProposal,
) -> Outcome {
    let Some(row) = state.administration.proposals.get(&cmd.proposal) else {
        return Refusal::UnknownProposal.into();
    };
    if row.proposer != account {
        return Refusal::NotYourProposal.into();
    }
    close(state, cmd.proposal);
    ctx.event(
        "proposal.withdrawn",
        cmd.proposal,
        format!("Proposal {} was withdrawn.", cmd.proposal),
    );
    Outcome::DONE
}

/// Removes a proposal that has expired.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, proposal: ProposalId) {
    if state.administration.proposals.contains(&proposal) {
        close(state, proposal);
        ctx.event("proposal.lapsed", proposal, format!("Proposal {proposal} has lapsed."));
    }
}

fn close(state: &mut State, proposal: ProposalId) {
    if let Some(row) = state.administration.proposals.remove(&proposal) {
        state.timers.cancel(row.expires_ms, Timer::Proposal(proposal));
    }
}

fn threshold_reached(state: &State, approvals: &[AccountId]) -> bool {
    let counted = approvals
        .iter()
        .filter(|account| rights::check(state, **account, Right::Approve).is_ok())
        .count();
    counted >= state.administration.policy.admin_threshold as usize
}
