//! The child processes of `up`, which run this same binary in their own directories and exit with
//! the parent.
//!
//! A child's standard input is a pipe that this process holds open. However this process ends, the
//! pipe closes and the child exits, so nothing is left running.

use super::participants::{self, Participants};
use crate::{keys, output};
use matrixai_client::{Client, Error, Result};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use std::{fs, path::Path, process::Stdio, time::Duration};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, ChildStdin, Command},
    time::{Instant, timeout, timeout_at},
};

const READY_TIMEOUT: Duration = Duration::from_secs(30);
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum wait for a worker's graceful shutdown, which the worker itself limits to 330 s.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(345);
/// The time after which the user is told why the cluster has not stopped yet.
const DRAIN_NOTICE_AFTER: Duration = Duration::from_secs(2);
const OWN_WORKER: &str = "worker-own";
/// The CPU limit for drilling on the buyer's own worker, kept low because it competes with the
/// trainers. Programs are not subject to it.
const OWN_CPU_LIMIT: &str = "0.25";

/// The fraction of idle time that workers spend computing for block weight. It is low because they
/// share one computer that has other work.
const OWN_SHARE: &str = "0.1";
/// The workers use no GPU unless the user sets this variable. They would otherwise all be measured
/// as the same GPU, and a training on a table hires no GPU machine.
const GPUS_VARIABLE: &str = "MATRIXAI__GPUS";

/// Any user of this computer can rent a trainer's machine with money from the faucet. So the
/// trainers run no programs on the host, by a flag, which no variable overrides, and their
/// containers have no network.
const TRAINER_FLAGS: [&str; 2] = ["--programs", "none"];
const RENTABLE: [(&str, &str); 2] =
    [("MATRIXAI__CONTAINERS__WHOSE", "renters"), ("MATRIXAI__CONTAINERS__INTERNET", "none")];

/// The JSON line that a child process prints once it is serving.
#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct ReadyLine {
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

impl ReadyLine {
    /// Returns a message that says whether a trainer's machine can be rented, quoting the worker on
    /// any missing container support.
    pub(super) fn rental_note(&self) -> String {
        let missing = self
            .containers_missing
            .as_deref()
            .map(|reason| format!(" {}", output::one_line(reason)));
        let missing = missing.unwrap_or_default();
        if self.containers == "renters" {
            format!("The workers' machines can be rented for containers.{missing}")
        } else {
            format!(
                "The workers' machines run only training, inference and WASI modules.{missing} Then \
                 start `matrixai up` again."
            )
        }
    }
}

/// All child processes of this run, oldest first.
#[derive(Debug, Default)]
pub(super) struct Children {
    running: Vec<Running>,
}

/// A child process. Its standard input is held separately, because tokio closes it while waiting
/// for the child, which would make the child exit.
#[derive(Debug)]
struct Running {
    name: String,
    child: Child,
    input: Option<ChildStdin>,
    /// The machine id of a worker that has become ready.
    machine: Option<String>,
}

