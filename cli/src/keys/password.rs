//! Reads passwords from the environment or the terminal, never from the command line, which other
//! users can see.

use crate::output;
use matrixai_client::{Error, Result};
use matrixai_platform::console::Terminal;
use std::{
    env::{self, VarError},
    io::{self, IsTerminal as _},
    path::Path,
};

const VARIABLE: &str = "MATRIXAI_PASSWORD";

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

/// Prompts on the terminal itself, because standard input may carry a subcommand's data.
fn prompt_password(file: &Path, question: &str) -> Result<String> {
    let Some(terminal) = Terminal::open().filter(|_| io::stderr().is_terminal()) else {
        let reason = format!(
            "{} needs a password, and there is no terminal to ask: set {VARIABLE}",
            file.display()
        );
        return Err(Error::usage(reason).named("no_password"));
    };
    terminal
        .read_password(|| output::prompt(question))
        .map_err(|error| Error::local("read the password", error))
}
