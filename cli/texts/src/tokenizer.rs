//! A model's tokenizer with what the other files of its folder say about it: its marks and its chat template.

use crate::{
    answers,
    entries::object,
    fault::{Result, TextFault, quoted},
    records::ChatMessage,
    template::ChatTemplate,
};
use chrono::NaiveDateTime;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, HashMap};
use tokenizers::{PostProcessorWrapper, PreTokenizerWrapper, Tokenizer};

pub const CONFIG: &str = "config.json";
pub const GENERATION_CONFIG: &str = "generation_config.json";
pub const TOKENIZER: &str = "tokenizer.json";
pub const TOKENIZER_CONFIG: &str = "tokenizer_config.json";
pub const SPECIAL_TOKENS: &str = "special_tokens_map.json";
pub const TEMPLATE: &str = "chat_template.jinja";

/// Text that is tokenized at once, bytes: each takes some hundred bytes of memory meanwhile.
const PIECE_BYTES_MAX: usize = 1 << 20;
/// Words whose tokens are remembered, and the longest of them, bytes.
const WORDS_MAX: usize = 1 << 19;
const WORD_BYTES_MAX: usize = 64;

/// The small files of a model's folder by their names.
pub type FolderTexts = BTreeMap<String, String>;

/// A token, and the byte of the text at which it ends.
pub(crate) type Placed = (u32, usize);

#[derive(Debug)]
pub struct ModelTokenizer {
    tokenizer: Tokenizer,
    /// What the tokenizer puts before a text that is no chat.
    opening: Vec<u32>,
    /// Such as `eos_token`, with their texts.
    marks: Vec<(&'static str, String)>,
    /// Tokens at which a text is over; examples end with the first.
    ends: Vec<u32>,
    template: Option<String>,
    /// The local time that the template sees.
    now: NaiveDateTime,
    /// The tokens of words that have occurred; none if a word's tokens may depend on its neighbours.
    words: Option<HashMap<String, Vec<Placed>>>,
}

impl ModelTokenizer {
    /// # Errors
    /// Names the file that is missing or damaged.
    pub fn new(files: &FolderTexts) -> Result<Self> {
        let json = files.get(TOKENIZER).ok_or_else(|| {
            TextFault::new(
                "it has no tokenizer.json: `AutoTokenizer.from_pretrained(NAME).save_pretrained(FOLDER)` writes one",
            )
        })?;
        let mut tokenizer: Tokenizer = json.parse().map_err(failed)?;
        tokenizer.with_padding(None).with_truncation(None).map_err(failed)?;
        let framed = tokenizer.encode("a", true).map_err(failed)?;
        let opening = framed.get_special_tokens_mask().iter().take_while(|special| **special == 1).count();
        // It would also take spaces off the tokens' places.
        tokenizer.with_post_processor(None::<PostProcessorWrapper>);

        let parsed = |name: &str| match files.get(name) {
            Some(json) => object(json).map_err(|fault| TextFault::new(format!("{name}: {fault}"))),
            None => Ok(Map::new()),
        };
        let settings =
            [parsed(TOKENIZER_CONFIG)?, parsed(SPECIAL_TOKENS)?, parsed(GENERATION_CONFIG)?, parsed(CONFIG)?];
        let mark = |name: &'static str| {
            let said = values(&settings, name).find_map(|mark| mark.get("content").unwrap_or(mark).as_str());
            let numbered = || ids(&settings, name).into_iter().find_map(|id| tokenizer.id_to_token(id));
            Some((name, said.map(str::to_owned).or_else(numbered)?))
        };
        let end = mark("eos_token").and_then(|(_, mark)| tokenizer.token_to_id(&mark));
        // Of several templates, the one that is called so.
        let template = values(&settings, "chat_template")
            .find_map(|template| if template["name"] == "default" { &template["template"] } else { template }.as_str());
        Ok(Self {
            opening: framed.get_ids()[..opening].to_vec(),
            marks: ["bos_token", "eos_token", "pad_token", "unk_token"].into_iter().filter_map(mark).collect(),
            ends: end
                .into_iter()
                .chain(ids(&settings, "eos_token"))
                .filter(|id| tokenizer.id_to_token(*id).is_some())
                .collect(),
            template: files.get(TEMPLATE).map(String::as_str).or(template).map(str::to_owned),
            now: NaiveDateTime::default(),
            words: keeps_words_apart(&tokenizer).then(HashMap::new),
            tokenizer,
        })
    }

