//! The JSON files of a model have sorted keys in every build, because their hashes are part of
//! training jobs and proofs.
#![allow(clippy::unwrap_used)]

use crate::{
    adapter, config,
    entries::Entries,
    scratch::{self, ModelSizeOptions},
};
use matrixai_protocol::language::{E12, Lora, Projection};
use serde_json::Value;

fn assert_sorted(text: &str) {
    let mut value: Value = text.parse().unwrap();
    value.sort_all_objects();
    assert_eq!(text, format!("{value:#}\n"));
}

#[test]
fn written_files_have_sorted_keys() {
    // The smaller vocabulary is built by merges, and the larger one from whole words.
    for vocabulary in [257, 300] {
        let (files, _) = scratch::tokenizer(&[], Some(vocabulary)).unwrap();
        files.values().for_each(|text| assert_sorted(text));
    }
    let decoder = scratch::decoder(ModelSizeOptions::default(), 1_000, 300, 16).unwrap();
    assert_sorted(&config::config_json(&decoder, Some(0)));
    let targets = [Projection::Query].into();
    let lora = Lora { rank: 4, alpha_e12: 8 * E12, targets, start: None };
    assert_sorted(&adapter::config_json(&lora, decoder.family, "base", None));
    assert_eq!(
        config::with_f32_dtype(r#"{"z": {"b": 1, "a": 2}, "auto_map": {}, "m": 3, "c": 4}"#)
            .unwrap(),
        "{\n  \"c\": 4,\n  \"m\": 3,\n  \"z\": {\n    \"a\": 2,\n    \"b\": 1\n  }\n}\n"
    );
}

#[test]
fn the_first_unknown_entry_in_alphabetical_order_is_reported() {
    let mut entries = Entries::parse(r#"{"z": 1, "a": 2, "m": {"y": 1, "x": 2}}"#).unwrap();
    entries.take("a");
    let error = entries.finish(|_, _| false).unwrap_err().to_string();
    assert!(error.starts_with(r#"`m` is {"x":2,"y":1}"#), "{error}");
}
