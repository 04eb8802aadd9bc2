//! A model for a text that has none: a tokenizer made from the text, and a small decoder of Llama's kind sized to it.

use crate::{
    config::ROTARY_BASE,
    fault::{Result, TextFault},
    records::{Passage, TextRecord},
    tokenizer::{FolderTexts, TOKENIZER, TOKENIZER_CONFIG, failed, pieces},
};
use matrixai_protocol::language::{Decoder, E12, Family};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use tokenizers::{
    AddedToken, Model as _, OffsetReferential, OffsetType, PreTokenizedString, PreTokenizer as _,
    models::bpe::{BPE, BpeTrainer},
    pre_tokenizers::byte_level::ByteLevel,
};

/// The token before and behind every example.
const MARK: &str = "<|endoftext|>";
pub const MARK_ID: u32 = 0;
/// The mark, and every byte: any text can be written.
pub const VOCABULARY_MIN: u32 = 257;
/// By default a vocabulary has a token for so many bytes of text, within bounds: each costs time at every step.
const BYTES_A_TOKEN: usize = 512;
const VOCABULARIES: [usize; 2] = [512, 8192];
/// Different words that a tokenizer learns from, and the characters of each: merging takes the square of a word's length.
const WORDS_MAX: usize = 1 << 18;
const WORD_CHARS_MAX: usize = 128;
/// Layers and width from so many tokens of text on.
const SIZES: [(u64, u32, u32); 3] = [(0, 3, 128), (2_000_000, 4, 256), (16_000_000, 6, 384)];
const HEAD_WIDTH: u32 = 32;

/// What somebody has said of the model's size.
#[derive(Debug, Clone, Copy, Default)]
pub struct SizeWishes {
    pub layers: Option<u32>,
    pub width: Option<u32>,
    pub heads: Option<u32>,
    pub inner: Option<u32>,
}

/// A byte-level BPE (Sennrich et al., arXiv 1508.07909) of at most `vocabulary` tokens: its files, and how many it has. The same records
/// give the same bytes.
///
/// # Errors
/// The tokenizer's library fails.
pub fn tokenizer(records: &[TextRecord], vocabulary: Option<u32>) -> Result<(FolderTexts, u32)> {
    let (words, bytes) = words(records)?;
    let most = vocabulary.map_or((bytes / BYTES_A_TOKEN).clamp(VOCABULARIES[0], VOCABULARIES[1]), |most| most as usize);
    let whole: BTreeSet<String> =
        ByteLevel::alphabet().into_iter().map(String::from).chain(words.keys().cloned()).collect();
    let (model, size) = if whole.len() < most {
        // Where every word can have a token, the parts that merges would build it from are ballast.
        let tokens = [MARK.to_owned()].into_iter().chain(whole);
        let vocab: Map<String, Value> = tokens.zip((MARK_ID..).map(Value::from)).collect();
        (json!({ "type": "BPE", "ignore_merges": true, "vocab": vocab, "merges": [] }), vocab.len())
    } else {
        let merged = merged(&words, most)?;
        (serde_json::to_value(&merged).map_err(TextFault::new)?, merged.get_vocab_size())
    };
    let byte_level =
        json!({ "type": "ByteLevel", "add_prefix_space": false, "trim_offsets": false, "use_regex": true });
    let mark = json!({ "SpecialToken": { "id": MARK, "type_id": 0 } });
    let text = |id: &str| json!({ "Sequence": { "id": id, "type_id": 0 } });
    let tokenizer = json!({
        "version": "1.0", "truncation": null, "padding": null, "normalizer": null,
        "added_tokens": [
            { "id": MARK_ID, "content": MARK, "special": true, "single_word": false, "lstrip": false, "rstrip": false, "normalized": false }
        ],
        "pre_tokenizer": byte_level,
        "model": model,
        "post_processor": {
            "type": "TemplateProcessing", "single": [mark, text("A")], "pair": [mark, text("A"), mark, text("B")],
            "special_tokens": { MARK: { "id": MARK, "ids": [MARK_ID], "tokens": [MARK] } },
        },
        "decoder": byte_level,
    });
    let config = json!({
        "tokenizer_class": "PreTrainedTokenizerFast", "bos_token": MARK, "eos_token": MARK, "pad_token": MARK,
        "clean_up_tokenization_spaces": false, "model_input_names": ["input_ids", "attention_mask"],
    });
    let files = [(TOKENIZER, tokenizer), (TOKENIZER_CONFIG, config)];
    Ok((files.into_iter().map(|(name, json)| (name.to_owned(), format!("{json:#}\n"))).collect(), size as u32))
}

/// The decoder for a text of so many `tokens`.
///
/// # Errors
/// The wishes are out of range, or do not go together.
pub fn decoder(wishes: SizeWishes, tokens: u64, vocabulary: u32, positions: u32) -> Result<Decoder> {
    let (_, layers, width) = SIZES.into_iter().rfind(|(from, ..)| tokens >= *from).unwrap_or(SIZES[0]);
    let width = wishes.width.unwrap_or(width);
    // Rotary positions turn pairs of a head's numbers.
    let fit = |heads: &u32| u64::from(width).is_multiple_of(2 * u64::from(*heads));
    let heads = wishes.heads.or_else(|| (1..=(width / HEAD_WIDTH).min(64)).rfind(fit)).unwrap_or(1);
    if !fit(&heads) {
        return Err(TextFault::new(format!("the width ({width}) must be a multiple of twice the heads ({heads})")));
    }
    let decoder = Decoder {
        family: Family::Llama,
        vocabulary,
        positions,
        width,
        layers: wishes.layers.unwrap_or(layers),
        heads,
        key_heads: heads,
        head_width: width / heads.max(1),
        // 8/3 of the width gives SwiGLU's three matrices the size of GPT-2's two (Shazeer, arXiv 2002.05202).
        inner: wishes.inner.unwrap_or(width.div_ceil(3).saturating_mul(8)),
        norm_epsilon_e12: E12 / 1_000_000,
        rotary_base: ROTARY_BASE,
        biased: Vec::new(),
        tied: true,
    };
    decoder.validate().map_err(TextFault::new)?;
    Ok(decoder)
}

/// How often each word occurs, spelt in the tokenizer's alphabet, and the bytes of all texts.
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
            Passage::Chat(chat) => {
                // As the plain template writes them.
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
    // A pool of threads would outlive this moment's work.
    tokenizers::parallelism::set_parallelism(false);
    let trainer = BpeTrainer::builder()
        .vocab_size(vocabulary)
        .min_frequency(2)
        .show_progress(false)
        .special_tokens(vec![AddedToken::from(MARK, true)])
        .initial_alphabet(ByteLevel::alphabet().into_iter().collect());
    let (counts, mut model) = (words.iter().map(|(word, count)| (word.into(), *count)).collect(), BPE::default());
    trainer.build().do_train(&counts, &mut model).map_err(failed)?;
    Ok(model)
}
