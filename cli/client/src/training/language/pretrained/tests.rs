//! Opens GGUF files in a temporary directory, and uses them as the base of adapters and trainings.
#![allow(clippy::unwrap_used)]

use crate::{
    Result,
    training::{
        InputReader,
        language::{
            options::{LanguageOptions, TuningMethod},
            preparation::LanguageJob,
            pretrained::Pretrained,
        },
    },
};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::gguf;
use matrixai_protocol::language::{Decoder, DecoderFeatures, Family};
use std::{fs, path::Path};
use tempfile::TempDir;

fn write_model(path: &Path, seed: u32) {
    let decoder = Decoder {
        family: Family::Llama,
        vocabulary: gguf::BYTE_TOKENIZER_TOKENS,
        positions: 64,
        width: 32,
        layers: 1,
        heads: 2,
        key_heads: 1,
        head_width: 16,
        inner: 32,
        norm_epsilon_e12: 10_000_000,
        rotary_base: 10_000,
        biased: Vec::new(),
        tied: true,
        features: DecoderFeatures::default(),
    };
    let model = gguf::random_model("llama", &decoder, WeightFormat::Q8_0, seed).unwrap();
    fs::write(path, model.finish()).unwrap();
}

fn open(directory: &TempDir, name: &str) -> Result<Pretrained> {
    Pretrained::open(Some(name), None, None, &InputReader::new(directory.path()))
}

#[test]
fn an_adapter_names_its_gguf_base_and_opens_again() {
    let directory = TempDir::new().unwrap();
    write_model(&directory.path().join("my model.gguf"), 1);
    let lines: Vec<String> = (0..40).map(|n| format!(r#"{{"text":"Example {n}."}}"#)).collect();
    fs::write(directory.path().join("texts.jsonl"), lines.join("\n")).unwrap();
    let reader = InputReader::new(directory.path());
    let options = LanguageOptions {
        model: Some("my model.gguf".into()),
        data: Some("texts.jsonl".into()),
        ..LanguageOptions::default()
    };
    let job = LanguageJob::prepare(&options, &reader).unwrap();
    let base = job.spec().language().unwrap().base.as_ref().unwrap();
    assert_eq!((base.files[0].name.as_str(), &base.hub), ("model.gguf", &None));
    let trained = job.load_model(&[0; 32], Some(1)).unwrap();
    job.metadata().write(&trained, &directory.path().join("adapter")).unwrap();

    let saved = open(&directory, "adapter").unwrap();
    assert!(saved.name().ends_with("/my model.gguf"));
    assert_eq!(saved.tokenizer().unwrap().encode_text("a<|im_end|>").unwrap(), [97, 257]);
    let (mut model, adapter) = saved.open_model().unwrap();
    let further = saved.add_adapter_to(&mut model, Path::new("adapter"), &reader).unwrap();
    assert_ne!(adapter.unwrap(), further);

    // PEFT also selects the layers by a regular expression, and EVA leaves the base model unchanged.
    let config = r#"{"peft_type":"LORA","r":16,"lora_alpha":32,"base_model_name_or_path":"my model.gguf",
        "target_modules":".*_proj$","init_lora_weights":"eva","eva_config":{"rho":1.0}}"#;
    fs::write(directory.path().join("adapter/adapter_config.json"), config).unwrap();
    let by_pattern = open(&directory, "adapter").unwrap();
    assert_eq!(by_pattern.adapter.as_ref().unwrap().1, saved.adapter.as_ref().unwrap().1);
    by_pattern.open_model().unwrap();

    let full = LanguageOptions { method: Some(TuningMethod::Full), ..options };
    for error in [LanguageJob::prepare(&full, &reader).err(), saved.merged_metadata().err()] {
        assert!(error.unwrap().to_string().contains("cannot be trained or merged"));
    }
}

#[test]
fn streamed_pairs_and_prompts_give_the_examples_of_a_file_that_is_read_whole() {
    let directory = TempDir::new().unwrap();
    write_model(&directory.path().join("model.gguf"), 1);
    // The padding makes the file long enough for several parts. One row has no prompt.
    let row = |n: usize| {
        let task = if n == 250 { String::new() } else { format!("Q{n}") };
        format!("{task},{n},no,{}\n", "x".repeat(12_000))
    };
    let rows: String = (0..300).map(row).collect();
    fs::write(directory.path().join("a.csv"), format!("task,right,wrong,note\n{rows}")).unwrap();
    for (columns, reward) in [
        ("prompt=task chosen=right rejected=wrong", None),
        ("prompt=task answer=right", Some("exact".to_owned())),
    ] {
        let columns = columns.split(' ').filter_map(|column| column.split_once('='));
        let options = LanguageOptions {
            model: Some("model.gguf".into()),
            data: Some("a.csv".into()),
            columns: columns.map(|(field, name)| (field.to_owned(), name.to_owned())).collect(),
            raw: true,
            max_tokens: reward.as_ref().map(|_| 2),
            reward: reward.into_iter().collect(),
            ..LanguageOptions::default()
        };
        let [whole, streamed] = [None, Some(1 << 20)].map(|shard_size| {
            let options = LanguageOptions { shard_size, ..options.clone() };
            LanguageJob::prepare(&options, &InputReader::new(directory.path())).unwrap()
        });
        let (expected, found) = (whole.tokens(), streamed.tokens());
        assert_eq!(found.training_len() + found.validation_len(), 299);
        assert!((0..299).all(|index| found.example(index).ids == expected.example(index).ids));
        assert!(found.reward_data() == expected.reward_data());
        assert!(streamed.summary().contains("without a question (line 252)"));
    }
}

#[test]
fn a_fingerprint_depends_on_the_contents_and_not_on_the_name() {
    let directory = TempDir::new().unwrap();
    let [first, copy, other] = [("a.gguf", 1), ("blob", 1), ("b.gguf", 2)].map(|(name, seed)| {
        write_model(&directory.path().join(name), seed);
        open(&directory, name).unwrap().fingerprint().unwrap()().unwrap()
    });
    assert!(first == copy && first != other);
}

#[test]
fn errors_say_which_file_to_name() {
    let directory = TempDir::new().unwrap();
    for name in ["m-IQ1_S.gguf", "m-Q8_0.gguf"] {
        fs::write(directory.path().join(name), "GGUF").unwrap();
    }
    for (name, reason) in [
        (".", "/m-Q8_0.gguf. Its files include m-IQ1_S.gguf, m-Q8_0.gguf"),
        ("absent.gguf", "OWNER/REPOSITORY/FILE.gguf"),
        ("m-Q8_0.gguf", "damaged or incomplete"),
    ] {
        let error = open(&directory, name).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
