//! A new job as its form describes it, and the command line that starts it. Pages run that very command, so they can do nothing else
//! than it does, and a coordinator's pages can show it.

use crate::{
    form::Form,
    money,
    problem::{Problem, Result},
};

/// How the plan of a job that saves no files begins its warning.
pub(crate) const NOTHING_SAVED: &str = "No files will be saved";
/// Programs that run a script, without their version numbers.
const INTERPRETERS: [&str; 14] =
    ["bash", "dash", "deno", "julia", "lua", "node", "perl", "php", "pypy", "python", "Rscript", "ruby", "sh", "zsh"];
/// Longest name of a job, bytes.
const NAME_BYTES_MAX: usize = 64;

/// What people bring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wish {
    Image,
    Folder,
    Table,
    Language,
}

impl Wish {
    /// Each with its name in forms, and its title.
    pub(crate) const ALL: [(Self, &'static str, &'static str); 4] = [
        (Self::Image, "image", "An image and a command"),
        (Self::Folder, "folder", "A folder"),
        (Self::Table, "table", "A table"),
        (Self::Language, "language", "A language model"),
    ];

    /// The one that a form names; an image if none.
    pub(crate) fn of(form: &Form) -> Self {
        Self::ALL.iter().find(|(_, name, _)| *name == form.text("kind")).map_or(Self::Image, |(wish, ..)| *wish)
    }

    /// The verb and its options, and apart from them what must come last. `data` is the file that a training learns from. Values are
    /// joined to their options, so that none can pass for an option itself.
    ///
    /// # Errors
    /// For what is missing or wrong in the form.
    pub(crate) fn arguments(self, form: &Form, data: &str) -> Result<(Vec<String>, Vec<String>)> {
        let trains = matches!(self, Self::Table | Self::Language);
        let budget = if form.text("budget").is_empty() && !trains {
            String::new()
        } else {
            money::exact(form.amount("budget")?)
        };
        let machine = if form.text("machine").is_empty() { None } else { Some(hex::encode(form.id("machine")?)) };
        let query = machine.as_ref().map(|id| format!("machine == \"{id}\"")).unwrap_or_default();
        let machines = if machine.is_some() { "1" } else { form.text("machines") };
        let field = |name| (name, form.text(name));
        let command = shlex::split(form.text("command"))
            .ok_or_else(|| Problem::wrong("In the command a quotation mark is not closed."))?;
        let name = Some(form.text("name")).filter(|name| !name.is_empty()).or_else(|| script(&command));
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
            Self::Table => &[("data", data), field("label"), name, ("machines", machines), ("total", &budget)],
            Self::Language => {
                &[("data", data), name, field("model"), field("steps"), ("machines", machines), ("total", &budget)]
            }
        };
        let kept = form.text("keep").split(',').map(|path| ("keep", path.trim())).filter(|_| !trains);
        let given = options.iter().copied().chain(kept).chain([("where", query.as_str())]);
        let given = given.filter(|(_, value)| !value.is_empty());
        let mut first = vec![if trains { "train" } else { "run" }.to_owned()];
        first.extend(given.map(|(name, value)| format!("--{name}={value}")));
        match self {
            Self::Image if form.text("image").is_empty() => {
                return Err(Problem::wrong("Name an image, such as python:3.12."));
            }
            Self::Folder if command.is_empty() => return Err(Problem::wrong("Say which command is to run.")),
            Self::Table if form.text("label").is_empty() => {
                return Err(Problem::wrong("Name the column that is to be learnt."));
            }
            Self::Image => first.push("--no-folder".to_owned()),
            // With an image or packages the folder goes along by itself.
            Self::Folder if form.text("image").is_empty() && form.text("requirements").is_empty() => {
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

    /// Which files a program's tasks save, as a sentence for its plan; none for a training.
    pub(crate) fn saved_files(self, form: &Form) -> Option<String> {
        let in_container = !form.text("image").is_empty() || !form.text("requirements").is_empty();
        Some(match (self, form.text("keep")) {
            (Self::Table | Self::Language, _) => return None,
            (Self::Folder, "") if in_container => {
                "All files that it creates or changes in the folder will be saved.".to_owned()
            }
            (_, "") => format!(
                "{NOTHING_SAVED}, only what it prints. To get files back, name them under “Output files to save”."
            ),
            (_, keep) => format!("Only these files will be saved: {keep}."),
        })
    }

    /// The same as a line for a shell.
    ///
    /// # Errors
    /// As [`Wish::arguments`], and for control characters.
    pub(crate) fn line(self, form: &Form, data: &str) -> Result<String> {
        let (first, last) = self.arguments(form, data)?;
        if first.iter().chain(&last).any(|word| word.contains(char::is_control)) {
            return Err(Problem::wrong("A command to copy holds no control characters."));
        }
        let quoted = |word: &str| shlex::try_quote(word).unwrap_or_default().into_owned();
        let first = first.iter().map(|word| {
            word.split_once('=').map_or_else(|| word.clone(), |(name, value)| format!("{name}={}", quoted(value)))
        });
        Ok(["matrixai".to_owned()]
            .into_iter()
            .chain(first)
            .chain(last.iter().map(|word| quoted(word)))
            .collect::<Vec<_>>()
            .join(" "))
    }
}

/// The file name of the script that an interpreter is told to run. Job names are public, so code given with `-c` or `-e`, which may
/// hold tokens, never becomes one.
fn script(command: &[String]) -> Option<&str> {
    let (program, arguments) = command.split_first()?;
    let program = program.rsplit('/').next()?.trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
    let script = arguments.iter().find(|word| !["-u", "-m", "-x", "-B", "-O"].contains(&word.as_str()))?;
    let is_plain =
        script.chars().all(|letter| letter.is_alphanumeric() || "._-/".contains(letter)) && !script.starts_with('-');
    let name = script.rsplit('/').next().filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()));
    name.filter(|_| is_plain && INTERPRETERS.contains(&program))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn line(query: &str) -> Result<String> {
        let form = Form::parse(query);
        Wish::of(&form).line(&form, "my rows.csv")
    }

    #[test]
    fn forms_become_command_lines_in_which_values_stay_values() {
        assert_eq!(
            line("image=python:3.12&name=--public&budget=1,5&command=python+-c+'print(1)'").unwrap(),
            "matrixai run --image=python:3.12 --name=--public --budget=1.5 --no-folder -- python -c 'print(1)'"
        );
        assert_eq!(
            line("kind=table&label=a;b&budget=2").unwrap(),
            "matrixai train --data='my rows.csv' --label='a;b' --total=2"
        );
    }

    #[test]
    fn what_is_missing_is_said() {
        for wrong in [
            "kind=image",
            "kind=folder",
            "kind=table&budget=1",
            "kind=language",
            "image=a&command='",
            "image=a%0Ab",
            "image=a&machine=x",
        ] {
            assert!(line(wrong).is_err(), "{wrong}");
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
        assert!(line("kind=folder&command=sh+a.sh").unwrap().contains("--name=a.sh"));
        assert!(line("kind=table&label=a&budget=1&name=study").unwrap().contains("--name=study"));
    }

    #[test]
    fn the_plan_says_which_files_are_saved() {
        let saved = |query| Wish::of(&Form::parse(query)).saved_files(&Form::parse(query)).unwrap();
        assert!(
            saved("kind=folder").starts_with(NOTHING_SAVED) && saved("kind=image&image=a").starts_with(NOTHING_SAVED)
        );
        assert!(
            saved("kind=folder&image=a").starts_with("All files") && saved("kind=folder&keep=out").ends_with(": out.")
        );
    }
}
