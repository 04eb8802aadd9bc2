//! The work that an array job's tasks perform, and their input and output files.

use super::{ArrayError, PARTS_MAX, PATH_BYTES_MAX, check};
use crate::{
    Hash,
    drilling::{Kernel, Workload},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The kind of work that a task performs. Adding a variant for a new kind of job deliberately
/// breaks every exhaustive match. Variants are serialised by index, so a new one must go last.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// The task runs nothing. Its result is its input line, if it has one.
    #[default]
    Nothing,
    /// The task runs this command line, whose first element is the program.
    Command(Vec<String>),
    /// The task computes a benchmark (drilling) kernel with its own seed ([`super::range_seed`]).
    Drill(Workload),
    /// The task runs the command in a bundle. The ledger stores only the bundle's hash
    /// ([`super::Custody::bundle`]).
    Bundle,
    /// The task answers one request to a language model. The job's bundle names the model and the
    /// requests.
    Inference,
    /// The task holds the model in the job's bundle, or some of its layers, and answers the requests
    /// that the job's owner sends over a stream.
    Serving,
    /// The task runs the WebAssembly module in the job's bundle, in the virtual machine.
    Wasm,
}

/// The work, environment, inputs and outputs of an array job's tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The work that each task performs.
    pub work: Work,
    /// The names and values of the environment variables.
    pub env: Vec<(String, String)>,
    /// The files that are placed in each task's working directory.
    pub inputs: Vec<InputFile>,
    /// An artifact with one input line for each task.
    pub lines: Option<Hash>,
    /// Artifacts with the input lines of tasks that were appended later, each with the index of its
    /// first task.
    pub more_lines: Vec<(u64, Hash)>,
    /// An artifact with one line for each task that gives the index the task stands for. If `None`,
    /// each task uses its own index.
    pub indices: Option<Hash>,
    /// The files in the working directory that are saved when a task ends. Paths may contain
    /// placeholders for the task's index and input line.
    pub outputs: Vec<String>,
    /// The jobs whose output files are placed in each task's working directory.
    pub files_of: Vec<FilesOf>,
    /// The job on which this one depends task by task. Each task waits for the task with the same
    /// index and receives its output files.
    pub each_of: Option<FilesOf>,
}

/// A job whose output files are inputs of another job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesOf {
    /// The ID of the job that produces the files.
    pub job: [u8; 20],
    /// The number of tasks in that job. The outputs of all of them must be present.
    pub tasks: u64,
}

impl FilesOf {
    /// Returns the destination of a task's output file. If the job has several tasks, the file goes
    /// into a directory named after the task's index.
    #[must_use]
    pub fn place(&self, index: u64, path: &str) -> String {
        task_file_path(self.tasks, index, path)
    }
}

/// Returns the path of a task's file among the files of all tasks. If there are several tasks, the
/// file goes into a directory named after the task's index.
#[must_use]
pub fn task_file_path(tasks: u64, index: u64, path: &str) -> String {
    if tasks == 1 { path.to_owned() } else { format!("{index}/{path}") }
}

/// A file that is placed in a task's working directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputFile {
    /// The file's path relative to the working directory.
    pub path: String,
    /// The SHA-256 hash of the artifact with the file's contents.
    pub sha256: Hash,
    /// Whether the file is executable.
    pub executable: bool,
}

impl Work {
    /// Returns the name of this kind of work, as used on the wire, in JSON and as a key in job
    /// files.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Command(_) => "command",
            Self::Drill(_) => "drill",
            Self::Bundle => "bundle",
            Self::Inference => "inference",
            Self::Serving => "serving",
            Self::Wasm => "wasm",
        }
    }

    /// Returns whether the task runs code supplied by the submitter outside the virtual machine,
    /// which the machine's owner must permit.
    #[must_use]
    pub const fn runs_program(&self) -> bool {
        match self {
            Self::Command(_) | Self::Bundle => true,
            Self::Nothing | Self::Drill(_) | Self::Inference | Self::Serving | Self::Wasm => false,
        }
    }

    /// Returns whether the task runs a language model, whose answers can be checked.
    #[must_use]
    pub const fn runs_model(&self) -> bool {
        matches!(self, Self::Inference | Self::Serving)
    }

    fn validate(&self) -> Result<(), ArrayError> {
        match self {
            Self::Nothing | Self::Bundle | Self::Inference | Self::Serving | Self::Wasm => Ok(()),
            Self::Command(argv) => {
                check("argv", argv.len() as u64, 1, PARTS_MAX as u64)?;
                text("the program's name", argv.first().is_some_and(|name| !name.is_empty()))?;
                text("an argument", !argv.iter().any(|text| text.contains('\0')))
            }
            // The `program` kernel would run user code without the permission that programs need.
            Self::Drill(workload) if workload.kernel() == Kernel::Program => {
                Err(ArrayError::DrillsProgram)
            }
            Self::Drill(_) => Ok(()),
        }
    }
}

impl Program {
    /// Checks the command, the environment and the file paths.
    ///
    /// # Errors
    /// Fails if the command cannot be run, a limit is exceeded, or a path is duplicated or leads
    /// outside the working directory.
    pub fn validate(&self) -> Result<(), ArrayError> {
        self.work.validate()?;
        let parts = [("env", self.env.len()), ("inputs", self.inputs.len())];
        parts
            .into_iter()
            .try_for_each(|(name, count)| check(name, count as u64, 0, PARTS_MAX as u64))?;
        for (name, value) in &self.env {
            text("a variable's name", !name.is_empty() && !name.contains(['=', '\0']))?;
            text("a variable's value", !value.contains('\0'))?;
        }
        check("outputs", self.outputs.len() as u64, 0, PARTS_MAX as u64)?;
        check_paths(self.inputs.iter().map(|input| input.path.as_str()))?;
        check_paths(self.outputs.iter().map(String::as_str))
    }
}

fn text(what: &'static str, is_valid: bool) -> Result<(), ArrayError> {
    if is_valid { Ok(()) } else { Err(ArrayError::Text { what }) }
}

/// Checks that all paths are unique and stay inside the working directory.
fn check_paths<'a>(paths: impl Iterator<Item = &'a str>) -> Result<(), ArrayError> {
    let mut seen = BTreeSet::new();
    for path in paths {
        if !is_contained_path(path) {
            return Err(ArrayError::Path { path: path.to_owned() });
        }
        if !seen.insert(path) {
            return Err(ArrayError::Twice { path: path.to_owned() });
        }
    }
    Ok(())
}

/// Returns whether a relative path stays inside its base directory, is short enough and contains no
/// control characters.
#[must_use]
pub fn is_contained_path(path: &str) -> bool {
    let name = |name: &str| {
        !matches!(name, "" | "." | "..") && !name.contains(|c| c == '\\' || is_display_control(c))
    };
    path.len() <= PATH_BYTES_MAX && path.split('/').all(name)
}

/// Returns whether a character affects how text is displayed, as line breaks, terminal escapes and
/// bidirectional overrides do.
fn is_display_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
