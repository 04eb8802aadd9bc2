//! Tests of the errors for invalid requests.

use crate::{
    limits::{BODY_BYTES_MAX, SCHEMA_BYTES_MAX},
    tests::fixture::{
        CHAT, COMPLETIONS, CONTEXT, DECODER, EMBEDDINGS, ENCODER, TestServer, chat, completion,
        with,
    },
};
use matrixai_protocol::philox::Draw;
use serde_json::{Value, json};

const INVALID: &str = "invalid_value";
const MISTYPED: &str = "invalid_type";
const MISSING: &str = "missing_required_parameter";
const TOO_LONG: &str = "context_length_exceeded";
const UNKNOWN: &str = "unsupported_parameter";
const UNSUPPORTED: &str = "unsupported_value";

fn embedding(more: Value) -> Value {
    with(&json!({ "model": ENCODER, "input": "cat" }), more)
}

#[test]
fn an_invalid_parameter_is_refused_by_name() {
    let server = TestServer::start(8);
    let check = |path, body: Value, code, param: &str| {
        let error = server.call("POST", path, &body.to_string()).error(400, code);
        assert_eq!(error["param"], param, "{error}");
    };
    let tool = json!({ "type": "function", "function": { "name": "f" } });
    for (name, value, code) in [
        ("reasoning_effort", json!("some"), UNSUPPORTED),
        ("functions", json!([{ "name": "f" }]), UNKNOWN),
        ("repetition_penalty", json!(0), INVALID),
        ("min_p", json!(1.5), INVALID),
        ("web_search_options", json!({}), UNKNOWN),
        ("think", json!(false), UNKNOWN),
        ("chat_template_kwargs", json!({ "messages": [] }), INVALID),
        ("store", json!(true), UNSUPPORTED),
        ("model", Value::Null, MISSING),
        ("model", json!(ENCODER), "unsupported_model"),
        ("messages", json!([]), INVALID),
        ("messages", json!([{ "role": "user", "content": "~".repeat(CONTEXT) }]), TOO_LONG),
        ("messages", json!([{ "role": "user", "content": "~".repeat(CONTEXT * 99) }]), TOO_LONG),
        ("temperature", json!(2.5), INVALID),
        ("temperature", json!("1"), MISTYPED),
        ("n", json!(129), INVALID),
        ("n", json!(1.5), MISTYPED),
        ("max_tokens", json!(0), INVALID),
        ("top_logprobs", json!(1), INVALID),
        ("stop", json!(vec!["a"; 33]), INVALID),
        ("stop", json!("a".repeat(1025)), INVALID),
        ("logit_bias", json!({ "320": 1 }), INVALID),
        ("logit_bias", json!({ "1": 101 }), INVALID),
        ("tools", json!([tool, tool]), INVALID),
        ("tool_choice", json!("required"), INVALID),
        ("tool_choice", json!("any"), UNSUPPORTED),
    ] {
        check(CHAT, chat(json!({ name: value })), code, name);
    }
    for (message, code, field) in [
        (json!({ "role": "function", "content": "" }), UNSUPPORTED, "role"),
        (json!({ "role": "user" }), MISSING, "content"),
        (json!({ "role": "tool", "content": "" }), MISSING, "tool_call_id"),
        (json!({ "role": "user", "content": "", "weight": 0 }), UNKNOWN, "weight"),
        (
            json!({ "role": "user", "content": [{ "type": "file" }] }),
            UNSUPPORTED,
            "content[0].type",
        ),
    ] {
        check(CHAT, chat(json!({ "messages": [message] })), code, &format!("messages[0].{field}"));
    }
    let deep = (0..40).fold(json!({}), |inner, _| json!({ "items": inner }));
    for schema in [deep, json!({ "title": "a".repeat(SCHEMA_BYTES_MAX) })] {
        let format = json!({ "type": "json_schema", "json_schema": { "schema": schema } });
        let body = chat(json!({ "response_format": format }));
        check(CHAT, body, INVALID, "response_format.json_schema.schema");
    }
    for (more, code, param) in [
        (json!({ "suffix": "a" }), UNSUPPORTED, "suffix"),
        (json!({ "best_of": 2 }), UNSUPPORTED, "best_of"),
        (json!({ "prompt": [320] }), INVALID, "prompt"),
        (json!({ "prompt": [[]] }), INVALID, "prompt[0]"),
        (json!({ "prompt": ["a", "b", "c"], "n": 100 }), INVALID, "n"),
        (json!({ "max_tokens": CONTEXT }), TOO_LONG, "prompt"),
        (
            json!({ "prompt": vec![1; 999], "n": 99, "echo": true, "logprobs": 9 }),
            INVALID,
            "prompt",
        ),
    ] {
        check(COMPLETIONS, completion(more), code, param);
    }
    for (name, value, code) in [
        ("model", json!(DECODER), "unsupported_model"),
        ("input", json!("cat ".repeat(15)), TOO_LONG),
        ("input", json!(""), INVALID),
        ("dimensions", json!(8), UNSUPPORTED),
        ("encoding_format", json!("hex"), UNSUPPORTED),
    ] {
        check(EMBEDDINGS, embedding(json!({ name: value })), code, name);
    }
    let reply = server.call("POST", EMBEDDINGS, &embedding(json!({ "input": [[3]] })).to_string());
    assert!(reply.error(400, UNSUPPORTED).to_string().contains("check_embedding_ctx_length=False"));
}

