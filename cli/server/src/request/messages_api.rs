//! Translates the body of a request to Anthropic's Messages API into a chat request.

use crate::{
    error::{ApiError, ApiResult},
    limits::{AGENT_TOOLS_MAX, CONTENT_PARTS_MAX, MESSAGES_MAX},
    request::{
        builtin_tools::{client_tool, leave_out},
        chat::{ChatRequest, read_effort, read_named_schema, read_template_settings},
        fields::{Fields, Param},
        messages::{check_results, drop_attribution, read_arguments, read_content, read_part_type},
        options::{GenerationOptions, read_stops},
        schema::Schema,
        tool_output::{part_text, read_tool_output},
        tools::{ToolChoice, ToolUse, check_name},
    },
};
use matrixai_texts::{
    conversation::ConversationTurn,
    records::{ASSISTANT, SYSTEM, TOOL, USER},
    tool_calls::ToolCall,
};

const TEXT: &str = "text";

pub(crate) fn read(mut fields: Fields, default_seed: u64) -> ApiResult<ChatRequest> {
    let mut options = GenerationOptions::read_single(&mut fields, default_seed)?;
    options.stops.extend(fields.take("stop_sequences").map_or(Ok(Vec::new()), read_stops)?);
    let system = fields.take("system").map(|system| read_content(system, &[TEXT])).transpose()?;
    let system = system.filter(|text| !text.is_empty());
    let mut turns = Vec::from_iter(system.map(|text| ConversationTurn::new(SYSTEM, text)));
    let mut tools = read_tools(&mut fields)?;
    for message in fields.require("messages")?.non_empty()?.list(MESSAGES_MAX)? {
        read_message(message, &mut turns, &mut tools)?;
    }
    drop_attribution(&mut turns);
    check_results(&turns, "messages")?;
    if turns.len() > MESSAGES_MAX {
        return Err(ApiError::invalid(
            "messages",
            format!("may have at most {MESSAGES_MAX} messages and tool results"),
        ));
    }
    let (answer_schema, effort) =
        fields.take("output_config").map_or(Ok((None, None)), read_output)?;
    // Anthropic's models reason only on request, and its clients expect the first block to be the text otherwise.
    let thinks = fields.take("thinking").map_or(Ok(false), read_thinking)?;
    let template = read_template_settings(
        &mut fields,
        Some(if thinks { effort.unwrap_or("high") } else { "none" }),
    )?;
    fields.accept(&["metadata", "service_tier", "context_management"]);
    fields.redirect(&[
        ("output_format", "`output_config.format`"),
        ("reasoning_effort", "`thinking`"),
    ])?;
    fields.finish()?;
    Ok(ChatRequest { options, turns, tools, answer_schema, template })
}

/// Appends a message's turns. Each result of a tool is a turn of its own, which precedes the message's text.
fn read_message(
    param: Param,
    turns: &mut Vec<ConversationTurn>,
    tools: &mut ToolUse,
) -> ApiResult<()> {
    let mut fields = param.object()?;
    let role = fields.require("role")?.one_of(&[USER, ASSISTANT, SYSTEM])?;
    let content = fields.require("content")?;
    // A message can change the effort for the rest of a conversation, but templates have one level.
    fields.accept(&["output_config"]);
    fields.finish_content()?;
    if !content.value.is_array() {
        turns.push(ConversationTurn::new(role, content.string()?));
        return Ok(());
    }
    let types: &[&str] = match role {
        ASSISTANT => &[TEXT, "thinking", "redacted_thinking", "tool_use"],
        _ => &[TEXT, "tool_result"],
    };
    let (mut turn, mut texts, before) =
        (ConversationTurn::new(role, String::new()), Vec::new(), turns.len());
    for block in content.list(CONTENT_PARTS_MAX)? {
        let kind = block.value["type"].as_str().unwrap_or_default();
        // Another server has run these tools, and the text of its answer follows them.
        if ["server_tool_use", "mcp_tool_use"].contains(&kind) || kind.ends_with("_tool_result") {
            continue;
        }
        // Agents attach the files that a tool has read to the user's message after its result.
        if role == USER
            && !types.contains(&kind)
            && turns.last().is_some_and(|last| last.role == TOOL)
        {
            texts.push(part_text(&block.value));
            continue;
        }
        let mut block = block.object()?;
        match read_part_type(&block.require("type")?, types)? {
            TEXT => texts.push(block.require(TEXT)?.string()?),
            "thinking" => turn.reasoning.push_str(&block.require("thinking")?.string()?),
            "tool_use" => {
                let (id, name) = (block.require("id")?.string()?, block.require("name")?.string()?);
                turn.calls.push((
                    id,
                    ToolCall { name, arguments: read_arguments(block.require("input")?)? },
                ));
            }
            "tool_result" => turns.push(read_result(&mut block, tools)?),
            _ => block.accept(&["data"]),
        }
        block.accept(&["cache_control", "signature", "caller", "parsed_output", "citations"]);
        block.finish_content()?;
    }
    if !texts.is_empty() || turns.len() == before {
        turns.push(ConversationTurn { content: texts.join("\n"), ..turn });
    }
    Ok(())
}

