//! Translates the body of a request to OpenAI's Responses API into a chat request.

use crate::{
    error::{ApiError, ApiResult},
    limits::{AGENT_TOOLS_MAX, MESSAGES_MAX, TOOLS_MAX},
    request::{
        chat::{ChatRequest, read_effort, read_named_schema, read_template_settings},
        fields::{Fields, Param},
        messages::{DEVELOPER, check_results, drop_attribution, read_content},
        options::GenerationOptions,
        responses_tools::{DeclaredTools, ToolKind, ToolReader},
        schema::Schema,
        tool_output::read_tool_output,
    },
    response_store::StoredResponses,
};
use matrixai_texts::{
    conversation::ConversationTurn,
    records::{ASSISTANT, SYSTEM, TOOL, USER},
};
use serde_json::{Map, Value, json};

/// The maximum number of items in `input`. A turn of an assistant often has three.
const ITEMS_MAX: usize = 4 * MESSAGES_MAX;
const TEXT_PARTS: &[&str] = &["input_text", "output_text", "text", "refusal"];
const ITEM_TYPES: &[&str] = &[
    "message",
    "reasoning",
    "item_reference",
    "function_call",
    "function_call_output",
    "custom_tool_call",
    "custom_tool_call_output",
    "shell_call",
    "shell_call_output",
    "local_shell_call",
    "local_shell_call_output",
    "apply_patch_call",
    "apply_patch_call_output",
    "tool_search_call",
    "tool_search_output",
];
/// The items of tools that another server has run. The text of its answer follows them.
const HOSTED_ITEM_TYPES: &[&str] = &[
    "web_search_call",
    "file_search_call",
    "code_interpreter_call",
    "image_generation_call",
    "mcp_call",
    "mcp_list_tools",
];

/// The parts of a request that only its response needs.
pub(crate) struct ResponseContext {
    /// The parameters that the response repeats.
    pub(crate) echoed: Map<String, Value>,
    pub(crate) declared: DeclaredTools,
    /// The conversation without the request's instructions, if the response is to be stored.
    pub(crate) stored_turns: Option<Vec<ConversationTurn>>,
}

pub(crate) fn read(
    mut fields: Fields,
    default_seed: u64,
    stored: &StoredResponses<'_>,
) -> ApiResult<(ChatRequest, ResponseContext)> {
    let echoed = echoed(&fields);
    let mut options = GenerationOptions::read_single(&mut fields, default_seed)?;
    options.tokens_max = fields
        .integer("max_output_tokens", 1..=u32::MAX)?
        .into_iter()
        .chain(options.tokens_max)
        .min();
    fields.redirect(&[
        ("messages", "`input`"),
        ("response_format", "`text.format`"),
        ("reasoning_effort", "`reasoning.effort`"),
    ])?;
    let previous = fields.string("previous_response_id")?;
    let mut turns = previous.map_or(Ok(Vec::new()), |id| stored.conversation(&id))?;
    let mut tools = ToolReader::read(&mut fields)?;
    match fields.take("input") {
        Some(Param { value: Value::String(text), .. }) => {
            turns.push(ConversationTurn::new(USER, text))
        }
        Some(items) => items
            .list(ITEMS_MAX)?
            .into_iter()
            .try_for_each(|item| read_item(item, stored, &mut turns, &mut tools))?,
        None => {}
    }
    match turns.len() {
        0 => return Err(fields.missing("input")),
        1..=MESSAGES_MAX => {}
        _ => {
            return Err(ApiError::invalid(
                "input",
                format!("makes a conversation of over {MESSAGES_MAX} messages"),
            ));
        }
    }
    check_results(&turns, "input")?;
    let stored_turns = fields.boolean("store")?.unwrap_or(true).then(|| turns.clone());
    let instructions = fields.string("instructions")?.filter(|text| !text.is_empty());
    turns.splice(..0, instructions.map(|text| ConversationTurn::new(SYSTEM, text)));
    drop_attribution(&mut turns);
    let (tools, declared) = tools.finish(fields.take("tool_choice"))?;
    let answer_schema = fields.take("text").map_or(Ok(None), read_text_format)?;
    let effort = fields.take("reasoning").map_or(Ok(None), read_reasoning)?;
    let template = read_template_settings(&mut fields, effort)?;
    // Reasoning is always returned as plain text, which clients can send back like its encrypted form.
    for included in fields.list("include", TOOLS_MAX)? {
        included.one_of(&["reasoning.encrypted_content"])?;
    }
    // `max_tool_calls` limits only the tools that a server runs itself.
    fields.drop_any("metadata client_metadata safety_identifier prompt_cache_key prompt_cache_retention max_tool_calls");
    fields.accept_default("background", &[json!(false)])?;
    fields.accept_default("top_logprobs", &[json!(0)])?;
    fields.accept_default("truncation", &[json!("disabled")])?;
    fields.accept_default("service_tier", &[json!("auto"), json!("default")])?;
    fields.finish()?;
    Ok((
        ChatRequest { options, turns, tools, answer_schema, template },
        ResponseContext { echoed, declared, stored_turns },
    ))
}

