//! A table's file as text. Parquet files and workbooks are decoded by a child process with limits: their libraries panic on
//! some damaged files, or take all the memory that a wrong length asks for, and neither can be caught in this process.

use crate::{
    error::{CliError, Result},
    output, text,
};
use matrixai_tables::{JsonRows, TableError, TableText};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::de::DeserializeOwned;
use std::{
    io::{self, Read as _, Write as _},
    path::Path,
    process::{Command, ExitCode, Stdio},
};

/// The argument that makes this program the child.
pub(crate) const VERB: &str = "decode-table";
/// The further argument that asks the child for [`JsonRows`].
const AS_JSON_ROWS: &str = "json-rows";
/// Room for the largest file twice, and for its text.
const MEMORY_BYTES_MAX: u64 = 4 << 30;
/// Processor time of the child: so much for any file, and a second more for each 100 kB of it.
const SECONDS_LEAST: u64 = 60;
const BYTES_A_SECOND: u64 = 100_000;

/// The text, or why there is none.
type Decoded<T = TableText> = std::result::Result<T, String>;

/// Reads a table of any format.
///
/// # Errors
/// The file is missing, damaged or too large.
pub(crate) fn read(path: &Path) -> Result<TableText> {
    let bytes = text::bytes(path)?;
    let decoded = if TableText::is_binary(&bytes) { in_child(&bytes, None)? } else { decode(&bytes) };
    decoded.map_err(|why| CliError::usage(format!("{}: {why}", path.display())))
}

/// Decodes a Parquet file or a workbook into JSON objects, for a language model's examples.
pub(crate) fn json_rows(bytes: &[u8]) -> Result<Decoded<JsonRows>> {
    in_child(bytes, Some(AS_JSON_ROWS))
}

/// The child's whole life: a file on the standard input, JSON on the standard output.
pub(crate) fn serve() -> ExitCode {
    let answer = || -> io::Result<Vec<u8>> {
        limit(Resource::Core, 0)?;
        limit(Resource::Data, MEMORY_BYTES_MAX)?;
        let mut bytes = Vec::new();
        io::stdin().read_to_end(&mut bytes)?;
        limit(Resource::Cpu, SECONDS_LEAST + bytes.len() as u64 / BYTES_A_SECOND)?;
        if std::env::args_os().nth(2).is_some_and(|form| form == AS_JSON_ROWS) {
            return Ok(serde_json::to_vec(&JsonRows::of(&bytes).map_err(|fault| fault.to_string()))?);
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

fn in_child<T: DeserializeOwned>(bytes: &[u8], form: Option<&str>) -> Result<Decoded<T>> {
    let failed = |error: io::Error| CliError::local("start the reader of tables", error);
    let mut command = Command::new(std::env::current_exe().map_err(failed)?);
    // A backtrace takes seconds, and nobody would see it.
    command.arg(VERB).args(form).env("RUST_BACKTRACE", "0");
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().map_err(failed)?;
    // The child reads everything before it writes. If it dies first, its missing answer says so.
    let _ = child.stdin.take().map(|mut input| input.write_all(bytes));
    let answer = child.wait_with_output().map_err(failed)?.stdout;
    Ok(serde_json::from_slice(&answer)
        .unwrap_or_else(|_| Err(TableError::unreadable("it is damaged, or takes too much memory or time").to_string())))
}

/// Lowers a limit of this process, unless it is lower already.
fn limit(resource: Resource, most: u64) -> io::Result<()> {
    let most = Some(getrlimit(resource).current.map_or(most, |current| current.min(most)));
    Ok(setrlimit(resource, Rlimit { current: most, maximum: most })?)
}
