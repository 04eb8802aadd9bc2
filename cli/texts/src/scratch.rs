//! Builds a model for training from scratch: a tokenizer trained on the text, and a small
//! Llama-style decoder sized to it.

use crate::{
    config::DEFAULT_ROPE_THETA,
    entries::file_text,
    error::{Result, TextError},
    records::{Passage, TextRecord},
    tokenizer::{ModelTextFiles, TOKENIZER, TOKENIZER_CONFIG, failed, pieces},
};
use matrixai_protocol::language::{Decoder, E12, Family};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use tokenizers::{
    AddedToken, Model as _, OffsetReferential, OffsetType, PreTokenizedString, PreTokenizer as _,
    models::bpe::{BPE, BpeTrainer},
    pre_tokenizers::byte_level::ByteLevel,
};

/// The special token that serves as both BOS and EOS for every example.
const EOS_TOKEN: &str = "<|endoftext|>";
pub const EOS_ID: u32 = 0;
/// The minimum vocabulary size: the EOS token and all 256 bytes, so that any text can be encoded.
pub const VOCABULARY_MIN: u32 = 257;
/// The default vocabulary has one token per this many bytes of text, within `VOCABULARY_BOUNDS`,
/// because each token adds cost to every step.
const BYTES_PER_TOKEN: usize = 512;
const VOCABULARY_BOUNDS: [usize; 2] = [512, 8192];
/// The maximum number of distinct words that the tokenizer is trained on. Their length is also
/// limited, because BPE merging is quadratic in it.
const WORDS_MAX: usize = 1 << 18;
const WORD_CHARS_MAX: usize = 128;
/// The default model sizes, as (minimum number of training tokens, layers, width).
const SIZES: [(u64, u32, u32); 3] = [(0, 3, 128), (2_000_000, 4, 256), (16_000_000, 6, 384)];
const HEAD_WIDTH: u32 = 32;

/// The model dimensions that the user specified.
#[derive(Debug, Clone, Copy, Default)]
pub struct ModelSizeOptions {
    pub layers: Option<u32>,
    pub width: Option<u32>,
    pub heads: Option<u32>,
    pub inner: Option<u32>,
}

/// Trains a byte-level BPE tokenizer (Sennrich et al., arXiv 1508.07909) with at most `vocabulary`
/// tokens, and returns its files and vocabulary size. The result is deterministic.
///
/// # Errors
/// Fails if the `tokenizers` library fails.
pub fn tokenizer(records: &[TextRecord], vocabulary: Option<u32>) -> Result<(ModelTextFiles, u32)> {
    let (words, bytes) = words(records)?;
    let limit = vocabulary.map_or(
        (bytes / BYTES_PER_TOKEN).clamp(VOCABULARY_BOUNDS[0], VOCABULARY_BOUNDS[1]),
        |limit| limit as usize,
    );
    let whole: BTreeSet<String> =
        ByteLevel::alphabet().into_iter().map(String::from).chain(words.keys().cloned()).collect();
    let (model, size) = if whole.len() < limit {
        // If every word can have its own token, the intermediate tokens of BPE merges would be
        // wasted.
        let tokens = [EOS_TOKEN.to_owned()].into_iter().chain(whole);
        let vocab: Map<String, Value> = tokens.zip((EOS_ID..).map(Value::from)).collect();
        (json!({ "type": "BPE", "ignore_merges": true, "vocab": vocab, "merges": [] }), vocab.len())
    } else {
        let merged = merged(&words, limit)?;
        (serde_json::to_value(&merged).map_err(TextError::new)?, merged.get_vocab_size())
    };
    let byte_level = json!({ "type": "ByteLevel", "add_prefix_space": false, "trim_offsets": false, "use_regex": true });
    let eos = json!({ "SpecialToken": { "id": EOS_TOKEN, "type_id": 0 } });
    let text = |id: &str| json!({ "Sequence": { "id": id, "type_id": 0 } });
    let tokenizer = json!({
        "version": "1.0", "truncation": null, "padding": null, "normalizer": null,
        "added_tokens": [
            { "id": EOS_ID, "content": EOS_TOKEN, "special": true, "single_word": false, "lstrip": false, "rstrip": false, "normalized": false }
        ],
        "pre_tokenizer": byte_level,
        "model": model,
        "post_processor": {
            "type": "TemplateProcessing", "single": [eos, text("A")], "pair": [eos, text("A"), eos, text("B")],
            "special_tokens": { EOS_TOKEN: { "id": EOS_TOKEN, "ids": [EOS_ID], "tokens": [EOS_TOKEN] } },
        },
        "decoder": byte_level,
    });
    let config = json!({
        "tokenizer_class": "PreTrainedTokenizerFast", "bos_token": EOS_TOKEN, "eos_token": EOS_TOKEN, "pad_token": EOS_TOKEN,
        "clean_up_tokenization_spaces": false, "model_input_names": ["input_ids", "attention_mask"],
    });
    let files = [(TOKENIZER, tokenizer), (TOKENIZER_CONFIG, config)];
    Ok((
        files.into_iter().map(|(name, json)| (name.to_owned(), file_text(json))).collect(),
        size as u32,
    ))
}

