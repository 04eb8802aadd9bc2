//! The interface of `programs.rs` on systems other than Linux, where a worker runs no native
//! programs and no containers.
//!
//! Such a worker declares that it runs none, so the ledger assigns it none. A lease that arrives
//! anyway fails before anything of its job is downloaded.

use super::{capabilities::Capabilities, env::ArrayEnv, pending::Remainder, work_area::WorkArea};
use crate::{
    agent::Array,
    caller::{CallerKey, LinkInbox},
    cancel::Cancel,
    config::{Config, Programs},
    coordinators::Coordinators,
    devices::Devices,
    identity::IdentityError,
    run::{failure::Failure, job::Job},
    sealer::Sealer,
};
use matrixai_proto::v1::{self, OutputPart, TaskRecord};
use matrixai_streams::ResumableStream;
use std::{
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};
use tokio::sync::watch;

/// Whether workers on this operating system can run native programs and containers.
pub const RUNS_PROGRAMS: bool = false;

const REFUSAL: &str = "native programs and containers need a worker on Linux";

/// The constant answers of a worker without a container runtime.
#[derive(Debug)]
pub(crate) struct ProgramHost {
    capabilities: watch::Sender<Capabilities>,
}

impl ProgramHost {
    pub(crate) async fn open(
        _: &Config,
        _: &Path,
        _: &WorkArea,
        _: &Devices,
        _: (&Arc<Coordinators>, &Arc<Sealer>),
    ) -> Arc<Self> {
        Arc::new(Self { capabilities: watch::Sender::new(Capabilities::NONE) })
    }

    pub(crate) fn capabilities(&self) -> watch::Receiver<Capabilities> {
        self.capabilities.subscribe()
    }

    pub(crate) fn features(&self) -> v1::Features {
        let nobody = || Programs::None.as_str().to_owned();
        v1::Features { containers: nobody(), internet: nobody(), ..v1::Features::default() }
    }

    pub(crate) async fn probe_again(&self) {}

    pub(crate) fn block_public_address(&self, _: IpAddr) {}

    pub(crate) fn gang_inbox(&self, _: &CallerKey) -> Option<LinkInbox> {
        None
    }
}

/// The work area has no directory, because tasks that run inside the worker need none.
#[derive(Debug, Clone)]
pub(crate) struct ProgramArea;

impl ProgramArea {
    pub(crate) fn open(_: PathBuf, _: u32, _: u64) -> Result<Self, IdentityError> {
        Ok(Self)
    }

    /// No program can have ended an earlier worker, so its leases may always run again.
    pub(crate) const fn take_crash_flag(&self) -> bool {
        false
    }

    pub(crate) const fn as_nobody(&self) -> bool {
        false
    }

    pub(crate) const fn live_output(&self) -> LiveOutput {
        LiveOutput
    }
}

/// Tasks that run inside the worker show their output only when they have ended.
#[derive(Debug, Clone)]
pub(crate) struct LiveOutput;

impl LiveOutput {
    pub(crate) async fn read(
        &self,
        _: [u8; 20],
        _: u64,
        _: Option<OutputPart>,
    ) -> Option<TaskRecord> {
        None
    }
}

/// This type has no values, because no task has an SSH server.
#[derive(Debug)]
pub(crate) enum SshAccess {}

impl SshAccess {
    pub(crate) async fn serve(&self, _: ResumableStream, _: u64, _: &Cancel) -> io::Result<()> {
        match *self {}
    }
}

/// A tenant has no images.
#[derive(Debug)]
pub(crate) struct TenantImages;

impl TenantImages {
    pub(crate) const fn new(_: &Path) -> Self {
        Self
    }

    pub(crate) const fn release(&self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) async fn run(_: &Job, _: &ArrayEnv, _: &Array) -> Result<(Remainder, u32), Failure> {
    Err(Failure::CannotStart(REFUSAL.to_owned()))
}

pub(super) async fn rerun(_: &Job, _: &ArrayEnv, _: &Array) -> Result<TaskRecord, Failure> {
    Err(Failure::CannotStart(REFUSAL.to_owned()))
}

/// Returns one node with one core. No task is pinned, so only the number of allocated cores matters.
pub(super) fn numa_nodes() -> Vec<Vec<u32>> {
    vec![vec![0]]
}

/// Removes a directory recursively. Only the worker has written to it.
pub(crate) fn remove_tree(dir: &Path) -> io::Result<()> {
    fs::remove_dir_all(dir)
}

/// Does nothing, because only Linux has cgroups.
pub const fn prepare_shared_cgroup() {}

pub(crate) const fn run_helper(_: &str) -> Option<io::Result<ExitCode>> {
    None
}
