//! Tests of OpenAI's Responses API.

use crate::tests::{
    fixture::{CHAT, DECODER, TestServer, chat, items, with},
    scripted::{CALL, REASONER, ScriptedServer, outline},
};
use serde_json::{Value, json};

const RESPONSES: &str = "/v1/responses";

fn request(more: Value) -> Value {
    with(&json!({ "model": DECODER, "input": "Who is Mia?", "seed": 1 }), more)
}

#[test]
fn a_response_has_the_text_of_the_same_chat_completion() {
    let server = TestServer::start(2);
    let sampling = json!({ "min_p": 0.5, "repetition_penalty": 1.5 });
    let [plain, expected] = [json!({}), sampling.clone()]
        .map(|more| server.post(CHAT, &chat(more))["choices"][0]["message"]["content"].take());
    let response =
        server.post(RESPONSES, &request(with(&sampling, json!({ "max_output_tokens": 24 }))));
    assert!(
        response["output"][0]["content"][0]["text"] == expected && expected != plain,
        "{response}"
    );
    assert_eq!(
        [&response["status"], &response["incomplete_details"]["reason"]],
        ["incomplete", "max_output_tokens"]
    );
    let format = json!({ "type": "json_schema", "name": "a", "strict": true, "schema": { "enum": ["red"] } });
    let typed = server.post(
        RESPONSES,
        &request(json!({ "text": { "format": format }, "max_output_tokens": 1_000_000 })),
    );
    assert_eq!(
        [&typed["status"], &typed["output"][0]["content"][0]["text"]],
        ["completed", "\"red\""]
    );
}

#[test]
fn a_streamed_tool_loop_continues_from_items_references_or_the_stored_response() {
    let scripted = ScriptedServer::start(REASONER, &["<think>", "</think>"]);
    let tools =
        json!([{ "type": "function", "name": "weather", "parameters": { "type": "object" } }]);
    let first = request(json!({ "tools": tools, "instructions": "First." }));
    let events = scripted
        .writing(&format!("<think>Look.</think>Wait.{CALL}"))
        .named_events(RESPONSES, &first);
    assert_eq!(
        outline(&events, "response."),
        "created in_progress output_item.added content_part.added reasoning_text.delta reasoning_text.done content_part.done \
         output_item.done output_item.added content_part.added output_text.delta output_text.done content_part.done output_item.done \
         output_item.added function_call_arguments.delta function_call_arguments.done output_item.done completed"
    );
    assert!((0..).zip(&events).all(|(number, event)| event["sequence_number"] == number));
    let response = &events.last().unwrap()["response"];
    let (id, output) = (response["id"].as_str().unwrap(), items(&response["output"]));
    let done = events.iter().filter(|event| event["type"] == "response.output_item.done");
    assert!(done.map(|event| &event["item"]).eq(output));
    assert_eq!(scripted.server.get(&format!("{RESPONSES}/{id}")), *response);

    let result = json!({ "type": "function_call_output", "call_id": output[2]["call_id"], "output": "Rain" });
    let question =
        json!({ "role": "user", "content": [{ "type": "input_text", "text": "Who is Mia?" }] });
    let references: Vec<_> =
        output.iter().map(|item| json!({ "type": "item_reference", "id": item["id"] })).collect();
    let whole = |output: &[Value]| json!({ "input": Value::from_iter([&question].into_iter().chain(output).chain([&result]).cloned()) });
    let continued = json!({ "previous_response_id": id, "input": [result] });
    for more in [whole(output), whole(&references), continued.clone()] {
        let body = with(&first, with(&more, json!({ "instructions": "Second.", "store": false })));
        let second = scripted.writing("It rains.").post(RESPONSES, &body);
        assert_eq!(
            scripted.last_prompt(),
            r#"[tool {"name": "weather", "parameters": {"type": "object"}}][system]Second.[user]Who is Mia?[assistant]<think>Look.</think>Wait.<tool_call>{"name": "weather", "arguments": {"city": "Oslo"}}</tool_call>[tool]Rain[assistant]"#
        );
        let route = format!("{RESPONSES}/{}", second["id"].as_str().unwrap());
        scripted.server.call("GET", &route, "").error(404, "response_not_found");
    }
    scripted.server.call("DELETE", &format!("{RESPONSES}/{id}"), "").success();
    scripted
        .server
        .call("POST", RESPONSES, &request(continued).to_string())
        .error(400, "previous_response_not_found");
}

#[test]
fn refusals_name_the_parameter_and_a_failed_stream_says_so() {
    let scripted = ScriptedServer::start(REASONER, &[]);
    let image =
        json!([{ "role": "user", "content": [{ "type": "input_image", "image_url": "a" }] }]);
    for (name, value, code, param, word) in [
        (
            "tools",
            json!([{ "type": "telepathy" }]),
            "unsupported_value",
            "tools[0].type",
            "telepathy",
        ),
        ("input", image, "unsupported_value", "input[0].content[0].type", "input_image"),
        ("input", json!([{ "id": "msg_0_0" }]), "invalid_value", "input[0]", "not stored"),
        ("input", json!([]), "missing_required_parameter", "input", "required"),
        ("input", json!("~".repeat(9000)), "context_length_exceeded", "input", "8192"),
        (
            "input",
            json!([{ "type": "function_call_output", "call_id": "lost", "output": "" }]),
            "invalid_value",
            "input",
            "lost",
        ),
        ("messages", json!([1]), "unsupported_parameter", "messages", "`input`"),
        ("background", json!(true), "unsupported_value", "background", "false"),
        ("n", json!(2), "unsupported_value", "n", "1"),
    ] {
        let error = scripted
            .server
            .call("POST", RESPONSES, &request(json!({ name: value })).to_string())
            .error(400, code);
        assert!(
            error["param"] == param && error["message"].as_str().unwrap().contains(word),
            "{error}"
        );
    }
    let typed = request(json!({ "text": { "format": { "type": "json_object" } } }));
    let events = scripted.writing("No").named_events(RESPONSES, &typed);
    assert_eq!(outline(&events, "response."), "created in_progress failed");
    assert_eq!(events[2]["response"]["error"]["code"], "server_error");
}
