//! Tests of models that reason before they answer.

use crate::tests::{
    fixture::{CHAT, chat, with},
    scripted::{CALL, REASONER, ScriptedServer},
};
use serde_json::{Value, json};

const TAGS: &[&str] = &["<think>", "</think>"];
/// A template in the manner of DeepSeek-R1's, which always opens the block.
const OPENER: &str = "{% for m in messages %}[{{ m.role }}]{{ m.content }}{% endfor %}\
                      {% if add_generation_prompt %}[assistant]<think>\n{% endif %}";

fn long_chat(more: Value) -> Value {
    with(&chat(json!({ "max_tokens": 400 })), more)
}

fn weather() -> Value {
    let parameters =
        json!({ "properties": { "city": { "type": "string" } }, "required": ["city"] });
    json!({ "type": "function", "function": { "name": "weather", "parameters": parameters, "strict": true } })
}

#[test]
fn reasoning_has_its_own_field_and_stops_and_calls_concern_only_the_answer() {
    let thought = format!("I could send {CALL} but no. END");
    for (template, opening) in [(REASONER, "<think>\n"), (OPENER, "")] {
        for special_tokens in [TAGS, &[]] {
            let scripted = ScriptedServer::start(template, special_tokens);
            let server =
                scripted.writing(&format!("{opening}{thought}\n</think>\n\nMay I? END Yes."));
            let body = long_chat(json!({ "stop": " END", "tools": [weather()] }));
            let response = server.post(CHAT, &body);
            let choice = &response["choices"][0];
            let message = json!({ "role": "assistant", "content": "May I?", "refusal": null, "reasoning_content": thought });
            assert_eq!((&choice["message"], &choice["finish_reason"]), (&message, &json!("stop")));
            let [reasoning, all] =
                ["/completion_tokens_details/reasoning_tokens", "/completion_tokens"]
                    .map(|path| response["usage"].pointer(path).unwrap().as_u64().unwrap());
            assert!((3..=12).contains(&(all - reasoning)), "{response}");
            let chunks = server.stream(CHAT, &body);
            for field in ["reasoning_content", "content"] {
                let pieces =
                    chunks.iter().filter_map(|chunk| chunk["choices"][0]["delta"][field].as_str());
                assert_eq!(pieces.collect::<String>(), message[field]);
            }
        }
    }
}

#[test]
fn a_grammar_applies_after_the_reasoning_and_cannot_be_escaped() {
    let schema = json!({ "name": "a", "schema": { "enum": ["red"] } });
    let typed =
        long_chat(json!({ "response_format": { "type": "json_schema", "json_schema": schema } }));
    let called = long_chat(json!({ "tools": [weather()], "tool_choice": "required" }));
    for (template, special_tokens, opening) in
        [(REASONER, TAGS, "<think>"), (OPENER, TAGS, ""), (OPENER, &[], "")]
    {
        let scripted = ScriptedServer::start(template, special_tokens);
        let writing = |rest: &str| scripted.writing(&format!("{opening}Not blue.{rest}"));
        for rest in ["</think>\"red\"", "</think>\n\"red\""] {
            let message = writing(rest).post(CHAT, &typed)["choices"][0]["message"].take();
            assert_eq!(
                [&message["reasoning_content"], &message["content"]],
                ["Not blue.", "\"red\""]
            );
        }
        for rest in ["", "</think>", "</think>\"blue\"", "</think>\n\n\n\n\"red\""] {
            writing(rest).call("POST", CHAT, &typed.to_string()).error(503, "model_unavailable");
        }
        // A template without a format for calls gets a grammar without the closing tag.
        let call = if template == OPENER { CALL.trim_end_matches("\n</tool_call>") } else { CALL };
        let message =
            writing(&format!("</think>{call}")).post(CHAT, &called)["choices"][0]["message"].take();
        assert_eq!(message["tool_calls"][0]["function"]["name"], "weather", "{message}");
    }
    let scripted = ScriptedServer::start(REASONER, TAGS);
    assert_eq!(
        scripted.writing("\"red\"").post(CHAT, &typed)["choices"][0]["message"]["content"],
        "\"red\""
    );
}

#[test]
fn a_request_controls_the_reasoning_and_returns_it_in_later_turns() {
    let (reasoner, opener) =
        (ScriptedServer::start(REASONER, TAGS), ScriptedServer::start(OPENER, TAGS));
    let earlier = json!([{ "role": "assistant", "content": "4", "reasoning_content": "2+2" }, { "role": "user", "content": "Sure?" }]);
    for (scripted, more, ending) in [
        (&reasoner, json!({ "reasoning_effort": "high" }), "?[assistant]"),
        (&reasoner, json!({ "reasoning_effort": "none" }), "[assistant]<think></think>"),
        (
            &reasoner,
            json!({ "chat_template_kwargs": { "enable_thinking": false, "mood": "calm" } }),
            "calm[assistant]<think></think>",
        ),
        (
            &reasoner,
            json!({ "messages": earlier }),
            "[assistant]<think>2+2</think>4[user]Sure?[assistant]",
        ),
        (&opener, json!({ "reasoning_effort": "none" }), "[assistant]<think>\n\n</think>\n\n"),
    ] {
        let response = scripted.writing("Yes").post(CHAT, &chat(more));
        assert!(scripted.last_prompt().ends_with(ending), "{}", scripted.last_prompt());
        assert_eq!(response["choices"][0]["message"]["content"], "Yes");
    }
    let cut =
        opener.writing("1 2 3 4 5 6 7 8").post(CHAT, &chat(json!({ "max_tokens": 1 })))["choices"]
            [0]
        .take();
    assert_eq!(
        [&cut["message"]["reasoning_content"], &cut["message"]["content"], &cut["finish_reason"]],
        ["1", "", "length"]
    );
}

#[test]
fn older_workers_get_no_request_that_they_would_answer_differently() {
    let scripted = ScriptedServer::with_worker(OPENER, TAGS, true);
    let server = scripted.writing("a</think>b");
    assert_eq!(
        server.post(CHAT, &chat(json!({ "min_p": 0, "repetition_penalty": 1 })))["choices"][0]["message"]
            ["content"],
        "b"
    );
    for more in
        [json!({ "min_p": 0.1 }), json!({ "repetition_penalty": 1.1 }), json!({ "stop": "a" })]
    {
        server.call("POST", CHAT, &chat(more).to_string()).error(400, "unsupported_model");
    }
}
