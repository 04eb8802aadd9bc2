//! Turns the fields of one example into a text or a chat, under the names that public data sets use.
//!
//! A chat is assembled in this order: the system message, the history, the messages, the prompt, and the completion. Each of them counts
//! whichever others are present, except where it only repeats another.

use crate::{
    fault::{ExamplePosition, Result, TextFault},
    fields::{Field, Fields, key_of},
    json::Json,
    messages::{self, decoded, is_message},
    records::{ASSISTANT, Chat, ChatMessage, Passage, SYSTEM, USER},
    report::DataReport,
};

/// The most messages of a chat. Finding its answers takes time that grows with the square of their number.
const MESSAGES_MAX: usize = 512;
/// All names in this file are keys in the sense of [`key_of`].
const CHAT_KEYS: &[&str] = &["messages", "conversations"];
/// These names mean a chat only if they hold a list. Other data sets use them for plain text.
const OTHER_CHAT_KEYS: &[&str] = &["conversation", "chat", "dialog", "dialogue", "turns", "contents"];
const SYSTEM_KEYS: &[&str] = &["system", "systemprompt", "systemmessage", "systeminstruction"];
const HISTORY_KEYS: &[&str] = &["history", "chathistory"];
/// The parts of the question, which are joined in this order.
const PROMPT_KEYS: &[&str] = &["instruction", "prompt", "question"];
const CONTEXT_KEYS: &[&str] = &["input", "context"];
/// These names are the question only if there is no other, because `user` may just as well be somebody's id.
const OTHER_PROMPT_KEYS: &[&str] = &["query", "problem", "instructions", "inputs", "human", "user", "text"];
const COMPLETION_KEYS: &[&str] = &[
    "completion",
    "answer",
    "response",
    "output",
    "solution",
    "outputs",
    "target",
    "targets",
    "assistant",
    "gpt",
    "bot",
];
const TEXT_KEYS: &[&str] = &["text"];
pub(crate) const FORMS: &str =
    "`messages`, `conversations`, `prompt` and `completion`, `instruction` and `output`, or `text`";

const EMPTY: &str = "without any content";
const NO_ANSWER: &str = "without an answer to learn";
const NO_QUESTION: &str = "without a question";
const NO_WEIGHT: &str = "with a weight of 0";

/// An example, or the reason why it has nothing to learn.
type Outcome = std::result::Result<Passage, &'static str>;

/// Whether a table with these columns holds chats.
pub(crate) fn are_chat_columns<'a>(names: impl Iterator<Item = &'a str>) -> bool {
    let keys: Vec<String> = names.map(key_of).collect();
    let has = |wanted: &[&str]| keys.iter().any(|key| wanted.contains(&key.as_str()));
    has(COMPLETION_KEYS) && [PROMPT_KEYS, CONTEXT_KEYS, OTHER_PROMPT_KEYS].into_iter().any(has)
}

/// Reads one example. If it has nothing to learn, the report gets the reason and there is no passage.
pub(crate) fn passage(example: &Json, place: ExamplePosition, report: &mut DataReport) -> Result<Option<Passage>> {
    let outcome = match (Fields::of(example), example) {
        (Some(fields), _) => of_fields(&fields, place, report)?,
        (None, Json::List(items)) if items.first().is_some_and(is_message) => {
            let messages = messages::list("messages", example, report)?;
            finish(Chat { messages, tools: Vec::new() }, place, report)?
        }
        _ if example.is_blank() => Err(EMPTY),
        _ => return Err(TextFault::new(format!("an example is a JSON object with {FORMS}"))),
    };
    Ok(outcome.map_err(|reason| report.leave_out(reason, place)).ok())
}

fn of_fields(fields: &Fields<'_>, place: ExamplePosition, report: &mut DataReport) -> Result<Outcome> {
    if let Some(weight) = fields.filled(&["weight"]).filter(|weight| messages::flag(weight.value).is_some())
        && messages::flag(weight.take()) == Some(false)
    {
        return Ok(Err(NO_WEIGHT));
    }
    let is_list = |field: &&Field<'_>| matches!(&*decoded(field.value), Json::List(items) if !items.is_empty());
    let listed = fields.filled(CHAT_KEYS).or_else(|| fields.all(OTHER_CHAT_KEYS).find(is_list));
    let has_prompt = [PROMPT_KEYS, CONTEXT_KEYS].iter().any(|keys| fields.filled(keys).is_some());
    // A row that lacks its answer must not fall back to a `text` that repeats its question.
    let is_chat = listed.is_some()
        || fields.filled(COMPLETION_KEYS).is_some()
        || (fields.has(COMPLETION_KEYS) && (has_prompt || !fields.has(PROMPT_KEYS)))
        || fields.filled(TEXT_KEYS).is_none();
    let known = [CHAT_KEYS, HISTORY_KEYS, PROMPT_KEYS, CONTEXT_KEYS, COMPLETION_KEYS, TEXT_KEYS];
    let outcome = match fields.filled(TEXT_KEYS) {
        _ if fields.is_blank() => Err(EMPTY),
        _ if listed.is_none() && !known.iter().any(|keys| fields.has(keys)) => {
            return Err(TextFault::new(format!("an example needs {FORMS}, and this one has: {}", fields.names())));
        }
        Some(text) if !is_chat => match messages::text(text.name, text.take(), report)? {
            text if text.trim().is_empty() => Err(EMPTY),
            text => Ok(Passage::Text(text)),
        },
        None if listed.is_none() && !has_prompt && fields.has(TEXT_KEYS) && !fields.has(COMPLETION_KEYS) => Err(EMPTY),
        _ => {
            let chat = chat(fields, listed, report)?;
            finish(chat, place, report)?
        }
    };
    // An example that is left out is reported as a whole.
    if outcome.is_ok() {
        fields.report_unused(None, &mut report.unread);
    }
    Ok(outcome)
}

