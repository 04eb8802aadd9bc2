//! Lists the top-level subcommands under headings in the help, which clap cannot do by itself.

use super::description::{GROUPS, Group};
use clap::Command;

/// The subcommand that clap adds to the program. It closes the first group.
const HELP: (&str, &str) = ("help", "Print this message or the help of the given subcommands");

/// Gives the program a help template with grouped subcommands. `layout` is an empty command that
/// has the program's line width.
///
/// The groups stay inside one section named "Commands", and the lines between them hold a space. A
/// script that reads that section up to the first empty line therefore finds every subcommand.
pub(super) fn with_grouped_help(program: Command, layout: Command) -> Command {
    let mut groups: Vec<Vec<Command>> =
        GROUPS.iter().map(|group| entries(&program, group)).collect();
    groups[0].push(Command::new(HELP.0).about(HELP.1));
    // All entries are rendered together, so that their summaries start in the same column.
    let list = layout
        .disable_help_subcommand(true)
        .subcommands(groups.iter().flatten().cloned())
        .help_template("{subcommands}")
        .render_help();
    let (plain, styled) = (list.to_string(), list.ansi().to_string());
    let header = program.get_styles().get_header();
    let mut text = String::new();
    for (plain, styled) in plain.lines().zip(styled.lines()) {
        // A continuation line is indented further, so its first word is empty here.
        let name = plain.strip_prefix("  ").and_then(|entry| entry.split(' ').next());
        let starts = |entries: &Vec<Command>| entries.first().map(Command::get_name) == name;
        if let Some(group) = groups.iter().position(starts) {
            let separator = if group == 0 { "" } else { " \n" };
            text += &format!("{separator} {header}{}:{header:#}\n", GROUPS[group].heading);
        }
        text += styled;
        text.push('\n');
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {header}Commands:{header:#}\n{text}\n{header}Options:{header:#}\n{{options}}"
    );
    program.help_template(template)
}

/// Returns the name, summary and visible aliases of each of a group's visible subcommands.
fn entries(program: &Command, group: &Group) -> Vec<Command> {
    let mut names: Vec<&str> =
        group.rows.iter().filter_map(|(path, _)| path.split(' ').next()).collect();
    names.dedup();
    let entry = |name: &'static str| {
        let subcommand = program.find_subcommand(name).filter(|found| !found.is_hide_set())?;
        let mut summary = subcommand.get_about()?.to_string();
        for alias in subcommand.get_visible_aliases() {
            summary += &format!(" [alias: {alias}]");
        }
        Some(Command::new(name).about(summary))
    };
    names.into_iter().filter_map(entry).collect()
}
