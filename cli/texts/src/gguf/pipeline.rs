//! The steps around BPE. A GGUF file records only a name for them, so each supported name is mapped
//! to the steps in the `tokenizer.json` of the models that use it.

use crate::error::{Result, TextError, quoted};
use matrixai_model::{families::GgufArchitecture, gguf::GgufMetadata};
use serde_json::{Value, json};

/// The character with which SentencePiece writes a space.
const SPACE_MARK: &str = "\u{2581}";
const CONTRACTION: &str = "(?i:'s|'t|'re|'ve|'m|'ll|'d)";
/// The optional character, usually a space, that belongs to the word after it.
const WORD_PREFIX: &str = r"[^\r\n\p{L}\p{N}]?";
const UPPER_CASE: &str = r"[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]";
const LOWER_CASE: &str = r"[\p{Ll}\p{Lm}\p{Lo}\p{M}]";
const WHITESPACE: &str = r"\s*[\r\n]+|\s+(?!\S)|\s+";
const ADVICE: &str = "use the model's safetensors files, which come with a tokenizer.json";

#[derive(Debug, Default)]
pub(super) struct Pipeline {
    pub(super) normalizer: Value,
    pub(super) pre_tokenizer: Value,
    pub(super) decoder: Value,
    /// Whether the tokenizer is SentencePiece BPE with byte fallback instead of byte-level BPE.
    pub(super) is_sentencepiece: bool,
    /// Whether the merges follow from the scores of the tokens, instead of being listed.
    pub(super) merges_by_score: bool,
    /// Whether a word that is itself a token is used without applying the merges.
    pub(super) ignores_merges: bool,
    /// Whether a text starts with the BOS token if the file does not say.
    pub(super) adds_bos: bool,
    markers_strip_space: bool,
}

impl Pipeline {
    /// Returns `None` if the file has no tokenizer.
    pub(super) fn of(
        metadata: &GgufMetadata<'_>,
        architecture: &GgufArchitecture,
    ) -> Result<Option<Self>> {
        match metadata.text("tokenizer.ggml.model")? {
            None | Some("none" | "no_vocab") => Ok(None),
            Some("llama") => Ok(Some(Self {
                merges_by_score: true,
                markers_strip_space: architecture.markers_strip_space,
                ..Self::sentencepiece(metadata, true)?
            })),
            Some("gemma4") => Self::sentencepiece(metadata, false).map(Some),
            Some("gpt2") => {
                Self::byte_level(metadata.text("tokenizer.ggml.pre")?.unwrap_or("default"))
                    .map(Some)
            }
            Some(other) => Err(TextError::new(format!(
                "its tokenizer `{}` is not supported, only `gpt2`, `llama` and `gemma4` are: \
                 {ADVICE}",
                quoted(other)
            ))),
        }
    }

    /// Whether this added token absorbs the whitespace after it, as Phi-3's role markers do.
    pub(super) fn strips_space_after(&self, token: &str) -> bool {
        self.markers_strip_space && !["<unk>", "<s>", "<|endoftext|>"].contains(&token)
    }

    /// `adds_space` tells whether a text starts with a space if the file does not say.
    fn sentencepiece(metadata: &GgufMetadata<'_>, adds_space: bool) -> Result<Self> {
        let replace =
            |from, to| json!({ "type": "Replace", "pattern": { "String": from }, "content": to });
        let mut normalizers = vec![replace(" ", SPACE_MARK)];
        let mut decoders = vec![
            replace(SPACE_MARK, " "),
            json!({ "type": "ByteFallback" }),
            json!({ "type": "Fuse" }),
        ];
        if metadata.flag("tokenizer.ggml.add_space_prefix")?.unwrap_or(adds_space) {
            normalizers.insert(0, json!({ "type": "Prepend", "prepend": SPACE_MARK }));
            decoders.push(json!({ "type": "Strip", "content": " ", "start": 1, "stop": 0 }));
        }
        Ok(Self {
            normalizer: json!({ "type": "Sequence", "normalizers": normalizers }),
            decoder: json!({ "type": "Sequence", "decoders": decoders }),
            is_sentencepiece: true,
            adds_bos: true,
            ..Self::default()
        })
    }

    fn byte_level(name: &str) -> Result<Self> {
        let bytes = |splits_words: bool| {
            json!({
                "type": "ByteLevel", "add_prefix_space": false, "trim_offsets": false,
                "use_regex": splits_words,
            })
        };
        let sequence = |steps: [Value; 2]| json!({ "type": "Sequence", "pretokenizers": steps });
        // The patterns differ in their words, in the number of digits that stay together, in the
        // characters that may follow punctuation, and in what does not count as punctuation.
        let split_with = |words: &str, digits: &str, trailing: &str, letters: &str| {
            let pattern = format!(
                r"{words}|\p{{N}}{digits}| ?[^\s{letters}\p{{N}}]+[{trailing}]*|{WHITESPACE}"
            );
            let step = json!({
                "type": "Split", "pattern": { "Regex": pattern }, "behavior": "Isolated",
                "invert": false,
            });
            sequence([step, bytes(false)])
        };
        let split = |words: &str, digits: &str, trailing: &str| {
            split_with(words, digits, trailing, r"\p{L}")
        };
        let words = format!(r"{CONTRACTION}|{WORD_PREFIX}\p{{L}}+");
        let cased_words = |suffix: &str| {
            format!(
                "{WORD_PREFIX}{UPPER_CASE}*{LOWER_CASE}+{suffix}|\
                 {WORD_PREFIX}{UPPER_CASE}+{LOWER_CASE}*{suffix}"
            )
        };
        let mut pipeline = Self { decoder: bytes(true), ..Self::default() };
        pipeline.pre_tokenizer = match name {
            "gpt-2" => bytes(true),
            "smollm" => {
                sequence([json!({ "type": "Digits", "individual_digits": true }), bytes(true)])
            }
            "llama-bpe" | "llama3" | "llama-v3" => {
                (pipeline.ignores_merges, pipeline.adds_bos) = (true, true);
                split(&words, "{1,3}", r"\r\n")
            }
            // These names are given to Llama 3's pattern when no BOS token is added.
            "smaug-bpe" | "dbrx" => split(&words, "{1,3}", r"\r\n"),
            "qwen2" | "deepseek-r1-qwen" => {
                pipeline.normalizer = json!({ "type": "NFC" });
                split(&words, "", r"\r\n")
            }
            // Unlike Qwen2, Qwen3.5 keeps combining marks in their words.
            "qwen35" => {
                pipeline.normalizer = json!({ "type": "NFC" });
                let letters = r"\p{L}\p{M}";
                split_with(
                    &format!("{CONTRACTION}|{WORD_PREFIX}[{letters}]+"),
                    "",
                    r"\r\n",
                    letters,
                )
            }
            "tekken" => {
                (pipeline.ignores_merges, pipeline.adds_bos) = (true, true);
                split(&cased_words(""), "", r"\r\n/")
            }
            "gpt-4o" => split(&cased_words(&format!("{CONTRACTION}?")), "{1,3}", r"\r\n/"),
            other => {
                return Err(TextError::new(format!(
                    "its pre-tokenizer `{}` is not supported, only those of GPT-2, GPT-4o, Llama \
                     3, \
                     Qwen2, Qwen3.5, SmolLM and Tekken are: {ADVICE}",
                    quoted(other)
                )));
            }
        };
        Ok(pipeline)
    }
}
