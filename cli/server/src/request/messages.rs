//! The `messages` of a chat request.

use crate::{
    error::{ApiError, ApiResult, excerpt},
    limits::{CONTENT_PARTS_MAX, MESSAGES_MAX, TOOLS_MAX},
    request::{fields::Param, tool_output::read_tool_output},
};
use matrixai_texts::{
    FrontendVersion,
    conversation::ConversationTurn,
    records::{ASSISTANT, MEDIA_REFUSAL, SYSTEM, TOOL, USER, is_media},
    surrogates,
    tool_calls::ToolCall,
};
use serde_json::json;
use std::collections::BTreeSet;

pub(super) const DEVELOPER: &str = "developer";
const NO_ARGUMENTS: &str = "{}";
/// The start of the line with which Claude Code begins its system prompt.
const ATTRIBUTION: &str = "x-anthropic-billing-header:";

pub(super) fn read_messages(param: Param) -> ApiResult<Vec<ConversationTurn>> {
    let version = param.version;
    let messages = param.non_empty()?.list(MESSAGES_MAX)?;
    let mut turns = messages.into_iter().map(read_message).collect::<ApiResult<Vec<_>>>()?;
    if version >= FrontendVersion::V3 {
        drop_attribution(&mut turns);
    }
    Ok(turns)
}

/// Removes Claude Code's attribution line from the system messages. Its checksum can change with
/// every request, and the prefix cache would then serve nothing that follows it.
pub(super) fn drop_attribution(turns: &mut Vec<ConversationTurn>) {
    let is_alone = turns.len() == 1;
    turns.retain_mut(|turn| {
        if turn.role != SYSTEM || !turn.content.contains(ATTRIBUTION) {
            return true;
        }
        let lines: Vec<&str> = turn.content.split('\n').filter_map(without_attribution).collect();
        turn.content = lines.join("\n").trim_start_matches('\n').to_owned();
        is_alone || !turn.content.is_empty()
    });
}

/// Returns a line without the attribution's `name=value;` fields, or `None` if nothing else is in
/// it. A proxy may have joined the blocks of the system prompt without line breaks.
fn without_attribution(line: &str) -> Option<&str> {
    let Some(mut rest) = line.trim_start().strip_prefix(ATTRIBUTION) else { return Some(line) };
    let is_field = |text: &str| text.contains('=') && !text.trim().contains(' ');
    while let Some((field, after)) = rest.split_once(';')
        && is_field(field)
    {
        rest = after;
    }
    Some(rest.trim()).filter(|rest| !rest.is_empty() && !is_field(rest))
}

/// Refuses a result whose call is not in the conversation, which is the parameter `param`.
pub(super) fn check_results(turns: &[ConversationTurn], param: &str) -> ApiResult<()> {
    let mut calls = BTreeSet::new();
    for turn in turns {
        calls.extend(turn.calls.iter().map(|(id, _)| id));
        if let Some(id) = turn.call_id.as_ref().filter(|id| !calls.contains(id)) {
            return Err(ApiError::invalid(
                param,
                format!("has a result for the call `{}`, but no such call before it", excerpt(id)),
            ));
        }
    }
    Ok(())
}

