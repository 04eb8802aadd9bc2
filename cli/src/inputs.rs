//! The hooks with which the command line reads training data and models.

use crate::{output, tablefile::ChildDecoder, terminal::Terminal};
use matrixai_client::{Error, Result, training::InputReader};
use matrixai_tables::{Setting, SettingStyle, TableError};
use std::io::{BufRead as _, IsTerminal as _};

/// Returns a reader that works in the current directory, decodes binary tables in a child process,
/// shows downloads and asks the user about ambiguous tables.
pub(crate) fn reader() -> InputReader {
    InputReader::new("").with_observer(Terminal).with_decoder(ChildDecoder).with_resolver(prompt)
}

/// Prompts the user to choose a setting that resolves a table error. Returns `None` if there is no
/// terminal or nothing was chosen.
fn prompt(fault: &TableError, style: SettingStyle) -> Result<Option<Setting>> {
    let choices = &fault.remedies;
    // List entries are not offered, because they would have to be merged with the file's lists,
    // which is easier to do in the file.
    let can_prompt = !choices.is_empty() && !choices.iter().any(Setting::is_list_entry);
    if !can_prompt || !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(None);
    }
    output::note(&fault.message(style));
    choices.iter().zip(1..).for_each(|(choice, number)| {
        output::note(&format!("  {number}  {}", choice.render(style)))
    });
    output::note("Which one? (type its number, or press Enter to cancel)");
    let mut answer = String::new();
    std::io::stdin()
        .lock()
        .read_line(&mut answer)
        .map_err(|error| Error::local("read the answer", error))?;
    let number = answer.trim().parse::<usize>().ok().and_then(|number| number.checked_sub(1));
    Ok(number.and_then(|number| choices.get(number)).cloned())
}
