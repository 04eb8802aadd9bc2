//! `predict`: applies a trained model to the rows of a table, locally.
//!
//! Every row gets exactly one prediction, in the table's order. Values that the model cannot use
//! are reported as warnings.

use super::artifact;
use crate::{
    args::PredictArgs,
    output::{self, Format},
    tablefile,
};
use matrixai_client::{Error, Result, format::count, text};
use matrixai_protocol::spec::TrainingSpec;
use matrixai_tables::{
    DateOrder, PredictOptions, PredictionTable, PredictionTask, Recipe, SettingStyle, Warning,
    WarningKind,
};
use matrixai_training::{
    model,
    weights::{self, Weights},
};
use serde_json::{Value, json};
use std::path::Path;

/// The name of the model file in a training job's output directory.
const MODEL_FILE: &str = "model.safetensors";
/// The number of rows whose inputs are in memory at a time, which takes at most 64 MiB.
const BATCH_ROWS: usize = 4_096;
/// Probabilities are rounded to six decimals, which is about the precision of the model's outputs.
const PROBABILITY_SCALE: f64 = 1e6;

pub(crate) fn run(args: &PredictArgs, format: Format) -> Result<()> {
    let model = TableModel::open(&args.model)?;
    let recipe = &model.recipe;
    if args.probabilities && recipe.task == PredictionTask::Regression {
        let reason = format!(
            "--probabilities needs a classifier, and this model predicts the number {:?}",
            recipe.label
        );
        return Err(Error::usage(reason));
    }
    let table = PredictionTable::read(recipe, &tablefile::read(&args.table)?, &options(args));
    let table =
        table.map_err(|fault| in_file(&args.table, fault.message(SettingStyle::Options)))?;
    let (answers, probabilities) = model.predict(&table, args.probabilities);
    let PredictionTable { grid, mut warnings, .. } = table;
    if args.to.is_none() && format == Format::Json {
        let mut value =
            json!({ "label": recipe.label, "predictions": answers, "warnings": report(&warnings) });
        if args.probabilities {
            (value["classes"], value["probabilities"]) =
                (json!(recipe.classes), json!(probabilities));
        }
        output::json(&value);
        return Ok(());
    }
    let mut names = vec!["prediction".to_owned()];
    names.extend(
        recipe
            .classes
            .iter()
            .filter(|_| args.probabilities)
            .map(|class| format!("probability_{class}")),
    );
    let (csv, escaped) = grid.csv_with(&names, |row| {
        let probabilities = probabilities.get(row).into_iter().flatten().map(f64::to_string);
        std::iter::once(answers[row].clone()).chain(probabilities).collect()
    });
    if escaped > 0 {
        let cells = count(escaped as u64, "cell");
        let text = format!("Formulas or control characters are escaped in {cells} of the output.");
        warnings.push(Warning::general(WarningKind::Escaped, text));
    }
    let Some(path) = &args.to else {
        output::raw(csv.as_bytes());
        report(&warnings);
        return Ok(());
    };
    artifact::write(path, csv.as_bytes())?;
    // Unlike a path, its display form always converts to JSON.
    let file = path.display().to_string();
    output::show(
        format,
        &json!({ "rows": answers.len(), "file": file, "warnings": report(&warnings) }),
        || format!("{} rows with their predictions are in {file}", answers.len()),
    );
    Ok(())
}

/// A model that was trained on a table.
struct TableModel {
    spec: TrainingSpec,
    weights: Weights,
    recipe: Recipe,
}

impl TableModel {
    /// Opens a model file, or the directory that contains it.
    fn open(path: &Path) -> Result<Self> {
        if ["config.json", "adapter_config.json"].iter().any(|name| path.join(name).is_file()) {
            return Err(in_file(path, "this is a language model: use `matrixai generate`"));
        }
        let file = if path.is_dir() { path.join(MODEL_FILE) } else { path.to_owned() };
        if path.is_dir() && !file.exists() {
            return Err(in_file(
                path,
                format!("it has no {MODEL_FILE}: give the directory that `train --label` wrote"),
            ));
        }
        let (spec, weights, table) = weights::from_safetensors(&text::bytes(&file)?)
            .map_err(|error| in_file(&file, error))?;
        let table = table.ok_or_else(|| {
            in_file(
                &file,
                "the model was not trained on a table with column names, so its input columns are \
                 unknown",
            )
        })?;
        let recipe: Recipe =
            serde_json::from_value(table).map_err(|error| in_file(&file, error))?;
        if !recipe.fits(&spec) {
            return Err(in_file(&file, "the model's table metadata does not fit its layers"));
        }
        Ok(Self { spec, weights, recipe })
    }

    /// Returns the prediction for each row and, if requested, its class probabilities.
    fn predict(
        &self,
        table: &PredictionTable<'_>,
        with_probabilities: bool,
    ) -> (Vec<String>, Vec<Vec<f64>>) {
        let (mut answers, mut probabilities) = (Vec::new(), Vec::new());
        let rows = table.grid.rows();
        for first in (0..rows).step_by(BATCH_ROWS) {
            let outputs = model::predict(
                &self.spec,
                &self.weights,
                table.inputs(first..rows.min(first + BATCH_ROWS)),
            );
            for row in outputs.chunks_exact(self.spec.perceptron().classes as usize) {
                answers.push(self.recipe.prediction(row));
                if with_probabilities {
                    let rounded =
                        |exact: f64| (exact * PROBABILITY_SCALE).round() / PROBABILITY_SCALE;
                    probabilities
                        .push(Recipe::probabilities(row).into_iter().map(rounded).collect());
                }
            }
        }
        (answers, probabilities)
    }
}

fn options(args: &PredictArgs) -> PredictOptions {
    let order = |order: &str| {
        if order == "month-first" { DateOrder::MonthFirst } else { DateOrder::DayFirst }
    };
    PredictOptions {
        decimal: args.decimal.as_ref().and_then(|sign| sign.chars().next()),
        dates: args.dates.as_deref().map(order),
        missing: args.missing.clone(),
    }
}

/// Prints the warnings to standard error, and returns them for the JSON output.
fn report(warnings: &[Warning]) -> Value {
    warnings.iter().for_each(|warning| output::note(&format!("warning: {}", warning.text)));
    json!(warnings)
}

fn in_file(path: &Path, reason: impl std::fmt::Display) -> Error {
    Error::usage(format!("{}: {reason}", path.display()))
}
