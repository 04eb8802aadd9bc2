//! Writes a choice as a response of OpenAI's Responses API, whole or as events.

use crate::{
    error::ApiError,
    generation::{
        choice::{ChoiceDelta, ChoiceEnd},
        frontend::RequestSummary,
        response::{ApiWriter, named_event},
    },
    request::responses_tools::{DeclaredTool, DeclaredTools, ToolKind},
};
use matrixai_texts::{conversation::ConversationTurn, records::ASSISTANT, tool_calls::ToolCall};
use serde_json::{Map, Value, json};
use std::mem;

/// A function that gets the finished response, and its output as a turn of the conversation.
pub(crate) type Keeper = Box<dyn FnOnce(&Value, ConversationTurn) + Send>;

/// The two kinds of item that hold a text.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TextItem {
    Reasoning,
    Message,
}

pub(crate) struct ResponsesWriter {
    /// The fields of the response that do not depend on its output.
    fixed: Map<String, Value>,
    declared: DeclaredTools,
    nonce: String,
    prompt_tokens: usize,
    /// The items that are complete.
    items: Vec<Value>,
    /// The item that is being written. Its text is that of `turn`.
    open: Option<TextItem>,
    turn: ConversationTurn,
    keeper: Option<Keeper>,
    /// The events that have not been returned yet, and the number of all events.
    events: String,
    event_count: usize,
}

impl TextItem {
    /// Returns the type of the item's only part, which also names its events.
    const fn part_type(self) -> &'static str {
        match self {
            Self::Reasoning => "reasoning_text",
            Self::Message => "output_text",
        }
    }

    fn part(self, text: &str) -> Value {
        match self {
            Self::Reasoning => json!({ "type": self.part_type(), "text": text }),
            Self::Message => {
                json!({ "type": self.part_type(), "text": text, "annotations": [], "logprobs": [] })
            }
        }
    }
}

impl ResponsesWriter {
    /// Starts a response that repeats the request's parameters in `echoed`.
    pub(crate) fn new(
        summary: &RequestSummary,
        (nonce, created): (String, i64),
        echoed: Map<String, Value>,
        declared: DeclaredTools,
        keeper: Option<Keeper>,
    ) -> Self {
        let (mut fixed, sampling) = (echoed, &summary.options.sampling);
        let own = [
            ("id", json!(format!("resp_{nonce}"))),
            ("object", json!("response")),
            ("created_at", json!(created)),
            ("model", json!(summary.options.model)),
            ("temperature", json!(sampling.temperature)),
            ("top_p", json!(sampling.top_p)),
            ("store", json!(keeper.is_some())),
        ];
        fixed.extend(own.map(|(name, value)| (name.to_owned(), value)));
        Self {
            fixed,
            declared,
            nonce,
            prompt_tokens: summary.prompt_tokens,
            items: Vec::new(),
            open: None,
            turn: ConversationTurn::new(ASSISTANT, String::new()),
            keeper,
            events: String::new(),
            event_count: 0,
        }
    }

    /// Adds a delta, and returns the response if that was the last one.
    fn write(&mut self, delta: &ChoiceDelta) -> Option<Value> {
        self.extend(TextItem::Reasoning, &delta.reasoning);
        self.extend(TextItem::Message, &delta.text);
        delta.calls.iter().for_each(|call| self.add_call(call));
        let end = delta.end?;
        let status = if end.reason == "length" { "incomplete" } else { "completed" };
        if self.items.is_empty() && self.open.is_none() {
            self.begin(TextItem::Message);
        }
        self.close(status);
        let response = self.response(status, Some(end));
        // The response is stored before the client learns of its end, and can therefore be continued at once.
        self.keeper.take().into_iter().for_each(|keep| keep(&response, self.turn.clone()));
        Some(response)
    }

    fn text(&mut self, kind: TextItem) -> &mut String {
        match kind {
            TextItem::Reasoning => &mut self.turn.reasoning,
            TextItem::Message => &mut self.turn.content,
        }
    }

    fn item_id(&self, prefix: &str) -> String {
        format!("{prefix}_{}_{}", self.nonce, self.items.len())
    }

    fn text_item(&self, kind: TextItem, status: &str, content: &[Value]) -> Value {
        match kind {
            TextItem::Reasoning => json!({
                "type": "reasoning", "id": self.item_id("rs"), "status": status, "summary": [], "content": content,
            }),
            TextItem::Message => json!({
                "type": "message", "id": self.item_id("msg"), "status": status, "role": ASSISTANT, "content": content,
            }),
        }
    }

    fn begin(&mut self, kind: TextItem) {
        self.close("completed");
        self.open = Some(kind);
        self.item_event(
            "output_item.added",
            json!({ "item": self.text_item(kind, "in_progress", &[]) }),
        );
        self.part_event(kind, "content_part.added", json!({ "part": kind.part("") }));
    }

    fn extend(&mut self, kind: TextItem, text: &str) {
        if text.is_empty() {
            return;
        }
        if self.open != Some(kind) {
            self.begin(kind);
        }
        self.text(kind).push_str(text);
        self.part_event(
            kind,
            &format!("{}.delta", kind.part_type()),
            json!({ "delta": text, "logprobs": [] }),
        );
    }

