//! Tests with realistic configs and data files, and with corrupted ones. `bench/peers/folders.py`
//! compares the results with `transformers` itself.
#![allow(clippy::unwrap_used)]

mod conversations;
mod encoders;
mod experts;
mod families;
mod formats;
mod gguf;
mod key_order;
mod layouts;
mod output_formats;
mod post_training;
mod prompts;
mod settings;
mod templates;

use crate::{
    ExamplePosition,
    adapter::{self, AdapterConfig},
    config::{self, ModelConfig},
    datafile::DataFile,
    examples::Tokenized,
    records::{self, ChatMessage},
    scratch::{self, ModelSizeOptions},
    stories,
    tokenizer::{ModelTokenizer, TEMPLATE, TOKENIZER},
};
use matrixai_protocol::{
    language::{E12, Family, Lora, Projection},
    philox::Draw,
};
use serde_json::{Value, json};

const GPT2: &str = r#"{"model_type":"gpt2","n_embd":768,"n_head":12,"n_layer":12,"n_ctx":1024,"vocab_size":50257,"attn_pdrop":0.1}"#;
const LLAMA: &str = r#"{"model_type":"llama","hidden_size":576,"intermediate_size":1536,"num_attention_heads":9,"num_hidden_layers":30,
    "num_key_value_heads":3,"rope_scaling":null,"rope_theta":100000,"tie_word_embeddings":true,"vocab_size":49152,"dtype":"bfloat16"}"#;
const ADAPTER: &str = r#"{"peft_type":"LORA","r":4,"lora_alpha":8,"target_modules":["c_proj"],"use_qalora":false,"rank_pattern":{}}"#;
const CHAT: &str = r#"{"messages":[{"role":"user","content":"Who?"},{"role":"assistant","content":"Mia 🦊"},
    {"role":"user","content":"Where?"},{"role":"assistant","content":"Über"},{"role":"user","content":"Thanks"}]}"#;

fn with(json: &str, name: &str, value: Value) -> String {
    let mut object: Value = json.parse().unwrap();
    object[name] = value;
    object.to_string()
}

fn tokenizer(template: Option<&str>) -> ModelTokenizer {
    let (mut files, _) =
        scratch::tokenizer(&records::split_prose(&stories::generate(2000)), Some(300)).unwrap();
    files.extend(template.map(|template| (TEMPLATE.to_owned(), template.to_owned())));
    ModelTokenizer::new(&files).unwrap()
}

/// Decodes the tokens that contribute to the loss, with `$` for the EOS token.
fn loss_text(all: &Tokenized, tokenizer: &ModelTokenizer) -> String {
    let set = all.to_dataset(0, 0, [0; 32]).unwrap();
    let tokens = (0..set.training_len())
        .map(|position| set.example(position))
        .flat_map(|one| one.ids.iter().zip(one.loss_mask));
    let ids: Vec<u32> = tokens.filter(|(_, counts)| **counts).map(|(id, _)| *id).collect();
    ids.split(|id| *id == scratch::EOS_ID)
        .map(|ids| tokenizer.decode(ids).unwrap())
        .collect::<Vec<_>>()
        .join("$")
}

