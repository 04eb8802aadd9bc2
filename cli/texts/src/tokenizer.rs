//! A model's tokenizer, together with the special tokens and chat template from the other files of
//! its directory.

use crate::{
    adaptation, answers,
    entries::{file_text, object},
    error::{Result, TextError, quoted},
    output_format::{HARMONY_END, OutputFormat},
    reasoning::{REASONING_CLOSE, REASONING_OPEN, ReasoningPhase},
    records::ChatMessage,
    template::{ChatTemplate, PLAIN_TEMPLATE, TemplateTraits},
    template_settings::TemplateSettings,
    version::FrontendVersion,
};
use chrono::NaiveDateTime;
use matrixai_protocol::language::Decoder;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, HashMap};
use tokenizers::{
    DecoderWrapper, NormalizerWrapper, PostProcessorWrapper, PreTokenizerWrapper, Tokenizer,
    TokenizerImpl, models::bpe::BPE,
};

pub const CONFIG: &str = "config.json";
pub const GENERATION_CONFIG: &str = "generation_config.json";
pub const TOKENIZER: &str = "tokenizer.json";
pub const TOKENIZER_CONFIG: &str = "tokenizer_config.json";
pub const SPECIAL_TOKENS: &str = "special_tokens_map.json";
pub const TEMPLATE: &str = "chat_template.jinja";
/// The file in which older multimodal repositories keep the chat template. [`add_processor_template`]
/// stores it.
pub const PROCESSOR_TEMPLATE: &str = "chat_template.json";
/// The chat template for conversations with tools. [`add_tool_template`] stores it.
pub const TOOL_TEMPLATE: &str = "additional_chat_templates/tool_use.jinja";

/// The maximum number of bytes tokenized at once. Each byte temporarily takes a few hundred bytes
/// of memory.
pub(crate) const PIECE_BYTES_MAX: usize = 1 << 20;
/// The maximum number of words in the token cache. Words longer than `WORD_BYTES_MAX` are not
/// cached.
const WORDS_MAX: usize = 1 << 19;
const WORD_BYTES_MAX: usize = 64;

/// The contents of a model directory's config and tokenizer files, by file name.
pub type ModelTextFiles = BTreeMap<String, String>;

/// A token id and the byte offset at which the token ends.
pub(crate) type TokenWithOffset = (u32, usize);

