//! The child processes: started from this same binary, each in its own folder, ended with this one.
//!
//! A child's standard input is a pipe that this process holds open. When this process ends, however it ends, the
//! pipe closes and the child ends too, so nothing is left running.

use super::people::{self, People};
use crate::{
    client::Client,
    error::{CliError, Result},
    keys, output,
};
use serde::Deserialize;
use std::{fs, path::Path, process::Stdio, time::Duration};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, ChildStdin, Command},
    time::{Instant, timeout, timeout_at},
};

const READY_TIMEOUT: Duration = Duration::from_secs(30);
const END_TIMEOUT: Duration = Duration::from_secs(5);
const OWN_WORKER: &str = "worker-own";
/// Cores on which it drills, which are taken from the trainers. Programs are not held to that.
const OWN_CPU_LIMIT: &str = "0.25";

/// Share of their idle time in which workers earn their weight: all of them are on one computer, which has other things to do.
const OWN_SHARE: &str = "0.1";

/// Any user of this computer can rent a trainer's machine with money from the faucet. So the trainers run no programs on the host, by a
/// flag, which no variable overrides, and their containers have no network.
const TRAINER_FLAGS: [&str; 2] = ["--programs", "none"];
const RENTABLE: [(&str, &str); 2] =
    [("MATRIXAI__CONTAINERS__WHOSE", "renters"), ("MATRIXAI__CONTAINERS__INTERNET", "none")];

/// What a child prints when it serves.
#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct Ready {
    #[serde(default)]
    pub(super) node_key: String,
    #[serde(default)]
    pub(super) grpc: String,
    #[serde(default)]
    pub(super) web: String,
    #[serde(default)]
    pub(super) cluster_id: Option<String>,
    #[serde(default)]
    pub(super) machine: String,
    #[serde(default)]
    containers: String,
    #[serde(default)]
    containers_missing: Option<String>,
}

impl Ready {
    /// Says whether a trainer's machine can be rented, with the worker's own words for what is missing.
    pub(super) fn renting(&self) -> String {
        let missing = self.containers_missing.as_deref().map(|why| format!(" {}", output::one_line(why)));
        let missing = missing.unwrap_or_default();
        if self.containers == "renters" {
            format!("The trainers' machines can be rented for containers.{missing}")
        } else {
            format!(
                "The trainers' machines can only train, and cannot be rented.{missing} Then start `matrixai up` again."
            )
        }
    }
}

/// Every child of this run, oldest first.
#[derive(Debug, Default)]
pub(super) struct Children {
    running: Vec<Running>,
}

/// A child with its input apart: tokio closes the input of a child that is waited for, and that would end it.
#[derive(Debug)]
struct Running {
    name: String,
    child: Child,
    input: Option<ChildStdin>,
}

