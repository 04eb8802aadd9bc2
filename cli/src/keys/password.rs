//! Passwords: from the environment for scripts, from the terminal for people, never from a command line, which others can see.

use crate::{
    error::{CliError, Result},
    output,
};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::{
    env::{self, VarError},
    fs::File,
    io::{self, BufRead as _, BufReader, IsTerminal as _, Read as _},
    path::Path,
};

const VARIABLE: &str = "MATRIXAI_PASSWORD";
/// The longest line that a terminal takes.
const TYPED_BYTES_MAX: u64 = 4_096;

/// The password that a file has.
pub(super) fn of(file: &Path) -> Result<String> {
    given()?.map_or_else(|| typed(file, &format!("Password of {}: ", file.display())), Ok)
}

/// The password that a file is to have. A slip of the hand would lock the key for good, so it is typed twice.
pub(super) fn for_new(file: &Path) -> Result<String> {
    if let Some(password) = given()? {
        return Ok(password);
    }
    let password = typed(file, &format!("New password for {}: ", file.display()))?;
    if typed(file, "The same again: ")? != password {
        return Err(CliError::usage("the two passwords differ: nothing was written"));
    }
    Ok(password)
}

fn given() -> Result<Option<String>> {
    match env::var(VARIABLE) {
        Ok(password) => Ok(Some(password).filter(|password| !password.is_empty())),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => Err(CliError::usage(format!("{VARIABLE} is not UTF-8"))),
    }
}

/// Asks the terminal itself: the standard input may be a verb's data.
fn typed(file: &Path, question: &str) -> Result<String> {
    let Some(terminal) = File::open("/dev/tty").ok().filter(|_| io::stderr().is_terminal()) else {
        let why = format!("{} needs a password, and there is no terminal to ask: set {VARIABLE}", file.display());
        return Err(CliError::usage(why).named("no_password"));
    };
    unseen(&terminal, question).map_err(|error| CliError::local("read the password", error))
}

fn unseen(terminal: &File, question: &str) -> io::Result<String> {
    let before = tcgetattr(terminal)?;
    let mut quiet = before.clone();
    quiet.local_modes.remove(LocalModes::ECHO);
    quiet.local_modes.insert(LocalModes::ECHONL);
    tcsetattr(terminal, OptionalActions::Now, &quiet)?;
    output::prompt(question);
    let mut line = String::new();
    let read = BufReader::new(terminal.take(TYPED_BYTES_MAX)).read_line(&mut line);
    tcsetattr(terminal, OptionalActions::Now, &before)?;
    read.map(|_| line.trim_end_matches(['\r', '\n']).to_owned())
}
