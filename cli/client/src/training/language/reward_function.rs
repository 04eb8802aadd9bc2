//! Calls a reward that is a Python function. Its process lasts for the whole training, and exchanges
//! lines of JSON over a local socket, as `sdk/python/src/matrixai/_reward_host.py` describes.

use super::reward_command::{OUTPUT_BYTES_MAX, TIME_LIMIT};
use matrixai_platform::{
    children::{self, ProcessGroup},
    local_socket::{self, LocalStream},
};
use serde_json::Value;
use std::{
    io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _},
    path::PathBuf,
    process::{Child, Command},
    sync::{Mutex, PoisonError},
};

const HOST: &str = include_str!("../../../../../sdk/python/src/matrixai/_reward_host.py");

/// The place at which a function runs.
#[derive(Debug)]
pub(super) enum FunctionSource {
    /// A new interpreter imports a file, in a working directory. Without a name, it selects the function.
    File { directory: PathBuf, path: String, name: String },
    /// A running interpreter listens at this path.
    Socket(PathBuf),
}

#[derive(Debug)]
pub(super) struct RewardFunction {
    source: FunctionSource,
    /// The connection, which the next call replaces if it has broken.
    connection: Mutex<Option<Connection>>,
}

#[derive(Debug)]
struct Connection {
    stream: BufReader<LocalStream>,
    child: Option<(Child, ProcessGroup)>,
}

impl RewardFunction {
    /// Connects to a function, and returns it with a text that changes with its code. Returns `None` if
    /// the file is a script that reads its standard input.
    pub(super) fn open(source: FunctionSource) -> Result<Option<(Self, String)>, String> {
        let (connection, identity) = Connection::open(&source)?;
        Ok(identity
            .map(|identity| (Self { source, connection: Mutex::new(Some(connection)) }, identity)))
    }

    /// Sends one line, and returns the rewards as a JSON array or the reason for a failure.
    pub(super) fn call(&self, request: &[u8]) -> Result<Vec<u8>, String> {
        let slot = &mut *self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        let mut connection = match slot.take() {
            Some(connection) => connection,
            None => Connection::open(&self.source)?.0,
        };
        connection.stream.get_mut().write_all(request).map_err(|error| describe(&error))?;
        let reply = connection.read()?;
        *slot = Some(connection);
        reply.map(|rewards| Value::Array(rewards).to_string().into_bytes())
    }
}

impl Connection {
    fn open(source: &FunctionSource) -> Result<(Self, Option<String>), String> {
        let connected = Self::connect(source);
        let mut connection = connected.map_err(|error| format!("cannot reach Python: {error}"))?;
        let identity = connection.read()??.first().and_then(Value::as_str).map(str::to_owned);
        Ok((connection, identity))
    }

    fn connect(source: &FunctionSource) -> io::Result<Self> {
        let (stream, child) = match source {
            FunctionSource::Socket(path) => (local_socket::connect(path)?, None),
            FunctionSource::File { directory, path, name } => {
                let (program, options) = children::python();
                let mut python = Command::new(program);
                python
                    .args(options)
                    .args(["-u", "-c", HOST, path.as_str(), name.as_str()])
                    .current_dir(directory);
                // The function's output must not mix with a result in JSON. In a group of its own, the
                // process survives the Ctrl-C after which a training finishes its step.
                let (stream, child, group) = local_socket::spawn_connected(python)?;
                (stream, Some((child, group)))
            }
        };
        let connection = Self { stream: BufReader::new(stream), child };
        connection.stream.get_ref().set_read_timeout(Some(TIME_LIMIT))?;
        connection.stream.get_ref().set_write_timeout(Some(TIME_LIMIT))?;
        Ok(connection)
    }

    /// Reads one reply. The outer error means that the connection has broken, and the inner one is the
    /// function's own.
    fn read(&mut self) -> Result<Result<Vec<Value>, String>, String> {
        let mut line = Vec::new();
        let read = self.stream.by_ref().take(OUTPUT_BYTES_MAX).read_until(b'\n', &mut line);
        read.map_err(|error| describe(&error))?;
        match serde_json::from_slice(&line) {
            Ok(Value::Array(values)) => Ok(Ok(values)),
            Ok(Value::String(reason)) => Ok(Err(reason)),
            _ => Err("the Python process has ended without an answer".to_owned()),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some((child, group)) = &mut self.child {
            group.kill();
            child.wait().ok();
        }
    }
}

fn describe(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => {
            format!("the function did not return within {} s", TIME_LIMIT.as_secs())
        }
        _ => format!("the connection to the Python process has broken: {error}"),
    }
}
