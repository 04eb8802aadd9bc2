//! Usability adjustments to the parser: familiar aliases, help that fits the terminal, and
//! suggestions only for likely typos.

use super::{
    Cli, Defaulted,
    description::{self, Description},
    groups, spelling,
};
use clap::{
    Arg, ArgMatches, Command, CommandFactory as _, Error, FromArgMatches as _,
    error::{ContextKind, ContextValue},
    parser::ValueSource,
};
use std::{ffi::OsString, io::IsTerminal as _};

/// The width of help text when the output is not a terminal, in columns.
const WIDTH: usize = 80;
/// The maximum width of help text on a terminal, in columns.
const WIDTH_MAX: usize = 100;
/// Aliases for subcommands, familiar from other tools. Within a command group, an alias refers to
/// the first listed subcommand that exists, unless the group has a real subcommand of that name.
const ALIASES: [(&str, &[&str]); 10] = [
    ("list", &["ls"]),
    ("ps", &["ls"]),
    ("status", &["show"]),
    ("explain", &["describe", "show"]),
    ("show", &["describe", "status"]),
    ("cancel", &["stop", "kill", "rm", "delete"]),
    ("stop", &["cancel", "kill", "rm", "delete"]),
    ("withdraw", &["rm", "delete"]),
    ("delete", &["rm"]),
    ("remove", &["rm"]),
];
/// Default help texts for arguments that many subcommands share, by argument name.
const DEFAULT_ARG_HELP: [(&str, &str); 12] = [
    ("job", "Job id, a unique prefix of the id, or the job's name"),
    ("jobs", "Job ids, unique prefixes of the ids, or job names"),
    ("file", "Path of the input file"),
    ("machine", "Machine id, or a unique prefix of it"),
    ("account", "Account id, or a unique prefix of it"),
    ("proposal", "Proposal id, or a unique prefix of it"),
    ("offer", "Offer id, or a unique prefix of it"),
    ("order", "Order id, or a unique prefix of it"),
    ("agreement", "Agreement id, or a unique prefix of it"),
    ("unit", "Id of the benchmark work unit, or a unique prefix of it"),
    ("redundancy", "Number of machines that compute each benchmark work unit"),
    ("device", "Implementation that computes the digest"),
];

/// Parses the command line.
///
/// # Errors
/// Fails if the arguments are invalid, and also if help or the version was requested.
pub(crate) fn read(args: &[OsString]) -> Result<Cli, Error> {
    let wants_help =
        args.len() <= 1 || args.iter().any(|arg| arg == "help" || arg == "-h" || arg == "--help");
    let mut command = command(wants_help, fixed_width());
    let read = command.try_get_matches_from_mut(args).and_then(|mut matches| {
        let (cluster, key) = (has_default(&matches, "cluster"), has_default(&matches, "key"));
        let (subcommand, given) = innermost(&command, &matches);
        let option_error =
            crate::queries::check_options(matches.subcommand_name(), subcommand, given)
                .and_then(|()| crate::paths::check_options(subcommand, given))
                .err();
        let cli = Cli::from_arg_matches_mut(&mut matches)?;
        let Description { needs_cluster, uses_current_context, .. } = cli.verb.description();
        let defaulted = Defaulted { cluster, key, needs_cluster, uses_current_context };
        Ok(Cli { defaulted, option_error, ..cli })
    });
    read.map_err(|error| {
        let error = filter_suggestions(error.format(&mut command));
        spelling::adapt(error, &command, args)
    })
}

/// Returns the subcommand that was chosen last, with its arguments.
fn innermost<'a>(command: &'a Command, matches: &'a ArgMatches) -> (&'a Command, &'a ArgMatches) {
    let (mut subcommand, mut given) = (command, matches);
    while let Some((name, below)) = given.subcommand()
        && let Some(found) = subcommand.find_subcommand(name)
    {
        (subcommand, given) = (found, below);
    }
    (subcommand, given)
}

/// Whether a global option was given neither on the command line nor in the environment.
fn has_default(matches: &ArgMatches, option: &str) -> bool {
    match matches.subcommand() {
        Some((_, below)) => has_default(below, option),
        None => {
            matches.value_source(option).is_none_or(|source| source == ValueSource::DefaultValue)
        }
    }
}

