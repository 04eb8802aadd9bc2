//! Applies a model that was trained on a table to the rows of another table, locally.
//!
//! Every row gets exactly one prediction, in the table's order. Values that the model cannot use
//! are reported as warnings.

use crate::{Error, Result, format::count, text, training::InputReader};
use matrixai_protocol::spec::TrainingSpec;
use matrixai_tables::{
    Grid, PredictOptions, PredictionTable, PredictionTask, Recipe, SettingStyle, Warning,
    WarningKind,
};
use matrixai_training::{
    model,
    weights::{self, Weights},
};
use std::{fmt, path::Path};

/// The name of the model file in a training job's output directory.
const MODEL_FILE: &str = "model.safetensors";
/// The number of rows whose inputs are in memory at a time, which takes at most 64 MiB.
const BATCH_ROWS: usize = 4_096;
/// Probabilities are rounded to six decimals, which is about the precision of the model's outputs.
const PROBABILITY_SCALE: f64 = 1e6;

/// A model that was trained on a table.
#[derive(Debug)]
pub struct TableModel {
    spec: TrainingSpec,
    weights: Weights,
    recipe: Recipe,
}

/// The predictions for the rows of a table.
#[derive(Debug)]
pub struct Predictions {
    /// The predicted class or number for each row.
    pub values: Vec<String>,
    /// The probabilities for each row, in the order of [`TableModel::classes`]; empty unless they
    /// were requested.
    pub probabilities: Vec<Vec<f64>>,
    /// The problems with the table's values that did not prevent a prediction.
    pub warnings: Vec<Warning>,
    /// The names of the columns that the CSV form adds to the table.
    added_columns: Vec<String>,
    grid: Grid,
}

impl TableModel {
    /// Opens a model file, or the directory that contains it.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or does not hold a model that was trained on a table with
    /// column names.
    pub fn open(path: &Path, reader: &InputReader) -> Result<Self> {
        let resolved = reader.resolve(path);
        if ["config.json", "adapter_config.json"].iter().any(|name| resolved.join(name).is_file()) {
            return Err(in_file(path, "this is a language model: use `matrixai generate`"));
        }
        let file = if resolved.is_dir() { path.join(MODEL_FILE) } else { path.to_owned() };
        if resolved.is_dir() && !reader.resolve(&file).exists() {
            return Err(in_file(
                path,
                format!("it has no {MODEL_FILE}: give the directory that `train --label` wrote"),
            ));
        }
        Self::from_safetensors(&text::bytes(&reader.resolve(&file))?)
            .map_err(|error| error.context(file.display()))
    }

    /// Reads a model from the contents of its file, as
    /// [`download_safetensors`](crate::model::download_safetensors) returns them.
    ///
    /// # Errors
    /// Fails if the bytes do not hold a model that was trained on a table with column names.
    pub fn from_safetensors(bytes: &[u8]) -> Result<Self> {
        let (spec, weights, table) =
            weights::from_safetensors(bytes).map_err(|error| Error::usage(error.to_string()))?;
        let table = table.ok_or_else(|| {
            Error::usage(
                "the model was not trained on a table with \
            column names, so its input columns are unknown",
            )
        })?;
        let recipe: Recipe =
            serde_json::from_value(table).map_err(|error| Error::usage(error.to_string()))?;
        if !recipe.fits(&spec) {
            return Err(Error::usage("the model's table metadata does not fit its layers"));
        }
        Ok(Self { spec, weights, recipe })
    }

    /// Returns the name of the column that the model predicts.
    pub fn label(&self) -> &str {
        &self.recipe.label
    }

    /// Returns the classes of a classifier.
    pub fn classes(&self) -> &[String] {
        &self.recipe.classes
    }

    /// Reads a table and predicts the label of each row and, if requested, its class probabilities.
    /// This call blocks.
    ///
    /// # Errors
    /// Fails if the table cannot be read or lacks a feature column, or if probabilities are
    /// requested from a regression model.
    pub fn predict(
        &self,
        table: &Path,
        options: &PredictOptions,
        with_probabilities: bool,
        reader: &InputReader,
    ) -> Result<Predictions> {
        let recipe = &self.recipe;
        if with_probabilities && recipe.task == PredictionTask::Regression {
            return Err(Error::usage(format!(
                "--probabilities needs a classifier, and this model predicts the number {:?}",
                recipe.label
            )));
        }
        let table = PredictionTable::read(recipe, &reader.table(table)?, options)
            .map_err(|fault| in_file(table, fault.message(SettingStyle::Options)))?;
        let (mut values, mut probabilities) = (Vec::new(), Vec::new());
        let rounded = |exact: f64| (exact * PROBABILITY_SCALE).round() / PROBABILITY_SCALE;
        let rows = table.grid.rows();
        for first in (0..rows).step_by(BATCH_ROWS) {
            let inputs = table.inputs(first..rows.min(first + BATCH_ROWS));
            let outputs = model::predict(&self.spec, &self.weights, inputs);
            for row in outputs.chunks_exact(self.spec.perceptron().classes as usize) {
                values.push(recipe.prediction(row));
                if with_probabilities {
                    probabilities
                        .push(Recipe::probabilities(row).into_iter().map(rounded).collect());
                }
            }
        }
        let classes = recipe.classes.iter().filter(|_| with_probabilities);
        let added_columns = std::iter::once("prediction".to_owned())
            .chain(classes.map(|class| format!("probability_{class}")))
            .collect();
        let PredictionTable { grid, warnings, .. } = table;
        Ok(Predictions { values, probabilities, warnings, added_columns, grid })
    }
}

impl Predictions {
    /// Returns the table as CSV with its predictions in additional columns, and all warnings. Cells
    /// that a spreadsheet would run as formulas are escaped, which adds a warning.
    pub fn into_csv(self) -> (String, Vec<Warning>) {
        let Self { values, probabilities, mut warnings, added_columns, grid } = self;
        let (csv, escaped) = grid.csv_with(&added_columns, |row| {
            let probabilities = probabilities.get(row).into_iter().flatten().map(f64::to_string);
            std::iter::once(values[row].clone()).chain(probabilities).collect()
        });
        if escaped > 0 {
            let cells = count(escaped as u64, "cell");
            let text =
                format!("Formulas or control characters are escaped in {cells} of the output.");
            warnings.push(Warning::general(WarningKind::Escaped, text));
        }
        (csv, warnings)
    }
}

fn in_file(path: &Path, reason: impl fmt::Display) -> Error {
    Error::usage(format!("{}: {reason}", path.display()))
}
