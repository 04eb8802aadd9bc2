//! All that a keeper has to know of its container. It is a file on the host, and has nothing of a job's command line or secrets.

use crate::{Edits, EngineJob, IdMap};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The folder in each container that is ours; no image has it.
pub const OWN: &str = "/.matrixai";

/// One container.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Blueprint {
    /// The runtime's program, unless an engine runs it.
    pub crun: PathBuf,
    /// Whether that crun ignores `defaultErrnoRet` in a seccomp profile.
    pub crun_ignores_default_errno: bool,
    /// See `crun`.
    pub engine: Option<EngineJob>,
    /// Whose its ids are on the host.
    pub ids: IdMap,
    /// Whom its first process runs as.
    pub user: ContainerUser,
    /// Unpacked layers, the lowest first; none: the host's system folders, read-only.
    pub layers: Vec<PathBuf>,
    /// An empty folder for what is written outside the working folder, which is seen read-only as `upper` in [`OWN`].
    pub scratch: PathBuf,
    /// The working folder in the container. It shows `made` over `files` over what the image has there.
    pub working_dir: String,
    /// See `working_dir`.
    pub files: Option<PathBuf>,
    /// Takes what is written in the working folder; on the same file system as `scratch`.
    pub made: PathBuf,
    /// What else it sees of the host.
    pub binds: Vec<Bind>,
    /// Its first process, and the folder in which that starts.
    pub command: Vec<String>,
    /// See `command`.
    pub command_dir: String,
    /// Whom it reaches.
    pub networking: Networking,
    /// A file that lists more networks which it must not reach, one in each line. The worker replaces it when they change.
    pub closed_networks_file: PathBuf,
    /// The worker's `/proc/self/cgroup`. The container sees only the control groups that it does not share with the worker.
    pub worker_cgroups: String,
    /// Its GPUs.
    pub devices: Edits,
    /// Size of `/dev/shm`, bytes.
    pub shm_bytes: u64,
    /// It is ended when one of them is exceeded.
    pub quotas: Vec<DiskQuota>,
}

/// A user in a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerUser {
    /// Its id.
    pub uid: u32,
    /// Its first group.
    pub gid: u32,
    /// Its other groups.
    pub groups: Vec<u32>,
    /// Its home folder.
    pub home: String,
}

/// A file or folder of the host in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// On the host.
    pub source: PathBuf,
    /// In the container: within [`OWN`], unless it has no layers.
    pub target: String,
    /// Whether it may be changed.
    pub writable: bool,
    /// Whether its owners on the host are ids of containers, as in layers: so it outlives the ids of one job.
    pub shifted: bool,
}

impl Bind {
    /// Read-only, with the owners that it has on the host.
    pub fn shown(source: impl Into<PathBuf>, target: impl Into<String>) -> Self {
        Self { source: source.into(), target: target.into(), writable: false, shifted: false }
    }
}

/// Whom a container reaches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Networking {
    /// Itself.
    None,
    /// The internet, and of the host's networks these, in CIDR notation.
    Internet(Vec<String>),
    /// Whomever the host reaches, and it is reached as the host is.
    Host,
}

/// How much some folders may hold together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskQuota {
    /// On the host.
    pub folders: Vec<PathBuf>,
    /// On disk.
    pub bytes: u64,
    /// What the user is told when it is exceeded.
    pub complaint: String,
}