#[derive(Debug, Clone)]
pub struct ModelTokenizer {
    pub(crate) tokenizer: Tokenizer,
    /// The tokens, such as BOS, that the tokenizer puts before a plain text.
    pub(crate) prefix_ids: Vec<u32>,
    /// The special tokens by name, such as `eos_token`, with their texts.
    pub(crate) special_tokens: Vec<(&'static str, String)>,
    /// The EOS tokens at which generation stops. Training examples end with the first one.
    eos_ids: Vec<u32>,
    /// The EOS tokens without the corrections for the model's [`OutputFormat`].
    listed_eos_ids: Vec<u32>,
    output_format: Option<OutputFormat>,
    /// Whether the model has layers that only workers from rules version 7 on can run.
    is_extended: bool,
    /// The further special tokens by name, such as `sep_token`, which only templates use.
    extra_tokens: BTreeMap<String, String>,
    template: Option<String>,
    /// The template named `tool_use`, which replaces the other one if a conversation has tools.
    tool_template: Option<String>,
    version: FrontendVersion,
    /// The local time that the chat template sees.
    now: NaiveDateTime,
    /// A cache of the tokens of previously seen words. It is `None` if a word's tokens may depend
    /// on its neighbours.
    word_cache: Option<HashMap<String, Vec<TokenWithOffset>>>,
}

impl ModelTokenizer {
    /// Loads the tokenizer from a model's files.
    ///
    /// # Errors
    /// Names the file that is missing or damaged.
    pub fn new(files: &ModelTextFiles) -> Result<Self> {
        let mut tokenizer = parse_tokenizer(files)?;
        let framed = tokenizer.encode("a", true).map_err(failed)?;
        let prefix_ids =
            framed.get_special_tokens_mask().iter().take_while(|special| **special == 1).count();
        // The post-processor is removed because it would also trim spaces from the tokens' offsets.
        tokenizer.with_post_processor(None::<PostProcessorWrapper>);

        let parsed = |name: &str| match files.get(name) {
            Some(json) => object(json).map_err(|error| TextError::new(format!("{name}: {error}"))),
            None => Ok(Map::new()),
        };
        let settings = [
            parsed(TOKENIZER_CONFIG)?,
            parsed(SPECIAL_TOKENS)?,
            parsed(GENERATION_CONFIG)?,
            crate::config::with_text_entries(parsed(CONFIG)?),
        ];
        let mark = |name: &'static str| {
            let configured = values(&settings, name)
                .find_map(|mark| mark.get("content").unwrap_or(mark).as_str());
            let numbered =
                || ids(&settings, name).into_iter().find_map(|id| tokenizer.id_to_token(id));
            Some((name, configured.map(str::to_owned).or_else(numbered)?))
        };
        let end = mark("eos_token").and_then(|(_, mark)| tokenizer.token_to_id(&mark));
        let [template, tool_template] = templates(files, &settings);
        let eos_ids: Vec<u32> = end
            .into_iter()
            .chain(ids(&settings, "eos_token"))
            .filter(|id| tokenizer.id_to_token(*id).is_some())
            .collect();
        let is_added = |text: &str| tokenizer.get_added_vocabulary().get_vocab().contains_key(text);
        let output_format = template.as_deref().and_then(|of| OutputFormat::detect(of, is_added));
        Ok(Self {
            prefix_ids: framed.get_ids()[..prefix_ids].to_vec(),
            special_tokens: ["bos_token", "eos_token", "pad_token", "unk_token"]
                .into_iter()
                .filter_map(mark)
                .collect(),
            listed_eos_ids: eos_ids.clone(),
            eos_ids,
            output_format,
            is_extended: false,
            extra_tokens: named_tokens(&settings[..2]),
            template,
            tool_template,
            version: FrontendVersion::CURRENT,
            now: NaiveDateTime::default(),
            word_cache: tokenizes_words_independently(&tokenizer).then(HashMap::new),
            tokenizer,
        })
    }

    /// Sets the local time that the template's `strftime_now` reports. It is the start of 1970
    /// otherwise.
    #[must_use]
    pub const fn at_time(mut self, now: NaiveDateTime) -> Self {
        self.now = now;
        self
    }

    /// Selects the version of the front end, which is the current one otherwise.
    #[must_use]
    pub fn at_version(mut self, version: FrontendVersion) -> Self {
        if version < FrontendVersion::V2 {
            (self.tool_template, self.extra_tokens) = (None, BTreeMap::new());
        }
        if version < FrontendVersion::V3 {
            self.output_format = None;
        }
        self.version = version;
        self
    }

    /// Names the decoder to which the tokenizer belongs. An extended decoder has no older workers
    /// and no released results, so its text may be processed in ways that would change those.
    #[must_use]
    pub fn for_decoder(mut self, decoder: &Decoder) -> Self {
        self.is_extended = decoder.is_extended();
        self
    }

    #[must_use]
    pub const fn is_extended(&self) -> bool {
        self.is_extended
    }

    /// Returns the format of the model's output, if dedicated tokens mark its parts.
    #[must_use]
    pub const fn output_format(&self) -> Option<OutputFormat> {
        self.output_format
    }

    /// Returns the id of the added token with this text.
    #[must_use]
    pub fn added_id(&self, text: &str) -> Option<u32> {
        self.tokenizer.get_added_vocabulary().get_vocab().get(text).copied()
    }

    #[must_use]
    pub const fn version(&self) -> FrontendVersion {
        self.version
    }

