//! Tests of structured output and tool calls. A random model passes only if the grammar holds.

use crate::tests::fixture::{
    CHAT, TOKENIZER_FILES, TestServer, chat, frontend, items, prepare, tokenizer, with,
};
use matrixai_texts::tokenizer::{ModelTokenizer, TEMPLATE, TOKENIZER};
use serde_json::{Value, json};

fn response_format(schema: Value) -> Value {
    let format = json!({ "name": "a", "schema": schema, "strict": true });
    json!({ "type": "json_schema", "json_schema": format })
}

fn tools(is_strict: bool) -> Value {
    let parameters = json!({
        "properties": { "on": { "$ref": "#/$defs/flag" } },
        "required": ["on"],
        "$defs": { "flag": { "type": "boolean" } },
    });
    let set = json!({ "name": "set", "parameters": parameters, "strict": is_strict });
    json!([
        { "type": "function", "function": set },
        { "type": "function", "function": { "name": "settle" } },
    ])
}

/// Whether the grammar of a request lets a model write exactly `text` and then stop.
fn allows(tokenizer: ModelTokenizer, body: &Value, text: &str) -> bool {
    let ids = [tokenizer.encode_verbatim(text).unwrap(), vec![0]].concat();
    let (request, _) = prepare(&frontend(tokenizer), body).unwrap().choices.remove(0);
    let mut constraint = request.constraint.unwrap();
    ids.into_iter().all(|id| {
        let mut logits = [0.0; 320];
        constraint.mask(&mut logits).unwrap();
        logits[id as usize] == 0.0 && (id == 0 || constraint.accept(id).is_ok())
    })
}

#[test]
fn a_random_model_writes_compact_json_that_matches_the_schema() {
    let server = TestServer::start(8);
    let schema = json!({
        "type": "object",
        "properties": { "sure": { "type": "boolean" }, "colour": { "enum": ["red", "grün"] } },
        "required": ["sure", "colour"],
        "additionalProperties": false,
    });
    let body =
        chat(json!({ "response_format": response_format(schema), "n": 8, "max_tokens": 36 }));
    for choice in items(&server.post(CHAT, &body)["choices"]) {
        assert_eq!(choice["finish_reason"], "stop");
        let text = choice["message"]["content"].as_str().unwrap();
        let answer: Value = text.parse().unwrap();
        assert!(text.starts_with("{\"sure\":") && answer["sure"].is_boolean(), "{text}");
        assert!(answer["colour"] == "red" || answer["colour"] == "grün", "{text}");
    }
    let object = chat(json!({ "response_format": { "type": "json_object" } }));
    for (text, expected) in [("{\"a\": [1,null]}", true), ("[1]", false), ("{\"a\":  1}", false)] {
        assert_eq!(allows(tokenizer(), &object, text), expected, "{text}");
    }
}

#[test]
fn a_random_model_makes_valid_calls_when_it_must() {
    let server = TestServer::start(8);
    let named = json!({ "type": "function", "function": { "name": "set" } });
    for (more, names) in
        [(json!({ "tool_choice": named }), &["set"][..]), (json!({}), &["set", "settle"])]
    {
        let base = json!({ "tools": tools(false), "tool_choice": "required", "max_tokens": 2000 });
        let body = chat(with(&base, more));
        let whole = server.post(CHAT, &with(&body, json!({ "n": 4 })));
        for choice in items(&whole["choices"]) {
            assert_eq!(choice["finish_reason"], "tool_calls", "{choice}");
            assert_eq!(choice["message"]["content"], Value::Null);
            let calls = items(&choice["message"]["tool_calls"]);
            assert_eq!(calls.len(), 1);
            for call in calls {
                let [name, arguments] =
                    ["name", "arguments"].map(|key| call["function"][key].as_str().unwrap());
                let arguments: Value = arguments.parse().unwrap();
                let expected = match name {
                    "set" => json!({ "on": arguments["on"] == true }),
                    _ => json!({}),
                };
                assert!(names.contains(&name) && arguments == expected, "{call}");
            }
        }
        let message = &whole["choices"][0]["message"];
        let chunks = server.stream(CHAT, &body);
        let streamed = chunks.iter().flat_map(|c| items(&c["choices"][0]["delta"]["tool_calls"]));
        let function = |call: &Value| call["function"].clone();
        assert!(streamed.map(function).eq(items(&message["tool_calls"]).iter().map(function)));

        // The message goes back unchanged, followed by the result of its call.
        let id = &message["tool_calls"][0]["id"];
        let result = json!({ "role": "tool", "tool_call_id": id, "content": "done" });
        server.post(CHAT, &chat(json!({ "messages": [body["messages"][0], message, result] })));
    }
}

