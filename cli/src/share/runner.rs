//! What keeps a shared computer's worker running: systemd for the system or for a user, or nothing.

use super::places::{NAME, Places, has_systemd, put, remove};
use crate::{
    error::{CliError, Code, Result},
    output,
};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use std::{
    env,
    fs::{self, OpenOptions},
    os::unix::{ffi::OsStrExt as _, fs::OpenOptionsExt as _},
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

/// The system's service is the package's with other paths, so that both are hardened alike.
const PACKAGED: &str = include_str!("../../../deploy/package/matrixai-worker.service");
/// What a user's service takes of it. The rest needs root, or namespaces in which `newuidmap` does not work.
const OF_USERS: [&str; 7] =
    ["Restart", "RestartSec", "KillMode", "TimeoutStopSec", "Delegate", "OOMPolicy", "TasksMax"];
/// In the folder `state`: the log and the number of a detached worker, and the note that `share` has made the user linger.
const LOG: &str = "worker.log";
const PID: &str = "worker.pid";
const LINGERS: &str = "lingers";
/// As long as a service is given to end, and as long as a user's systemd may take to start.
const STOP_WAIT: Duration = Duration::from_secs(360);
const MANAGER_WAIT: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(50);
const STOPPING: &str = "The worker is stopped; tasks that run get up to five minutes to end.";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Runner {
    System,
    /// `lingers`: also while the user is not logged in.
    User {
        lingers: bool,
    },
    Detached,
}

impl Runner {
    /// The best that can be had here. A user is made to linger if he may, which also starts his systemd.
    pub(super) fn of(places: &Places, no_service: bool) -> Self {
        if places.system {
            return Self::System;
        }
        if no_service || !has_systemd() {
            return Self::Detached;
        }
        let lingered = loginctl(&["show-user", "--value", "--property=Linger"]).is_ok_and(|said| said.trim() == "yes");
        let lingers = lingered || loginctl(&["enable-linger"]).is_ok();
        if lingers && !lingered {
            // Without the note the user only goes on lingering.
            fs::write(places.state.join(LINGERS), "").ok();
        }
        let answers = || systemctl(places, &["show-environment"]).is_ok();
        if within(if lingers { MANAGER_WAIT } else { Duration::ZERO }, answers) {
            Self::User { lingers }
        } else {
            Self::Detached
        }
    }

    /// For scripts.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::User { .. } => "user",
            Self::Detached => "none",
        }
    }

    /// A command or a file.
    pub(super) fn log(self, places: &Places) -> String {
        match self {
            Self::System => format!("sudo journalctl -u {NAME}"),
            Self::User { .. } => format!("journalctl --user-unit {NAME}"),
            Self::Detached => places.state.join(LOG).display().to_string(),
        }
    }

    /// Has it start with the computer; answers whether that was otherwise.
    pub(super) fn install(self, places: &Places) -> Result<bool> {
        if self == Self::Detached {
            return Ok(false);
        }
        let changed = put(&places.unit, unit(places.system, &places.program, &places.settings)?.as_bytes(), 0o644)?;
        // By its path: a user's systemd may look in other folders than his shell names. This also has it read the file again.
        systemctl(places, &["enable", &places.unit.to_string_lossy()])?;
        Ok(changed)
    }

    pub(super) fn is_running(self, places: &Places) -> bool {
        match self {
            Self::Detached => detached(places).is_some(),
            Self::System | Self::User { .. } => systemctl(places, &["is-active", NAME]).is_ok(),
        }
    }

    /// `ready`: a file that only the new worker is to have written.
    pub(super) fn restart(self, places: &Places, ready: &Path) -> Result<()> {
        stop(places)?;
        remove(ready)?;
        if self == Self::Detached { detach(places) } else { systemctl(places, &["restart", NAME]).map(drop) }
    }
}

/// Stops the worker however it was started, and undoes what starts it.
pub(super) fn uninstall(places: &Places) -> Result<()> {
    stop(places)?;
    if places.unit.exists() {
        // Without a systemd that answers there is nothing to tell, and a link to a unit that is gone starts nothing.
        systemctl(places, &["disable", NAME]).ok();
        remove(&places.unit)?;
        systemctl(places, &["daemon-reload"]).ok();
    }
    if places.state.join(LINGERS).exists() {
        loginctl(&["disable-linger"]).ok();
    }
    [LOG, PID, LINGERS].into_iter().try_for_each(|file| remove(&places.state.join(file)))
}

fn stop(places: &Places) -> Result<()> {
    if places.unit.exists() && has_systemd() {
        if systemctl(places, &["is-active", NAME]).is_ok() {
            output::hint(STOPPING);
        }
        // Also one that waits to be started again. Whether it has ended shows when its folder is locked next.
        systemctl(places, &["stop", NAME]).ok();
    }
    let Some(worker) = detached(places) else { return Ok(()) };
    output::hint(STOPPING);
    // It may have ended just now.
    kill_process(worker, Signal::TERM).ok();
    let is_gone = || detached(places).is_none() && !matrixai_worker::is_running(&places.data).unwrap_or(false);
    if within(STOP_WAIT, is_gone) {
        return Ok(());
    }
    Err(CliError::new(Code::Local, format!("the worker, process {}, does not end", worker.as_raw_nonzero())))
}

