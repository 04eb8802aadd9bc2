//! Questions before what is final or costs money. Scripts are not asked: what they call acts as it is told.

use crate::{
    error::{CliError, Result},
    output,
};
use std::io::{self, BufRead, IsTerminal as _};

/// What counts as a yes.
const YES: [&str; 2] = ["y", "yes"];

/// Whether somebody sits there who can be asked, and has not said `--yes`.
pub(crate) fn is_due(yes: bool) -> bool {
    !yes && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Says what a verb is about to do and what that costs, and goes on only after a yes.
///
/// # Errors
/// When the answer is anything else.
pub(crate) fn ask(consequences: &str) -> Result<()> {
    output::prompt(&format!("{consequences}\nGo on? [y/N] "));
    if is_yes(io::stdin().lock()) { Ok(()) } else { Err(CliError::refused("nothing was done")) }
}

/// Says what a verb is about to do in any case, and asks where a question is due.
///
/// # Errors
/// As [`ask`].
pub(crate) fn announce(consequences: &str, yes: bool) -> Result<()> {
    if is_due(yes) {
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
    fn only_a_yes_is_one() {
        for (answer, yes) in
            [("y\n", true), (" YES \n", true), ("\n", false), ("", false), ("yellow\n", false), ("n\ny\n", false)]
        {
            assert_eq!(is_yes(answer.as_bytes()), yes, "{answer:?}");
        }
        assert!(!is_yes(&b"\xff\n"[..]));
    }
}
