//! Stored data (`docs/decisions/0063-storage.md`): volumes, the deletion of jobs' data, the renewal
//! of bucket URLs, and the price of storage. The ledger records only decisions. Each coordinator
//! derives from them which of its artifacts it can remove.

pub(crate) mod bills;
pub(crate) mod tables;
pub(crate) mod volumes;

pub use crate::rows::storage::{Deletion, StorageBill, VolumeRow, VolumeUse};
pub use bills::OVERDUE_MS_MAX;

use crate::{
    agreements::periods,
    arrays::verification,
    command::storage::StorageCommand,
    context::Context,
    disputes::{funds, stalls, views},
    ids::{AccountId, Hash, JobId, MachineId, NodeId},
    outcome::{Outcome, Refusal},
    rows::jobs::JobState,
    state::State,
};

/// The signer of a command in each role, or the refusal if its key does not have that role.
pub(crate) struct Roles {
    pub(crate) account: Result<AccountId, Refusal>,
    pub(crate) participant: Result<AccountId, Refusal>,
    pub(crate) machine: Result<MachineId, Refusal>,
    pub(crate) node: Result<NodeId, Refusal>,
}

pub(crate) fn apply(
    state: &mut State,
    ctx: &mut Context,
    signer: Roles,
    command: StorageCommand,
) -> Result<Outcome, Refusal> {
    match command {
        StorageCommand::CreateVolume(name, key) => {
            return volumes::create(state, ctx, signer.participant?, name, key.map(|key| *key));
        }
        StorageCommand::CommitVolume(commit) => volumes::commit(state, ctx, signer, &commit),
        StorageCommand::DeleteVolume(id) => volumes::delete(state, ctx, signer.account?, id),
        StorageCommand::DeleteJob(job) => delete_job(state, ctx, signer.account?, job),
        StorageCommand::RenewUrls(job, signatures) => {
            renew_urls(state, signer.account?, job, signatures)
        }
        StorageCommand::Report(readings) => bills::report(state, ctx, signer.node?, &readings),
    }
    .map(|()| Outcome::DONE)
}

fn check_owner(state: &State, signer: AccountId, job: JobId) -> Result<(), Refusal> {
    let owner = state.owner_of(job).ok_or(Refusal::UnknownJob)?;
    if owner == signer { Ok(()) } else { Err(Refusal::NotYourJob) }
}

/// Records that a job's data is deleted. The refusals are, in order: the job is unknown, belongs to
/// another account or is open. Deleting it again changes nothing.
fn delete_job(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    job: JobId,
) -> Result<(), Refusal> {
    check_owner(state, owner, job)?;
    state.closed_ms(job).ok_or(Refusal::JobOpen)?;
    if state.deletion(job.0).is_none() {
        record_deletion(state, ctx, (owner, job), &format!("Account {owner}"));
    }
    Ok(())
}

/// Records the deletion of an owner's closed job. `by` is the subject of the event's sentence.
pub(crate) fn record_deletion(
    state: &mut State,
    ctx: &mut Context,
    (owner, job): (AccountId, JobId),
    by: &str,
) {
    state.storage.deletions.insert(job.0, Deletion { owner, at_ms: ctx.now_ms });
    ctx.event("job.deleted", job, format!("{by} deleted the data of job {job}."));
}

fn renew_urls(
    state: &mut State,
    owner: AccountId,
    job: JobId,
    signatures: Hash,
) -> Result<(), Refusal> {
    check_owner(state, owner, job)?;
    let vault = state.custody(job).ok_or(Refusal::UnknownJob)?.vault;
    state.storage.urls.insert((owner, vault), signatures);
    Ok(())
}

impl State {
    /// Returns the ledger time in ms at which a job of either kind closed, or `None` if it is open.
    pub fn closed_ms(&self, job: JobId) -> Option<u64> {
        let array = self.arrays.get(&job).map(|row| (row.state.closed(), row.closed_ms));
        let (is_closed, at_ms) =
            array.or_else(|| self.jobs.get(&job).map(|row| (row.state.closed(), row.closed_ms)))?;
        is_closed.then_some(at_ms)
    }

    /// Returns the deletion of the job or volume with this id, if its owner has deleted it.
    pub fn deletion(&self, id: [u8; 20]) -> Option<Deletion> {
        self.storage.deletions.get(&id).copied()
    }

    /// Returns the ids of all deleted jobs and volumes, with their deletions.
    pub fn deletions(&self) -> impl Iterator<Item = ([u8; 20], Deletion)> {
        self.storage.deletions.iter().map(|(id, deletion)| (*id, *deletion))
    }

    /// Returns whether a closed job's results can still be checked or disputed.
    pub fn is_disputable(&self, job: JobId) -> bool {
        let is_recent =
            |closed_ms: u64| stalls::running_ms(self, closed_ms) <= periods::dispute_ms(self);
        let has_locked_pay = |machine| {
            funds::rentals(self, job, machine)
                .any(|of| of.closed.is_none() || !of.locked_at(self.now_ms()).is_zero())
        };
        views::needs_inputs(self, job)
            || verification::is_pending(self, job)
            || self.provers(job).any(|(machine, _)| has_locked_pay(machine))
            || self.jobs.get(&job).is_some_and(|row| {
                row.state == JobState::Settled
                    && !row.spec.sync.is_step()
                    && is_recent(row.closed_ms)
            })
    }

    /// Returns the key of an encrypted volume, which is sealed to its owner.
    pub fn volume_key(
        &self,
        volume: crate::ids::VolumeId,
    ) -> Option<&crate::rows::encryption::KeyGrant> {
        self.storage.keys.get(&volume)
    }

    /// Returns the artifact with the renewed signatures of a job's bucket URLs, if there is one.
    pub fn bucket_signatures(&self, job: JobId) -> Option<Hash> {
        self.storage.urls.get(&(self.owner_of(job)?, self.custody(job)?.vault)).copied()
    }
}
