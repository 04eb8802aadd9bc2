//! The resources for programs and containers that a worker keeps while it runs.

use super::{
    buckets, capabilities::Capabilities, container::ContainerHost, inputs::LatestInputs,
    launcher_pool::LauncherPool, prepared::PreparedJob, work_area::WorkArea,
};
use crate::{
    caller::{CallerKey, LinkInbox},
    config::{Config, Programs},
    coordinators::Coordinators,
    devices::Devices,
    keyed_locks::KeyedLocks,
    mesh::Meshes,
    sealer::Sealer,
};
use matrixai_buckets::Transport;
use matrixai_proto::v1;
use std::{fmt, net::IpAddr, path::Path, sync::Arc};
use tokio::sync::watch;

/// The container runtime, the idle launchers and the caches that outlive a lease of a program.
pub(crate) struct ProgramHost {
    /// The container runtime, and the accounts whose programs may run here.
    pub(super) containers: Arc<ContainerHost>,
    /// The links to the other machines of the gangs that run here.
    pub(super) meshes: Arc<Meshes>,
    /// The HTTP client for buckets, which reaches only the addresses that jobs may reach.
    pub(super) bucket_rules: Transport,
    pub(super) launchers: LauncherPool,
    pub(super) inputs: LatestInputs,
    /// The prepared bundles of the jobs that run here, by job ID.
    pub(super) prepared_jobs: Arc<KeyedLocks<[u8; 20], Option<Arc<PreparedJob>>>>,
}

impl ProgramHost {
    /// Probes what the settings allow, and logs what does not work.
    pub(crate) async fn open(
        config: &Config,
        data: &Path,
        work_area: &WorkArea,
        devices: &Devices,
        (coordinators, sealer): (&Arc<Coordinators>, &Arc<Sealer>),
    ) -> Arc<Self> {
        if config.programs == Programs::Renters && !work_area.programs.as_nobody() {
            tracing::warn!(
                "renters' programs run with the permissions of this worker's user and can read the \
                 machine key and that user's files: start the worker as root, on a system with the \
                 user `nobody`, to run them as nobody"
            );
        }
        Arc::new(Self {
            containers: ContainerHost::open(
                config,
                data,
                work_area,
                &devices.task_gpus,
                &devices.visible,
            )
            .await,
            meshes: Meshes::new(Arc::clone(coordinators), Arc::clone(sealer)),
            bucket_rules: buckets::rules(config),
            launchers: LauncherPool::default(),
            inputs: LatestInputs::default(),
            prepared_jobs: Arc::default(),
        })
    }

    /// See [`ContainerHost::capabilities`].
    pub(crate) fn capabilities(&self) -> watch::Receiver<Capabilities> {
        self.containers.capabilities()
    }

    /// See [`ContainerHost::features`].
    pub(crate) fn features(&self) -> v1::Features {
        self.containers.features()
    }

    /// See [`ContainerHost::probe_again`].
    pub(crate) async fn probe_again(&self) {
        self.containers.probe_again().await;
    }

    /// See [`ContainerHost::block_public_address`].
    pub(crate) fn block_public_address(&self, address: IpAddr) {
        self.containers.block_public_address(address);
    }

    /// See [`Meshes::inbox`].
    pub(crate) fn gang_inbox(&self, caller: &CallerKey) -> Option<LinkInbox> {
        self.meshes.inbox(caller)
    }
}

// The fields are omitted because prepared jobs contain secrets.
impl fmt::Debug for ProgramHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProgramHost").finish_non_exhaustive()
    }
}
