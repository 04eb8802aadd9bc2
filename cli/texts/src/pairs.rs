//! Reads a preference pair, which is a prompt with a chosen and a rejected answer.
//!
//! An answer is a text, a message, a chat or a transcript of Anthropic's HH data. One that has a user's
//! message contains its own prompt. Otherwise the prompt is read from the other fields, as in any other
//! example, and two texts without any prompt share their common beginning. Without a field for the
//! chosen answer, the example's ordinary answer is the chosen one.

use crate::{
    conversation::merge_repeated_roles,
    error::{ExamplePosition, Result, TextError, quoted},
    fields::{Field, Fields},
    formats::{self, CHOSEN_KEYS, COMPLETION_KEYS, EMPTY, PROMPT_KEYS, REJECTED_KEYS, TEXT_KEYS},
    json::Json,
    layout::DataLayout,
    messages::{self, decoded, is_message},
    records::{ASSISTANT, Chat, ChatMessage, Passage, SYSTEM, USER},
    report::DataReport,
};

const INCOMPLETE: &str = "without both a chosen and a rejected answer";
const SAME_ANSWERS: &str = "with the same answer twice";
const OTHER_PROMPTS: &str = "with different prompts in its two chats";
/// The texts that begin a turn in Anthropic's HH data, and their roles.
const SPEAKERS: [(&str, &str); 2] = [("\n\nHuman:", USER), ("\n\nAssistant:", ASSISTANT)];

/// Whether an example has the fields of a pair.
pub(crate) fn is_pair(fields: &Fields<'_>) -> bool {
    if fields.has(CHOSEN_KEYS) {
        return fields.has(REJECTED_KEYS);
    }
    // Beside an ordinary answer, `rejected` may also be a flag that describes the example.
    fields.first_non_blank(REJECTED_KEYS).is_some_and(|field| messages::flag(field.value).is_none())
        && (fields.has(COMPLETION_KEYS) || formats::message_list(fields).is_some())
}

/// Whether an example is a pair, and has no other answer that supervised fine-tuning would use.
pub(crate) fn has_only_pair(fields: &Fields<'_>) -> bool {
    let ends_with_answer = |field: &Field<'_>| {
        let listed = messages::list(field.name, field.value, &mut DataReport::default());
        listed.is_ok_and(|listed| listed.last().is_some_and(|last| last.role == ASSISTANT))
    };
    fields.has(CHOSEN_KEYS)
        && fields.has(REJECTED_KEYS)
        && [COMPLETION_KEYS, TEXT_KEYS].iter().all(|keys| fields.first_non_blank(keys).is_none())
        && !formats::message_list(fields).is_some_and(ends_with_answer)
}

/// Whether a chat has a user's message that is not empty.
pub(crate) fn has_question(chat: &Chat) -> bool {
    chat.messages.iter().any(|message| message.role == USER && !message.is_empty())
}

/// Returns the chosen and the rejected example. In two chats, the messages before the first difference
/// are masked. If the pair is unusable, the reason is added to `report` and the result is `None`.
pub(crate) fn read(
    example: &Json,
    layout: &DataLayout,
    position: ExamplePosition,
    report: &mut DataReport,
) -> Result<Option<[Passage; 2]>> {
    let outcome = match layout.fields(example) {
        Some(fields) if !fields.is_blank() => of_fields(fields, layout.is_raw, position, report)?,
        None if !example.is_blank() => Err(INCOMPLETE),
        _ => Err(EMPTY),
    };
    Ok(outcome.map_err(|reason| report.leave_out(reason, position)).ok())
}