fn read_message(param: Param) -> ApiResult<ConversationTurn> {
    let mut fields = param.object()?;
    let role = match fields.require("role")?.one_of(&[SYSTEM, DEVELOPER, USER, ASSISTANT, TOOL])? {
        DEVELOPER => SYSTEM,
        role => role,
    };
    let is_result = role == TOOL && fields.version >= FrontendVersion::V3;
    let read = |content: Param| {
        if is_result && content.value.is_array() {
            read_tool_output(content, str::to_owned)
        } else {
            read_content(content, &["text", "refusal"])
        }
    };
    let mut content = fields.take("content").map(read).transpose()?;
    let (mut calls, mut call_id, mut reasoning) = (Vec::new(), None, None);
    if role == ASSISTANT {
        let written = fields.list("tool_calls", TOOLS_MAX)?;
        calls = written.into_iter().map(read_call).collect::<ApiResult<_>>()?;
        content = content.or(fields.string("refusal")?);
        if fields.version >= FrontendVersion::V2 {
            reasoning = fields.string("reasoning_content")?.or(fields.string("reasoning")?);
        }
        // Clients send an earlier response's message back with all its fields. The `openai` package
        // adds `parsed`, which repeats the content.
        fields.accept_default("annotations", &[json!([])])?;
        fields.accept(&["parsed"]);
    } else if role == TOOL {
        call_id = Some(fields.require("tool_call_id")?.string()?);
    }
    if content.is_none() && calls.is_empty() && reasoning.is_none() {
        return Err(fields.missing("content"));
    }
    fields.drop_neutral("name", &json!(""));
    fields.drop_neutral("weight", &json!(1));
    fields.drop_any("id cache_control");
    let name = fields.string("name")?;
    fields.finish_content()?;
    let (content, reasoning) = (content.unwrap_or_default(), reasoning.unwrap_or_default());
    Ok(ConversationTurn { role, content, reasoning, name, calls, call_id })
}

/// Reads a string, or a list of text parts of these types, which are joined by line breaks.
pub(super) fn read_content(param: Param, types: &[&'static str]) -> ApiResult<String> {
    if !param.value.is_array() {
        return param.string();
    }
    let read_part = |part: Param| {
        let mut fields = part.object()?;
        let kind = read_part_type(&fields.require("type")?, types)?;
        let text = fields.require(if kind == "refusal" { kind } else { "text" })?.string()?;
        // LangChain labels the parts of the messages that it has assembled from a stream.
        fields.accept(&["id", "index"]);
        fields.accept_default("annotations", &[json!([])])?;
        fields.drop_any("cache_control parsed parsed_output");
        fields.finish_content().map(|()| text)
    };
    let parts = param.list(CONTENT_PARTS_MAX)?.into_iter().map(read_part);
    Ok(parts.collect::<ApiResult<Vec<_>>>()?.join("\n"))
}

/// Reads the type of a content part, which must be one of `types`.
pub(super) fn read_part_type(kind: &Param, types: &[&'static str]) -> ApiResult<&'static str> {
    if kind.version >= FrontendVersion::V3 && kind.value.as_str().is_some_and(is_media) {
        let problem = format!("is {}, but {MEDIA_REFUSAL}", excerpt(&kind.value));
        return Err(ApiError { code: "unsupported_value", ..kind.invalid(problem) });
    }
    kind.one_of(types)
}

fn read_call(param: Param) -> ApiResult<(String, ToolCall)> {
    let mut fields = param.object()?;
    fields.accept_default("type", &[json!("function")])?;
    let id = fields.require("id")?.string()?;
    let mut function = fields.require("function")?.object()?;
    let name = function.require("name")?.string()?;
    let arguments = if function.version < FrontendVersion::V2 {
        function.require("arguments")?.string()?
    } else {
        function.take("arguments").map_or(Ok(NO_ARGUMENTS.to_owned()), read_arguments)?
    };
    // The helpers of the `openai` package add these fields to the calls that they receive.
    function.accept(&["parsed_arguments"]);
    fields.accept(&["index"]);
    function.finish_content()?;
    fields.finish_content().map(|()| (id, ToolCall { name, arguments }))
}

/// Reads the arguments of an earlier call as JSON text. Clients send an empty string or `null` for a
/// function without parameters, and some send an object instead of its text.
pub(super) fn read_arguments(param: Param) -> ApiResult<String> {
    if param.value.is_object() {
        return Ok(param.value.to_string());
    }
    let text = param.string()?;
    let is_empty = ["", "null"].contains(&text.trim());
    Ok(if is_empty {
        NO_ARGUMENTS.to_owned()
    } else {
        surrogates::replace_lone(&text).into_owned()
    })
}
