//! Tests of the parts of requests that coding agents add by themselves.

use crate::tests::{
    fixture::{CHAT, CONTEXT, DECODER, items, with},
    scripted::{ScriptedServer, outline},
};
use serde_json::{Value, json};

const RESPONSES: &str = "/v1/responses";
const MESSAGES: &str = "/v1/messages";
const TEMPLATE: &str = "{% for t in tools or [] %}[tool {{ t.function | tojson }}]{% endfor %}\
    {% for m in messages %}[{{ m.role }}]{{ m.content }}{% for c in m.tool_calls or [] %}\
    <tool_call>{{ c.function | tojson }}</tool_call>{% endfor %}{% endfor %}\
    {% if add_generation_prompt %}[assistant]{% endif %}";

fn body(more: Value) -> Value {
    with(&json!({ "model": DECODER }), more)
}

fn user(content: Value) -> Value {
    json!({ "role": "user", "content": content })
}

fn call(name: &str, arguments: &Value) -> String {
    format!("<tool_call>{}</tool_call>", json!({ "name": name, "arguments": arguments }))
}

fn note(kind: &str) -> String {
    format!("[Content of the type {kind} was left out, because you can read only text.]")
}

fn prompt(scripted: &ScriptedServer, route: &str, more: Value) -> String {
    scripted.writing("").post(route, &body(more));
    scripted.last_prompt()
}

/// Returns the messages of a conversation in which a tool has returned this content.
fn after_result(content: &Value) -> Value {
    json!([
        { "role": "assistant", "content": [{ "type": "tool_use", "id": "1", "name": "f", "input": {} }] },
        user(json!([{ "type": "tool_result", "tool_use_id": "1", "content": content }])),
    ])
}

#[test]
fn each_tool_of_a_client_is_offered_and_its_call_has_the_tools_own_item() {
    let scripted = ScriptedServer::start(TEMPLATE, &[]);
    let find = json!({ "type": "function", "name": "find" });
    let wiki =
        json!({ "type": "namespace", "name": "wiki", "description": "Ours.", "tools": [find] });
    let in_wiki =
        json!({ "type": "function_call", "namespace": "wiki", "name": "find", "arguments": "{}" });
    let operation = json!({ "type": "delete_file", "path": "a" });
    // Each row has a tool, the name that the model sees, its call's name and arguments, and the item.
    for (tool, shown, written, arguments, expected) in [
        (wiki.clone(), "wiki__find", "wiki__find", json!({}), in_wiki.clone()),
        (wiki, "wiki__find", "find", json!({}), in_wiki),
        (
            json!({ "type": "custom", "name": "edit", "format": { "type": "text" } }),
            "edit",
            "edit",
            json!({ "input": "a\nb" }),
            json!({ "type": "custom_tool_call", "name": "edit", "input": "a\nb" }),
        ),
        (
            json!({ "type": "shell" }),
            "shell",
            "shell",
            json!({ "commands": ["ls"] }),
            json!({ "type": "shell_call", "action": { "commands": ["ls"] } }),
        ),
        (
            json!({ "type": "local_shell" }),
            "local_shell",
            "local_shell",
            json!({ "command": ["ls"] }),
            json!({ "type": "local_shell_call", "action": { "type": "exec", "command": ["ls"], "env": {} } }),
        ),
        (
            json!({ "type": "apply_patch" }),
            "apply_patch",
            "apply_patch",
            operation.clone(),
            json!({ "type": "apply_patch_call", "operation": operation }),
        ),
    ] {
        let first = body(json!({ "input": "Hi", "tools": [tool, { "type": "web_search" }] }));
        let events = scripted.writing(&call(written, &arguments)).named_events(RESPONSES, &first);
        let offered = scripted.last_prompt();
        assert!(offered.contains(&format!("\"{shown}\"")), "{offered}");
        assert_eq!(offered.matches("[tool ").count(), 1, "{offered}");
        let response = &events.last().unwrap()["response"];
        let [item] = items(&response["output"]) else { panic!("{response}") };
        let ids = json!({ "id": item["id"], "call_id": item["call_id"], "status": "completed" });
        assert_eq!(*item, with(&expected, ids));
        let has_events = outline(&events, "response.").contains("custom_tool_call_input.done");
        assert_eq!(has_events, shown == "edit");

        let kind = format!("{}_output", item["type"].as_str().unwrap());
        let result = json!({ "type": kind, "call_id": item["call_id"], "output": "Done" });
        for more in [
            json!({ "input": [user(json!("Hi")), item, result] }),
            json!({ "input": [result], "previous_response_id": response["id"] }),
        ] {
            let second = prompt(&scripted, RESPONSES, with(&first, more));
            let history = second.strip_prefix(&offered).unwrap();
            assert!(
                history.starts_with(&format!("<tool_call>{{\"name\": \"{shown}\"")),
                "{history}"
            );
            assert!(history.ends_with("[tool]Done[assistant]"), "{history}");
        }
    }
}

