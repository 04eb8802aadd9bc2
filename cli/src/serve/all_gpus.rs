//! `matrixai worker --device all`, which runs one worker for each GPU. Each is a machine of its own,
//! with its data in the subdirectory `gpu-N` and an equal part of the cores.

mod directories;

use directories::Assignments;
use futures::future::try_join_all;
use matrixai_client::{Error, Result};
use matrixai_devices::visible_gpus;
use matrixai_platform::{
    daemon,
    process::request_stop,
    signals::{Hangup, StopSignals},
};
use matrixai_worker::{Config, config::WorkerDevice};
use serde::{Deserialize, Serialize};
use std::{env, io, process::Stdio};
use tokio::process::Command;

/// The environment variable that gives a child its [`Member`] as JSON.
const MEMBER_ENV: &str = "MATRIXAI_WORKER_OF_GPU";

/// The worker of one GPU.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Member {
    /// The GPU's number in `cuda:N`. A child inherits CUDA's variables unchanged, so the number
    /// means the same GPU there.
    ordinal: u32,
    /// The number of the subdirectory.
    directory: usize,
    /// The number of all workers, among which the cores are divided.
    count: u32,
    /// Whether this worker serves metrics, because an address can serve those of only one process.
    serves_metrics: bool,
}

impl Member {
    /// Returns this process's part, if it is one of the workers.
    pub(super) fn of_this_process() -> Option<Self> {
        serde_json::from_str(&env::var(MEMBER_ENV).ok()?).ok()
    }

    /// Restricts the settings to this worker's GPU.
    pub(super) fn narrow(self, mut config: Config) -> Config {
        let all_cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
        let or_all = |limit: f64| if limit > 0.0 { limit } else { all_cores.into() };
        let count = self.count.max(1);
        config.device = WorkerDevice::OneOfAll(self.ordinal);
        config.data.push(format!("gpu-{}", self.directory));
        config.cores = (or_all(config.cores.into()) as u32 / count).max(1);
        config.cpu_limit = or_all(config.cpu_limit) / f64::from(count);
        if !self.serves_metrics {
            config.telemetry.metrics.clear();
        }
        config
    }
}

/// Whether the settings ask for one worker for each GPU.
pub(super) fn is_wanted(config: &Config) -> bool {
    config.gpus && config.device == WorkerDevice::All && !config.data.as_os_str().is_empty()
}

/// Returns the workers to start, once `check` has accepted the settings of each.
///
/// # Errors
/// Fails if there is no usable GPU. A single worker in their place would enrol a further machine,
/// while those of the GPUs stayed offline.
pub(super) fn members(
    config: &Config,
    check: impl Fn(Config) -> Result<()>,
) -> Result<Vec<Member>> {
    let no_device = |reason: &dyn std::fmt::Display| {
        Error::refused(format!("--device all: {reason}")).named("no_device")
    };
    let gpus = visible_gpus().map_err(|error| no_device(&error))?;
    let mut assignments = Assignments::read(&config.data)?;
    let mut assigned = assignments.assign(&gpus, env::var_os("CUDA_VISIBLE_DEVICES").is_some());
    if assigned.is_empty() {
        return Err(no_device(&"there is no NVIDIA GPU of the Turing generation or later")
            .with_hint(": check the driver and CUDA_VISIBLE_DEVICES, or use --device auto"));
    }
    assigned.sort_by_key(|(_, directory)| *directory);
    let (count, first) = (assigned.len() as u32, assigned[0].1);
    let member = |(ordinal, directory): (u32, usize)| Member {
        ordinal,
        directory,
        count,
        serves_metrics: directory == first,
    };
    let members: Vec<_> = assigned.into_iter().map(member).collect();
    members.iter().try_for_each(|member| check(member.narrow(config.clone())))?;
    assignments.save(&config.data)?;
    Ok(members)
}

/// Runs this command once for each GPU, and passes termination signals on. If one worker fails, the
/// others end with this process.
pub(super) fn supervise(members: &[Member]) -> Result<()> {
    matrixai_worker::prepare_shared_cgroup();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .and_then(|runtime| runtime.block_on(run_all(members)))
        .map_err(|error| Error::local("run the GPUs' workers", error))
}

async fn run_all(members: &[Member]) -> io::Result<()> {
    let mut signals = StopSignals::listen(Hangup::Leave)?;
    let (mut children, mut pipes) = (Vec::new(), Vec::new());
    for member in members {
        let mut command = Command::new(env::current_exe()?);
        // A worker takes a second signal as an order to exit at once, so Ctrl-C must not reach it.
        daemon::shield_from_ctrl_c(command.as_std_mut());
        let mut child = command
            .args(env::args_os().skip(1))
            .env(MEMBER_ENV, serde_json::to_string(member)?)
            .stdin(Stdio::piped())
            .spawn()?;
        pipes.push(child.stdin.take());
        children.push(child);
    }
    let pids: Vec<_> = children.iter().filter_map(|child| child.id()).collect();
    let ended = try_join_all(children.iter_mut().zip(members).map(async |(child, member)| {
        let (status, ordinal) = (child.wait().await?, member.ordinal);
        status
            .success()
            .then_some(())
            .ok_or_else(|| io::Error::other(format!("that of cuda:{ordinal} ended with {status}")))
    }));
    tokio::pin!(ended);
    loop {
        tokio::select! {
            ended = &mut ended => return ended.map(drop),
            _ = signals.recv() => {}
        }
        for pid in &pids {
            // A worker may have ended already.
            request_stop(*pid).ok();
        }
    }
}
