//! Volumes: named directories that array jobs mount, with one writer or many readers.
//!
//! A job uses its volumes from its submission until it has closed and left its machines. Jobs that
//! would conflict are refused at once, so that nobody pays for a machine that waits for a volume,
//! unless their dependencies already make one start after the other.

use super::Roles;
use crate::rows::encryption::KeyGrant;
use crate::{
    access::attribution,
    budgets,
    command::{arrays::SubmitArray, storage::CommitVolume},
    context::Context,
    ids::{AccountId, Hash, JobId, MachineId, VolumeId},
    invariants::ensure,
    outcome::{Detail, Outcome, Refusal},
    records::queue,
    rows::records::Retiree,
    rows::storage::{Deletion, VolumeRow, VolumeUse},
    state::State,
};
use matrixai_protocol::storage::VOLUMES_MAX;
use std::collections::BTreeSet;

/// The maximum number of jobs that use one volume at the same time.
const USERS_MAX: usize = 256;

impl State {
    /// Returns a volume that has not been deleted.
    pub fn volume(&self, id: VolumeId) -> Option<&VolumeRow> {
        self.storage.volumes.get(&id)
    }

    /// Returns all volumes, in order of id.
    pub fn volumes(&self) -> impl Iterator<Item = &VolumeRow> {
        self.storage.volumes.iter().map(|(_, row)| row)
    }

    /// Returns an account's volumes, in order of name.
    pub fn volumes_of(&self, owner: AccountId) -> impl Iterator<Item = &VolumeRow> {
        let names = self.storage.names.range((owner, String::new())..);
        names.take_while(move |((of, _), _)| *of == owner).filter_map(|(_, id)| self.volume(*id))
    }

    /// Returns the volumes that a job mounts.
    pub fn mounts(&self, job: JobId) -> &[VolumeUse] {
        self.storage.mounts.get(&job).map_or(&[], Vec::as_slice)
    }

    /// Returns the jobs that use a volume now, each with whether it writes.
    pub fn volume_users(&self, volume: VolumeId) -> impl Iterator<Item = (JobId, bool)> {
        recorded_users(self, volume)
            .filter(|(job, _)| self.closed_ms(*job).is_none() || is_leased(self, *job))
    }

    /// Returns the volumes that have lost changes, because a job has ended and left its machine without their final save.
    pub fn unsaved_volumes(&self, job: JobId) -> impl Iterator<Item = &VolumeRow> {
        let is_lost = move |of: &&VolumeUse| {
            self.storage.dirty.contains(&(job, of.volume))
                && self.closed_ms(job).is_some()
                && !is_leased(self, job)
        };
        self.mounts(job).iter().filter(is_lost).filter_map(|of| self.volume(of.volume))
    }

    /// Returns whether a machine holds the lease of a job that writes to a volume.
    pub fn writes_volume(
        &self,
        machine: MachineId,
        (job, attempt): (JobId, u32),
        volume: VolumeId,
    ) -> bool {
        self.mounts(job).contains(&VolumeUse { volume, writable: true })
            && self
                .array_leases(job)
                .any(|(number, lease)| number == attempt && lease.machine == machine)
    }

    /// Returns a job's volumes with their current manifests, for its machines.
    pub(crate) fn granted_volumes(&self, job: JobId) -> Vec<(VolumeUse, Option<Hash>)> {
        self.mounts(job)
            .iter()
            .map(|of| (*of, self.volume(of.volume).and_then(|row| row.manifest)))
            .collect()
    }
}

fn recorded_users(state: &State, volume: VolumeId) -> impl Iterator<Item = (JobId, bool)> {
    let all = (volume, JobId([0; 20]))..=(volume, JobId([0xff; 20]));
    state.storage.users.range(all).map(|((_, job), writes)| (*job, *writes))
}

fn is_leased(state: &State, job: JobId) -> bool {
    state.array_leases(job).next().is_some()
}

fn in_use(job: JobId) -> Refusal {
    Refusal::VolumeInUse(Detail::new(format_args!(
        "it is job {job}, which a new job can wait for with --after"
    )))
}

/// Checks that an account owns a volume that no job uses.
pub(crate) fn check_idle(
    state: &State,
    owner: AccountId,
    id: VolumeId,
) -> Result<&VolumeRow, Refusal> {
    let row = state.volume(id).filter(|row| row.owner == owner).ok_or(Refusal::UnknownVolume)?;
    state.volume_users(id).next().map_or(Ok(row), |(job, _)| Err(in_use(job)))
}

pub(super) fn create(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    name: String,
    key: Option<KeyGrant>,
) -> Result<Outcome, Refusal> {
    let id = VolumeId(ctx.new_id("volume"));
    if state.storage.names.contains(&(owner, name.clone())) {
        return Err(Refusal::VolumeExists);
    }
    if state.volume(id).is_some() || state.deletion(id.0).is_some() {
        return Err(Refusal::IdReused);
    }
    if state.volumes_of(owner).count() >= VOLUMES_MAX {
        return Err(Refusal::BadVolume(Detail::new("an account has at most 1,024 volumes")));
    }
    if let Some(key) = key {
        if key.recipient != ctx.key {
            return Err(Refusal::BadVolume(Detail::new(
                "the key of a volume must be sealed to its owner",
            )));
        }
        state.storage.keys.insert(id, key);
    }
    ctx.event("volume.created", id, format!("Account {owner} created the volume {name}."));
    state.storage.names.insert((owner, name.clone()), id);
    let row =
        VolumeRow { id, owner, name, version: 0, manifest: None, bytes: 0, updated_ms: ctx.now_ms };
    state.storage.volumes.insert(id, row);
    attribution::record(state, ctx, id.0);
    Ok(Outcome::created(id))
}

