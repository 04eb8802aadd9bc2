//! Registering, starting and stopping the supervisor of a shared computer's worker.

use super::{paths::InstallPaths, supervisor};
use crate::{
    output,
    share::{
        files::{NAME, remove, unfinished_removal},
        log,
        processes::{STOP_WAIT, STOPPING, background_command, wait_until},
    },
};
use matrixai_client::{Error, ErrorKind, Result};
use matrixai_platform::{autostart, process};
use std::{path::Path, time::Duration};

const SUPERVISE: [&str; 2] = ["share", "--supervise"];
/// The time that the supervisor may take to start, including a virus scan of its new executable.
const START_WAIT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::share) enum Runner {
    /// The supervisor starts now and at every logon.
    AtLogon,
    /// The supervisor only starts now.
    Detached,
}

impl Runner {
    pub(in crate::share) const fn of(_: &InstallPaths, no_service: bool) -> Self {
        if no_service { Self::Detached } else { Self::AtLogon }
    }

    /// Returns the name of this way of running the worker, as used in JSON output.
    pub(in crate::share) const fn name(self) -> &'static str {
        match self {
            Self::AtLogon => "logon",
            Self::Detached => "none",
        }
    }

    /// Returns the path of the worker's log.
    pub(in crate::share) fn log(self, paths: &InstallPaths) -> String {
        paths.log.display().to_string()
    }

    /// Adds or removes the logon entry. The result is `false`, because neither needs a restart.
    pub(in crate::share) fn install(self, paths: &InstallPaths) -> Result<bool> {
        match self {
            Self::AtLogon => {
                autostart::register(NAME, &paths.launcher, &SUPERVISE).map_err(|error| {
                    Error::local("have the worker start at logon", error)
                        .with_hint("; add --no-service to run it without that")
                })?
            }
            Self::Detached => unregister()?,
        }
        Ok(false)
    }

    /// Whether the worker runs. A worker that has failed and awaits its restart does not.
    pub(in crate::share) fn is_running(self, paths: &InstallPaths) -> bool {
        supervisor::is_running(paths) && !supervisor::awaits_restart(paths)
    }

    /// Restarts the supervisor. The `ready` file is removed first, so that only the new worker can
    /// have written it.
    pub(in crate::share) fn restart(self, paths: &InstallPaths, ready: &Path) -> Result<()> {
        stop(paths)?;
        remove(ready)?;
        let mut command = background_command(&paths.launcher);
        // Windows cannot remove a process's working directory.
        command.args(SUPERVISE).current_dir(paths.directory.parent().unwrap_or(&paths.directory));
        let failed = |error: String| Error::local("start the worker's supervisor", error);
        let mut child =
            autostart::spawn_detached(&mut command).map_err(|error| failed(error.to_string()))?;
        // The child succeeds at once if the logon has just started another supervisor.
        let mut failure = None;
        let is_decided = wait_until(START_WAIT, || {
            failure = child.try_wait().ok().flatten().filter(|status| !status.success());
            failure.is_some() || supervisor::is_running(paths)
        });
        match failure {
            Some(status) => {
                Err(failed(format!("it ended with {status}; its log: {}", self.log(paths))))
            }
            None if is_decided => Ok(()),
            None => Err(failed("it did not start in time".to_owned())),
        }
    }
}

/// Stops the worker, and removes its logon entry and its log.
pub(in crate::share) fn uninstall(paths: &InstallPaths) -> Result<()> {
    unregister()?;
    stop(paths)?;
    let files = supervisor::FILES.map(|name| paths.directory.join(name));
    files
        .iter()
        .chain(&[paths.log.clone(), log::previous(&paths.log)])
        .try_for_each(|file| remove(file))
        .map_err(unfinished_removal)
}

fn unregister() -> Result<()> {
    autostart::unregister(NAME).map_err(|error| Error::local("remove the logon entry", error))
}

fn stop(paths: &InstallPaths) -> Result<()> {
    let Some(pid) = supervisor::pid(paths) else { return Ok(()) };
    output::hint(STOPPING);
    // The request fails harmlessly if the process has just exited.
    if let Err(error) = process::request_stop(pid)
        && supervisor::is_running(paths)
    {
        return Err(Error::local(&format!("stop the worker's supervisor (process {pid})"), error));
    }
    let is_gone = || {
        supervisor::has_exited(paths) && !matrixai_worker::is_running(&paths.data).unwrap_or(false)
    };
    if wait_until(STOP_WAIT, is_gone) {
        return Ok(());
    }
    let message = format!("the worker's supervisor (process {pid}) did not exit in time");
    Err(Error::new(ErrorKind::Local, message))
}
