//! Decodes the commands about stored data from their wire forms.

use crate::{
    command::storage::{CommitVolume, StorageCommand},
    ids::{AccountId, JobId, VolumeId},
    outcome::{Detail, Refusal},
    rows::storage::VolumeUse,
};
use matrixai_proto::{convert::bytes, v1};
use matrixai_protocol::{
    checkpoint::SET_BYTES_MAX,
    storage::{MOUNTS_MAX, is_volume_name},
};
use std::collections::BTreeSet;

/// The maximum number of measurements in one command.
const READINGS_MAX: usize = 1_024;

pub(super) fn create(c: v1::CreateVolume) -> Result<StorageCommand, Refusal> {
    let reason = "a name has 1 to 64 letters, digits, dots, hyphens and underscores, and starts with a letter or digit";
    let key = c.key.map(super::encryption::key).transpose()?.map(Box::new);
    is_volume_name(&c.name)
        .then_some(StorageCommand::CreateVolume(c.name, key))
        .ok_or_else(|| Refusal::BadVolume(Detail::new(reason)))
}

pub(super) fn commit(c: &v1::CommitVolume) -> Result<StorageCommand, Refusal> {
    if c.bytes > SET_BYTES_MAX {
        return Err(Refusal::BadVolume(Detail::new("a volume holds at most 128 GiB")));
    }
    let job = (!c.job.is_empty()).then(|| bytes("job", &c.job)).transpose()?;
    Ok(StorageCommand::CommitVolume(Box::new(CommitVolume {
        volume: VolumeId(bytes("volume", &c.volume)?),
        manifest: (job.is_none() || !c.manifest.is_empty())
            .then(|| bytes("manifest", &c.manifest))
            .transpose()?,
        is_dirty: c.dirty,
        bytes: c.bytes,
        version: c.version,
        lease: job.map(|job| (JobId(job), c.attempt)),
    })))
}

pub(super) fn delete_volume(c: &v1::DeleteVolume) -> Result<StorageCommand, Refusal> {
    Ok(StorageCommand::DeleteVolume(VolumeId(bytes("volume", &c.volume)?)))
}

pub(super) fn delete_job(c: &v1::DeleteJob) -> Result<StorageCommand, Refusal> {
    Ok(StorageCommand::DeleteJob(JobId(bytes("job", &c.job)?)))
}

pub(super) fn renew(c: &v1::RenewUrls) -> Result<StorageCommand, Refusal> {
    Ok(StorageCommand::RenewUrls(JobId(bytes("job", &c.job)?), bytes("signatures", &c.signatures)?))
}

pub(super) fn report(c: &v1::ReportStorage) -> Result<StorageCommand, Refusal> {
    if c.readings.len() > READINGS_MAX {
        return Err(Refusal::Malformed(Detail::new("a report has at most 1,024 readings")));
    }
    let reading = |of: &v1::StorageReading| Ok((AccountId(bytes("account", &of.account)?), of.mib));
    c.readings.iter().map(reading).collect::<Result<_, Refusal>>().map(StorageCommand::Report)
}

pub(super) fn mounts(wire: &[v1::VolumeUse]) -> Result<Vec<VolumeUse>, Refusal> {
    if wire.len() > MOUNTS_MAX
        || wire.iter().map(|of| &of.volume).collect::<BTreeSet<_>>().len() < wire.len()
    {
        return Err(Refusal::BadVolume(Detail::new(
            "a job mounts at most 8 volumes, and each only once",
        )));
    }
    let mount = |of: &v1::VolumeUse| {
        Ok(VolumeUse { volume: VolumeId(bytes("volume", &of.volume)?), writable: of.writable })
    };
    wire.iter().map(mount).collect()
}
