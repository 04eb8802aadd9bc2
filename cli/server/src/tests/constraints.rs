//! Tests of structured output and tool calls. A random model passes only if the grammar holds.

use crate::{
    generation::frontend::Frontend,
    tests::fixture::{
        CHAT, TestServer, VOCABULARY, chat, files_with, frontend, items, prepare, tokenizer, with,
    },
};
use matrixai_texts::tokenizer::ModelTokenizer;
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
        let files =
            files_with(&template.replace("OPEN", open).replace("KEY", key), &["[TOOL_CALLS]"]);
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
        json!({ "type": "integer", "maximum": i64::MIN }),
        json!({ "type": "integer", "minimum": 2, "maximum": 1 }),
        json!({ "allOf": [{ "multipleOf": 99_991 }, { "multipleOf": 99_989 }] }),
        json!({ "$ref": "#/default", "default": { "required": long } }),
        json!({ "$ref": "other.json" }),
        json!({ "$ref": "#/$defs/a~1b", "$defs": { "a/b": {}, "a~1b": { "minimum": long } } }),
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

fn object_with(properties: usize) -> Value {
    let properties = Value::from_iter((0..properties).map(|index| (index.to_string(), json!({}))));
    json!({ "type": "object", "properties": properties, "additionalProperties": false })
}

#[test]
fn schemas_that_are_too_costly_are_refused_with_the_reason() {
    // The context is long enough for a prompt with all the tools.
    let frontend = Frontend::new(tokenizer(), VOCABULARY, 1 << 20);
    // Each level holds two copies of the level below it.
    let level = |index: usize| {
        let copy = json!({ "type": "object", "$ref": format!("#/$defs/{}", index + 1) });
        (index.to_string(), json!({ "properties": { "a": copy, "b": copy } }))
    };
    let levels = Value::from_iter((0..40).map(level).chain([("40".to_owned(), json!({}))]));
    let shaped = |schema: Value| json!({ "response_format": response_format(schema) });
    let tool = |index: usize| {
        let function = json!({ "name": format!("f{index}"), "parameters": object_with(150) });
        json!({ "type": "function", "function": function })
    };
    for (body, reason) in [
        (shaped(object_with(2049)), "more than 2048 properties"),
        (shaped(with(&object_with(65), json!({ "minProperties": 1 }))), "64 optional properties"),
        (shaped(json!({ "$ref": "#/$defs/0", "$defs": levels })), "too many subschemas"),
        (shaped(json!({ "$ref": "#" })), "no value matches it"),
        (shaped(json!({ "type": "string", "pattern": "(?=a)" })), "look-around"),
        (
            json!({ "tools": Value::from_iter((0..128).map(tool)), "tool_choice": "required" }),
            "symbols",
        ),
    ] {
        let error = prepare(&frontend, &chat(body)).err().unwrap();
        assert_eq!((error.status, error.code), (400, "invalid_json_schema"), "{error}");
        assert!(error.message.contains(reason), "{error}");
    }
}

#[test]
fn a_grammar_that_exceeds_a_limit_during_generation_is_the_fault_of_the_request() {
    let schema = json!({ "enum": Value::from_iter((0..2100).map(|number| json!([number]))) });
    let body = chat(json!({ "response_format": response_format(schema) }));
    TestServer::start(1).call("POST", CHAT, &body.to_string()).error(400, "invalid_json_schema");
}

#[test]
fn the_bounds_of_wide_number_types_are_accepted() {
    let integer = json!({ "type": "integer", "minimum": i64::MIN, "maximum": u64::MAX });
    let number = json!({ "type": "number", "minimum": f64::MIN, "maximum": f64::MAX });
    let schema = json!({ "type": "array", "prefixItems": [integer, number], "maxItems": u32::MAX });
    let body = chat(json!({ "response_format": response_format(schema) }));
    assert!(allows(tokenizer(), &body, "[-12, 3.5]") && !allows(tokenizer(), &body, "[1.5]"));
}

#[test]
fn an_unsupported_pattern_is_skipped_unless_the_tool_is_strict() {
    let body = |is_strict: bool| {
        let text = |pattern: &str| json!({ "type": "string", "pattern": pattern });
        let parameters = json!({ "properties": { "a": text("^(?!x)"), "b": text("^y$") } });
        let function = json!({ "name": "f", "parameters": parameters, "strict": is_strict });
        let tools = json!([{ "type": "function", "function": function }]);
        chat(json!({ "tools": tools, "tool_choice": "required" }))
    };
    assert!(allows(tokenizer(), &body(false), " {\"a\": \"x\", \"b\": \"y\"}}"));
    assert!(!allows(tokenizer(), &body(false), " {\"a\": \"x\", \"b\": \"z\"}}"));
    let error = prepare(&frontend(tokenizer()), &body(true)).err().unwrap();
    assert_eq!(error.code, "invalid_json_schema");
}

