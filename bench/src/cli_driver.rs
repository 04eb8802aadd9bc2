//! Runs the product's subcommands and workers against a [`LocalCluster`], as a user would.

use crate::{Result, cluster::LocalCluster, with_context};
use serde::Deserialize;
use serde_json::Value;
use std::{
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// Runs `matrixai` commands in the cluster's home directory, which holds the key files.
#[derive(Debug)]
pub struct CliDriver<'a> {
    program: &'a Path,
    home: PathBuf,
    join: String,
}

/// A worker child process, which exits when this process does.
#[derive(Debug)]
pub struct WorkerProcess {
    child: Child,
    /// The machine ID, in hexadecimal.
    pub machine: String,
    /// The worker's data directory.
    pub data: PathBuf,
}

#[derive(Deserialize)]
struct Ready {
    machine: String,
}

impl WorkerProcess {
    /// Returns the worker's process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for WorkerProcess {
    fn drop(&mut self) {
        // Errors are ignored, because the process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl<'a> CliDriver<'a> {
    /// Creates a driver for a bootstrapped cluster and the binary under test.
    #[must_use]
    pub fn at(cluster: &LocalCluster, program: &'a Path) -> Self {
        let join = cluster
            .coordinators
            .iter()
            .map(|one| one.ready.grpc.clone())
            .collect::<Vec<_>>()
            .join(",");
        Self { program, home: cluster.home().to_owned(), join }
    }

    /// Runs a subcommand and returns the JSON that it prints. A non-empty `program` is passed after
    /// `--`.
    ///
    /// # Errors
    /// Returns the subcommand's error output if it fails.
    pub fn run(&self, key: &str, args: &[&str], program: &[&str]) -> Result<Value> {
        let what = args.iter().take(2).copied().collect::<Vec<_>>().join(" ");
        let mut command = Command::new(self.program);
        command
            .args(args)
            .args(["--output", "json", "--key", key, "--cluster", &self.join])
            .current_dir(&self.home);
        if !program.is_empty() {
            command.arg("--").args(program);
        }
        let output = command.stdin(Stdio::null()).output().map_err(with_context(&what))?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        match stdout.lines().last().filter(|_| output.status.success()) {
            Some(line) => serde_json::from_str(line).map_err(with_context(&what)),
            None => Err(format!("{what}: {}", String::from_utf8_lossy(&output.stderr).trim())),
        }
    }

    /// Returns the name of a worker's data directory.
    #[must_use]
    pub fn directory(number: usize) -> String {
        format!("worker-{number}")
    }

    /// Starts a worker owned by the account in the given key file, and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the worker exits before it is ready.
    pub fn worker(&self, number: usize, owner: &str, args: &[&str]) -> Result<WorkerProcess> {
        let data = Self::directory(number);
        let mut child = Command::new(self.program)
            .args([
                "worker",
                "--join",
                &self.join,
                "--data",
                &data,
                "--owner",
                owner,
                "--exit-with-parent",
            ])
            .args(args)
            .current_dir(&self.home)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(with_context("start a worker"))?;
        let mut lines = BufReader::new(child.stdout.take().ok_or("a child has no output")?).lines();
        let line = lines
            .next()
            .and_then(std::io::Result::ok)
            .ok_or("a worker exited before it was ready")?;
        std::thread::spawn(move || lines.for_each(drop));
        let Ready { machine } =
            serde_json::from_str(&line).map_err(with_context("parse a worker's ready message"))?;
        Ok(WorkerProcess { child, machine, data: self.home.join(data) })
    }
}
