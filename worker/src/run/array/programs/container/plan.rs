//! The configuration that all containers of one job share.

use super::resources::ContainerResources;
use crate::run::array::programs::dirs::OwnedDir;
use crate::run::{
    array::programs::{dirs::Owner, pack::Unpacked},
    failure::Failure,
    tenants::Tenant,
};
use matrixai_container::{
    Bind, CachedLayer, ContainerUser, DiskQuota, IdMap, Networking, PrivateNetwork,
};
use matrixai_proto::v1::Variable;
use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// The working directory if the image specifies none or `/`, which cannot have its own overlay.
const WORK: &str = "/work";

#[derive(Debug, Clone)]
pub(in crate::run::array::programs) struct ContainerPlan {
    pub(super) resources: Arc<ContainerResources>,
    pub(super) ids: IdMap,
    pub(super) user: ContainerUser,
    /// The image's layers. If empty, the host's system directories are used.
    pub(super) layers: Vec<CachedLayer>,
    /// The image's name in Docker or Podman, if one is used, and the job's checkpoint directory,
    /// which the engine must bind-mount from the host.
    pub(super) engine_image: String,
    pub(in crate::run::array::programs) checkpoint: String,
    pub(in crate::run::array::programs) files: Option<Arc<Unpacked>>,
    /// The directory with the job's files, and the directory in which its tasks start.
    pub(super) working_dir: String,
    pub(super) start_dir: String,
    pub(super) binds: Vec<Bind>,
    /// The directories of the mounted volumes, which must outlive the containers.
    pub(super) volumes: Vec<Arc<OwnedDir>>,
    /// The disk quotas of the container directories that outlive tasks.
    pub(super) quotas: Vec<DiskQuota>,
    /// The containers' own network, which a gang replaces or adds to (`gang.rs`).
    pub(in crate::run::array::programs) networking: Networking,
    pub(in crate::run::array::programs) private_network: Option<PrivateNetwork>,
    /// The environment variables. Later entries override earlier ones.
    pub(super) env: Vec<Variable>,
    /// A task's memory limit (0 for none) and disk limit, in bytes.
    pub(super) memory_bytes: u64,
    pub(super) disk_bytes: u64,
    pub(super) tenant: Option<Arc<Tenant>>,
    /// Whether the job's code has run in one of its containers, or in the one that built its
    /// environment.
    pub(super) has_run: Arc<AtomicBool>,
}

impl ContainerPlan {
    /// Returns a minimal plan: root in the host's system directories, with no files and no network.
    pub(super) fn bare(resources: &Arc<ContainerResources>) -> Self {
        let mut plan = Self {
            resources: Arc::clone(resources),
            ids: resources.ids().map(true, resources.jobs.fetch_add(1, Ordering::Relaxed)),
            user: ContainerUser { home: "/root".to_owned(), ..ContainerUser::default() },
            layers: Vec::new(),
            engine_image: String::new(),
            checkpoint: String::new(),
            files: None,
            working_dir: WORK.to_owned(),
            start_dir: WORK.to_owned(),
            binds: Vec::new(),
            volumes: Vec::new(),
            quotas: Vec::new(),
            networking: Networking::None,
            private_network: None,
            env: Vec::new(),
            memory_bytes: 0,
            disk_bytes: resources.settings.disk_bytes_max,
            tenant: None,
            has_run: Arc::default(),
        };
        plan.set("HOME", "/root");
        plan.env.extend(variables(&resources.settings.env));
        plan
    }

    /// Returns the lease's failure when a container does not start through the machine's fault.
    /// [`Failure::CannotStart`] refunds the renter, so it is not used once the job's code has run
    /// and could have caused the failure.
    pub(in crate::run::array::programs) fn failure(&self, error: &io::Error) -> Failure {
        let reason = format!("the job's container cannot be started on this machine: {error}");
        if self.has_run.load(Ordering::Relaxed) {
            Failure::Internal(reason)
        } else {
            Failure::CannotStart(reason)
        }
    }

    /// Mounts a writable directory that outlives tasks into the containers, with a disk quota.
    pub(super) fn share(&mut self, dir: &Path, target: &str, complaint: String) -> io::Result<()> {
        fs::create_dir_all(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o777))?;
        self.binds.push(Bind {
            source: dir.to_owned(),
            target: target.to_owned(),
            writable: true,
            shifted: true,
        });
        self.quotas.push(DiskQuota {
            folders: vec![dir.to_owned()],
            bytes: self.resources.settings.cache_bytes_max,
            complaint,
        });
        Ok(())
    }

    /// Mounts the subdirectory `name` of `dir`. A writable volume has a size, and may grow by as much
    /// as a task may write.
    pub(in crate::run::array::programs) fn mount_volume(
        &mut self,
        (dir, name): (Arc<OwnedDir>, &str),
        target: String,
        bytes: Option<u64>,
    ) {
        let source = dir.0.join(name);
        self.quotas.extend(bytes.map(|bytes| DiskQuota {
folders: vec![source.clone()],
bytes: bytes.saturating_add(self.disk_bytes),
complaint: format!("the volume {name} grew by more than {} MiB; request more disk space with --disk-gib", self.disk_bytes >> 20),
}));
        self.binds.push(Bind { source, target, writable: bytes.is_some(), shifted: false });
        self.volumes.push(dir);
    }

    /// Returns the host directories that are mounted as volumes.
    pub(super) fn volume_sources(&self) -> Vec<PathBuf> {
        let is_volume =
            |source: &&PathBuf| self.volumes.iter().any(|dir| source.parent() == Some(&dir.0));
        self.binds.iter().map(|bind| &bind.source).filter(is_volume).cloned().collect()
    }

    pub(super) fn tenant_dir(&self) -> io::Result<&Path> {
        self.tenant
            .as_ref()
            .map(|tenant| tenant.dir.as_path())
            .ok_or_else(|| io::Error::other("the job has no tenant on this worker"))
    }

    pub(super) fn internet(&self) -> Networking {
        Networking::Internet(
            self.resources.settings.open_networks.iter().map(ToString::to_string).collect(),
        )
    }

    pub(super) fn layer_dirs(&self) -> Vec<PathBuf> {
        self.layers.iter().map(|layer| layer.dir.clone()).collect()
    }

    /// Returns the host UID and GID that own the container user's files.
    pub(in crate::run::array::programs) const fn owner(&self) -> Owner {
        self.ids.on_host(&self.user)
    }

    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.env
            .iter()
            .rfind(|variable| variable.name == name)
            .map(|variable| variable.value.as_str())
    }

    pub(in crate::run::array::programs) fn set(&mut self, name: &str, value: &str) {
        self.env.push(Variable { name: name.to_owned(), value: value.to_owned() });
    }
}

/// Parses `NAME=VALUE` strings, skipping invalid ones.
pub(super) fn variables(parameters: &[String]) -> impl Iterator<Item = Variable> {
    let pairs = parameters
        .iter()
        .filter(|text| !text.contains('\0'))
        .filter_map(|text| text.split_once('='));
    pairs
        .filter(|(name, _)| !name.is_empty())
        .map(|(name, value)| Variable { name: name.to_owned(), value: value.to_owned() })
}
