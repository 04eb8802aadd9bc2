//! Adapts the parser's errors to the words that the user has typed.

use clap::{
    Command, Error,
    error::{ContextKind, ContextValue},
};
use std::ffi::OsString;

/// Words that users try as subcommands, each with the command that does what they look for.
const INTENTIONS: [(&[&str], &str); 3] = [
    (&["balance", "wallet", "money", "credits", "whoami"], "account show"),
    (&["cost", "costs", "spending", "bill", "billing"], "account statement"),
    (&["jobs", "queue"], "ps"),
];

/// Makes an error name options by the aliases in `args`, and suggests commands for an unknown one.
pub(super) fn adapt(mut error: Error, program: &Command, args: &[OsString]) -> Error {
    let words: Vec<&str> =
        args.iter().skip(1).filter_map(|arg| arg.to_str()).take_while(|arg| *arg != "--").collect();
    let mut command = program;
    for word in &words {
        command = command.find_subcommand(*word).unwrap_or(command);
    }
    for kind in [ContextKind::InvalidArg, ContextKind::PriorArg] {
        let value = match error.get(kind) {
            Some(ContextValue::String(one)) => ContextValue::String(as_typed(one, command, &words)),
            Some(ContextValue::Strings(all)) => ContextValue::Strings(
                all.iter().map(|one| as_typed(one, command, &words)).collect(),
            ),
            _ => continue,
        };
        error.insert(kind, value);
    }
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand).cloned() {
        let is_top_level = std::ptr::eq(command, program);
        let groups = program
            .get_subcommands()
            .filter(|group| is_top_level && group.find_subcommand(&word).is_some())
            .map(|group| format!("{} {word}", group.get_name()));
        let intended = INTENTIONS
            .iter()
            .filter(|(tried, _)| tried.contains(&word.as_str()))
            .map(|(_, path)| (*path).to_owned());
        let paths: Vec<String> =
            intended.chain(groups).map(|path| format!("`matrixai {path}`")).collect();
        if error.kind() == clap::error::ErrorKind::InvalidSubcommand && !paths.is_empty() {
            let tip = format!("try {}", paths.join(" or "));
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        }
    }
    error
}

/// Replaces the name in clap's description of an option, such as `--memory <SIZE>`, by the alias
/// that the user has typed instead.
fn as_typed(description: &str, command: &Command, words: &[&str]) -> String {
    let is_typed = |name: &str| {
        words.iter().any(|word| word.split('=').next().and_then(long_name) == Some(name))
    };
    let Some(long) = description.split([' ', '[', '=']).next().and_then(long_name) else {
        return description.to_owned();
    };
    let option = command.get_arguments().find(|option| option.get_long() == Some(long));
    let aliases = option.and_then(|option| option.get_all_aliases()).unwrap_or_default();
    match aliases.into_iter().find(|alias| is_typed(alias) && !is_typed(long)) {
        Some(alias) => description.replacen(long, alias, 1),
        None => description.to_owned(),
    }
}

fn long_name(word: &str) -> Option<&str> {
    word.strip_prefix("--")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use crate::args::{Cli, JobCommand, Subcommands, VolumeCommand, shape};
    use std::ffi::OsString;

    fn read(line: &str) -> Result<Cli, String> {
        let args: Vec<OsString> = format!("matrixai {line}").split(' ').map(Into::into).collect();
        shape::read(&args).map_err(|error| error.to_string())
    }

    #[test]
    fn an_error_names_the_option_as_it_was_typed() {
        for (line, expected) in [
            ("run --memory much", "'--memory <SIZE>'"),
            ("run --memory-mib=much", "'--memory-mib <SIZE>'"),
            ("job run --time-limit soon", "'--time-limit <TIME>'"),
            ("job run --time-limit-s soon", "'--time-limit-s <TIME>'"),
            ("rent --image i --cpus many", "'--cpus <CORES>'"),
            ("rent --image i --disk-gib much", "'--disk-gib <SIZE>'"),
            ("run --gpus A100:1", "gpu_model"),
            ("rent --image i --gpus A100:1", "gpu_model"),
        ] {
            let error = read(line).unwrap_err();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }

    #[test]
    fn an_unknown_subcommand_leads_to_the_intended_one() {
        for (line, expected) in [
            ("balance", "`matrixai account show`"),
            ("account balance", "`matrixai account show`"),
            ("cost", "`matrixai account statement`"),
            ("retry x", "`matrixai job retry`"),
        ] {
            let error = read(line).unwrap_err();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }

    #[test]
    fn the_spellings_of_other_tools_are_accepted() {
        let verb = |line: &str| read(line).unwrap().verb;
        let line = "job run --memory 1.5GiB --disk 0.5T --time-limit 01:30:00 --within 1h30m";
        let Subcommands::Job(JobCommand::Run(run)) = verb(line) else { panic!("no run") };
        assert_eq!(
            (run.memory_mib, run.disk_gib, run.time_limit_s, run.within),
            (1_536, 512, 5_400, Some(5_400))
        );
        assert!(matches!(verb("volume rm v"), Subcommands::Volume(VolumeCommand::Delete { .. })));
        assert!(matches!(verb("job logs -f x"), Subcommands::Job(JobCommand::Logs(_))));
        assert!(matches!(verb("status"), Subcommands::Show { job: None }));
    }
}
