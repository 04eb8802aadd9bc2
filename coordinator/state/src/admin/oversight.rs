//! The administrators' acts on other people's accounts, jobs, machines and data. None of them moves money,
//! and a deletion takes effect only once no dispute can need the data.

use super::rights::{self, Right};
use crate::{
    arrays::{self, lending},
    context::Context,
    ids::{AccountId, JobId, MachineId, VolumeId},
    jobs,
    machines::pause,
    outcome::{Detail, Outcome, Refusal},
    records::recall,
    rows::{
        access::Membership,
        accounts::{AccountRole, AccountRow},
    },
    state::State,
    steps,
    storage::{self, volumes},
};

/// Checks that an account can be suspended. Suspended administrators could never resume anybody.
pub(super) fn check_suspension(state: &State, account: AccountId) -> Result<(), Refusal> {
    match state.accounts.get(&account).ok_or(Refusal::UnknownAccount)?.role {
        AccountRole::System => Err(Refusal::SystemAccount),
        AccountRole::Admin => Err(Refusal::BadRole(Detail::new(
            "an administrator cannot be suspended; give it another role first",
        ))),
        AccountRole::User | AccountRole::Operator | AccountRole::Auditor => Ok(()),
    }
}

pub(super) fn suspend(state: &mut State, ctx: &mut Context, account: AccountId, resumes: bool) {
    if resumes {
        state.access.suspended.remove(&account);
        ctx.event("account.resumed", account, format!("Account {account} is no longer suspended."));
    } else {
        state.access.suspended.insert(account, ());
        let text = format!("The administrators have suspended account {account}.");
        ctx.event("account.suspended", account, text);
    }
}

/// Creates accounts without keys, which the holders of the keys can then claim.
pub(super) fn admit(state: &mut State, ctx: &mut Context, accounts: &[AccountId]) {
    for account in accounts {
        let is_new = !state.accounts.contains(account);
        if is_new {
            state.accounts.open(AccountRow::new(*account, None, AccountRole::User, ctx.now_ms));
        }
        if is_new || state.reserve.admit(account) {
            let text = format!("The administrators have admitted account {account}.");
            ctx.event("account.admitted", *account, text);
        }
    }
}

pub(super) fn change_membership(state: &mut State, change: impl FnOnce(&mut Membership)) {
    let mut membership = state.access.membership.get(&()).cloned().unwrap_or_default();
    change(&mut membership);
    state.access.membership.insert((), membership);
}

/// Cancels a job at the request of its owner, of the owner of a machine that it has borrowed, or of an
/// administrator who needs no other's approval.
pub(crate) fn cancel_job(
    state: &mut State,
    ctx: &mut Context,
    signer: AccountId,
    job: JobId,
) -> Outcome {
    let reason = if state.owner_of(job).is_none_or(|owner| owner == signer) {
        None
    } else if lending::runs_on_loan_from(state, job, signer) {
        Some("The owner of a machine that it had borrowed cancelled it.")
    } else if let Err(refusal) = check_sole_administrator(state, ctx, signer, Refusal::NotYourJob) {
        return refusal.into();
    } else {
        Some(BY_ADMINISTRATORS)
    };
    cancel(state, ctx, job, reason)
}

const BY_ADMINISTRATORS: &str = "The administrators cancelled it.";

/// Checks that an account's own key may act without a proposal. Anybody but an administrator gets `refusal`.
pub(crate) fn check_sole_administrator(
    state: &State,
    ctx: &Context,
    signer: AccountId,
    refusal: Refusal,
) -> Result<(), Refusal> {
    if ctx.member_of(signer).is_some() || rights::check(state, signer, Right::Approve).is_err() {
        Err(refusal)
    } else if state.policy().admin_threshold > 1 {
        Err(Refusal::NeedsProposal)
    } else {
        Ok(())
    }
}

/// Cancels a job of any kind. It is billed as if its owner had cancelled it, whatever the reason.
fn cancel(state: &mut State, ctx: &mut Context, job: JobId, reason: Option<&str>) -> Outcome {
    let of_training = reason.unwrap_or("Its owner cancelled it.");
    if state.arrays.contains(&job) {
        arrays::close::cancel(state, ctx, job, reason.unwrap_or_default())
    } else if state.steps.contains(&job) {
        steps::commands::cancel(state, ctx, job, of_training)
    } else {
        jobs::submit::cancel_job(state, ctx, job, of_training)
    }
}

