//! Converts the new-job form into the command line that submits the job. `matrixai open` runs
//! exactly this command, so the pages cannot behave differently from it, and a coordinator's pages
//! display it for copying.

use crate::{
    form::Form,
    problem::{PageError, Result},
};
use matrixai_protocol::money;

/// The start of the plan's warning for a job that saves no files.
pub(crate) const NOTHING_SAVED: &str = "No files will be saved";
/// Programs that run a script, without their version numbers.
const INTERPRETERS: [&str; 14] = [
    "bash", "dash", "deno", "julia", "lua", "node", "perl", "php", "pypy", "python", "Rscript",
    "ruby", "sh", "zsh",
];
/// The maximum length of a job's name, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The kinds of job that the form can submit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobFormKind {
    Image,
    Folder,
    Table,
    Language,
}

impl JobFormKind {
    /// Every kind, with its form value and its title.
    pub(crate) const ALL: [(Self, &'static str, &'static str); 4] = [
        (Self::Image, "image", "An image and a command"),
        (Self::Folder, "folder", "A folder"),
        (Self::Table, "table", "A table"),
        (Self::Language, "language", "A language model"),
    ];

    /// Returns the kind that a form names. The default is an image.
    pub(crate) fn from_form(form: &Form) -> Self {
        Self::ALL
            .iter()
            .find(|(_, name, _)| *name == form.text("kind"))
            .map_or(Self::Image, |(kind, ..)| *kind)
    }

    /// Returns the subcommand with its options and, separately, the trailing arguments. `data` is
    /// the data file of a training job. Values are joined to their options with `=`, so that a
    /// value cannot be mistaken for an option.
    ///
    /// # Errors
    /// Fails if a form field is missing or invalid.
    pub(crate) fn arguments(self, form: &Form, data: &str) -> Result<(Vec<String>, Vec<String>)> {
        let trains = matches!(self, Self::Table | Self::Language);
        let budget = if form.text("budget").is_empty() && !trains {
            String::new()
        } else {
            money::exact(form.amount("budget")?)
        };
        let machine = if form.text("machine").is_empty() {
            None
        } else {
            Some(hex::encode(form.id("machine")?))
        };
        let query = machine.as_ref().map(|id| format!("machine == \"{id}\"")).unwrap_or_default();
        let machines = if machine.is_some() { "1" } else { form.text("machines") };
        let field = |name| (name, form.text(name));
        let command = shlex::split(form.text("command"))
            .ok_or_else(|| PageError::bad_request("The command has an unclosed quotation mark."))?;
        let name =
            Some(form.text("name")).filter(|name| !name.is_empty()).or_else(|| script(&command));
        let name = ("name", name.unwrap_or_default());
        let options: &[(&str, &str)] = match self {
            Self::Image | Self::Folder => &[
                field("image"),
                field("requirements"),
                name,
                field("tasks"),
                field("cores"),
                field("gpus"),
                ("budget", &budget),
            ],
            Self::Table => {
                &[("data", data), field("label"), name, ("machines", machines), ("total", &budget)]
            }
            Self::Language => &[
                ("data", data),
                name,
                field("model"),
                field("steps"),
                ("machines", machines),
                ("total", &budget),
            ],
        };
        let outputs =
            form.text("keep").split(',').map(|path| ("keep", path.trim())).filter(|_| !trains);
        let given = options.iter().copied().chain(outputs).chain([("where", query.as_str())]);
        let given = given.filter(|(_, value)| !value.is_empty());
        let mut first = vec![if trains { "train" } else { "run" }.to_owned()];
        first.extend(given.map(|(name, value)| format!("--{name}={value}")));
        match self {
            Self::Image if form.text("image").is_empty() => {
                return Err(PageError::bad_request("Enter an image, such as python:3.12."));
            }
            Self::Folder if command.is_empty() => {
                return Err(PageError::bad_request("Enter the command to run."));
            }
            Self::Table if form.text("label").is_empty() => {
                return Err(PageError::bad_request(
                    "Enter the target column, which the model will learn to predict.",
                ));
            }
            Self::Image => first.push("--no-folder".to_owned()),
            // With an image or a requirements file, the directory is uploaded by default.
            Self::Folder
                if form.text("image").is_empty() && form.text("requirements").is_empty() =>
            {
                first.push("--input=.".to_owned())
            }
            Self::Folder | Self::Table | Self::Language => {}
        }
        let last = if trains || command.is_empty() {
            Vec::new()
        } else {
            ["--".to_owned()].into_iter().chain(command).collect()
        };
        Ok((first, last))
    }

