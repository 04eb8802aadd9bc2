//! Finds the settings in a model's files that change the output of the model's own library, but that
//! MatrixAI does not apply. Commands name them to the user.
//!
//! A setting that changes the model's computation is refused by the reader of its file instead.

use crate::{
    config::with_text_entries,
    encoder::{MODULES, SENTENCE_CONFIG},
    entries::{object, same},
    error::quoted,
    tokenizer::{CONFIG, GENERATION_CONFIG, ModelTextFiles, TOKENIZER, TOKENIZER_CONFIG},
};
use matrixai_model::gguf::GgufMetadata;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::{collections::BTreeSet, fmt};

/// The maximum number of a file's settings that a message lists.
const LISTED_MAX: usize = 16;
/// The generation settings of `transformers` whose neutral value is 1. All others are neutral if
/// they are 0, false or empty.
const NEUTRAL_AT_ONE: &str = "temperature top_p typical_p repetition_penalty length_penalty \
    encoder_repetition_penalty guidance_scale num_beams num_beam_groups num_return_sequences";
/// The other generation settings that `config.json` may hold if there is no generation config.
const LEGACY_GENERATION: &str = "top_k min_length no_repeat_ngram_size bad_words_ids \
    suppress_tokens begin_suppress_tokens forced_bos_token_id forced_eos_token_id";
/// The generation settings that are applied, or that do not change the tokens of an answer.
/// `max_length` only repeats the context length or the library's default in published models.
const HARMLESS_GENERATION: &str = "bos_token_id eos_token_id pad_token_id decoder_start_token_id \
    do_sample max_length use_cache cache_implementation cache_config max_cache_len compile_config \
    disable_compile prefill_chunk_size low_memory return_dict_in_generate output_attentions \
    output_hidden_states output_scores output_logits renormalize_logits remove_invalid_values \
    transformers_version";
/// The entries of [`SENTENCE_CONFIG`] that are applied or checked, or that do not change the result
/// of `SentenceTransformer.encode`.
const HARMLESS_SENTENCE: &str = "max_seq_length do_lower_case transformer_task modality_config \
    module_output_name unpad_inputs query_length document_length";
/// GGUF's sampling settings, each with its neutral value.
const GGUF_SAMPLING: [(&str, f64); 7] = [
    ("temp", 1.0),
    ("top_k", 0.0),
    ("top_p", 1.0),
    ("min_p", 0.0),
    ("penalty_repeat", 1.0),
    ("xtc_probability", 0.0),
    ("mirostat", 0.0),
];

/// The settings of one file that are not applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnappliedSettings {
    file: &'static str,
    /// Each setting in the form `name=value`.
    settings: Vec<String>,
    /// A sentence about what applies instead.
    instead: &'static str,
}

const SAMPLING_INSTEAD: &str = "Only the request or the command's options control generation.";
const TOKENIZER_INSTEAD: &str = "Tokenization follows tokenizer.json.";

/// The parts of `tokenizer.json` that `tokenizer_config.json` can contradict.
#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenizerSteps {
    added_tokens: Vec<Value>,
    normalizer: Value,
    post_processor: Value,
}

/// Returns the unapplied settings of a language model's directory.
#[must_use]
pub fn of_decoder(files: &ModelTextFiles) -> Vec<UnappliedSettings> {
    let is_neutral = |name: &str, value: &Value| match name {
        _ if is_among(name, NEUTRAL_AT_ONE) => same(value, &json!(1)),
        _ => is_empty(value) || (same(value, &json!(0)) && !name.ends_with("_token_id")),
    };
    let file = if files.contains_key(GENERATION_CONFIG) { GENERATION_CONFIG } else { CONFIG };
    let mut generation = with_text_entries(entries(files, file));
    generation.retain(|name, value| {
        let affects_generation = match file {
            CONFIG => is_among(name, NEUTRAL_AT_ONE) || is_among(name, LEGACY_GENERATION),
            _ => !name.starts_with('_') && !is_among(name, HARMLESS_GENERATION),
        };
        affects_generation && !value.is_null() && !is_neutral(name, value)
    });
    let (config, steps) = (entries(files, TOKENIZER_CONFIG), tokenizer_steps(files));
    let adds_bos = steps.post_processor.to_string().contains("\"SpecialToken\"");
    let flags = [("add_bos_token", adds_bos), ("add_eos_token", false)];
    let mut tokenizer = contradictions(&config, &steps, &flags);
    if config.get("chat_template").is_some_and(Value::is_object) {
        tokenizer.push("chat_template (an object instead of a string or a list)".to_owned());
    }
    collect([
        (file, listed(&generation), SAMPLING_INSTEAD),
        (TOKENIZER_CONFIG, tokenizer, TOKENIZER_INSTEAD),
    ])
}