    /// Returns the time that the template sees, if the template uses it.
    #[must_use]
    pub fn template_time(&self) -> Option<NaiveDateTime> {
        let mut sources = self.template.iter().chain(&self.tool_template);
        sources.any(|source| source.contains("strftime_now")).then_some(self.now)
    }

    #[must_use]
    pub const fn has_template(&self) -> bool {
        self.template.is_some()
    }

    /// Whether the model's template knows blocks of reasoning, so that its outputs may begin with one.
    #[must_use]
    pub fn reasons(&self) -> bool {
        let mut sources = self.template.iter().chain(&self.tool_template);
        self.version >= FrontendVersion::V2
            && sources
                .any(|source| source.contains(REASONING_OPEN) || source.contains(REASONING_CLOSE))
    }

    /// Compiles the model's chat template, or the plain template if it has none.
    ///
    /// # Errors
    /// Fails if the template is not valid in the supported Jinja dialect.
    pub fn template(&self) -> Result<ChatTemplate> {
        let extra = self.extra_tokens.iter().map(|(name, text)| (name.as_str(), text.as_str()));
        let standard = self.special_tokens.iter().map(|(name, text)| (*name, text.as_str()));
        ChatTemplate::new(
            self.template.as_deref().unwrap_or(PLAIN_TEMPLATE),
            self.tool_template.as_deref(),
            &extra.chain(standard).collect::<Vec<_>>(),
            self.now,
            self.version,
            TemplateTraits { format: self.output_format, is_extended: self.is_extended },
        )
    }

    /// Tokenizes a plain text for the model to continue. An empty text gives the token that starts
    /// a new example.
    ///
    /// # Errors
    /// Fails if the tokenizer fails on the text.
    pub fn encode_text(&mut self, text: &str) -> Result<Vec<u32>> {
        let mut ids: Vec<u32> =
            self.encode_with_offsets(text)?.into_iter().map(|(id, _)| id).collect();
        if !ids.starts_with(&self.prefix_ids) {
            ids.splice(..0, self.prefix_ids.iter().copied());
        }
        if ids.is_empty() {
            ids.extend(
                self.special_tokens
                    .first()
                    .and_then(|(_, special)| self.tokenizer.token_to_id(special)),
            );
        }
        Ok(ids)
    }

    /// Tokenizes a chat for the model to answer, and returns the phase in which the answer begins. This
    /// also adds the token with which the template ends answers to the EOS tokens.
    ///
    /// # Errors
    /// Fails if the template or the tokenizer fails on the chat.
    pub fn encode_chat(
        &mut self,
        chat: &[ChatMessage],
        settings: &TemplateSettings,
    ) -> Result<(Vec<u32>, ReasoningPhase)> {
        let template = self.template()?;
        self.add_answer_eos(&template);
        let chat = adaptation::for_format(self.output_format, chat.to_vec());
        let mut text = answers::prompt(&chat, &template.with_variables(&settings.variables))?;
        let phase = settings.begin_answer(self.output_format, self.reasons(), &mut text);
        Ok((self.encode_with_offsets(&text)?.into_iter().map(|(id, _)| id).collect(), phase))
    }

    /// Makes `generation_config.json` list every EOS token at which `generate` stops. Other
    /// programs stop only at the tokens in that file, and a base model often omits the one with
    /// which its template ends answers.
    pub fn save_eos_ids(&mut self, files: &mut ModelTextFiles) {
        if let Some(Ok(template)) = self.has_template().then(|| self.template()) {
            self.add_answer_eos(&template);
        }
        let parsed = |name: &str| files.get(name).and_then(|json| object(json).ok());
        // Without `generation_config.json`, `transformers` takes the generation settings from
        // `config.json`.
        let mut settings = parsed(GENERATION_CONFIG).unwrap_or_else(|| {
            let mut config = crate::config::with_text_entries(parsed(CONFIG).unwrap_or_default());
            config.retain(|name, _| {
                ["bos_token_id", "eos_token_id", "pad_token_id"].contains(&name.as_str())
            });
            config
        });
        let mut listed = ids(std::slice::from_ref(&settings), "eos_token");
        let before = listed.len();
        for end in &self.eos_ids {
            if !listed.contains(end) {
                listed.push(*end);
            }
        }
        if listed.len() > before {
            settings.insert("eos_token_id".to_owned(), listed.into());
            // This flag allows `transformers` to replace the settings with those of `config.json`.
            settings.remove("_from_model_config");
            files.insert(GENERATION_CONFIG.to_owned(), file_text(Value::Object(settings)));
        }
    }

