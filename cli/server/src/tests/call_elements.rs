//! Tests of Qwen3-Coder's tool calls, whose arguments are elements without types.

use crate::tests::{
    fixture::{CHAT, chat, files_with, frontend, prepare, with},
    scripted::ScriptedServer,
};
use matrixai_texts::{FrontendVersion, tokenizer::ModelTokenizer};
use serde_json::{Value, json};

/// Like Qwen3-Coder's own template, this one relies on `None` not being iterable.
const CODER: &str = "{% if tools is iterable and tools | length > 0 %}[{{ tools | length }} tools]{% endif %}\
    {% for m in messages %}[{{ m.role }}]{{ m.content }}{% for c in m.tool_calls or [] %}\
    <tool_call>\n<function={{ c.function.name }}>\n{% for name, value in c.function.arguments | items %}\
    <parameter={{ name }}>\n{{ value }}\n</parameter>\n{% endfor %}</function>\n</tool_call>{% endfor %}{% endfor %}\
    {% if add_generation_prompt %}[assistant]{% endif %}";
const OPEN: &str = "<tool_call>\n<function=f>\n";

fn element(name: &str, value: &str) -> String {
    format!("<parameter={name}>\n{value}\n</parameter>\n")
}

fn call(content: &str) -> String {
    format!("{OPEN}{content}</function>\n</tool_call>")
}

/// Returns a request with the function `f`, whose parameter `a` has this schema and is required.
fn request(schema: &Value, is_strict: bool) -> Value {
    let properties = json!({ "a": schema, "b": { "type": "integer" } });
    let parameters = json!({ "properties": properties, "required": ["a"] });
    let function = json!({ "name": "f", "parameters": parameters, "strict": is_strict });
    chat(json!({ "tools": [{ "type": "function", "function": function }], "max_tokens": 1000 }))
}

/// Returns the content of an answer, and the arguments of its calls.
fn answer(scripted: &ScriptedServer, text: &str, request: &Value) -> (Value, Vec<Value>) {
    let response = scripted.writing(text).post(CHAT, request);
    let message = &response["choices"][0]["message"];
    let calls = message["tool_calls"].as_array().into_iter().flatten();
    let arguments = calls.map(|call| call["function"]["arguments"].as_str().unwrap());
    (message["content"].clone(), arguments.map(|text| text.parse().unwrap()).collect())
}

#[test]
fn a_value_gets_the_type_of_its_schema() {
    let scripted = ScriptedServer::start(CODER, &[]);
    let typed = |kind: &str| json!({ "type": kind });
    for (schema, written, expected) in [
        (typed("string"), "3", json!("3")),
        (typed("string"), "\"a\"", json!("\"a\"")),
        (typed("string"), "  </parameter> b\n", json!("  </parameter> b\n")),
        (typed("string"), "", json!("")),
        (typed("integer"), "3", json!(3)),
        (typed("integer"), "three", json!("three")),
        (typed("boolean"), "True", json!(true)),
        (typed("array"), "[1, \"b\"]", json!([1, "b"])),
        (json!({ "type": ["string", "null"] }), "None", Value::Null),
        (json!({ "anyOf": [typed("string"), typed("null")] }), "3", json!("3")),
        (json!({ "enum": ["1", "2"] }), "1", json!("1")),
        (json!({ "anyOf": [typed("string"), { "$ref": "#/properties/b" }] }), "3", json!(3)),
        (json!({ "$ref": "#/properties/a" }), "3", json!(3)),
    ] {
        let text = call(&(element("a", written) + &element("b", "1")));
        let (_, arguments) = answer(&scripted, &text, &request(&schema, false));
        assert_eq!(arguments, [json!({ "a": expected, "b": 1 })], "{text}");
    }
}

#[test]
fn calls_are_separated_from_content_even_if_a_tag_is_missing() {
    let scripted = ScriptedServer::start(CODER, &[]);
    let request = request(&json!({ "type": "string" }), false);
    let whole = call(&(element("a", "x") + &element("b", "1")));
    for (text, count) in [
        (format!("{whole}\n{whole}"), 2),
        (whole.replace("<tool_call>\n", ""), 1),
        (whole.replacen("</parameter>\n", "", 1), 1),
        (whole.replace("</parameter>\n", ""), 1),
    ] {
        let expected = (json!("Wait."), vec![json!({ "a": "x", "b": 1 }); count]);
        assert_eq!(answer(&scripted, &format!("Wait.\n{text}"), &request), expected, "{text}");
    }
    for text in [whole.replace("=f>", "=g>"), format!("{OPEN}{}", element("a", "x"))] {
        assert_eq!(answer(&scripted, &text, &request), (json!(text), Vec::new()));
    }
}

#[test]
fn a_missing_tag_does_not_merge_two_calls() {
    let scripted = ScriptedServer::start(CODER, &[]);
    let text = [call("<parameter=a>\none\n"), call(&element("a", "two"))].join("\n");
    let (_, arguments) = answer(&scripted, &text, &request(&json!({ "type": "string" }), false));
    assert_eq!(arguments, [json!({ "a": "one" }), json!({ "a": "two" })]);
}

#[test]
fn a_grammar_enforces_the_elements_or_else_a_json_object() {
    let scripted = ScriptedServer::start(CODER, &[]);
    let (text, colour) =
        (json!({ "type": "string" }), json!({ "type": "string", "enum": ["red"] }));
    let short = json!({ "type": "string", "maxLength": 1 });
    for (schema, content, expected) in [
        (&text, element("a", "x\ny") + &element("b", "1"), Some(json!({ "a": "x\ny", "b": 1 }))),
        (&text, element("a", "x") + &element("b", "one"), None),
        (&text, element("b", "1"), None),
        (&colour, element("a", "red"), Some(json!({ "a": "red" }))),
        (&colour, element("a", "blue"), None),
        (&short, "{\"a\": \"x\"}\n".to_owned(), Some(json!({ "a": "x" }))),
        (&short, element("a", "xy"), None),
    ] {
        // The prompt ends with the start of a required call.
        let written = call(&content).replace(OPEN, "");
        let body = with(&request(schema, true), json!({ "tool_choice": "required" }));
        if let Some(arguments) = expected {
            assert_eq!(answer(&scripted, &written, &body).1, [arguments]);
        } else {
            let reply = scripted.writing(&written).call("POST", CHAT, &body.to_string());
            assert!(reply.text.contains("the grammar forbids"), "{content}: {}", reply.text);
        }
    }
}

#[test]
fn the_model_sees_its_own_format_and_released_batches_keep_their_error() {
    let scripted = ScriptedServer::start(CODER, &[]);
    let function = json!({ "name": "f", "arguments": r#"{"a": "x"}"# });
    let messages = json!([
        { "role": "assistant", "tool_calls": [{ "id": "1", "function": function }] },
        { "role": "tool", "tool_call_id": "1", "content": "Done" },
    ]);
    let body = with(&request(&json!({}), false), json!({ "messages": messages }));
    scripted.writing("").post(CHAT, &body);
    let expected = format!("[1 tools][assistant]{}[tool]Done[assistant]", call(&element("a", "x")));
    assert_eq!(scripted.last_prompt(), expected);

    let renders = |version| {
        let tokenizer = ModelTokenizer::new(&files_with(CODER, &[])).unwrap().at_version(version);
        prepare(&frontend(tokenizer), &chat(json!({}))).is_ok()
    };
    assert_eq!([FrontendVersion::V2, FrontendVersion::V3].map(renders), [false, true]);
}
