//! What the tasks of an array do, and the files that they find and leave.

use super::{ArrayError, PARTS_MAX, PATH_BYTES_MAX, check};
use crate::{
    Hash,
    drilling::{Kernel, Workload},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What a task does. Another kind of job is another variant: whatever decides by this then no longer compiles. Variants are
/// stored by their place, so a new one goes last.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// Nothing: what comes of it is its line, if it has one.
    #[default]
    Nothing,
    /// It runs a program with these arguments, its name first.
    Command(Vec<String>),
    /// It computes a kernel with a seed of its own ([`super::range_seed`]).
    Drill(Workload),
    /// It runs what a bundle says, of which the ledger has only the hash ([`super::Custody::bundle`]).
    Bundle,
}

/// What tasks do, and what they find and leave.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// What each of them does.
    pub work: Work,
    /// Names and values of its environment.
    pub env: Vec<(String, String)>,
    /// Files in its working folder.
    pub inputs: Vec<InputFile>,
    /// An artifact with a line for each task.
    pub lines: Option<Hash>,
    /// More of them, with a line for each task that was appended, by the first.
    pub more_lines: Vec<(u64, Hash)>,
    /// An artifact with a line for each task that says which index it stands for; none: its own.
    pub indices: Option<Hash>,
    /// Files of its working folder that are kept when it has ended, with places for index and line.
    pub outputs: Vec<String>,
    /// Jobs whose files are in its working folder.
    pub files_of: Vec<FilesOf>,
    /// The job of which each task follows the one of its index, and has that one's files in its working folder.
    pub each_of: Option<FilesOf>,
}

/// A job whose tasks' files another one finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesOf {
    /// Which job.
    pub job: [u8; 20],
    /// How many tasks it has: so many must be found.
    pub tasks: u64,
}

impl FilesOf {
    /// Where a file of one of its tasks is put: in a folder named by the task's index where there are several.
    #[must_use]
    pub fn place(&self, index: u64, path: &str) -> String {
        place_among(self.tasks, index, path)
    }
}

/// Where a task's file is put beside those of others: in a folder named by the task's index, if there are several tasks.
#[must_use]
pub fn place_among(tasks: u64, index: u64, path: &str) -> String {
    if tasks == 1 { path.to_owned() } else { format!("{index}/{path}") }
}

/// A file that a task finds in its working folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputFile {
    /// Relative to that folder.
    pub path: String,
    /// SHA-256 of the artifact.
    pub sha256: Hash,
    /// Whether it may be run.
    pub executable: bool,
}

impl Work {
    /// The name of its kind: on the wire, in JSON, and as the key of a job file.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Command(_) => "command",
            Self::Drill(_) => "drill",
            Self::Bundle => "bundle",
        }
    }

    /// Whether it is a program of the submitter's, which the owner of a machine has to allow.
    #[must_use]
    pub const fn runs_program(&self) -> bool {
        match self {
            Self::Command(_) | Self::Bundle => true,
            Self::Nothing | Self::Drill(_) => false,
        }
    }

    fn validate(&self) -> Result<(), ArrayError> {
        match self {
            Self::Nothing | Self::Bundle => Ok(()),
            Self::Command(argv) => {
                check("argv", argv.len() as u64, 1, PARTS_MAX as u64)?;
                text("the program's name", argv.first().is_some_and(|name| !name.is_empty()))?;
                text("an argument", !argv.iter().any(|text| text.contains('\0')))
            }
            // A kernel of a project is a program by another name.
            Self::Drill(workload) if workload.kernel() == Kernel::Program => Err(ArrayError::DrillsProgram),
            Self::Drill(_) => Ok(()),
        }
    }
}

impl Program {
    /// # Errors
    /// Says what cannot be run, or where an input would leave its folder.
    pub fn validate(&self) -> Result<(), ArrayError> {
        self.work.validate()?;
        let parts = [("env", self.env.len()), ("inputs", self.inputs.len())];
        parts.into_iter().try_for_each(|(name, count)| check(name, count as u64, 0, PARTS_MAX as u64))?;
        for (name, value) in &self.env {
            text("a variable's name", !name.is_empty() && !name.contains(['=', '\0']))?;
            text("a variable's value", !value.contains('\0'))?;
        }
        check("outputs", self.outputs.len() as u64, 0, PARTS_MAX as u64)?;
        distinct(self.inputs.iter().map(|input| input.path.as_str()))?;
        distinct(self.outputs.iter().map(String::as_str))
    }
}

fn text(what: &'static str, fine: bool) -> Result<(), ArrayError> {
    if fine { Ok(()) } else { Err(ArrayError::Text { what }) }
}

/// Whether all of these are paths within a folder, and each is there once.
fn distinct<'a>(paths: impl Iterator<Item = &'a str>) -> Result<(), ArrayError> {
    let mut seen = BTreeSet::new();
    for path in paths {
        if !within(path) {
            return Err(ArrayError::Path { path: path.to_owned() });
        }
        if !seen.insert(path) {
            return Err(ArrayError::Twice { path: path.to_owned() });
        }
    }
    Ok(())
}

/// Whether a path stays within the folder that it begins in.
#[must_use]
pub fn within(path: &str) -> bool {
    let name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains(|c| c == '\\' || steers(c));
    path.len() <= PATH_BYTES_MAX && path.split('/').all(name)
}

/// Whether a character acts on whoever shows it: ends lines, steers terminals, or turns the direction of what follows.
fn steers(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