    /// Sets the local time that the template's `strftime_now` reports. It is the start of 1970 otherwise.
    #[must_use]
    pub const fn at_time(mut self, now: NaiveDateTime) -> Self {
        self.now = now;
        self
    }

    /// The time that the template sees, if it asks for one.
    #[must_use]
    pub fn template_time(&self) -> Option<NaiveDateTime> {
        self.template.as_ref().filter(|source| source.contains("strftime_now")).map(|_| self.now)
    }

    #[must_use]
    pub const fn has_template(&self) -> bool {
        self.template.is_some()
    }

    /// The model's own chat template, or else the plain one.
    ///
    /// # Errors
    /// It is no Jinja that is known here.
    pub fn template(&self) -> Result<ChatTemplate> {
        ChatTemplate::new(self.template.as_deref().unwrap_or(crate::template::PLAIN_TEMPLATE), &self.marks, self.now)
    }

    /// The tokens of a text that the model shall continue; those of an empty one begin a new example.
    ///
    /// # Errors
    /// The tokenizer fails on it.
    pub fn beginning(&mut self, text: &str) -> Result<Vec<u32>> {
        let mut ids: Vec<u32> = self.placed(text)?.into_iter().map(|(id, _)| id).collect();
        if !ids.starts_with(&self.opening) {
            ids.splice(..0, self.opening.iter().copied());
        }
        if ids.is_empty() {
            ids.extend(self.marks.first().and_then(|(_, mark)| self.tokenizer.token_to_id(mark)));
        }
        Ok(ids)
    }

    /// The tokens of a chat that the model shall answer. From then on the mark with which the template ends answers is an end, too.
    ///
    /// # Errors
    /// The template or the tokenizer fails on it.
    pub fn question(&mut self, chat: &[ChatMessage]) -> Result<Vec<u32>> {
        let template = self.template()?;
        self.add_answer_end(&template);
        let text = answers::prompt(chat, &template)?;
        Ok(self.placed(&text)?.into_iter().map(|(id, _)| id).collect())
    }

    /// Makes the folder's `generation_config.json` list every token at which `generate` stops. Other programs stop only at the tokens
    /// in that file, and a base model often omits the one with which its template ends answers.
    pub fn save_ends(&mut self, files: &mut FolderTexts) {
        if let Some(Ok(template)) = self.has_template().then(|| self.template()) {
            self.add_answer_end(&template);
        }
        let parsed = |name: &str| files.get(name).and_then(|json| object(json).ok());
        // Without the file, `transformers` takes these settings from `config.json`.
        let mut settings = parsed(GENERATION_CONFIG).unwrap_or_else(|| {
            let mut config = parsed(CONFIG).unwrap_or_default();
            config.retain(|name, _| ["bos_token_id", "eos_token_id", "pad_token_id"].contains(&name.as_str()));
            config
        });
        let mut listed = ids(std::slice::from_ref(&settings), "eos_token");
        let before = listed.len();
        for end in &self.ends {
            if !listed.contains(end) {
                listed.push(*end);
            }
        }
        if listed.len() > before {
            settings.insert("eos_token_id".to_owned(), listed.into());
            // This flag allows `transformers` to replace the settings with those of `config.json`.
            settings.remove("_from_model_config");
            files.insert(GENERATION_CONFIG.to_owned(), format!("{:#}\n", Value::Object(settings)));
        }
    }