#[test]
fn a_required_call_has_the_marked_format_of_newer_mistral_models() {
    let template = "{{ tools }}{% for m in messages %}{{ m.content }}{% for c in m.tool_calls \
                    %}[TOOL_CALLS]{{ c.function.name }}[CALL_ID]{{ c.id }}[ARGS]{}{% endfor %}{% \
                    endfor %}";
    let required = chat(json!({ "tools": tools(false), "tool_choice": "required" }));
    let choice = json!({ "tool_choice": { "type": "function", "function": { "name": "set" } } });
    let (named, strict) = (with(&required, choice), chat(json!({ "tools": tools(true) })));
    for special_tokens in [&["[TOOL_CALLS]", "[CALL_ID]", "[ARGS]"][..], &[]] {
        let files = files_with(template, special_tokens);
        for (body, text, expected) in [
            (
                &required,
                r#"settle[ARGS]{}[TOOL_CALLS]set[CALL_ID]a1B2c3D4e[ARGS]{"on": true}"#,
                true,
            ),
            (&required, r#"[{"name": "settle", "arguments": {}}]"#, false),
            (&named, r#"[CALL_ID]a1B2c3D4e[ARGS]{"on": true}"#, true),
            (&named, "tle[ARGS]{}", false),
            (&strict, r#"So.[TOOL_CALLS]set[CALL_ID]a1B2c3D4e[ARGS]{"on": true}"#, true),
            (&strict, r#"So.[TOOL_CALLS]set[CALL_ID]a1B2c3D4e[ARGS]{"on": 1}"#, false),
        ] {
            assert_eq!(
                allows(ModelTokenizer::new(&files).unwrap(), body, text),
                expected,
                "{text}"
            );
        }
    }
}

#[test]
fn keywords_that_constrain_nothing_are_accepted() {
    let schema = json!({ "type": "array", "uniqueItems": false, "prefixItems": [
        { "type": "string", "format": "path" },
        { "type": "string", "format": "date" },
        { "type": "object", "propertyNames": { "type": "string" }, "properties": { "format": { "const": 1 } } },
    ] });
    let body = chat(json!({ "response_format": response_format(schema) }));
    assert!(allows(tokenizer(), &body, r#"["a b", "2020-01-02", {"format": 1}]"#));
    assert!(!allows(tokenizer(), &body, r#"["a b", "soon"]"#));
    assert!(!allows(tokenizer(), &body, r#"["a b", "2020-01-02", {"format": 2}]"#));
}

#[test]
fn a_discriminated_union_of_references_is_enforced() {
    let shape = |tag: Value, field: &str| {
        let properties = json!({ "kind": tag, field: { "type": "integer" } });
        json!({ "type": "object", "properties": properties, "required": [field] })
    };
    let union = |names: &[&str]| {
        let references = names.iter().map(|name| json!({ "$ref": format!("#/$defs/{name}") }));
        json!({ "oneOf": Value::from_iter(references), "discriminator": { "propertyName": "kind" } })
    };
    let body = |names: &[&str]| {
        let mut schema = json!({ "type": "array", "items": union(names) });
        schema["$defs"] = json!({
            "Circle": shape(json!({ "const": "circle", "default": "circle" }), "radius"),
            "Square": shape(json!({ "enum": ["square", "box"] }), "side"),
            "Box": shape(json!({ "const": "box" }), "side"),
            "Nothing": { "type": "null" },
            "Round": union(&["Circle", "Nothing"]),
        });
        chat(json!({ "response_format": response_format(schema) }))
    };
    for (text, expected) in [
        (r#"[{"kind": "circle", "radius": 1}, {"kind": "box", "side": 2}, null]"#, true),
        (r#"[{"kind": "circle", "side": 1}]"#, false),
        (r#"[{"radius": 1}]"#, false),
    ] {
        assert_eq!(allows(tokenizer(), &body(&["Round", "Square"]), text), expected, "{text}");
    }
    let error = prepare(&frontend(tokenizer()), &body(&["Square", "Box"])).err().unwrap();
    assert!(error.message.contains("may overlap. Use `anyOf`"), "{error}");
}
