//! Tests of the formats of gpt-oss, Gemma 4, Ministral 3 and Qwen3.5 in all three APIs. Many outputs
//! are deviations from these formats that the models are known to write.

use crate::{
    generation::frontend::Frontend,
    offline::ModelFrontend,
    tests::{
        fixture::{CHAT, CONTEXT, DECODER, VOCABULARY, chat, files_with, items, prepare, with},
        scripted::{ScriptedServer, shape},
    },
};
use matrixai_proto::v1;
use matrixai_texts::tokenizer::{
    GENERATION_CONFIG, ModelTextFiles, ModelTokenizer, TEMPLATE, TOKENIZER,
};
use serde_json::{Value, json};

/// A template and its special tokens.
type TestFormat = (&'static str, &'static str);

const HARMONY: TestFormat = (
    include_str!("../../../texts/tests/data/templates/harmony.jinja"),
    "<|end|> <|start|> <|channel|> <|constrain|> <|message|> <|call|> <|return|>",
);
const GEMMA: TestFormat = (
    include_str!("../../../texts/tests/data/templates/gemma.jinja"),
    "<turn|> <|channel> <channel|> <|tool_call> <tool_call|> <|\"|> <|tool_response>",
);
const MISTRAL: TestFormat = (
    include_str!("../../../texts/tests/data/templates/mistral.jinja"),
    "</s> [THINK] [/THINK] [TOOL_CALLS] [ARGS]",
);
const QWEN: TestFormat =
    (include_str!("../../../texts/tests/data/templates/qwen.jinja"), "<|im_end|>");

const ANALYSIS: &str = "<|channel|>analysis<|message|>Look.<|end|><|start|>assistant";
const FINAL: &str = "<|channel|>final<|message|>";
const HARMONY_CALL: &str =
    "<|channel|>commentary to=functions.f <|constrain|>json<|message|>{\"a\":\"x\"}<|call|>";
const THOUGHT: &str = "<|channel>thought\nLook.\n<channel|>";
const GEMMA_CALL: &str = "<|tool_call>call:f{a:<|\"|>x<|\"|>}<tool_call|>";
const MISTRAL_CALL: &str = "[TOOL_CALLS]f[ARGS]{\"a\":\"x\"}";
const QWEN_CALL: &str =
    "<tool_call>\n<function=f>\n<parameter=a>\nx\n</parameter>\n</function>\n</tool_call>";

fn files((template, tokens): TestFormat) -> ModelTextFiles {
    files_with(template, &tokens.split(' ').collect::<Vec<_>>())
}

fn start(format: TestFormat) -> ScriptedServer {
    ScriptedServer::with_files(&files(format), true, false)
}

/// Returns servers for Gemma 4 whose markers are special, and visible as in its GGUF files.
fn gemma_servers() -> [ScriptedServer; 2] {
    let mut visible = files(GEMMA);
    let mut json: Value = visible[TOKENIZER].parse().unwrap();
    for token in json["added_tokens"].as_array_mut().unwrap() {
        token["special"] = json!(token["id"].as_u64().unwrap() <= 300);
    }
    visible.insert(TOKENIZER.to_owned(), json.to_string());
    [start(GEMMA), ScriptedServer::with_files(&visible, true, false)]
}

fn parameters() -> Value {
    json!({ "type": "object", "properties": { "a": { "type": "string" } }, "required": ["a"] })
}

fn tools(parameters: Value, is_strict: bool) -> Value {
    let function = json!({ "name": "f", "parameters": parameters, "strict": is_strict });
    json!([{ "type": "function", "function": function }])
}

fn request(more: Value) -> Value {
    let tools = tools(parameters(), false);
    with(&chat(json!({ "tools": tools, "max_tokens": 1000, "reasoning_effort": "high" })), more)
}

fn joined<'a>(values: impl IntoIterator<Item = &'a Value>, pointer: &str) -> String {
    values.into_iter().filter_map(|value| value.pointer(pointer)?.as_str()).collect()
}

