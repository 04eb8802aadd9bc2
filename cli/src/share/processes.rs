//! Starting a shared computer's background processes, and waiting for them.

use std::{
    env,
    ffi::OsStr,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

/// The time that a worker may take to stop, which equals the stop timeout of the systemd service.
pub(super) const STOP_WAIT: Duration = Duration::from_secs(360);
pub(super) const STOPPING: &str =
    "Stopping the worker; running tasks get up to five minutes to end.";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Prepares to run `program` without the environment variables that are meant for the CLI. They
/// would override the worker's settings, or expose a password that it does not need.
pub(super) fn background_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os().filter(|(name, _)| is_cli_variable(name)) {
        command.env_remove(name);
    }
    command
}

/// Polls a condition, and returns whether it held within `timeout`.
pub(super) fn wait_until(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let started = Instant::now();
    while !condition() {
        if started.elapsed() >= timeout {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}

/// Whether a variable is an option of the CLI. Variables with two underscores are settings.
fn is_cli_variable(name: &OsStr) -> bool {
    name.as_encoded_bytes().strip_prefix(b"MATRIXAI_").is_some_and(|rest| !rest.starts_with(b"_"))
}