#[test]
fn equal_names_in_two_namespaces_stay_apart() {
    let scripted = ScriptedServer::start(TEMPLATE, &[]);
    let tools = ["a", "mcp__b__"].map(|name| {
        json!({ "type": "namespace", "name": name, "tools": [{ "type": "function", "name": "f" }] })
    });
    let request = body(json!({ "input": "Hi", "tools": tools }));
    let output = |name: &str| {
        scripted.writing(&call(name, &json!({}))).post(RESPONSES, &request)["output"][0].take()
    };
    assert_eq!(output("a__f")["namespace"], "a");
    assert_eq!(output("mcp__b__f")["namespace"], "mcp__b__");
    assert_eq!(output("f")["type"], "message");
}

#[test]
fn anthropics_client_tools_are_offered_and_a_hosted_one_cannot_be_demanded() {
    let scripted = ScriptedServer::start(TEMPLATE, &[]);
    let long = "n".repeat(128);
    let tools = json!([
        { "type": "web_search_20250305", "name": "web_search", "max_uses": 8 },
        { "type": "bash_20250124", "name": "bash" },
        { "type": "text_editor_20250728", "name": "editor" },
        { "name": long, "input_schema": { "type": "object" } },
    ]);
    let request = json!({ "messages": [user(json!("Hi"))], "tools": tools });
    let text = prompt(&scripted, MESSAGES, request.clone());
    assert!(
        ["restart", "old_str", long.as_str()].iter().all(|word| text.contains(*word)),
        "{text}"
    );
    assert!(!text.contains("web_search"), "{text}");
    let demand = json!({ "tool_choice": { "type": "tool", "name": "web_search" } });
    let reply = scripted.server.call("POST", MESSAGES, &with(&body(request), demand).to_string());
    assert_eq!(reply.error(400, "invalid_value")["param"], "tool_choice");
}

#[test]
fn no_part_of_a_result_fails_a_request() {
    let scripted = ScriptedServer::start(TEMPLATE, &[]);
    let data = json!({ "type": "base64", "data": "AAAA" });
    let text = json!({ "type": "text", "text": "Tea" });
    let called = json!({ "type": "function_call", "call_id": "1", "name": "f", "arguments": "{}" });
    for (part, shown) in [
        (json!({ "type": "image", "source": data }), note("image")),
        (
            json!({ "type": "input_image", "image_url": "data:,", "detail": "high" }),
            note("input_image"),
        ),
        (json!({ "type": "document", "source": data }), note("document")),
        (json!({ "type": "hologram" }), note("hologram")),
        (json!({ "type": "document", "source": { "type": "text", "data": "Tea" } }), "Tea".into()),
        (json!({ "type": "search_result", "source": "a", "content": [text] }), "Tea".into()),
    ] {
        let parts = json!([text, part]);
        let output = json!({ "type": "function_call_output", "call_id": "1", "output": parts });
        let chat = json!([
            { "role": "assistant", "tool_calls": [{ "id": "1", "function": { "name": "f" } }] },
            { "role": "tool", "tool_call_id": "1", "content": parts },
        ]);
        for (route, more) in [
            (MESSAGES, json!({ "messages": after_result(&parts) })),
            (RESPONSES, json!({ "input": [called, output] })),
            (CHAT, json!({ "messages": chat })),
        ] {
            let text = prompt(&scripted, route, more);
            assert!(text.ends_with(&format!("[tool]Tea\n{shown}[assistant]")), "{text}");
        }
    }
    let attached = user(json!([{ "type": "document", "source": data }]));
    let messages = [items(&after_result(&json!("Read"))), std::slice::from_ref(&attached)].concat();
    let text = prompt(&scripted, MESSAGES, json!({ "messages": messages }));
    assert!(text.contains(&format!("[tool]Read[user]{}", note("document"))), "{text}");
    let alone = body(json!({ "messages": [attached] })).to_string();
    scripted.server.call("POST", MESSAGES, &alone).error(400, "unsupported_value");
}

