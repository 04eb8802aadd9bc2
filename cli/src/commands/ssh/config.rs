//! Prints or installs the `Host` block with which OpenSSH reaches a task (ssh_config(5)).

use super::{effective::EffectiveConfig, install};
use crate::{commands::CliContext, contexts, output, task_stream::RemoteTask};
use matrixai_client::{Error, Result, format::short_id};
use matrixai_platform::{dirs, openssh};
use matrixai_proto::v1;
use serde_json::json;
use std::{
    fs,
    path::{Path, absolute},
};

/// The maximum length of a host's name, as in DNS.
const NAME_BYTES_MAX: usize = 63;

/// A task's section of OpenSSH's configuration.
#[derive(Debug)]
struct HostBlock {
    host: String,
    host_key: String,
    proxy: String,
    text: String,
}

impl HostBlock {
    fn new(context: &CliContext, task: &RemoteTask, job: &v1::Job) -> Result<Self> {
        let (host, host_key) = (host_name(job, task.task), task.host_key().to_openssh());
        let proxy = proxy_command(context, task)?;
        let known_hosts = known_hosts_settings(task, &host_key)?;
        // The stream is authorised by the account's key, so OpenSSH needs no key of its own, and
        // the machine gets no access to the user's agent or display. `IdentityAgent none` leaves no
        // agent to forward even if an earlier section has `ForwardAgent yes`.
        let text = format!(
            "Host {host}
  ProxyCommand {proxy}
  HostKeyAlias matrixai-task
  {known_hosts}
  StrictHostKeyChecking yes
  UpdateHostKeys no
  IdentityAgent none
  ForwardAgent no
  ForwardX11 no"
        );
        Ok(Self { host, host_key, proxy, text })
    }

    fn to_json(&self) -> serde_json::Value {
        json!({ "host": self.host, "host_key": self.host_key, "config": self.text })
    }

    /// Returns the settings that OpenSSH would use if the block were appended to the user's file.
    async fn effective_if_appended(&self) -> Option<EffectiveConfig> {
        let own = fs::read(install::user_config()?).ok()?;
        let file = tempfile::NamedTempFile::new().ok()?;
        fs::write(&file, [&own[..], b"\n", self.text.as_bytes(), b"\n"].concat()).ok()?;
        EffectiveConfig::of_host(file.path(), &self.host).await
    }

    /// Warns about the user's settings that override the block or expose a local service.
    fn warn(&self, effective: &EffectiveConfig, remedy: &str) {
        let (host, overrides) = (&self.host, effective.overrides(&self.proxy));
        if !overrides.is_empty() {
            output::note(&format!(
                "Warning: ~/.ssh/config already sets {} for {host}, and OpenSSH uses the first \
                 value that it finds. {remedy}",
                overrides.join(" and ")
            ));
        }
        if effective.has_remote_forwarding() {
            output::note(&format!(
                "Warning: ~/.ssh/config sets RemoteForward for {host}, so the machine's owner can \
                 connect to that service of yours. To prevent this, add `!{host}` to the `Host` \
                 line of that section."
            ));
        }
    }
}

/// Implements `ssh --config JOB`.
pub(super) async fn print(context: &CliContext, task: &RemoteTask, job: &v1::Job) -> Result<()> {
    let block = HostBlock::new(context, task, job)?;
    if let Some(effective) = block.effective_if_appended().await {
        let remedy = "Use --install-config instead of appending this block to that file.";
        block.warn(&effective, remedy);
    }
    output::show(context.format, &block.to_json(), || block.text.clone());
    Ok(())
}

/// Implements `ssh --install-config JOB`.
pub(super) async fn install(context: &CliContext, task: &RemoteTask, job: &v1::Job) -> Result<()> {
    let block = HostBlock::new(context, task, job)?;
    let config = install::user_config().ok_or_else(|| {
        Error::usage("HOME (USERPROFILE on Windows) must be set, because it locates ~/.ssh/config")
    })?;
    let (host, file) = (&block.host, install::install(&config, &block.host, &block.text)?);
    if fs::read(&config).is_ok_and(|own| install::names_host(&String::from_utf8_lossy(&own), host))
    {
        output::note(&format!(
            "Warning: ~/.ssh/config has another section for {host}, which the new block overrides. \
             Delete {} to use that section again.",
            file.display()
        ));
    }
    if let Some(effective) = EffectiveConfig::of_host(&config, host).await {
        block.warn(&effective, "Remove that setting from the files in ~/.ssh/matrixai.");
    }
    let mut value = block.to_json();
    value["file"] = file.display().to_string().into();
    output::show(context.format, &value, || {
        format!("Wrote {}. `ssh {host}` now connects to the task.", file.display())
    });
    Ok(())
}

/// Returns the job's name if OpenSSH takes it literally, and otherwise the job's short id.
fn host_name(job: &v1::Job, task: u64) -> String {
    let is_plain = job.name.len() <= NAME_BYTES_MAX
        && job.name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && job.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let name = if is_plain { job.name.clone() } else { short_id(&job.id) };
    if task == 0 { name } else { format!("{name}-{task}") }
}

/// Returns a command line that works in any directory, whichever context is current later.
fn proxy_command(context: &CliContext, task: &RemoteTask) -> Result<String> {
    let failed = |error| Error::local("find the paths for the ProxyCommand", error);
    let path = |path: &Path| absolute(path).map(|path| path.display().to_string()).map_err(failed);
    let mut words = vec![path(&std::env::current_exe().map_err(failed)?)?];
    words.extend(["ssh".to_owned(), "--stdio".to_owned(), hex::encode(&task.job)]);
    words.extend(["--task".to_owned(), task.task.to_string()]);
    words.extend(["--cluster".to_owned(), context.cluster.join(",")]);
    words.extend(["--key".to_owned(), path(&context.key)?]);
    if let Some(authority) = context.dialer.authority_file() {
        words.extend(["--tls-ca".to_owned(), path(authority)?]);
    }
    let words: Option<Vec<String>> = words.iter().map(|word| openssh::quote(word)).collect();
    Ok(words.ok_or_else(unusable_path)?.join(" "))
}

/// Returns the settings that pin the task's host key. Where no command can print the key, it is
/// written to a file in the user's state directory.
fn known_hosts_settings(task: &RemoteTask, host_key: &str) -> Result<String> {
    let entry = format!("matrixai-task {host_key}");
    if openssh::HAS_ECHO {
        return Ok(format!("KnownHostsCommand /bin/echo {entry}\n  UserKnownHostsFile /dev/null"));
    }
    let state = dirs::state().ok_or_else(|| Error::usage("the user has no home directory"))?;
    let name = format!("{}-{}", hex::encode(&task.job), task.task);
    let file = state.join("matrixai").join("known_hosts").join(name);
    contexts::replace(&file, &format!("{entry}\n"))?;
    let word = openssh::quote(&file.display().to_string()).ok_or_else(unusable_path)?;
    Ok(format!("UserKnownHostsFile {word}"))
}

fn unusable_path() -> Error {
    Error::usage("a path with a control character cannot be put in ssh's config")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_openssh_would_interpret_is_replaced_by_the_id() {
        let host = |name: &str, task| {
            host_name(
                &v1::Job { name: name.into(), id: vec![0xab; 20], ..v1::Job::default() },
                task,
            )
        };
        assert_eq!([host("box", 0), host("box", 2)], ["box", "box-2"]);
        for name in ["", "*", "a b", "-oProxyCommand", "box\n  LocalCommand id", "é"] {
            assert_eq!(host(name, 0), "ababababab", "{name}");
        }
    }
}
