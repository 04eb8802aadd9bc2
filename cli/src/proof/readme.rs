//! The `README.md` of a model's folder: how to use the model, and that the folder also holds the training data.

use super::folder::ModelFolder;
use crate::error::Result;
use matrixai_tables::{Recipe, Target};

const README: &str = "README.md";
/// The first line. A README that begins otherwise is the user's own, and is not replaced.
const TITLE: &str = "# A model trained with MatrixAI\n";
/// A README that this program wrote is never longer, even with the most columns and classes.
const README_BYTES_MAX: u64 = 16 << 20;
const PYTHON_PROGRAM: &str = include_str!("../../../deploy/examples/predict.py");

/// The kind of model that a folder holds.
#[derive(Debug, Clone, Copy)]
pub(super) enum Usage<'a> {
    Table(&'a Recipe),
    /// A perceptron that was trained on a file of integers without column names.
    Integers,
    Language,
}

pub(super) fn write(folder: &ModelFolder, usage: Usage<'_>) -> Result<()> {
    let is_ours = || folder.read(README, README_BYTES_MAX).is_ok_and(|bytes| bytes.starts_with(TITLE.as_bytes()));
    if folder.has(README) && !is_ours() {
        return Ok(());
    }
    folder.write(README, text(usage).as_bytes())
}

fn text(usage: Usage<'_>) -> String {
    let (how, data) = match usage {
        Usage::Table(recipe) => (table_usage(recipe), "the training rows, with their labels"),
        Usage::Integers => (
            "`model.safetensors` holds the layers `layers.N.weight` and `layers.N.bias`, with ReLU between them. Divide a row's \
             integers by `feature_scale`, which is in the metadata entry `matrixai.spec`. The largest output is the class.\n"
                .to_owned(),
            "the training rows, with their labels",
        ),
        Usage::Language => (
            "Run this command in this folder:\n\n    matrixai generate . \"PROMPT\"\n".to_owned(),
            "the training examples as tokens, which anyone can decode",
        ),
    };
    // The folder of `up` also holds the cluster's keys, so a perceptron's README names the one file that is needed.
    let sharing = match usage {
        Usage::Table(_) | Usage::Integers => "pass on `model.safetensors` alone",
        Usage::Language => "leave out the `proof` folder",
    };
    format!(
        "{TITLE}
**`proof/data` holds {data}.** Whoever gets this folder can read them. To share
only the model, {sharing}: the model works without the proof.

## Using the model

{how}
## Checking the training

`receipt.json` records the results, the machines and the cost. `proof/` holds the evidence for them, and `proof.svg` shows the
training curves. This command checks the model against the evidence without a network:

    matrixai proof verify .
"
    )
}

fn table_usage(recipe: &Recipe) -> String {
    // Names come from the table. They are escaped and stand in a code block, where Markdown does not interpret them.
    let list = |names: &[String]| names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(", ");
    let (answer, option) = match recipe.task {
        Target::Classification => (list(&recipe.classes), " `--probabilities` adds the probability of each class."),
        Target::Regression => ("a number".to_owned(), ""),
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

This program needs no MatrixAI. It reads comma-separated UTF-8 with plain numbers and ISO dates. Save it as `predict.py`, run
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
    fn only_a_readme_of_ours_is_replaced() {
        let home = tempfile::tempdir().unwrap();
        let (folder, path) = (ModelFolder(home.path().to_owned()), home.path().join(README));
        write(&folder, Usage::Integers).unwrap();
        write(&folder, Usage::Language).unwrap();
        let written = std::fs::read_to_string(&path).unwrap();
        assert!(written.contains("matrixai generate") && written.contains("`proof/data` holds"), "{written}");
        std::fs::write(&path, "# My project\n").unwrap();
        write(&folder, Usage::Language).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "# My project\n");
    }
}
