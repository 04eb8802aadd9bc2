//! Tests of the responses of each route.

use crate::tests::fixture::{
    CHAT, COMPLETIONS, DECODER, EMBEDDINGS, ENCODER, ENCODER_WIDTH, TestServer, chat, completion,
    items, tokenizer, with,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use std::thread;

fn content(response: &Value) -> &str {
    response["choices"][0]["message"]["content"].as_str().unwrap()
}

/// Joins the strings, or the lists, that the chunks have at `pointer` for one choice.
fn joined(chunks: &[Value], index: usize, pointer: &str) -> Value {
    let choices = chunks.iter().map(|chunk| &chunk["choices"][0]).filter(|c| c["index"] == index);
    let parts: Vec<&Value> = choices.filter_map(|choice| choice.pointer(pointer)).collect();
    if parts.iter().any(|part| part.is_array()) {
        return parts.into_iter().flat_map(items).cloned().collect();
    }
    parts.into_iter().filter_map(Value::as_str).collect::<String>().into()
}

#[test]
fn models_and_the_tokenizer_are_described() {
    let server = TestServer::start(8);
    let list = server.get("/v1/models");
    let ids: Vec<&Value> = items(&list["data"]).iter().map(|model| &model["id"]).collect();
    assert_eq!(ids, [DECODER, "base", ENCODER]);
    for path in ["/v1/models/test/decoder", "/v1/models/test%2Fdecoder"] {
        assert_eq!(server.get(path), list["data"][0]);
    }
    assert_eq!(server.get("/tokenizer_info")["eos_token"], "<|endoftext|>");
    let text = json!({ "prompt": "Mia 🦊" });
    let tokens = server.post("/tokenize", &text)["tokens"].take();
    assert_eq!(tokens, json!(tokenizer().encode_text("Mia 🦊").unwrap()));
    let bare = server.post("/tokenize", &with(&text, json!({ "add_special_tokens": false })));
    assert_eq!(server.post("/detokenize", &json!({ "tokens": bare["tokens"] })), text);
}

#[test]
fn a_stream_has_the_same_choices_as_a_whole_response() {
    let server = TestServer::start(8);
    let chat_fields = [("/delta/content", "/message/content"), ("/logprobs/content", "")];
    let text_fields = [("/text", ""), ("/logprobs/token_logprobs", "")];
    for (path, body, fields) in [
        (CHAT, chat(json!({ "logprobs": true, "top_logprobs": 2 })), chat_fields),
        (COMPLETIONS, completion(json!({ "logprobs": 2, "echo": true })), text_fields),
    ] {
        let body = with(&body, json!({ "n": 3, "stop": ["q", "ab"] }));
        let (whole, chunks) = (server.post(path, &body), server.stream(path, &body));
        assert_eq!(items(&whole["choices"]).len(), 3);
        assert_ne!(whole["choices"][0]["logprobs"], whole["choices"][1]["logprobs"]);
        for (index, choice) in items(&whole["choices"]).iter().enumerate() {
            for (in_chunk, in_whole) in fields.into_iter().chain([("/finish_reason", "")]) {
                let expected =
                    choice.pointer(if in_whole.is_empty() { in_chunk } else { in_whole });
                assert_eq!(Some(&joined(&chunks, index, in_chunk)), expected, "{in_chunk}");
            }
        }
        let last = chunks.last().unwrap();
        assert_eq!(last["choices"], json!([]));
        assert_eq!(last["usage"]["total_tokens"], whole["usage"]["total_tokens"]);
        assert!(whole["system_fingerprint"].is_string());
        assert_eq!(last["system_fingerprint"], whole["system_fingerprint"]);
    }
}

#[test]
fn an_adapter_has_its_own_fingerprint() {
    let server = TestServer::start(8);
    let [main, adapter] = [DECODER, "base"].map(|model| {
        server.post(CHAT, &chat(json!({ "model": model })))["system_fingerprint"].take()
    });
    assert!(main.is_string() && adapter.is_string() && main != adapter, "{main} {adapter}");
}

#[test]
fn answers_depend_on_the_seed_but_not_on_other_requests() {
    let server = TestServer::start(8);
    let ask = |index: usize| {
        let messages = json!([{ "role": "user", "content": "Be brief. ".repeat(5 * index + 1) }]);
        let body = chat(json!({ "messages": messages, "logprobs": true }));
        server.post(CHAT, &body)["choices"].take()
    };
    let alone: Vec<Value> = (0..8).map(ask).collect();
    let together: Vec<Value> = thread::scope(|scope| {
        let threads: Vec<_> = (0..8).map(|index| scope.spawn(move || ask(index))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(alone, together);

    let unseeded = chat(json!({ "seed": null, "logit_bias": { "0": -100 } }));
    assert_ne!(content(&server.post(CHAT, &unseeded)), content(&server.post(CHAT, &unseeded)));
}

#[test]
fn a_stop_sequence_ends_the_text_even_across_tokens() {
    let server = TestServer::start(8);
    let id = tokenizer().encode_verbatim("x").unwrap()[0].to_string();
    let prompt = json!([{ "role": "user", "content": "A long prompt. ".repeat(20) }]);
    let body = chat(json!({ "messages": prompt, "logit_bias": { id: 100 }, "max_tokens": 5 }));
    let unstopped = server.post(CHAT, &with(&body, json!({ "stop": "xxxxxx" })));
    assert_eq!(content(&unstopped), "xxxxx");
    assert_eq!(unstopped["choices"][0]["finish_reason"], "length");
    assert_eq!(unstopped["usage"]["prompt_tokens_details"]["cached_tokens"], 0);

    let stopped = server.post(CHAT, &with(&body, json!({ "stop": ["y", "xxx"] })));
    assert_eq!((content(&stopped), &stopped["usage"]["completion_tokens"]), ("", &json!(3)));
    assert_eq!(stopped["choices"][0]["finish_reason"], "stop");
    assert!(stopped["usage"]["prompt_tokens_details"]["cached_tokens"].as_u64().unwrap() > 0);
}

#[test]
fn penalties_reach_the_sampler() {
    let server = TestServer::start(8);
    let [x, y] = ["x", "y"].map(|text| tokenizer().encode_verbatim(text).unwrap()[0].to_string());
    let body = chat(json!({ "logit_bias": { x: 100, y: 80 }, "temperature": 0 }));
    assert_eq!(content(&server.post(CHAT, &body)), "x".repeat(24));
    let penalised = server.post(CHAT, &with(&body, json!({ "frequency_penalty": 2 })));
    assert!(content(&penalised).starts_with("xx") && content(&penalised).contains('y'));
}

#[test]
fn echo_scores_prompts_as_lm_evaluation_harness_reads_them() {
    let server = TestServer::start(8);
    let ids = tokenizer().encode_text("Mia saw the fox").unwrap();
    let score = |prompt: Value, more: Value| {
        let body = completion(json!({ "prompt": prompt, "echo": true, "logprobs": 1 }));
        server.post(COMPLETIONS, &with(&body, more))["choices"].take()
    };
    let text = score(json!("Mia saw the fox"), json!({ "max_tokens": 0 }))[0].take();
    assert_eq!(
        (&text["text"], &text["finish_reason"]),
        (&json!("Mia saw the fox"), &json!("length"))
    );
    let scores = items(&text["logprobs"]["token_logprobs"]);
    assert!(scores[0] == 0.0 && scores[1..].iter().all(|score| score.as_f64().unwrap() < 0.0));
    for (token, offset) in items(&text["logprobs"]["tokens"])
        .iter()
        .zip(items(&text["logprobs"]["text_offset"]))
        .skip(1)
    {
        let rest = &"Mia saw the fox"[offset.as_u64().unwrap() as usize..];
        assert!(rest.starts_with(token.as_str().unwrap()));
    }
    // The generated token is listed even if it is the EOS token.
    let lists =
        score(json!([ids, ids[..3]]), json!({ "max_tokens": 1, "logit_bias": { "0": 100 } }));
    for (choice, length) in items(&lists).iter().zip([ids.len(), 3]) {
        let listed = items(&choice["logprobs"]["token_logprobs"]);
        assert_eq!((&listed[..length], listed.len()), (&scores[..length], length + 1));
        assert_eq!(items(&choice["logprobs"]["top_logprobs"]).len(), length + 1);
    }
}

#[test]
fn defaults_and_equivalent_forms_give_the_same_answer() {
    let server = TestServer::start(8);
    let ask = |more: Value| server.post(CHAT, &chat(more))["choices"].take();
    let user = json!({ "role": "user", "content": "a\nb" });
    let parts = json!([{ "type": "text", "text": "a" }, { "type": "text", "text": "b" }]);
    let plain = ask(json!({
        "messages": [{ "role": "system", "content": "Be brief." }, user], "logprobs": true,
    }));
    let elaborate = ask(json!({
        "messages": [
            { "role": "developer", "content": "Be brief." },
            { "role": "user", "content": parts },
        ],
        "logprobs": true, "max_tokens": null, "max_completion_tokens": 24, "audio": null, "n": 1,
        "store": false, "user": "mia", "metadata": { "a": "b" }, "modalities": ["text"], "stop": [],
        "response_format": { "type": "text" }, "tool_choice": "none", "model": "base",
        "tools": [{ "type": "function", "function": { "name": "f" } }],
    }));
    assert_eq!(plain, elaborate);
}

#[test]
fn embeddings_have_the_same_bits_in_both_encodings_and_in_any_batch() {
    let server = TestServer::start(8);
    let texts = [vec!["cat"; 39], vec!["dog cat"]].concat();
    let floats = server.post(EMBEDDINGS, &json!({ "model": ENCODER, "input": texts }));
    assert_eq!(floats["usage"]["prompt_tokens"], 39 * 3 + 4);
    assert_ne!(floats["data"][0]["embedding"], floats["data"][39]["embedding"]);
    let numbers = items(&floats["data"][39]["embedding"]);
    assert_eq!(numbers.len(), ENCODER_WIDTH);
    let bytes: Vec<u8> =
        numbers.iter().flat_map(|number| (number.as_f64().unwrap() as f32).to_le_bytes()).collect();
    let body = json!({ "model": ENCODER, "input": "dog cat", "encoding_format": "base64" });
    assert_eq!(
        server.post(EMBEDDINGS, &body)["data"][0]["embedding"],
        BASE64_STANDARD.encode(bytes)
    );
}
