//! Reads chat messages in the OpenAI, ShareGPT and Gemini formats: roles, contents, loss weights
//! and tool calls.

use crate::{
    error::{Result, TextError, quoted},
    fields::{Field, Fields, normalise_key},
    json::{Json, Style},
    python,
    records::{ASSISTANT, ChatMessage, MEDIA_REFUSAL, SYSTEM, TOOL, USER, is_media},
    report::DataReport,
};
use matrixai_tables::BINARY_KEY;
use std::borrow::Cow;

/// The normalised field names that hold a chat.
pub(crate) const CHAT_KEYS: &[&str] = &["messages", "conversations"];
/// The field names that hold a message's role. All names in this file are normalised as by
/// [`normalise_key`].
const ROLE_KEYS: &[&str] = &["role", "from", "speaker", "author", "sender"];
const CONTENT_KEYS: &[&str] = &["content", "value", "text", "parts", "message"];
const WEIGHT_KEYS: &[&str] =
    &["weight", "train", "training", "trainable", "loss", "lossmask", "lossweight"];
const ROLES: [(&str, &[&str]); 4] = [
    (SYSTEM, &["system", "sys", "developer"]),
    (USER, &["user", "usr", "human", "prompter", "customer", "client"]),
    (
        ASSISTANT,
        &[
            "assistant",
            "gpt",
            "chatgpt",
            "gpt4",
            "model",
            "bot",
            "chatbot",
            "ai",
            "agent",
            "bard",
            "bing",
        ],
    ),
    (
        TOOL,
        &[
            "tool",
            "function",
            "observation",
            "ipython",
            "toolresponse",
            "toolresult",
            "functionresponse",
        ],
    ),
];
/// The ShareGPT roles of an answer whose content is a tool call in JSON.
const CALL_ROLES: &[&str] = &["functioncall", "toolcall"];
/// The field names of the question and the answer in a turn that is written as one object.
const TURN_KEYS: [&[&str]; 2] = [
    &["user", "human", "prompt", "question", "instruction", "query", "input"],
    &["assistant", "gpt", "bot", "completion", "answer", "response", "output"],
];
const TEXT_PART_TYPES: &[&str] = &["text", "input_text", "output_text"];
/// The maximum number of tool calls in one message.
const CALLS_MAX: usize = 256;

/// Whether the value is an object with a role and a content.
pub(crate) fn is_message(value: &Json) -> bool {
    Fields::of(value).is_some_and(|fields| {
        fields.has(ROLE_KEYS) && (fields.has(CONTENT_KEYS) || fields.has(&["toolcalls"]))
    })
}

/// Returns the list of messages in an object such as `{"messages": [...]}`.
pub(crate) fn in_object(value: &Json) -> Option<&Json> {
    let fields = Fields::of(value)?;
    let list = fields.first_non_blank(CHAT_KEYS)?.value;
    matches!(list, Json::List(items) if items.first().is_some_and(is_message)).then_some(list)
}

/// Parses a string that holds a list or an object in JSON or in Python's notation, since tables can
/// store nested values only as text. Other values are returned unchanged.
pub(crate) fn decoded(value: &Json) -> Cow<'_, Json> {
    let text = value.as_str().filter(|text| text.trim_start().starts_with(['[', '{']));
    text.and_then(|text| Json::parse(text).ok().or_else(|| python::parse(text)))
        .map_or(Cow::Borrowed(value), Cow::Owned)
}

/// Reads the field `name`, which is a list of messages or of turns with a question and an answer.
pub(crate) fn list(name: &str, value: &Json, report: &mut DataReport) -> Result<Vec<ChatMessage>> {
    let value = decoded(value);
    let Json::List(items) = &*value else {
        return Err(TextError::new(format!(
            "`{}` must be a JSON list of objects with `role` and `content`, or of [question, \
             answer] pairs",
            quoted(name)
        )));
    };
    let mut messages = Vec::new();
    for (number, item) in (1..).zip(items) {
        let read = read_item(name, item, report);
        messages.extend(read.map_err(|error| {
            TextError::new(format!("item {number} of `{}`: {error}", quoted(name)))
        })?);
    }
    Ok(messages)
}