impl Children {
    /// Starts one child in the directory `folder`. The returned future resolves once the child is
    /// ready, so several children can start concurrently.
    pub(super) fn start(
        &mut self,
        name: &str,
        folder: &Path,
        args: &[String],
        variables: &[(&str, &str)],
    ) -> Result<impl Future<Output = Result<ReadyLine>> + use<>> {
        let action = format!("start {name}");
        fs::create_dir_all(folder).map_err(|error| Error::local(&action, error))?;
        let program = std::env::current_exe().map_err(|error| Error::local(&action, error))?;
        let log_path = folder.join("log.txt");
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log_path)
            .map_err(|error| Error::local(&action, error))?;
        // Workers share the user's base models instead of fetching one copy each.
        let is_worker = args.first().is_some_and(|subcommand| subcommand == "worker");
        let cache = std::path::absolute(matrixai_hub::user_cache()).ok().filter(|_| is_worker);
        let models = cache.map(|cache| ("MATRIXAI__MODELS__FOLDER", cache));
        let mut command = Command::new(program);
        if !is_worker {
            // A coordinator would refuse these settings, which the user gives for the workers.
            command.env_remove("MATRIXAI__BUCKETS__ENDPOINTS").env_remove(GPUS_VARIABLE);
        } else if std::env::var_os(GPUS_VARIABLE).is_none() {
            command.env(GPUS_VARIABLE, "false");
        }
        let mut child = command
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
            .map_err(|error| Error::local(&action, error))?;
        let stdout = child
            .stdout
            .take()
            .ok_or_else(|| Error::local(&action, "its standard output is not available"))?;
        let input = child.stdin.take();
        self.running.push(Running { name: name.to_owned(), child, input, machine: None });
        Ok(async move {
            let mut lines = BufReader::new(stdout).lines();
            let failed = |reason: &str| {
                Error::local(&action, format!("{reason}; its log is {}", log_path.display()))
            };
            match timeout(READY_TIMEOUT, lines.next_line()).await {
                Ok(Ok(Some(line))) => {
                    // Keep the pipe empty so that a child never blocks on it.
                    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
                    serde_json::from_str(&line).map_err(|error| {
                        failed(&format!("its ready line cannot be parsed ({error})"))
                    })
                }
                Ok(_) => Err(failed("it exited before it was ready")),
                Err(_) => {
                    Err(failed(&format!("it was not ready within {} s", READY_TIMEOUT.as_secs())))
                }
            }
        })
    }

    /// Starts the workers, each with its owner's key in its own directory. If `rentable`, they run
    /// renters' containers.
    pub(super) async fn start_workers(
        &mut self,
        home: &Path,
        (limits, rentable): (&[f64], bool),
        client: &Client,
        participants: &Participants,
    ) -> Result<Vec<ReadyLine>> {
        let mut starting = Vec::new();
        for (number, limit) in limits.iter().enumerate() {
            let (name, limit) = (format!("worker-{}", number + 1), limit.to_string());
            participants.give_owner_key(number, &home.join(&name))?;
            let args = worker_args(client, &[TRAINER_FLAGS, ["--cpu-limit", &limit]].concat());
            let ready =
                self.start(&name, &home.join(&name), &args, if rentable { &RENTABLE } else { &[] });
            starting.push((name, ready?));
        }
        // One after another, so that each has its own time limit however many share the cores.
        let mut workers = Vec::new();
        for (name, ready) in starting {
            let worker = ready.await?;
            self.record_machine(&name, &worker.machine);
            workers.push(worker);
        }
        Ok(workers)
    }

    /// Starts a worker owned by the buyer, so that `run` works without a container, and returns its
    /// machine id.
    pub(super) async fn start_own_worker(
        &mut self,
        home: &Path,
        client: &Client,
    ) -> Result<String> {
        let args = worker_args(client, &["--programs", "owner", "--cpu-limit", OWN_CPU_LIMIT]);
        participants::give_key(
            &keys::read(&home.join("keys").join("buyer.key"))?,
            &home.join(OWN_WORKER),
        )?;
        let machine = self.start(OWN_WORKER, &home.join(OWN_WORKER), &args, &[])?.await?.machine;
        self.record_machine(OWN_WORKER, &machine);
        Ok(machine)
    }

    fn record_machine(&mut self, name: &str, machine: &str) {
        if let Some(running) = self.running.iter_mut().find(|running| running.name == name) {
            running.machine = Some(machine.to_owned());
        }
    }

    /// Whether a worker has not been seen to exit yet.
    pub(super) fn has_running_worker(&self) -> bool {
        self.running.iter().any(|running| running.machine.is_some() && running.child.id().is_some())
    }

    /// Shuts down the buyer's own worker and those of rented machines gracefully, and waits until
    /// they have stopped their tasks, made the final saves and exited.
    pub(super) async fn drain_workers(&mut self, is_rented: impl Fn(&str) -> bool) {
        let mut exits = Vec::new();
        for running in &mut self.running {
            let may_run_programs = (running.machine.as_deref())
                .is_some_and(|machine| running.name == OWN_WORKER || is_rented(machine));
            // A child has no id once it has been reaped, so no other process can get the signal.
            let pid = running.child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
            if may_run_programs && pid.is_some_and(|pid| kill_process(pid, Signal::TERM).is_ok()) {
                exits.push(running.child.wait());
            }
        }
        let mut exits = std::pin::pin!(futures::future::join_all(exits));
        if timeout(DRAIN_NOTICE_AFTER, &mut exits).await.is_ok() {
            return;
        }
        output::note(
            "Waiting until the running tasks have stopped and saved their files. A second Ctrl-C \
             stops the cluster at once, and loses the changes since their last save.",
        );
        if timeout(DRAIN_TIMEOUT, exits).await.is_err() {
            output::note("A worker has not stopped in time, so its final saves may be missing.");
        }
    }

    /// Reports each child process that exits, and returns when none is left.
    pub(super) async fn watch(&mut self) {
        let ends = self.running.iter_mut().map(|running| async move {
            let _ = running.child.wait().await;
            output::note(&format!(
                "{} exited unexpectedly; see the log in its directory",
                running.name
            ));
        });
        futures::future::join_all(ends).await;
    }

    /// Stops all children by closing their standard input, and kills those that do not exit in
    /// time.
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

/// Returns the arguments of a worker whose working directory contains its owner's key.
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
    fn the_reason_for_missing_containers_is_shown() {
        let message = |policy: &str| {
            let line = serde_json::json!({ "containers": policy, "containers_missing": "Install a part." });
            serde_json::from_value::<ReadyLine>(line).unwrap().rental_note()
        };
        assert!(message("none").contains("WASI modules. Install a part."));
        assert!(message("renters").ends_with("can be rented for containers. Install a part."));
    }
}
