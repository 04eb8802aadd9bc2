//! Converts the new-job form into the equivalent command line, which the pages display for copying.

use crate::{
    array_form,
    form::Form,
    host::{ArrayRequest, TrainingRequest},
    inference_form,
    problem::{PageError, Result},
    training_form,
};
use std::path::PathBuf;

/// The start of the plan's warning for a job that saves no files.
pub(crate) const NOTHING_SAVED: &str = "No files will be saved";

/// The kinds of job that the web site's new-job form can submit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobFormKind {
    Image,
    Folder,
    Wasm,
    Table,
    Language,
    Inference,
}

impl JobFormKind {
    /// Every kind of job, with its value in the new-job form and its title.
    pub(crate) const ALL: [(Self, &'static str, &'static str); 6] = [
        (Self::Image, "image", "An image and a command"),
        (Self::Folder, "folder", "A folder"),
        (Self::Wasm, "wasm", "A WebAssembly module"),
        (Self::Table, "table", "A table"),
        (Self::Language, "language", "A language model"),
        (Self::Inference, "inference", "A batch of prompts"),
    ];

    /// Returns the kind that a form names. The default is an image.
    pub(crate) fn from_form(form: &Form) -> Self {
        Self::ALL
            .iter()
            .find(|(_, name, _)| *name == form.text("kind"))
            .map_or(Self::Image, |(kind, ..)| *kind)
    }

    /// Returns the subcommand with its options and, separately, the trailing arguments. `data` is
    /// the training data or the module. Values are joined to their options with `=`, so that a
    /// value cannot be mistaken for an option.
    ///
    /// # Errors
    /// Fails if a form field is missing or invalid.
    pub(crate) fn arguments(self, form: &Form, data: &str) -> Result<(Vec<String>, Vec<String>)> {
        if self == Self::Inference {
            return Ok((inference_form::arguments(form)?, Vec::new()));
        }
        if !self.trains() {
            return self.array_request(form, PathBuf::new(), data).map(array_form::arguments);
        }
        let request = self.training_request(form, PathBuf::new(), data)?;
        Ok((training_form::arguments(request), Vec::new()))
    }

    /// Whether the form submits a training job instead of an array job.
    pub(crate) const fn trains(self) -> bool {
        matches!(self, Self::Table | Self::Language)
    }

    /// Reads the form of an array job whose paths are relative to `directory`. Only a job in the
    /// virtual machine uses the path `module`.
    ///
    /// # Errors
    /// Fails if a form field is missing or invalid.
    pub(crate) fn array_request(
        self,
        form: &Form,
        directory: PathBuf,
        module: &str,
    ) -> Result<ArrayRequest> {
        if self == Self::Wasm && module.is_empty() {
            return Err(PageError::bad_request("Enter the file name of the module."));
        }
        let wasm = (self == Self::Wasm).then(|| module.into());
        array_form::request(form, directory, self == Self::Folder, wasm)
    }

    /// Reads the form of a training job whose data is at `data`, relative to `directory`.
    ///
    /// # Errors
    /// Fails if a form field is missing or invalid.
    pub(crate) fn training_request(
        self,
        form: &Form,
        directory: PathBuf,
        data: &str,
    ) -> Result<TrainingRequest> {
        training_form::request(form, directory, data, self == Self::Table)
    }

    /// Describes, for the plan, which files a program's tasks save. Returns `None` for a job that
    /// runs no program.
    pub(crate) fn saved_files(self, form: &Form) -> Option<String> {
        let in_container = !form.text("image").is_empty() || !form.text("requirements").is_empty();
        Some(match (self, form.text("keep")) {
            (Self::Table | Self::Language | Self::Inference, _) => return None,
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
        let (mut first, last) = self.arguments(form, data)?;
        let project = form.project()?;
        first.extend((!project.is_empty()).then(|| format!("--project={project}")));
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
        assert_eq!(
            command_line(
                "kind=inference&model=a/b&path=p.txt&out=o&system=Be+brief&tokens=9&budget=2"
            )
            .unwrap(),
            "matrixai infer --model=a/b --input=p.txt --out=o --system='Be brief' --max-tokens=9 \
             --budget=2"
        );
    }

    #[test]
    fn the_project_reaches_the_command_line() {
        assert_eq!(
            command_line("image=a&command=sh&name=n&project=--x+y").unwrap(),
            "matrixai run --image=a --name=n --no-folder --project='--x y' -- sh"
        );
        assert!(command_line(&format!("image=a&project={}", "é".repeat(33))).is_err());
    }

    #[test]
    fn a_model_job_without_a_budget_uses_own_machines() {
        for form in ["kind=language", "kind=inference&model=m&path=p&out=o"] {
            let line = command_line(form).unwrap();
            assert!(line.ends_with(" --own-machines") && !line.contains("=0"), "{line}");
        }
    }

    #[test]
    fn verification_reaches_the_command_line() {
        assert_eq!(
            command_line("image=a&verify=200000&tolerance=0.001").unwrap(),
            "matrixai run --image=a --verify=0.2 --tolerance=1e-3 --no-folder"
        );
        assert_eq!(
            JobFormKind::Wasm.command_line(&Form::parse("seed=7&command=sh+x"), "p.wasm").unwrap(),
            "matrixai run --wasm=p.wasm --seed=7 -- sh x"
        );
    }

    #[test]
    fn missing_fields_are_reported() {
        for wrong in [
            "kind=image",
            "kind=folder",
            "kind=table&budget=1",
            "kind=language&budget=0",
            "kind=inference&path=p&out=o&budget=1",
            "kind=inference&model=m&path=p&out=o&budget=1&stages=many",
            "image=a&command='",
            "image=a%0Ab",
            "image=a&machine=x",
            "image=a&verify=5",
            "image=a&tolerance=1e-6",
            "image=a&verify=50000&tolerance=nan",
            "image=a&verify=50000&requirements=r.txt",
            "kind=wasm&seed=-1",
        ] {
            assert!(command_line(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_command_line_names_the_job() {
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