fn read_item(parent: &str, item: &Json, report: &mut DataReport) -> Result<Vec<ChatMessage>> {
    let turn = |question: &Json, answer: &Json, report: &mut DataReport| {
        let (question, answer) = (text(parent, question, report)?, text(parent, answer, report)?);
        Ok(vec![ChatMessage::new(USER, &question), ChatMessage::new(ASSISTANT, &answer)])
    };
    let wrong =
        || TextError::new("a message needs a `role`, such as user or assistant, and a `content`");
    if let Json::List(pair) = item {
        let [first, second] = pair.as_slice() else { return Err(wrong()) };
        // LangChain writes a message as [role, content]. In Alpaca's history the first text is a
        // question, whatever it says.
        let name = first.as_str().filter(|_| normalise_key(parent) != "history");
        return match name.and_then(|name| ROLES.iter().find(|(_, names)| names.contains(&name))) {
            Some((role, _)) => Ok(vec![ChatMessage::new(role, &text(parent, second, report)?)]),
            None => turn(first, second, report),
        };
    }
    let fields = Fields::of(item).ok_or_else(wrong)?;
    let role = fields
        .first_non_blank(ROLE_KEYS)
        .or_else(|| fields.first_non_blank(&["type"]).filter(|_| fields.has(CONTENT_KEYS)));
    let messages = match (role, TURN_KEYS.map(|keys| fields.all(keys).next())) {
        (Some(role), _) => vec![message(parent, &fields, role.take(), report)?],
        (None, [Some(question), Some(answer)]) => {
            let mut messages = turn(question.take(), answer.take(), report)?;
            messages[1].masked = is_masked(&fields, ASSISTANT)?;
            if let Some(system) = fields.first_non_blank(&[SYSTEM]) {
                messages.insert(0, ChatMessage::new(SYSTEM, &text(parent, system.take(), report)?));
            }
            messages
        }
        (None, _) => return Err(wrong()),
    };
    fields.report_unused(Some(parent), &mut report.unread);
    Ok(messages)
}

fn message(
    parent: &str,
    fields: &Fields<'_>,
    role: &Json,
    report: &mut DataReport,
) -> Result<ChatMessage> {
    let written = role.as_str().map_or_else(|| role.to_text(&Style::default()), str::to_owned);
    let key = normalise_key(&written);
    let content = fields.first_non_blank(CONTENT_KEYS).or_else(|| fields.all(CONTENT_KEYS).next());
    let content = content.map_or(&Json::Null, Field::take);
    let mut message = match ROLES.iter().find(|(_, names)| names.contains(&key.as_str())) {
        Some((role, _)) => ChatMessage::new(role, &content_text(parent, content, report)?),
        None if CALL_ROLES.contains(&key.as_str()) => ChatMessage {
            tool_calls: tool_calls(content, report)?,
            ..ChatMessage::new(ASSISTANT, "")
        },
        None => {
            return Err(TextError::new(format!(
                "the role {:?} is unknown: use system, user, assistant or tool",
                quoted(&written)
            )));
        }
    };
    message.masked = is_masked(fields, message.role)?;
    if let Some(calls) =
        fields.first_non_blank(&["toolcalls", "functioncall"]).filter(|_| message.role == ASSISTANT)
    {
        message.tool_calls.extend(tool_calls(calls.take(), report)?);
    }
    for (key, name) in [("name", "name"), ("toolcallid", "tool_call_id")] {
        if let Some(field) = fields.first_non_blank(&[key]).filter(|_| message.role == TOOL) {
            message.further_fields.push((name, text(name, field.take(), report)?));
        }
    }
    Ok(message)
}

