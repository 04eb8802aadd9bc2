//! A new job as its form describes it, and the command line that starts it. Pages run that very command, so they can do nothing else
//! than it does, and a coordinator's pages can show it.

use crate::{
    form::Form,
    money,
    problem::{Problem, Result},
};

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
        let options: &[(&str, &str)] = match self {
            Self::Image | Self::Folder => &[
                field("image"),
                field("requirements"),
                field("name"),
                field("tasks"),
                field("cores"),
                field("gpus"),
                field("keep"),
                ("budget", &budget),
            ],
            Self::Table => &[("data", data), field("label"), ("machines", machines), ("total", &budget)],
            Self::Language => {
                &[("data", data), field("model"), field("steps"), ("machines", machines), ("total", &budget)]
            }
        };
        let given = options.iter().copied().chain([("where", query.as_str())]).filter(|(_, value)| !value.is_empty());
        let mut first = vec![if trains { "train" } else { "run" }.to_owned()];
        first.extend(given.map(|(name, value)| format!("--{name}={value}")));
        let command = shlex::split(form.text("command"))
            .ok_or_else(|| Problem::wrong("In the command a quotation mark is not closed."))?;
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
}
