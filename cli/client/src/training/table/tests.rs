//! Tests of building a table's training job from job files and options.

#![allow(clippy::unwrap_used)]

use super::{
    TableJob, TableJobOptions,
    job::{DIGITS_CSV_GZ, DIGITS_TOML, Origin, assemble, parse, with_lines, with_table},
    spec::guess_shape,
};
use crate::training::InputReader;
use matrixai_proto::v1;
use matrixai_tables::Setting;
use std::path::Path;

#[test]
fn the_bundled_example_is_valid() {
    let job = assemble(&parse(DIGITS_TOML).unwrap(), DIGITS_CSV_GZ.to_vec()).unwrap();
    assert_eq!(job.spec.virtual_workers, 28);
    assert_eq!(guess_shape(DIGITS_CSV_GZ).unwrap(), (64, 10, 16));
}

/// A job file written before general tables were supported must still produce the same training
/// job.
#[test]
fn integer_job_files_keep_their_meaning() {
    let short = "name = 'a'\n[data]\nfile = 'a.csv'\nfeatures = 1\nclasses = 2\nscale = \
                     4\nvalidate_every = 2\n[model]\nhidden = [3]\n[training]\nlearning_rate = \
                     0.5\nbatch = 2\nvirtual_workers = 1\nrounds = 4\nsteps_per_round = \
                     5\nouter_rate = 1.0\ntarget = 0.5\n[order]\nmachines = 3\nprice_limit = \
                     '2'\ntotal_limit = '1'\nduration_s = 60\n";
    let data = b"1,0\n2,1\n3,0\n4,1\n".to_vec();
    let job = assemble(&parse(short).unwrap(), data.clone()).unwrap();
    let spec = v1::TrainingSpec {
        dataset: matrixai_protocol::sha256(&[&data]).to_vec(),
        dataset_bytes: 16,
        features: 1,
        classes: 2,
        feature_scale: 4,
        validate_every: 2,
        hidden: vec![3],
        learning_rate_e6: 500_000,
        batch: 2,
        virtual_workers: 1,
        rounds: 4,
        steps_per_round: 5,
        outer_rate_e6: 1_000_000,
        target_e6: 500_000,
        spot_checks: 1,
        ..v1::TrainingSpec::default()
    };
    assert_eq!((job.data, job.spec), (data, spec));
    let order = (
        job.order.machines,
        job.order.price_limit.as_str(),
        job.order.total_limit.as_str(),
        job.order.duration_s,
    );
    assert_eq!(order, (3, "2000000000", "1000000000", 60));
}

fn reader() -> InputReader {
    InputReader::new("")
}

/// Writes a test table of 60 rows in which the `size` column determines the `kind` column.
fn table(directory: &Path) -> std::path::PathBuf {
    let row = |at: usize| {
        let size = at * 7 % 10;
        format!("{at};{size},5;{}\n", if size > 4 { "large" } else { "small" })
    };
    let path = directory.join("shop.csv");
    std::fs::write(&path, format!("id;size;kind\n{}", (0..60).map(row).collect::<String>()))
        .unwrap();
    path
}

#[test]
fn a_table_needs_no_more_than_its_label_and_a_limit() {
    let directory = tempfile::tempdir().unwrap();
    table(directory.path());
    let path = directory.path().join("job.toml");
    let job = TableJob::from_job_file(
        &path,
        "[data]\nfile = 'shop.csv'\nlabel = 'kind'\n[order]\ntotal_limit = '1'\n",
        &reader(),
    )
    .unwrap();
    assert_eq!(
        (job.name.as_str(), job.spec.features, job.spec.classes, job.spec.feature_scale),
        ("shop", 1, 2, 1)
    );
    assert_eq!(
        (job.order.machines, job.order.duration_s, job.order.price_limit.as_str()),
        (3, 600, "1800000000")
    );
    let summary = job.summary().unwrap();
    for part in [
        "60 rows",
        "\"id\" (it counts the rows)",
        "large (30), small (30)",
        "1 MAI at most",
        "3, each with a different owner",
    ] {
        assert!(summary.contains(part), "{part} is not in\n{summary}");
    }
    assert!(summary.lines().count() < 20);
    let invalid = "[data]\nfile = 'shop.csv'\nlabel = 'knd'\n[order]\ntotal_limit = '1'\n";
    let error = TableJob::from_job_file(&path, invalid, &reader()).unwrap_err();
    assert!(
        error.message_with_hint().ends_with("Add to [data]: label = \"kind\""),
        "{}",
        error.message_with_hint()
    );
}