/// Interprets a loss weight of 0 or 1, which may be a number, a string or a Boolean.
pub(crate) fn flag(value: &Json) -> Option<bool> {
    match value {
        Json::Bool(value) => Some(*value),
        Json::Number(text) | Json::String(text) => match text.trim().parse::<f64>() {
            Ok(0.0) => Some(false),
            Ok(1.0) => Some(true),
            _ => text.trim().to_lowercase().parse().ok(),
        },
        _ => None,
    }
}

/// Whether an answer is excluded from the loss. Other messages are always excluded, so a weight
/// that asks to train on one is left unused.
fn is_masked(fields: &Fields<'_>, role: &str) -> Result<bool> {
    let mut masked = false;
    for field in fields
        .all(WEIGHT_KEYS)
        .chain(fields.all(&["masked"]))
        .filter(|field| !field.value.is_blank())
    {
        match flag(field.value).map(|set| set == (field.key == "masked")) {
            Some(excluded) if excluded || role == ASSISTANT => {
                field.take();
                masked |= excluded;
            }
            None if role == ASSISTANT => {
                let (name, value) =
                    (quoted(field.name), quoted(&field.value.to_text(&Style::default())));
                return Err(TextError::new(format!("`{name}` is {value}, and must be 0 or 1")));
            }
            _ => {}
        }
    }
    Ok(masked && role == ASSISTANT)
}

/// Returns the text of a message's content. A list is treated as content parts even if some parts
/// are plain strings.
fn content_text(parent: &str, content: &Json, report: &mut DataReport) -> Result<String> {
    let name = format!("{parent}.content");
    match content {
        Json::List(parts) if parts.iter().all(|part| part.as_str().is_some() || is_part(part)) => {
            parts.iter().map(|part| text(&name, part, report)).collect()
        }
        _ => text(&name, content, report),
    }
}

/// Returns the field `name` as text, whatever its type. Content parts are concatenated, and other
/// lists and objects become JSON text.
pub(crate) fn text(name: &str, value: &Json, report: &mut DataReport) -> Result<String> {
    match value {
        Json::Null => Ok(String::new()),
        Json::String(text) => Ok(text.clone()),
        Json::Number(_) | Json::Bool(_) => Ok(value.to_text(&Style::default())),
        Json::List(parts) if parts.iter().all(is_part) => {
            parts.iter().map(|part| part_text(name, part, report)).collect()
        }
        Json::Object(_) if is_part(value) => part_text(name, value, report),
        _ if value.contains_key(BINARY_KEY) => Err(TextError::new(format!(
            "`{}` holds binary data, and only text is supported",
            quoted(name)
        ))),
        Json::List(_) | Json::Object(_) => {
            report.as_json.add(name);
            Ok(value.to_text(&Style::default()))
        }
    }
}

/// Whether the value is a content part. An object such as `{"text": "Paris", "type": "city"}` is
/// structured data instead.
fn is_part(value: &Json) -> bool {
    const OTHER_TYPES: &[&str] = &[
        "image",
        "image_url",
        "input_image",
        "audio",
        "audio_url",
        "input_audio",
        "video",
        "video_url",
        "input_video",
        "file",
        "input_file",
        "document",
        "tool_use",
        "tool_result",
        "thinking",
        "reasoning",
        "refusal",
    ];
    const OTHER_KEYS: &[&str] =
        &["inlinedata", "filedata", "functioncall", "functionresponse", "imageurl", "image"];
    match (value.get("type").and_then(Json::as_str), value) {
        (Some(kind), _) => TEXT_PART_TYPES.contains(&kind) || OTHER_TYPES.contains(&kind),
        (None, Json::Object(entries)) => {
            let mut keys = entries
                .iter()
                .filter(|(_, value)| *value != Json::Null)
                .map(|(name, _)| normalise_key(name));
            let only = keys.next().filter(|_| keys.next().is_none());
            only.is_some_and(|key| key == "text" || OTHER_KEYS.contains(&key.as_str()))
        }
        (None, _) => false,
    }
}

