//! A coordinator or worker process that a test starts, pauses, restarts and kills.

use super::{COORDINATOR, DEADLINE, PROGRAM};
use matrixai_transport::ReservedPort;
use serde_json::Value;
use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, channel},
    },
};

/// The file in a coordinator's directory that holds the ports of its first start.
pub(super) const SAVED_PORTS: &str = "data/ports.json";

/// A running child process, which is killed on drop.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// A channel that disconnects when the child exits and its standard output closes.
    ended: Receiver<()>,
    pub ready: Value,
    program: PathBuf,
    args: Vec<String>,
    directory: PathBuf,
    /// A coordinator's ports, which another test must not be assigned between two of its runs.
    ports: Arc<[ReservedPort]>,
}

impl Process {
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn start(directory: &Path, args: &[&str]) -> Self {
        Self::attempt(Path::new(PROGRAM), directory, args)
            .unwrap_or_else(|message| panic!("{args:?} ended: {message}"))
    }

    /// Starts a process and waits until it is ready. If the process exits instead, returns the tail
    /// of its log as the error.
    pub fn attempt(program: &Path, directory: &Path, args: &[&str]) -> Result<Self, String> {
        fs::create_dir_all(directory).unwrap();
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(directory.join("log.txt"))
            .unwrap();
        let mut command = Command::new(program);
        let ports = match args.strip_prefix(&COORDINATOR) {
            Some(options) if !directory.join(SAVED_PORTS).exists() => {
                let ports = reserve_ports(&mut command);
                command.args(options);
                ports
            }
            _ => {
                command.args(args);
                Arc::default()
            }
        };
        let mut child = command
            .arg("--exit-with-parent")
            .current_dir(directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let Some(line) = lines.next() else {
            child.wait().unwrap();
            return Err(tail(directory));
        };
        let (running, ended) = channel();
        std::thread::spawn(move || {
            lines.for_each(drop);
            drop(running);
        });
        let ready = serde_json::from_str(&line.unwrap()).unwrap();
        let args = args.iter().map(|arg| (*arg).to_owned()).collect();
        Ok(Self {
            child,
            ended,
            ready,
            program: program.to_owned(),
            args,
            directory: directory.to_owned(),
            ports,
        })
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn terminate(&mut self) {
        let status = Command::new("kill").arg(self.child.id().to_string()).status().unwrap();
        assert!(status.success());
        self.wait_for_exit();
    }

    /// Kills a coordinator and deletes its data directory. Its ports stay reserved.
    pub fn lose_disk(&mut self) {
        self.kill();
        fs::remove_dir_all(self.directory.join("data")).unwrap();
    }

    /// Starts a coordinator with these options in the directory and at the addresses of one that has
    /// stopped.
    pub fn succeed(&mut self, options: &[&str]) {
        let (grpc, web) = (self.text("grpc"), self.text("web"));
        let args = ["coordinator", "--data", "data", "--grpc", &grpc, "--web", &web];
        self.args = args.iter().chain(options).map(|arg| (*arg).to_owned()).collect();
        self.restart();
    }

    /// Changes the value of a command-line flag for the process's next restart.
    pub fn set(&mut self, flag: &str, value: &str) {
        let at = self.args.iter().position(|arg| arg == flag).unwrap() + 1;
        value.clone_into(&mut self.args[at]);
    }

    /// Sends SIGCONT to resume the process after [`Self::freeze`].
    pub fn thaw(&self) {
        assert!(
            Command::new("kill")
                .args(["-CONT", &self.child.id().to_string()])
                .status()
                .unwrap()
                .success()
        );
    }

    /// Sends SIGSTOP, so that the process stops responding while its connections stay open.
    pub fn freeze(&self) {
        let stopped =
            Command::new("kill").args(["-STOP", &self.child.id().to_string()]).status().unwrap();
        assert!(stopped.success());
    }

    /// Restarts the process with the same arguments in the same directory.
    pub fn restart(&mut self) {
        let program = self.program.clone();
        *self = self
            .respawn(&program)
            .unwrap_or_else(|message| panic!("{:?} ended: {message}", self.args));
    }

    /// Stops the process, and starts it again with an environment variable set to a path.
    pub fn restart_with(&mut self, name: &str, path: &Path) {
        self.restart_with_variables(vec![format!("{name}={}", path.display())]);
    }

    /// Stops the process, and starts it again with environment variables of the form `NAME=VALUE`.
    pub fn restart_with_variables(&mut self, mut prefix: Vec<String>) {
        self.terminate();
        prefix.push(self.program.display().to_string());
        self.args.splice(..0, prefix);
        self.program = "env".into();
        self.restart();
    }

    /// Starts the given binary with this process's arguments and directory. If it exits, returns
    /// the tail of its log as the error.
    pub fn respawn(&self, program: &Path) -> Result<Self, String> {
        let args: Vec<&str> = self.args.iter().map(String::as_str).collect();
        let mut next = Self::attempt(program, &self.directory, &args)?;
        if next.ports.is_empty() {
            next.ports = self.ports.clone();
        }
        Ok(next)
    }

    /// Waits for the process to exit by itself and returns the tail of its log.
    pub fn wait_for_exit(&mut self) -> String {
        let ended = self.ended.recv_timeout(DEADLINE);
        assert_eq!(
            ended,
            Err(RecvTimeoutError::Disconnected),
            "the process did not exit: {}",
            tail(&self.directory)
        );
        self.child.wait().unwrap();
        tail(&self.directory)
    }

    pub fn text(&self, key: &str) -> String {
        self.ready[key].as_str().unwrap_or_else(|| panic!("no {key} in {}", self.ready)).to_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Adds the arguments of [`COORDINATOR`] to a command, with reserved ports instead of port 0. The
/// coordinator saves these ports, and uses them when it is later started with port 0.
fn reserve_ports(command: &mut Command) -> Arc<[ReservedPort]> {
    let ports = [ReservedPort::new().unwrap(), ReservedPort::new().unwrap()];
    let [grpc, web] = ports.each_ref().map(|port| port.address().to_string());
    command.args(["coordinator", "--data", "data", "--grpc", &grpc, "--web", &web]);
    command.env("MATRIXAI__RELAY__PORT", "0");
    Arc::new(ports)
}

fn tail(directory: &Path) -> String {
    let text = fs::read_to_string(directory.join("log.txt")).unwrap_or_default();
    text.lines().rev().take(5).collect::<Vec<_>>().join("\n")
}
