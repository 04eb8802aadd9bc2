//! Turns the examples of a data file into the prompts of a batch.
//!
//! A row's prompt is the chat that training builds from it, without the final answer. A model is
//! therefore asked exactly what it was trained on.

use crate::{
    content::{DataContent, is_request},
    error::{ExamplePosition, Result, TextError},
    fields::Fields,
    formats::{
        self, COMPLETION_KEYS, ID_KEYS, OTHER_PROMPT_KEYS, PROMPT_KEYS, SYSTEM_KEYS, TEXT_KEYS,
    },
    header::{is_id_name, is_same_name},
    json::{Json, Style},
    messages::{self, is_message},
    records::{Chat, ChatMessage, SYSTEM, TOOL, USER},
    report::{DataReport, transcript},
};
use serde_json::{Value, json, value::RawValue};
use std::collections::VecDeque;

const BATCH_FORMAT: &str = "OpenAI's batch format";

/// The user's choices for reading prompts.
#[derive(Debug, Clone, Copy, Default)]
pub struct PromptSelection<'a> {
    /// The only column that is read. By default, all columns that training reads are used.
    pub column: Option<&'a str>,
    /// The system message that replaces those of the file.
    pub system: Option<&'a str>,
    /// Whether the prompts are texts to embed, which have no system message.
    pub is_for_embedding: bool,
}

/// The prompts or requests of a file, with a report on how they were read.
#[derive(Debug, Default)]
pub struct PromptFile {
    pub rows: Vec<PromptRow>,
    pub report: DataReport,
}

#[derive(Debug)]
pub struct PromptRow {
    pub position: ExamplePosition,
    /// The value of the column `custom_id` or `id`.
    pub id: Option<String>,
    pub prompt: RowPrompt,
}

#[derive(Debug, PartialEq, Eq)]
pub enum RowPrompt {
    /// The messages that a model should answer.
    Chat(Chat),
    /// A request in OpenAI's batch format, as one line of JSON.
    Request(String),
    /// The row's prompt is blank or missing.
    Empty,
}

impl PromptFile {
    /// Reads at most `rows_max` prompts or requests.
    ///
    /// # Errors
    /// Names the line or row that is malformed. Also fails if the file has too many rows, or none
    /// with a prompt.
    pub fn of(
        content: &DataContent,
        selection: PromptSelection<'_>,
        rows_max: usize,
    ) -> Result<Self> {
        let (mut file, mut names, mut has_column) = (Self::default(), None, false);
        let Self { rows, report } = &mut file;
        let mut add = |example: &Json, position, report: &mut DataReport| {
            if rows.len() == rows_max {
                return Err(TextError::new(format!(
                    "it has more than {rows_max} requests: divide it into several batches"
                )));
            }
            let request = example.get("body").map(|_| example.to_text(&Style::default()));
            let (id, prompt) = match request.filter(|text| is_request(text)) {
                Some(text) => {
                    report.format = "JSON with requests in OpenAI's batch format";
                    (None, RowPrompt::Request(text))
                }
                None => read_row(example, Fields::of(example), selection, &mut has_column, report)
                    .map_err(|error| error.at(position))?,
            };
            if names.is_none() {
                names = Fields::of(example).map(|fields| fields.names().to_list());
            }
            rows.push(PromptRow { position, id, prompt });
            Ok(())
        };
        content.for_each_example(selection.column, report, &mut add)?;
        report.first_prompt = rows.iter().find_map(|row| match &row.prompt {
            RowPrompt::Chat(chat) => Some(transcript(&chat.messages)),
            RowPrompt::Request(line) => request_prompt(line),
            RowPrompt::Empty => None,
        });
        if rows.iter().any(|row| row.prompt != RowPrompt::Empty) {
            return Ok(file);
        }
        let wanted = selection.column.unwrap_or("prompt");
        Err(TextError::new(match names.filter(|names| !has_column && !names.is_empty()) {
            Some(names) => format!(
                "it has no column {wanted:?}: choose one of {names:?} with --column, or add a \
                 header that names the column of the prompts"
            ),
            None => "it has no prompts".to_owned(),
        }))
    }
}