    /// Adds the first special token that the template writes after an answer to the EOS tokens,
    /// and corrects them for the model's output format.
    pub(crate) fn add_answer_eos(&mut self, template: &ChatTemplate) {
        let behind = answers::answer_suffix(template)
            .and_then(|suffix| self.encode_with_offsets(&suffix).ok());
        let special =
            behind.into_iter().flatten().map(|(id, _)| id).find(|id| self.is_special(*id));
        self.eos_ids.extend(special);
        self.listed_eos_ids.extend(special);
        let Some(format) = self.output_format else { return };
        for text in format.markers().ends {
            let missing = self.added_id(text).filter(|id| !self.eos_ids.contains(id));
            self.eos_ids.extend(missing);
        }
        // Phi-3 ends its answers with the same text, so a GGUF file may list this token.
        let end = self.added_id(HARMONY_END).filter(|_| format == OutputFormat::Harmony);
        self.eos_ids.retain(|id| Some(*id) != end);
    }

    /// Returns the EOS tokens as workers of all releases find them. A grammar may end with these.
    #[must_use]
    pub fn listed_eos_ids(&self) -> &[u32] {
        &self.listed_eos_ids
    }

    /// Returns the ids of the end-of-sequence (EOS) tokens, at which generation stops.
    #[must_use]
    pub fn eos_ids(&self) -> &[u32] {
        &self.eos_ids
    }

    /// Decodes tokens into text, skipping special tokens. An incomplete character becomes U+FFFD.
    ///
    /// # Errors
    /// Fails if the tokenizer's decoder fails.
    pub fn decode(&self, ids: &[u32]) -> Result<String> {
        self.tokenizer.decode(ids, true).map_err(failed)
    }

    pub(crate) fn is_special(&self, id: u32) -> bool {
        let added = self.tokenizer.get_added_vocabulary().get_added_tokens_decoder();
        self.eos_ids.contains(&id) || added.get(&id).is_some_and(|token| token.special)
    }

    /// Tokenizes a text without adding special tokens, and returns each token with its end offset.
    /// Most words repeat, and looking them up in the cache is many times faster than running the
    /// tokenizer.
    pub(crate) fn encode_with_offsets(&mut self, text: &str) -> Result<Vec<TokenWithOffset>> {
        let (mut all, mut start) = (Vec::new(), 0);
        for piece in pieces(text, if self.word_cache.is_some() { 1 } else { PIECE_BYTES_MAX / 2 }) {
            let mut append = |tokens: &[TokenWithOffset]| {
                for (id, end) in tokens {
                    all.push((*id, start + end));
                }
            };
            if let Some(tokens) = self.word_cache.as_ref().and_then(|words| words.get(piece)) {
                append(tokens);
            } else {
                let encoding = self.tokenizer.encode(piece, false).map_err(failed)?;
                let ends = encoding.get_offsets().iter().map(|(_, end)| *end);
                let tokens: Vec<TokenWithOffset> =
                    encoding.get_ids().iter().copied().zip(ends).collect();
                append(&tokens);
                if let Some(words) = self
                    .word_cache
                    .as_mut()
                    .filter(|words| words.len() < WORDS_MAX && piece.len() <= WORD_BYTES_MAX)
                {
                    words.insert(piece.to_owned(), tokens);
                }
            }
            start += piece.len();
        }
        Ok(all)
    }
}

