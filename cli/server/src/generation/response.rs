//! Writes the deltas of a request's choices as the chunks of a stream, or as a whole response.

use crate::{
    error::ApiError,
    generation::{choice::ChoiceDelta, frontend::RequestSummary},
};
use matrixai_inference::ScoredToken;
use matrixai_texts::{reasoning::ReasoningPhase, tokenizer::ModelTokenizer};
use serde_json::{Map, Value, json};
use std::sync::Arc;

/// The value by which the OpenAI API represents a probability of zero, since JSON has no infinity.
const LOGPROB_MIN: f32 = -9999.0;

/// The format in which one of the APIs returns the choices of a request.
pub(crate) trait ApiWriter: Send + 'static {
    fn set_fingerprint(&mut self, _fingerprint: Option<String>) {}
    /// Returns the whole response. Each of `choices` is the concatenation of a choice's deltas.
    fn body(self, choices: &[ChoiceDelta]) -> Value;
    /// Returns the server-sent events that open a stream.
    fn opening(&mut self) -> String;
    /// Returns the events for a delta. After the last delta, they also close the stream.
    fn events(&mut self, delta: &ChoiceDelta) -> String;
    /// Returns the events that end a stream which has failed.
    fn failure(&mut self, error: &ApiError) -> String;
    /// Returns the text for a stream that has been silent for a while.
    fn keep_alive(&mut self) -> String {
        ": keep-alive\n\n".to_owned()
    }
}

/// The writer of chat completions and text completions.
pub(crate) struct ResponseWriter {
    summary: RequestSummary,
    tokenizer: Arc<ModelTokenizer>,
    /// A unique text, from which the ids of the response and its tool calls are made.
    nonce: String,
    /// The time of the request, in seconds since 1970.
    created: i64,
    /// The `system_fingerprint`, which is omitted while it is unknown.
    pub(crate) fingerprint: Option<String>,
    finished_choices: usize,
    completion_tokens: usize,
    reasoning_tokens: usize,
    cached_tokens: usize,
}

impl ResponseWriter {
    pub(crate) const fn new(
        summary: RequestSummary,
        tokenizer: Arc<ModelTokenizer>,
        nonce: String,
        created: i64,
    ) -> Self {
        Self {
            summary,
            tokenizer,
            nonce,
            created,
            fingerprint: None,
            finished_choices: 0,
            completion_tokens: 0,
            reasoning_tokens: 0,
            cached_tokens: 0,
        }
    }

    /// Returns the whole response. Each of `choices` is the concatenation of a choice's deltas.
    pub(crate) fn whole(mut self, choices: &[ChoiceDelta]) -> Value {
        choices.iter().for_each(|choice| self.count(choice));
        let write = |choice: &ChoiceDelta| {
            if !self.summary.is_chat {
                return self.text_choice(choice);
            }
            let content =
                Some(&choice.text).filter(|text| !text.is_empty() || choice.calls.is_empty());
            let mut message = json!({ "role": "assistant", "content": content, "refusal": null });
            if !choice.reasoning.is_empty() {
                message["reasoning_content"] = json!(choice.reasoning);
            }
            if !choice.calls.is_empty() {
                message["tool_calls"] = self.tool_calls(choice, false);
            }
            json!({
                "index": choice.index,
                "message": message,
                "logprobs": self.chat_logprobs(choice),
                "finish_reason": choice.end.map(|end| end.reason),
            })
        };
        let mut response = self.envelope(choices.iter().map(write).collect());
        response["usage"] = self.usage();
        response
    }

    /// Returns the chunks that open a stream.
    pub(crate) fn first_chunks(&self) -> Vec<Value> {
        let choices = if self.summary.is_chat { self.summary.choices } else { 0 };
        let role = json!({ "role": "assistant", "content": "" });
        (0..choices).map(|index| self.chat_chunk(index, role.clone(), Value::Null, None)).collect()
    }

