//! The config files and the tokenizer of an embedding model or a cross-encoder, as `transformers`
//! and `sentence-transformers` save them. Absent entries take those libraries' defaults.

use crate::{
    entries::{Entries, object, unsupported},
    error::{Result, TextError, quoted},
    tokenizer::{CONFIG, ModelTextFiles, TOKENIZER_CONFIG, failed, parse_tokenizer},
};
use matrixai_model::encoder::{
    ENCODER_TYPES, EncoderConfig, EncoderFeatures, EncoderLayout, Pooling, RELATIVE_BUCKETS,
    ScoreActivation,
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokenizers::{Encoding, PostProcessor as _, Tokenizer, TruncationDirection};

/// The list of the modules that `sentence-transformers` applies in sequence.
pub const MODULES: &str = "modules.json";
pub const SENTENCE_CONFIG: &str = "sentence_bert_config.json";
/// The settings of `SentenceTransformer.encode`, such as its default prompt.
pub const ENCODE_CONFIG: &str = "config_sentence_transformers.json";

/// The tokenizer of an embedding model or a cross-encoder.
#[derive(Debug)]
pub struct EncoderTokenizer {
    tokenizer: Tokenizer,
    /// Whether `sentence-transformers` converts a text to lower case before tokenizing it.
    lowercases: bool,
    settings: EncodeSettings,
}

/// A cross-encoder's query, which is tokenized once for all its documents.
#[derive(Debug)]
pub struct EncodedQuery {
    /// The leading tokens, as many as a pair can hold.
    tokens: Encoding,
    /// The number of tokens before truncation.
    length: usize,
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

/// Whether a `config.json` describes an encoder of a supported type.
#[must_use]
pub fn is_encoder(config: &str) -> bool {
    Entries::parse(config).and_then(|mut entries| model_type(&mut entries)).is_ok()
}

/// Returns the path of the pooling module's config, if `files` has a list of modules.
///
/// # Errors
/// Fails if that list is damaged or has an unsupported module.
pub fn pooling_file(files: &ModelTextFiles) -> Result<Option<String>> {
    if is_cross_encoder(files) {
        return Ok(None);
    }
    Ok(modules(files)?.map(|(pooling, _)| pooling))
}

/// Adds the text of [`ENCODE_CONFIG`] to a model's files if it changes the output. Most models
/// have only library versions in that file, which must not change their fingerprints.
///
/// # Errors
/// Fails if the file is damaged, or if its default prompt does not exist.
pub fn add_encode_config(files: &mut ModelTextFiles, json: String) -> Result<()> {
    // Without a list of modules, `sentence-transformers` does not read the file either.
    if files.contains_key(MODULES) {
        files.insert(ENCODE_CONFIG.to_owned(), json);
        if read(files, ENCODE_CONFIG, encode_settings)? == EncodeSettings::default()
            && !is_cross_encoder(files)
        {
            files.remove(ENCODE_CONFIG);
        }
    }
    Ok(())
}

/// Reads an encoder's config from `config.json`, `tokenizer_config.json`, [`MODULES`],
/// [`SENTENCE_CONFIG`] and the [`pooling_file`]. A plain encoder gets mean pooling, and a
/// sequence classifier without a pooling module is a cross-encoder.
///
/// # Errors
/// Names the file and the entry that is missing, out of range or unsupported.
pub fn encoder_config(files: &ModelTextFiles) -> Result<EncoderConfig> {
    let (mut config, is_scored) = (read(files, CONFIG, dimensions)?, is_cross_encoder(files));
    let stated = read(files, SENTENCE_CONFIG, |entries| {
        let task = if is_scored { "sequence-classification" } else { "feature-extraction" };
        entries.require_one_of("transformer_task", &[json!(task)])?;
        entries.integer("max_seq_length")
    })?;
    // A tokenizer without a limit has a `model_max_length` of 10³⁰, which is not an integer here.
    let of_tokenizer =
        read(files, TOKENIZER_CONFIG, |entries| Ok(entries.integer("model_max_length").ok()))?;
    config.sequence_max =
        stated.or(of_tokenizer.flatten()).unwrap_or(u32::MAX).min(config.usable_positions());
    if is_scored {
        read(files, CONFIG, require_one_label)?;
        config.features.head = Some(score_activation(files)?);
    } else if let Some((name, normalises)) = modules(files)? {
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
        Ok(self.tokenize(&text, true)?.get_ids().to_vec())
    }

    /// Tokenizes a cross-encoder's query after the model's default prompt.
    ///
    /// # Errors
    /// Fails if the tokenizer fails on the text.
    pub fn encode_query(&self, config: &EncoderConfig, query: &str) -> Result<EncodedQuery> {
        let tokens = self.tokenize(&format!("{}{query}", self.settings.prompt), false)?;
        let length = tokens.len();
        Ok(EncodedQuery { tokens: truncated(tokens, config.sequence_max as usize), length })
    }

    /// Returns a cross-encoder's [input](EncoderConfig::input_ids) for a query and a document. A
    /// pair that is too long is truncated with the strategy `longest_first` of `transformers`.
    ///
    /// # Errors
    /// Fails if the tokenizer fails on the document, or returns a token that the model lacks.
    pub fn encode_pair(
        &self,
        config: &EncoderConfig,
        query: &EncodedQuery,
        document: &str,
    ) -> Result<Vec<u32>> {
        let document = self.tokenize(document, false)?;
        let special = self.tokenizer.get_post_processor().map_or(0, |of| of.added_tokens(true));
        let budget = (config.sequence_max as usize).saturating_sub(special);
        // The shorter text keeps up to half of the budget, and the longer one gets the rest.
        let shorter = query.length.min(document.len()).min(budget / 2);
        let (of_query, of_document) = if query.length <= document.len() {
            (shorter, budget - shorter)
        } else {
            (budget - shorter, shorter)
        };
        let (query, document) =
            (truncated(query.tokens.clone(), of_query), truncated(document, of_document));
        let pair = self.tokenizer.post_process(query, Some(document), true).map_err(failed)?;
        // In `transformers`, only BERT's tokenizer passes token types to the model.
        let has_types = config.features.layout == EncoderLayout::Bert && config.token_types > 1;
        let typed = |(id, token_type): (&u32, &u32)| {
            let token_type = if has_types { *token_type } else { 0 };
            if *id >= config.vocabulary || token_type >= config.token_types.max(1) {
                return Err(TextError::new(format!(
                    "the tokenizer returned the token {id} of type {token_type}, for which the \
                     model has no embedding"
                )));
            }
            Ok(token_type * config.vocabulary + id)
        };
        pair.get_ids().iter().zip(pair.get_type_ids()).map(typed).collect()
    }

    fn tokenize(&self, text: &str, adds_special_tokens: bool) -> Result<Encoding> {
        let lower_case = self.lowercases.then(|| text.to_lowercase());
        let text = lower_case.as_deref().unwrap_or(text);
        self.tokenizer.encode_fast(text, adds_special_tokens).map_err(failed)
    }
}

fn truncated(mut tokens: Encoding, length: usize) -> Encoding {
    // The library keeps the removed tokens in parts of `length` tokens, and would combine each part
    // of one text with each part of the other.
    tokens.truncate(length, 0, TruncationDirection::Right);
    tokens.take_overflowing();
    tokens
}

/// Reads a JSON file, which counts as empty if it is absent, and names it in any error.
fn read<T>(
    files: &ModelTextFiles,
    name: &str,
    parse: impl FnOnce(&mut Entries) -> Result<T>,
) -> Result<T> {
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

fn model_type(entries: &mut Entries) -> Result<EncoderFeatures> {
    let name = entries.take("model_type").unwrap_or_default();
    let known = ENCODER_TYPES.iter().find(|(known, _)| name == *known);
    known.map(|(_, features)| *features).ok_or_else(|| unsupported("model_type", &name))
}

fn dimensions(entries: &mut Entries) -> Result<EncoderConfig> {
    let mut features = model_type(entries)?;
    let token_types = match features.layout {
        EncoderLayout::Mpnet => 0,
        _ => entries.integer("type_vocab_size")?.unwrap_or(2),
    };
    // MPNet's positions always begin after the id 1, whatever its `pad_token_id` is.
    if features.layout == EncoderLayout::Roberta {
        features.padding_id = entries.integer("pad_token_id")?.or(features.padding_id);
    }
    if features.relative_buckets > 0 {
        entries.require_one_of("relative_attention_num_buckets", &[json!(RELATIVE_BUCKETS)])?;
    }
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
        token_types,
        width: entries.required_integer("hidden_size")?,
        layers: entries.required_integer("num_hidden_layers")?,
        heads: entries.required_integer("num_attention_heads")?,
        inner: entries.required_integer("intermediate_size")?,
        norm_epsilon_e12: entries.e12("layer_norm_eps")?.unwrap_or(1),
        sequence_max: positions,
        pooling: Pooling::Mean,
        normalises: false,
        features,
    })
}

/// Returns whether the model is a sequence classifier to which no other module is added. An
/// embedding model that was derived from a classifier may still name that architecture.
fn is_cross_encoder(files: &ModelTextFiles) -> bool {
    let config = files.get(CONFIG).and_then(|json| object(json).ok()).unwrap_or_default();
    let architecture = config.get("architectures").and_then(|names| names[0].as_str());
    let is_only_transformer = |json: &String| {
        serde_json::from_str::<[SentenceModule; 1]>(json)
            .is_ok_and(|[module]| module.r#type.ends_with(".Transformer"))
    };
    architecture.is_some_and(|name| name.ends_with("ForSequenceClassification"))
        && files.get(MODULES).is_none_or(is_only_transformer)
}

fn require_one_label(entries: &mut Entries) -> Result<()> {
    let named = Some(entries.group("id2label")?.len()).filter(|labels| *labels > 0);
    match entries.integer("num_labels")?.map(|labels| labels as usize).or(named).unwrap_or(2) {
        1 => Ok(()),
        labels => Err(TextError::new(format!(
            "the model is a classifier with {labels} labels, but only cross-encoders with one label \
             are supported, such as cross-encoder/ms-marco-MiniLM-L6-v2"
        ))),
    }
}

/// Reads a cross-encoder's activation function. Versions of `sentence-transformers` have saved it in
/// three places, of which the newest takes precedence.
fn score_activation(files: &ModelTextFiles) -> Result<ScoreActivation> {
    let parse = |entries: &mut Entries, name: &str| match entries.text(name)? {
        None => Ok(None),
        Some(path) => match path.strip_prefix("torch.").and_then(|of| of.rsplit('.').next()) {
            Some("Identity") => Ok(Some(ScoreActivation::Identity)),
            Some("Sigmoid") => Ok(Some(ScoreActivation::Sigmoid)),
            _ => Err(unsupported(name, &json!(path))),
        },
    };
    if let Some(newest) = read(files, ENCODE_CONFIG, |entries| parse(entries, "activation_fn"))? {
        return Ok(newest);
    }
    read(files, CONFIG, |entries| {
        let mut group = Entries::from(entries.group("sentence_transformers")?);
        let stated = match parse(&mut group, "activation_fn")? {
            None => parse(entries, "sbert_ce_default_activation_function")?,
            stated => stated,
        };
        Ok(stated.unwrap_or(ScoreActivation::Sigmoid))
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
