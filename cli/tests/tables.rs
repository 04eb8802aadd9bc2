//! Tables through the command line: Parquet files and workbooks, whole and damaged, and what
//! `predict` writes.
#![allow(clippy::unwrap_used)]

use crate::harness::{Cluster, PROGRAM};
use matrixai_protocol::philox::Draw;
use matrixai_tables::{LabelColumn, TableOptions, default_spec, prepare_table};
use matrixai_training::weights::{Weights, to_safetensors};
use serde_json::{Value, json};
use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

const FORMATS: [&str; 6] =
    ["pandas.parquet", "polars.parquet", "duckdb.parquet", "xlsx", "xls", "ods"];

fn houses(format: &str) -> Vec<u8> {
    fs::read(
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tables/tests/data/houses.{format}")),
    )
    .unwrap()
}

fn plan(table: &[u8]) -> Output {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("houses"), table).unwrap();
    let job = "[data]\nfile = 'houses'\nlabel = 'kind'\n[order]\ntotal_limit = '1'\n";
    fs::write(folder.path().join("job.toml"), job).unwrap();
    // Without a key, planning the job does not contact a cluster.
    Command::new(PROGRAM)
        .args(["--key=none", "job", "plan", "job.toml"])
        .env("XDG_CONFIG_HOME", folder.path())
        .current_dir(&folder)
        .output()
        .unwrap()
}

/// Runs `predict` with the folder of a model for `houses.csv` whose weights are all zero, so that
/// it predicts its first class.
fn predict(first_class: &str, table: &[u8], options: &[&str]) -> (String, String) {
    let mut wishes = TableOptions::of(LabelColumn::Named("kind".to_owned()));
    wishes.leave_out =
        ["built", "seen", "price", "risk", "sold", "rooms"].map(str::to_owned).to_vec();
    let mut lesson = prepare_table(&houses("csv"), &wishes).unwrap();
    lesson.recipe.classes[0] = first_class.to_owned();
    let spec = default_spec(&lesson, 5);
    let model = to_safetensors(&spec, &Weights::zeros(&spec), Some(json!(lesson.recipe))).unwrap();
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("model.safetensors"), model).unwrap();
    fs::write(folder.path().join("table"), table).unwrap();
    let output = Command::new(PROGRAM)
        .args(["predict", ".", "table"])
        .args(options)
        .current_dir(&folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn every_row_is_predicted_and_unknown_values_are_reported() {
    let (printed, message) = predict(
        "new",
        b"area,colour\n1,red\n2,pink\n,\n4,red\n",
        &["--output=json", "--probabilities"],
    );
    let value: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(
        (&value["predictions"], &value["probabilities"][3]),
        (&json!(vec!["new"; 4]), &json!([0.5, 0.5]))
    );
    let warnings = value["warnings"].as_array().unwrap();
    let found: Value =
        warnings.iter().map(|of| json!([of["kind"], of["column"], of["rows"]])).collect();
    assert_eq!(
        found,
        json!([
            ["missing_value", "area", [3]],
            ["missing_value", "colour", [3]],
            ["unknown_value", "colour", [2]]
        ])
    );
    assert!(
        message.contains(
            "\"colour\": 1 row has a category that did not occur in the training data (\"pink\"), \
             on line 3"
        ),
        "{message}"
    );
    for format in FORMATS {
        assert_eq!(predict("new", &houses(format), &[]).0.lines().count(), 41, "{format}");
    }
}

#[test]
fn predictions_hold_no_formula_and_no_control_character() {
    let table = "area,colour,@note\n-1.5,red,=A1\u{1b}\n";
    let (printed, message) = predict("=1+1\u{202e}", table.as_bytes(), &["--probabilities"]);
    let header = "area,colour,'@note,prediction,probability_=1+1\u{fffd},probability_old";
    assert_eq!(printed, format!("{header}\n-1.5,red,'=A1\u{fffd},'=1+1\u{fffd},0.5,0.5\n"));
    assert!(message.contains("escaped in 4 cells"), "{message}");
}

#[test]
fn every_format_is_planned() {
    for format in FORMATS {
        let output = plan(&houses(format));
        assert!(
            String::from_utf8_lossy(&output.stdout).contains("40 rows"),
            "{format}: {output:?}"
        );
    }
    let summary = String::from_utf8(plan(&houses("nested.parquet")).stdout).unwrap();
    assert!(summary.contains("tags") && summary.contains("it holds lists or records"), "{summary}");
}

#[test]
fn damaged_files_are_read_or_refused() {
    let mut draw = Draw::new(&[7; 32], 0);
    for format in FORMATS {
        let whole = houses(format);
        let mut places: Vec<usize> = (8..whole.len()).collect();
        draw.shuffle(&mut places);
        for places in places.chunks(4).take(12) {
            let mut bytes = whole.clone();
            places.iter().for_each(|at| bytes[*at] = !bytes[*at]);
            let output = plan(&bytes);
            assert!(
                matches!(output.status.code(), Some(0 | 2)),
                "{format} at {places:?}: {output:?}"
            );
        }
    }
}

/// Found by fuzzing: an overflow in calamine 0.40, and two assertions in parquet 60.
#[test]
fn damage_that_makes_a_library_panic_is_a_refusal() {
    for (format, places) in [
        ("xls", &[971, 4_900, 6_992][..]),
        ("duckdb.parquet", &[1_972]),
        ("polars.parquet", &[2_387]),
    ] {
        let mut bytes = houses(format);
        places.iter().for_each(|at| bytes[*at] = !bytes[*at]);
        let output = plan(&bytes);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(2) && message.contains("save it as CSV"),
            "{format}: {output:?}"
        );
    }
}

