//! The config files and the tokenizer of a BERT embedding model, as `transformers` and
//! `sentence-transformers` save them. Absent entries take those libraries' defaults.

use crate::{
    entries::{Entries, object, unsupported},
    error::{Result, TextError, quoted},
    tokenizer::{CONFIG, ModelTextFiles, TOKENIZER_CONFIG, failed, parse_tokenizer},
};
use matrixai_model::encoder::{EncoderConfig, Pooling};
use serde::Deserialize;
use serde_json::{Value, json};
use tokenizers::Tokenizer;

/// The list of the modules that `sentence-transformers` applies in sequence.
pub const MODULES: &str = "modules.json";
pub const SENTENCE_CONFIG: &str = "sentence_bert_config.json";
/// The settings of `SentenceTransformer.encode`, such as its default prompt.
pub const ENCODE_CONFIG: &str = "config_sentence_transformers.json";

/// The tokenizer of an embedding model.
#[derive(Debug)]
pub struct EncoderTokenizer {
    tokenizer: Tokenizer,
    /// Whether `sentence-transformers` converts a text to lower case before tokenizing it.
    lowercases: bool,
    settings: EncodeSettings,
}

/// The entries of [`ENCODE_CONFIG`] that change an embedding.
#[derive(Debug, Default, PartialEq, Eq)]
struct EncodeSettings {
    /// The text that is put before every input.
    prompt: String,
    /// The number of leading dimensions that are kept.
    dimensions: Option<u32>,
}

#[derive(Deserialize)]
struct SentenceModule {
    path: String,
    r#type: String,
}

/// Whether a `config.json` describes a BERT encoder.
#[must_use]
pub fn is_encoder(config: &str) -> bool {
    object(config).is_ok_and(|entries| entries.get("model_type") == Some(&json!("bert")))
}

/// Returns the path of the pooling module's config, if `files` has a list of modules.
///
/// # Errors
/// Fails if that list is damaged or has an unsupported module.
pub fn pooling_file(files: &ModelTextFiles) -> Result<Option<String>> {
    Ok(modules(files)?.map(|(pooling, _)| pooling))
}

/// Adds the text of [`ENCODE_CONFIG`] to a model's files if it changes the embeddings. Most models
/// have only library versions in that file, which must not change their fingerprints.
///
/// # Errors
/// Fails if the file is damaged, or if its default prompt does not exist.
pub fn add_encode_config(files: &mut ModelTextFiles, json: String) -> Result<()> {
    // Without a list of modules, `sentence-transformers` does not read the file either.
    if files.contains_key(MODULES) {
        files.insert(ENCODE_CONFIG.to_owned(), json);
        if read(files, ENCODE_CONFIG, encode_settings)? == EncodeSettings::default() {
            files.remove(ENCODE_CONFIG);
        }
    }
    Ok(())
}

/// Reads an encoder's config from `config.json`, `tokenizer_config.json`, [`MODULES`],
/// [`SENTENCE_CONFIG`] and the [`pooling_file`]. A plain BERT model gets mean pooling.
///
/// # Errors
/// Names the file and the entry that is missing, out of range or unsupported.
pub fn encoder_config(files: &ModelTextFiles) -> Result<EncoderConfig> {
    let mut config = read(files, CONFIG, bert)?;
    let stated = read(files, SENTENCE_CONFIG, |entries| {
        entries.require_one_of("transformer_task", &[json!("feature-extraction")])?;
        entries.integer("max_seq_length")
    })?;
    // A tokenizer without a limit has a `model_max_length` of 10³⁰, which is not an integer here.
    let of_tokenizer =
        read(files, TOKENIZER_CONFIG, |entries| Ok(entries.integer("model_max_length").ok()))?;
    config.sequence_max =
        stated.or(of_tokenizer.flatten()).unwrap_or(u32::MAX).min(config.positions);
    if let Some((name, normalises)) = modules(files)? {
        if !files.contains_key(&name) {
            return Err(TextError::new(format!("{}: the file is missing", quoted(&name))));
        }
        (config.pooling, config.normalises) = (read(files, &name, pooling)?, normalises);
        let pools_prompt = read(files, &name, |entries| entries.flag("include_prompt"))?;
        let prompt = read(files, ENCODE_CONFIG, encode_settings)?.prompt;
        if pools_prompt == Some(false) && !prompt.is_empty() {
            return Err(TextError::new(format!(
                "{}: `include_prompt` is false, but the default prompt of {ENCODE_CONFIG} cannot \
                 be excluded from pooling: use a copy of the model without one of these settings, \
                 whose embeddings will differ from those of the original",
                quoted(&name)
            )));
        }
    }
    config.validate()?;
    Ok(config)
}

impl EncoderTokenizer {
    /// Loads the tokenizer from a model's files.
    ///
    /// # Errors
    /// Names the file that is missing or damaged.
    pub fn new(files: &ModelTextFiles) -> Result<Self> {
        let lowercases = read(files, SENTENCE_CONFIG, |entries| entries.flag("do_lower_case"))?;
        Ok(Self {
            tokenizer: parse_tokenizer(files)?,
            lowercases: lowercases.unwrap_or(false),
            settings: read(files, ENCODE_CONFIG, encode_settings)?,
        })
    }

    /// Returns the number of dimensions to which the model's files truncate an embedding, if any.
    #[must_use]
    pub const fn truncated_dimensions(&self) -> Option<u32> {
        self.settings.dimensions
    }

