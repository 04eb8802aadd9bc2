//! Checks that the manual's index of subcommands (`docs/use/cli.md`) matches the command-line
//! definition.

use crate::args::Cli;
use clap::{Command, CommandFactory as _};
use std::{fs, path::Path};

/// The heading after which the page is generated.
const HEADING: &str = "## Verbs\n\n";

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set())
}

/// Renders one line per command group, and one line for the standalone subcommands.
fn index() -> String {
    let names = |subcommands: Vec<&Command>| -> String {
        subcommands
            .iter()
            .map(|subcommand| format!("`{}`", subcommand.get_name()))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let command = Cli::command();
    let (groups, single): (Vec<_>, Vec<_>) =
        subcommands(&command).partition(|subcommand| subcommand.has_subcommands());
    let mut text = format!("- {}\n", names(single));
    for group in groups {
        text.push_str(&format!(
            "- **{}**: {}\n",
            group.get_name(),
            names(subcommands(group).collect())
        ));
    }
    text
}

#[test]
fn the_manual_has_every_verb() {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/use/cli.md"))
        .unwrap_or_default();
    let now = format!("{HEADING}{}", index());
    assert!(page.ends_with(&now), "docs/use/cli.md must end with:\n{now}");
}