/// Returns the unapplied settings of an embedding model's directory.
#[must_use]
pub fn of_encoder(files: &ModelTextFiles) -> Vec<UnappliedSettings> {
    let mut sentence = entries(files, SENTENCE_CONFIG);
    sentence.retain(|name, value| !is_among(name, HARMLESS_SENTENCE) && !is_empty(value));
    let modules: Value = files.get(MODULES).and_then(|json| json.parse().ok()).unwrap_or_default();
    let path = modules[0]["path"].as_str().filter(|path| !["", "."].contains(path));
    let path = path.map(|path| format!("path={:?}", quoted(path)));
    // BERT's tokenizer class overrides the normaliser of `tokenizer.json` with these flags.
    let steps = tokenizer_steps(files);
    let flag = |name: &str| steps.normalizer[name].as_bool();
    let flags = [
        ("do_lower_case", flag("lowercase")),
        ("strip_accents", flag("strip_accents").or(flag("lowercase"))),
        ("tokenize_chinese_chars", flag("handle_chinese_chars")),
    ];
    let flags: Vec<_> = flags.into_iter().filter_map(|(name, flag)| Some((name, flag?))).collect();
    let tokenizer = contradictions(&entries(files, TOKENIZER_CONFIG), &steps, &flags);
    collect([
        (SENTENCE_CONFIG, listed(&sentence), "The library's defaults apply instead."),
        (MODULES, Vec::from_iter(path), "The model is read from the top directory."),
        (TOKENIZER_CONFIG, tokenizer, TOKENIZER_INSTEAD),
    ])
}

/// Returns the unapplied settings of a GGUF file.
#[must_use]
pub fn of_gguf(metadata: &GgufMetadata<'_>) -> Vec<UnappliedSettings> {
    const ADD_EOS: &str = "tokenizer.ggml.add_eos_token";
    let sampling = GGUF_SAMPLING.into_iter().filter_map(|(name, neutral)| {
        let key = format!("general.sampling.{name}");
        let value = metadata.number(&key).ok()?.filter(|value| *value != neutral)?;
        Some(format!("{key}={value}"))
    });
    let adds_eos = matches!(metadata.flag(ADD_EOS), Ok(Some(true)));
    let eos = adds_eos.then(|| format!("{ADD_EOS}=true"));
    collect([
        ("the GGUF metadata", sampling.collect(), SAMPLING_INSTEAD),
        ("the GGUF metadata", Vec::from_iter(eos), "A prompt never gets an EOS token."),
    ])
}

impl fmt::Display for UnappliedSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, settings, instead } = self;
        let list = settings[..settings.len().min(LISTED_MAX)].join(", ");
        let more = if settings.len() > LISTED_MAX { " and others" } else { "" };
        write!(f, "These settings in {file} are not applied: {list}{more}. {instead}")
    }
}

/// Lists the settings of a tokenizer config that differ from `flags`, which hold the values in
/// effect, and the added tokens that `tokenizer.json` lacks.
fn contradictions(
    config: &Map<String, Value>,
    steps: &TokenizerSteps,
    flags: &[(&str, bool)],
) -> Vec<String> {
    let flags = flags.iter().chain(&[("split_special_tokens", false)]);
    let differing = flags.filter(|(name, flag)| config.get(*name) == Some(&json!(!flag)));
    let mut settings: Vec<_> = differing.map(|(name, flag)| format!("{name}={}", !flag)).collect();
    let known: BTreeSet<&str> =
        steps.added_tokens.iter().filter_map(|token| token["content"].as_str()).collect();
    let added = config.get("added_tokens_decoder").and_then(Value::as_object);
    for (id, token) in added.into_iter().flatten() {
        if let Some(text) = token["content"].as_str().filter(|text| !known.contains(text)) {
            settings.push(quoted(&format!("added_tokens_decoder.{id}={text:?}")));
        }
    }
    settings
}

fn collect<const N: usize>(
    files: [(&'static str, Vec<String>, &'static str); N],
) -> Vec<UnappliedSettings> {
    let files = files.into_iter().filter(|(_, settings, _)| !settings.is_empty());
    files.map(|(file, settings, instead)| UnappliedSettings { file, settings, instead }).collect()
}

/// Returns the entries of a JSON file. A damaged file has none, because its reader reports it.
fn entries(files: &ModelTextFiles, name: &str) -> Map<String, Value> {
    files.get(name).and_then(|json| object(json).ok()).unwrap_or_default()
}

fn tokenizer_steps(files: &ModelTextFiles) -> TokenizerSteps {
    files.get(TOKENIZER).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
}

fn listed(entries: &Map<String, Value>) -> Vec<String> {
    entries.iter().map(|(name, value)| quoted(&format!("{name}={value}"))).collect()
}

fn is_among(name: &str, names: &str) -> bool {
    names.split(' ').any(|other| other == name)
}

fn is_empty(value: &Value) -> bool {
    [Value::Null, json!(false), json!(""), json!([]), json!({})].contains(value)
}