impl Children {
    /// Starts one child in `folder`. The future that it returns waits until the child serves, so several can start at once.
    pub(super) fn start(
        &mut self,
        name: &str,
        folder: &Path,
        args: &[String],
        variables: &[(&str, &str)],
    ) -> Result<impl Future<Output = Result<Ready>> + use<>> {
        let doing = format!("start {name}");
        fs::create_dir_all(folder).map_err(|error| CliError::local(&doing, error))?;
        let program = std::env::current_exe().map_err(|error| CliError::local(&doing, error))?;
        let log_path = folder.join("log.txt");
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log_path)
            .map_err(|error| CliError::local(&doing, error))?;
        // Workers share the user's base models instead of fetching one copy each.
        let is_worker = args.first().is_some_and(|verb| verb == "worker");
        let cache = std::path::absolute(matrixai_hub::user_cache()).ok().filter(|_| is_worker);
        let models = cache.map(|cache| ("MATRIXAI__MODELS__FOLDER", cache));
        let mut child = Command::new(program)
            .args(args)
            .arg("--exit-with-parent")
            .current_dir(folder)
            .envs(models)
            .envs(variables.iter().copied())
            .envs(is_worker.then_some(("MATRIXAI__OWN_SHARE", OWN_SHARE)))
            .env_remove("MATRIXAI_CLUSTER")
            .env_remove("MATRIXAI_KEY")
            .env_remove("MATRIXAI_TLS_CA")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::from(log))
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| CliError::local(&doing, error))?;
        let stdout = child.stdout.take().ok_or_else(|| CliError::local(&doing, "it has no output"))?;
        let input = child.stdin.take();
        self.running.push(Running { name: name.to_owned(), child, input });
        Ok(async move {
            let mut lines = BufReader::new(stdout).lines();
            let failed = |why: &str| CliError::local(&doing, format!("{why}; its log is {}", log_path.display()));
            match timeout(READY_TIMEOUT, lines.next_line()).await {
                Ok(Ok(Some(line))) => {
                    // Keep the pipe empty so that a child never blocks on it.
                    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
                    serde_json::from_str(&line)
                        .map_err(|error| failed(&format!("its ready line is not understood ({error})")))
                }
                Ok(_) => Err(failed("it ended before it served")),
                Err(_) => Err(failed(&format!("it did not serve within {} s", READY_TIMEOUT.as_secs()))),
            }
        })
    }

    /// Starts the workers, each with its owner's key in its own folder. If `rentable`, they run renters' containers.
    pub(super) async fn start_workers(
        &mut self,
        home: &Path,
        (limits, rentable): (&[f64], bool),
        client: &Client,
        people: &People,
    ) -> Result<Vec<Ready>> {
        let mut starting = Vec::new();
        for (number, limit) in limits.iter().enumerate() {
            let (name, limit) = (format!("worker-{}", number + 1), limit.to_string());
            people.give_owner_key(number, &home.join(&name))?;
            let args = worker_args(client, &[TRAINER_FLAGS, ["--cpu-limit", &limit]].concat());
            starting.push(self.start(&name, &home.join(&name), &args, if rentable { &RENTABLE } else { &[] })?);
        }
        // One after another, so that each has its own time limit however many share the cores.
        let mut workers = Vec::new();
        for ready in starting {
            workers.push(ready.await?);
        }
        Ok(workers)
    }

    /// Makes this computer a machine of the buyer, so that `run` works without a container; answers its id.
    pub(super) async fn start_own_worker(&mut self, home: &Path, client: &Client) -> Result<String> {
        let args = worker_args(client, &["--programs", "owner", "--cpu-limit", OWN_CPU_LIMIT]);
        people::give_key(&keys::read(&home.join("keys").join("buyer.key"))?, &home.join(OWN_WORKER))?;
        Ok(self.start(OWN_WORKER, &home.join(OWN_WORKER), &args, &[])?.await?.machine)
    }

    /// Says which children end, while others go on, until none is left.
    pub(super) async fn watch(&mut self) {
        let ends = self.running.iter_mut().map(|running| async move {
            let _ = running.child.wait().await;
            output::note(&format!("{} ended on its own: its log is in its folder", running.name));
        });
        futures::future::join_all(ends).await;
    }

    /// Ends every child: closing its input asks it to, and what does not follow is killed.
    pub(super) async fn end(&mut self) {
        for running in self.running.iter_mut().rev() {
            drop(running.input.take());
        }
        let deadline = Instant::now() + END_TIMEOUT;
        for running in self.running.iter_mut().rev() {
            if timeout_at(deadline, running.child.wait()).await.is_err() {
                let _ = running.child.kill().await;
            }
        }
    }
}

/// For a folder that has its owner's key.
fn worker_args(client: &Client, flags: &[&str]) -> Vec<String> {
    let join = client.addresses().join(",");
    let args = ["worker", "--join", &join, "--data", "data", "--owner", "owner.key"];
    args.iter().chain(flags).map(|arg| (*arg).to_owned()).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn what_containers_lack_is_passed_on() {
        let said = |whose: &str| {
            let line = serde_json::json!({ "containers": whose, "containers_missing": "Install a part." });
            serde_json::from_value::<Ready>(line).unwrap().renting()
        };
        assert!(said("none").contains("cannot be rented. Install a part."));
        assert!(said("renters").ends_with("can be rented for containers. Install a part."));
    }
}
