//! The state that array leases share and that other runners do not need. It is separate from
//! `RunnerEnv` because the types here are built on `Job`, which contains the `RunnerEnv`.

use super::{
    container::ContainerHost, inputs::LatestInputs, launcher_pool::LauncherPool,
    prepared::PreparedJob,
};
use crate::swarm::Swarms;
use crate::{keyed_locks::KeyedLocks, mesh::Meshes, run::models::LoadedModels};
use matrixai_buckets::Transport;
use std::{fmt, sync::Arc};

/// The container runtime and the caches that outlive an array lease.
pub(crate) struct ArrayEnv {
    /// The container runtime, and the accounts whose programs may run here.
    pub(crate) containers: Arc<ContainerHost>,
    /// The links to the other machines of the gangs that run here.
    pub(crate) meshes: Arc<Meshes>,
    pub(crate) swarms: Arc<Swarms>,
    /// The HTTP client for buckets, which reaches only the addresses that jobs may reach.
    pub(super) bucket_rules: Transport,
    pub(in crate::run) models: LoadedModels,
    pub(super) launchers: LauncherPool,
    pub(super) inputs: LatestInputs,
    /// The prepared bundles of the jobs that run here, by job ID.
    pub(super) prepared_jobs: Arc<KeyedLocks<[u8; 20], Option<Arc<PreparedJob>>>>,
}

impl ArrayEnv {
    pub(crate) fn new(
        containers: Arc<ContainerHost>,
        meshes: Arc<Meshes>,
        swarms: Arc<Swarms>,
        bucket_rules: Transport,
    ) -> Self {
        Self {
            containers,
            meshes,
            swarms,
            bucket_rules,
            models: LoadedModels::default(),
            launchers: LauncherPool::default(),
            inputs: LatestInputs::default(),
            prepared_jobs: Arc::default(),
        }
    }
}

// The fields are omitted because prepared jobs contain secrets.
impl fmt::Debug for ArrayEnv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ArrayEnv").finish_non_exhaustive()
    }
}