/// Whether the arguments contain `--output json`. This works on the raw arguments, for command
/// lines that fail to parse.
pub(crate) fn wants_json(args: &[OsString]) -> bool {
    let mut own = args
        .iter()
        .take_while(|arg| *arg != "--")
        .skip_while(|arg| *arg != "--output" && *arg != "--output=json");
    match own.next() {
        Some(arg) if arg == "--output" => own.next().is_some_and(|format| format == "json"),
        found => found.is_some(),
    }
}

/// Returns the width of help text in columns, or `None` on a terminal, where clap detects it.
fn fixed_width() -> Option<usize> {
    let is_terminal = [
        std::io::stdout().is_terminal(),
        std::io::stderr().is_terminal(),
        std::io::stdin().is_terminal(),
    ];
    (!is_terminal.contains(&true) && std::env::var_os("COLUMNS").is_none()).then_some(WIDTH)
}

/// Builds the complete command definition. If help was requested, the subcommands are grouped and
/// the usage lines are wrapped to fit the terminal.
fn command(wants_help: bool, width: Option<usize>) -> Command {
    let with_width = |command: Command| match width {
        Some(width) => command.term_width(width),
        None => command.max_term_width(WIDTH_MAX),
    };
    let command = Cli::command();
    let global_args: Vec<Arg> =
        command.get_arguments().filter(|arg| arg.is_global_set()).cloned().collect();
    let command = with_width(customise(command, "", &global_args, wants_help));
    if wants_help {
        groups::with_grouped_help(command, with_width(Command::new("matrixai")))
    } else {
        command
    }
}

/// Adds aliases and default help texts to the subcommand at `path` and to all its descendants, and
/// hides irrelevant global options.
fn customise(command: Command, path: &str, global_args: &[Arg], wants_help: bool) -> Command {
    let mut command = command.mut_args(with_default_help);
    if let Some(relevant) = description::global_options(path) {
        let hidden = global_args.iter().filter(|arg| !relevant.contains(&arg.get_id().as_str()));
        command = command.args(hidden.map(|arg| arg.clone().hide_short_help(true)));
    }
    for (subcommand, words) in ALIASES {
        // The name may already be an alias of another subcommand, so only real names count.
        if !command.get_subcommands().any(|known| known.get_name() == subcommand) {
            continue;
        }
        let free: Vec<&str> =
            words.iter().copied().filter(|word| command.find_subcommand(word).is_none()).collect();
        command = command.mut_subcommand(subcommand, |subcommand| subcommand.aliases(free));
    }
    command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        let subcommand = customise(subcommand, path.trim_start(), global_args, wants_help);
        if wants_help {
            with_short_usage(subcommand, path.trim_start(), global_args)
        } else {
            subcommand
        }
    })
}

/// Wraps the usage line of a subcommand with many required options, which clap would leave on one
/// line.
fn with_short_usage(subcommand: Command, path: &str, global_args: &[Arg]) -> Command {
    const HEAD: &str = "Usage: ";
    let lacks = |arg: &&Arg| !subcommand.get_arguments().any(|own| own.get_id() == arg.get_id());
    let whole = subcommand.clone().args(global_args.iter().filter(lacks));
    let usage = whole.bin_name(format!("matrixai {path}")).render_usage().to_string();
    if usage.lines().all(|line| line.len() <= WIDTH) {
        return subcommand;
    }
    let (mut text, mut column) = (String::new(), HEAD.len());
    for word in usage.trim_start_matches(HEAD).split(' ') {
        if column + word.len() > WIDTH {
            text.truncate(text.trim_end().len());
            text.push_str("\n         ");
            column = HEAD.len() + 2;
        }
        text.push_str(word);
        text.push(' ');
        column += word.len() + 1;
    }
    subcommand.override_usage(text.trim_end().to_owned())
}

/// Gives an argument without help text its default from `DEFAULT_ARG_HELP`.
fn with_default_help(arg: Arg) -> Arg {
    let known = DEFAULT_ARG_HELP.iter().find(|(id, _)| *id == arg.get_id().as_str());
    match known.filter(|_| arg.get_help().is_none()) {
        Some((_, help)) => arg.help(*help),
        None => arg,
    }
}

