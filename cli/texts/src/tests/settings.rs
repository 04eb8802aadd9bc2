//! The settings in a model's files that are converted or named, and the repair of JSON text.

use super::{ADAPTER, with};
use crate::{
    adapter::AdapterConfig,
    encoder::{MODULES, SENTENCE_CONFIG},
    surrogates,
    tokenizer::{CONFIG, GENERATION_CONFIG, ModelTextFiles, TOKENIZER, TOKENIZER_CONFIG},
    unapplied::{self, UnappliedSettings},
};
use matrixai_model::gguf::{GgufMetadata, GgufWriter};
use matrixai_protocol::language::E12;
use serde_json::{Value, json};

fn files(files: &[(&str, Value)]) -> ModelTextFiles {
    files.iter().map(|(name, json)| ((*name).to_owned(), json.to_string())).collect()
}

/// Returns the lists of settings in the messages.
fn named(settings: &[UnappliedSettings]) -> Vec<String> {
    let list = |text: String| text.split_once(": ").unwrap().1.split(". ").next().unwrap().into();
    settings.iter().map(ToString::to_string).map(list).collect()
}

#[test]
fn generation_settings_are_named_unless_they_change_nothing() {
    let neutral = json!({
        "_from_model_config": true, "eos_token_id": [1, 2], "do_sample": true, "temperature": 1.0,
        "top_k": 0, "repetition_penalty": 1, "suppress_tokens": [], "min_p": null, "top_p": null,
        "transformers_version": "4.50.0", "cache_implementation": "hybrid",
    });
    assert_eq!(unapplied::of_decoder(&files(&[(GENERATION_CONFIG, neutral)])), []);
    let changed = json!({ "temperature": 0, "repetition_penalty": 1.05, "stop_strings": ["#"] });
    let settings = unapplied::of_decoder(&files(&[(GENERATION_CONFIG, changed)]));
    assert_eq!(
        named(&settings),
        [r##"repetition_penalty=1.05, stop_strings=["#"], temperature=0"##]
    );
    assert!(settings[0].to_string().contains("in generation_config.json are not applied"));
    let legacy = files(&[(CONFIG, json!({ "n_layer": 2, "top_k": 40 }))]);
    assert_eq!(named(&unapplied::of_decoder(&legacy)), ["top_k=40"]);
    let nested = json!({ "top_k": 40, "top_p": null, "text_config": { "top_k": 9, "top_p": 0.5 } });
    let settings = unapplied::of_decoder(&files(&[(CONFIG, nested)]));
    assert_eq!(named(&settings), ["top_k=40, top_p=0.5"]);

    let file = GgufWriter::default()
        .number("general.sampling.temp", 0.7)
        .number("general.sampling.top_p", 1.0)
        .flag("tokenizer.ggml.add_eos_token", true)
        .finish();
    assert_eq!(
        named(&unapplied::of_gguf(&GgufMetadata::parse(&file).unwrap())),
        ["general.sampling.temp=0.7", "tokenizer.ggml.add_eos_token=true"]
    );
}

#[test]
fn tokenizer_settings_are_named_if_they_contradict_the_tokenizer() {
    let tokenizer = json!({
        "added_tokens": [{ "content": "<a>" }],
        "normalizer": { "type": "BertNormalizer", "lowercase": true, "strip_accents": null },
    });
    let with_config = |config| files(&[(TOKENIZER, tokenizer.clone()), (TOKENIZER_CONFIG, config)]);
    let agreeing = with_config(json!({
        "add_bos_token": false, "split_special_tokens": false, "do_lower_case": true,
        "strip_accents": null, "added_tokens_decoder": { "1": { "content": "<a>" } },
    }));
    assert_eq!(
        (unapplied::of_decoder(&agreeing), unapplied::of_encoder(&agreeing)),
        (vec![], vec![])
    );
    let decoder = with_config(json!({
        "add_bos_token": true, "split_special_tokens": true,
        "added_tokens_decoder": { "2": { "content": "<b>" } },
    }));
    assert_eq!(
        named(&unapplied::of_decoder(&decoder)),
        [r#"add_bos_token=true, split_special_tokens=true, added_tokens_decoder.2="<b>""#]
    );
    let mut encoder = with_config(json!({ "do_lower_case": false }));
    let sentence = json!({ "max_seq_length": 8, "model_args": {}, "tokenizer_args": { "a": 1 } });
    encoder.extend(files(&[(SENTENCE_CONFIG, sentence), (MODULES, json!([{ "path": "0_BERT" }]))]));
    assert_eq!(
        named(&unapplied::of_encoder(&encoder)),
        [r#"tokenizer_args={"a":1}"#, r#"path="0_BERT""#, "do_lower_case=false"]
    );
}

#[test]
fn an_rslora_adapter_is_scaled_by_the_square_root_of_its_rank() {
    let rslora = with(ADAPTER, "use_rslora", json!(true));
    for rank in [1, 4, 8] {
        let config = AdapterConfig::parse(&with(&rslora, "r", json!(rank))).unwrap();
        let scale = config.alpha_e12 as f64 / E12 as f64 / f64::from(rank);
        assert_eq!(scale as f32, (8.0 / f64::from(rank).sqrt()) as f32);
    }
    let plain = AdapterConfig::parse(&with(ADAPTER, "use_rslora", json!(false))).unwrap();
    assert_eq!(plain.alpha_e12, 8 * E12);
    assert!(AdapterConfig::parse(&with(&rslora, "lora_alpha", json!(40_000))).is_err());
}

#[test]
fn only_lone_surrogates_are_replaced() {
    for (json, expected) in [
        (r#""a\ud83d""#, "a\u{fffd}"),
        (r#""\uDE00\ud83d\ud83d\ude00é""#, "\u{fffd}\u{fffd}😀é"),
        (r#""\ud83d\u0041\\ud83d""#, "\u{fffd}A\\ud83d"),
    ] {
        assert_eq!(
            serde_json::from_str::<String>(&surrogates::replace_lone(json)).unwrap(),
            expected
        );
    }
    for malformed in ["\\", "\\é", "\\ud8é", "\\ud83"] {
        assert_eq!(surrogates::replace_lone(malformed), malformed);
    }
}
