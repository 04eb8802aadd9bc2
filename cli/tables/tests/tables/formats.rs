//! Tests that Parquet files and workbooks, as written by common tools (`data/make.py`), give the
//! same dataset as the table's CSV.

use matrixai_tables::{LabelColumn, PreparedTable, TableError, TableOptions, prepare_table};
use std::{fs, path::Path};

fn file(name: &str) -> Vec<u8> {
    fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(name)).unwrap()
}

fn options(label: &str) -> TableOptions {
    TableOptions::of(LabelColumn::Named(label.to_owned()))
}

fn prepare_file(name: &str, label: &str) -> Result<PreparedTable, TableError> {
    prepare_table(&file(name), &options(label))
}

#[test]
fn every_writer_gives_the_data_set_of_the_csv() {
    let wanted = prepare_file("houses.csv", "kind").unwrap();
    assert_eq!((wanted.numbers, wanted.categories, wanted.dates), (4, 2, 2));
    for end in [
        "pandas.parquet",
        "polars.parquet",
        "duckdb.parquet",
        "nested.parquet",
        "xlsx",
        "xls",
        "ods",
    ] {
        let got = prepare_file(&format!("houses.{end}"), "kind").unwrap();
        assert_eq!(got.recipe, wanted.recipe, "{end}");
        assert!(got.bytes == wanted.bytes, "{end}");
    }
}

#[test]
fn rare_types_in_several_row_groups_behind_an_index() {
    let [got, wanted] =
        ["types.parquet", "types.csv.gz"].map(|name| prepare_file(name, "last").unwrap());
    assert_eq!((got.rows, got.numbers, got.categories, got.dates), (1_200, 6, 1, 1));
    assert_eq!(got.recipe, wanted.recipe);
    assert!(got.bytes == wanted.bytes);
}

#[test]
fn nested_and_binary_columns_are_left_out_and_named() {
    let asked = TableOptions { leave_out: vec!["Tags".to_owned()], ..options("kind") };
    let left_out = prepare_table(&file("houses.nested.parquet"), &asked).unwrap().left_out;
    assert_eq!(
        left_out.iter().map(|left| &left.column).collect::<Vec<_>>(),
        ["place", "tags", "photo"]
    );
    let refusal = prepare_file("houses.nested.parquet", "tags").unwrap_err().to_string();
    assert_eq!(refusal, "column \"tags\": it holds lists or records: choose another label");
}

#[test]
fn errors_name_a_remedy() {
    assert!(
        prepare_file("brotli.parquet", "a")
            .unwrap_err()
            .description
            .ends_with("write it with snappy, zstd or gzip")
    );
    assert!(
        prepare_file("huge.parquet", "a")
            .unwrap_err()
            .description
            .ends_with("cells: use a subset of it")
    );
    for name in ["houses.pandas.parquet", "houses.xlsx", "houses.ods"] {
        let refusal = prepare_table(&file(name)[..1_000], &options("kind")).unwrap_err();
        assert!(refusal.description.ends_with("save it as CSV"), "{name}: {refusal}");
    }
}

#[test]
fn a_csv_may_begin_like_parquet() {
    let text = String::from_utf8(file("houses.csv")).unwrap();
    assert_eq!(prepare_table(format!("PAR1{text}").as_bytes(), &options("kind")).unwrap().rows, 40);
}
