//! Activity on Linux, from the terminals' access times, D-Bus and `nvidia-smi`.

use crate::power::sysfs::{list_dir, read};
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread::sleep,
    time::{Duration, Instant, SystemTime},
};

/// The timeout for an external tool, and the interval at which it is polled for exit.
const TOOL_TIMEOUT: Duration = Duration::from_secs(3);
const TOOL_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The values of NetworkManager's `Metered` property that mean metered: "yes" and "guessed yes".
const METERED: [&str; 2] = ["u 1", "u 3"];

/// The directory of the external tools. If it is empty, they are searched for in `PATH`.
#[derive(Debug, Default)]
struct Tools(PathBuf);

pub(super) fn idle_time() -> Option<Duration> {
    terminals_idle_time(Path::new("/dev"))
}

pub(super) fn is_desktop_busy() -> bool {
    Tools::default().is_desktop_busy()
}

pub(super) fn is_gpu_used_by_others() -> bool {
    Tools::default().is_gpu_used_by_others()
}

pub(super) fn is_network_metered() -> bool {
    Tools::default().is_network_metered()
}

impl Tools {
    fn is_desktop_busy(&self) -> bool {
        let seat = [
            "org.freedesktop.login1",
            "/org/freedesktop/login1/seat/seat0",
            "org.freedesktop.login1.Seat",
        ];
        self.property(&seat, "IdleHint").is_some_and(|idle| idle == "b false")
    }

    fn is_network_metered(&self) -> bool {
        let manager = "org.freedesktop.NetworkManager";
        let metered =
            self.property(&[manager, "/org/freedesktop/NetworkManager", manager], "Metered");
        metered.is_some_and(|metered| METERED.contains(&metered.as_str()))
    }

    fn is_gpu_used_by_others(&self) -> bool {
        let found = self
            .run("nvidia-smi", &["--query-compute-apps=pid", "--format=csv,noheader"])
            .unwrap_or_default();
        let mut ownership = found.lines().filter_map(|line| line.trim().parse().ok()).map(is_ours);
        // Ignore unknown PIDs. In a container the driver reports host PIDs, which may belong to
        // this process's own children.
        ownership.any(|ours| ours == Some(false))
    }

    /// Reads a property of a service on the D-Bus system bus, prefixed with its type.
    fn property(&self, object: &[&str], name: &str) -> Option<String> {
        self.run("busctl", &[&["--system", "get-property"], object, &[name]].concat())
    }

    /// Runs an external tool and returns its output, or `None` if it is missing, fails or times
    /// out.
    fn run(&self, program: &str, args: &[&str]) -> Option<String> {
        let mut command = Command::new(self.0.join(program));
        command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().ok()?;
        let started = Instant::now();
        while child.try_wait().ok()?.is_none() {
            if started.elapsed() > TOOL_TIMEOUT {
                child.kill().ok();
                child.wait().ok();
                tracing::warn!(
                    program,
                    "an external tool timed out; ignoring the pause condition that it checks"
                );
                return None;
            }
            sleep(TOOL_POLL_INTERVAL);
        }
        let output = child.wait_with_output().ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }
}

/// Returns the time since any virtual console or pseudo-terminal in `devices` received input.
fn terminals_idle_time(devices: &Path) -> Option<Duration> {
    let name = |path: &PathBuf| {
        path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    };
    let is_virtual_console = |path: &PathBuf| {
        name(path)
            .strip_prefix("tty")
            .is_some_and(|rest| rest.starts_with(|digit: char| digit.is_ascii_digit()))
    };
    let consoles = list_dir(devices).into_iter().filter(is_virtual_console);
    let others = list_dir(&devices.join("pts")).into_iter().filter(|path| name(path) != "ptmx");
    let read_at = |path: PathBuf| fs::metadata(path).and_then(|found| found.accessed()).ok();
    let newest = consoles.chain(others).filter_map(read_at).max()?;
    // An access time in the future is due to clock skew and counts as now.
    Some(SystemTime::now().duration_since(newest).unwrap_or_default())
}

/// Whether a process descends from this one, or `None` if the PID does not exist in this namespace.
fn is_ours(process: u32) -> Option<bool> {
    let mut at = process;
    while at > 0 {
        if at == std::process::id() {
            return Some(true);
        }
        let status = read(Path::new(&format!("/proc/{at}/status")))?;
        at = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()?;
    }
    Some(false)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs::FileTimes;

    /// Creates a shell script with the body `does`. A child process writes it, because a concurrent
    /// fork could inherit the write descriptor and make running it fail with ETXTBSY.
    fn tool(tools: &Tools, name: &str, does: &str) {
        let write = "printf '#!/bin/sh\\n%s\\n' \"$1\" > \"$0\" && chmod 755 \"$0\"";
        let path = tools.0.join(name);
        let written = Command::new("sh").arg("-c").arg(write).arg(path).arg(does).status().unwrap();
        assert!(written.success());
    }

    #[test]
    fn the_newest_input_of_a_terminal_counts() {
        let devices = tempfile::tempdir().unwrap();
        fs::create_dir(devices.path().join("pts")).unwrap();
        let idle_hours = |(name, hours_ago): (&str, u64)| {
            let terminal = fs::File::create(devices.path().join(name)).unwrap();
            let at = SystemTime::now() - Duration::from_hours(hours_ago);
            terminal.set_times(FileTimes::new().set_accessed(at).set_modified(at)).unwrap();
            terminals_idle_time(devices.path()).map(|idle| idle.as_secs() / 3_600)
        };
        assert_eq!([("tty", 0), ("ttyS0", 0), ("pts/ptmx", 0)].map(idle_hours), [None; 3]);
        assert_eq!(
            [("tty1", 5), ("pts/0", 2), ("pts/0", 7), ("tty1", 0)].map(idle_hours),
            [5, 2, 5, 0].map(Some)
        );
    }

    #[test]
    fn the_desktop_and_the_connection_are_read_from_d_bus() {
        let dir = tempfile::tempdir().unwrap();
        let tools = Tools(dir.path().to_owned());
        assert!(!tools.is_desktop_busy() && !tools.is_network_metered(), "busctl is missing");
        for (idle, is_busy) in [("b false", true), ("b true", false)] {
            tool(&tools, "busctl", &format!("test \"$6\" = IdleHint && echo {idle}"));
            assert_eq!(tools.is_desktop_busy(), is_busy, "{idle}");
        }
        for (metered, is_metered) in
            [("u 0", false), ("u 1", true), ("u 2", false), ("u 3", true), ("u 4", false)]
        {
            tool(&tools, "busctl", &format!("test \"$6\" = Metered && echo {metered}"));
            assert_eq!(tools.is_network_metered(), is_metered, "{metered}");
        }
    }

    #[test]
    fn only_foreign_processes_count_as_users_of_a_gpu() {
        let dir = tempfile::tempdir().unwrap();
        let tools = Tools(dir.path().to_owned());
        tool(&tools, "nvidia-smi", &format!("echo {}", std::process::id()));
        assert!(!tools.is_gpu_used_by_others(), "the GPU process is this one");
        tool(&tools, "nvidia-smi", &format!("echo {}; echo 1", std::process::id()));
        assert!(tools.is_gpu_used_by_others());
        tool(&tools, "nvidia-smi", "echo 4000000000");
        assert!(!tools.is_gpu_used_by_others(), "a PID from another namespace is ignored");
        tool(&tools, "nvidia-smi", "echo no devices; exit 9");
        assert!(!tools.is_gpu_used_by_others());
    }
}
