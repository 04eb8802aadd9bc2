//! The advice that `share` prints on when the worker runs, and how to have it start with the
//! computer.

use super::runner::Runner;
use crate::share::files::NAME;
use std::{env, fs, path::Path};

const NO_SERVICE: &str = "The worker is not a service: it runs in the background until the \
                          computer is shut down, and `matrixai share` starts it again.";
const NO_MANAGER: &str = "To install it as a service, run `sudo loginctl enable-linger $USER`, \
                          and then `matrixai share`.";
const NO_SYSTEMD: &str = "This system has no systemd. To start the worker at boot, have your init \
                          system or cron (`@reboot`) run `matrixai share`.";
const WSL_WITHOUT_SYSTEMD: &str = "To install it as a service, write the lines `[boot]` and \
                                   `systemd=true` to /etc/wsl.conf, run `wsl --shutdown` in \
                                   Windows, and then `matrixai share`.";

/// A distribution in the Windows Subsystem for Linux.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wsl {
    /// The distribution's name, unless `sudo` has removed the variable that holds it.
    distribution: Option<String>,
}

impl Wsl {
    pub(super) fn detect() -> Option<Self> {
        let kernel = ["/proc/sys/kernel/osrelease", "/proc/version"]
            .map(|file| fs::read_to_string(file).unwrap_or_default());
        let in_container =
            ["/.dockerenv", "/run/.containerenv"].iter().any(|file| Path::new(file).exists());
        Self::of(env::var("WSL_DISTRO_NAME").ok(), &kernel.concat(), in_container)
    }

    /// Detects WSL. Docker Desktop containers also use WSL's kernel but do not count, because
    /// Docker keeps them running.
    fn of(distribution: Option<String>, kernel: &str, in_container: bool) -> Option<Self> {
        let distribution = distribution.filter(|name| !name.is_empty());
        let is_wsl = distribution.is_some()
            || !in_container && kernel.to_ascii_lowercase().contains("microsoft");
        // The name goes into a command that the owner pastes into PowerShell.
        let is_plain = |name: &String| {
            name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        };
        is_wsl.then(|| Self { distribution: distribution.filter(is_plain) })
    }

    /// PowerShell commands for a scheduled task that holds a process open, since services do not
    /// keep a distribution running.
    /// By default Windows would end the task after three days, and on battery power.
    pub(super) fn scheduled_task(&self) -> String {
        let name = self.distribution.as_deref().unwrap_or("DISTRIBUTION");
        format!(
            "$action = New-ScheduledTaskAction -Execute wsl.exe -Argument '-d {name} --exec sleep \
             infinity'\n$trigger = New-ScheduledTaskTrigger -AtLogOn -User \
             $env:USERNAME\n$settings = New-ScheduledTaskSettingsSet -ExecutionTimeLimit \
             ([TimeSpan]::Zero) -AllowStartIfOnBatteries \
             -DontStopIfGoingOnBatteries\nRegister-ScheduledTask -TaskName {NAME} -Action $action \
             -Trigger $trigger -Settings $settings\nStart-ScheduledTask -TaskName {NAME}"
        )
    }
}

/// Returns advice on when the worker runs. `no_service` is whether the owner passed `--no-service`.
pub(super) fn sentences(
    runner: Runner,
    no_service: bool,
    has_systemd: bool,
    wsl: Option<&Wsl>,
) -> Vec<String> {
    let host = if wsl.is_some() { "this WSL distribution" } else { "the computer" };
    let mut lines = vec![match runner {
        Runner::System | Runner::User { lingers: true } => {
            format!("The worker is a service, and starts with {host}.")
        }
        Runner::User { lingers: false } => {
            format!(
                "The worker is a service that runs while you are logged in; `sudo loginctl \
                 enable-linger $USER` starts it with {host}."
            )
        }
        Runner::Detached => NO_SERVICE.to_owned(),
    }];
    if runner == Runner::Detached && !no_service {
        let advice = match (has_systemd, wsl) {
            (true, _) => NO_MANAGER,
            (false, Some(_)) => WSL_WITHOUT_SYSTEMD,
            (false, None) => NO_SYSTEMD,
        };
        lines.push(advice.to_owned());
    }
    if let Some(wsl) = wsl {
        let name = if wsl.distribution.is_some() {
            ""
        } else {
            ", with the name that `wsl --list` shows for DISTRIBUTION"
        };
        lines.push(format!(
            "This is WSL2. Windows stops it about a minute after its last terminal closes, even \
             during a rental, and does not start it after a restart. A scheduled task keeps it \
             running while you are logged on to Windows. To create the task, run this in \
             PowerShell{name}, and leave the task's window open:"
        ));
        lines.extend(wsl.scheduled_task().lines().map(|line| format!("  {line}")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    const KERNEL: &str = "6.6.87.2-microsoft-standard-WSL2";

    #[test]
    fn wsl_is_detected_by_its_variable_or_its_kernel() {
        let name = |name: &str| Some(name.to_owned());
        assert_eq!(
            Wsl::of(name("Ubuntu-24.04"), "6.1.0", false),
            Some(Wsl { distribution: name("Ubuntu-24.04") })
        );
        assert_eq!(Wsl::of(None, KERNEL, false), Some(Wsl { distribution: None }));
        assert_eq!(Wsl::of(name("a'; b"), KERNEL, false), Some(Wsl { distribution: None }));
        assert_eq!(
            [Wsl::of(None, KERNEL, true), Wsl::of(name(""), "6.1.0-18-amd64", false)],
            [None, None]
        );
    }

    #[test]
    fn wsl_advice_is_given_under_wsl_and_only_there() {
        let wsl = Wsl { distribution: Some("Debian".to_owned()) };
        for runner in [
            Runner::System,
            Runner::User { lingers: true },
            Runner::User { lingers: false },
            Runner::Detached,
        ] {
            let has_systemd = runner != Runner::Detached;
            let outside = sentences(runner, false, has_systemd, None).join("\n");
            assert!(!outside.to_lowercase().contains("wsl"), "{outside}");
            let inside = sentences(runner, false, has_systemd, Some(&wsl)).join("\n");
            assert!(
                inside.contains("Register-ScheduledTask") && inside.contains("'-d Debian --exec"),
                "{inside}"
            );
            assert!(!inside.contains("with the computer"), "{inside}");
            assert_eq!(inside.contains("systemd=true"), !has_systemd, "{inside}");
        }
    }
}