/// Replaces a volume's contents. The owner is refused if a job uses the volume or if it has changed.
/// A machine is refused if its lease has ended, or if the job's successor has already started.
pub(super) fn commit(
    state: &mut State,
    ctx: &Context,
    signer: Roles,
    cmd: &CommitVolume,
) -> Result<(), Refusal> {
    if let Some(lease @ (job, _)) = cmd.lease {
        if !state.writes_volume(signer.machine?, lease, cmd.volume) {
            return Err(Refusal::StaleAttempt);
        }
        let has_started = |other: JobId| {
            other != job && state.arrays.get(&other).is_some_and(|row| row.started_ms > 0)
        };
        let successor = state.volume_users(cmd.volume).find(|(other, _)| has_started(*other));
        if let Some((other, _)) = successor.filter(|_| state.closed_ms(job).is_some()) {
            return Err(in_use(other));
        }
        if cmd.is_dirty {
            state.storage.dirty.insert((job, cmd.volume), ());
        } else {
            state.storage.dirty.remove(&(job, cmd.volume));
        }
    } else if check_idle(state, signer.account?, cmd.volume)?.version != cmd.version {
        return Err(Refusal::VolumeChanged);
    }
    let row = state.storage.volumes.get_mut(&cmd.volume).ok_or(Refusal::UnknownVolume)?;
    if cmd.manifest.is_some() && row.manifest != cmd.manifest {
        (row.manifest, row.bytes) = (cmd.manifest, cmd.bytes);
        (row.version, row.updated_ms) = (row.version.saturating_add(1), ctx.now_ms);
    }
    Ok(())
}

pub(crate) fn delete(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    id: VolumeId,
) -> Result<(), Refusal> {
    let name = check_idle(state, owner, id)?.name.clone();
    ctx.event("volume.deleted", id, format!("The volume {name} of account {owner} is deleted."));
    forget_former_users(state, id);
    state.storage.names.remove(&(owner, name));
    state.storage.volumes.remove(&id);
    state.storage.keys.remove(&id);
    attribution::forget(state, id.0);
    state.storage.deletions.insert(id.0, Deletion { owner, at_ms: ctx.now_ms });
    budgets::release(state, owner, budgets::VOLUME_BYTES);
    queue::ended(state, ctx.now_ms, Retiree::Volume(id));
    Ok(())
}

fn forget_former_users(state: &mut State, volume: VolumeId) {
    let current: BTreeSet<_> = state.volume_users(volume).collect();
    for (job, _) in
        recorded_users(state, volume).filter(|user| !current.contains(user)).collect::<Vec<_>>()
    {
        state.storage.users.remove(&(volume, job));
    }
}

/// Checks that the kind of a submitted job allows its mounts.
pub(crate) fn validate(cmd: &SubmitArray) -> Result<(), Refusal> {
    let reason = if cmd.volumes.is_empty() {
        return Ok(());
    } else if cmd.reruns.is_some() || cmd.custody.as_ref().is_none_or(|of| !of.container) {
        "only a job that runs in containers and is not verified can mount a volume"
    } else if cmd.volumes.iter().any(|of| of.writable)
        && (cmd.spec.tasks != 1 || cmd.open || cmd.copies)
    {
        "a job that writes to a volume has one task and no speculative copies; mount it read-only"
    } else {
        return Ok(());
    };
    Err(Refusal::BadVolume(Detail::new(reason)))
}

/// Checks that a new job may use these volumes. `is_ordered` tells whether it waits for a given job.
pub(crate) fn check_available(
    state: &State,
    owner: AccountId,
    mounts: &[VolumeUse],
    is_ordered: impl Fn(JobId) -> bool,
) -> Result<(), Refusal> {
    for VolumeUse { volume, writable } in mounts {
        state.volume(*volume).filter(|row| row.owner == owner).ok_or(Refusal::UnknownVolume)?;
        let conflicts = |(job, writes): &(JobId, bool)| (*writes || *writable) && !is_ordered(*job);
        if let Some((job, _)) = state.volume_users(*volume).find(conflicts) {
            return Err(in_use(job));
        }
        if state.volume_users(*volume).count() >= USERS_MAX {
            return Err(Refusal::BadVolume(Detail::new(
                "at most 256 open jobs can mount one volume",
            )));
        }
    }
    Ok(())
}

/// Records the mounts of a new job. The template of a recurring job does not use its volumes.
pub(crate) fn mount(state: &mut State, job: JobId, mounts: Vec<VolumeUse>, is_template: bool) {
    for VolumeUse { volume, writable } in mounts.iter().filter(|_| !is_template) {
        forget_former_users(state, *volume);
        state.storage.users.insert((*volume, job), *writable);
    }
    if !mounts.is_empty() {
        state.storage.mounts.insert(job, mounts);
    }
}

/// Checks that the names index the volumes, and that no open job runs beside an open writer.
pub(crate) fn check(state: &State) -> Result<(), String> {
    ensure(state.storage.names.len() == state.storage.volumes.len(), || {
        "the volumes and their names differ in number".to_owned()
    })?;
    state.volumes().try_for_each(|VolumeRow { id, owner, name, .. }| {
        let is_running =
            |(job, _): &(JobId, bool)| state.closed_ms(*job).is_none() && is_leased(state, *job);
        let running: Vec<_> = state.volume_users(*id).filter(is_running).collect();
        let is_exclusive = running.len() < 2 || running.iter().all(|(_, writes)| !writes);
        ensure(is_exclusive && state.storage.names.get(&(*owner, name.clone())) == Some(id), || {
            format!("volume {id} has conflicting users, or lacks its name")
        })
    })
}
