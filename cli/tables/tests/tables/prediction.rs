//! Tests that prediction encodes every row of a table and reports every value that the model cannot
//! use.

use matrixai_tables::{
    DateOrder, PredictOptions, PredictionTable, Recipe, SettingStyle, TableText,
    WarningKind::{self, AmbiguousDate, Layout, MissingValue, Outlier, UnknownValue},
};
use serde_json::json;

/// Returns a recipe in the format of earlier releases, reduced to the given columns.
fn recipe(columns: &[&str]) -> Recipe {
    let features = [
        json!({ "column": "age", "kind": "number", "fill": 50.0, "mean": 40.0, "deviation": 10.0 }),
        json!({ "column": "day", "kind": "days", "fill": 0.0, "month_first": false, "mean": 0.0, "deviation": 1.0 }),
        json!({ "column": "smoker", "kind": "text", "text": "no", "mean": 0.0, "deviation": 1.0 }),
        json!({ "column": "smoker", "kind": "text", "text": "yes", "mean": 0.0, "deviation": 1.0 }),
    ];
    let features: Vec<_> =
        features.iter().filter(|of| columns.iter().any(|name| of["column"] == *name)).collect();
    let saved = json!({
        "task": "regression", "label": "premium", "classes": [], "label_mean": 0.0, "label_deviation": 1.0, "features": features,
    });
    let recipe: Recipe = serde_json::from_value(saved.clone()).unwrap();
    assert_eq!(
        serde_json::to_value(&recipe).unwrap(),
        saved,
        "proofs compare the model's file byte for byte"
    );
    recipe
}

type Outcome = (Vec<f32>, Vec<(WarningKind, Vec<usize>)>);

fn read_with(columns: &[&str], text: &str, options: &PredictOptions) -> Result<Outcome, String> {
    let recipe = recipe(columns);
    let table = PredictionTable::read(&recipe, &TableText::of(text.as_bytes()).unwrap(), options);
    let table = table.map_err(|error| error.message(SettingStyle::Options))?;
    Ok((
        table.inputs(0..table.grid.rows()),
        table.warnings.iter().map(|of| (of.kind, of.rows.clone())).collect(),
    ))
}

fn read(columns: &[&str], text: &str) -> Result<Outcome, String> {
    read_with(columns, text, &PredictOptions::default())
}

#[test]
fn empty_rows_and_unknown_texts_get_inputs_and_a_warning() {
    let (inputs, warnings) =
        read(&["age", "smoker"], "age,smoker\n40,YES\n40,Y\n,\nNA,no\n900,no\n,\n").unwrap();
    let rows =
        [[0., 0., 1.], [0., 0., 0.], [1., 0., 0.], [1., 1., 0.], [86., 1., 0.], [1., 0., 0.]];
    assert_eq!(inputs, rows.concat());
    let wanted = [
        (MissingValue, vec![3, 4, 6]),
        (Outlier, vec![5]),
        (MissingValue, vec![3, 6]),
        (UnknownValue, vec![2]),
    ];
    assert_eq!(warnings, wanted);
}

#[test]
fn no_line_is_skipped_silently() {
    let (inputs, warnings) = read(&["age"], "age,remark\n40,\"two\nlines\n\"\n60,\n\n").unwrap();
    assert_eq!((inputs, warnings), (vec![0., 2.], vec![]));
    let (inputs, warnings) = read(&["age"], "Report\nage,remark\n40,a\n\n  \n60,b\n70").unwrap();
    assert_eq!(
        (inputs, warnings),
        (vec![0., 2., 3.], vec![(Layout, vec![]); 3]),
        "a short row, a title, blank lines"
    );
}

#[test]
fn a_table_of_one_column_has_blank_lines_as_rows_and_may_have_decimal_commas() {
    let (inputs, warnings) = read(&["age"], "age\n\n40\n\n60\n\"\"\n\n").unwrap();
    assert_eq!((inputs, warnings), (vec![1., 0., 1., 2., 1.], vec![(MissingValue, vec![1, 3, 5])]));
    assert_eq!(read(&["age"], "age\n42,5\n47,5\n").unwrap().0, [0.25, 0.75]);
}

#[test]
fn refusals_name_an_option_of_predict() {
    let text = "age,smoker\n40,no\nunknown,no\n";
    let wanted = "line 3, column \"age\": \"unknown\" is not a number, but the column is numeric. \
                  Run it again with --missing unknown";
    assert_eq!(read(&["age"], text).unwrap_err(), wanted);
    let options =
        PredictOptions { missing: vec!["unknown".to_owned()], ..PredictOptions::default() };
    assert_eq!(
        read_with(&["age"], text, &options).unwrap(),
        (vec![0., 1.], vec![(MissingValue, vec![2])])
    );
    let options = PredictOptions { dates: Some(DateOrder::DayFirst), ..PredictOptions::default() };
    assert!(
        read_with(&["day"], "day,n\n01/13/1970,1\n", &options)
            .unwrap_err()
            .ends_with("--dates month-first")
    );
    assert!(read(&["day"], "day,n\n25569,1\n").unwrap_err().ends_with("write dates as 2026-01-31"));
}

#[test]
fn other_notations_than_in_the_training_are_read_where_they_are_unambiguous() {
    assert_eq!(
        read(&["age", "day"], "age,day\n４２．５,01/13/1970\n").unwrap(),
        (vec![0.25, 12.], vec![])
    );
}

#[test]
fn dates_that_fit_both_orders_are_reported() {
    let text = "day,n\n01/01/1970,1\n01/02/1970,2\n";
    assert_eq!(read(&["day"], text).unwrap(), (vec![0., 31.], vec![(AmbiguousDate, vec![2])]));
    let options =
        PredictOptions { dates: Some(DateOrder::MonthFirst), ..PredictOptions::default() };
    assert_eq!(read_with(&["day"], text, &options).unwrap(), (vec![0., 1.], vec![]));
}

#[test]
fn probabilities_are_the_softmax_even_of_large_outputs() {
    let probabilities = Recipe::probabilities(&[1000.0, 1000.0 + 3f32.ln()]);
    assert!(
        (probabilities[0] - 0.25).abs() < 1e-4 && (probabilities[1] - 0.75).abs() < 1e-4,
        "{probabilities:?}"
    );
}
