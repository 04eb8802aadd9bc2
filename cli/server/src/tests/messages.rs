//! Tests of Anthropic's Messages API, and of the headers that its clients and browsers send.

use crate::tests::{
    fixture::{DECODER, KEY, with},
    scripted::{CALL, REASONER, ScriptedServer, outline},
};
use serde_json::{Value, json};

const MESSAGES: &str = "/v1/messages";

fn request(more: Value) -> Value {
    let messages = json!([{ "role": "user", "content": "Weather?" }]);
    with(&json!({ "model": DECODER, "messages": messages, "max_tokens": 32_000 }), more)
}

#[test]
fn a_tool_loop_with_reasoning_is_the_same_whole_and_streamed() {
    let scripted = ScriptedServer::start(REASONER, &["<think>", "</think>"]);
    let first = request(json!({
        "system": [{ "type": "text", "text": "Be brief.", "cache_control": { "type": "ephemeral" } }],
        "tools": [{ "name": "weather", "input_schema": { "type": "object" } }],
        "thinking": { "type": "enabled", "budget_tokens": 1024 },
    }));
    let server = scripted.writing(&format!("<think>Look.</think>Wait.{CALL}"));
    let (message, events) = (server.post(MESSAGES, &first), server.named_events(MESSAGES, &first));
    let content = &message["content"];
    assert_eq!(
        [
            &content[0]["thinking"],
            &content[1]["text"],
            &content[2]["input"]["city"],
            &message["stop_reason"]
        ],
        ["Look.", "Wait.", "Oslo", "tool_use"]
    );
    assert_eq!(
        outline(&events, "content_block_"),
        "message_start start delta stop start delta stop start delta stop message_delta message_stop"
    );
    let streamed = |index: usize, field: &str| -> String {
        events
            .iter()
            .filter(|event| event["index"] == index)
            .filter_map(|event| event["delta"][field].as_str())
            .collect()
    };
    assert_eq!([streamed(0, "thinking"), streamed(1, "text")], ["Look.", "Wait."]);
    assert_eq!(streamed(2, "partial_json").parse::<Value>().unwrap(), content[2]["input"]);
    assert_eq!(events[events.len() - 2]["usage"], message["usage"]);
    assert_eq!(
        server.post("/v1/messages/count_tokens", &first)["input_tokens"],
        message["usage"]["input_tokens"]
    );

    let result = json!({ "type": "tool_result", "tool_use_id": content[2]["id"], "content": "Offline", "is_error": true });
    let messages = json!([
        first["messages"][0],
        { "role": "assistant", "content": content },
        { "role": "user", "content": [result, { "type": "text", "text": "Guess." }] },
    ]);
    let second = with(
        &first,
        json!({ "messages": messages, "thinking": null, "stop_sequences": ["x", "!"] }),
    );
    let message = scripted.writing("Rain! Or not.").post(MESSAGES, &second);
    assert_eq!(
        [&message["content"][0]["text"], &message["stop_reason"], &message["stop_sequence"]],
        ["Rain", "stop_sequence", "!"]
    );
    assert_eq!(
        scripted.last_prompt(),
        r#"[tool {"name": "weather", "parameters": {"type": "object"}}][system]Be brief.[user]Weather?[assistant]<think>Look.</think>Wait.<tool_call>{"name": "weather", "arguments": {"city": "Oslo"}}</tool_call>[tool]Error: Offline[user]Guess.[assistant]<think></think>"#
    );
}

#[test]
fn keys_and_errors_have_anthropics_form() {
    let scripted = ScriptedServer::start(REASONER, &[]);
    let send = |key, more| {
        scripted.writing("").send(
            ("POST", MESSAGES),
            &[("x-api-key", key)],
            &request(more).to_string(),
        )
    };
    assert_eq!(send(KEY, json!({})).success()["content"], json!([{ "type": "text", "text": "" }]));
    let prefilled = json!({ "messages": [{ "role": "assistant", "content": "{" }] });
    let unknown = json!({ "tools": [{ "type": "telepathy_20250305", "name": "telepathy" }] });
    for (reply, status, kind, word) in [
        (send("other", json!({})), 401, "authentication_error", "key"),
        (send(KEY, json!({ "model": "other" })), 404, "not_found_error", DECODER),
        (send(KEY, prefilled), 400, "invalid_request_error", "prefilled"),
        (send(KEY, unknown), 400, "invalid_request_error", "telepathy_20250305"),
    ] {
        let body: Value = reply.text.parse().unwrap();
        assert!(
            reply.status == status && body["type"] == "error" && body["error"]["type"] == kind,
            "{body}"
        );
        assert!(body["error"]["message"].as_str().unwrap().contains(word), "{body}");
    }
}

#[test]
fn only_an_allowed_origin_passes_the_preflight_and_it_still_needs_the_key() {
    const ORIGIN: &str = "app://notes.example";
    let ScriptedServer { server, .. } = &ScriptedServer::start(REASONER, &[]);
    let send = |method, origin| {
        server.send(
            (method, "/v1/models"),
            &[("origin", origin), ("access-control-request-headers", "x-api-key")],
            "",
        )
    };
    let (preflight, unauthorised) = (send("OPTIONS", ORIGIN), send("GET", ORIGIN));
    assert!(
        preflight.status == 204 && preflight.headers["access-control-allow-headers"] == "x-api-key"
    );
    unauthorised.error(401, "invalid_api_key");
    assert!(
        [preflight, unauthorised]
            .iter()
            .all(|reply| reply.headers["access-control-allow-origin"] == ORIGIN)
    );
    let other = send("OPTIONS", "app://notes.example.net");
    other.error(403, "origin_not_allowed");
    assert!(!other.headers.contains_key("access-control-allow-origin"));
}

#[test]
fn results_reach_the_model_in_the_order_of_their_calls() {
    let scripted = ScriptedServer::start(REASONER, &[]);
    let calls =
        ["a", "b"].map(|id| json!({ "type": "tool_use", "id": id, "name": "f", "input": {} }));
    let results =
        ["b", "a"].map(|id| json!({ "type": "tool_result", "tool_use_id": id, "content": id }));
    let messages =
        json!([{ "role": "assistant", "content": calls }, { "role": "user", "content": results }]);
    scripted.writing("").post(MESSAGES, &request(json!({ "messages": messages })));
    assert!(scripted.last_prompt().contains("[tool]a[tool]b"), "{}", scripted.last_prompt());
    scripted
        .server
        .post("/v1/messages/count_tokens", &request(json!({ "messages": [messages[0]] })));
}
