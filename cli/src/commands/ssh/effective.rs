//! Inspects the settings that OpenSSH really uses for a task, which `ssh -G` prints.
//!
//! The first value of a setting wins, so an earlier `Host *` section overrides a task's block. Our
//! own server never uses a forwarded agent or display, but a machine's owner can run one that does.

use matrixai_client::{Error, Result};
use matrixai_platform::openssh;
use std::{env, ffi::OsStr, path::Path, process::Stdio, time::Duration};
use tokio::{process::Command, time::timeout};

/// The time limit of `ssh -G`, which runs the commands of `Match exec` and may look up host names.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The output of `ssh -G`, which has a setting's name and value on each line.
#[derive(Debug)]
pub(super) struct EffectiveConfig(String);

impl EffectiveConfig {
    /// Returns the settings of `host` in a file, or `None` if OpenSSH is missing or fails.
    pub(super) async fn of_host(file: &Path, host: &str) -> Option<Self> {
        Self::query("ssh".as_ref(), &["-F".as_ref(), file.as_os_str(), host.as_ref()]).await
    }

    /// Returns the settings of the `ssh` that has started this process as its `ProxyCommand`, or
    /// `None` if another program has.
    async fn of_parent() -> Option<Self> {
        // Any other program might do anything when it is started again.
        let (program, arguments) = openssh::parent_client()?;
        Self::query(&program, &arguments.iter().map(AsRef::as_ref).collect::<Vec<_>>()).await
    }

    async fn query(program: &Path, arguments: &[&OsStr]) -> Option<Self> {
        let mut command = Command::new(program);
        command.arg("-G").args(arguments).stdin(Stdio::null()).kill_on_drop(true);
        let output = timeout(TIMEOUT, command.output()).await.ok()?.ok()?;
        output.status.success().then(|| Self(String::from_utf8_lossy(&output.stdout).into_owned()))
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
    }

    fn is_on(&self, name: &str) -> bool {
        self.value(name).is_some_and(|value| value != "no")
    }

    /// Names the settings that override a block whose `ProxyCommand` is `proxy`.
    pub(super) fn overrides(&self, proxy: &str) -> Vec<&'static str> {
        let has_jump = self.is_on("proxyjump");
        let settings = [
            ("ForwardAgent", self.is_on("forwardagent")),
            ("ForwardX11", self.is_on("forwardx11")),
            ("ProxyJump", has_jump),
            ("ProxyCommand", !has_jump && self.value("proxycommand") != Some(proxy)),
        ];
        settings.into_iter().filter_map(|(name, overrides)| overrides.then_some(name)).collect()
    }

    /// Whether the machine can connect to a local service through `RemoteForward`.
    pub(super) fn has_remote_forwarding(&self) -> bool {
        self.is_on("remoteforward")
    }

    /// Returns what a connection would expose to the machine, and the setting that causes it.
    /// `is_set` tells whether an environment variable has a value.
    fn exposure(&self, is_set: impl Fn(&str) -> bool) -> Option<(&'static str, &'static str)> {
        let has_agent = match (self.value("forwardagent"), self.value("identityagent")) {
            (None | Some("no"), _) | (Some("yes"), Some("none")) => false,
            (Some("yes"), None | Some("SSH_AUTH_SOCK")) => is_set("SSH_AUTH_SOCK"),
            // One of the two settings names an agent's socket.
            _ => true,
        };
        if has_agent {
            return Some(("SSH agent", "ForwardAgent"));
        }
        (self.is_on("forwardx11") && is_set("DISPLAY")).then_some(("X11 display", "ForwardX11"))
    }
}

/// Refuses to be the proxy of an `ssh` that would forward the user's agent or display to `job`.
pub(super) async fn refuse_forwarding(job: &str) -> Result<()> {
    let is_set = |name: &str| {
        name == "SSH_AUTH_SOCK" && openssh::HAS_DEFAULT_AGENT
            || env::var_os(name).is_some_and(|value| !value.is_empty())
    };
    let exposure = EffectiveConfig::of_parent().await.and_then(|config| config.exposure(is_set));
    exposure.map_or(Ok(()), |(exposed, setting)| {
        let text = format!(
            "this connection would give the machine's owner access to your {exposed}, because \
             {setting} is enabled by an option of ssh or by an earlier section of its \
             configuration, such as `Host *`. Remove the option, or run `matrixai ssh \
             --install-config {job}`, which puts the task's settings first"
        );
        Err(Error::refused(text).named("unsafe_forwarding"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_agent_or_display_that_openssh_can_reach_is_exposed() {
        for (settings, variable, exposed) in [
            ("forwardagent no\nforwardx11 no\nforwardx11trusted yes", "DISPLAY", None),
            ("forwardagent yes", "SSH_AUTH_SOCK", Some("ForwardAgent")),
            ("forwardagent yes", "DISPLAY", None),
            ("forwardagent yes\nidentityagent none", "SSH_AUTH_SOCK", None),
            ("forwardagent yes\nidentityagent /agent", "", Some("ForwardAgent")),
            ("forwardagent /agent\nidentityagent none", "", Some("ForwardAgent")),
            ("forwardx11 yes", "DISPLAY", Some("ForwardX11")),
            ("forwardx11 yes", "", None),
        ] {
            let found = EffectiveConfig(settings.to_owned()).exposure(|name| name == variable);
            assert_eq!(found.map(|found| found.1), exposed, "{settings}");
        }
    }
}