fn chat(fields: &Fields<'_>, listed: Option<&Field<'_>>, report: &mut DataReport) -> Result<Chat> {
    let mut all = Vec::new();
    for field in fields.filled(HISTORY_KEYS).into_iter().chain(listed) {
        all.extend(messages::list(field.name, field.take(), report)?);
    }
    let completion = fields.filled(COMPLETION_KEYS);
    let answers = completion.map(|field| turns(ASSISTANT, field, report)).transpose()?.unwrap_or_default();
    let (question, sources) = question(fields, listed.is_none(), report)?;
    // Many data sets repeat the first question or the last answer of `messages` in a field of its own. That field stays unused.
    let repeats = |new: &[ChatMessage], all: &[ChatMessage]| {
        listed.is_some() && !new.is_empty() && new.iter().all(|message| all.contains(message))
    };
    let opens = listed.is_some() && all.iter().all(|message| message.role != USER);
    if !repeats(&question, &all) && (opens || listed.is_none() || !(answers.is_empty() || repeats(&answers, &all))) {
        let after_system = all.iter().take_while(|message| message.role == SYSTEM).count();
        let at = if opens { after_system } else { all.len() };
        all.splice(at..at, question);
        sources.into_iter().for_each(|field| _ = field.take());
    }
    if listed.is_none() || all.last().is_some_and(|last| last.role != ASSISTANT) {
        completion.map(Field::take);
        all.extend(answers);
    }
    if let Some(field) = fields.filled(SYSTEM_KEYS) {
        // Gemini wraps the parts of its system instruction in an object.
        let value = field.take();
        let system =
            ChatMessage::new(SYSTEM, &messages::text(field.name, value.get("parts").unwrap_or(value), report)?);
        if all.first() != Some(&system) {
            all.insert(0, system);
        }
    }
    let tools = fields.filled(&["tools", "functions"]).map(|field| messages::tools(field.take())).transpose()?;
    Ok(Chat { messages: all, tools: tools.unwrap_or_default() })
}

/// The messages of the question, and the fields that they are made from. `stands_alone` says that the example has no list of messages.
fn question<'f, 'a>(
    fields: &'f Fields<'a>,
    stands_alone: bool,
    report: &mut DataReport,
) -> Result<(Vec<ChatMessage>, Vec<&'f Field<'a>>)> {
    let is_filled = |field: &&Field<'_>| !field.value.is_blank();
    let mut sources: Vec<&Field<'a>> = fields.all(PROMPT_KEYS).filter(is_filled).collect();
    if sources.is_empty() && stands_alone && fields.filled(&["input"]).is_none() {
        sources.extend(fields.filled(OTHER_PROMPT_KEYS));
    }
    // A `prompt` that contains the instruction is a rendering of the other fields, which must not appear twice.
    let rendering = fields.filled(&["prompt"]).and_then(|prompt| prompt.value.as_str());
    let is_rendered = |field: &Field<'_>| {
        field.key != "prompt" && rendering.zip(field.value.as_str()).is_some_and(|(whole, part)| whole.contains(part))
    };
    let has_rendering = sources.iter().any(|field| is_rendered(field));
    sources.extend(fields.all(CONTEXT_KEYS).filter(is_filled));
    sources.retain(|field| !(has_rendering && is_rendered(field)));

    let mut question: Vec<ChatMessage> = Vec::new();
    for field in &sources {
        let mut new = turns(USER, field, report)?;
        match (question.last_mut(), new.as_slice()) {
            (Some(last), [part]) if last.role == USER && part.role == USER => {
                last.content.extend(["\n\n", &part.content])
            }
            _ => question.append(&mut new),
        }
    }
    // An empty prompt is a way to train unconditional generation. A null is a missing value.
    if question.is_empty() && stands_alone && fields.all(PROMPT_KEYS).any(|field| field.value.as_str().is_some()) {
        question.push(ChatMessage::new(USER, ""));
    }
    Ok((question, sources))
}

/// A prompt or a completion is a text of this role, a message, or a list of messages.
fn turns(role: &'static str, field: &Field<'_>, report: &mut DataReport) -> Result<Vec<ChatMessage>> {
    match field.value {
        Json::List(items) if items.first().is_some_and(is_message) => messages::list(field.name, field.value, report),
        one if is_message(one) => messages::list(field.name, &Json::List(vec![one.clone()]), report),
        value => Ok(vec![ChatMessage::new(role, &messages::text(field.name, value, report)?)]),
    }
}

/// Ends the chat with its last answer, because later messages cannot affect the loss.
fn finish(mut chat: Chat, place: ExamplePosition, report: &mut DataReport) -> Result<Outcome> {
    let count = chat.messages.len();
    if count > MESSAGES_MAX {
        return Err(TextFault::new(format!("the chat has {count} messages, and may have {MESSAGES_MAX}: split it")));
    }
    match chat.messages.iter().rposition(ChatMessage::is_target) {
        None => Ok(Err(NO_ANSWER)),
        Some(0) => Ok(Err(NO_QUESTION)),
        Some(last) => {
            if last + 1 < count {
                report.shortened.add(place);
                chat.messages.truncate(last + 1);
            }
            if chat.messages.iter().any(ChatMessage::is_empty) {
                report.with_empty_message.add(place);
            }
            Ok(Ok(Passage::Chat(chat)))
        }
    }
}