fn of_fields(
    mut fields: Fields<'_>,
    is_raw: bool,
    position: ExamplePosition,
    report: &mut DataReport,
) -> Result<std::result::Result<[Passage; 2], &'static str>> {
    let has_chosen = fields.has(CHOSEN_KEYS);
    fields.hide(|_, key| has_chosen && COMPLETION_KEYS.contains(&key));
    let is_answer = |field: &&Field<'_>| has_chosen || !matches!(field.value, Json::Bool(_));
    let Some(rejected) = fields.first_non_blank(REJECTED_KEYS).filter(is_answer) else {
        return Ok(Err(INCOMPLETE));
    };
    let mut context = ordinary_chat(&fields, report)?;
    let prompt_length = context.prompt().len();
    let ordinary_answer = context.messages.split_off(prompt_length);
    let chosen = match fields.first_non_blank(CHOSEN_KEYS) {
        Some(chosen) => answer(&context, chosen, is_raw, report)?,
        None if has_chosen || ordinary_answer.is_empty() => return Ok(Err(INCOMPLETE)),
        None => Chat { messages: ordinary_answer, tools: Vec::new() },
    };
    let [mut chosen_chat, mut rejected_chat] =
        [chosen, answer(&context, rejected, is_raw, report)?].map(|own| joined(&context, own));
    if !is_raw {
        split_transcript(&mut chosen_chat);
        split_transcript(&mut rejected_chat);
    }
    let same = chosen_chat
        .messages
        .iter()
        .zip(&rejected_chat.messages)
        .take_while(|(a, b)| a == b)
        .count();
    let roles =
        [&chosen_chat, &rejected_chat].map(|chat| chat.messages.get(same).map(|of| of.role));
    let pair = match roles {
        [None, _] | [_, None] => return Ok(Err(SAME_ANSWERS)),
        [Some(ASSISTANT), Some(ASSISTANT)] if same == 0 => [chosen_chat, rejected_chat]
            .map(|mut chat| Passage::Text(chat.messages.remove(0).content)),
        [Some(ASSISTANT), Some(ASSISTANT)] => {
            if !is_raw && chosen_chat.messages[same].content.starts_with(' ') {
                report.note(
                    "Some answers begin with a space. If they continue their prompts, train them \
                     without the chat template by adding --raw.",
                );
            }
            for chat in [&mut chosen_chat, &mut rejected_chat] {
                (0..)
                    .zip(&mut chat.messages)
                    .for_each(|(index, message)| message.masked = index < same);
            }
            // A pair without a question is reported as a whole, and not for its empty message.
            let mut discarded = DataReport::default();
            let remarks = if has_question(&chosen_chat) { &mut *report } else { &mut discarded };
            match [
                formats::finish(chosen_chat, position, remarks)?,
                formats::finish(rejected_chat, position, remarks)?,
            ] {
                [Ok(chosen), Ok(rejected)] => [chosen, rejected],
                _ => return Ok(Err(INCOMPLETE)),
            }
        }
        _ => return Ok(Err(OTHER_PROMPTS)),
    };
    fields.report(report);
    Ok(Ok(pair))
}

/// Returns the chat in the fields other than the chosen and the rejected answer.
fn ordinary_chat(fields: &Fields<'_>, report: &mut DataReport) -> Result<Chat> {
    // OpenAI's format has the messages and the tools in an object.
    let nested =
        fields.first_non_blank(&["input"]).filter(|input| input.value.get("messages").is_some());
    let nested = nested.and_then(|input| Fields::of(input.take()));
    let fields = nested.as_ref().unwrap_or(fields);
    formats::chat(fields, formats::message_list(fields), report)
}

