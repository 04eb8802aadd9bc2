//! `predict`: applies a trained model to the rows of a table, locally.

use super::artifact;
use crate::{
    args::{PredictArgs, date_order},
    inputs,
    output::{self, Format},
};
use matrixai_client::{
    Result,
    training::table::{PredictOptions, TableModel, Warning},
};
use serde_json::{Value, json};

pub(crate) fn run(args: &PredictArgs, format: Format) -> Result<()> {
    let reader = inputs::reader();
    let model = TableModel::open(&args.model, &reader)?;
    let options = PredictOptions {
        decimal: args.decimal.as_ref().and_then(|sign| sign.chars().next()),
        dates: args.dates.as_deref().map(date_order),
        missing: args.missing.clone(),
    };
    let predictions = model.predict(&args.table, &options, args.probabilities, &reader)?;
    if args.to.is_none() && format == Format::Json {
        let warnings = report(&predictions.warnings);
        let mut value = json!({
            "label": model.label(),
            "predictions": predictions.values,
            "warnings": warnings,
        });
        if args.probabilities {
            value["classes"] = json!(model.classes());
            value["probabilities"] = json!(predictions.probabilities);
        }
        output::json(&value);
        return Ok(());
    }
    let rows = predictions.values.len();
    let (csv, warnings) = predictions.into_csv();
    let Some(path) = &args.to else {
        output::raw(csv.as_bytes());
        report(&warnings);
        return Ok(());
    };
    artifact::write(path, csv.as_bytes())?;
    // The path's display form always converts to JSON, whereas the path itself may not.
    let file = path.display().to_string();
    output::show(
        format,
        &json!({ "rows": rows, "file": file, "warnings": report(&warnings) }),
        || format!("{rows} rows with their predictions are in {file}"),
    );
    Ok(())
}

/// Prints the warnings to standard error, and returns them for the JSON output.
fn report(warnings: &[Warning]) -> Value {
    warnings.iter().for_each(|warning| output::note(&format!("warning: {}", warning.text)));
    json!(warnings)
}
