//! The command line as people meet it: everyday words beside ours, help that fits the terminal, and tips only where somebody has mistyped.

use super::Cli;
use clap::{
    Arg, ArgMatches, Command, CommandFactory as _, Error, FromArgMatches as _,
    error::{ContextKind, ContextValue},
    parser::ValueSource,
};
use std::{ffi::OsString, io::IsTerminal as _};

/// Width of help that no terminal shows, columns.
const WIDTH: usize = 80;
/// What verbs are called elsewhere. A word stands for the first of them that a subject has, unless that has a verb of that name.
const WORDS: [(&str, &[&str]); 8] = [
    ("list", &["ls"]),
    ("ps", &["ls"]),
    ("status", &["show"]),
    ("explain", &["describe", "show"]),
    ("show", &["describe", "status"]),
    ("cancel", &["stop", "kill", "rm", "delete"]),
    ("stop", &["cancel", "kill", "rm", "delete"]),
    ("withdraw", &["rm", "delete"]),
];
/// Verbs that ask no cluster, and those of its options that mean something to them.
const ALONE: [(&str, &[&str]); 26] = [
    ("up", &["output"]),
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
/// What stands for itself in many verbs.
const PLACES: [(&str, &str); 13] = [
    ("job", "The job: its id, the first digits of that, or its name"),
    ("jobs", "The jobs: their ids, the first digits of those, or their names"),
    ("file", "The file"),
    ("machine", "The machine: its id, or the first digits of that"),
    ("account", "The account: its id, or the first digits of that"),
    ("proposal", "The proposal: its id, or the first digits of that"),
    ("offer", "The offer: its id, or the first digits of that"),
    ("order", "The order: its id, or the first digits of that"),
    ("agreement", "The agreement: its id, or the first digits of that"),
    ("unit", "The unit: its id, or the first digits of that"),
    ("units", "How many units"),
    ("redundancy", "How many machines compute each unit"),
    ("device", "What computes it"),
];

/// What somebody has typed.
///
/// # Errors
/// Also when help or the version was asked for.
pub(crate) fn read(args: &[OsString]) -> Result<Cli, Error> {
    let helps = args.iter().any(|arg| arg == "help" || arg == "-h" || arg == "--help");
    let mut command = command(helps);
    let read = command.try_get_matches_from_mut(args).and_then(|mut matches| {
        let unnamed = unnamed(&matches);
        Ok(Cli { unnamed, ..Cli::from_arg_matches_mut(&mut matches)? })
    });
    read.map_err(|error| with_fair_tips(error.format(&mut command)))
}

/// See [`Cli::unnamed`]. Who founds a cluster does not mean one that runs.
fn unnamed(matches: &ArgMatches) -> (bool, bool) {
    let (mut path, mut verb, mut asks) = (Vec::new(), matches, true);
    while let Some((name, below)) = verb.subcommand() {
        path.push(name);
        verb = below;
        asks &= path != ["cluster", "init"] && !ALONE.iter().any(|(alone, _)| *alone == path.join(" "));
    }
    let is_usual = |option: &str| verb.value_source(option).is_none_or(|source| source == ValueSource::DefaultValue);
    let is_here = path == ["train"] && verb.get_flag("here");
    (asks && !is_here && is_usual("cluster"), asks && is_usual("key"))
}

/// Whether scripts read what is printed, as far as that is known of a line that is wrong.
pub(crate) fn wants_json(args: &[OsString]) -> bool {
    let mut own =
        args.iter().take_while(|arg| *arg != "--").skip_while(|arg| *arg != "--output" && *arg != "--output=json");
    match own.next() {
        Some(arg) if arg == "--output" => own.next().is_some_and(|format| format == "json"),
        found => found.is_some(),
    }
}

/// The whole command line; where it `helps`, with usages that fit.
fn command(helps: bool) -> Command {
    let command = Cli::command();
    let everywhere: Vec<Arg> = command.get_arguments().filter(|arg| arg.is_global_set()).cloned().collect();
    let command = shaped(command, "", &everywhere, helps);
    let shown = [std::io::stdout().is_terminal(), std::io::stderr().is_terminal(), std::io::stdin().is_terminal()];
    // Of a terminal the width is known.
    if shown.contains(&true) || std::env::var_os("COLUMNS").is_some() { command } else { command.term_width(WIDTH) }
}

/// A verb at its path, and all below it.
fn shaped(command: Command, path: &str, everywhere: &[Arg], helps: bool) -> Command {
    let mut command = command.mut_args(described);
    if let Some((_, meant)) = ALONE.iter().find(|(alone, _)| *alone == path) {
        let hidden = everywhere.iter().filter(|arg| !meant.contains(&arg.get_id().as_str()));
        command = command.args(hidden.map(|arg| arg.clone().hide_short_help(true)));
    }
    for (verb, words) in WORDS {
        // Others may go by that word already.
        if !command.get_subcommands().any(|known| known.get_name() == verb) {
            continue;
        }
        let free: Vec<&str> = words.iter().copied().filter(|word| command.find_subcommand(word).is_none()).collect();
        command = command.mut_subcommand(verb, |verb| verb.aliases(free));
    }
    command.mut_subcommands(|verb| {
        let path = format!("{path} {}", verb.get_name());
        let verb = shaped(verb, path.trim_start(), everywhere, helps);
        if helps { with_short_usage(verb, path.trim_start(), everywhere) } else { verb }
    })
}

/// Breaks the usage of a verb that needs many options, which clap leaves on one line.
fn with_short_usage(verb: Command, path: &str, everywhere: &[Arg]) -> Command {
    const HEAD: &str = "Usage: ";
    let lacks = |arg: &&Arg| !verb.get_arguments().any(|own| own.get_id() == arg.get_id());
    let whole = verb.clone().args(everywhere.iter().filter(lacks));
    let usage = whole.bin_name(format!("matrixai {path}")).render_usage().to_string();
    if usage.lines().all(|line| line.len() <= WIDTH) {
        return verb;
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
    verb.override_usage(text.trim_end().to_owned())
}

/// Every argument has a line of help.
fn described(arg: Arg) -> Arg {
    let known = PLACES.iter().find(|(id, _)| *id == arg.get_id().as_str());
    match known.filter(|_| arg.get_help().is_none()) {
        Some((_, help)) => arg.help(*help),
        None => arg,
    }
}

/// Keeps of the words that are alike only those that somebody may have meant: `status` for `stauts`, but not `release` for `delete`.
fn with_fair_tips(mut error: Error) -> Error {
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
    // A program and its arguments stand behind --.
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    if let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidArg).cloned()
        && !typed.starts_with('-')
        && usage.contains("[-- <COMMAND>...]")
    {
        let tip = format!("write the program behind --, as in `-- {typed}`");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// Whether a word may be another one that was mistyped: hands rarely miss the first letter, and rarely more than two.
fn is_typo(typed: &str, word: &str) -> bool {
    let [typed, word] = [typed, word].map(|text| text.trim_start_matches('-'));
    let most = if word.len() > 4 { 2 } else { 1 };
    typed.chars().next() == word.chars().next() && strsim::damerau_levenshtein(typed, word) <= most
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::args::{JobVerb, Verb};

    fn typed(line: &str) -> Result<Cli, String> {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        read(&args).map_err(|error| error.to_string())
    }

    /// Every verb with what stands before it.
    fn each(command: &Command, path: &str, seen: &mut impl FnMut(&str, &Command)) {
        seen(path, command);
        for verb in command.get_subcommands() {
            each(verb, &format!("{path} {}", verb.get_name()), seen);
        }
    }

    #[test]
    fn everyday_words_are_understood() {
        let job = |line: &str| match typed(&format!("matrixai job {line}")).unwrap().verb {
            Verb::Job(verb) => verb,
            other => panic!("{other:?}"),
        };
        assert!(matches!(job("ls"), JobVerb::List { .. }));
        assert!(
            matches!(job("show x"), JobVerb::Status { .. }) && matches!(job("describe x"), JobVerb::Explain { .. })
        );
        for word in ["rm", "kill", "stop", "delete"] {
            assert!(matches!(job(&format!("{word} x")), JobVerb::Cancel { .. }), "{word}");
        }
        let JobVerb::Run(run) = job("run --cpus 2 --memory 2g -- true") else { panic!("no run") };
        assert_eq!((run.cores, run.memory_mib), (2, 2_048));
        assert!(matches!(typed("matrixai ls").unwrap().verb, Verb::Ps { .. }));
        assert!(matches!(typed("matrixai kill x").unwrap().verb, Verb::Stop { .. }));
    }

    #[test]
    fn tips_are_given_to_who_has_mistyped() {
        assert!(typed("matrixai job stauts x").unwrap_err().contains("'status'"));
        assert!(typed("matrixai job run --retrys 2").unwrap_err().contains("--retries"));
        let wrong = typed("matrixai job relieve x").unwrap_err();
        assert!(wrong.contains("relieve") && !wrong.contains("similar"), "{wrong}");
        assert!(typed("matrixai run echo hi").unwrap_err().contains("behind --, as in `-- echo`"));
        assert!(!is_typo("delete", "release") && !is_typo("--cpus", "--gpus"));
    }

    #[test]
    fn help_is_complete_and_fits() {
        let mut whole = command(true).term_width(WIDTH);
        whole.build();
        let mut mute = Vec::new();
        each(&whole, "", &mut |path, command| {
            if path.contains(" help") {
                return;
            }
            let without = command.get_arguments().filter(|arg| !arg.is_hide_set() && arg.get_help().is_none());
            mute.extend(without.map(|arg| format!("{path} {}", arg.get_id())));
            let help = command.clone().render_long_help().to_string();
            let longest = help.lines().max_by_key(|line| line.chars().count()).unwrap();
            assert!(longest.chars().count() <= WIDTH, "{path}: {longest}");
            if let Some((before, last)) = help.split_once("Options of every command:") {
                assert!(before.contains("Usage") && !last.contains("\n\n\n") && last.contains("--cluster"), "{path}");
            }
        });
        assert!(mute.is_empty(), "these have no help: {mute:?}");
    }

    #[test]
    fn what_means_nothing_is_hidden_in_short_help() {
        let short = |path: &str| typed(&format!("matrixai {path} -h")).unwrap_err();
        assert!(!short("worker pause").contains("--key") && !short("coordinator").contains("--cluster"));
        assert!(short("coordinator").contains("--tls-ca") && short("job list").contains("--key"));
        assert!(typed("matrixai worker pause --help").unwrap_err().contains("--key"));
        assert_eq!(typed("matrixai --key mine.key certs ca").unwrap().key.to_str(), Some("mine.key"));
    }

    #[test]
    fn scripts_are_known_by_their_format() {
        let json = |line: &str| wants_json(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(json("matrixai job --output json") && json("matrixai --output=json job"));
        assert!(!json("matrixai job --output table") && !json("matrixai run -- x --output json") && !json("matrixai"));
    }
}