/// Chooses the decoder architecture for a dataset of `tokens` tokens.
///
/// # Errors
/// Fails if the options are out of range or inconsistent.
pub fn decoder(
    options: ModelSizeOptions,
    tokens: u64,
    vocabulary: u32,
    positions: u32,
) -> Result<Decoder> {
    let (_, layers, width) =
        SIZES.into_iter().rfind(|(from, ..)| tokens >= *from).unwrap_or(SIZES[0]);
    let width = options.width.unwrap_or(width);
    // RoPE rotates pairs of elements, so the head dimension must be even.
    let fit = |heads: &u32| u64::from(width).is_multiple_of(2 * u64::from(*heads));
    let heads =
        options.heads.or_else(|| (1..=(width / HEAD_WIDTH).min(64)).rfind(fit)).unwrap_or(1);
    if !fit(&heads) {
        return Err(TextError::new(format!(
            "the width ({width}) must be a multiple of twice the heads ({heads})"
        )));
    }
    let decoder = Decoder {
        family: Family::Llama,
        vocabulary,
        positions,
        width,
        layers: options.layers.unwrap_or(layers),
        heads,
        key_heads: heads,
        head_width: width / heads.max(1),
        // 8/3 of the width gives SwiGLU's three matrices the size of GPT-2's two (Shazeer, arXiv
        // 2002.05202).
        inner: options.inner.unwrap_or(width.div_ceil(3).saturating_mul(8)),
        norm_epsilon_e12: E12 / 1_000_000,
        rotary_base: DEFAULT_ROPE_THETA,
        biased: Vec::new(),
        tied: true,
        features: Default::default(),
    };
    decoder.validate().map_err(TextError::new)?;
    Ok(decoder)
}

/// Returns the frequency of each word, in the tokenizer's byte-level alphabet, and the total size
/// of the texts in bytes.
fn words(records: &[TextRecord]) -> Result<(BTreeMap<String, u64>, usize)> {
    let (mut spaced, mut bytes) = (HashMap::<String, u64>::new(), 0);
    let mut count = |text: &str| {
        bytes += text.len();
        for piece in pieces(text, 1) {
            if let Some(count) = spaced.get_mut(piece) {
                *count += 1;
            } else if spaced.len() < WORDS_MAX {
                *spaced.entry(piece.chars().take(WORD_CHARS_MAX).collect()).or_default() += 1;
            }
        }
    };
    for record in records {
        match &record.passage {
            Passage::Prose(text) | Passage::Text(text) => count(text),
            Passage::Continuation { prompt, answer } => count(&format!("{prompt}{answer}")),
            Passage::Chat(chat) => {
                // The tokenizer's word counts include the role prefixes that the plain chat
                // template writes.
                count("User:\nAssistant:");
                chat.messages.iter().for_each(|message| count(&format!(" {}", message.content)));
            }
        }
    }
    let mut words = BTreeMap::new();
    for (piece, count) in spaced {
        let mut parts = PreTokenizedString::from(piece.as_str());
        ByteLevel::new(false, false, true).pre_tokenize(&mut parts).map_err(failed)?;
        for (word, ..) in parts.get_splits(OffsetReferential::Normalized, OffsetType::Byte) {
            *words.entry(word.to_owned()).or_default() += count;
        }
    }
    Ok((words, bytes))
}

fn merged(words: &BTreeMap<String, u64>, vocabulary: usize) -> Result<BPE> {
    // Parallelism is disabled because the library's thread pool would outlive this call.
    tokenizers::parallelism::set_parallelism(false);
    let trainer = BpeTrainer::builder()
        .vocab_size(vocabulary)
        .min_frequency(2)
        .show_progress(false)
        .special_tokens(vec![AddedToken::from(EOS_TOKEN, true)])
        .initial_alphabet(ByteLevel::alphabet().into_iter().collect());
    let (counts, mut model) =
        (words.iter().map(|(word, count)| (word.into(), *count)).collect(), BPE::default());
    trainer.build().do_train(&counts, &mut model).map_err(failed)?;
    Ok(model)
}
