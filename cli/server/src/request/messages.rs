//! The `messages` of a chat request.

use crate::{
    error::ApiResult,
    limits::{CONTENT_PARTS_MAX, MESSAGES_MAX, TOOLS_MAX},
    request::fields::Param,
};
use matrixai_texts::{
    conversation::ConversationTurn,
    records::{ASSISTANT, SYSTEM, TOOL, USER},
    tool_calls::ToolCall,
};
use serde_json::json;

const DEVELOPER: &str = "developer";

pub(super) fn read_messages(param: Param) -> ApiResult<Vec<ConversationTurn>> {
    param.non_empty()?.list(MESSAGES_MAX)?.into_iter().map(read_message).collect()
}

fn read_message(param: Param) -> ApiResult<ConversationTurn> {
    let mut fields = param.object()?;
    let role = match fields.require("role")?.one_of(&[SYSTEM, DEVELOPER, USER, ASSISTANT, TOOL])? {
        DEVELOPER => SYSTEM,
        role => role,
    };
    let mut content = fields.take("content").map(read_content).transpose()?;
    let (mut calls, mut call_id) = (Vec::new(), None);
    if role == ASSISTANT {
        let written = fields.list("tool_calls", TOOLS_MAX)?;
        calls = written.into_iter().map(read_call).collect::<ApiResult<_>>()?;
        content = content.or(fields.string("refusal")?);
        // Clients send an earlier response's message back with all its fields. The `openai` package
        // adds `parsed`, which repeats the content.
        fields.accept_default("annotations", &[json!([])])?;
        fields.accept(&["parsed"]);
    } else if role == TOOL {
        call_id = Some(fields.require("tool_call_id")?.string()?);
    }
    if content.is_none() && calls.is_empty() {
        return Err(fields.missing("content"));
    }
    let name = fields.string("name")?;
    fields.finish()?;
    Ok(ConversationTurn { role, content: content.unwrap_or_default(), name, calls, call_id })
}

/// Reads a string, or a list of text parts, which are joined by line breaks.
fn read_content(param: Param) -> ApiResult<String> {
    if !param.value.is_array() {
        return param.string();
    }
    let read_part = |part: Param| {
        let mut fields = part.object()?;
        let kind = fields.require("type")?.one_of(&["text", "refusal"])?;
        let text = fields.require(kind)?.string()?;
        // LangChain labels the parts of the messages that it has assembled from a stream.
        fields.accept(&["id", "index"]);
        fields.accept_default("annotations", &[json!([])])?;
        fields.finish().map(|()| text)
    };
    let parts = param.list(CONTENT_PARTS_MAX)?.into_iter().map(read_part);
    Ok(parts.collect::<ApiResult<Vec<_>>>()?.join("\n"))
}

fn read_call(param: Param) -> ApiResult<(String, ToolCall)> {
    let mut fields = param.object()?;
    fields.accept_default("type", &[json!("function")])?;
    let id = fields.require("id")?.string()?;
    let mut function = fields.require("function")?.object()?;
    let name = function.require("name")?.string()?;
    let arguments = function.require("arguments")?.string()?;
    // The helpers of the `openai` package add these fields to the calls that they receive.
    function.accept(&["parsed_arguments"]);
    fields.accept(&["index"]);
    function.finish()?;
    fields.finish().map(|()| (id, ToolCall { name, arguments }))
}