/// Returns the reasoning, the content and the calls' arguments, after checking that a stream agrees.
fn answer(scripted: &ScriptedServer, text: &str, request: &Value) -> Value {
    let server = scripted.writing(text);
    let (whole, chunks) = (server.post(CHAT, request), server.stream(CHAT, request));
    let message = &whole["choices"][0]["message"];
    let [reasoning, content] = ["reasoning_content", "content"].map(|field| {
        let text = message[field].as_str().unwrap_or_default();
        assert_eq!(joined(&chunks, &format!("/choices/0/delta/{field}")), text);
        text
    });
    let arguments = |call: &Value| call["function"]["arguments"].as_str().unwrap().parse().unwrap();
    let calls: Vec<Value> = items(&message["tool_calls"]).iter().map(arguments).collect();
    json!([reasoning, content, calls])
}

fn is_forbidden(scripted: &ScriptedServer, text: &str, request: &Value) -> bool {
    let reply = scripted.writing(text).call("POST", CHAT, &request.to_string());
    reply.text.contains("the grammar forbids")
}

#[test]
fn every_format_has_reasoning_text_and_calls_in_all_three_apis() {
    let [special, visible] = gemma_servers();
    let preamble = "<|channel|>commentary<|message|>Wait.<|end|><|start|>assistant";
    let gemma = format!("{THOUGHT}Wait.{GEMMA_CALL}<|tool_response>never");
    for (scripted, text) in [
        (start(HARMONY), format!("{ANALYSIS}{preamble}{HARMONY_CALL}never")),
        (special, gemma.clone()),
        (visible, gemma),
        (start(MISTRAL), format!("[THINK]Look.[/THINK]Wait.{MISTRAL_CALL}")),
        (start(QWEN), format!("Look.\n</think>\n\nWait.\n\n{QWEN_CALL}")),
    ] {
        let expected = json!(["Look.", "Wait.", [{ "a": "x" }]]);
        assert_eq!(answer(&scripted, &text, &request(json!({}))), expected, "{text}");

        let body = json!({
            "model": DECODER, "input": "Q", "reasoning": { "effort": "high" },
            "tools": [{ "type": "function", "name": "f", "parameters": parameters() }],
        });
        let events = scripted.server.named_events("/v1/responses", &body);
        let whole = scripted.server.post("/v1/responses", &body);
        for output in [&whole["output"], &events[events.len() - 1]["response"]["output"]] {
            assert_eq!(joined(items(output), "/content/0/text"), "Look.Wait.", "{output}");
            assert_eq!([&output[0]["type"], &output[2]["name"]], ["reasoning", "f"]);
        }

        let body = json!({
            "model": DECODER, "messages": [{ "role": "user", "content": "Q" }], "max_tokens": 1000,
            "thinking": { "type": "adaptive" }, "tools": [{ "name": "f", "input_schema": parameters() }],
        });
        let blocks = scripted.server.post("/v1/messages", &body)["content"].take();
        assert_eq!(
            json!([blocks[0]["thinking"], blocks[1]["text"], [blocks[2]["input"]]]),
            expected
        );
        let events = scripted.server.named_events("/v1/messages", &body);
        let streamed = ["/delta/thinking", "/delta/text"].map(|pointer| joined(&events, pointer));
        assert_eq!(streamed, ["Look.", "Wait."]);
    }
}

