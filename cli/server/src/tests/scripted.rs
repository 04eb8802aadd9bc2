//! A server whose model writes given texts. Its mock machine applies the real grammars and stop sequences.

use crate::{
    offline::{ModelFrontend, text_constraints},
    remote::{RemoteEvent, RemoteModel},
    settings::ServedModel,
    tests::fixture::{
        CONTEXT, DECODER, TestServer, VOCABULARY, decoder_weights, files_with, settings,
    },
};
use matrixai_answers::{ModelShape, text::TextConstraints};
use matrixai_model::gguf;
use matrixai_proto::v1::{self, AnswerEnd};
use matrixai_texts::tokenizer::{ModelTextFiles, ModelTokenizer};
use serde_json::Value;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// A template in the manner of Qwen3's, in which the model opens its reasoning itself.
pub(super) const REASONER: &str = "{% for t in tools or [] %}[tool {{ t.function | tojson }}]{% endfor %}\
    {% for m in messages %}[{{ m.role }}]{% if m.reasoning_content %}<think>{{ m.reasoning_content }}</think>{% endif %}\
    {{ m.content }}{% for c in m.tool_calls or [] %}<tool_call>{{ c.function | tojson }}</tool_call>{% endfor %}{% endfor %}\
    {% if add_generation_prompt %}{{ mood }}[assistant]{% if enable_thinking is false %}<think></think>{% endif %}{% endif %}";
pub(super) const CALL: &str = r#"<tool_call>
{"name": "weather", "arguments": {"city": "Oslo"}}
</tool_call>"#;

pub(super) struct ScriptedServer {
    pub(super) server: TestServer,
    machine: Arc<ScriptedMachine>,
}

struct ScriptedMachine {
    tokenizer: ModelTokenizer,
    rules: Box<dyn TextConstraints>,
    script: Mutex<String>,
    prompt: Mutex<String>,
    is_old: bool,
}

impl ScriptedServer {
    pub(super) fn start(template: &str, special_tokens: &[&str]) -> Self {
        Self::with_worker(template, special_tokens, false)
    }

    pub(super) fn with_worker(template: &str, special_tokens: &[&str], is_old: bool) -> Self {
        Self::with_files(&files_with(template, special_tokens), false, is_old)
    }

    pub(super) fn with_files(files: &ModelTextFiles, is_extended: bool, is_old: bool) -> Self {
        let shape = shape(is_extended);
        let machine = Arc::new(ScriptedMachine {
            tokenizer: ModelTokenizer::new(files).unwrap(),
            rules: text_constraints(&serde_json::to_vec(files).unwrap(), VOCABULARY).unwrap(),
            script: Mutex::default(),
            prompt: Mutex::default(),
            is_old,
        });
        let frontend = ModelFrontend::new(&shape, files, CONTEXT, Default::default()).unwrap();
        let model = ServedModel::Remote {
            name: DECODER.to_owned(),
            frontend,
            model: machine.clone(),
            fingerprint: [1; 32],
        };
        Self { server: TestServer::with(vec![model], settings(4)), machine }
    }

    /// Makes the model write this text and then its EOS token. A token that a grammar forbids fails the request.
    pub(super) fn writing(&self, text: &str) -> &TestServer {
        text.clone_into(&mut self.machine.script.lock().unwrap());
        &self.server
    }

    pub(super) fn last_prompt(&self) -> String {
        self.machine.prompt.lock().unwrap().clone()
    }
}

/// Returns the shape of the test decoder, or of the same one within a multimodal model.
pub(super) fn shape(is_extended: bool) -> ModelShape {
    let mut decoder = gguf::decoder(&decoder_weights()).unwrap();
    decoder.features.extensions.nested = is_extended;
    ModelShape::Decoder(decoder)
}

impl RemoteModel for ScriptedMachine {
    fn submit(
        &self,
        _: &str,
        _: u64,
        request: v1::InferenceRequest,
    ) -> UnboundedReceiver<RemoteEvent> {
        *self.prompt.lock().unwrap() = self.tokenizer.decode_verbatim(&request.prompt).unwrap();
        let mut constraint =
            self.rules.constraint(&request.rules.unwrap_or_default(), &request.prompt).unwrap();
        let script = self.tokenizer.encode_verbatim(&self.script.lock().unwrap()).unwrap();
        let ((events, receiver), mut end) = (unbounded_channel(), AnswerEnd::Length);
        for id in script.into_iter().chain([request.stop_ids[0]]).take(request.tokens_max as usize)
        {
            let mut logits = vec![0.0; VOCABULARY as usize];
            constraint.mask(&mut logits).unwrap();
            if logits[id as usize] != 0.0 {
                events.send(RemoteEvent::Failed("the grammar forbids a token".to_owned())).unwrap();
                return receiver;
            }
            let tokens = vec![v1::AnswerToken { id, ..Default::default() }];
            events.send(RemoteEvent::Part(v1::Answer { tokens, ..Default::default() })).unwrap();
            end = match id {
                _ if request.stop_ids.contains(&id) => AnswerEnd::Stop,
                _ if constraint.accept(id).is_err() => AnswerEnd::Failed,
                _ => continue,
            };
            break;
        }
        events
            .send(RemoteEvent::Part(v1::Answer { end: end.into(), ..Default::default() }))
            .unwrap();
        events.send(RemoteEvent::Done(0)).unwrap();
        receiver
    }

    fn may_have_older_workers(&self) -> bool {
        self.is_old
    }

    fn receipt(&self, _: &str, _: u64) -> Option<Value> {
        None
    }
}

impl TestServer {
    /// Sends a request for a stream of named events, and returns their data.
    pub(super) fn named_events(&self, path: &str, body: &Value) -> Vec<Value> {
        let mut body = body.clone();
        body["stream"] = true.into();
        let reply = self.call("POST", path, &body.to_string());
        assert_eq!(reply.headers["content-type"], "text/event-stream", "{}", reply.text);
        let read = |event: &str| {
            let (name, data) =
                event.strip_prefix("event: ").unwrap().split_once("\ndata: ").unwrap();
            let data: Value = data.parse().unwrap();
            assert_eq!(data["type"], name);
            data
        };
        reply
            .text
            .split_terminator("\n\n")
            .filter(|event| !event.starts_with(':'))
            .map(read)
            .collect()
    }
}

/// Lists the types of events, without repetitions and without their common prefix.
pub(super) fn outline(events: &[Value], prefix: &str) -> String {
    let mut types: Vec<_> =
        events.iter().map(|of| of["type"].as_str().unwrap().trim_start_matches(prefix)).collect();
    types.dedup();
    types.join(" ")
}
