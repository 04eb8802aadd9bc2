//! Decodes Parquet files and workbooks in a resource-limited child
//! process, because their libraries can panic or exhaust memory on damaged files, and this process
//! could recover from neither.

use crate::output;
use matrixai_client::{Error, Result, training::TableDecoder};
use matrixai_platform::process::limit_self;
use matrixai_tables::{JsonRows, TableError, TableText};
use serde::de::DeserializeOwned;
use std::{
    io::{self, Read as _, Write as _},
    process::{Command, ExitCode, Stdio},
};

/// The hidden first argument that runs this binary as the decoder child.
pub(crate) const SUBCOMMAND: &str = "decode-table";
/// The additional command-line argument that asks the decoding child process for [`JsonRows`].
const AS_JSON_ROWS: &str = "json-rows";
/// The child's memory limit: enough for two copies of the largest file plus its text.
const MEMORY_BYTES_MAX: u64 = 4 << 30;
/// The child's CPU time limit is this base plus one second per 100 kB of input.
const CPU_SECONDS_BASE: u64 = 60;
const BYTES_PER_CPU_SECOND: u64 = 100_000;

/// The decoded table, or an error message.
type Decoded<T = TableText> = std::result::Result<T, String>;

/// The decoder that starts this program as a child process for each file.
#[derive(Debug)]
pub(crate) struct ChildDecoder;

impl TableDecoder for ChildDecoder {
    fn table(&self, bytes: &[u8]) -> Result<Decoded> {
        decode_in_child(bytes, None)
    }

    fn json_rows(&self, bytes: &[u8]) -> Result<Decoded<JsonRows>> {
        decode_in_child(bytes, Some(AS_JSON_ROWS))
    }
}

/// The child's entry point: reads a file from standard input and writes JSON to standard output.
pub(crate) fn serve() -> ExitCode {
    let answer = || -> io::Result<Vec<u8>> {
        limit_self(MEMORY_BYTES_MAX, None)?;
        let mut bytes = Vec::new();
        io::stdin().read_to_end(&mut bytes)?;
        let cpu_s = CPU_SECONDS_BASE + bytes.len() as u64 / BYTES_PER_CPU_SECOND;
        limit_self(MEMORY_BYTES_MAX, Some(cpu_s))?;
        if std::env::args_os().nth(2).is_some_and(|mode| mode == AS_JSON_ROWS) {
            return Ok(serde_json::to_vec(
                &JsonRows::of(&bytes).map_err(|fault| fault.to_string()),
            )?);
        }
        Ok(serde_json::to_vec(&decode(&bytes))?)
    };
    let Ok(json) = answer() else { return ExitCode::FAILURE };
    output::raw(&json);
    ExitCode::SUCCESS
}

fn decode(bytes: &[u8]) -> Decoded {
    TableText::of(bytes).map_err(|fault| fault.to_string())
}

fn decode_in_child<T: DeserializeOwned>(bytes: &[u8], mode: Option<&str>) -> Result<Decoded<T>> {
    let failed = |error: io::Error| Error::local("start the table decoder", error);
    let mut command = Command::new(std::env::current_exe().map_err(failed)?);
    // Disable backtraces, which take seconds and would not be shown.
    command.arg(SUBCOMMAND).args(mode).env("RUST_BACKTRACE", "0");
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .map_err(failed)?;
    // The child reads all input before it writes, so this cannot deadlock. If it dies early, its
    // missing output reports that.
    let _ = child.stdin.take().map(|mut input| input.write_all(bytes));
    let answer = child.wait_with_output().map_err(failed)?.stdout;
    Ok(serde_json::from_slice(&answer).unwrap_or_else(|_| {
        Err(TableError::unreadable(
            "the file is damaged, or reading it takes too much memory or time",
        )
        .to_string())
    }))
}