/// The process of a worker that is no service. Numbers are used again, so it must be one that reads our settings.
fn detached(places: &Places) -> Option<Pid> {
    let number: u32 = fs::read_to_string(places.state.join(PID)).ok()?.trim().parse().ok()?;
    let line = fs::read(format!("/proc/{number}/cmdline")).ok()?;
    let has = |wanted: &[u8]| line.split(|byte| *byte == 0).any(|word| word == wanted);
    Pid::from_raw(number.try_into().ok()?).filter(|_| has(b"--detached") && has(places.settings.as_os_str().as_bytes()))
}

fn detach(places: &Places) -> Result<()> {
    let failed = |error| CliError::local("start the worker", error);
    let log = OpenOptions::new().create(true).append(true).mode(0o600).open(places.state.join(LOG)).map_err(failed)?;
    let mut command = Command::new(&places.program);
    command.args(["worker", "--detached", "--config"]).arg(&places.settings).current_dir("/");
    // What is meant for verbs would override its settings, or be a password that it has no use for.
    let is_of_verbs = |name: &[u8]| name.strip_prefix(b"MATRIXAI_").is_some_and(|rest| !rest.starts_with(b"_"));
    for (name, _) in env::vars_os().filter(|(name, _)| is_of_verbs(name.as_bytes())) {
        command.env_remove(name);
    }
    let worker = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().map_err(failed)?;
    put(&places.state.join(PID), worker.id().to_string().as_bytes(), 0o644).map(drop)
}

fn unit(system: bool, program: &Path, settings: &Path) -> Result<String> {
    let [program, settings] = [program, settings].map(Path::to_string_lossy);
    let is_special = |character: char| character.is_control() || "\"'\\%$".contains(character);
    if let Some(path) = [&program, &settings].into_iter().find(|path| path.contains(is_special)) {
        return Err(CliError::usage(format!("systemd would misread the path {path}: add --no-service")));
    }
    let is_taken = |line: &&str| {
        let key = line.split_once('=').map_or("", |(key, _)| key);
        OF_USERS.contains(&key) || system && !["", "ExecStart", "StateDirectory"].contains(&key)
    };
    let lines = PACKAGED.lines().skip_while(|line| *line != "[Service]").take_while(|line| *line != "[Install]");
    let service: String =
        lines.filter(|line| !line.starts_with('#')).filter(is_taken).flat_map(|line| [line, "\n"]).collect();
    let (network, target) = match system {
        true => ("Wants=network-online.target\nAfter=network-online.target\n", "multi-user"),
        false => ("", "default"),
    };
    Ok(format!(
        "# Written by `matrixai share`, and removed by `matrixai share --remove`.\n\
         [Unit]\nDescription=This computer, shared with a MatrixAI network\n{network}\n\
         [Service]\nExecStart=\"{program}\" worker --config \"{settings}\"\n{service}\n\
         [Install]\nWantedBy={target}.target\n"
    ))
}

fn systemctl(places: &Places, words: &[&str]) -> Result<String> {
    let mut command = Command::new("systemctl");
    if !places.system {
        // `su` sets none, or leaves another user's.
        command.arg("--user").env("XDG_RUNTIME_DIR", format!("/run/user/{}", geteuid().as_raw()));
    }
    said(command.args(words))
}

/// About this user.
fn loginctl(words: &[&str]) -> Result<String> {
    said(Command::new("loginctl").args(words).arg(geteuid().as_raw().to_string()))
}

/// What a program of systemd writes, if it succeeds.
fn said(command: &mut Command) -> Result<String> {
    let words = [command.get_program()].into_iter().chain(command.get_args()).map(|word| word.to_string_lossy());
    let doing = format!("run `{}`", words.collect::<Vec<_>>().join(" "));
    let ended = command.arg("--no-ask-password").output().map_err(|error| CliError::local(&doing, error))?;
    if !ended.status.success() {
        return Err(CliError::local(&doing, String::from_utf8_lossy(&ended.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}

fn within(patience: Duration, holds: impl Fn() -> bool) -> bool {
    let begun = Instant::now();
    while !holds() {
        if begun.elapsed() >= patience {
            return false;
        }
        std::thread::sleep(LOOK_EVERY);
    }
    true
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_systems_service_is_hardened_and_neither_has_the_packages_paths() {
        let text =
            |system, home: &str| unit(system, &Path::new(home).join("matrixai"), &Path::new(home).join("w.toml"));
        for system in [true, false] {
            let text = text(system, "/home/a b").unwrap();
            assert!(text.contains("ExecStart=\"/home/a b/matrixai\" worker --config \"/home/a b/w.toml\"\n"), "{text}");
            assert!(text.contains("\nDelegate=yes\n") && text.contains("\nKillMode=mixed\n"), "{text}");
            assert_eq!([text.contains("ProtectHome=yes"), text.contains("CapabilityBoundingSet=~")], [system; 2]);
            assert!(!text.contains("/usr/bin") && !text.contains("matrixai/worker"), "{text}");
        }
        assert!(text(false, "/home/100%n").is_err() && text(false, "/home/a\nExecStartPre=x").is_err());
    }
}
