//! Turns the fields of one example into a text or a chat, recognising the field names that public
//! datasets use.
//!
//! A chat is assembled in this order: the system message, the history, the messages, the prompt and
//! the completion. Each part is used regardless of which others are present, unless it merely
//! repeats another.

use crate::{
    error::{ExamplePosition, Result, TextError},
    fields::{Field, Fields},
    json::Json,
    messages::{self, CHAT_KEYS, decoded, is_message},
    records::{ASSISTANT, Chat, ChatMessage, Passage, SYSTEM, USER},
    report::DataReport,
};

/// The maximum number of messages in a chat. Locating its answers takes time quadratic in this
/// number.
const MESSAGES_MAX: usize = 512;
// All field names in this file are normalised as by `fields::normalise_key`.
/// These names mean a chat only if they hold a list. Other datasets use them for plain text.
const OTHER_CHAT_KEYS: &[&str] =
    &["conversation", "chat", "dialog", "dialogue", "turns", "contents"];
pub(crate) const SYSTEM_KEYS: &[&str] =
    &["system", "systemprompt", "systemmessage", "systeminstruction"];
const HISTORY_KEYS: &[&str] = &["history", "chathistory"];
/// The fields that form the question, which are joined in this order.
pub(crate) const PROMPT_KEYS: &[&str] = &["instruction", "prompt", "question"];
pub(crate) const CONTEXT_KEYS: &[&str] = &["input", "context"];
/// These fields supply the question only if no other field does, because `user` may also be a user
/// id.
pub(crate) const OTHER_PROMPT_KEYS: &[&str] = &[
    "query",
    "problem",
    "instructions",
    "inputs",
    "human",
    "user",
    "text",
    "userprompt",
    "usermessage",
    "userinput",
];
pub(crate) const COMPLETION_KEYS: &[&str] = &[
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
/// The fields that hold the better and the worse answer of a preference pair.
pub(crate) const CHOSEN_KEYS: &[&str] = &[
    "chosen",
    "chosenresponse",
    "responsechosen",
    "textchosen",
    "preferred",
    "preferredoutput",
    "chosenmessages",
    "chosenanswer",
    "chosencompletion",
    "chosenoutput",
];
pub(crate) const REJECTED_KEYS: &[&str] = &[
    "rejected",
    "rejectedresponse",
    "responserejected",
    "textrejected",
    "dispreferred",
    "nonpreferredoutput",
    "rejectedmessages",
    "rejectedanswer",
    "rejectedcompletion",
    "rejectedoutput",
];
pub(crate) const TEXT_KEYS: &[&str] = &["text"];
/// The fields that identify a row, in order of preference.
pub(crate) const ID_KEYS: &[&str] = &["customid", "id"];
pub(crate) const SUPPORTED_FIELDS: &str =
    "`messages`, `conversations`, `prompt` and `completion`, `instruction` and `output`, or `text`";

pub(crate) const EMPTY: &str = "without any content";
const NO_ANSWER: &str = "without an answer to learn";
pub(crate) const NO_QUESTION: &str = "without a question";
const NO_WEIGHT: &str = "with a weight of 0";

/// An example, or the reason why it has nothing to train on.
pub(crate) type Outcome = std::result::Result<Passage, &'static str>;

/// Whether a field with this normalised name can hold a prompt, a chat or a text.
pub(crate) fn is_prompt_key(key: &str) -> bool {
    [CHAT_KEYS, OTHER_CHAT_KEYS, PROMPT_KEYS, CONTEXT_KEYS, OTHER_PROMPT_KEYS]
        .iter()
        .any(|keys| keys.contains(&key))
}

/// Whether this normalised name shows that a file or a table's row has examples. A pair may have its
/// prompt within its answers.
pub(crate) fn is_example_key(key: &str) -> bool {
    is_prompt_key(key) || CHOSEN_KEYS.contains(&key)
}

/// Whether this normalised name has a meaning in an example.
pub(crate) fn is_known_key(key: &str) -> bool {
    is_prompt_key(key)
        || [SYSTEM_KEYS, HISTORY_KEYS, COMPLETION_KEYS, CHOSEN_KEYS, REJECTED_KEYS, ID_KEYS]
            .iter()
            .any(|of| of.contains(&key))
}

/// Returns the field that holds an example's list of messages.
pub(crate) fn message_list<'f, 'a>(fields: &'f Fields<'a>) -> Option<&'f Field<'a>> {
    let is_list = |field: &&Field<'_>| matches!(&*decoded(field.value), Json::List(items) if !items.is_empty());
    fields.first_non_blank(CHAT_KEYS).or_else(|| fields.all(OTHER_CHAT_KEYS).find(is_list))
}

/// Reads one example, which has `fields` if it is an object. If it has nothing to train on, the reason is added to `report` and the result
/// is `None`.
pub(crate) fn passage(
    example: &Json,
    fields: Option<Fields<'_>>,
    position: ExamplePosition,
    report: &mut DataReport,
) -> Result<Option<Passage>> {
    let outcome = match (fields, example) {
        (Some(fields), _) => of_fields(&fields, position, report)?,
        (None, Json::List(items)) if items.first().is_some_and(is_message) => {
            let messages = messages::list("messages", example, report)?;
            finish(Chat { messages, tools: Vec::new() }, position, report)?
        }
        _ if example.is_blank() => Err(EMPTY),
        _ => {
            return Err(TextError::new(format!(
                "an example is a JSON object with {SUPPORTED_FIELDS}"
            )));
        }
    };
    Ok(outcome.map_err(|reason| report.leave_out(reason, position)).ok())
}

fn of_fields(
    fields: &Fields<'_>,
    position: ExamplePosition,
    report: &mut DataReport,
) -> Result<Outcome> {
    if let Some(weight) =
        fields.first_non_blank(&["weight"]).filter(|weight| messages::flag(weight.value).is_some())
        && messages::flag(weight.take()) == Some(false)
    {
        return Ok(Err(NO_WEIGHT));
    }
    let listed = message_list(fields);
    let has_prompt =
        [PROMPT_KEYS, CONTEXT_KEYS].iter().any(|keys| fields.first_non_blank(keys).is_some());
    // A row that lacks its answer must not fall back to a `text` that repeats its question.
    let is_chat = listed.is_some()
        || fields.first_non_blank(COMPLETION_KEYS).is_some()
        || (fields.has(COMPLETION_KEYS) && (has_prompt || !fields.has(PROMPT_KEYS)))
        || fields.first_non_blank(TEXT_KEYS).is_none();
    let known = [CHAT_KEYS, HISTORY_KEYS, PROMPT_KEYS, CONTEXT_KEYS, COMPLETION_KEYS, TEXT_KEYS];
    let outcome = match fields.first_non_blank(TEXT_KEYS) {
        _ if fields.is_blank() => Err(EMPTY),
        _ if listed.is_none() && !known.iter().any(|keys| fields.has(keys)) => {
            return Err(TextError::new(format!(
                "an example needs {SUPPORTED_FIELDS}, and this one has: {}. Other columns can be \
                 named with --column prompt=NAME --column answer=NAME",
                fields.names()
            )));
        }
        Some(text) if !is_chat => match messages::text(text.name, text.take(), report)? {
            text if text.trim().is_empty() => Err(EMPTY),
            text => Ok(Passage::Text(text)),
        },
        None if listed.is_none()
            && !has_prompt
            && fields.has(TEXT_KEYS)
            && !fields.has(COMPLETION_KEYS) =>
        {
            Err(EMPTY)
        }
        _ => {
            let chat = chat(fields, listed, report)?;
            finish(chat, position, report)?
        }
    };
    // A training example that is left out is reported as a whole, and not field by field.
    if outcome.is_ok() {
        fields.report(report);
    }
    Ok(outcome)
}

/// Assembles the chat of an example, including its answers. `listed` is its [`message_list`].
pub(crate) fn chat(
    fields: &Fields<'_>,
    listed: Option<&Field<'_>>,
    report: &mut DataReport,
) -> Result<Chat> {
    let mut all = Vec::new();
    for field in fields.first_non_blank(HISTORY_KEYS).into_iter().chain(listed) {
        all.extend(messages::list(field.name, field.take(), report)?);
    }
    let completion = fields.first_non_blank(COMPLETION_KEYS);
    let answers =
        completion.map(|field| turns(ASSISTANT, field, report)).transpose()?.unwrap_or_default();
    let (question, sources) = question(fields, listed.is_none(), report)?;
    // Many datasets repeat the first question or the last answer of `messages` in a separate field.
    // That field stays unused.
    let repeats = |new: &[ChatMessage], all: &[ChatMessage]| {
        listed.is_some() && !new.is_empty() && new.iter().all(|message| all.contains(message))
    };
    let opens = listed.is_some() && all.iter().all(|message| message.role != USER);
    if !repeats(&question, &all)
        && (opens || listed.is_none() || !(answers.is_empty() || repeats(&answers, &all)))
    {
        let after_system = all.iter().take_while(|message| message.role == SYSTEM).count();
        let at = if opens { after_system } else { all.len() };
        all.splice(at..at, question);
        sources.into_iter().for_each(|field| _ = field.take());
    }
    if listed.is_none() || all.last().is_some_and(|last| last.role != ASSISTANT) {
        completion.map(Field::take);
        all.extend(answers);
    }
    if let Some(field) = fields.first_non_blank(SYSTEM_KEYS) {
        // Gemini wraps the parts of its system instruction in an object.
        let value = field.take();
        let system = ChatMessage::new(
            SYSTEM,
            &messages::text(field.name, value.get("parts").unwrap_or(value), report)?,
        );
        if all.first() != Some(&system) {
            all.insert(0, system);
        }
    }
    let tools = fields
        .first_non_blank(&["tools", "functions"])
        .map(|field| messages::tools(field.take()))
        .transpose()?;
    Ok(Chat { messages: all, tools: tools.unwrap_or_default() })
}

/// Returns the messages of the question and the fields that they come from. `stands_alone` is true
/// if the example has no list of messages.
fn question<'f, 'a>(
    fields: &'f Fields<'a>,
    stands_alone: bool,
    report: &mut DataReport,
) -> Result<(Vec<ChatMessage>, Vec<&'f Field<'a>>)> {
    let is_filled = |field: &&Field<'_>| !field.value.is_blank();
    let mut sources: Vec<&Field<'a>> = fields.all(PROMPT_KEYS).filter(is_filled).collect();
    if sources.is_empty() && stands_alone && fields.first_non_blank(&["input"]).is_none() {
        sources.extend(fields.first_non_blank(OTHER_PROMPT_KEYS));
    }
    // A `prompt` that contains the instruction is a rendering of the other fields, which must not
    // appear twice.
    let rendering = fields.first_non_blank(&["prompt"]).and_then(|prompt| prompt.value.as_str());
    let is_rendered = |field: &Field<'_>| {
        field.key != "prompt"
            && rendering.zip(field.value.as_str()).is_some_and(|(whole, part)| whole.contains(part))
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
    if question.is_empty()
        && stands_alone
        && fields.all(PROMPT_KEYS).any(|field| field.value.as_str().is_some())
    {
        question.push(ChatMessage::new(USER, ""));
    }
    Ok((question, sources))
}

/// Reads a prompt or a completion, which is a text for `role`, a single message or a list of
/// messages. A prompt may also be an object with such a list.
pub(crate) fn turns(
    role: &'static str,
    field: &Field<'_>,
    report: &mut DataReport,
) -> Result<Vec<ChatMessage>> {
    match messages::in_object(field.value).filter(|_| role == USER).unwrap_or(field.value) {
        list @ Json::List(items) if items.first().is_some_and(is_message) => {
            messages::list(field.name, list, report)
        }
        one if is_message(one) => {
            messages::list(field.name, &Json::List(vec![one.clone()]), report)
        }
        value => Ok(vec![ChatMessage::new(role, &messages::text(field.name, value, report)?)]),
    }
}

/// Ends the chat with its last answer, because later messages cannot affect the loss.
pub(crate) fn finish(
    mut chat: Chat,
    position: ExamplePosition,
    report: &mut DataReport,
) -> Result<Outcome> {
    let count = chat.messages.len();
    if count > MESSAGES_MAX {
        return Err(TextError::new(format!(
            "the chat has {count} messages, but at most {MESSAGES_MAX} are allowed: split it"
        )));
    }
    match chat.messages.iter().rposition(ChatMessage::is_target) {
        None => Ok(Err(NO_ANSWER)),
        Some(0) => Ok(Err(NO_QUESTION)),
        Some(last) => {
            if last + 1 < count {
                report.shortened.add(position);
                chat.messages.truncate(last + 1);
            }
            if chat.messages.iter().any(ChatMessage::is_empty) {
                report.with_empty_message.add(position);
            }
            Ok(Ok(Passage::Chat(chat)))
        }
    }
}