    /// Returns the chunks for a delta. After the last delta, they include the usage if requested.
    pub(crate) fn chunks(&mut self, delta: &ChoiceDelta) -> Vec<Value> {
        self.count(delta);
        let (index, mut chunks) = (delta.index, Vec::new());
        if self.summary.is_chat {
            if !delta.reasoning.is_empty() {
                let reasoning = json!({ "reasoning_content": delta.reasoning });
                chunks.push(self.chat_chunk(index, reasoning, Value::Null, None));
            }
            if !delta.text.is_empty() || !delta.logprobs.is_empty() {
                let content = json!({ "content": delta.text });
                chunks.push(self.chat_chunk(index, content, self.chat_logprobs(delta), None));
            }
            if !delta.calls.is_empty() {
                let calls = json!({ "tool_calls": self.tool_calls(delta, true) });
                chunks.push(self.chat_chunk(index, calls, Value::Null, None));
            }
            if let Some(end) = delta.end {
                chunks.push(self.chat_chunk(index, json!({}), Value::Null, Some(end.reason)));
            }
        } else {
            chunks.push(self.envelope(vec![self.text_choice(delta)]));
        }
        if self.is_complete() && self.summary.options.streams_usage {
            let mut chunk = self.envelope(Vec::new());
            chunk["usage"] = self.usage();
            chunks.push(chunk);
        }
        chunks
    }

    /// Whether the chunks of all choices have been written.
    pub(crate) const fn is_complete(&self) -> bool {
        self.finished_choices == self.summary.choices
    }

    fn count(&mut self, delta: &ChoiceDelta) {
        let Some(end) = delta.end else { return };
        self.finished_choices += 1;
        self.completion_tokens += end.completion_tokens;
        self.reasoning_tokens += end.reasoning_tokens;
        // A prompt counts once, so only its first choice reports the cached tokens.
        if delta.index.is_multiple_of(self.summary.options.n as usize) {
            self.cached_tokens += end.cached_tokens;
        }
    }

    fn usage(&self) -> Value {
        let mut usage = json!({
            "prompt_tokens": self.summary.prompt_tokens,
            "completion_tokens": self.completion_tokens,
            "total_tokens": self.summary.prompt_tokens + self.completion_tokens,
            "prompt_tokens_details": { "cached_tokens": self.cached_tokens },
        });
        if self.summary.phase != ReasoningPhase::Answer {
            usage["completion_tokens_details"] =
                json!({ "reasoning_tokens": self.reasoning_tokens });
        }
        usage
    }

    fn envelope(&self, choices: Vec<Value>) -> Value {
        let options = &self.summary.options;
        let (prefix, object) = match (self.summary.is_chat, options.streams) {
            (true, true) => ("chatcmpl", "chat.completion.chunk"),
            (true, false) => ("chatcmpl", "chat.completion"),
            (false, _) => ("cmpl", "text_completion"),
        };
        let mut envelope = json!({
            "id": format!("{prefix}-{}", self.nonce),
            "object": object,
            "created": self.created,
            "model": options.model,
        });
        if let Some(fingerprint) = &self.fingerprint {
            envelope["system_fingerprint"] = json!(fingerprint);
        }
        envelope["choices"] = Value::Array(choices);
        if options.streams_usage {
            envelope["usage"] = Value::Null;
        }
        envelope
    }

    fn chat_chunk(&self, index: usize, delta: Value, logprobs: Value, end: Option<&str>) -> Value {
        let choice =
            json!({ "index": index, "delta": delta, "logprobs": logprobs, "finish_reason": end });
        self.envelope(vec![choice])
    }

    fn text_choice(&self, delta: &ChoiceDelta) -> Value {
        json!({
            "index": delta.index,
            "text": delta.text,
            "logprobs": self.text_logprobs(delta),
            "finish_reason": delta.end.map(|end| end.reason),
        })
    }