    /// Adds the first special token that the template writes after an answer to the end tokens.
    fn add_answer_end(&mut self, template: &ChatTemplate) {
        let behind = answers::answer_suffix(template).and_then(|suffix| self.placed(&suffix).ok());
        let mark = behind.into_iter().flatten().map(|(id, _)| id).find(|id| self.is_mark(*id));
        self.ends.extend(mark);
    }

    /// Tokens at which a text is over.
    #[must_use]
    pub fn ends(&self) -> &[u32] {
        &self.ends
    }

    /// The text of tokens, without marks. A character of which only a part has come is U+FFFD.
    ///
    /// # Errors
    /// The tokenizer's decoder fails.
    pub fn text(&self, ids: &[u32]) -> Result<String> {
        self.tokenizer.decode(ids, true).map_err(failed)
    }

    pub(crate) fn is_mark(&self, id: u32) -> bool {
        let added = self.tokenizer.get_added_vocabulary().get_added_tokens_decoder();
        self.ends.contains(&id) || added.get(&id).is_some_and(|token| token.special)
    }

    /// The tokens of a text as it stands. Most words repeat, and looking them up is many times quicker than the tokenizer.
    pub(crate) fn placed(&mut self, text: &str) -> Result<Vec<Placed>> {
        let (mut all, mut start) = (Vec::new(), 0);
        for piece in pieces(text, if self.words.is_some() { 1 } else { PIECE_BYTES_MAX / 2 }) {
            let mut append = |tokens: &[Placed]| {
                for (id, end) in tokens {
                    all.push((*id, start + end));
                }
            };
            if let Some(tokens) = self.words.as_ref().and_then(|words| words.get(piece)) {
                append(tokens);
            } else {
                let encoding = self.tokenizer.encode(piece, false).map_err(failed)?;
                let ends = encoding.get_offsets().iter().map(|(_, end)| *end);
                let tokens: Vec<Placed> = encoding.get_ids().iter().copied().zip(ends).collect();
                append(&tokens);
                if let Some(words) =
                    self.words.as_mut().filter(|words| words.len() < WORDS_MAX && piece.len() <= WORD_BYTES_MAX)
                {
                    words.insert(piece.to_owned(), tokens);
                }
            }
            start += piece.len();
        }
        Ok(all)
    }
}

/// Has `transformers` read `tokenizer.json` as it stands, as it is read here. For GPT-2's class its version 5 builds GPT-2's own steps
/// instead, and so loses the one by which SmolLM2 splits digits off.
pub fn pin_class(files: &mut FolderTexts) {
    let parsed = |name: &str| files.get(name).and_then(|json| json.parse::<Value>().ok()).unwrap_or_default();
    let mut config = parsed(TOKENIZER_CONFIG);
    let rebuilt = config["tokenizer_class"].as_str().is_some_and(|class| class.starts_with("GPT2Tokenizer"));
    if rebuilt && parsed(TOKENIZER)["pre_tokenizer"]["type"] == "Sequence" {
        config["tokenizer_class"] = "PreTrainedTokenizerFast".into();
        config["model_input_names"] = ["input_ids", "attention_mask"].into();
        files.insert(TOKENIZER_CONFIG.to_owned(), format!("{config:#}\n"));
    }
}

/// A text in pieces of at least `bytes_min`, cut before a space that follows a visible character: GPT-2's pattern always cuts there.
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

/// Whether [`pieces`] have the same tokens by themselves as within their text.
fn keeps_words_apart(tokenizer: &Tokenizer) -> bool {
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

/// What the files say under a name, lists spread out.
fn values<'a>(settings: &'a [Map<String, Value>], name: &'a str) -> impl Iterator<Item = &'a Value> {
    let said = settings.iter().filter_map(move |file| file.get(name));
    said.flat_map(|value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice))
}

fn ids(settings: &[Map<String, Value>], mark: &str) -> Vec<u32> {
    values(settings, &format!("{mark}_id")).filter_map(|id| id.as_u64()?.try_into().ok()).collect()
}

pub(crate) fn failed(error: tokenizers::Error) -> TextFault {
    TextFault::new(format!("{TOKENIZER}: {}", quoted(&error.to_string())))
}
