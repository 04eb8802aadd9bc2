//! Confirmation prompts before irreversible or costly actions. Scripts are never prompted.

use crate::output;
use matrixai_client::{Error, Result};
use std::io::{self, BufRead, IsTerminal as _};

/// The answers to a confirmation prompt that mean yes.
const YES: [&str; 2] = ["y", "yes"];

/// Whether to prompt: a user is at a terminal and did not pass `--yes`.
pub(crate) fn should_prompt(yes: bool) -> bool {
    !yes && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Prints what a subcommand is about to do and what it costs, and asks for confirmation.
///
/// # Errors
/// Fails unless the user confirms.
pub(crate) fn ask(consequences: &str) -> Result<()> {
    output::prompt(&format!("{consequences}\nGo on? [y/N] "));
    if is_yes(io::stdin().lock()) { Ok(()) } else { Err(Error::refused("nothing was done")) }
}

/// Prints what a subcommand is about to do, and asks for confirmation if [`should_prompt`] is true.
///
/// # Errors
/// Fails like [`ask`].
pub(crate) fn announce(consequences: &str, yes: bool) -> Result<()> {
    if should_prompt(yes) {
        return ask(consequences);
    }
    output::note(consequences);
    Ok(())
}

fn is_yes(mut from: impl BufRead) -> bool {
    let mut line = String::new();
    from.read_line(&mut line).is_ok() && YES.contains(&line.trim().to_ascii_lowercase().as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_y_or_yes_confirms() {
        for (answer, yes) in [
            ("y\n", true),
            (" YES \n", true),
            ("\n", false),
            ("", false),
            ("yellow\n", false),
            ("n\ny\n", false),
        ] {
            assert_eq!(is_yes(answer.as_bytes()), yes, "{answer:?}");
        }
        assert!(!is_yes(&b"\xff\n"[..]));
    }
}