/// Checks that at least one of these jobs is open. The others may have ended since the proposal.
pub(super) fn check_cancellation(state: &State, jobs: &[JobId]) -> Result<(), Refusal> {
    let is_open = |job: &JobId| state.owner_of(*job).is_some() && state.closed_ms(*job).is_none();
    if jobs.iter().any(is_open) { Ok(()) } else { Err(Refusal::JobClosed) }
}

pub(super) fn cancel_jobs(state: &mut State, ctx: &mut Context, jobs: &[JobId]) {
    for job in jobs {
        // A job that has closed, or whose last round is complete, needs no cancellation.
        drop(cancel(state, ctx, *job, Some(BY_ADMINISTRATORS)));
    }
}

pub(super) fn check_drain(state: &State, machine: MachineId) -> Result<(), Refusal> {
    let row = state.machine(machine).ok_or(Refusal::UnknownMachine)?;
    if row.revoked { Err(Refusal::MachineRevoked) } else { Ok(()) }
}

/// Pauses or resumes a machine at the request of its owner, or of an administrator who needs no other's
/// approval. An owner cannot resume a machine that the administrators have drained.
pub(crate) fn pause_machine(
    state: &mut State,
    ctx: &mut Context,
    signer: AccountId,
    (machine, is_paused): (MachineId, bool),
) -> Result<Outcome, Refusal> {
    let is_own = state.machine(machine).ok_or(Refusal::UnknownMachine)?.owner == signer;
    let is_drained = state.access.drained.contains(&machine);
    if is_own && (is_paused || !is_drained) {
        check_drain(state, machine)?;
        pause::set_by_owner(state, ctx, machine, is_paused);
    } else {
        let refusal = if is_own { Refusal::MachineDrained } else { Refusal::NotYourMachine };
        check_sole_administrator(state, ctx, signer, refusal)?;
        check_drain(state, machine)?;
        drain(state, ctx, machine, !is_paused);
    }
    Ok(Outcome::DONE)
}

/// Drains a machine, or ends the administrators' drain. They cannot resume one that its owner has paused.
pub(super) fn drain(state: &mut State, ctx: &mut Context, machine: MachineId, resumes: bool) {
    if resumes {
        if state.access.drained.remove(&machine).is_some_and(|was_paused| !was_paused) {
            pause::set_by_owner(state, ctx, machine, false);
        }
    } else if !state.access.drained.contains(&machine) {
        let was_paused = state.machine(machine).is_some_and(|row| row.pause.by_owner);
        state.access.drained.insert(machine, was_paused);
        let text = format!("The administrators have drained machine {machine}.");
        ctx.event("machine.drained", machine, text);
        pause::set_by_owner(state, ctx, machine, true);
    }
}

/// Checks that these jobs have closed, and that no job uses these volumes.
pub(super) fn check_deletion(
    state: &State,
    jobs: &[JobId],
    volumes: &[VolumeId],
) -> Result<(), Refusal> {
    for job in jobs {
        state.owner_of(*job).ok_or(Refusal::UnknownJob)?;
        state.closed_ms(*job).ok_or(Refusal::JobOpen)?;
    }
    let mut rows = volumes.iter().filter_map(|volume| state.volume(*volume));
    rows.try_for_each(|row| volumes::check_idle(state, row.owner, row.id).map(drop))
}

pub(super) fn delete(state: &mut State, ctx: &mut Context, jobs: &[JobId], volumes: &[VolumeId]) {
    for job in jobs {
        let owner = state.owner_of(*job).filter(|_| state.deletion(job.0).is_none());
        let Some(owner) = owner else { continue };
        storage::record_deletion(state, ctx, (owner, *job), "The administrators");
        if state.is_recalled(*job) {
            recall::amend(state, ctx, *job);
        }
    }
    for volume in volumes {
        if let Some(owner) = state.volume(*volume).map(|row| row.owner) {
            drop(volumes::delete(state, ctx, owner, *volume));
        }
    }
}
