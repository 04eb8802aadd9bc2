//! Tests of requests that differ from ordinary ones only in ways that change nothing, and of the
//! settings of an encoder's files.

use crate::{
    error::ApiResult,
    offline::{ModelFrontend, ResponseStamp},
    tests::fixture::{
        CHAT, COMPLETIONS, CONTEXT, EMBEDDINGS, TOKENIZER_FILES, chat, completion, decoder_weights,
        encoder_parts,
    },
};
use matrixai_answers::ModelShape;
use matrixai_model::gguf;
use matrixai_proto::v1;
use matrixai_texts::{FrontendVersion, encoder::ENCODE_CONFIG};
use serde_json::{Value, json};

/// Asserts that a request has the same sequences as a plain one. The first version must not treat
/// it so, because the proofs of its batches hold its refusals and its prompts.
#[track_caller]
fn assert_same(url: &str, body: &str, plain: &Value) {
    let shape = ModelShape::Decoder(gguf::decoder(&decoder_weights()).unwrap());
    let sequences = |body: &str, version| -> ApiResult<Vec<v1::InferenceRequest>> {
        let frontend = ModelFrontend::at_version(
            &shape,
            &TOKENIZER_FILES,
            CONTEXT,
            Default::default(),
            version,
        );
        Ok(frontend.unwrap().prepare((url, body.as_bytes()), "name", 0)?.sequences)
    };
    let expected = Ok(sequences(&plain.to_string(), FrontendVersion::V1).unwrap());
    assert_eq!(sequences(body, FrontendVersion::CURRENT), expected, "{body}");
    assert_ne!(sequences(body, FrontendVersion::V1), expected, "{body}");
}

#[test]
fn a_parameter_with_its_neutral_value_is_accepted() {
    let common = json!({
        "repetition_penalty": 1.0, "repeat_penalty": 1, "min_p": 0.0, "top_k": -1, "typical_p": 1,
        "num_beams": 1, "length_penalty": 1.0, "ignore_eos": false, "skip_special_tokens": true,
        "stop": [""], "stop_token_ids": [], "logit_bias": [], "mirostat": 0, "mirostat_tau": 5,
        "repeat_last_n": 64, "chat_template_kwargs": {}, "stream_options": { "include_usage": true },
    });
    for (name, value) in common.as_object().unwrap() {
        assert_same(CHAT, &chat(json!({ name: value })).to_string(), &chat(json!({})));
        let body = completion(json!({ name: value })).to_string();
        assert_same(COMPLETIONS, &body, &completion(json!({})));
    }
    for more in [
        json!({ "functions": [], "function_call": "auto" }),
        json!({ "best_of": 1, "echo": false, "add_generation_prompt": true }),
        json!({ "max_tokens": 256, "max_new_tokens": 24 }),
    ] {
        assert_same(CHAT, &chat(more).to_string(), &chat(json!({})));
    }
    let body = completion(json!({ "logprobs": false, "store": false, "tools": [] })).to_string();
    assert_same(COMPLETIONS, &body, &completion(json!({})));
}

#[test]
fn an_empty_field_of_a_message_is_accepted() {
    let body = |name: &str, value: &Value| {
        let message = |role| json!({ "role": role, "content": "Hi", name: value });
        chat(json!({ "messages": [message("user"), message("assistant"), message("user")] }))
    };
    let fields = json!({
        "reasoning_content": "", "reasoning_details": [], "tool_calls": [], "name": "",
        "provider_specific_fields": { "refusal": null }, "cache_control": { "type": "ephemeral" },
    });
    for (name, value) in fields.as_object().unwrap() {
        assert_same(CHAT, &body(name, value).to_string(), &body(name, &Value::Null));
    }
}

#[test]
fn an_earlier_call_without_arguments_is_shown_with_an_empty_object() {
    let body = |arguments: Value| {
        let call = json!({ "id": "1", "function": { "name": "f", "arguments": arguments } });
        chat(json!({ "messages": [
            { "role": "user", "content": "Hi" },
            { "role": "assistant", "tool_calls": [call] },
            { "role": "tool", "tool_call_id": "1", "content": "2" },
        ] }))
    };
    for arguments in [json!(""), json!(" "), json!("null"), Value::Null, json!({})] {
        assert_same(CHAT, &body(arguments).to_string(), &body(json!("{}")));
    }
}

#[test]
fn half_of_an_emoji_becomes_the_replacement_character() {
    let plain = chat(json!({ "messages": [{ "role": "user", "content": "Hi \u{fffd}" }] }));
    assert_same(CHAT, &plain.to_string().replace('\u{fffd}', r"\ud83d"), &plain);
}

#[test]
fn an_encoder_applies_its_default_prompt_and_its_truncation() {
    let (config, mut texts) = encoder_parts();
    let settings =
        json!({ "prompts": { "a": "dog " }, "default_prompt_name": "a", "truncate_dim": 2 });
    texts.insert(ENCODE_CONFIG.to_owned(), settings.to_string());
    let shape = ModelShape::Encoder(config);
    let frontend = ModelFrontend::new(&shape, &texts, 16, Default::default()).unwrap();
    let request = frontend.prepare((EMBEDDINGS, br#"{"input": "cat"}"#), "name", 0).unwrap();
    assert_eq!(request.sequences[0].prompt, [1, 4, 3, 2]);
    let (end, embedding) = (v1::AnswerEnd::Stop.into(), vec![0.25; 16]);
    let answer = v1::Answer { end, embedding, ..Default::default() };
    let stamp = ResponseStamp { nonce: String::new(), created: 0, fingerprint: String::new() };
    let response = frontend.respond(&request, &[&answer], stamp).unwrap();
    assert_eq!(response["data"][0]["embedding"], json!([0.25, 0.25]));
}