#[test]
fn configs_give_the_published_sizes_and_are_written_back() {
    let qwen = with(&with(LLAMA, "model_type", json!("qwen2")), "sliding_window", json!(4096));
    for (json, parameters, dropout) in [
        (GPT2, 124_439_808, true),
        (LLAMA, 134_515_008, false),
        (&qwen, 134_515_008 + 30 * 960, false),
    ] {
        let read = ModelConfig::parse(json).unwrap();
        assert_eq!((read.decoder.parameters(), read.dropout), (parameters, dropout));
        assert_eq!(
            ModelConfig::parse(&config::config_json(&read.decoder, None)).unwrap().decoder,
            read.decoder
        );
    }
    let new = with(
        &with(LLAMA, "rope_theta", Value::Null),
        "rope_parameters",
        json!({ "rope_type": "default", "rope_theta": 1e5 }),
    );
    assert_eq!(ModelConfig::parse(&new), ModelConfig::parse(LLAMA));
    assert!(config::with_f32_dtype(LLAMA).unwrap().contains(r#""dtype": "float32""#));
}

#[test]
fn unsupported_config_entries_are_rejected_by_name() {
    for (json, name, value) in [
        (LLAMA, "rope_scaling", json!({ "rope_type": "llama3", "factor": 8 })),
        (LLAMA, "rope_parameters", json!({ "rope_type": "yarn" })),
        (LLAMA, "rope_theta", json!(100.5)),
        (LLAMA, "hidden_act", json!("relu")),
        (LLAMA, "sliding_window", json!(8)),
        (LLAMA, "layer_types", json!(["sliding_attention"])),
        (LLAMA, "attn_logit_softcapping", json!(50)),
        (LLAMA, "model_type", json!("bert")),
        (GPT2, "activation_function", json!("gelu")),
        (GPT2, "scale_attn_by_inverse_layer_idx", json!(true)),
        (GPT2, "n_head", json!(-1)),
        (ADAPTER, "use_dora", json!(true)),
        (ADAPTER, "rank_pattern", json!({ "c_fc": 2 })),
        (ADAPTER, "init_lora_weights", json!("pissa")),
    ] {
        let changed = with(json, name, value);
        let error = if json == ADAPTER {
            AdapterConfig::parse(&changed).err()
        } else {
            ModelConfig::parse(&changed).err()
        };
        assert!(error.is_some_and(|error| error.to_string().contains(name)), "{name}");
    }
}

#[test]
fn targets_are_named_as_peft_names_them() {
    let read = AdapterConfig::parse(ADAPTER).unwrap();
    assert_eq!(
        adapter::targets(Family::Gpt2, &read.targets).unwrap(),
        [Projection::Output, Projection::Down]
    );
    assert!(
        adapter::targets(Family::Llama, &read.targets).unwrap_err().to_string().contains("q_proj")
    );
    for family in [Family::Gpt2, Family::Llama] {
        for target in family.projections() {
            let lora = Lora { rank: 3, alpha_e12: E12 / 2, targets: vec![*target], start: None };
            let read =
                AdapterConfig::parse(&adapter::config_json(&lora, family, "a/b", None)).unwrap();
            assert_eq!(
                (read.rank, read.alpha_e12, adapter::targets(family, &read.targets).unwrap()),
                (3, E12 / 2, lora.targets)
            );
        }
    }
}

#[test]
fn prose_and_ids_report_their_lines() {
    let places =
        |text| records::split_prose(text).iter().map(|record| record.position).collect::<Vec<_>>();
    assert_eq!(places("a\nb\n\n"), [1, 2].map(ExamplePosition::Line));
    assert_eq!(places("a\nb\n \nc"), [1, 4].map(ExamplePosition::Line));
    assert!(Tokenized::of_ids("1\n-2\n", 1, None).unwrap_err().to_string().starts_with("line 2: "));
}

#[test]
fn only_answers_and_their_eos_token_contribute_to_the_loss() {
    let marked = "{% for m in messages %}\n<{{ m.role }}>{% generation %}{{ m.content.strip() + \
                  eos_token }}{% endgeneration %} {% endfor %}{% if add_generation_prompt \
                  %}<assistant>{% endif %}";
    let unmarked = "{% for m in messages %}{{ m.content }}\n{% endfor %}";
    let chat = DataFile::of_json(CHAT).unwrap().records;
    for (template, answers) in
        [(None, " Mia 🦊$ Über$"), (Some(marked), "Mia 🦊$Über$"), (Some(unmarked), "Mia 🦊Über$")]
    {
        let mut tokenizer = tokenizer(template);
        let all = Tokenized::of_records(&chat, &mut tokenizer, 200).unwrap();
        assert_eq!((loss_text(&all, &tokenizer).as_str(), all.truncated), (answers, 0));
        let (question, set) = (
            tokenizer
                .encode_chat(&[ChatMessage::new("user", "Who?")], &Default::default())
                .unwrap()
                .0,
            all.to_dataset(0, 0, [0; 32]).unwrap(),
        );
        assert!(
            set.example(0).ids.starts_with(&question) && set.example(0).loss_mask[question.len()]
        );
        let cut = Tokenized::of_records(&chat, &mut tokenizer, question.len()).unwrap();
        let lost = Tokenized::of_records(&chat, &mut tokenizer, question.len() - 1).unwrap();
        assert_eq!(
            (cut.truncated, cut.longest(), lost.count(), lost.left_out.count()),
            (1, question.len(), 0, 1)
        );
    }
}

#[test]
fn templates_that_fail_say_why() {
    for (template, reason) in [
        ("{{ raise_exception('roles must alternate') }}", "roles must alternate"),
        (
            "{% for a in range(9999) %}{% for b in range(9999) %}{{ 'x' * 9999 }}{% endfor %}{% \
             endfor %}",
            "fuel",
        ),
        ("{{ messages[-1].content }}", "leaves out message 1"),
        ("{% if", "syntax"),
    ] {
        let error = Tokenized::of_records(
            &DataFile::of_json(CHAT).unwrap().records,
            &mut tokenizer(Some(template)),
            99,
        )
        .unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn long_prose_is_split_without_loss_and_the_seed_selects_the_validation_set() {
    let (text, mut tokenizer) = (stories::generate(1000), tokenizer(None));
    let all = Tokenized::of_records(&records::split_prose(&text), &mut tokenizer, 16).unwrap();
    assert_eq!(
        (loss_text(&all, &tokenizer), all.split),
        (text.replace('\n', "$"), text.lines().count())
    );
    let set = |seed| all.to_dataset(5, seed, [0; 32]).unwrap();
    assert!(
        all.longest() <= 16
            && set(1) == set(1)
            && set(1) != set(2)
            && set(1).training_len() == all.count() - 5
    );
}

#[test]
fn token_ids_are_split_into_overlapping_examples() {
    let (all, spare) = Tokenized::of_ids("1\n2\n3\n4\n5\n6\n", 2, None).unwrap();
    let set = all.to_dataset(0, 9, [0; 32]).unwrap();
    assert_eq!(
        (set.example(0).ids, set.example(1).ids, spare),
        (&[1, 2, 3][..], &[3, 4, 5][..], 1)
    );
    assert!(Tokenized::of_ids("1 2 3 4", 2, Some(2)).unwrap_err().to_string().contains("needs 5"));
}

#[test]
fn stories_fit_a_small_model() {
    let records = records::split_prose(&stories::generate(50_000));
    let (files, vocabulary) = scratch::tokenizer(&records, None).unwrap();
    let all =
        Tokenized::of_records(&records, &mut ModelTokenizer::new(&files).unwrap(), 64).unwrap();
    assert!(all.split == 0 && vocabulary <= 384, "{} split, {vocabulary} tokens", all.split);
    assert_eq!(
        scratch::decoder(ModelSizeOptions::default(), 500_000, vocabulary, 64)
            .unwrap()
            .parameters()
            / 100_000,
        6
    );
    assert!(
        scratch::decoder(
            ModelSizeOptions { heads: Some(3), ..ModelSizeOptions::default() },
            0,
            300,
            64
        )
        .is_err()
    );
}

#[test]
fn tokenizer_training_is_deterministic_and_the_word_cache_changes_no_token() {
    let mut rng = Draw::new(&[1; 32], 0);
    let parts = [
        " ",
        " ",
        "\n",
        "\u{a0}",
        "\t",
        "a",
        "the",
        "'s",
        "'",
        "7",
        "é",
        "語",
        ".",
        "<|endoftext|>",
    ];
    let mut noise = |length| {
        (0..length).map(|_| parts[rng.below(parts.len() as u64) as usize]).collect::<String>()
    };
    let records = records::split_prose(&noise(3000));
    let made = scratch::tokenizer(&records, Some(330)).unwrap();
    assert!(made.1 == 330 && made == scratch::tokenizer(&records, Some(330)).unwrap());
    let (mut ours, plain) = (
        ModelTokenizer::new(&made.0).unwrap(),
        made.0[TOKENIZER].parse::<tokenizers::Tokenizer>().unwrap(),
    );
    for _ in 0..200 {
        let text = format!("a{}", noise(24));
        assert_eq!(
            ours.encode_text(&text).unwrap(),
            plain.encode(text.as_str(), true).unwrap().get_ids(),
            "{text:?}"
        );
    }
}

#[test]
fn damaged_files_are_read_or_refused() {
    let (mut rng, mut tokenizer, mut read) = (Draw::new(&[2; 32], 0), tokenizer(None), 0);
    let parts = [
        "",
        "0",
        "4294967295",
        "-",
        "\"",
        "[",
        "]",
        "{",
        "}",
        ",",
        "\n",
        "é",
        "null",
        "e99",
        "\u{a0}",
    ];
    for sound in [
        GPT2,
        LLAMA,
        ADAPTER,
        CHAT,
        "[{\"text\":\"é\"}]",
        "prompt,completion\na,\"b\"\n",
        "1\n2\n3\n",
    ] {
        for _ in 0..400 {
            let mut text: Vec<char> = sound.chars().collect();
            let at = rng.below(text.len() as u64) as usize;
            let end = text.len().min(at + rng.below(4) as usize);
            text.splice(at..end, parts[rng.below(parts.len() as u64) as usize].chars());
            let text = String::from_iter(text);
            read += usize::from(
                ModelConfig::parse(&text).is_ok_and(|config| config.decoder.parameters() > 0),
            );
            read += usize::from(AdapterConfig::parse(&text).is_ok())
                + usize::from(Tokenized::of_ids(&text, 2, None).is_ok());
            for file in [DataFile::of_json(&text), DataFile::of_table(text.as_bytes())]
                .into_iter()
                .flatten()
            {
                let all = Tokenized::of_records(&file.records, &mut tokenizer, 30).unwrap();
                assert_eq!(all.to_dataset(0, 0, [0; 32]).is_ok(), all.count() > 0, "{text}");
            }
        }
    }
    assert!(read > 100, "the damage is too coarse to reach the readers");
}
