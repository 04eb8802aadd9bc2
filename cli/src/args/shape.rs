//! Usability adjustments to the parser: familiar aliases, help that fits the terminal, and
//! suggestions only for likely typos.

use super::{Cli, Defaulted};
use clap::{
    Arg, ArgMatches, Command, CommandFactory as _, Error, FromArgMatches as _,
    error::{ContextKind, ContextValue},
    parser::ValueSource,
};
use std::{ffi::OsString, io::IsTerminal as _};

/// The width of help text when the output is not a terminal, in columns.
const WIDTH: usize = 80;
/// Aliases for subcommands, familiar from other tools. Within a command group, an alias refers to
/// the first listed subcommand that exists, unless the group has a real subcommand of that name.
const ALIASES: [(&str, &[&str]); 8] = [
    ("list", &["ls"]),
    ("ps", &["ls"]),
    ("status", &["show"]),
    ("explain", &["describe", "show"]),
    ("show", &["describe", "status"]),
    ("cancel", &["stop", "kill", "rm", "delete"]),
    ("stop", &["cancel", "kill", "rm", "delete"]),
    ("withdraw", &["rm", "delete"]),
];
/// The subcommands that do not contact a cluster, each with the global options that still apply to
/// it.
const OFFLINE_COMMANDS: [(&str, &[&str]); 27] = [
    ("up", &["output"]),
    ("context", &["output"]),
    ("generate", &["output"]),
    ("coordinator", &["tls_ca", "output"]),
    ("coordinator settings", &[]),
    ("coordinator key", &["output"]),
    ("worker", &["tls_ca", "output"]),
    ("worker settings", &[]),
    ("worker limit", &["output"]),
    ("worker pause", &["output"]),
    ("worker drain", &["output"]),
    ("worker resume", &["output"]),
    ("share", &["tls_ca", "output"]),
    ("certs", &["output"]),
    ("completion", &[]),
    ("account key", &["key", "output"]),
    ("account backup", &["key", "output"]),
    ("power replay", &["output"]),
    ("proof show", &["output"]),
    ("proof verify", &["output"]),
    ("verify", &["output"]),
    ("drill program", &["output"]),
    ("drill digest", &["output"]),
    ("drill selftest", &["output"]),
    ("drill bench", &["output"]),
    ("cluster snapshot inspect", &["output"]),
    ("cluster snapshot restore", &["output"]),
];
/// Default help texts for arguments that many subcommands share, by argument name.
const DEFAULT_ARG_HELP: [(&str, &str); 13] = [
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
    ("units", "Number of benchmark work units to publish or to list"),
    ("redundancy", "Number of machines that compute each benchmark work unit"),
    ("device", "Implementation that computes the digest"),
];

/// Parses the command line.
///
/// # Errors
/// Fails if the arguments are invalid, and also if help or the version was requested.
pub(crate) fn read(args: &[OsString]) -> Result<Cli, Error> {
    let wants_help = args.iter().any(|arg| arg == "help" || arg == "-h" || arg == "--help");
    let mut command = command(wants_help);
    let read = command.try_get_matches_from_mut(args).and_then(|mut matches| {
        let defaulted = defaulted_options(&matches);
        let query_error = crate::queries::check_options(&command, &matches).err();
        Ok(Cli { defaulted, query_error, ..Cli::from_arg_matches_mut(&mut matches)? })
    });
    read.map_err(|error| filter_suggestions(error.format(&mut command)))
}

/// Finds the options that have their defaults. `cluster init` never uses a known cluster, because
/// it bootstraps a new one, and `cluster invite` finds its cluster in a data directory.
fn defaulted_options(matches: &ArgMatches) -> Defaulted {
    let (mut path, mut subcommand, mut needs_cluster) = (Vec::new(), matches, true);
    while let Some((name, below)) = subcommand.subcommand() {
        path.push(name);
        subcommand = below;
        needs_cluster &= !matches!(path[..], ["cluster", "init" | "invite"])
            && !OFFLINE_COMMANDS.iter().any(|(alone, _)| *alone == path.join(" "));
    }
    let is_default = |option: &str| {
        subcommand.value_source(option).is_none_or(|source| source == ValueSource::DefaultValue)
    };
    let is_here = matches!(path[..], ["train" | "infer" | "serve"]) && subcommand.get_flag("here");
    needs_cluster &= !is_here;
    // The addresses of `auditor --join` need not belong to the current context's cluster.
    let has_own_addresses = path == ["auditor"] && !is_default("join");
    Defaulted {
        cluster: is_default("cluster"),
        key: is_default("key"),
        needs_cluster,
        uses_current_context: (needs_cluster && !has_own_addresses)
            || matches!(path[..], ["account", "key" | "backup"] | ["cluster", "invite"]),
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

/// Builds the complete command definition. If help was requested, the usage lines are wrapped to
/// fit the terminal.
fn command(wants_help: bool) -> Command {
    let command = Cli::command();
    let global_args: Vec<Arg> =
        command.get_arguments().filter(|arg| arg.is_global_set()).cloned().collect();
    let command = customise(command, "", &global_args, wants_help);
    let is_terminal = [
        std::io::stdout().is_terminal(),
        std::io::stderr().is_terminal(),
        std::io::stdin().is_terminal(),
    ];
    // On a terminal, clap detects the width itself.
    if is_terminal.contains(&true) || std::env::var_os("COLUMNS").is_some() {
        command
    } else {
        command.term_width(WIDTH)
    }
}

/// Adds aliases and default help texts to the subcommand at `path` and to all its descendants, and
/// hides irrelevant global options.
fn customise(command: Command, path: &str, global_args: &[Arg], wants_help: bool) -> Command {
    let mut command = command.mut_args(with_default_help);
    if let Some((_, relevant)) = OFFLINE_COMMANDS.iter().find(|(alone, _)| *alone == path) {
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
        for word in ["rm", "kill", "stop", "delete"] {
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
        let mut whole = command(true).term_width(WIDTH);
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