#[test]
fn a_tool_that_a_search_loads_leaves_the_start_of_the_prompt_unchanged() {
    let scripted = ScriptedServer::start(TEMPLATE, &[]);
    let (search, found) = (json!({ "name": "f" }), json!({ "name": "g", "defer_loading": true }));
    let question = with(&user(json!("Hi")), json!({ "output_config": { "effort": "low" } }));
    let unused = json!({ "name": "placeholder", "defer_loading": true });
    let tools = json!([unused, search]);
    let first = prompt(&scripted, MESSAGES, json!({ "messages": [question], "tools": tools }));
    let searched = after_result(&json!([{ "type": "tool_reference", "tool_name": "g" }]));
    let messages = json!([question, searched[0], searched[1]]);
    let second = body(json!({ "messages": messages, "tools": [search, unused, found] }));
    let message = scripted.writing(&call("g", &json!({}))).post(MESSAGES, &second);
    assert_eq!(message["content"][0]["name"], "g");
    let shown = r#"[tool]You can call the function g: {"name":"g"}"#;
    let text = scripted.last_prompt();
    assert!(text.starts_with(&first) && text.contains(shown), "{text}");

    let input = json!([
        { "type": "tool_search_call", "call_id": "1", "execution": "client", "arguments": {} },
        {
            "type": "tool_search_output", "call_id": "1", "execution": "client",
            "tools": [{ "type": "function", "name": "g" }],
        },
    ]);
    let tools = json!([{ "type": "tool_search", "execution": "client" }]);
    let request = body(json!({ "input": input, "tools": tools }));
    let response = scripted.writing(&call("g", &json!({}))).post(RESPONSES, &request);
    assert_eq!(response["output"][0]["name"], "g");
    assert!(scripted.last_prompt().contains(shown), "{}", scripted.last_prompt());
}

#[test]
fn the_attribution_line_is_dropped_from_every_form_of_the_system_prompt() {
    const LINE: &str = "x-anthropic-billing-header: cc_version=2.1.0.1; cch=1a2b3;";
    let scripted = ScriptedServer::start(TEMPLATE, &[]);
    let (question, rule) = (user(json!("Hi")), "Be brief; a=b.");
    let system = |text: &str| json!({ "role": "system", "content": text });
    let [line, rest] = [LINE, rule].map(|text| json!({ "type": "text", "text": text }));
    let separate = json!({ "messages": [system(LINE), system(rule), question] });
    for (route, more) in [
        (MESSAGES, json!({ "messages": [question], "system": [line, rest] })),
        (MESSAGES, json!({ "messages": [question], "system": [rest, line] })),
        (MESSAGES, json!({ "messages": [question], "system": format!("{LINE}\n\n{rule}") })),
        (MESSAGES, json!({ "messages": [question], "system": format!("{LINE} {rule}") })),
        (MESSAGES, separate.clone()),
        (CHAT, separate),
        (RESPONSES, json!({ "input": "Hi", "instructions": format!("{LINE}\n{rule}") })),
    ] {
        assert_eq!(prompt(&scripted, route, more), format!("[system]{rule}[user]Hi[assistant]"));
    }
    assert!(prompt(&scripted, MESSAGES, json!({ "messages": [user(json!(LINE))] })).contains(LINE));
}

#[test]
fn a_full_context_is_reported_in_anthropics_words() {
    let ScriptedServer { server, .. } = &ScriptedServer::start(TEMPLATE, &[]);
    let request = |bytes: usize| body(json!({ "messages": [user(json!("~".repeat(bytes)))] }));
    let counted = server.post("/v1/messages/count_tokens", &request(9000))["input_tokens"].take();
    // The longer text is refused without being tokenized, at 64 bytes for each token.
    for (bytes, tokens) in [(9000, counted), (640_000, json!(10_000))] {
        let reply = server.call("POST", MESSAGES, &request(bytes).to_string());
        let error = reply.error(400, "context_length_exceeded");
        let start = format!("prompt is too long: {tokens} tokens > {CONTEXT} maximum");
        assert!(error["message"].as_str().unwrap().starts_with(&start), "{error}");
    }
}

#[test]
fn the_responses_api_counts_tokens_and_says_that_it_does_not_compact() {
    let scripted = ScriptedServer::start(TEMPLATE, &[]);
    let request = body(json!({ "input": "Hi", "instructions": "Be brief." }));
    let server = scripted.writing("");
    let tokens = server.post(RESPONSES, &request)["usage"]["input_tokens"].take();
    assert_eq!(
        server.post("/v1/responses/input_tokens", &request),
        json!({ "object": "response.input_tokens", "input_tokens": tokens })
    );
    let error = server.call("POST", "/v1/responses/compact", "").error(404, "unknown_url");
    assert!(error["message"].as_str().unwrap().contains("compact"), "{error}");
}
