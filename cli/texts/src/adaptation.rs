//! Rewrites messages into the form that a family's chat template expects.
//!
//! The messages of the APIs and of training data have one form for all models. Templates differ in
//! where they look for reasoning, and in the sequences of messages that they can print.

use crate::{
    json::Json,
    output_format::OutputFormat,
    reasoning::{REASONING_CLOSE, REASONING_OPEN},
    records::{ASSISTANT, ChatMessage, SYSTEM, TOOL, USER},
};
use serde_json::Value;
use std::mem;

/// The field of a message that holds its reasoning, for most templates and for Harmony's.
pub(crate) const REASONING_FIELD: &str = "reasoning_content";
pub(crate) const HARMONY_REASONING_FIELD: &str = "thinking";

/// Returns the messages as the templates of this format expect them.
pub(crate) fn for_format(
    format: Option<OutputFormat>,
    mut messages: Vec<ChatMessage>,
) -> Vec<ChatMessage> {
    let Some(format) = format else { return messages };
    for message in messages.iter_mut().filter(|message| message.role == ASSISTANT) {
        let mut reasoning = take_reasoning(message);
        // Harmony's template prints the text beside a call as reasoning, and refuses to have both.
        // Gemma 4's would print it after the results, and would then end the model's turn.
        if format != OutputFormat::Mistral && !message.tool_calls.is_empty() {
            let parts = [reasoning.trim_end(), message.content.trim()];
            let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
            reasoning = parts.join("\n\n");
            message.content.clear();
        }
        match format {
            _ if reasoning.is_empty() => {}
            OutputFormat::Mistral => message.content.insert_str(0, &block(format, &reasoning)),
            OutputFormat::Gemma => message.further_fields.push((REASONING_FIELD, reasoning)),
            OutputFormat::Harmony => {
                message.further_fields.push((HARMONY_REASONING_FIELD, reasoning));
            }
        }
    }
    fill_empty_answers(Some(format), &mut messages);
    if format == OutputFormat::Harmony { with_single_calls(&messages) } else { messages }
}

/// Gives an empty answer a space, because Ministral 3's template refuses it. An answer is empty if the limit on
/// tokens has cut off its reasoning.
pub(crate) fn fill_empty_answers(format: Option<OutputFormat>, messages: &mut [ChatMessage]) {
    let is_empty = |of: &&mut ChatMessage| {
        of.role == ASSISTANT && of.content.is_empty() && of.tool_calls.is_empty()
    };
    if format == Some(OutputFormat::Mistral) {
        messages.iter_mut().filter(is_empty).for_each(|message| message.content.push(' '));
    }
}

/// Returns reasoning between the markers of a format that has blocks.
pub(crate) fn block(format: OutputFormat, reasoning: &str) -> String {
    let markers = format.markers();
    let gap = if markers.label.is_empty() { "" } else { "\n" };
    format!("{}{}{reasoning}{gap}{}", markers.open, markers.label, markers.close)
}

/// Removes the reasoning from a message, and returns it.
pub(crate) fn take_reasoning(message: &mut ChatMessage) -> String {
    let names = [REASONING_FIELD, HARMONY_REASONING_FIELD];
    let fields = message.further_fields.extract_if(.., |(name, _)| names.contains(name));
    fields.map(|(_, text)| text).collect()
}

/// Moves the `<think>` block at the start of each answer into the field for reasoning.
pub(crate) fn extract_reasoning(messages: &mut [ChatMessage]) {
    for message in messages.iter_mut().filter(|message| message.role == ASSISTANT) {
        let block = message.content.trim_start().strip_prefix(REASONING_OPEN);
        if let Some((reasoning, answer)) = block.and_then(|of| of.split_once(REASONING_CLOSE)) {
            let (reasoning, answer) = (reasoning.trim().to_owned(), answer.trim_start().to_owned());
            message.further_fields.push((REASONING_FIELD, reasoning));
            message.content = answer;
        }
    }
}

/// Gives each call a message of its own, which its result follows. Harmony's template prints only a
/// message's first call, and attributes every result to the last call that it has printed.
fn with_single_calls(messages: &[ChatMessage]) -> Vec<ChatMessage> {
    let mut single = Vec::new();
    for run in messages.chunk_by(|_, next| next.role == TOOL) {
        let [first, results @ ..] = run else { continue };
        let (mut message, mut results) = (first.clone(), results.to_vec());
        let calls = mem::take(&mut message.tool_calls);
        if calls.is_empty() {
            single.push(message.clone());
        }
        for call in calls {
            let id = call.get("id").and_then(Json::as_str);
            let answers_call = |result: &ChatMessage| {
                let own = result.further_fields.iter().find(|(name, _)| *name == "tool_call_id");
                own.zip(id).is_none_or(|((_, own), id)| own == id)
            };
            let result = results.iter().position(answers_call).map(|index| results.remove(index));
            single.push(ChatMessage { tool_calls: vec![call], ..message.clone() });
            single.extend(result);
            take_reasoning(&mut message);
        }
        single.append(&mut results);
    }
    single
}

/// Leaves one system message at the start, and no user's message after another one. Agents send
/// several system messages, also later in a conversation, which Qwen3.5's template refuses and
/// Harmony's omits. With `joins_results`, a user's message after a tool's result becomes a part of
/// that result, because Mistral's templates refuse that sequence.
pub(crate) fn with_strict_roles(messages: &[ChatMessage], joins_results: bool) -> Vec<ChatMessage> {
    let mut strict: Vec<ChatMessage> = Vec::new();
    for message in messages {
        let is_late = strict.last().is_some_and(|last| last.role != SYSTEM);
        let role = if message.role == SYSTEM && is_late { USER } else { message.role };
        let continues = |last: &&mut ChatMessage| match last.role {
            TOOL => joins_results && role == USER,
            ASSISTANT => false,
            other => other == role,
        };
        match strict.last_mut().filter(continues) {
            Some(last) => last.content.extend(["\n\n", &message.content]),
            None => strict.push(ChatMessage { role, ..message.clone() }),
        }
    }
    strict
}

/// Converts the defaults of enumerations and unions in a function's parameters into strings.
/// Harmony's template concatenates them with text, and fails on any other type.
pub(crate) fn with_textual_defaults(tool: &Value) -> Value {
    let mut tool = tool.clone();
    let properties = tool.pointer_mut("/function/parameters/properties");
    for schema in
        properties.and_then(Value::as_object_mut).into_iter().flat_map(|of| of.values_mut())
    {
        let is_concatenated = schema.get("enum").or_else(|| schema.get("oneOf")).is_some();
        if let Some(default) =
            schema.get_mut("default").filter(|of| is_concatenated && !of.is_string())
        {
            *default = default.to_string().into();
        }
    }
    tool
}