    fn tool_calls(&self, delta: &ChoiceDelta, is_chunk: bool) -> Value {
        let calls = delta.calls.iter().enumerate().map(|(index, call)| {
            let mut written = json!({
                "id": format!("call_{}_{}_{index}", self.nonce, delta.index),
                "type": "function",
                "function": { "name": call.name, "arguments": call.arguments },
            });
            if is_chunk {
                written["index"] = json!(index);
            }
            written
        });
        calls.collect()
    }

    fn chat_logprobs(&self, delta: &ChoiceDelta) -> Value {
        if self.summary.options.logprobs.is_none() {
            return Value::Null;
        }
        let entry = |id: u32, logprob: f32| {
            let bytes = self.tokenizer.token_bytes(id);
            json!({ "token": token_text(&bytes), "logprob": finite(logprob), "bytes": bytes })
        };
        let content = delta.logprobs.iter().map(|(token, _)| {
            let mut written = entry(token.id, own_logprob(token));
            written["top_logprobs"] = token.top.iter().map(|(id, top)| entry(*id, *top)).collect();
            written
        });
        json!({ "content": content.collect::<Value>(), "refusal": null })
    }

    fn text_logprobs(&self, delta: &ChoiceDelta) -> Value {
        if self.summary.options.logprobs.is_none() {
            return Value::Null;
        }
        let text = |id: u32| token_text(&self.tokenizer.token_bytes(id));
        // The alternatives always include the token itself. If two tokens have the same text, the
        // more probable one is listed.
        let alternatives = |token: &ScoredToken| {
            let mut map = Map::new();
            for (id, logprob) in token.top.iter().copied().chain([(token.id, own_logprob(token))]) {
                map.entry(text(id)).or_insert(json!(finite(logprob)));
            }
            map
        };
        let tokens = || delta.logprobs.iter().map(|(token, _)| token);
        json!({
            "tokens": tokens().map(|token| text(token.id)).collect::<Value>(),
            "token_logprobs": tokens().map(|token| finite(own_logprob(token))).collect::<Value>(),
            "top_logprobs": tokens().map(alternatives).collect::<Value>(),
            "text_offset": delta.logprobs.iter().map(|(_, offset)| *offset).collect::<Value>(),
        })
    }
}

impl ApiWriter for ResponseWriter {
    fn set_fingerprint(&mut self, fingerprint: Option<String>) {
        self.fingerprint = fingerprint;
    }

    fn body(self, choices: &[ChoiceDelta]) -> Value {
        self.whole(choices)
    }

    fn opening(&mut self) -> String {
        data_events(&self.first_chunks())
    }

    fn events(&mut self, delta: &ChoiceDelta) -> String {
        data_events(&self.chunks(delta)) + if self.is_complete() { "data: [DONE]\n\n" } else { "" }
    }

    fn failure(&mut self, error: &ApiError) -> String {
        data_events(&[error.to_json()])
    }
}

fn data_events(chunks: &[Value]) -> String {
    chunks.iter().flat_map(|chunk| ["data: ".to_owned(), format!("{chunk}\n\n")]).collect()
}

/// Formats a server-sent event whose name is also the `type` of its data.
pub(super) fn named_event(name: &str, mut data: Value) -> String {
    data["type"] = json!(name);
    format!("event: {name}\ndata: {data}\n\n")
}

/// Returns a token's log probability. A prompt's first token is given rather than predicted, so its
/// value is 0. OpenAI writes null there, which its own client rejects in strict mode.
fn own_logprob(token: &ScoredToken) -> f32 {
    token.logprob.unwrap_or(0.0)
}

fn finite(logprob: f32) -> f32 {
    logprob.max(LOGPROB_MIN)
}

/// Returns a token's text, or its bytes in the form `bytes:\xe2\x80` if they are not valid UTF-8.
fn token_text(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => {
            bytes.iter().fold("bytes:".to_owned(), |text, byte| format!("{text}\\x{byte:02x}"))
        }
    }
}
