//! Downloads the volumes that a job mounts, and adds them to its containers. `checkpoint/kept.rs`
//! saves those that it writes to.

use super::{
    checkpoint::{kept::ENTRIES_MAX, restoring, storing::StoredCheckpoint},
    container::plan::ContainerPlan,
    dirs::OwnedDir,
    prepare_error::PrepareError,
};
use crate::{
    agent::Array,
    artifacts::blocking,
    run::{failure::Failure, job::Job},
};
use matrixai_encryption::Cipher;
use matrixai_proto::v1::VolumeMount;
use matrixai_protocol::{Hash, storage};
use std::sync::{Arc, Mutex};

/// This machine's copy of a volume.
#[derive(Debug)]
pub(super) struct MountedVolume {
    pub(super) id: [u8; 20],
    pub(super) name: String,
    pub(super) writable: bool,
    pub(super) cipher: Cipher,
    /// The private directory that has the files in a subdirectory with the volume's name.
    pub(super) dir: Arc<OwnedDir>,
    /// The newest version in the ledger, whose parts need not be uploaded again.
    pub(super) stored: Mutex<Option<StoredCheckpoint>>,
}

/// Restores the volumes that a bundle names, and mounts them in the containers of `plan`.
pub(super) async fn mount(
    job: &Job,
    array: &Array,
    mounts: Vec<VolumeMount>,
    plan: &mut ContainerPlan,
) -> Result<Vec<Arc<MountedVolume>>, PrepareError> {
    let invalid = || Failure::bad_data("the job's bundle does not match its volumes");
    if mounts.len() != array.volumes.len() {
        return Err(invalid().into());
    }
    let mut volumes = Vec::new();
    for (VolumeMount { volume, path, name, key }, grant) in mounts.into_iter().zip(&array.volumes) {
        let is_valid = volume == grant.volume
            && storage::is_volume_name(&name)
            && storage::is_mount_point(&path);
        let id: [u8; 20] = volume.try_into().ok().filter(|_| is_valid).ok_or_else(invalid)?;
        let cipher = Cipher::from_secret(&key).map_err(Failure::from)?;
        let (restored, stored) = match Hash::try_from(grant.manifest.as_slice()) {
            Ok(manifest) => Some(
                restoring::fetch(&job.with_cipher(cipher.clone()), manifest, ENTRIES_MAX).await?,
            ),
            Err(_) => None,
        }
        .unzip();
        if stored.as_ref().is_some_and(|(origin, _)| *origin != storage::origin(id)) {
            return Err(
                Failure::bad_data("the contents of a volume belong to something else").into()
            );
        }
        let (dir, stored) = (
            Arc::new(job.env.work_area.programs.create_private_dir('v')?),
            stored.map(|(_, stored)| stored),
        );
        let (parent, child, owner) = (Arc::clone(&dir), name.clone(), plan.owner());
        blocking(move || restoring::position(restored.as_ref(), None, (&parent.0, &child), owner))
            .await?;
        plan.mount_volume(
            (Arc::clone(&dir), &name),
            path,
            grant.writable.then(|| stored.as_ref().map_or(0, |of| of.bytes)),
        );
        volumes.push(Arc::new(MountedVolume {
            id,
            name,
            writable: grant.writable,
            cipher,
            dir,
            stored: Mutex::new(stored),
        }));
    }
    Ok(volumes)
}
