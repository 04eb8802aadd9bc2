//! The form of a `--reward` option, which is `[WEIGHT:]NAME[:ARGUMENT]` or `[WEIGHT:]FILE`.

use std::path::Path;

/// The parts of an option, before any file is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RewardSource<'a> {
    Exact,
    Number,
    LastNumber,
    Json,
    Regex(&'a str),
    Schema(&'a str),
    Length(&'a str),
    Module(&'a str),
    Script(&'a str),
    /// The path of a Python file and the name of a function, joined by a colon.
    Function(&'a str),
    /// The path of a local socket, at which a Python process serves a function.
    Socket(&'a str),
    Command(&'a str),
}

/// Returns an option's weight, and its source unless that is unknown.
pub(super) fn parse(text: &str) -> (f64, Option<RewardSource<'_>>) {
    let weighted =
        text.split_once(':').and_then(|(weight, rest)| Some((weight.parse().ok()?, rest)));
    let (weight, rest) = weighted.unwrap_or((1.0, text));
    let source = match rest.split_once(':').map_or((rest, None), |(name, rest)| (name, Some(rest)))
    {
        ("exact", None) => RewardSource::Exact,
        ("number", None) => RewardSource::Number,
        ("last-number", None) => RewardSource::LastNumber,
        ("json", None) => RewardSource::Json,
        ("regex", Some(pattern)) => RewardSource::Regex(pattern),
        ("schema", Some(path)) => RewardSource::Schema(path),
        ("length", tokens) => RewardSource::Length(tokens.unwrap_or("0")),
        ("command", Some(command)) => RewardSource::Command(command),
        ("socket", Some(path)) => RewardSource::Socket(path),
        _ if rest.ends_with(".wasm") => RewardSource::Module(rest),
        _ if rest.ends_with(".py") => RewardSource::Script(rest),
        _ if rest.rsplit_once(':').is_some_and(|(path, _)| path.ends_with(".py")) => {
            RewardSource::Function(rest)
        }
        _ => return (weight, None),
    };
    (weight, Some(source))
}

/// Resolves the path in a job file's reward against that file's directory.
pub(super) fn relative_to(text: &str, directory: &Path) -> String {
    match parse(text).1 {
        Some(
            RewardSource::Schema(path)
            | RewardSource::Module(path)
            | RewardSource::Script(path)
            | RewardSource::Function(path),
        ) => {
            format!("{}{}", &text[..text.len() - path.len()], directory.join(path).display())
        }
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weight_is_a_number_before_the_first_colon() {
        assert_eq!(parse("regex:1:2"), (1.0, Some(RewardSource::Regex("1:2"))));
        assert_eq!(parse("-0.5:regex:a.py"), (-0.5, Some(RewardSource::Regex("a.py"))));
        assert_eq!(parse("2:length"), (2.0, Some(RewardSource::Length("0"))));
        assert_eq!(parse("exact:1").1, None);
        assert_eq!(parse("2:a.py:score"), (2.0, Some(RewardSource::Function("a.py:score"))));
        let resolved = ["2:schema:a.json", "r.wasm", "regex:a.wasm"]
            .map(|of| relative_to(of, Path::new("jobs")));
        assert_eq!(resolved, ["2:schema:jobs/a.json", "jobs/r.wasm", "regex:a.wasm"]);
    }
}
