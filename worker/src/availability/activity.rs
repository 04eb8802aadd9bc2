//! Detects reasons to yield the machine: interactive users, other programs on its GPUs, and a
//! metered network connection.

use super::{list_dir, read};
use crate::config;
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread::sleep,
    time::{Duration, Instant, SystemTime},
};

/// The interval at which external tools (`busctl`, `nvidia-smi`) are queried.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout for an external tool, and the interval at which it is polled for exit.
const TOOL_TIMEOUT: Duration = Duration::from_secs(3);
const TOOL_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The values of NetworkManager's `Metered` property that mean metered: "yes" and "guessed yes".
const METERED: [&str; 2] = ["u 1", "u 3"];

/// The detector of other activity on the machine, with the cached result of its last query.
#[derive(Debug)]
pub(super) struct HostActivity {
    /// The directory that contains the terminal devices.
    terminals: PathBuf,
    /// The directory of the external tools, or empty to search `PATH`.
    tools: PathBuf,
    queried_at: Option<Instant>,
    reason: Option<&'static str>,
}

impl Default for HostActivity {
    fn default() -> Self {
        Self { terminals: "/dev".into(), tools: PathBuf::new(), queried_at: None, reason: None }
    }
}

impl HostActivity {
    /// Returns the reason to pause for other use of the machine, if there is one.
    pub(super) fn pause_reason(&mut self, settings: &config::PauseConfig) -> Option<&'static str> {
        const USED: &str = "a user is active on the machine";
        let for_s = settings.pause_while_used_s;
        if for_s > 0 && has_recent_input(&self.terminals, Duration::from_secs(for_s.into())) {
            return Some(USED);
        }
        if self.queried_at.is_none_or(|asked| asked.elapsed() >= QUERY_INTERVAL) {
            self.reason = if for_s > 0 && self.desktop_is_used() {
                Some(USED)
            } else if settings.pause_for_gpu_programs && self.gpus_are_used() {
                Some("another program uses a GPU")
            } else if settings.pause_on_metered && self.is_metered() {
                Some("the connection is metered")
            } else {
                None
            };
            self.queried_at = Some(Instant::now());
        }
        self.reason
    }

    fn desktop_is_used(&self) -> bool {
        let seat = [
            "org.freedesktop.login1",
            "/org/freedesktop/login1/seat/seat0",
            "org.freedesktop.login1.Seat",
        ];
        self.property(&seat, "IdleHint").is_some_and(|idle| idle == "b false")
    }

    fn is_metered(&self) -> bool {
        let manager = "org.freedesktop.NetworkManager";
        let metered =
            self.property(&[manager, "/org/freedesktop/NetworkManager", manager], "Metered");
        metered.is_some_and(|metered| METERED.contains(&metered.as_str()))
    }

    /// Whether a process that this worker did not start is computing on a GPU.
    fn gpus_are_used(&self) -> bool {
        let found = self
            .run_tool("nvidia-smi", &["--query-compute-apps=pid", "--format=csv,noheader"])
            .unwrap_or_default();
        let mut ownership = found.lines().filter_map(|line| line.trim().parse().ok()).map(is_ours);
        // Ignore unknown PIDs. In a container the driver reports host PIDs, which may belong to
        // this worker's own tasks.
        ownership.any(|ours| ours == Some(false))
    }

    /// Reads a property of a service on the D-Bus system bus, prefixed with its type.
    fn property(&self, object: &[&str], name: &str) -> Option<String> {
        self.run_tool("busctl", &[&["--system", "get-property"], object, &[name]].concat())
    }

    /// Runs an external tool and returns its output, or `None` if it is missing, fails or times
    /// out.
    fn run_tool(&self, program: &str, args: &[&str]) -> Option<String> {
        let mut command = Command::new(self.tools.join(program));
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

/// Whether any terminal received input within the last `within_last`.
fn has_recent_input(terminals: &Path, within_last: Duration) -> bool {
    let name = |path: &PathBuf| {
        path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    };
    let is_virtual_console = |path: &PathBuf| {
        name(path)
            .strip_prefix("tty")
            .is_some_and(|rest| rest.starts_with(|digit: char| digit.is_ascii_digit()))
    };
    let mut all: Vec<PathBuf> =
        list_dir(terminals).into_iter().filter(is_virtual_console).collect();
    all.extend(list_dir(&terminals.join("pts")).into_iter().filter(|path| name(path) != "ptmx"));
    let now = SystemTime::now();
    let read_at = |path: &PathBuf| fs::metadata(path).and_then(|found| found.accessed()).ok();
    // An access time in the future is due to clock skew and counts as now.
    all.iter()
        .filter_map(read_at)
        .any(|at| now.duration_since(at).unwrap_or_default() < within_last)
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
    fn tool(dir: &Path, name: &str, does: &str) {
        let write = "printf '#!/bin/sh\\n%s\\n' \"$1\" > \"$0\" && chmod 755 \"$0\"";
        let written =
            Command::new("sh").arg("-c").arg(write).arg(dir.join(name)).arg(does).status().unwrap();
        assert!(written.success());
    }

    fn detector(dir: &Path) -> HostActivity {
        HostActivity {
            terminals: dir.join("dev"),
            tools: dir.to_owned(),
            ..HostActivity::default()
        }
    }

    #[test]
    fn user_activity_pauses_the_worker() {
        let dir = tempfile::tempdir().unwrap();
        let settings =
            config::PauseConfig { pause_while_used_s: 60, ..config::PauseConfig::default() };
        assert_eq!(detector(dir.path()).pause_reason(&settings), None, "no activity is detected");
        fs::create_dir_all(dir.path().join("dev/pts")).unwrap();
        let used = |name: &str, ago: u64| {
            let terminal = fs::File::create(dir.path().join("dev").join(name)).unwrap();
            let at = SystemTime::now() - Duration::from_secs(ago);
            terminal.set_times(FileTimes::new().set_accessed(at).set_modified(at)).unwrap();
            detector(dir.path()).pause_reason(&settings).is_some()
        };
        assert!(
            !used("tty", 0) && !used("ttyS0", 0) && !used("pts/ptmx", 0) && !used("tty1", 3_600)
        );
        assert!(used("pts/0", 10) && !used("pts/0", 70) && used("tty1", 59));
        assert_eq!(
            detector(dir.path()).pause_reason(&config::PauseConfig::default()),
            None,
            "the check is off by default"
        );
        assert!(!used("tty1", 100));
        tool(dir.path(), "busctl", "test \"$6\" = IdleHint && echo 'b false'");
        assert_eq!(
            detector(dir.path()).pause_reason(&settings),
            Some("a user is active on the machine")
        );
    }

    #[test]
    fn gpu_programs_and_metered_connections_pause_the_worker() {
        let dir = tempfile::tempdir().unwrap();
        let settings = config::PauseConfig {
            pause_for_gpu_programs: true,
            pause_on_metered: true,
            ..config::PauseConfig::default()
        };
        let pause_reason = || detector(dir.path()).pause_reason(&settings);
        for (metered, paused) in
            [("u 0", false), ("u 1", true), ("u 2", false), ("u 3", true), ("u 4", false)]
        {
            tool(dir.path(), "busctl", &format!("test \"$6\" = Metered && echo {metered}"));
            assert_eq!(pause_reason().is_some(), paused, "{metered}");
        }
        tool(dir.path(), "nvidia-smi", &format!("echo {}", std::process::id()));
        assert_eq!(pause_reason(), None, "the GPU process is the worker's own");
        tool(dir.path(), "nvidia-smi", &format!("echo {}; echo 1", std::process::id()));
        assert_eq!(pause_reason(), Some("another program uses a GPU"));
        tool(dir.path(), "nvidia-smi", "echo 4000000000");
        assert_eq!(pause_reason(), None, "a PID from another namespace is ignored");
        tool(dir.path(), "nvidia-smi", "echo no devices; exit 9");
        assert_eq!(pause_reason(), None);
    }
}