/// Parses `tokenizer.json`, and turns off its padding and truncation.
pub(crate) fn parse_tokenizer(files: &ModelTextFiles) -> Result<Tokenizer> {
    type BpeTokenizer = TokenizerImpl<
        BPE,
        NormalizerWrapper,
        PreTokenizerWrapper,
        PostProcessorWrapper,
        DecoderWrapper,
    >;
    let json = files.get(TOKENIZER).ok_or_else(|| {
        TextError::new(
            "it has no tokenizer.json: \
                 `AutoTokenizer.from_pretrained(NAME).save_pretrained(FOLDER)` writes one",
        )
    })?;
    // The general parser copies the vocabulary into several JSON trees to find the model's type.
    // Nearly all decoders use BPE, so that type is tried directly first.
    let mut tokenizer: Tokenizer = match serde_json::from_str::<BpeTokenizer>(json) {
        Ok(tokenizer) => tokenizer.into(),
        Err(_) => json.parse().map_err(failed)?,
    };
    tokenizer.with_padding(None).with_truncation(None).map_err(failed)?;
    Ok(tokenizer)
}

/// Returns a model's default chat template and its template for tools.
#[must_use]
pub fn chat_templates(files: &ModelTextFiles) -> [Option<String>; 2] {
    let config = files.get(TOKENIZER_CONFIG).and_then(|json| object(json).ok());
    templates(files, config.as_slice())
}

/// Stores a model's template for tools, together with its default template, in the list of named
/// templates in `tokenizer_config.json`. `transformers` reads that form too, and the model's files
/// then need no subdirectory in jobs, proofs and training results.
///
/// # Errors
/// Fails if `tokenizer_config.json` is damaged.
pub fn add_tool_template(files: &mut ModelTextFiles, source: &str) -> Result<()> {
    let mut config = object(files.get(TOKENIZER_CONFIG).map_or("{}", String::as_str))
        .map_err(|error| TextError::new(format!("{TOKENIZER_CONFIG}: {error}")))?;
    let [default, _] = chat_templates(files);
    let default = default.map(|template| json!({ "name": "default", "template": template }));
    let named = default.into_iter().chain([json!({ "name": "tool_use", "template": source })]);
    config.insert("chat_template".to_owned(), named.collect());
    files.insert(TOKENIZER_CONFIG.to_owned(), file_text(Value::Object(config)));
    files.remove(TEMPLATE);
    Ok(())
}

/// Stores the template from the text of [`PROCESSOR_TEMPLATE`] as the model's chat template, unless
/// the model has one already.
///
/// # Errors
/// Fails if the text is needed, and is not a JSON object.
pub fn add_processor_template(files: &mut ModelTextFiles, json: &str) -> Result<()> {
    if chat_templates(files)[0].is_none() {
        let config = object(json)
            .map_err(|error| TextError::new(format!("{PROCESSOR_TEMPLATE}: {error}")))?;
        let [template, _] = templates(files, &[config]);
        files.extend(template.map(|template| (TEMPLATE.to_owned(), template)));
    }
    Ok(())
}

/// Selects the default template and the one for tools. As in `transformers`, a template file hides
/// all templates of the config.
fn templates(files: &ModelTextFiles, settings: &[Map<String, Value>]) -> [Option<String>; 2] {
    if let Some(template) = files.get(TEMPLATE) {
        return [Some(template.clone()), None];
    }
    let default = values(settings, "chat_template").find_map(|template| {
        if template["name"] == "default" { &template["template"] } else { template }.as_str()
    });
    let tool_use = values(settings, "chat_template").find(|entry| entry["name"] == "tool_use");
    [default, tool_use.and_then(|entry| entry["template"].as_str())]
        .map(|source| source.map(str::to_owned))
}