/// Returns the messages of one answer, which may include its prompt.
fn answer(
    context: &Chat,
    field: &Field<'_>,
    is_raw: bool,
    report: &mut DataReport,
) -> Result<Chat> {
    let of_messages = |messages: Vec<ChatMessage>| Chat { messages, tools: Vec::new() };
    let written = field.take();
    if !is_raw && let Some(turns) = written.as_str().and_then(transcript) {
        return Ok(of_messages(turns));
    }
    // A table holds a structure as text.
    let structure = decoded(written);
    let value = response_message(&structure).unwrap_or(&*structure);
    if is_message(value) {
        return messages::list(field.name, &Json::List(vec![value.clone()]), report)
            .map(of_messages);
    }
    // After a prompt, a structure with a question and an answer may be the reply that is wanted.
    let needs_prompt = !has_question(context);
    if let Some(inner) = Fields::of(value)
        && (messages::in_object(value).is_some()
            || needs_prompt && inner.has(PROMPT_KEYS) && inner.has(COMPLETION_KEYS))
    {
        let chat = formats::chat(&inner, formats::message_list(&inner), report)?;
        inner.report_unused(Some(field.name), &mut report.unread);
        return Ok(chat);
    }
    match value {
        Json::List(items) if items.first().is_some_and(is_message) => {
            return messages::list(field.name, value, report).map(of_messages);
        }
        Json::List(items) if needs_prompt && !items.is_empty() => {
            if let Ok(turns) = messages::list(field.name, value, report) {
                return Ok(of_messages(turns));
            }
        }
        Json::String(text) if text.starts_with("[{'") && text.contains("'role': ") => {
            return Err(TextError::new(format!(
                "`{}` begins like a list of messages that Python has printed, but cannot be read \
                 as one: save the data as JSON Lines or Parquet",
                quoted(field.name)
            )));
        }
        _ => {}
    }
    let content = match written {
        Json::Object(entries) if entries.len() == 1 => written.get("content").unwrap_or(written),
        _ => written,
    };
    let text = messages::text(field.name, content, report)?;
    Ok(of_messages(vec![ChatMessage::new(ASSISTANT, &text)]))
}

/// Returns the message in a response of OpenAI's API, or in one of its choices.
fn response_message(value: &Json) -> Option<&Json> {
    let choice = match value.get("choices") {
        Some(Json::List(choices)) => choices.first()?,
        _ => value,
    };
    choice.get("message").filter(|message| is_message(message))
}

/// Returns the whole chat that ends with an answer. An answer with its own prompt takes only the system
/// message from the context.
fn joined(context: &Chat, own: Chat) -> Chat {
    let first = own.messages.first().map(|message| message.role);
    let is_whole =
        own.messages.iter().any(|message| message.role == USER) && first != Some(ASSISTANT);
    let precedes =
        |message: &&ChatMessage| !is_whole || message.role == SYSTEM && first != Some(SYSTEM);
    let mut messages: Vec<_> = context.messages.iter().take_while(precedes).cloned().collect();
    messages.extend(own.messages);
    Chat { messages, tools: if own.tools.is_empty() { context.tools.clone() } else { own.tools } }
}

/// If a chat's only question begins a transcript, reads the answer as the rest of that transcript. The
/// result then does not depend on where the data set has cut the two apart.
fn split_transcript(chat: &mut Chat) {
    let start = chat.messages.iter().take_while(|message| message.role == SYSTEM).count();
    let [question, answer] = &chat.messages[start..] else { return };
    if question.role != USER || answer.role != ASSISTANT || !answer.tool_calls.is_empty() {
        return;
    }
    let [(human, _), (assistant, _)] = SPEAKERS;
    let (question, answer) = (&question.content, &answer.content);
    let text = if question.rfind(assistant) > question.rfind(human) {
        format!("{question}{answer}")
    } else {
        let answer = answer.trim_start();
        let answer = answer.strip_prefix(assistant.trim_start()).unwrap_or(answer);
        format!("{question}{assistant}{answer}")
    };
    if let Some(turns) = transcript(&text) {
        chat.messages.truncate(start);
        chat.messages.extend(turns);
    }
}

/// Splits a transcript of Anthropic's HH data into messages, or returns `None` for any other text.
fn transcript(text: &str) -> Option<Vec<ChatMessage>> {
    // Spreadsheets and some converters drop the line breaks at the beginning.
    let text = format!("\n\n{}", text.trim_start());
    if !text.starts_with(SPEAKERS[0].0) || !text.contains(SPEAKERS[1].0) {
        return None;
    }
    let starts = SPEAKERS.iter().flat_map(|(mark, role)| {
        text.match_indices(mark).map(|(start, mark)| (start, start + mark.len(), *role))
    });
    let mut starts: Vec<_> = starts.collect();
    starts.sort_unstable();
    let ends = starts.iter().skip(1).map(|(start, ..)| *start).chain([text.len()]);
    let turns = starts
        .iter()
        .zip(ends)
        .map(|((_, start, role), end)| ChatMessage::new(role, text[*start..end].trim()));
    Some(merge_repeated_roles(turns.collect()))
}
