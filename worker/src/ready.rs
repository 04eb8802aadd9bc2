//! The announcement of a worker that has started.

use crate::identity;
use serde::Serialize;
use std::io::{self, Write as _};

/// The file in the data directory that holds the latest ready line, for callers that run the worker
/// as a service and cannot read its output.
pub const READY_FILE: &str = "ready.json";

/// The line of JSON that a worker prints on standard output once it has started.
#[derive(Debug, Clone, Serialize)]
pub struct Ready {
    /// The name of the event that announces the worker's start, which is always "ready".
    pub event: &'static str,
    /// The machine's id in this cluster, in hex.
    pub machine: String,
    /// The machine's public key, in hex.
    pub machine_key: String,
    /// The invitation code, in hex, under which the owner sees a machine that is waiting for
    /// enrolment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub invitation: Option<String>,
    /// The URL of the web page on which the owner can enrol the machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// The accounts whose containers passed the worker's probe: "none", "owner" or "renters".
    pub containers: &'static str,
    /// The accounts whose containers can reach the internet: "none", "owner" or "renters".
    pub internet: &'static str,
    /// The container features that the settings allow but that do not work here, with reasons and
    /// remedies, in complete sentences.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub containers_missing: Option<String>,
    /// The device of language models: "cpu", or "cuda:N" for a GPU that has passed its self-test.
    pub device: String,
    /// The address of the metrics endpoint, if it is enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metrics: Option<String>,
}

/// Writes [`READY_FILE`]. Failure is only logged, so that the worker also runs on a full disk.
pub(crate) fn write_ready_file(data: &std::path::Path, ready: &Ready) {
    let line = serde_json::to_vec(ready).expect("the ready line serialises to JSON");
    if let Err(error) = identity::write_atomically(&data.join(READY_FILE), &line, 0o600) {
        tracing::warn!(%error, "failed to write the ready file");
    }
}

pub(crate) fn print_ready(ready: &Ready) -> io::Result<()> {
    let mut line = serde_json::to_vec(ready)?;
    line.push(b'\n');
    let mut out = io::stdout().lock();
    out.write_all(&line)?;
    out.flush()
}