#[test]
fn deviations_from_the_formats_are_understood() {
    let [harmony, gemma, mistral, qwen] = [HARMONY, GEMMA, MISTRAL, QWEN].map(start);
    let header = |header: &str| format!("{header}<|message|>{{\"a\":\"x\"}}<|call|>");
    let (called, considered) = (json!(["", "", [{ "a": "x" }]]), format!("{QWEN_CALL} No."));
    for (scripted, text, expected) in [
        (&harmony, header("<|channel|>analysis to=functions.f code"), called.clone()),
        (&harmony, header(" to=functions.f<|channel|>commentary json"), called.clone()),
        (&harmony, header("<|channel|>comment to=f<|channel|>commentary"), called.clone()),
        (
            &harmony,
            header("<|channel|>analysis to=python"),
            json!(["", "to=python {\"a\":\"x\"}", []]),
        ),
        (
            &harmony,
            format!("<|channel|>analysis<|message|>Look.{FINAL}4"),
            json!(["Look.", "4", []]),
        ),
        (&harmony, format!("{ANALYSIS}{ANALYSIS}{FINAL}4"), json!(["Look.\n\nLook.", "4", []])),
        (&harmony, "No header.".to_owned(), json!(["", "No header.", []])),
        (&gemma, "<|channel>thought\n<channel|>4".to_owned(), json!(["", "4", []])),
        (&gemma, "<channel|>4".to_owned(), json!(["", "4", []])),
        (&gemma, format!("<|channel>thought\n{GEMMA_CALL}"), called.clone()),
        (&gemma, GEMMA_CALL.repeat(2), json!(["", "", [{ "a": "x" }, { "a": "x" }]])),
        (&mistral, format!("[THINK]{MISTRAL_CALL}"), called),
        (&qwen, QWEN_CALL.to_owned(), json!([QWEN_CALL, "", [{ "a": "x" }]])),
        (&qwen, considered.clone(), json!([considered, "", []])),
    ] {
        assert_eq!(answer(scripted, &text, &request(json!({}))), expected, "{text}");
    }
}

#[test]
fn schemas_forced_calls_and_stop_sequences_apply_only_after_the_reasoning() {
    let [special, visible] = gemma_servers();
    let schema = json!({ "type": "json_schema", "json_schema": { "schema": { "enum": ["red"] } } });
    for (scripted, reasoning, header, call) in [
        (start(HARMONY), ANALYSIS, FINAL, HARMONY_CALL),
        (ScriptedServer::with_files(&files(HARMONY), false, true), ANALYSIS, FINAL, HARMONY_CALL),
        (special, THOUGHT, "", GEMMA_CALL),
        (visible, THOUGHT, "", GEMMA_CALL),
        (start(MISTRAL), "[THINK]Look.[/THINK]", "", MISTRAL_CALL),
    ] {
        let saying = |text: &str| format!("{reasoning}{header}{text}");
        let (calling, called) =
            (format!("{reasoning}{call}"), json!(["Look.", "", [{ "a": "x" }]]));
        for tools in [Value::Null, tools(parameters(), false)] {
            let typed = request(json!({ "response_format": schema, "tools": tools }));
            assert_eq!(
                answer(&scripted, &saying("\"red\""), &typed),
                json!(["Look.", "\"red\"", []])
            );
            assert!(is_forbidden(&scripted, &saying("\"blue\""), &typed), "{call}");
            assert!(is_forbidden(&scripted, reasoning, &typed), "{call}");
        }
        let required = request(json!({ "tool_choice": "required" }));
        assert_eq!(answer(&scripted, &calling, &required), called);
        assert!(is_forbidden(&scripted, &saying("No."), &required), "{call}");

        let strict = request(json!({ "tools": tools(parameters(), true) }));
        assert_eq!(answer(&scripted, &calling, &strict), called);
        assert_eq!(answer(&scripted, &saying("No."), &strict), json!(["Look.", "No.", []]));
        let wrong = calling.replace("{a:", "{b:").replace("\"a\"", "\"b\"");
        assert!(is_forbidden(&scripted, &wrong, &strict), "{call}");

        let stopped = request(json!({ "stop": ["oo", "channel", "<|end|>"] }));
        assert_eq!(answer(&scripted, &saying("A book."), &stopped), json!(["Look.", "A b", []]));
    }
}