    /// Describes, for the plan, which files a program's tasks save. Returns `None` for a training
    /// job.
    pub(crate) fn saved_files(self, form: &Form) -> Option<String> {
        let in_container = !form.text("image").is_empty() || !form.text("requirements").is_empty();
        Some(match (self, form.text("keep")) {
            (Self::Table | Self::Language, _) => return None,
            (Self::Folder, "") if in_container => {
                "All files that the job creates or changes in the folder will be saved.".to_owned()
            }
            (_, "") => format!(
                "{NOTHING_SAVED}, only the printed output. To download files afterwards, list \
                 them under “Output files to save”."
            ),
            (_, keep) => format!("Only these files will be saved: {keep}."),
        })
    }

    /// Returns the arguments as a quoted shell command.
    ///
    /// # Errors
    /// Fails like [`JobFormKind::arguments`], and if a field contains control characters.
    pub(crate) fn command_line(self, form: &Form, data: &str) -> Result<String> {
        let (first, last) = self.arguments(form, data)?;
        if first.iter().chain(&last).any(|word| word.contains(char::is_control)) {
            return Err(PageError::bad_request(
                "The form's fields must not contain control characters.",
            ));
        }
        let quoted = |word: &str| shlex::try_quote(word).unwrap_or_default().into_owned();
        let first = first.iter().map(|word| {
            word.split_once('=')
                .map_or_else(|| word.clone(), |(name, value)| format!("{name}={}", quoted(value)))
        });
        Ok(["matrixai".to_owned()]
            .into_iter()
            .chain(first)
            .chain(last.iter().map(|word| quoted(word)))
            .collect::<Vec<_>>()
            .join(" "))
    }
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

    fn command_line(query: &str) -> Result<String> {
        let form = Form::parse(query);
        JobFormKind::from_form(&form).command_line(&form, "my rows.csv")
    }

    #[test]
    fn forms_become_command_lines_in_which_values_stay_values() {
        assert_eq!(
            command_line("image=python:3.12&name=--public&budget=1,5&command=python+-c+'print(1)'")
                .unwrap(),
            "matrixai run --image=python:3.12 --name=--public --budget=1.5 --no-folder -- python \
             -c 'print(1)'"
        );
        assert_eq!(
            command_line("kind=table&label=a;b&budget=2").unwrap(),
            "matrixai train --data='my rows.csv' --label='a;b' --total=2"
        );
    }

    #[test]
    fn missing_fields_are_reported() {
        for wrong in [
            "kind=image",
            "kind=folder",
            "kind=table&budget=1",
            "kind=language",
            "image=a&command='",
            "image=a%0Ab",
            "image=a&machine=x",
        ] {
            assert!(command_line(wrong).is_err(), "{wrong}");
        }
    }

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
        assert!(command_line("kind=folder&command=sh+a.sh").unwrap().contains("--name=a.sh"));
        assert!(
            command_line("kind=table&label=a&budget=1&name=study")
                .unwrap()
                .contains("--name=study")
        );
    }

    #[test]
    fn the_plan_says_which_files_are_saved() {
        let saved = |query| {
            JobFormKind::from_form(&Form::parse(query)).saved_files(&Form::parse(query)).unwrap()
        };
        assert!(
            saved("kind=folder").starts_with(NOTHING_SAVED)
                && saved("kind=image&image=a").starts_with(NOTHING_SAVED)
        );
        assert!(
            saved("kind=folder&image=a").starts_with("All files")
                && saved("kind=folder&keep=out").ends_with(": out.")
        );
    }
}
