//! Attributes jobs, orders, rentals and volumes to the member and the project that have created them.

use crate::{
    context::{Actor, Context},
    ids::{AccountId, JobId},
    outcome::Refusal,
    rows::access::{Attribution, MemberNumber, MemberRole, OWN_KEY},
    state::State,
};

/// Returns the actor of a command, or `None` for an account's own key without a team or a project.
pub(crate) fn actor(
    state: &State,
    account: AccountId,
    member: MemberNumber,
    project: &str,
) -> Option<Actor> {
    let in_team = state.access.is_team(account);
    (in_team || !project.is_empty()).then(|| {
        let name = state.member(member).map(|row| row.name.clone()).unwrap_or_default();
        let project = project.to_owned();
        Actor {
            account,
            attribution: Attribution { member, name, project, in_team, inherited: None },
        }
    })
}

/// Returns the actor that submits the next run of a recurring job.
///
/// # Errors
/// Refuses if the account is suspended, or if the job's member could not submit it now.
pub(crate) fn of_schedule(
    state: &State,
    account: AccountId,
    template: JobId,
) -> Result<Option<Actor>, Refusal> {
    if state.is_suspended(account) {
        return Err(Refusal::AccountSuspended);
    }
    let member = state.submitter(template);
    if member != OWN_KEY {
        let row = state.member(member).ok_or(Refusal::KeyRevoked)?;
        if row.keys.iter().all(|key| key.expires_ms <= state.now_ms()) {
            return Err(Refusal::KeyExpired);
        }
        if row.terms.role < MemberRole::Submit {
            return Err(Refusal::BeyondRole(Default::default()));
        }
    }
    let project = state.attribution(template).map_or("", |of| &of.project);
    Ok(actor(state, account, member, project))
}

/// Lets a retry keep the project of its earlier job, and its secrets if the actor manages that job.
pub(crate) fn continue_job(state: &State, ctx: &mut Context, account: AccountId, earlier: JobId) {
    if state.owner_of(earlier) != Some(account) {
        return;
    }
    let before = state.attribution(earlier).cloned().unwrap_or_default();
    let mut own = ctx.actor.take().map(|actor| actor.attribution).unwrap_or_default();
    if own.project.is_empty() {
        own.project = before.project;
    }
    if state.outranks_or_is(own.member, before.member) {
        own.inherited = before.inherited.or(Some(before.member)).filter(|of| *of != own.member);
    }
    ctx.actor = (own != Attribution::default()).then_some(Actor { account, attribution: own });
}

/// Attributes a new job to the command's actor.
pub(crate) fn record_job(state: &mut State, ctx: &Context, job: JobId) {
    if let Some(actor) = &ctx.actor {
        state.access.jobs.insert(job, actor.attribution.clone());
    }
}

/// Attributes a new order or volume to the command's actor.
pub(crate) fn record(state: &mut State, ctx: &Context, id: [u8; 20]) {
    if let Some(actor) = &ctx.actor {
        state.access.others.insert(id, actor.attribution.clone());
    }
}

/// Gives an agreement the attribution of its order, or a replacement order that of its agreement.
pub(crate) fn inherit(state: &mut State, from: [u8; 20], to: [u8; 20]) {
    if let Some(attribution) = state.access.others.get(&from).cloned() {
        state.access.others.insert(to, attribution);
    }
}

/// Removes the attribution of an order, an agreement or a volume that leaves the state.
pub(crate) fn forget(state: &mut State, id: [u8; 20]) {
    if !state.access.others.is_empty() {
        state.access.others.remove(&id);
    }
}
