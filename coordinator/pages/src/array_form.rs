//! Converts the new-job form of an array job into a request, and the request into the equivalent
//! options of `matrixai run`.

use crate::{
    form::Form,
    host::ArrayRequest,
    problem::{PageError, Result},
    verification_form,
};
use matrixai_protocol::{jobs::NAME_BYTES_MAX, money};
use std::{path::PathBuf, str::FromStr};

/// The names of interpreters (programs that run a script), without their version numbers.
const INTERPRETERS: [&str; 14] = [
    "bash", "dash", "deno", "julia", "lua", "node", "perl", "php", "pypy", "python", "Rscript",
    "ruby", "sh", "zsh",
];

/// Reads the form of a job that runs an image, the module `wasm` or, with `uploads_directory`, the
/// contents of `directory`.
///
/// # Errors
/// Fails if a field is missing or invalid.
pub(crate) fn request(
    form: &Form,
    directory: PathBuf,
    uploads_directory: bool,
    wasm: Option<PathBuf>,
) -> Result<ArrayRequest> {
    let text = |name| Some(form.text(name)).filter(|text| !text.is_empty());
    let budget = text("budget").map(|_| form.amount("budget")).transpose()?;
    let query = machine_query(form)?;
    let command = shlex::split(form.text("command"))
        .ok_or_else(|| PageError::bad_request("The command has an unclosed quotation mark."))?;
    if uploads_directory && command.is_empty() {
        return Err(PageError::bad_request("Enter the command to run."));
    }
    if !uploads_directory && wasm.is_none() && text("image").is_none() {
        return Err(PageError::bad_request("Enter an image, such as python:3.12."));
    }
    if wasm.is_none() && command.first().is_some_and(String::is_empty) {
        return Err(PageError::bad_request("The program's name is empty."));
    }
    let (verify, tolerance) = verification_form::terms(form)?;
    let outputs = form.text("keep").split(',').map(str::trim).filter(|path| !path.is_empty());
    let trust = crate::verification_form::trusted_owners(form);
    Ok(ArrayRequest {
        name: text("name")
            .or_else(|| script(&command).filter(|_| wasm.is_none() && trust.is_empty()))
            .map(str::to_owned),
        command,
        image: text("image").map(str::to_owned),
        requirements: text("requirements").map(PathBuf::from),
        directory,
        uploads_directory,
        outputs: outputs.map(str::to_owned).collect(),
        tasks: number(form, "tasks")?,
        cores: number(form, "cores")?,
        gpus: number(form, "gpus")?,
        wasm,
        seed: verification_form::seed(form)?,
        verify,
        tolerance,
        budget,
        query,
        trust,
    })
}

/// Returns the `run` subcommand with the options that submit a request and, separately, the
/// trailing arguments.
pub(crate) fn arguments(request: ArrayRequest) -> (Vec<String>, Vec<String>) {
    let directory_option = match request.uploads_directory {
        true => request.needs_directory_as_input().then_some("--input=."),
        false => request.wasm.is_none().then_some("--no-folder"),
    };
    let options = [
        ("image", request.image),
        ("wasm", request.wasm.map(|path| path.display().to_string())),
        ("seed", request.seed.map(|seed| seed.to_string())),
        ("verify", request.verify.map(|share| share.to_string())),
        ("tolerance", request.tolerance.map(|tolerance| format!("{tolerance:e}"))),
        ("requirements", request.requirements.map(|path| path.display().to_string())),
        ("name", request.name),
        ("trust", (!request.trust.is_empty()).then(|| request.trust.join(","))),
        ("tasks", request.tasks.map(|tasks| tasks.to_string())),
        ("cores", request.cores.map(|cores| cores.to_string())),
        ("gpus", request.gpus.map(|gpus| gpus.to_string())),
        ("budget", request.budget.map(money::exact)),
    ];
    let options = options
        .into_iter()
        .chain(request.outputs.into_iter().map(|path| ("keep", Some(path))))
        .chain([("where", Some(request.query).filter(|query| !query.is_empty()))]);
    let mut first = vec!["run".to_owned()];
    first.extend(options.filter_map(|(name, value)| Some(format!("--{name}={}", value?))));
    first.extend(directory_option.map(str::to_owned));
    let separator = (!request.command.is_empty()).then(|| "--".to_owned());
    (first, separator.into_iter().chain(request.command).collect())
}

/// Returns the query for the machine that the form selects, or an empty string if any machine will
/// do.
pub(crate) fn machine_query(form: &Form) -> Result<String> {
    if form.text("machine").is_empty() {
        return Ok(String::new());
    }
    Ok(format!("machine == \"{}\"", hex::encode(form.id("machine")?)))
}

/// Parses an optional numeric field of a submitted form.
pub(crate) fn number<T: FromStr>(form: &Form, name: &str) -> Result<Option<T>> {
    let invalid = || {
        PageError::bad_request(format!("“{}” is not a valid number of {name}.", form.text(name)))
    };
    (!form.text(name).is_empty()).then(|| form.number(name).ok_or_else(invalid)).transpose()
}

/// Returns the file name of the script that an interpreter runs. Job names are public, so code
/// passed with `-c` or `-e`, which may contain tokens, is never used as a name.
fn script(command: &[String]) -> Option<&str> {
    let (program, arguments) = command.split_first()?;
    let program = program
        .rsplit('/')
        .next()?
        .trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
    let script =
        arguments.iter().find(|word| !["-u", "-m", "-x", "-B", "-O"].contains(&word.as_str()))?;
    let is_plain = script.chars().all(|letter| letter.is_alphanumeric() || "._-/".contains(letter))
        && !script.starts_with('-');
    let name = script.rsplit('/').next().filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()));
    name.filter(|_| is_plain && INTERPRETERS.contains(&program))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_named_after_its_script_and_never_after_code() {
        for (command, name) in [
            ("sh count.sh", Some("count.sh")),
            ("/usr/bin/python3.12 -u src/train.py --token x", Some("train.py")),
            ("python -m pytest", Some("pytest")),
            ("sh -c secret", None),
            ("node -e secret", None),
            ("login secret", None),
            ("python", None),
        ] {
            assert_eq!(script(&shlex::split(command).unwrap()), name, "{command}");
        }
    }

    #[test]
    fn every_field_reaches_the_equivalent_command() {
        let read = |query: &str| request(&Form::parse(query), PathBuf::new(), true, None);
        let (first, last) = arguments(
            read("command=./a+1&tasks=3&cores=2&gpus=0.5&budget=2&keep=out,+*.png").unwrap(),
        );
        assert_eq!(
            first.join(" "),
            "run --tasks=3 --cores=2 --gpus=0.5 --budget=2 --keep=out --keep=*.png --input=."
        );
        assert_eq!(last, ["--", "./a", "1"]);
        for wrong in ["command=a&cores=0", "command=a&tasks=-1", "command=a&gpus=x", "command=''"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
