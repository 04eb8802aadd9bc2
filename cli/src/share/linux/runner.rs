//! Supervision of a shared computer's worker: a systemd system service, a systemd user service, or
//! a detached process.

use super::paths::{InstallPaths, has_systemd};
use crate::{
    output,
    share::{
        files::{NAME, remove, write_if_changed},
        processes::{STOP_WAIT, STOPPING, background_command, wait_until},
    },
};
use matrixai_client::{Error, ErrorKind, Result};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use std::{
    fs::{self, OpenOptions},
    os::unix::{ffi::OsStrExt as _, fs::OpenOptionsExt as _},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

/// The Debian package's systemd unit file. The system service reuses it with different paths, so
/// that both are hardened alike.
const PACKAGED: &str = include_str!("../../../../deploy/package/matrixai-worker.service");
/// The unit keys that a user service takes from the package's. The others need root, or namespaces
/// in which `newuidmap` does not work.
const USER_SERVICE_KEYS: [&str; 7] =
    ["Restart", "RestartSec", "KillMode", "TimeoutStopSec", "Delegate", "OOMPolicy", "TasksMax"];
/// Files in the `state` directory: the log and PID of a detached worker, and a marker that `share`
/// enabled lingering for the user.
const LOG: &str = "worker.log";
const PID: &str = "worker.pid";
const LINGERS: &str = "lingers";
/// The time that a user's systemd instance may take to start.
const MANAGER_WAIT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::share) enum Runner {
    System,
    /// A user service. With `lingers`, it also runs while the user is logged out.
    User {
        lingers: bool,
    },
    Detached,
}

impl Runner {
    /// Chooses the best available kind of supervision. Lingering is enabled for the user if
    /// permitted, which also starts the user's systemd instance.
    pub(in crate::share) fn of(paths: &InstallPaths, no_service: bool) -> Self {
        if paths.system {
            return Self::System;
        }
        if no_service || !has_systemd() {
            return Self::Detached;
        }
        let lingered = loginctl(&["show-user", "--value", "--property=Linger"])
            .is_ok_and(|linger| linger.trim() == "yes");
        let lingers = lingered || loginctl(&["enable-linger"]).is_ok();
        if lingers && !lingered {
            // If the marker cannot be written, lingering merely stays enabled after removal.
            fs::write(paths.state.join(LINGERS), "").ok();
        }
        let answers = || systemctl(paths, &["show-environment"]).is_ok();
        if wait_until(if lingers { MANAGER_WAIT } else { Duration::ZERO }, answers) {
            Self::User { lingers }
        } else {
            Self::Detached
        }
    }

    /// Returns the name of this way of running the worker, as used in JSON output.
    pub(in crate::share) const fn name(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::User { .. } => "user",
            Self::Detached => "none",
        }
    }

    /// Returns the command or the file path that shows the worker's log.
    pub(in crate::share) fn log(self, paths: &InstallPaths) -> String {
        match self {
            Self::System => format!("sudo journalctl -u {NAME}"),
            Self::User { .. } => format!("journalctl --user-unit {NAME}"),
            Self::Detached => paths.state.join(LOG).display().to_string(),
        }
    }

    /// Enables the worker's systemd service at boot, and returns whether its unit file changed.
    pub(in crate::share) fn install(self, paths: &InstallPaths) -> Result<bool> {
        if self == Self::Detached {
            return Ok(false);
        }
        let changed = write_if_changed(
            &paths.unit,
            unit(paths.system, &paths.program, &paths.settings)?.as_bytes(),
            0o644,
        )?;
        // Enable by path, because the user's systemd may search other directories than the shell's
        // environment names. This also reloads the unit file.
        systemctl(paths, &["enable", &paths.unit.to_string_lossy()])?;
        Ok(changed)
    }

    pub(in crate::share) fn is_running(self, paths: &InstallPaths) -> bool {
        match self {
            Self::Detached => detached_pid(paths).is_some(),
            Self::System | Self::User { .. } => systemctl(paths, &["is-active", NAME]).is_ok(),
        }
    }

    /// Restarts the worker. The `ready` file is removed first, so that only the new worker can have
    /// written it.
    pub(in crate::share) fn restart(self, paths: &InstallPaths, ready: &Path) -> Result<()> {
        stop(paths)?;
        remove(ready)?;
        if self == Self::Detached {
            detach(paths)
        } else {
            systemctl(paths, &["restart", NAME]).map(drop)
        }
    }
}

/// Stops the worker however it was started, and removes its service.
pub(in crate::share) fn uninstall(paths: &InstallPaths) -> Result<()> {
    stop(paths)?;
    if paths.unit.exists() {
        // Failures are ignored: systemd may not be running, and a dangling link to a removed unit
        // starts nothing.
        systemctl(paths, &["disable", NAME]).ok();
        remove(&paths.unit)?;
        systemctl(paths, &["daemon-reload"]).ok();
    }
    if paths.state.join(LINGERS).exists() {
        loginctl(&["disable-linger"]).ok();
    }
    [LOG, PID, LINGERS].into_iter().try_for_each(|file| remove(&paths.state.join(file)))
}