/// Returns the report on a text whose lines are requests in OpenAI's batch format, or `None` for any
/// other text. One such line suffices, because a malformed line of a batch fails alone.
#[must_use]
pub fn batch_file_report(text: &str) -> Option<DataReport> {
    let mut requests = text.lines().filter(|line| is_request(line)).peekable();
    // A list, or an object with one, may also have an item on each line.
    let is_nested = || {
        let first = text.trim_start().lines().next().unwrap_or_default();
        first.starts_with('[')
            || !is_request(first) && serde_json::from_str::<&RawValue>(text).is_ok()
    };
    (requests.peek().is_some() && !is_nested()).then(|| DataReport {
        format: BATCH_FORMAT,
        first_prompt: requests.find_map(request_prompt),
        ..DataReport::default()
    })
}

/// Returns the prompt of a request for display.
fn request_prompt(line: &str) -> Option<String> {
    let request = Json::parse(line).ok()?;
    let fields = Fields::of(request.get("body")?)?;
    let chat = formats::chat(&fields, formats::message_list(&fields), &mut DataReport::default());
    chat.ok().filter(|chat| !chat.messages.is_empty()).map(|chat| transcript(&chat.messages))
}

/// Returns a row's id and prompt. `has_column` is set once a row has had a known place for its
/// prompt, after which an unknown field is no longer taken for one. `fields` are those of `example`.
pub(crate) fn read_row(
    example: &Json,
    fields: Option<Fields<'_>>,
    selection: PromptSelection<'_>,
    has_column: &mut bool,
    report: &mut DataReport,
) -> Result<(Option<String>, RowPrompt)> {
    let (mut id, mut chat) = (None, Chat::default());
    match (fields, example) {
        (Some(mut fields), _) => {
            let text = |id: &Json| {
                id.as_str().map_or_else(|| id.to_text(&Style::default()), str::to_owned)
            };
            id = fields.first_non_blank(ID_KEYS).map(|field| text(field.take()));
            *has_column |= fields.iter().any(|field| match selection.column {
                Some(column) => is_same_name(field.name, column),
                None => formats::is_prompt_key(&field.key),
            });
            select_fields(&mut fields, selection, *has_column, report);
            let listed = formats::message_list(&fields);
            let whole = formats::chat(&fields, listed, report)?;
            // Without a question, the last turn of the history would take its place.
            if fields.iter().any(|field| field.is_used() && formats::is_prompt_key(&field.key)) {
                chat = whole;
            }
            fields.all(COMPLETION_KEYS).for_each(|field| field.discard());
            fields.report(report);
        }
        _ if selection.column.is_some() => {
            return Err(TextError::new(
                "the file has no header with the name that --column gives: correct the name, or \
                 remove the option to take each line as a prompt",
            ));
        }
        (None, Json::String(text)) => {
            *has_column = true;
            chat.messages.push(ChatMessage::new(USER, text));
        }
        (None, Json::List(items)) if items.first().is_some_and(is_message) => {
            chat.messages = messages::list("messages", example, report)?;
        }
        _ if example.is_blank() => {}
        _ => {
            return Err(TextError::new(
                r#"a prompt must be a string or an object, such as {"prompt": "Name a river."}"#,
            ));
        }
    }
    if chat.prompt().len() < chat.messages.len() {
        report.note("The file has answers, which are not sent to the model.");
        chat.messages.truncate(chat.prompt().len());
    }
    if chat.messages.last().is_none_or(|last| last.role == SYSTEM || last.is_empty()) {
        return Ok((id, RowPrompt::Empty));
    }
    if selection.system.is_some() || selection.is_for_embedding {
        if chat.messages.iter().any(|message| message.role == SYSTEM) {
            report.note("The system messages of the file are not used.");
            chat.messages.retain(|message| message.role != SYSTEM);
        }
        if let Some(text) = selection.system {
            chat.messages.insert(0, ChatMessage::new(SYSTEM, text));
        }
    }
    Ok((id, RowPrompt::Chat(chat)))
}

