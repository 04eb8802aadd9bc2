//! Prints the `Host` block with which OpenSSH reaches a task (ssh_config(5)).

use crate::{commands::CliContext, output, task_stream::RemoteTask};
use matrixai_client::{Error, Result, format::short_id};
use matrixai_proto::v1;
use serde_json::json;
use std::path::{Path, absolute};

/// The maximum length of a host's name, as in DNS.
const NAME_BYTES_MAX: usize = 63;

/// Implements `ssh --config JOB`.
pub(super) fn print(context: &CliContext, task: &RemoteTask, job: &v1::Job) -> Result<()> {
    let (host, host_key) = (host_name(job, task.task), task.host_key().to_openssh());
    let command = proxy_command(context, task)?;
    // The stream is authorised by the account's key, so OpenSSH needs no key of its own, and the
    // machine gets no access to the user's agent or display.
    let block = format!(
        "Host {host}
  ProxyCommand {command}
  HostKeyAlias matrixai-task
  KnownHostsCommand /bin/echo matrixai-task {host_key}
  UserKnownHostsFile /dev/null
  StrictHostKeyChecking yes
  UpdateHostKeys no
  ForwardAgent no
  ForwardX11 no"
    );
    let value = json!({ "host": host, "host_key": host_key, "config": block });
    output::show(context.format, &value, || block);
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
    let words: Option<Vec<String>> = words.iter().map(|word| quote(word)).collect();
    let unusable = || Error::usage("a path with a control character cannot be put in ssh's config");
    Ok(words.ok_or_else(unusable)?.join(" "))
}

/// Quotes a word for the shell, and escapes OpenSSH's `%` tokens.
fn quote(word: &str) -> Option<String> {
    if word.contains(char::is_control) {
        return None;
    }
    let is_plain =
        word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:,".contains(&byte));
    let quoted =
        if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) };
    Some(quoted.replace('%', "%%"))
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

    #[test]
    fn paths_stay_single_words() {
        assert_eq!(quote("/home/a/key").as_deref(), Some("/home/a/key"));
        assert_eq!(quote("/it's 5%/$(id)").as_deref(), Some(r"'/it'\''s 5%%/$(id)'"));
        assert_eq!(quote("a\nb"), None);
    }
}