fn echoed(fields: &Fields) -> Map<String, Value> {
    let defaults = [
        ("instructions", Value::Null),
        ("max_output_tokens", Value::Null),
        ("metadata", json!({})),
        ("parallel_tool_calls", json!(true)),
        ("previous_response_id", Value::Null),
        ("reasoning", Value::Null),
        ("text", json!({ "format": { "type": "text" } })),
        ("tool_choice", json!("auto")),
        ("tools", json!([])),
        ("truncation", json!("disabled")),
    ];
    let echo = |(name, default): (&str, Value)| match fields.peek(name) {
        Value::Null => (name.to_owned(), default),
        given => (name.to_owned(), given.clone()),
    };
    defaults.into_iter().map(echo).collect()
}

/// Adds an item to a conversation. An assistant's reasoning, message and calls form one turn.
fn read_item(
    param: Param,
    stored: &StoredResponses<'_>,
    turns: &mut Vec<ConversationTurn>,
    tools: &mut ToolReader,
) -> ApiResult<()> {
    let kind = param.value["type"].as_str().unwrap_or_default();
    let is_hosted_search = kind.starts_with("tool_search_") && param.value["execution"] == "server";
    if HOSTED_ITEM_TYPES.contains(&kind) || is_hosted_search {
        return Ok(());
    }
    let (path, version) = (param.path.clone(), param.version);
    let mut item = param.object()?;
    let is_reference = item.peek("role").is_null() && item.peek("id").is_string();
    let untyped = if is_reference { "item_reference" } else { "message" };
    match item.take("type").map_or(Ok(untyped), |kind| kind.one_of(ITEM_TYPES))? {
        "message" => {
            let role = item.require("role")?.one_of(&[SYSTEM, DEVELOPER, USER, ASSISTANT])?;
            let content = item.require("content")?;
            // Agents attach the files that a tool has read to the user's message after its result.
            let text = if role == USER && turns.last().is_some_and(|turn| turn.role == TOOL) {
                read_tool_output(content, str::to_owned)?
            } else {
                read_content(content, TEXT_PARTS)?
            };
            match role {
                ASSISTANT => assistant(turns, |turn| turn.content.is_empty()).content = text,
                DEVELOPER => turns.push(ConversationTurn::new(SYSTEM, text)),
                role => turns.push(ConversationTurn::new(role, text)),
            }
        }
        "reasoning" => {
            let text = item
                .take("content")
                .map_or(Ok(String::new()), |of| read_content(of, &["reasoning_text", "text"]))?;
            item.accept(&["summary", "encrypted_content"]);
            if !text.is_empty() {
                assistant(turns, |_| false).reasoning = text;
            }
        }
        "item_reference" => {
            let value = stored.item(&item.require("id")?.string()?, &path)?;
            read_item(Param { path, value, version }, stored, turns, tools)?;
        }
        other => match ToolKind::of_call(other) {
            Some(kind) => {
                let call = (item.require("call_id")?.string()?, kind.read_call(&mut item)?);
                assistant(turns, |_| true).calls.push(call);
            }
            None => turns.push(read_result(other, &mut item, tools)?),
        },
    }
    item.accept(&["id", "status", "phase"]);
    item.finish_content()
}

/// Returns the last turn if that is an assistant's and `continues`, and otherwise a new one.
fn assistant(
    turns: &mut Vec<ConversationTurn>,
    continues: fn(&ConversationTurn) -> bool,
) -> &mut ConversationTurn {
    if !turns.last().is_some_and(|turn| turn.role == ASSISTANT && continues(turn)) {
        turns.push(ConversationTurn::new(ASSISTANT, String::new()));
    }
    turns.last_mut().expect("there is a turn")
}

/// Reads an item of this type that holds the result of a call.
fn read_result(
    item_type: &str,
    item: &mut Fields,
    tools: &mut ToolReader,
) -> ApiResult<ConversationTurn> {
    let has_only_id = item_type == "local_shell_call_output" && item.peek("call_id").is_null();
    let call_id = Some(item.require(if has_only_id { "id" } else { "call_id" })?.string()?);
    let text = match item_type {
        "tool_search_output" => tools.load(item.list("tools", AGENT_TOOLS_MAX)?)?,
        "apply_patch_call_output" => {
            let output = item.string("output")?.unwrap_or_default();
            if item.peek("status") == "failed" { format!("Error: {output}") } else { output }
        }
        _ => read_tool_output(item.require("output")?, str::to_owned)?,
    };
    item.accept(&["name", "namespace", "execution", "max_output_length", "caller", "created_by"]);
    Ok(ConversationTurn { call_id, ..ConversationTurn::new(TOOL, text) })
}

fn read_text_format(param: Param) -> ApiResult<Option<Schema>> {
    let (mut fields, mut schema) = (param.object()?, None);
    if let Some(format) = fields.take("format") {
        let mut format = format.object()?;
        format.redirect(&[("json_schema", "its fields directly in `text.format`")])?;
        schema = match format.require("type")?.one_of(&["text", "json_object", "json_schema"])? {
            "text" => None,
            "json_object" => Some(Schema::any_object()),
            _ => Some(read_named_schema(&mut format)?),
        };
        format.finish()?;
    }
    fields.accept(&["verbosity"]);
    fields.finish().map(|()| schema)
}

fn read_reasoning(param: Param) -> ApiResult<Option<&'static str>> {
    let mut fields = param.object()?;
    let effort = fields.take("effort").map(read_effort).transpose()?;
    fields.accept(&["summary", "generate_summary"]);
    fields.finish().map(|()| effort)
}