/// Applies the user's choices to a row, and the rules for rows that have no answer.
fn select_fields(
    fields: &mut Fields<'_>,
    selection: PromptSelection<'_>,
    has_column: bool,
    report: &mut DataReport,
) {
    if let Some(column) = selection.column {
        let exact = fields.iter().position(|field| field.name == column);
        let chosen = exact.or_else(|| fields.iter().position(|of| is_same_name(of.name, column)));
        fields.hide(|index, _| Some(index) != chosen);
        if let Some(index) = chosen.filter(|_| {
            !fields.has(crate::messages::CHAT_KEYS) && formats::message_list(fields).is_none()
        }) {
            fields.rename(index, "prompt");
        }
        return;
    }
    let only = fields.iter().next().filter(|only| {
        fields.iter().count() == 1
            && !has_column
            && !formats::is_known_key(&only.key)
            && !is_id_name(only.name)
            && !matches!(only.value, Json::List(_) | Json::Object(_))
    });
    if only.is_some() {
        report.note("The only column has no known name, and is read as the prompts.");
        return fields.rename(0, "prompt");
    }
    if selection.system.is_some() || selection.is_for_embedding {
        fields.hide(|_, key| SYSTEM_KEYS.contains(&key));
    }
    // Beside a `text` or an empty prompt, a field such as `user` describes a row without an answer.
    if fields.first_non_blank(COMPLETION_KEYS).is_none() {
        if fields.has(TEXT_KEYS) && !fields.has(COMPLETION_KEYS) {
            fields.hide(|_, key| OTHER_PROMPT_KEYS.contains(&key) && !TEXT_KEYS.contains(&key));
        } else if fields.has(PROMPT_KEYS) || fields.has(&["input"]) {
            fields.hide(|_, key| key == USER);
        }
    }
}

impl Chat {
    /// Returns the text of a chat that is only one message of a user.
    #[must_use]
    pub fn plain_prompt(&self) -> Option<&str> {
        match self.messages.as_slice() {
            [ChatMessage { role: USER, content, .. }] if self.tools.is_empty() => Some(content),
            _ => None,
        }
    }

    /// Returns the `messages` of a request to the OpenAI API. The API requires ids that link the
    /// results of tools to their calls, so missing ones are supplied in the order of the calls.
    #[must_use]
    pub fn request_messages(&self) -> Value {
        let (mut unanswered, mut calls) = (VecDeque::new(), 0);
        let convert = |message: &ChatMessage| {
            let mut value = json!({ "role": message.role, "content": message.content });
            let convert_call = |call: &Json| {
                calls += 1;
                let id = call.get("id").and_then(Json::as_str);
                let id = id.map_or_else(|| format!("call_{calls}"), str::to_owned);
                unanswered.push_back(id.clone());
                let [name, arguments] = ["name", "arguments"].map(|key| {
                    let value = call.get("function").and_then(|of| of.get(key))?;
                    Some(
                        value
                            .as_str()
                            .map_or_else(|| value.to_text(&Style::default()), str::to_owned),
                    )
                });
                let function = json!({ "name": name, "arguments": arguments });
                json!({ "id": id, "type": "function", "function": function })
            };
            if !message.tool_calls.is_empty() {
                value["tool_calls"] = message.tool_calls.iter().map(convert_call).collect();
            }
            if message.role == TOOL {
                value["tool_call_id"] = json!(unanswered.pop_front().unwrap_or_default());
            }
            message.further_fields.iter().for_each(|(name, text)| value[*name] = json!(text));
            value
        };
        self.messages.iter().map(convert).collect()
    }

    /// Returns the `tools` of a request as JSON text, with their keys in the order of the file.
    #[must_use]
    pub fn request_tools(&self) -> Option<String> {
        (!self.tools.is_empty()).then(|| Json::List(self.tools.clone()).to_text(&Style::default()))
    }
}
