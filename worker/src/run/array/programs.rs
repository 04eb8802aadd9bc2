//! Runs native programs and containers, which need Linux. This file is their whole interface to the
//! rest of the worker, and `no_programs.rs` implements the same interface on other systems.
//!
//! The modules extend the layers that `array.rs` describes:
//!
//! ```text
//! lease       lease  tasks  bundle  gang  host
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
//! leaves      dirs  process  prepare_error  stdin  gpu_activity  support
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
mod host;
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
mod support;
mod task_dir;
mod tasks;
mod tenant_images;
mod volumes;

pub(super) use affinity::numa_nodes;
pub(crate) use area::ProgramArea;
pub(crate) use host::ProgramHost;
pub(super) use lease::{rerun, run};
pub use limits::prepare_shared_cgroup;
pub(crate) use live_output::LiveOutput;
pub(crate) use matrixai_container::remove as remove_tree;
pub(crate) use ssh_access::SshAccess;
pub use support::RUNS_PROGRAMS;
pub(crate) use tenant_images::TenantImages;

// The modules above build on these, which every kind of task shares.
use crate::launcher;
use crate::run::array::{
    access, capabilities, cores, env, gpu_pool, outcome, pack_part, pending, reporter, stop, texts,
    trial, work_area,
};
use std::{io, process::ExitCode};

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