#[test]
fn the_end_of_a_message_does_not_end_the_output_even_if_the_files_say_so() {
    let mut listed = files(HARMONY);
    listed.insert(GENERATION_CONFIG.to_owned(), json!({ "eos_token_id": [300] }).to_string());
    let scripted = ScriptedServer::with_files(&listed, true, false);
    let (text, stopped) = (format!("{ANALYSIS}{FINAL}A book."), request(json!({ "stop": "oo" })));
    assert_eq!(answer(&scripted, &text, &stopped), json!(["Look.", "A b", []]));
    let required = request(json!({ "tool_choice": "required" })).to_string();
    scripted.server.call("POST", CHAT, &required).error(400, "unsupported_model");
}

#[test]
fn a_grammar_enforces_the_arguments_of_gemma_in_its_own_syntax() {
    let object = json!({ "type": "object", "properties": { "n": { "type": "integer" } } });
    let properties = json!({
        "z": { "type": "array", "items": object },
        "b": { "type": "string", "enum": ["red"] },
        "a": { "type": "string", "maxLength": 1 },
    });
    let tools = tools(json!({ "properties": properties, "required": ["b"] }), true);
    let body = request(json!({ "tools": tools, "tool_choice": "required" }));
    for scripted in gemma_servers() {
        // A tilde stands for the delimiter of strings.
        let call =
            |text: &str| format!("<|tool_call>call:f{text}<tool_call|>").replace('~', "<|\"|>");
        let expected = json!({ "a": "x", "b": "red", "z": [{ "n": 1 }, {}] });
        assert_eq!(
            answer(&scripted, &call("{a:\"x\",b:~red~,z:[{n:1},{}]}"), &body)[2][0],
            expected
        );
        for wrong in
            ["{}", "{b:~blue~}", "{a:\"xy\",b:~red~}", "{b:~red~,z:[{n:~1~}]}", "{b:~red~,}"]
        {
            assert!(is_forbidden(&scripted, &call(wrong), &body), "{wrong}");
        }
    }
}

#[test]
fn the_conversation_of_an_agent_stays_in_the_format_of_the_model() {
    let call = |id: &str| json!({ "id": id, "function": { "name": id, "arguments": "{}" } });
    let messages = json!([
        { "role": "system", "content": "S1" },
        { "role": "developer", "content": "S2" },
        { "role": "user", "content": "Q" },
        { "role": "assistant", "content": "T", "reasoning_content": "R", "tool_calls": [call("f"), call("g")] },
        { "role": "tool", "tool_call_id": "g", "content": "2" },
        { "role": "tool", "tool_call_id": "f", "content": "1" },
    ]);
    let mut continued = messages.clone();
    continued.as_array_mut().unwrap().push(json!({ "role": "user", "content": "U" }));
    for (format, messages, expected) in [
        (
            HARMONY,
            &messages,
            "<|start|>system<|message|>1970 high S1\n\nS2 type f<|end|><|start|>user<|message|>Q<|end|>\
             <|start|>assistant<|channel|>analysis<|message|>R\n\nT<|end|>\
             <|start|>assistant to=functions.f<|channel|>commentary json<|message|>{}<|call|>\
             <|start|>f<|message|>1<|end|>\
             <|start|>assistant to=functions.g<|channel|>commentary json<|message|>{}<|call|>\
             <|start|>g<|message|>2<|end|><|start|>assistant",
        ),
        (
            GEMMA,
            &messages,
            "<|channel>thought\nR\n\nT\n<channel|><|tool_call>call:f{}<tool_call|>\
             <|tool_call>call:g{}<tool_call|><|tool_response>1<tool_response|><|tool_response>2<tool_response|>",
        ),
        (
            MISTRAL,
            &continued,
            "[THINK]R[/THINK]T[TOOL_CALLS]f[ARGS]{}[TOOL_CALLS]g[ARGS]{}</s>(tool 1)(tool 2\n\nU)",
        ),
        (
            QWEN,
            &messages,
            "</function>\n</tool_call><|im_end|>(tool)1<|im_end|>(tool)2<|im_end|>(assistant)<think>\n",
        ),
    ] {
        let scripted = start(format);
        scripted.writing("").post(CHAT, &request(json!({ "messages": messages })));
        assert!(scripted.last_prompt().ends_with(expected), "{}", scripted.last_prompt());
    }
}