#[test]
fn an_optional_call_of_a_strict_tool_is_constrained_once_it_begins() {
    let call =
        |arguments: &str| format!("<tool_call>\n{{\"name\": \"set\", \"arguments\": {arguments}}}");
    let (valid, invalid) = (call("{\"on\": true}"), call("{\"on\": 1}"));
    let strict = chat(json!({ "tools": tools(true) }));
    let shaped = with(&strict, json!({ "response_format": { "type": "json_object" } }));
    for (body, text, expected) in [
        (&strict, "Hello.", true),
        (&strict, &format!("Well. {valid}"), true),
        (&strict, &format!("Well. {invalid}"), false),
        (&shaped, "{\"a\": 1}", true),
        (&shaped, &valid, true),
        (&shaped, "Hello.", false),
    ] {
        assert_eq!(allows(tokenizer(), body, text), expected, "{text}");
    }
}

#[test]
fn a_required_call_has_the_format_of_the_template() {
    let two_calls = " \"settle\", \"arguments\": {}}\n</tool_call>\n<tool_call>\n{\"name\": \
        \"set\", \
                     \"arguments\": {\"on\": true}}\n</tool_call>";
    for (open, key, rest) in [
        ("<tool_call>", "arguments", two_calls),
        ("", "parameters", " \"settle\", \"parameters\": {}}"),
        ("[TOOL_CALLS]", "arguments", " \"settle\", \"arguments\": {}}]"),
    ] {
        let template = "{{ tools }}{% for m in messages %}{{ m.content }}{% for c in m.tool_calls \
                        %}OPEN{\"name\": \"{{ c.function.name }}\", \"KEY\": 0}{% endfor %}{% \
                        endfor %}";
        let mut files = TOKENIZER_FILES.clone();
        files.insert(TEMPLATE.to_owned(), template.replace("OPEN", open).replace("KEY", key));
        let mut json: Value = files[TOKENIZER].parse().unwrap();
        let marker =
            with(&json["added_tokens"][0], json!({ "id": 300, "content": "[TOOL_CALLS]" }));
        json["added_tokens"].as_array_mut().unwrap().push(marker);
        files.insert(TOKENIZER.to_owned(), json.to_string());
        let body = chat(json!({ "tools": tools(false), "tool_choice": "required" }));
        assert!(allows(ModelTokenizer::new(&files).unwrap(), &body, rest), "{rest}");
        let single = with(&body, json!({ "parallel_tool_calls": false }));
        assert!(!allows(ModelTokenizer::new(&files).unwrap(), &single, two_calls));
    }
}

#[test]
fn schemas_that_cannot_be_enforced_are_refused_without_a_panic() {
    let frontend = frontend(tokenizer());
    let long = "é".repeat(80);
    for schema in [
        json!({ "type": "array", "uniqueItems": true }),
        json!({ "type": "string", "pattern": "(" }),
        json!({ "type": "integer", "minimum": long }),
        json!({ "type": "integer", "minimum": i64::MIN, "maximum": 0 }),
        json!({ "type": "integer", "minimum": 2, "maximum": 1 }),
        json!({ "allOf": [{ "multipleOf": 99_991 }, { "multipleOf": 99_989 }] }),
        json!({ "$ref": "#/default", "default": { "required": long } }),
        json!({ "$ref": "other.json" }),
    ] {
        let body = chat(json!({ "response_format": response_format(schema.clone()) }));
        let error = prepare(&frontend, &body).err().unwrap();
        assert_eq!((error.status, error.code), (400, "invalid_json_schema"), "{schema}");
        assert!(!error.message.contains("panic"), "{error}");
    }
    // A long chain of references must not overflow the compiler's stack.
    let link = |index| (format!("{index}"), json!({ "$ref": format!("#/$defs/{}", index + 1) }));
    let links = (0..4000).map(link).chain([("4000".to_owned(), json!({ "type": "null" }))]);
    let schema = json!({ "$ref": "#/$defs/0", "$defs": Value::from_iter(links) });
    prepare(&frontend, &chat(json!({ "response_format": response_format(schema) }))).unwrap();
}