/// Returns the special tokens that the tokenizer's configs name. The first config takes precedence.
fn named_tokens(configs: &[Map<String, Value>]) -> BTreeMap<String, String> {
    let entries = configs.iter().rev().flat_map(|config| {
        let extra = config.get("extra_special_tokens").and_then(Value::as_object);
        config
            .iter()
            .filter(|(name, _)| name.ends_with("_token"))
            .chain(extra.into_iter().flatten())
    });
    let text = |token: &Value| token.get("content").unwrap_or(token).as_str().map(str::to_owned);
    entries.filter_map(|(name, token)| Some((name.clone(), text(token)?))).collect()
}

/// Changes the tokenizer class so that `transformers` uses `tokenizer.json` unchanged, as this
/// crate does. For the GPT-2 class, version 5 builds GPT-2's own pipeline instead, and so loses the
/// step by which SmolLM2 splits off digits.
pub fn pin_class(files: &mut ModelTextFiles) {
    let parsed = |name: &str| {
        files.get(name).and_then(|json| json.parse::<Value>().ok()).unwrap_or_default()
    };
    let mut config = parsed(TOKENIZER_CONFIG);
    let rebuilt =
        config["tokenizer_class"].as_str().is_some_and(|class| class.starts_with("GPT2Tokenizer"));
    if rebuilt && parsed(TOKENIZER)["pre_tokenizer"]["type"] == "Sequence" {
        config["tokenizer_class"] = "PreTrainedTokenizerFast".into();
        config["model_input_names"] = ["input_ids", "attention_mask"].into();
        files.insert(TOKENIZER_CONFIG.to_owned(), file_text(config));
    }
}

/// Splits a text into pieces of at least `bytes_min` bytes, before a space that follows a visible
/// character. GPT-2's pre-tokenizer always splits there.
pub(crate) fn pieces(mut text: &str, bytes_min: usize) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (bytes, mut end) = (text.as_bytes(), bytes_min.min(text.len()));
        while end < bytes.len() {
            let between_words = bytes[end] == b' ' && !text[..end].ends_with(char::is_whitespace);
            if between_words || (end >= PIECE_BYTES_MAX && text.is_char_boundary(end)) {
                break;
            }
            end += 1;
        }
        let piece;
        (piece, text) = text.split_at(end);
        (end > 0).then_some(piece)
    })
}

/// Whether each of the [`pieces`] of a text has the same tokens on its own as within the text.
fn tokenizes_words_independently(tokenizer: &Tokenizer) -> bool {
    let steps = match tokenizer.get_pre_tokenizer() {
        Some(PreTokenizerWrapper::Sequence(steps)) => steps.as_ref(),
        step => step.map(std::slice::from_ref).unwrap_or_default(),
    };
    let ([PreTokenizerWrapper::ByteLevel(bytes)]
    | [PreTokenizerWrapper::Digits(_), PreTokenizerWrapper::ByteLevel(bytes)]) = steps
    else {
        return false;
    };
    let mut added = tokenizer.get_added_vocabulary().get_added_tokens_decoder().values();
    bytes.use_regex
        && !bytes.add_prefix_space
        && tokenizer.get_normalizer().is_none()
        && added.all(|token| !token.rstrip && !token.content.contains(' '))
}

/// Iterates over the values that the config files have under `name`, flattening lists.
fn values<'a>(
    settings: &'a [Map<String, Value>],
    name: &'a str,
) -> impl Iterator<Item = &'a Value> {
    let configured = settings.iter().filter_map(move |file| file.get(name));
    configured.flat_map(|value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice))
}

fn ids(settings: &[Map<String, Value>], special: &str) -> Vec<u32> {
    values(settings, &format!("{special}_id"))
        .filter_map(|id| id.as_u64()?.try_into().ok())
        .collect()
}

pub(crate) fn failed(error: tokenizers::Error) -> TextError {
    TextError::new(format!("{TOKENIZER}: {}", quoted(&error.to_string())))
}
