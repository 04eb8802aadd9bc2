//! Writes the `README.md` of a model directory, which explains how to use the model and warns that
//! the directory also holds the training data.

use super::directory::ModelDirectory;
use crate::Result;
use matrixai_tables::{PredictionTask, Recipe};
use std::path::Path;

pub(super) const README: &str = "README.md";
/// The README's first line. A README that starts differently belongs to the user and is not
/// replaced.
const TITLE: &str = "# A model trained with MatrixAI\n";
/// An upper bound on the size of a generated README, even with the maximum number of columns and
/// classes.
const README_BYTES_MAX: u64 = 16 << 20;
const PYTHON_PROGRAM: &str = include_str!("../../../../deploy/examples/predict.py");

/// The kind of model that a directory holds.
#[derive(Debug, Clone, Copy)]
pub(super) enum Usage<'a> {
    Table(&'a Recipe),
    /// An MLP that was trained on a file of integers without column names.
    Integers,
    Language,
    /// An adapter that was trained in stages, whose proof has no receipt and no plot.
    StagedAdapter,
}

/// Writes the README of an adapter that was trained in stages, unless the user has written one.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn write_staged_readme(directory: &Path) -> Result<()> {
    write(&ModelDirectory(directory.to_owned()), Usage::StagedAdapter)
}

/// Whether the directory has a README that is not the user's.
pub(super) fn is_generated(directory: &ModelDirectory) -> bool {
    directory.read(README, README_BYTES_MAX).is_ok_and(|bytes| bytes.starts_with(TITLE.as_bytes()))
}

pub(super) fn write(directory: &ModelDirectory, usage: Usage<'_>) -> Result<()> {
    if directory.has(README) && !is_generated(directory) {
        return Ok(());
    }
    directory.write(README, text(usage).as_bytes())
}

fn text(usage: Usage<'_>) -> String {
    let (how, data) = match usage {
        Usage::Table(recipe) => (table_usage(recipe), "the training rows, with their labels"),
        Usage::Integers => (
            "`model.safetensors` holds the layers `layers.N.weight` and `layers.N.bias`, with \
             ReLU between them. Divide a row's integers by `feature_scale`, which is in the \
             metadata entry `matrixai.spec`. The largest output is the class.\n"
                .to_owned(),
            "the training rows, with their labels",
        ),
        Usage::Language | Usage::StagedAdapter => (
            "Run this command in this folder:\n\n    matrixai generate . \"PROMPT\"\n".to_owned(),
            "the training examples as tokens, which anyone can decode",
        ),
    };
    // The directory of `matrixai up` also holds the cluster's keys, so an MLP's README names the
    // one file that should be shared.
    let sharing = match usage {
        Usage::Table(_) | Usage::Integers => "pass on `model.safetensors` alone",
        Usage::Language | Usage::StagedAdapter => "leave out the `proof` folder",
    };
    let evidence = match usage {
        Usage::Table(_) | Usage::Integers | Usage::Language => {
            "`receipt.json` records the results, the machines and the cost. `proof/` holds the \
             evidence for them, and `proof.svg` shows the\ntraining curves."
        }
        Usage::StagedAdapter => {
            "`proof/` holds the machines' signatures on every step, and the ledger's records of \
             their jobs.\nThe base model is needed to repeat steps."
        }
    };
    format!(
        "{TITLE}
**`proof/data` holds {data}.** Whoever gets this folder can read them. To share
only the model, {sharing}: the model works without the proof.

## Using the model

{how}
## Checking the training

{evidence} This command checks the model against the evidence without a network:

    matrixai proof verify .
"
    )
}

fn table_usage(recipe: &Recipe) -> String {
    // The names come from the user's table. They are escaped and placed in a code block, where
    // Markdown does not interpret them.
    let list = |names: &[String]| {
        names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(", ")
    };
    let (answer, option) = match recipe.task {
        PredictionTask::Classification => {
            (list(&recipe.classes), " `--probabilities` adds the probability of each class.")
        }
        PredictionTask::Regression => ("a number".to_owned(), ""),
    };
    let (label, columns) = (&recipe.label, list(&recipe.columns()));
    format!(
        "The model predicts one column of a table from these other columns:

    predicts  {label:?}: {answer}
    needs     {columns}

Run this command in this folder. `new.csv` can also be a Parquet file or a spreadsheet.

    matrixai predict . new.csv -o predictions.csv

It writes every row with its prediction, and warns about missing or unknown values.{option}

### With Python

This program needs no MatrixAI. It reads comma-separated UTF-8 with plain numbers and ISO dates. \
         Save it as `predict.py`, run
`pip install numpy safetensors`, and then `python3 predict.py model.safetensors new.csv`.

```python
{PYTHON_PROGRAM}```
"
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_a_generated_readme_is_replaced() {
        let home = tempfile::tempdir().unwrap();
        let (directory, path) = (ModelDirectory(home.path().to_owned()), home.path().join(README));
        write(&directory, Usage::Integers).unwrap();
        write(&directory, Usage::Language).unwrap();
        let written = std::fs::read_to_string(&path).unwrap();
        assert!(
            written.contains("matrixai generate") && written.contains("`proof/data` holds"),
            "{written}"
        );
        std::fs::write(&path, "# My project\n").unwrap();
        write(&directory, Usage::Language).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "# My project\n");
    }
}
