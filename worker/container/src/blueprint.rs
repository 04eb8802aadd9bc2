//! The container description that a shim reads. It is stored in a file on the host, so it contains
//! neither the job's command line nor its secrets.

use crate::{ContainerEdits, EngineJob, IdMap, PrivateNetwork};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The directory reserved for MatrixAI in every container. Images cannot supply it.
pub const RESERVED_DIR: &str = "/.matrixai";

/// The description of one container.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Blueprint {
    /// The path of the crun executable. Unused if a container engine runs the container.
    pub crun: PathBuf,
    /// Whether this version of crun ignores `defaultErrnoRet` in a seccomp profile.
    pub crun_ignores_default_errno: bool,
    /// The Docker or Podman settings, if an engine runs the container instead of crun.
    pub engine: Option<EngineJob>,
    /// The mapping of the container's user and group IDs to those of the host.
    pub ids: IdMap,
    /// The user that the container's init process runs as.
    pub user: ContainerUser,
    /// The unpacked image layers, lowest first. If the list is empty, the host's system directories
    /// are mounted read-only instead.
    pub layers: Vec<PathBuf>,
    /// An empty directory that receives writes outside the working directory. The container sees
    /// those changes read-only as `upper` in [`RESERVED_DIR`].
    pub scratch: PathBuf,
    /// The working directory in the container: an overlay of `made` on `files` on the image's
    /// contents at that path.
    pub working_dir: String,
    /// The host directory with the job's files, which is a read-only layer of `working_dir`.
    pub files: Option<PathBuf>,
    /// The overlay's upper directory, which receives writes to the working directory. It must be on
    /// the same file system as `scratch`.
    pub made: PathBuf,
    /// Additional bind mounts from the host.
    pub binds: Vec<Bind>,
    /// The command line of the container's init process.
    pub command: Vec<String>,
    /// The directory in which the init process starts.
    pub command_dir: String,
    /// The container's network access.
    pub networking: Networking,
    /// The container's place in its gang's network, which it gets in addition to `networking`.
    pub private_network: Option<PrivateNetwork>,
    /// A file that lists additional networks to block, one per line. The worker replaces the file
    /// when the list changes.
    pub closed_networks_file: PathBuf,
    /// The contents of the worker's `/proc/self/cgroup`. The container sees only the cgroups that
    /// it does not share with the worker.
    pub worker_cgroups: String,
    /// The CDI container edits that expose the container's GPUs.
    pub devices: ContainerEdits,
    /// The size of `/dev/shm` in bytes.
    pub shm_bytes: u64,
    /// The disk quotas. The container is killed when it exceeds any of them.
    pub quotas: Vec<DiskQuota>,
}

impl Blueprint {
    /// Whether the shim creates the container's network namespace, in order to connect it.
    pub(crate) const fn has_prepared_network(&self) -> bool {
        self.private_network.is_some() || matches!(self.networking, Networking::Internet(_))
    }
}

/// A user in a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerUser {
    /// The user ID.
    pub uid: u32,
    /// The primary group ID.
    pub gid: u32,
    /// The supplementary group IDs.
    pub groups: Vec<u32>,
    /// The user's home directory.
    pub home: String,
}

/// A bind mount of a host file or directory into a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// The source path of the bind mount on the host.
    pub source: PathBuf,
    /// The path in the container. Any absolute path outside [`RESERVED_DIR`] is that of a volume.
    pub target: String,
    /// Whether the container may write to the mount.
    pub writable: bool,
    /// Whether the files are owned by container IDs on disk, as in image layers, and need an
    /// idmapped mount. Such files can outlive the ID range of one job.
    pub shifted: bool,
}

impl Bind {
    /// Whether a job has chosen the target, which an image's symlinks could then redirect.
    pub(crate) fn is_volume(&self) -> bool {
        self.target.starts_with('/')
            && !std::path::Path::new(&self.target).starts_with(RESERVED_DIR)
    }

    /// Returns a read-only bind mount that keeps the host's file ownership.
    pub fn read_only(source: impl Into<PathBuf>, target: impl Into<String>) -> Self {
        Self { source: source.into(), target: target.into(), writable: false, shifted: false }
    }
}

/// The network access of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Networking {
    /// The container has only a loopback interface.
    None,
    /// The container can reach the internet, plus the listed host networks in CIDR notation.
    Internet(Vec<String>),
    /// The container shares the host's network namespace for incoming and outgoing connections.
    Host,
}

/// A limit on the combined disk usage of some directories.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskQuota {
    /// The host directories whose usage counts towards the quota.
    pub folders: Vec<PathBuf>,
    /// The maximum disk usage in bytes.
    pub bytes: u64,
    /// The message shown to the user when the quota is exceeded.
    pub complaint: String,
}
