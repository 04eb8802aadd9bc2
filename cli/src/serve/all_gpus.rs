//! `matrixai worker --device all`, which runs one worker for each GPU. Each is a machine of its own,
//! with its data in the subdirectory `gpu-N` and an equal part of the cores.

use futures::future::try_join_all;
use matrixai_client::{Error, Result};
use matrixai_devices::{DeviceChoice, ExactGpu, mock_driver};
use matrixai_worker::{
    Config,
    config::{TaskGpus, WorkerDevice},
};
use rustix::process::{Pid, Signal, kill_process};
use std::{env, io, process::Stdio};
use tokio::{
    process::Command,
    signal::unix::{SignalKind, signal},
};

/// The environment variable that gives a child its GPU and the number of all GPUs, as `N/COUNT`.
const MEMBER_ENV: &str = "MATRIXAI_WORKER_OF_GPU";

/// Restricts the settings to one GPU if this process is one of the workers. Returns whether it is.
pub(super) fn narrow_to_own_gpu(config: &mut Config) -> bool {
    let member = env::var(MEMBER_ENV).ok().and_then(|text| {
        let (ordinal, count) = text.split_once('/')?;
        Some((ordinal.parse::<u32>().ok()?, count.parse::<u32>().ok()?.max(1)))
    });
    let Some((ordinal, count)) = member else { return false };
    let all_cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    let or_all = |limit: f64| if limit > 0.0 { limit } else { all_cores.into() };
    config.device = WorkerDevice::One(DeviceChoice::Cuda(ordinal));
    config.data.push(format!("gpu-{ordinal}"));
    config.cores = (or_all(config.cores.into()) as u32 / count).max(1);
    config.cpu_limit = or_all(config.cpu_limit) / f64::from(count);
    config.task_gpus = TaskGpus::Listed(match &config.task_gpus {
        TaskGpus::Listed(allowed) if !allowed.contains(&ordinal) => Vec::new(),
        _ => vec![ordinal],
    });
    // An address can serve the metrics of only one process.
    if ordinal > 0 {
        config.telemetry.metrics.clear();
    }
    true
}

/// Returns the GPUs that need a worker each, or `None` if this process is the only worker.
pub(super) fn wanted(config: &Config) -> Option<Vec<u32>> {
    let is_wanted = config.gpus && config.device == WorkerDevice::All;
    is_wanted.then(|| ExactGpu::ordinals(mock_driver().as_deref())).filter(|gpus| !gpus.is_empty())
}

/// Runs this command once for each GPU, and passes termination signals on. If one worker fails, the
/// others end with this process.
pub(super) fn supervise(gpus: &[u32]) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .and_then(|runtime| runtime.block_on(run_all(gpus)))
        .map_err(|error| Error::local("run the GPUs' workers", error))
}

async fn run_all(gpus: &[u32]) -> io::Result<()> {
    let (mut terminate, mut interrupt) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let (mut children, mut pipes) = (Vec::new(), Vec::new());
    for ordinal in gpus {
        let mut child = Command::new(env::current_exe()?)
            .args(env::args_os().skip(1))
            .env(MEMBER_ENV, format!("{ordinal}/{}", gpus.len()))
            // The driver then numbers the GPUs as `nvidia-smi` and the setting `task_gpus` do.
            .env("CUDA_DEVICE_ORDER", "PCI_BUS_ID")
            .stdin(Stdio::piped())
            // A worker takes a second signal as an order to exit at once, so Ctrl-C must not reach it.
            .process_group(0)
            .spawn()?;
        pipes.push(child.stdin.take());
        children.push(child);
    }
    let pids: Vec<_> =
        children.iter().filter_map(|child| Pid::from_raw(child.id()?.cast_signed())).collect();
    let ended = try_join_all(children.iter_mut().zip(gpus).map(async |(child, ordinal)| {
        let status = child.wait().await?;
        status
            .success()
            .then_some(())
            .ok_or_else(|| io::Error::other(format!("that of cuda:{ordinal} ended with {status}")))
    }));
    tokio::pin!(ended);
    loop {
        tokio::select! {
            ended = &mut ended => return ended.map(drop),
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        for pid in &pids {
            // A worker may have ended already.
            kill_process(*pid, Signal::TERM).ok();
        }
    }
}