#[test]
fn errors_outside_the_parameters_have_the_same_shape() {
    let server = TestServer::start(8);
    server.call("GET", "/v1/models/other", "").error(404, "model_not_found");
    let other = chat(json!({ "model": "other" })).to_string();
    server.call("POST", CHAT, &other).error(404, "model_not_found");
    server.call("POST", "/v1/moderations", "{}").error(404, "unknown_url");
    let reply = server.call("GET", CHAT, "");
    reply.error(405, "method_not_allowed");
    assert_eq!(reply.headers["allow"], "POST");
    for body in ["", "{", "[]", &format!("{{\"a\": {}", "[".repeat(100_000))] {
        server.call("POST", CHAT, body).error(400, "invalid_json");
    }
    server.call("POST", CHAT, &" ".repeat(BODY_BYTES_MAX + 1)).error(413, "request_too_large");
}

/// Replaces a random part of a JSON value, or adds a field to it.
fn mutate(value: &mut Value, draw: &mut Draw) {
    let count = value.as_array().map(Vec::len).or(value.as_object().map(|map| map.len()));
    if let Some(count) = count.filter(|count| *count > 0 && draw.below(6) > 0) {
        let index = draw.below(count as u64) as usize;
        return match value {
            Value::Object(map) => mutate(map.values_mut().nth(index).unwrap(), draw),
            list => mutate(&mut list[index], draw),
        };
    }
    let values = json!([
        null, true, 0, 1, 2, -1, 0.5, 1e300, -1e18, u64::MAX, i64::MIN, "", "#", "object",
        "\u{0}🦊", "é".repeat(80), [], [[]], [1, "a"], {}, { "$ref": "#" }, { "type": "string" },
    ]);
    let keywords = "minimum maximum multipleOf minItems maxLength minProperties maxProperties enum \
                    const pattern required items allOf oneOf additionalProperties $ref";
    let keywords: Vec<&str> = keywords.split(' ').collect();
    let new = values[draw.below(values.as_array().unwrap().len() as u64) as usize].clone();
    match value {
        Value::Object(map) if draw.below(4) > 0 => {
            map.insert(keywords[draw.below(keywords.len() as u64) as usize].to_owned(), new);
        }
        _ => *value = new,
    }
}

#[test]
fn mutated_requests_are_answered_or_refused_and_never_fail() {
    let server = TestServer::start(8);
    let schema = json!({
        "type": "object",
        "properties": {
            "a": { "type": "number", "minimum": 1 },
            "b": { "items": { "maxLength": 2 } },
        },
    });
    let call = json!({ "id": "1", "function": { "name": "f", "arguments": "{}" } });
    let with_tools = chat(json!({
        "messages": [
            { "role": "user", "name": "mia", "content": [{ "type": "text", "text": "Hi" }] },
            { "role": "assistant", "tool_calls": [call] },
            { "role": "tool", "tool_call_id": "1", "content": "2" },
        ],
        "tools": [{ "type": "function", "function": { "name": "f", "parameters": schema } }],
        "tool_choice": "required",
    }));
    let format = json!({ "type": "json_schema", "json_schema": { "schema": schema } });
    let shaped = chat(json!({ "response_format": format }));
    let text = completion(json!({
        "prompt": [[1, 2], "a"], "echo": true, "logprobs": 1, "n": 2, "stop": ["a"], "top_p": 0.5,
        "top_k": 5, "temperature": 1, "logit_bias": { "1": 1 }, "stream": true, "max_tokens": 2,
    }));
    let inputs = embedding(json!({ "input": ["cat", "dog"], "dimensions": 16 }));
    let (mut draw, mut answered) = (Draw::new(&[7; 32], 0), 0);
    for (path, body, pointer) in [
        (CHAT, &with_tools, ""),
        (CHAT, &shaped, "/response_format/json_schema/schema"),
        (COMPLETIONS, &text, ""),
        (EMBEDDINGS, &inputs, ""),
    ] {
        for _ in 0..150 {
            let mut body = body.clone();
            mutate(body.pointer_mut(pointer).unwrap(), &mut draw);
            let reply = server.call("POST", path, &body.to_string());
            let is_refusal = [400, 404].contains(&reply.status) && !reply.text.contains("panic");
            let is_answer = reply.status == 200 && !reply.text.contains("\"error\"");
            assert!(is_refusal || is_answer, "{body}: {}", reply.text);
            answered += usize::from(is_answer);
        }
    }
    assert!((50..550).contains(&answered), "{answered} of 600 requests were answered");
    assert_eq!(server.get("/health"), json!({ "status": "ok", "requests": 0 }));
}