/// Keeps only those of clap's suggestions that are plausible typos: `status` for `stauts`, but not
/// `release` for `delete`.
fn filter_suggestions(mut error: Error) -> Error {
    for (wrong, tip) in [
        (ContextKind::InvalidSubcommand, ContextKind::SuggestedSubcommand),
        (ContextKind::InvalidArg, ContextKind::SuggestedArg),
    ] {
        let Some(ContextValue::String(typed)) = error.get(wrong).cloned() else { continue };
        match error.remove(tip) {
            Some(ContextValue::Strings(mut words)) => {
                words.retain(|word| is_typo(&typed, word));
                if !words.is_empty() {
                    error.insert(tip, ContextValue::Strings(words));
                }
            }
            Some(ContextValue::String(word)) if is_typo(&typed, &word) => {
                error.insert(tip, ContextValue::String(word));
            }
            _ => {}
        }
    }
    // A stray positional argument is probably a program, which must follow `--`.
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    if let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidArg).cloned()
        && !typed.starts_with('-')
        && usage.contains("[-- <COMMAND>...]")
    {
        let tip = format!("put the program after --, as in `-- {typed}`");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// Whether `typed` is plausibly a typo of `word`. Typos rarely affect the first letter or more than
/// two letters.
fn is_typo(typed: &str, word: &str) -> bool {
    let [typed, word] = [typed, word].map(|text| text.trim_start_matches('-'));
    let max_distance = if word.len() > 4 { 2 } else { 1 };
    typed.chars().next() == word.chars().next()
        && strsim::damerau_levenshtein(typed, word) <= max_distance
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::args::{JobCommand, Subcommands};

    fn typed(line: &str) -> Result<Cli, String> {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        read(&args).map_err(|error| error.to_string())
    }

    /// Calls `seen` for every subcommand, with its full path.
    fn visit_commands(command: &Command, path: &str, seen: &mut impl FnMut(&str, &Command)) {
        seen(path, command);
        for subcommand in command.get_subcommands() {
            visit_commands(subcommand, &format!("{path} {}", subcommand.get_name()), seen);
        }
    }

    #[test]
    fn familiar_aliases_are_accepted() {
        let job = |line: &str| match typed(&format!("matrixai job {line}")).unwrap().verb {
            Subcommands::Job(subcommand) => subcommand,
            other => panic!("{other:?}"),
        };
        assert!(matches!(job("ls"), JobCommand::List { .. }));
        assert!(
            matches!(job("show x"), JobCommand::Status { .. })
                && matches!(job("describe x"), JobCommand::Explain { .. })
        );
        for word in ["rm", "kill", "stop"] {
            assert!(matches!(job(&format!("{word} x")), JobCommand::Cancel { .. }), "{word}");
        }
        let JobCommand::Run(run) = job("run --cpus 2 --memory 2g -- true") else {
            panic!("no run")
        };
        assert_eq!((run.cores, run.memory_mib), (2, 2_048));
        assert!(matches!(typed("matrixai ls").unwrap().verb, Subcommands::Ps { .. }));
        assert!(matches!(typed("matrixai kill x").unwrap().verb, Subcommands::Stop { .. }));
    }

    #[test]
    fn suggestions_are_given_only_for_likely_typos() {
        assert!(typed("matrixai job stauts x").unwrap_err().contains("'status'"));
        assert!(typed("matrixai job run --retrys 2").unwrap_err().contains("--retries"));
        let wrong = typed("matrixai job relieve x").unwrap_err();
        assert!(wrong.contains("relieve") && !wrong.contains("similar"), "{wrong}");
        assert!(typed("matrixai run echo hi").unwrap_err().contains("after --, as in `-- echo`"));
        assert!(!is_typo("delete", "release") && !is_typo("--cpus", "--gpus"));
    }

    #[test]
    fn help_is_complete_and_fits() {
        let mut whole = command(true, Some(WIDTH));
        whole.build();
        let mut undocumented = Vec::new();
        visit_commands(&whole, "", &mut |path, command| {
            if path.contains(" help") {
                return;
            }
            let without = command
                .get_arguments()
                .filter(|arg| !arg.is_hide_set() && arg.get_help().is_none());
            undocumented.extend(without.map(|arg| format!("{path} {}", arg.get_id())));
            let help = command.clone().render_long_help().to_string();
            let longest = help.lines().max_by_key(|line| line.chars().count()).unwrap();
            assert!(longest.chars().count() <= WIDTH, "{path}: {longest}");
            if let Some((before, last)) = help.split_once("Options of every command:") {
                assert!(
                    before.contains("Usage")
                        && !last.contains("\n\n\n")
                        && last.contains("--cluster"),
                    "{path}"
                );
            }
        });
        assert!(undocumented.is_empty(), "these have no help: {undocumented:?}");
    }

    #[test]
    fn the_help_lists_every_visible_subcommand_once_under_a_heading() {
        let program = Cli::command();
        let visible = program.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
        let mut expected: Vec<&str> = visible.map(Command::get_name).chain(["help"]).collect();
        expected.sort_unstable();
        for line in ["matrixai -h", "matrixai --help", "matrixai help"] {
            let help = typed(line).unwrap_err();
            let list = help.split_once("\nCommands:\n").unwrap().1.split_once("\n\n").unwrap().0;
            let (mut headings, mut listed) = (Vec::new(), Vec::new());
            for line in list.lines() {
                match line.split(' ').collect::<Vec<_>>()[..] {
                    ["", heading] if !heading.is_empty() => headings.push(heading),
                    ["", "", name, ..] if !name.is_empty() => listed.push((name, headings.len())),
                    _ => {}
                }
            }
            let all = ["Start:", "Programs:", "Models:", "Buy:", "Sell:", "Verify:", "Operate:"];
            assert_eq!(headings, all, "{help}");
            for placed in [("up", 1), ("run", 2), ("train", 3), ("share", 5), ("relay", 7)] {
                assert!(listed.contains(&placed), "{placed:?} in {help}");
            }
            listed.sort_unstable();
            assert_eq!(listed.iter().map(|(name, _)| *name).collect::<Vec<_>>(), expected);
            assert!(list.contains("node]") && help.contains("--cluster"), "{help}");
        }
    }

    #[test]
    fn every_option_of_cluster_init_has_a_heading() {
        let program = Cli::command();
        let init = program.find_subcommand("cluster").unwrap().find_subcommand("init").unwrap();
        let without: Vec<&Arg> =
            init.get_arguments().filter(|arg| arg.get_help_heading().is_none()).collect();
        assert!(without.is_empty(), "{without:?}");
    }

    #[test]
    fn verify_and_proof_verify_name_the_similar_subcommands() {
        for (path, other) in [("verify", "`proof verify`"), ("proof verify", "`verify`")] {
            let help = typed(&format!("matrixai {path} --help")).unwrap_err();
            let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(help.contains(other) && help.contains("`job verify`"), "{help}");
        }
    }

    #[test]
    fn irrelevant_global_options_are_hidden_in_short_help() {
        let short = |path: &str| typed(&format!("matrixai {path} -h")).unwrap_err();
        assert!(
            !short("worker pause").contains("--key") && !short("coordinator").contains("--cluster")
        );
        assert!(short("coordinator").contains("--tls-ca") && short("job list").contains("--key"));
        assert!(typed("matrixai worker pause --help").unwrap_err().contains("--key"));
        assert_eq!(
            typed("matrixai --key mine.key certs ca").unwrap().key.to_str(),
            Some("mine.key")
        );
    }

    #[test]
    fn an_auditor_with_its_own_addresses_ignores_the_current_context() {
        let uses_context = |line| typed(line).unwrap().defaulted.uses_current_context;
        assert!(uses_context("matrixai auditor"));
        assert!(!uses_context("matrixai auditor --join 127.0.0.1:1"));
    }

    #[test]
    fn json_output_is_detected_in_raw_arguments() {
        let json =
            |line: &str| wants_json(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(json("matrixai job --output json") && json("matrixai --output=json job"));
        assert!(
            !json("matrixai job --output table")
                && !json("matrixai run -- x --output json")
                && !json("matrixai")
        );
    }
}
