//! The configs and the tokenizer of embedding models.

use crate::{
    encoder::{
        ENCODE_CONFIG, EncoderTokenizer, MODULES, SENTENCE_CONFIG, add_encode_config,
        encoder_config, is_encoder,
    },
    tokenizer::{CONFIG, ModelTextFiles, TOKENIZER, TOKENIZER_CONFIG},
};
use matrixai_model::encoder::Pooling;
use serde_json::json;

const BERT: &str = r#"{"model_type":"bert","vocab_size":30522,"hidden_size":384,"num_hidden_layers":6,
    "num_attention_heads":12,"intermediate_size":1536,"layer_norm_eps":1e-12,"hidden_act":"gelu"}"#;
const SENTENCE_MODULES: &str = r#"[{"path":"","type":"sentence_transformers.models.Transformer"},
    {"path":"1_Pooling","type":"sentence_transformers.models.Pooling"},
    {"path":"2_Normalize","type":"sentence_transformers.models.Normalize"}]"#;
const POOLING: &str = "1_Pooling/config.json";
const WITHOUT_PROMPT: &str = r#"{"include_prompt":false}"#;
const PROMPT: &str = r#"{"prompts":{"a":"fox ","b":"x "},"default_prompt_name":"a"}"#;

fn files(extra: &[(&str, &str)]) -> ModelTextFiles {
    let all = [(CONFIG, BERT)].into_iter().chain(extra.iter().copied());
    all.map(|(name, text)| (name.to_owned(), text.to_owned())).collect()
}

#[test]
fn the_sentence_transformers_files_set_pooling_and_length() {
    let read = |extra: &[(&str, &str)]| {
        let config = encoder_config(&files(extra)).unwrap();
        (config.pooling, config.normalises, config.sequence_max, config.norm_epsilon_e12)
    };
    assert!(is_encoder(BERT) && !is_encoder(r#"{"model_type":"llama"}"#));
    let unlimited = (TOKENIZER_CONFIG, r#"{"model_max_length":1000000000000000019884624838656}"#);
    assert_eq!(read(&[unlimited]), (Pooling::Mean, false, 512, 1));
    let (modules, limited) =
        ((MODULES, SENTENCE_MODULES), (TOKENIZER_CONFIG, r#"{"model_max_length":128}"#));
    let flags = (POOLING, r#"{"pooling_mode_cls_token":false,"pooling_mode_mean_tokens":true}"#);
    let length = (SENTENCE_CONFIG, r#"{"max_seq_length":256}"#);
    assert_eq!(read(&[modules, flags, limited, length]), (Pooling::Mean, true, 256, 1));
    let mode = (POOLING, r#"{"pooling_mode":"cls"}"#);
    assert_eq!(read(&[modules, mode, limited]), (Pooling::First, true, 128, 1));
}

#[test]
fn settings_that_change_the_embedding_are_refused() {
    let modules = (MODULES, SENTENCE_MODULES);
    for (extra, reason) in [
        (&[(CONFIG, BERT.replace("gelu", "relu").as_str())][..], "`hidden_act`"),
        (&[(CONFIG, &BERT.replace(":12,", ":7,"))], "multiple of num_attention_heads"),
        (&[(MODULES, &SENTENCE_MODULES.replace("Normalize", "Dense"))], "Pooling, Dense"),
        (&[(MODULES, &SENTENCE_MODULES.replace("1_Pooling", ".."))], "in a subdirectory"),
        (&[modules], "1_Pooling/config.json: the file is missing"),
        (&[modules, (POOLING, r#"{"pooling_mode_max_tokens":true}"#)], r#"["max"]"#),
        (&[(SENTENCE_CONFIG, r#"{"transformer_task":"fill-mask"}"#)], "`transformer_task`"),
        (
            &[modules, (POOLING, WITHOUT_PROMPT), (ENCODE_CONFIG, PROMPT)],
            "`include_prompt` is false",
        ),
        (&[modules, (POOLING, "{}"), (ENCODE_CONFIG, r#"{"default_prompt_name":"a"}"#)], "no such"),
    ] {
        let error = encoder_config(&files(extra)).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_text_is_framed_but_neither_padded_nor_truncated() {
    let tokenizer = json!({
        "truncation": { "max_length": 3, "strategy": "LongestFirst", "stride": 0 },
        "padding": { "strategy": { "Fixed": 8 }, "direction": "Right", "pad_id": 0, "pad_type_id": 0, "pad_token": "[UNK]" },
        "pre_tokenizer": { "type": "BertPreTokenizer" },
        "post_processor": { "type": "BertProcessing", "cls": ["[CLS]", 1], "sep": ["[SEP]", 2] },
        "model": {
            "type": "WordPiece", "unk_token": "[UNK]", "continuing_subword_prefix": "##",
            "max_input_chars_per_word": 100,
            "vocab": { "[UNK]": 0, "[CLS]": 1, "[SEP]": 2, "fox": 3, "##es": 4 },
        },
    });
    let encode = |settings| {
        let files = files(&[(TOKENIZER, &tokenizer.to_string()), (SENTENCE_CONFIG, settings)]);
        EncoderTokenizer::new(&files).unwrap().encode("foxes Fox").unwrap()
    };
    assert_eq!(encode("{}"), [1, 3, 4, 0, 2]);
    assert_eq!(encode(r#"{"do_lower_case":true}"#), [1, 3, 4, 3, 2]);

    let mut prompted = files(&[(TOKENIZER, &tokenizer.to_string()), (MODULES, SENTENCE_MODULES)]);
    add_encode_config(&mut prompted, PROMPT.to_owned()).unwrap();
    assert_eq!(EncoderTokenizer::new(&prompted).unwrap().encode("foxes").unwrap(), [1, 3, 3, 4, 2]);
}

#[test]
fn prompts_that_are_not_the_default_change_nothing() {
    let original = files(&[(MODULES, SENTENCE_MODULES), (POOLING, WITHOUT_PROMPT)]);
    let mut files = original.clone();
    let json = r#"{"__version__":{},"prompts":{"query":"q: "},"default_prompt_name":null}"#;
    add_encode_config(&mut files, json.to_owned()).unwrap();
    assert!(files == original && encoder_config(&files).is_ok());
}
