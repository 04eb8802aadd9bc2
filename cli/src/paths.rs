//! Checks every path on the command line, before a subcommand does any work.

use clap::{ArgMatches, Command, parser::ValueSource};
use matrixai_client::{Error, Result, training::is_remote_url, urls};
use matrixai_platform::names::NameRules;
use std::path::{Path, PathBuf};

/// The arguments whose readers handle `s3://` and `hf://` themselves, by their subcommand and their id.
const READ_REMOTELY: [(&str, &str); 7] = [
    ("train", "data"),
    ("train", "tokens"),
    ("train", "adapter"),
    ("infer", "input"),
    ("predict", "table"),
    ("up", "csv"),
    ("generate", "adapter"),
];

/// Refuses a URL, or a path that the shell has misread, in any argument of the type `PathBuf`, so that
/// a new option needs no further code.
///
/// # Errors
/// Fails with the argument's name.
pub(crate) fn check_options(subcommand: &Command, given: &ArgMatches) -> Result<()> {
    for option in subcommand.get_arguments() {
        let id = option.get_id().as_str();
        // Job files have the inputs of a program too, so the client library checks those.
        if id == "input" && subcommand.get_name() != "infer" {
            continue;
        }
        let reads_remotely = READ_REMOTELY.contains(&(subcommand.get_name(), id));
        let name =
            option.get_long().map_or_else(|| id.to_uppercase(), |long| format!("`--{long}`"));
        for path in given.try_get_many::<PathBuf>(id).ok().flatten().into_iter().flatten() {
            if !(reads_remotely && is_remote_url(path)) {
                urls::refuse(path).map_err(|error| error.context(&name))?;
                // A path from the environment may belong to an option that the command does not use.
                if given.value_source(id) == Some(ValueSource::CommandLine) {
                    check_shell_syntax(NameRules::LOCAL, path)
                        .map_err(|error| error.context(&name))?;
                }
            }
        }
    }
    Ok(())
}

/// Refuses a `~` that the shell has not expanded, and on Windows a quotation mark that it has kept.
fn check_shell_syntax(system: NameRules, path: &Path) -> Result<()> {
    if path.starts_with("~") && !Path::new("~").is_dir() {
        return Err(Error::usage("the shell has not expanded `~`, and no directory has that name")
            .with_hint(": write the full path of your home directory instead"));
    }
    // The arguments that follow the quotation mark become a part of the path too.
    if system == NameRules::Windows && path.to_string_lossy().contains('"') {
        return Err(Error::usage(
            "the path contains a quotation mark, probably because a backslash escapes the closing one",
        )
        .with_hint(": remove the backslash at the end of the path"));
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::check_shell_syntax;
    use crate::args::shape;
    use matrixai_client::{Error, ErrorKind};
    use matrixai_platform::names::NameRules;
    use std::{ffi::OsString, path::Path};

    fn error_of(line: &str, path: &str) -> Option<Error> {
        let line = format!("matrixai {}", line.replace("PATH", path));
        shape::read(&line.split(' ').map(OsString::from).collect::<Vec<_>>()).unwrap().option_error
    }

    #[test]
    fn every_command_that_writes_or_uploads_files_refuses_a_url() {
        for line in [
            "train --data d --out PATH",
            "train --here --data d --out PATH",
            "infer --model m --input i --out PATH",
            "predict m t --to PATH",
            "fetch j -o PATH",
            "job fetch j --to PATH",
            "job result j --model PATH",
            "proof make PATH --job j",
            "volume get home -o PATH",
            "volume put home PATH",
            "artifact get ab --to PATH",
            "catalog download a/b --out PATH",
            "up --data PATH",
            "manual PATH",
        ] {
            assert!(error_of(line, "lab/model").is_none(), "{line}");
            for url in ["s3://lab/model", "gs://lab/model", "https://me:secret@host/model"] {
                let error = error_of(line, url).unwrap();
                let text = error.message_with_hint();
                assert_eq!(error.kind(), ErrorKind::Usage, "{line}");
                assert!(text.contains("is a URL") && !text.contains("secret"), "{line}: {text}");
            }
        }
    }

    #[test]
    fn data_may_come_only_from_a_bucket_or_from_the_hub() {
        for line in
            ["train --data PATH", "train --tokens PATH", "infer --model m --out o --input PATH"]
        {
            assert!(error_of(line, "s3://lab/a.jsonl").is_none(), "{line}");
            assert!(error_of(line, "hf://datasets/lab/a").is_none(), "{line}");
            assert!(error_of(line, "gs://lab/a.jsonl").is_some(), "{line}");
        }
    }

    #[test]
    fn an_unexpanded_tilde_is_refused() {
        for path in ["~", "~/results"] {
            let error = error_of("fetch j -o PATH", path).unwrap();
            assert!(error.message().contains("has not expanded `~`"), "{error}");
        }
        for path in ["./~/results", "~results", "results/~"] {
            assert!(error_of("fetch j -o PATH", path).is_none(), "{path}");
        }
    }

    #[test]
    fn a_quotation_mark_is_refused_only_on_windows() {
        for path in [r#"C:\my results""#, r#"C:\my results" --json"#].map(Path::new) {
            assert!(check_shell_syntax(NameRules::Windows, path).is_err());
            assert!(check_shell_syntax(NameRules::Linux, path).is_ok());
        }
    }
}
