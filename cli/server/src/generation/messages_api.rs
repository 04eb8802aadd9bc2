//! Writes a choice as a message of Anthropic's Messages API, whole or as events.

use crate::{
    error::ApiError,
    generation::{
        choice::{ChoiceDelta, ChoiceEnd},
        frontend::RequestSummary,
        response::{ApiWriter, named_event},
    },
};
use matrixai_texts::tool_calls::ToolCall;
use serde_json::{Value, json};
use std::mem;

const THINKING: &str = "thinking";
const TEXT: &str = "text";

pub(crate) struct MessageWriter {
    summary: RequestSummary,
    nonce: String,
    /// The blocks that are complete.
    blocks: Vec<Value>,
    /// The type and the text of the block that is being written.
    open: Option<(&'static str, String)>,
    /// The events that have not been returned yet.
    events: String,
}

impl MessageWriter {
    pub(crate) const fn new(summary: RequestSummary, nonce: String) -> Self {
        Self { summary, nonce, blocks: Vec::new(), open: None, events: String::new() }
    }

    fn write(&mut self, delta: &ChoiceDelta) {
        self.extend(THINKING, &delta.reasoning);
        self.extend(TEXT, &delta.text);
        delta.calls.iter().for_each(|call| self.add_call(call));
        if delta.end.is_some() {
            // Clients expect an answer without calls to have a text, even an empty one.
            if self.blocks.is_empty() && self.open.is_none() {
                self.begin(TEXT);
            }
            self.close();
        }
    }

    fn begin(&mut self, kind: &'static str) {
        self.close();
        self.open = Some((kind, String::new()));
        self.block_event(
            "content_block_start",
            json!({ "content_block": self.text_block(kind, "") }),
        );
    }

    fn extend(&mut self, kind: &'static str, text: &str) {
        if text.is_empty() {
            return;
        }
        if self.open.as_ref().is_none_or(|(open, _)| *open != kind) {
            self.begin(kind);
        }
        self.open.iter_mut().for_each(|(_, all)| all.push_str(text));
        let delta = json!({ "type": format!("{kind}_delta"), kind: text });
        self.block_event("content_block_delta", json!({ "delta": delta }));
    }

    fn close(&mut self) {
        if let Some((kind, text)) = self.open.take() {
            self.block_event("content_block_stop", json!({}));
            self.blocks.push(self.text_block(kind, &text));
        }
    }

    /// Returns a block of text or of reasoning. The signature of the latter is only a label.
    fn text_block(&self, kind: &str, text: &str) -> Value {
        match kind {
            THINKING => json!({ "type": kind, kind: text, "signature": self.nonce }),
            _ => json!({ "type": kind, kind: text }),
        }
    }

    fn add_call(&mut self, call: &ToolCall) {
        self.close();
        let id = format!("toolu_{}_{}", self.nonce, self.blocks.len());
        let mut block = json!({ "type": "tool_use", "id": id, "name": call.name, "input": {} });
        self.block_event("content_block_start", json!({ "content_block": block }));
        if let Ok(input @ Value::Object(_)) = call.arguments.parse() {
            let delta = json!({ "type": "input_json_delta", "partial_json": call.arguments });
            self.block_event("content_block_delta", json!({ "delta": delta }));
            block["input"] = input;
        }
        self.block_event("content_block_stop", json!({}));
        self.blocks.push(block);
    }

    fn block_event(&mut self, name: &str, mut data: Value) {
        data["index"] = json!(self.blocks.len());
        self.events.push_str(&named_event(name, data));
    }

    /// Returns the reason for the end and the matched stop sequence.
    fn stop(&self, end: ChoiceEnd) -> (&'static str, Option<&String>) {
        match (end.reason, end.stop) {
            ("length", _) => ("max_tokens", None),
            ("tool_calls", _) => ("tool_use", None),
            (_, Some(index)) => ("stop_sequence", self.summary.options.stops.get(index)),
            (_, None) => ("end_turn", None),
        }
    }

    /// Returns the usage, in which cached tokens do not count as input.
    fn usage(&self, end: Option<ChoiceEnd>) -> Value {
        let (cached, output) = end.map_or((0, 0), |end| (end.cached_tokens, end.completion_tokens));
        json!({
            "input_tokens": self.summary.prompt_tokens.saturating_sub(cached),
            "cache_creation_input_tokens": 0,
            "cache_read_input_tokens": cached,
            "output_tokens": output,
        })
    }

    fn message(&self, end: Option<ChoiceEnd>) -> Value {
        let (reason, sequence) = end.map(|end| self.stop(end)).unzip();
        json!({
            "id": format!("msg_{}", self.nonce),
            "type": "message",
            "role": "assistant",
            "model": self.summary.options.model,
            "content": self.blocks,
            "stop_reason": reason,
            "stop_sequence": sequence,
            "usage": self.usage(end),
        })
    }
}

impl ApiWriter for MessageWriter {
    fn body(mut self, choices: &[ChoiceDelta]) -> Value {
        self.write(&choices[0]);
        self.message(choices[0].end)
    }

    fn opening(&mut self) -> String {
        named_event("message_start", json!({ "message": self.message(None) }))
    }

    fn events(&mut self, delta: &ChoiceDelta) -> String {
        self.write(delta);
        let mut events = mem::take(&mut self.events);
        if let Some(end) = delta.end {
            let (reason, sequence) = self.stop(end);
            let stop = json!({ "stop_reason": reason, "stop_sequence": sequence });
            events += &named_event(
                "message_delta",
                json!({ "delta": stop, "usage": self.usage(Some(end)) }),
            );
            events += &named_event("message_stop", json!({}));
        }
        events
    }

    fn failure(&mut self, error: &ApiError) -> String {
        named_event("error", error.to_anthropic_json())
    }
}
