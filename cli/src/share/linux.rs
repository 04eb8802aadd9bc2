//! Installing a shared worker on Linux, where systemd supervises it if possible.

mod exposure;
mod paths;
mod runner;
mod startup;

pub(super) use paths::{InstallPaths, create_dirs};
pub(super) use runner::{Runner, uninstall};

use matrixai_client::{Error, Result};
use matrixai_worker::Config;
use serde_json::Value;
use startup::Wsl;
use std::path::Path;

/// By default nothing runs outside a container, not even the owner's programs, because the owner's
/// key may be stored in a browser.
pub(super) const DEFAULT_SETTINGS: &str =
    "programs = 'none'\n[containers]\nwhose = 'renters'\ninternet = 'owner'\n";

/// Returns the sentences that say what renters can do and when the worker runs. `ready` is the
/// worker's ready line.
pub(super) fn advice(
    _paths: &InstallPaths,
    config: &Config,
    ready: &Value,
    runner: Runner,
    no_service: bool,
) -> Vec<String> {
    let mut advice = exposure::sentences(config, ready, rustix::process::geteuid().is_root());
    let wsl = Wsl::detect();
    advice.extend(startup::sentences(runner, no_service, paths::has_systemd(), wsl.as_ref()));
    advice
}

/// Returns the PowerShell commands that keep this WSL distribution running, if it is one.
pub(super) fn wsl_task() -> Option<String> {
    Wsl::detect().as_ref().map(Wsl::scheduled_task)
}

/// Formats a path for a suggested command.
pub(super) fn argument(path: &Path) -> String {
    path.display().to_string()
}

pub(super) fn supervise() -> Result<()> {
    Err(Error::usage("--supervise is only for Windows and macOS: run `matrixai share` without it"))
}