    fn close(&mut self, status: &str) {
        let Some(kind) = self.open.take() else { return };
        let text = self.text(kind).clone();
        self.part_event(
            kind,
            &format!("{}.done", kind.part_type()),
            json!({ "text": text, "logprobs": [] }),
        );
        self.part_event(kind, "content_part.done", json!({ "part": kind.part(&text) }));
        self.complete(self.text_item(kind, status, &[kind.part(&text)]));
    }

    fn add_call(&mut self, call: &ToolCall) {
        self.close("completed");
        let (id, call_id) = (self.item_id("fc"), self.item_id("call"));
        let tool = self.declared.get(&call.name).cloned();
        let tool = tool.unwrap_or_else(|| DeclaredTool::function(&call.name));
        let mut item = tool.item(&call.arguments);
        item["id"] = json!(id);
        item["call_id"] = json!(call_id);
        item["status"] = json!("in_progress");
        let mut begun = item.clone();
        let (_, item_type, field) = tool.kind.names();
        // Only arguments that are text have events of their own.
        let has_text = matches!(tool.kind, ToolKind::Function | ToolKind::Custom);
        if has_text {
            begun[field] = json!("");
        }
        self.item_event("output_item.added", json!({ "item": begun }));
        if has_text {
            let (name, text) = (&item["name"], &item[field]);
            self.item_event(
                &format!("{item_type}_{field}.delta"),
                json!({ "item_id": id, "delta": text }),
            );
            self.item_event(
                &format!("{item_type}_{field}.done"),
                json!({ "item_id": id, "name": name, field: text }),
            );
        }
        item["status"] = json!("completed");
        self.complete(item);
        let call = ToolCall { name: tool.qualified_name(), arguments: call.arguments.clone() };
        self.turn.calls.push((call_id, call));
    }

    fn complete(&mut self, item: Value) {
        self.item_event("output_item.done", json!({ "item": item }));
        self.items.push(item);
    }

    fn part_event(&mut self, kind: TextItem, name: &str, mut data: Value) {
        data["item_id"] =
            json!(self.item_id(if kind == TextItem::Reasoning { "rs" } else { "msg" }));
        data["content_index"] = json!(0);
        self.item_event(name, data);
    }

    fn item_event(&mut self, name: &str, mut data: Value) {
        data["output_index"] = json!(self.items.len());
        self.event(name, data);
    }

    fn event(&mut self, name: &str, mut data: Value) {
        data["sequence_number"] = json!(self.event_count);
        self.event_count += 1;
        self.events.push_str(&named_event(&format!("response.{name}"), data));
    }

    fn response(&self, status: &str, end: Option<ChoiceEnd>) -> Value {
        let mut response = Value::Object(self.fixed.clone());
        response["status"] = json!(status);
        response["error"] = Value::Null;
        response["incomplete_details"] =
            json!((status == "incomplete").then(|| json!({ "reason": "max_output_tokens" })));
        response["output"] = json!(self.items);
        response["usage"] = json!(end.map(|end| json!({
            "input_tokens": self.prompt_tokens,
            "input_tokens_details": { "cached_tokens": end.cached_tokens, "cache_write_tokens": 0 },
            "output_tokens": end.completion_tokens,
            "output_tokens_details": { "reasoning_tokens": end.reasoning_tokens },
            "total_tokens": self.prompt_tokens + end.completion_tokens,
        })));
        response
    }
}

impl ApiWriter for ResponsesWriter {
    fn body(mut self, choices: &[ChoiceDelta]) -> Value {
        self.write(&choices[0]).unwrap_or_default()
    }

    fn opening(&mut self) -> String {
        for name in ["created", "in_progress"] {
            self.event(name, json!({ "response": self.response("in_progress", None) }));
        }
        mem::take(&mut self.events)
    }

    fn events(&mut self, delta: &ChoiceDelta) -> String {
        if let Some(response) = self.write(delta) {
            let status = response["status"].as_str().unwrap_or_default().to_owned();
            self.event(&status, json!({ "response": response }));
        }
        mem::take(&mut self.events)
    }

    /// Codex measures the time between events, which a comment does not reset.
    fn keep_alive(&mut self) -> String {
        let mut response = self.response("in_progress", None);
        // Clients replace their snapshot with this response, so it must include the open item.
        if let Some(kind) = self.open {
            let text = self.text(kind).clone();
            let item = self.text_item(kind, "in_progress", &[kind.part(&text)]);
            response["output"] = json!([self.items.as_slice(), &[item]].concat());
        }
        self.event("in_progress", json!({ "response": response }));
        mem::take(&mut self.events)
    }

    fn failure(&mut self, error: &ApiError) -> String {
        let mut response = self.response("failed", None);
        // The API has a closed list of codes for a failed response.
        let code = if error.status == 400 { "invalid_prompt" } else { "server_error" };
        response["error"] = json!({ "code": code, "message": error.message });
        self.event("failed", json!({ "response": response }));
        mem::take(&mut self.events)
    }
}
