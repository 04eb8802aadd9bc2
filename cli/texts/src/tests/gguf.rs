//! Tokenizers that are built from GGUF metadata.

use crate::{
    error::Result,
    gguf::text_files,
    tokenizer::{ModelTokenizer, TEMPLATE, chat_templates},
};
use matrixai_model::gguf::{GgufMetadata, GgufWriter};
use std::collections::BTreeSet;
use tokenizers::{OffsetReferential, OffsetType, PreTokenizedString, PreTokenizer as _};

fn tokenizer(writer: GgufWriter) -> Result<ModelTokenizer> {
    ModelTokenizer::new(&text_files(&GgufMetadata::parse(&writer.finish())?, 16)?)
}

fn byte_level(pre_tokenizer: &str) -> GgufWriter {
    let tokens =
        ["a", "b", "Ġ", "ab", "Ġab", "ba", "<s>", "</s>", "<|im_end|>", "<think>", "[PAD]"];
    GgufWriter::default()
        .text("tokenizer.ggml.model", "gpt2")
        .text("tokenizer.ggml.pre", pre_tokenizer)
        .texts("tokenizer.ggml.tokens", &tokens)
        .integers("tokenizer.ggml.token_type", &[1, 1, 1, 1, 1, 1, 3, 3, 3, 4, 5])
        .texts("tokenizer.ggml.merges", &["a b", "Ġ ab"])
        .integer("tokenizer.ggml.bos_token_id", 6)
        .integer("tokenizer.ggml.eos_token_id", 7)
}

fn sentencepiece() -> GgufWriter {
    let tokens = ["<unk>", "<s>", "</s>", "<0xC3>", "<0xA9>", "▁", "a", "b", "▁a", "ab", "▁ab"];
    let scores = [0.0, 0.0, 0.0, 0.0, 0.0, -9.0, -9.0, -9.0, -3.0, -1.0, -2.0];
    GgufWriter::default()
        .text("tokenizer.ggml.model", "llama")
        .texts("tokenizer.ggml.tokens", &tokens)
        .integers("tokenizer.ggml.token_type", &[2, 3, 3, 6, 6, 1, 1, 1, 1, 1, 1])
        .numbers("tokenizer.ggml.scores", &scores)
}

#[test]
fn byte_level_tokens_keep_their_ids_and_kinds() {
    let mut qwen = tokenizer(byte_level("qwen2")).unwrap();
    assert_eq!(qwen.encode_text("ba ab<think><|im_end|>").unwrap(), [1, 0, 4, 9, 8]);
    assert_eq!(qwen.decode(&[6, 1, 4, 9, 8, 10]).unwrap(), "b ab<think>");
    assert_eq!(BTreeSet::from_iter(qwen.eos_ids()), [&7, &8].into());
    assert!(!qwen.has_template());
    // Llama 3 adds a BOS token, and uses a whole word's token although no merge produces it.
    assert_eq!(tokenizer(byte_level("llama-bpe")).unwrap().encode_text("ba").unwrap(), [6, 5]);
    let without_bos = byte_level("llama-bpe").flag("tokenizer.ggml.add_bos_token", false);
    assert_eq!(tokenizer(without_bos).unwrap().encode_text("ba").unwrap(), [5]);
    let file = byte_level("gpt-2").text("tokenizer.chat_template", "{{ bos_token }}").finish();
    assert_eq!(
        text_files(&GgufMetadata::parse(&file).unwrap(), 16).unwrap()[TEMPLATE],
        "{{ bos_token }}"
    );
}

#[test]
fn an_end_token_is_recognised_whatever_its_type() {
    for code in [1, 3, 4, 5] {
        let types = [1, 1, 1, 1, 1, 1, 3, 3, code, 4, 5];
        let mut model =
            tokenizer(byte_level("qwen2").integers("tokenizer.ggml.token_type", &types)).unwrap();
        assert!(model.eos_ids().contains(&8), "{code}");
        assert_eq!(model.encode_text("a<|im_end|>").unwrap(), [0, 8]);
        assert_eq!(model.decode(&[0, 8]).unwrap(), "a");
    }
}

#[test]
fn harmony_continues_after_the_end_of_a_message() {
    let tokens =
        ["a", "b", "Ġ", "ab", "Ġab", "ba", "<s>", "<|return|>", "<|end|>", "<|call|>", "c"];
    let ends = |architecture: &str| {
        let writer = byte_level("gpt-4o").texts("tokenizer.ggml.tokens", &tokens);
        let model = tokenizer(writer.text("general.architecture", architecture)).unwrap();
        BTreeSet::from_iter(model.eos_ids().iter().copied())
    };
    assert_eq!((ends("gpt-oss"), ends("phi3")), ([7, 9].into(), [7, 8].into()));
}

