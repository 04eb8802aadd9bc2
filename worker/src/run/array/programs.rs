//! Runs native programs and containers, which need Linux. This file is their whole interface to the
//! rest of the worker, and `no_programs.rs` implements the same interface on other systems.
//!
//! The modules extend the layers that `array.rs` describes:
//!
//! ```text
//! lease       lease  tasks  bundle  gang
//!               |    Runs one lease from its bundle to its reports.
//! containers  container  container/{planning, environment, probe}
//!               |    Probes the runtime and builds a job's container, both by running launchers.
//! launchers   launcher_pool  slot  task_dir  prepared  container/{instance, plan}
//!               |    Controls one launcher process, on the host or in a container.
//! job data    inputs  outputs  checkpoint  pack  sources  parts  container/layers  buckets  volumes
//!               |    Downloads and uploads on behalf of one assignment.
//! machine     area  affinity  limits  live_output  ssh_access  tenant_images
//!             container/{resources, public_addresses}
//!               |    Shares the machine's resources among leases, and knows no `Job`.
//! leaves      dirs  process  prepare_error  stdin  gpu_activity
//! ```
//!
//! A feature that acts on running programs builds on the launcher layer.

mod affinity;
mod area;
mod buckets;
mod bundle;
mod checkpoint;
mod container;
mod dirs;
mod gang;
mod gpu_activity;
mod inputs;
mod launcher_pool;
mod lease;
mod limits;
mod live_output;
mod outputs;
mod pack;
mod parts;
mod prepare_error;
mod prepared;
mod process;
mod slot;
mod sources;
mod ssh_access;
mod stdin;
mod task_dir;
mod tasks;
mod tenant_images;
mod volumes;

pub(super) use affinity::numa_nodes;
pub(crate) use area::ProgramArea;
pub(super) use lease::{rerun, run};
pub use limits::prepare_shared_cgroup;
pub(crate) use live_output::LiveOutput;
pub(crate) use matrixai_container::remove as remove_tree;
pub(crate) use ssh_access::SshAccess;
pub(crate) use tenant_images::TenantImages;

// The modules above build on these, which every kind of task shares.
use super::{
    access, capabilities, cores, env, gpu_pool, outcome, pack_part, pending, reporter, stop, texts,
    trial, work_area,
};
use crate::{
    caller::{CallerKey, LinkInbox},
    config::{Config, Programs},
    coordinators::Coordinators,
    devices::Devices,
    keyed_locks::KeyedLocks,
    launcher,
    mesh::Meshes,
    sealer::Sealer,
};
use capabilities::Capabilities;
use container::ContainerHost;
use inputs::LatestInputs;
use launcher_pool::LauncherPool;
use matrixai_buckets::Transport;
use matrixai_proto::v1;
use prepared::PreparedJob;
use std::{fmt, io, net::IpAddr, path::Path, process::ExitCode, sync::Arc};
use tokio::sync::watch;
use work_area::WorkArea;

/// Whether workers on this operating system can run native programs and containers.
pub const RUNS_PROGRAMS: bool = true;

/// The container runtime, the idle launchers and the caches that outlive a lease of a program.
pub(crate) struct ProgramHost {
    /// The container runtime, and the accounts whose programs may run here.
    containers: Arc<ContainerHost>,
    /// The links to the other machines of the gangs that run here.
    meshes: Arc<Meshes>,
    /// The HTTP client for buckets, which reaches only the addresses that jobs may reach.
    bucket_rules: Transport,
    launchers: LauncherPool,
    inputs: LatestInputs,
    /// The prepared bundles of the jobs that run here, by job ID.
    prepared_jobs: Arc<KeyedLocks<[u8; 20], Option<Arc<PreparedJob>>>>,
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

/// Runs this process as the helper that a hidden subcommand names, or returns `None` if it names none.
pub(crate) fn run_helper(subcommand: &str) -> Option<io::Result<ExitCode>> {
    let ended = match subcommand {
        launcher::LAUNCHER_SUBCOMMAND => launcher::run(),
        launcher::ssh::SSH_SUBCOMMAND => launcher::ssh::run_server(),
        launcher::ssh::SFTP_SUBCOMMAND => launcher::ssh::run_sftp_server(),
        launcher::ssh::EXEC_SUBCOMMAND => launcher::ssh::run_exec_server(),
        launcher::HOLDER_SUBCOMMAND => return Some(launcher::run_holder()),
        matrixai_container::HELPER_SUBCOMMAND => return Some(matrixai_container::run()),
        _ => return None,
    };
    Some(ended.map(|()| ExitCode::SUCCESS))
}
