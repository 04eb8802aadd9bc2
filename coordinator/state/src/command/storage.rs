//! The commands about stored data.

use crate::ids::{AccountId, Hash, JobId, VolumeId};

/// A command about a volume, a job's data or storage bills.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StorageCommand {
    /// Creates an empty volume with this name, and with its key if it is encrypted.
    CreateVolume(String, Option<Box<crate::rows::encryption::KeyGrant>>),
    /// Replaces a volume's contents.
    CommitVolume(Box<CommitVolume>),
    /// Deletes a volume.
    DeleteVolume(VolumeId),
    /// Deletes a closed job's data.
    DeleteJob(JobId),
    /// Names the artifact with the newest signatures of a job's bucket URLs.
    RenewUrls(JobId, Hash),
    /// Reports the MiB that a coordinator stores for each of these accounts.
    Report(Vec<(AccountId, u64)>),
}

/// The new contents of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitVolume {
    /// The volume that changes.
    pub volume: VolumeId,
    /// The manifest of the new contents, or `None` if a machine changes only `is_dirty`.
    pub manifest: Option<Hash>,
    /// Whether the machine's copy may have changes that are not stored.
    pub is_dirty: bool,
    /// The total size of the files, in bytes.
    pub bytes: u64,
    /// The version that the owner replaces.
    pub version: u64,
    /// The job and the fencing number of the lease, if a machine commits.
    pub lease: Option<(JobId, u32)>,
}

impl StorageCommand {
    /// Returns the command's field number on the wire.
    pub(crate) const fn number(&self) -> u32 {
        match self {
            Self::CreateVolume(..) => 180,
            Self::CommitVolume(_) => 181,
            Self::DeleteVolume(_) => 182,
            Self::DeleteJob(_) => 183,
            Self::RenewUrls(..) => 184,
            Self::Report(_) => 185,
        }
    }
}