#[test]
fn gemma_4_has_listed_merges_and_special_markers() {
    let tokens = [
        "<eos>",
        "<bos>",
        "<unk>",
        "<0xC3>",
        "<0xA9>",
        "▁",
        "a",
        "b",
        "▁a",
        "ab",
        "<turn|>",
        "<|tool_response>",
        "<|channel>",
    ];
    let writer = GgufWriter::default()
        .text("general.architecture", "gemma4")
        .text("tokenizer.ggml.model", "gemma4")
        .texts("tokenizer.ggml.tokens", &tokens)
        .integers("tokenizer.ggml.token_type", &[3, 3, 3, 6, 6, 1, 1, 1, 1, 1, 3, 4, 4])
        .texts("tokenizer.ggml.merges", &["a b", "▁ a"])
        .integer("tokenizer.ggml.eos_token_id", 0)
        .integer("tokenizer.ggml.bos_token_id", 1)
        .integer("tokenizer.ggml.unknown_token_id", 2);
    let mut gemma = tokenizer(writer).unwrap();
    let ids = gemma.encode_text("a ab aé<|channel>").unwrap();
    assert_eq!(ids, [1, 6, 5, 9, 8, 3, 4, 12]);
    assert_eq!(gemma.decode(&ids).unwrap(), "a ab aé");
    assert_eq!(BTreeSet::from_iter(gemma.eos_ids()), [&0, &10, &11].into());
}

#[test]
fn qwen_3_5_keeps_combining_marks_in_their_words() {
    for (name, count) in [("qwen2", 2), ("qwen35", 1)] {
        let (built, mut words) =
            (tokenizer(byte_level(name)).unwrap(), PreTokenizedString::from("a\u{301}b"));
        built.tokenizer.get_pre_tokenizer().unwrap().pre_tokenize(&mut words).unwrap();
        assert_eq!(words.get_splits(OffsetReferential::Original, OffsetType::Byte).len(), count);
    }
}

#[test]
fn the_template_for_tools_is_read() {
    let file = byte_level("gpt-2")
        .text("tokenizer.chat_template", "a")
        .text("tokenizer.chat_template.tool_use", "b")
        .finish();
    let files = text_files(&GgufMetadata::parse(&file).unwrap(), 16).unwrap();
    assert_eq!(chat_templates(&files), [Some("a".to_owned()), Some("b".to_owned())]);
}

#[test]
fn each_pre_tokenizer_splits_words_in_its_own_way() {
    let text = "McCoy'S 1234!\n/";
    for (name, expected) in [
        ("gpt-2", "McCoy|'|S| 1234|!|\n|/"),
        ("smollm", "McCoy|'|S| |1|2|3|4|!|\n|/"),
        ("llama-bpe", "McCoy|'S| |123|4|!\n|/"),
        ("qwen2", "McCoy|'S| |1|2|3|4|!\n|/"),
        ("qwen35", "McCoy|'S| |1|2|3|4|!\n|/"),
        ("tekken", "Mc|Coy|'S| |1|2|3|4|!\n/"),
        ("gpt-4o", "Mc|Coy'S| |123|4|!\n/"),
    ] {
        let (built, mut words) =
            (tokenizer(byte_level(name)).unwrap(), PreTokenizedString::from(text));
        built.tokenizer.get_pre_tokenizer().unwrap().pre_tokenize(&mut words).unwrap();
        let words = words.get_splits(OffsetReferential::Original, OffsetType::Byte);
        let words: Vec<&str> =
            words.iter().map(|(_, (start, end), _)| &text[*start..*end]).collect();
        assert_eq!(words.join("|"), expected, "{name}");
    }
}

#[test]
fn sentencepiece_merges_by_score_and_falls_back_to_bytes() {
    let mut llama = tokenizer(sentencepiece()).unwrap();
    let ids = llama.encode_text("ab aab é").unwrap();
    assert_eq!(ids, [1, 10, 8, 9, 5, 3, 4]);
    assert_eq!(llama.decode(&ids).unwrap(), "ab aab é");
    assert_eq!(BTreeSet::from_iter(llama.eos_ids()), [&2].into());
    let mut gemma =
        tokenizer(sentencepiece().flag("tokenizer.ggml.add_space_prefix", false)).unwrap();
    assert_eq!(gemma.encode_text("ab</s> a").unwrap(), [1, 9, 2, 8]);
    let mut phi = tokenizer(sentencepiece().text("general.architecture", "phi3")).unwrap();
    assert_eq!(phi.encode_text("</s>\n a").unwrap(), [1, 2, 8]);
}

#[test]
fn unsupported_and_inconsistent_tokenizers_are_refused() {
    let merges = |merge| byte_level("gpt-2").texts("tokenizer.ggml.merges", &[merge]);
    let tokens = |tokens: &[&str]| sentencepiece().texts("tokenizer.ggml.tokens", tokens);
    for (writer, reason) in [
        (byte_level("falcon"), "pre-tokenizer `falcon` is not supported"),
        (sentencepiece().text("tokenizer.ggml.model", "t5"), "tokenizer `t5` is not supported"),
        (merges("ab"), "does not produce a token"),
        (merges("<|im_end|> a"), "does not produce a token"),
        (merges("b b"), "out of vocabulary"),
        (tokens(&["a"; 17]), "only 16 embeddings"),
        (tokens(&["a"; 11]), "occurs twice"),
        (tokens(&["a"]), "11 entries for 1 tokens"),
        (sentencepiece().numbers("tokenizer.ggml.scores", &[0.0]), "1 entries for 11 tokens"),
    ] {
        let error = tokenizer(writer).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