#[test]
fn the_effort_reaches_each_format() {
    for (format, effort, expected) in [
        (HARMONY, "max", "1970 high"),
        (HARMONY, "none", "1970 low"),
        (HARMONY, "none", "<|channel|>analysis<|message|><|end|><|start|>assistant"),
        (GEMMA, "low", "<|think|>"),
        (GEMMA, "none", "<|channel>thought\n<channel|>"),
        (MISTRAL, "none", "[THINK][/THINK]"),
    ] {
        let scripted = start(format);
        scripted.writing("").post(CHAT, &chat(json!({ "reasoning_effort": effort })));
        assert!(scripted.last_prompt().contains(expected), "{}", scripted.last_prompt());
    }
}

#[test]
fn only_the_workers_of_an_extended_decoder_must_know_its_format() {
    let body = request(json!({ "stop": "x", "tool_choice": "required" })).to_string();
    let rules = |is_extended: bool| {
        let frontend =
            ModelFrontend::new(&shape(is_extended), &files(GEMMA), CONTEXT, Default::default());
        let mut request = frontend.unwrap().prepare((CHAT, body.as_bytes()), "name", 0).unwrap();
        request.sequences.remove(0).rules.unwrap()
    };
    let (old, new) = (rules(false), rules(true));
    assert_eq!((old.reasoning(), old.stops.len()), (v1::Reasoning::None, 0));
    assert_eq!((new.reasoning(), new.stops.len()), (v1::Reasoning::Gemma, 1));
    assert_eq!(old.grammar, new.grammar);
}

#[test]
fn a_long_conversation_fits_the_budget_of_a_quadratic_template() {
    // Gemma 4's template looks at all earlier messages for each message.
    let scan = "{% for m in messages %}{% for j in range(loop.index0) %}{% if j < 0 %}{% endif %}{% endfor %}{% endfor %}";
    let mut files = files(MISTRAL);
    files.get_mut(TEMPLATE).unwrap().push_str(scan);
    let roles = ["user", "assistant"].into_iter().cycle().take(601);
    let messages: Vec<Value> = roles.map(|role| json!({ "role": role, "content": "a" })).collect();
    let frontend = Frontend::new(ModelTokenizer::new(&files).unwrap(), VOCABULARY, 1 << 16);
    assert!(prepare(&frontend, &chat(json!({ "messages": messages }))).is_ok());
}

#[test]
fn media_are_refused_in_all_three_apis_and_in_batches() {
    let scripted = start(GEMMA);
    let body = |field: &str, kind: &str| json!({ "model": DECODER, field: [{ "role": "user", "content": [{ "type": kind }] }] });
    for (path, field, kind) in [
        (CHAT, "messages", "image_url"),
        (CHAT, "messages", "input_audio"),
        (CHAT, "messages", "video_url"),
        ("/v1/responses", "input", "input_image"),
        ("/v1/messages", "messages", "image"),
    ] {
        let reply = scripted.server.call("POST", path, &body(field, kind).to_string());
        assert!(
            reply.status == 400 && reply.text.contains("only the text model"),
            "{}",
            reply.text
        );
    }
    let frontend = ModelFrontend::new(&shape(true), &files(GEMMA), CONTEXT, Default::default());
    let line = body("messages", "image_url").to_string();
    let error = frontend.unwrap().prepare((CHAT, line.as_bytes()), "name", 0).unwrap_err();
    assert!(error.message.contains("only the text model"), "{}", error.message);
}