#[test]
fn a_table_alone_is_enough_for_a_trial() {
    let directory = tempfile::tempdir().unwrap();
    let path = table(directory.path());
    assert_eq!(TableJob::from_table(&path, Some("kind"), &reader()).unwrap().spec.classes, 2);
    assert_eq!(TableJob::from_table(&path, Some("3"), &reader()).unwrap().spec.classes, 2);
    let error = TableJob::from_table(&path, None, &reader()).unwrap_err().message_with_hint();
    assert!(
        error.contains("which of its 3 columns should the model predict?")
            && error.contains("--label kind"),
        "{error}"
    );
    std::fs::write(&path, "1,2,0\n3,4,1\n".repeat(40)).unwrap();
    let job = TableJob::from_table(&path, None, &reader()).unwrap();
    assert_eq!(
        (job.name.as_str(), job.spec.features, job.spec.virtual_workers),
        ("shop", 2, 28),
        "integers have the digits' settings"
    );
}

#[test]
fn error_advice_matches_the_source_of_the_settings() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ratios.csv");
    std::fs::write(&path, format!("ratio,y\n{}inf,x\n", "1.5,x\n2.5,y\n".repeat(20))).unwrap();
    let settings = |more: &str| format!("[order]\ntotal_limit = '1'\n{more}").parse().unwrap();
    let train = |more: &str| with_table(&path, Some("y"), settings(more), Origin::Train, &reader());
    let error = train("").unwrap_err().message_with_hint();
    assert!(error.ends_with("Run it again with --missing inf  or  --leave-out ratio"), "{error}");
    assert!(train("[data]\nmissing = ['inf']").is_ok());
    let error = TableJob::from_table(&path, Some("y"), &reader()).unwrap_err().message_with_hint();
    let file = with_lines(error.split_once("\n\n").unwrap().1, "missing = ['inf']").unwrap();
    assert!(TableJob::from_job_file(Path::new(""), &file, &reader()).is_ok(), "{error}");
}

#[test]
fn an_answer_becomes_a_line_of_the_file() {
    let text = "[data]\nfile = 'a'\nlabel = 'b'\n[order]\ntotal_limit = '1'\n";
    let file = parse(&with_lines(text, "decimal = \",\"\nlabel = 2\n").unwrap()).unwrap();
    assert_eq!(
        (file.data.decimal, file.data.label),
        (Some(','), Some(matrixai_tables::LabelColumn::Number(2)))
    );
}

#[test]
fn unknown_keys_are_named() {
    let error = parse(&DIGITS_TOML.replace("batch", "batsch")).unwrap_err();
    assert!(error.message_with_hint().contains("batsch"), "{}", error.message_with_hint());
}

#[test]
fn invalid_data_is_reported_before_upload() {
    let file = parse(DIGITS_TOML).unwrap();
    for (data, word) in
        [("", "empty"), ("1,2,3\n", "1"), (&format!("{}12\n", "0,".repeat(64)), "12")]
    {
        let error = assemble(&file, data.as_bytes().to_vec()).unwrap_err();
        assert!(error.message_with_hint().contains(word), "{}", error.message_with_hint());
    }
}

#[test]
fn options_are_read_relative_to_the_base_directory() {
    let directory = tempfile::tempdir().unwrap();
    table(directory.path());
    let reader = InputReader::new(directory.path());
    let options = TableJobOptions {
        data: "shop.csv".into(),
        label: "knd".to_owned(),
        ..TableJobOptions::default()
    };
    let error = TableJob::from_options(&options, &reader).unwrap_err();
    assert!(error.message().starts_with("shop.csv: "), "{error}");

    let reader = reader.with_resolver(|fault, _| {
        Ok(fault.remedies.iter().find(|remedy| matches!(remedy, Setting::Label(_))).cloned())
    });
    let job = TableJob::from_options(&options, &reader).unwrap();
    assert_eq!((job.name.as_str(), job.spec.classes, job.public), ("shop", 2, false));
}