    /// Tokenizes a text after the model's default prompt, and encloses both in `[CLS]` and `[SEP]`.
    /// A long text is not truncated.
    ///
    /// # Errors
    /// Fails if the tokenizer fails on the text.
    pub fn encode(&self, text: &str) -> Result<Vec<u32>> {
        let text = format!("{}{text}", self.settings.prompt);
        let text = if self.lowercases { text.to_lowercase() } else { text };
        Ok(self.tokenizer.encode_fast(text, true).map_err(failed)?.get_ids().to_vec())
    }
}

/// Reads a JSON file, which counts as empty if it is absent, and names it in any error.
fn read<T>(files: &ModelTextFiles, name: &str, parse: fn(&mut Entries) -> Result<T>) -> Result<T> {
    Entries::parse(files.get(name).map_or("{}", String::as_str))
        .and_then(|mut entries| parse(&mut entries))
        .map_err(|error| TextError::new(format!("{}: {error}", quoted(name))))
}

fn encode_settings(entries: &mut Entries) -> Result<EncodeSettings> {
    let prompts = entries.group("prompts")?;
    let prompt = match entries.text("default_prompt_name")? {
        None => None,
        // The library always defines these two prompts, which are empty by default.
        Some(name) if prompts.contains_key(&name) || name == "query" || name == "document" => {
            Entries::from(prompts).text(&name)?
        }
        Some(name) => {
            return Err(TextError::new(format!(
                "`default_prompt_name` is {:?}, but `prompts` has no such entry",
                quoted(&name)
            )));
        }
    };
    let dimensions = entries.integer("truncate_dim")?;
    if dimensions == Some(0) {
        return Err(TextError::new("`truncate_dim` is 0, and must be at least 1"));
    }
    Ok(EncodeSettings { prompt: prompt.unwrap_or_default(), dimensions })
}

fn bert(entries: &mut Entries) -> Result<EncoderConfig> {
    entries.require_one_of("model_type", &[json!("bert")])?;
    entries.require_one_of("hidden_act", &[json!("gelu")])?;
    entries.require_one_of("position_embedding_type", &[json!("absolute")])?;
    entries.require_one_of("is_decoder", &[json!(false)])?;
    entries.require_one_of("add_cross_attention", &[json!(false)])?;
    entries.require_one_of("pruned_heads", &[json!({})])?;
    entries.require_one_of("quantization_config", &[])?;
    let positions = entries.integer("max_position_embeddings")?.unwrap_or(512);
    Ok(EncoderConfig {
        vocabulary: entries.required_integer("vocab_size")?,
        positions,
        token_types: entries.integer("type_vocab_size")?.unwrap_or(2),
        width: entries.required_integer("hidden_size")?,
        layers: entries.required_integer("num_hidden_layers")?,
        heads: entries.required_integer("num_attention_heads")?,
        inner: entries.required_integer("intermediate_size")?,
        norm_epsilon_e12: entries.e12("layer_norm_eps")?.unwrap_or(1),
        sequence_max: positions,
        pooling: Pooling::Mean,
        normalises: false,
    })
}

/// Returns the path of the pooling config, and whether the embeddings are normalised.
fn modules(files: &ModelTextFiles) -> Result<Option<(String, bool)>> {
    let Some(json) = files.get(MODULES) else { return Ok(None) };
    let modules: Vec<SentenceModule> = serde_json::from_str(json)
        .map_err(|error| TextError::new(format!("{MODULES}: {}", quoted(&error.to_string()))))?;
    let classes: Vec<&str> =
        modules.iter().filter_map(|module| module.r#type.rsplit('.').next()).collect();
    match classes[..] {
        ["Transformer", "Pooling"] | ["Transformer", "Pooling", "Normalize"]
            if matrixai_protocol::language::is_plain(&modules[1].path) =>
        {
            Ok(Some((format!("{}/{CONFIG}", modules[1].path), classes.len() == 3)))
        }
        _ => Err(TextError::new(format!(
            "{MODULES}: the modules are {}, but must be Transformer, Pooling in a subdirectory, \
             and optionally Normalize",
            quoted(&classes.join(", "))
        ))),
    }
}

/// Reads the pooling mode, which older versions of `sentence-transformers` save as one flag each.
fn pooling(entries: &mut Entries) -> Result<Pooling> {
    let mut modes = Vec::new();
    for (suffix, mode) in [
        ("cls_token", "cls"),
        ("mean_tokens", "mean"),
        ("max_tokens", "max"),
        ("mean_sqrt_len_tokens", "mean_sqrt_len_tokens"),
        ("weightedmean_tokens", "weightedmean"),
        ("lasttoken", "lasttoken"),
    ] {
        if entries.flag(&format!("pooling_mode_{suffix}"))? == Some(true) {
            modes.push(json!(mode));
        }
    }
    let modes = match entries.take("pooling_mode") {
        Some(Value::Array(modes)) => modes,
        Some(mode) => vec![mode],
        None => modes,
    };
    match &modes[..] {
        [] => Ok(Pooling::Mean),
        [mode] if mode == "mean" => Ok(Pooling::Mean),
        [mode] if mode == "cls" => Ok(Pooling::First),
        _ => Err(unsupported("pooling_mode", &Value::Array(modes))),
    }
}