fn stop(paths: &InstallPaths) -> Result<()> {
    if paths.unit.exists() && has_systemd() {
        if systemctl(paths, &["is-active", NAME]).is_ok() {
            output::hint(STOPPING);
        }
        // This also stops a service that is waiting to be restarted. Whether it exited shows when
        // its data directory is next locked.
        systemctl(paths, &["stop", NAME]).ok();
    }
    let Some(worker) = detached_pid(paths) else { return Ok(()) };
    output::hint(STOPPING);
    // A failure to send the signal is ignored, because the process may have just exited.
    kill_process(worker, Signal::TERM).ok();
    let is_gone = || {
        detached_pid(paths).is_none() && !matrixai_worker::is_running(&paths.data).unwrap_or(false)
    };
    if wait_until(STOP_WAIT, is_gone) {
        return Ok(());
    }
    Err(Error::new(
        ErrorKind::Local,
        format!("the worker (process {}) did not exit in time", worker.as_raw_nonzero()),
    ))
}

/// Returns the PID of a detached worker. PIDs are reused, so the process must also have our
/// settings file on its command line.
fn detached_pid(paths: &InstallPaths) -> Option<Pid> {
    let number: u32 = fs::read_to_string(paths.state.join(PID)).ok()?.trim().parse().ok()?;
    let line = fs::read(format!("/proc/{number}/cmdline")).ok()?;
    let has = |wanted: &[u8]| line.split(|byte| *byte == 0).any(|word| word == wanted);
    Pid::from_raw(number.try_into().ok()?)
        .filter(|_| has(b"--detached") && has(paths.settings.as_os_str().as_bytes()))
}

fn detach(paths: &InstallPaths) -> Result<()> {
    let failed = |error| Error::local("start the worker", error);
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(paths.state.join(LOG))
        .map_err(failed)?;
    let mut command = background_command(&paths.program);
    command.args(["worker", "--detached", "--config"]).arg(&paths.settings).current_dir("/");
    let worker =
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().map_err(failed)?;
    write_if_changed(&paths.state.join(PID), worker.id().to_string().as_bytes(), 0o644).map(drop)
}

fn unit(system: bool, program: &Path, settings: &Path) -> Result<String> {
    let [program, settings] = [program, settings].map(Path::to_string_lossy);
    let is_special = |character: char| character.is_control() || "\"'\\%$".contains(character);
    if let Some(path) = [&program, &settings].into_iter().find(|path| path.contains(is_special)) {
        return Err(Error::usage(format!(
            "systemd would misread the path {path}: add --no-service"
        )));
    }
    let is_taken = |line: &&str| {
        let key = line.split_once('=').map_or("", |(key, _)| key);
        USER_SERVICE_KEYS.contains(&key)
            || system && !["", "ExecStart", "StateDirectory"].contains(&key)
    };
    let lines = PACKAGED
        .lines()
        .skip_while(|line| *line != "[Service]")
        .take_while(|line| *line != "[Install]");
    let service: String = lines
        .filter(|line| !line.starts_with('#'))
        .filter(is_taken)
        .flat_map(|line| [line, "\n"])
        .collect();
    let (network, target) = match system {
        true => ("Wants=network-online.target\nAfter=network-online.target\n", "multi-user"),
        false => ("", "default"),
    };
    Ok(format!(
        "# Written by `matrixai share`, and removed by `matrixai share \
         --remove`.\n[Unit]\nDescription=This computer, shared with a MatrixAI \
         network\n{network}\n[Service]\nExecStart=\"{program}\" worker --config \
         \"{settings}\"\n{service}\n[Install]\nWantedBy={target}.target\n"
    ))
}

fn systemctl(paths: &InstallPaths, args: &[&str]) -> Result<String> {
    let mut command = Command::new("systemctl");
    if !paths.system {
        // `su` leaves `XDG_RUNTIME_DIR` unset or pointing at another user's directory.
        command.arg("--user").env("XDG_RUNTIME_DIR", format!("/run/user/{}", geteuid().as_raw()));
    }
    stdout_of(command.args(args))
}

/// Runs `loginctl` for the current user.
fn loginctl(args: &[&str]) -> Result<String> {
    stdout_of(Command::new("loginctl").args(args).arg(geteuid().as_raw().to_string()))
}

/// Runs a systemd tool and returns its standard output if it succeeds.
fn stdout_of(command: &mut Command) -> Result<String> {
    let args = [command.get_program()]
        .into_iter()
        .chain(command.get_args())
        .map(|word| word.to_string_lossy());
    let action = format!("run `{}`", args.collect::<Vec<_>>().join(" "));
    let ended =
        command.arg("--no-ask-password").output().map_err(|error| Error::local(&action, error))?;
    if !ended.status.success() {
        return Err(Error::local(&action, String::from_utf8_lossy(&ended.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_system_service_is_hardened_and_neither_uses_packaged_paths() {
        let text = |system, home: &str| {
            unit(system, &Path::new(home).join("matrixai"), &Path::new(home).join("w.toml"))
        };
        for system in [true, false] {
            let text = text(system, "/home/a b").unwrap();
            assert!(
                text.contains(
                    "ExecStart=\"/home/a b/matrixai\" worker --config \"/home/a b/w.toml\"\n"
                ),
                "{text}"
            );
            assert!(
                text.contains("\nDelegate=yes\n") && text.contains("\nKillMode=mixed\n"),
                "{text}"
            );
            assert_eq!(
                [text.contains("ProtectHome=yes"), text.contains("CapabilityBoundingSet=~")],
                [system; 2]
            );
            assert!(!text.contains("/usr/bin") && !text.contains("matrixai/worker"), "{text}");
        }
        assert!(
            text(false, "/home/100%n").is_err() && text(false, "/home/a\nExecStartPre=x").is_err()
        );
    }
}