/// Called by a test that has a cluster with three sellers, after `train` has written `sizes-model`
/// and printed `receipt`.
pub(crate) fn plans_and_results_are_truthful(cluster: &Cluster, train: &[&str], receipt: &Value) {
    let plan = cluster.run(&[train, &["--plan", "--machines", "2"]].concat());
    let cost: f64 = plan["expected_cost"].as_str().unwrap().parse().unwrap();
    assert!(cost > 0.0 && cost < 0.1 && plan["total_limit"] == "1", "{plan}");
    let places = plan["places"].as_array().unwrap();
    let is_named = |place: &Value| {
        plan["summary"].as_str().unwrap().contains(&place["machine"].as_str().unwrap()[..10])
    };
    assert!(places.len() == 2 && places.iter().all(is_named), "{plan}");

    // The plan copies the ledger's rules, so each refusal is compared with the ledger's own, which
    // `job submit` shows.
    for (order, refusal) in [
        ("total_limit = '1'\nmachines = 9", "(no_capable_machine)"),
        ("total_limit = '1'\nmachines = 65", "(too_many_wanted)"),
        ("total_limit = '1'\nduration_s = 2592001", "(bad_duration)"),
        ("total_limit = '1000000'", "(insufficient_funds)"),
    ] {
        let file = format!("[data]\nfile = 'sizes.csv'\nlabel = 'kind'\n[order]\n{order}\n");
        fs::write(cluster.home.path().join("refused.toml"), file).unwrap();
        for verb in ["plan", "submit"] {
            let (status, message) =
                cluster.attempt(&["job", verb, "refused.toml", "--key", "buyer.key"]).unwrap_err();
            assert!(status == 1 && message.contains(refusal), "{verb}: {message}");
        }
    }

    let (status, message) = cluster.attempt(train).unwrap_err();
    assert!(
        status == 2 && message.contains("a model that was paid for is never overwritten"),
        "{message}"
    );
    let readme = fs::read_to_string(cluster.home.path().join("sizes-model/README.md")).unwrap();
    assert!(
        readme.contains("`proof/data` holds the training rows")
            && readme.contains("matrixai predict .")
    );
    let classes = receipt["evaluation"]["classes"].as_array().unwrap();
    let correct: u64 = classes.iter().map(|class| class["correct"].as_u64().unwrap()).sum();
    assert_eq!(
        receipt["accuracy"]["last_correct"], correct,
        "the evaluation agrees with the verifiers"
    );
    let again =
        cluster.run(&["job", "result", receipt["job"].as_str().unwrap(), "--key", "buyer.key"]);
    assert_eq!(again["evaluation"], receipt["evaluation"]);
}
