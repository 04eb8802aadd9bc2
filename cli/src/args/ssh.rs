//! The options of `ssh` and `port`, which connect to a running task.

use clap::Args;
use std::{ffi::OsString, str::FromStr};

#[derive(Debug, Args)]
pub(crate) struct TaskArgs {
    pub(crate) job: String,
    /// Position of the task in its job, counted from 0.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) task: u64,
}

#[derive(Debug, Args)]
pub(crate) struct SshArgs {
    #[command(flatten)]
    pub(crate) target: TaskArgs,
    /// Give COMMAND a terminal, as full-screen programs need.
    #[arg(short, long, conflicts_with_all = ["config", "stdio"])]
    pub(crate) tty: bool,
    /// Print a Host block for OpenSSH, with which ssh, scp, sftp and rsync reach the task under the
    /// job's name.
    #[arg(long, conflicts_with_all = ["command", "stdio"])]
    pub(crate) config: bool,
    /// Write that block to ~/.ssh/matrixai, and include it on the first line of ~/.ssh/config, so
    /// that no other section overrides it. It replaces an earlier block of the same name.
    #[arg(long, conflicts_with_all = ["command", "config", "stdio", "tty"])]
    pub(crate) install_config: bool,
    /// Connect the standard input and output to the task's SSH server, as OpenSSH's ProxyCommand.
    #[arg(long, conflicts_with = "command")]
    pub(crate) stdio: bool,
    /// Start the program of a job of `job fleet`, instead of a shell.
    #[arg(long, hide = true, conflicts_with_all = ["command", "config", "install_config", "stdio", "tty"])]
    pub(crate) job_command: bool,
    /// Connect the standard input and output to the task's server of the exec protocol, for the
    /// Python package. An error is also printed to the standard error as a line of JSON.
    #[arg(long, hide = true, conflicts_with_all = ["command", "config", "install_config", "stdio", "tty"])]
    pub(crate) exec_protocol: bool,
    /// Command to run in the task's shell; its words are joined with spaces. Without it, you
    /// get an interactive shell.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct PortArgs {
    #[command(flatten)]
    pub(crate) target: TaskArgs,
    /// Ports to forward, each as LOCAL:REMOTE, or as one number for both. The local port 0 picks a
    /// free one.
    #[arg(required = true, value_name = "LOCAL:REMOTE")]
    pub(crate) ports: Vec<PortPair>,
}

/// A port on this machine's loopback interface, and the task's port to which it is forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PortPair {
    pub(crate) local: u16,
    pub(crate) remote: u16,
}

impl FromStr for PortPair {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        match (local.parse(), remote.parse()) {
            (Ok(local), Ok(remote @ 1..)) => Ok(Self { local, remote }),
            _ => Err(
                "write LOCAL:REMOTE with ports up to 65535, such as 8888:8888; only LOCAL may be 0",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_of_ports_needs_a_remote_port() {
        let parse =
            |text: &str| text.parse().ok().map(|PortPair { local, remote }| (local, remote));
        assert_eq!(
            ["80", "0:80", "1:65535"].map(parse),
            [(80, 80), (0, 80), (1, 65_535)].map(Some)
        );
        assert_eq!(["", "0", "80:0", "80:", "65536", "1:host:2", "-1:2"].map(parse), [None; 7]);
    }
}
