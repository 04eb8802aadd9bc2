//! The configs and the tokenizer of embedding models and cross-encoders.

use crate::{
    encoder::{
        ENCODE_CONFIG, EncoderTokenizer, MODULES, SENTENCE_CONFIG, add_encode_config,
        encoder_config, is_encoder, pooling_file,
    },
    tokenizer::{CONFIG, ModelTextFiles, TOKENIZER, TOKENIZER_CONFIG},
};
use matrixai_model::encoder::{EncoderFeatures, Pooling, ScoreActivation};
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

/// Returns the config of a sequence classifier with one label, and with further entries.
fn classifier(more: &str) -> String {
    let entries = r#"{"architectures":["BertForSequenceClassification"],"id2label":{"0":"a"},"#;
    BERT.replacen('{', &format!("{entries}{more}"), 1)
}

#[test]
fn the_model_type_sets_the_features_and_the_usable_positions() {
    let read = |model_type: &str| {
        let json = BERT.replace(r#""bert""#, model_type);
        assert!(is_encoder(&json));
        encoder_config(&files(&[(CONFIG, &json)])).map(|config| {
            (config.features, config.token_types, config.sequence_max, config.is_extended())
        })
    };
    assert_eq!(read(r#""bert","pad_token_id":0"#).unwrap(), (EncoderFeatures::BERT, 2, 512, false));
    assert_eq!(read(r#""xlm-roberta""#).unwrap(), (EncoderFeatures::ROBERTA, 2, 510, true));
    let shifted = EncoderFeatures { padding_id: Some(3), ..EncoderFeatures::ROBERTA };
    assert_eq!(read(r#""roberta","pad_token_id":3"#).unwrap(), (shifted, 2, 508, true));
    assert_eq!(
        read(r#""mpnet","pad_token_id":3"#).unwrap(),
        (EncoderFeatures::MPNET, 0, 510, true)
    );
    assert!(read(r#""mpnet","relative_attention_num_buckets":64"#).is_err());
}

#[test]
fn a_classifier_with_one_label_is_a_cross_encoder() {
    let head = |more: &str, extra: &[(&str, &str)]| {
        let mut files = files(extra);
        files.insert(CONFIG.to_owned(), classifier(more));
        encoder_config(&files).map(|config| config.features.head).map_err(|of| of.to_string())
    };
    let (identity, sigmoid) = (Some(ScoreActivation::Identity), Some(ScoreActivation::Sigmoid));
    let old = r#""sbert_ce_default_activation_function":"torch.nn.modules.linear.Identity","#;
    let new = r#""sentence_transformers":{"activation_fn":"torch.nn.modules.activation.Sigmoid"},"#;
    assert_eq!(head("", &[]), Ok(sigmoid));
    assert_eq!(head(old, &[]), Ok(identity));
    assert_eq!(head(&format!("{old}{new}"), &[]), Ok(sigmoid));
    assert_eq!(head("", &[(MODULES, SENTENCE_MODULES), (POOLING, "{}")]), Ok(None));
    assert!(head(&new.replace("Sigmoid", "Tanh"), &[]).unwrap_err().contains("`activation_fn`"));
    assert!(head(r#""num_labels":3,"#, &[]).unwrap_err().contains("a classifier with 3 labels"));

    let mut saved = files(&[
        (CONFIG, &classifier(new)),
        (MODULES, r#"[{"path":"","type":"sentence_transformers.models.Transformer"}]"#),
        (SENTENCE_CONFIG, r#"{"transformer_task":"sequence-classification"}"#),
    ]);
    add_encode_config(&mut saved, r#"{"activation_fn":"torch.nn.Identity"}"#.to_owned()).unwrap();
    assert_eq!(pooling_file(&saved).unwrap(), None);
    assert_eq!(encoder_config(&saved).unwrap().features.head, identity);
}

#[test]
fn a_pair_has_token_types_and_loses_tokens_of_its_longer_text_first() {
    let tokenizer = json!({
        "pre_tokenizer": { "type": "WhitespaceSplit" },
        "post_processor": { "type": "BertProcessing", "cls": ["[CLS]", 1], "sep": ["[SEP]", 2] },
        "model": {
            "type": "WordLevel", "unk_token": "[UNK]",
            "vocab": { "[UNK]": 0, "[CLS]": 1, "[SEP]": 2, "q": 3, "d": 4 },
        },
    });
    let json = classifier(r#""max_position_embeddings":10,"#);
    let files = files(&[(CONFIG, &json), (TOKENIZER, &tokenizer.to_string())]);
    let (config, tokenizer) =
        (encoder_config(&files).unwrap(), EncoderTokenizer::new(&files).unwrap());
    let encode = |query: &str, document: &str| {
        let query = tokenizer.encode_query(&config, query).unwrap();
        tokenizer.encode_pair(&config, &query, document).unwrap()
    };
    let [separator, word] = [2, 4].map(|id| config.vocabulary + id);
    assert_eq!(encode("q [SEP] q", "d"), [1, 3, 2, 3, 2, word, separator]);
    for (lengths, kept) in [
        ((3, 4), (3, 4)),
        ((2, 0), (2, 0)),
        ((2, 30), (2, 5)),
        ((30, 1), (6, 1)),
        ((20, 30), (3, 4)),
        ((30, 20), (4, 3)),
        ((20, 20), (3, 4)),
    ] {
        let pair = encode(&"q ".repeat(lengths.0), &"d ".repeat(lengths.1));
        let count = |id| pair.iter().filter(|other| **other == id).count();
        assert_eq!((count(3), count(word)), kept, "{lengths:?}");
    }
}

#[test]
fn prompts_that_are_not_the_default_change_nothing() {
    let original = files(&[(MODULES, SENTENCE_MODULES), (POOLING, WITHOUT_PROMPT)]);
    let mut files = original.clone();
    let json = r#"{"__version__":{},"prompts":{"query":"q: "},"default_prompt_name":null}"#;
    add_encode_config(&mut files, json.to_owned()).unwrap();
    assert!(files == original && encoder_config(&files).is_ok());
}