fn part_text(name: &str, part: &Json, report: &mut DataReport) -> Result<String> {
    let Some(fields) = Fields::of(part) else { return text(name, part, report) };
    let kind = fields.first_non_blank(&["type"]).and_then(|kind| kind.take().as_str());
    let content =
        fields.all(&["text", "content", "value"]).find(|field| *field.value != Json::Null);
    if kind.map_or(content.is_none(), |kind| !TEXT_PART_TYPES.contains(&kind)) {
        let kind = kind.map_or_else(|| fields.names().to_string(), quoted);
        let advice = if is_media(&kind) { format!(". {MEDIA_REFUSAL}") } else { String::new() };
        return Err(TextError::new(format!(
            "`{}` has a part of the type {kind}, and only text parts are supported{advice}",
            quoted(name)
        )));
    }
    let content = text(name, content.map_or(&Json::Null, Field::take), report)?;
    fields.report_unused(Some(name), &mut report.unread);
    Ok(content)
}

/// Reads one call or a list of calls. OpenAI writes the arguments as JSON text, and chat templates
/// expect an object.
fn tool_calls(value: &Json, report: &mut DataReport) -> Result<Vec<Json>> {
    let value = decoded(value);
    let calls = if let Json::List(calls) = &*value {
        calls.as_slice()
    } else {
        std::slice::from_ref(&*value)
    };
    if calls.len() > CALLS_MAX {
        return Err(TextError::new(format!(
            "the message has {} tool calls, but at most {CALLS_MAX} are allowed",
            calls.len()
        )));
    }
    let wrong = || {
        TextError::new(
            "a tool call must be a JSON object with the function's `name` and its `arguments`",
        )
    };
    let mut read = |call: &Json| {
        let outer = Fields::of(call).ok_or_else(wrong)?;
        let nested =
            outer.first_non_blank(&["function"]).and_then(|function| Fields::of(function.take()));
        let function = nested.as_ref().unwrap_or(&outer);
        let name = function
            .first_non_blank(&["name"])
            .and_then(|name| name.take().as_str())
            .ok_or_else(wrong)?;
        let arguments = function.first_non_blank(&["arguments", "args", "parameters"]);
        let arguments =
            arguments.map_or(Json::Object(Vec::new()), |field| decoded(field.take()).into_owned());
        let mut entries = vec![
            ("type".to_owned(), Json::String("function".to_owned())),
            (
                "function".to_owned(),
                Json::object([("name", Json::String(name.to_owned())), ("arguments", arguments)]),
            ),
        ];
        entries
            .extend(outer.first_non_blank(&["id"]).map(|id| ("id".to_owned(), id.take().clone())));
        outer.first_non_blank(&["type"]).map(Field::take);
        nested
            .iter()
            .chain([&outer])
            .for_each(|fields| fields.report_unused(Some("tool_calls"), &mut report.unread));
        Ok(Json::Object(entries))
    };
    calls.iter().map(&mut read).collect()
}

/// Reads the definitions of tools. A bare function schema gets the wrapper that chat templates
/// expect.
pub(crate) fn tools(value: &Json) -> Result<Vec<Json>> {
    let wrong = || TextError::new("`tools` must be a JSON list of objects that describe functions");
    let Json::List(tools) = decoded(value).into_owned() else { return Err(wrong()) };
    let wrapped = |tool: Json| match decoded(&tool).into_owned() {
        tool if tool.get("function").is_some() => Ok(tool),
        tool @ Json::Object(_) => {
            Ok(Json::object([("type", Json::String("function".to_owned())), ("function", tool)]))
        }
        _ => Err(wrong()),
    };
    tools.into_iter().map(wrapped).collect()
}