fn read_result(block: &mut Fields, tools: &mut ToolUse) -> ApiResult<ConversationTurn> {
    let call_id = Some(block.require("tool_use_id")?.string()?);
    let text = match block.take("content") {
        Some(content) => read_tool_output(content, |name| tools.show_reference(name))?,
        None => String::new(),
    };
    // Templates have no field for this flag.
    let text =
        if block.boolean("is_error")? == Some(true) { format!("Error: {text}") } else { text };
    Ok(ConversationTurn { call_id, ..ConversationTurn::new(TOOL, text) })
}

fn read_tools(fields: &mut Fields) -> ApiResult<ToolUse> {
    let mut tools = ToolUse::new(true);
    for tool in fields.list("tools", AGENT_TOOLS_MAX)? {
        let mut tool = tool.object()?;
        if let Some(kind) = tool.take("type").filter(|kind| kind.value != "custom") {
            let Some((description, schema)) = client_tool(&kind) else {
                leave_out(&kind)?;
                continue;
            };
            tool = tool.with("description", description).with_value("input_schema", schema);
        }
        let name = check_name(tool.require("name")?)?;
        let is_deferred = tool.boolean("defer_loading")? == Some(true);
        tool.accept(&["cache_control", "eager_input_streaming", "allowed_callers"]);
        tool.accept(&["input_examples", "max_characters"]);
        tools.add_unwrapped(name, tool, "input_schema", is_deferred)?;
    }
    let Some(choice) = fields.take("tool_choice") else { return Ok(tools) };
    let mut choice = choice.object()?;
    tools.is_parallel = choice.boolean("disable_parallel_tool_use")? != Some(true);
    let chosen = match choice.require("type")?.one_of(&["auto", "any", "tool", "none"])? {
        "auto" => ToolChoice::Auto,
        "any" => ToolChoice::Required,
        "tool" => ToolChoice::Named(choice.require("name")?.string()?),
        _ => ToolChoice::None,
    };
    choice.finish().and_then(|()| tools.with_choice(chosen))
}

/// Returns the answer's schema and the level of reasoning.
fn read_output(param: Param) -> ApiResult<(Option<Schema>, Option<&'static str>)> {
    let (mut fields, mut schema) = (param.object()?, None);
    if let Some(format) = fields.take("format") {
        let mut format = format.object()?;
        format.require("type")?.one_of(&["json_schema"])?;
        schema = Some(read_named_schema(&mut format)?);
        format.finish()?;
    }
    let effort = fields.take("effort").map(read_effort).transpose()?;
    fields.finish().map(|()| (schema, effort))
}

fn read_thinking(param: Param) -> ApiResult<bool> {
    let mut fields = param.object()?;
    let kind = fields.require("type")?.one_of(&["enabled", "adaptive", "disabled"])?;
    fields.accept(&["budget_tokens", "display"]);
    fields.finish().map(|()| kind != "disabled")
}
