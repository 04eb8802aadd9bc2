//! Tests of answers that contain special tokens, which a response does not show.

use crate::{
    offline::{ModelFrontend, ResponseStamp, text_constraints},
    tests::fixture::{
        CHAT, COMPLETIONS, CONTEXT, VOCABULARY, chat, completion, decoder_weights, files_with,
    },
};
use matrixai_answers::ModelShape;
use matrixai_model::gguf;
use matrixai_proto::v1::{self, AnswerEnd};
use matrixai_texts::{FrontendVersion, PLAIN_TEMPLATE, tokenizer::ModelTokenizer};
use serde_json::{Value, json};

/// Returns the response to a request if the model would write `text`, and the number of tokens after
/// which a rented machine ends that answer.
fn respond(url: &str, body: &Value, text: &str, version: FrontendVersion) -> (Value, usize) {
    let files = files_with(PLAIN_TEMPLATE, &["<|turn|>", "[TOOL_CALLS]", "[CALL_ID]", "[ARGS]"]);
    let shape = ModelShape::Decoder(gguf::decoder(&decoder_weights()).unwrap());
    let frontend =
        ModelFrontend::at_version(&shape, &files, CONTEXT, Default::default(), version).unwrap();
    let request = frontend.prepare((url, body.to_string().as_bytes()), "name", 0).unwrap();
    let sequence = &request.sequences[0];
    let machine = text_constraints(&serde_json::to_vec(&files).unwrap(), VOCABULARY).unwrap();
    let rules = sequence.rules.clone().unwrap_or_default();
    let mut constraint = machine.constraint(&rules, &sequence.prompt).unwrap();
    let (mut tokens, mut end) = (Vec::new(), AnswerEnd::Length);
    for id in ModelTokenizer::new(&files).unwrap().encode_verbatim(text).unwrap() {
        tokens.push(v1::AnswerToken { id, ..Default::default() });
        end = match constraint.accept(id) {
            _ if sequence.stop_ids.contains(&id) => AnswerEnd::Stop,
            Err(_) => AnswerEnd::Failed,
            Ok(()) => continue,
        };
        break;
    }
    let answer = v1::Answer { end: end.into(), tokens, ..Default::default() };
    let stamp = ResponseStamp { nonce: String::new(), created: 0, fingerprint: String::new() };
    (frontend.respond(&request, &[&answer], stamp).unwrap(), answer.tokens.len())
}

#[test]
fn a_special_token_in_a_stop_sequence_ends_the_answer() {
    // Each character is one token.
    let text = "1#<|turn|>2#3";
    for (stop, content, tokens, computed) in
        [("<|turn|>", "1#", 3, 3), ("<|", "1#", 3, 3), ("#<|turn|>2", "1", 4, 6), ("#2", "1", 4, 4)]
    {
        let more = json!({ "stop": stop });
        for (url, body, pointer) in [
            (CHAT, chat(more.clone()), "/choices/0/message/content"),
            (COMPLETIONS, completion(more), "/choices/0/text"),
        ] {
            let (response, count) = respond(url, &body, text, FrontendVersion::CURRENT);
            assert_eq!(response.pointer(pointer).unwrap(), content, "{stop}");
            assert_eq!(response["choices"][0]["finish_reason"], "stop", "{stop}");
            assert_eq!(
                (&response["usage"]["completion_tokens"], count),
                (&json!(tokens), computed)
            );
        }
    }
    let (released, _) =
        respond(CHAT, &chat(json!({ "stop": "<|turn|>" })), text, FrontendVersion::V1);
    assert_eq!(released["choices"][0]["message"]["content"], "1#2#3");
}

#[test]
fn the_id_that_a_model_writes_is_not_part_of_the_name_of_its_call() {
    let tools = json!([{ "type": "function", "function": { "name": "f" } }]);
    // The stop sequence makes the scanner withhold the text on both sides of the marker.
    let body = chat(json!({ "tools": tools, "stop": "fa1x" }));
    let text = "[TOOL_CALLS]f[CALL_ID]a1B2c3D4e[ARGS]{}".repeat(2);
    let (response, _) = respond(CHAT, &body, &text, FrontendVersion::CURRENT);
    let message = &response["choices"][0]["message"];
    for index in 0..2 {
        let function = &message["tool_calls"][index]["function"];
        assert_eq!(*function, json!({ "name": "f", "arguments": "{}" }), "{message}");
    }
}
