//! Reads passwords from the environment or the terminal, never from the command line, which other
//! users can see.

use crate::output;
use matrixai_client::{Error, Result};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::{
    env::{self, VarError},
    fs::File,
    io::{self, BufRead as _, BufReader, IsTerminal as _, Read as _},
    path::Path,
};

const VARIABLE: &str = "MATRIXAI_PASSWORD";
/// The maximum length of a line that a terminal accepts.
const TYPED_BYTES_MAX: u64 = 4_096;

/// Gets the password of an existing key file.
pub(super) fn of(file: &Path) -> Result<String> {
    from_env()?
        .map_or_else(|| prompt_password(file, &format!("Password of {}: ", file.display())), Ok)
}

/// Gets the password for a new key file. It must be typed twice, because a typo would make the key
/// unrecoverable.
pub(super) fn for_new(file: &Path) -> Result<String> {
    if let Some(password) = from_env()? {
        return Ok(password);
    }
    let password = prompt_password(file, &format!("New password for {}: ", file.display()))?;
    if prompt_password(file, "Repeat the password: ")? != password {
        return Err(Error::usage("the two passwords differ: nothing was written"));
    }
    Ok(password)
}

fn from_env() -> Result<Option<String>> {
    match env::var(VARIABLE) {
        Ok(password) => Ok(Some(password).filter(|password| !password.is_empty())),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => Err(Error::usage(format!("{VARIABLE} is not UTF-8"))),
    }
}

/// Prompts on `/dev/tty`, because standard input may carry a subcommand's data.
fn prompt_password(file: &Path, question: &str) -> Result<String> {
    let Some(terminal) = File::open("/dev/tty").ok().filter(|_| io::stderr().is_terminal()) else {
        let reason = format!(
            "{} needs a password, and there is no terminal to ask: set {VARIABLE}",
            file.display()
        );
        return Err(Error::usage(reason).named("no_password"));
    };
    read_without_echo(&terminal, question).map_err(|error| Error::local("read the password", error))
}

fn read_without_echo(terminal: &File, question: &str) -> io::Result<String> {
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
