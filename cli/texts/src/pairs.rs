//! Reads a preference pair, which is a prompt with a chosen and a rejected answer.
//!
//! An answer is a text, a message, a list of messages or a transcript of Anthropic's HH data. One that
//! has a user's message contains its own prompt. Otherwise the prompt is read from the other fields, as
//! in any other example, and two texts without any prompt share their common beginning.

use crate::{
    conversation::merge_repeated_roles,
    error::{ExamplePosition, Result},
    fields::{Field, Fields},
    formats::{self, CHOSEN_KEYS, COMPLETION_KEYS, EMPTY, REJECTED_KEYS, TEXT_KEYS},
    json::Json,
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
pub(crate) fn is_pair(example: &Json) -> bool {
    Fields::of(example).is_some_and(|fields| fields.has(CHOSEN_KEYS) && fields.has(REJECTED_KEYS))
}

/// Whether an example is a pair, and has no other answer that supervised fine-tuning would use.
pub(crate) fn has_only_pair(example: &Json) -> bool {
    let ends_with_answer = |field: &Field<'_>| {
        let listed = messages::list(field.name, field.value, &mut DataReport::default());
        listed.is_ok_and(|listed| listed.last().is_some_and(|last| last.role == ASSISTANT))
    };
    is_pair(example)
        && Fields::of(example).is_some_and(|fields| {
            [COMPLETION_KEYS, TEXT_KEYS].iter().all(|keys| fields.first_non_blank(keys).is_none())
                && !formats::message_list(&fields).is_some_and(ends_with_answer)
        })
}

/// Returns the chosen and the rejected example. In two chats, the messages before the first difference
/// are masked. If the pair is unusable, the reason is added to `report` and the result is `None`.
pub(crate) fn read(
    example: &Json,
    position: ExamplePosition,
    report: &mut DataReport,
) -> Result<Option<[Passage; 2]>> {
    let outcome = match Fields::of(example) {
        Some(fields) if !fields.is_blank() => of_fields(fields, position, report)?,
        None if !example.is_blank() => Err(INCOMPLETE),
        _ => Err(EMPTY),
    };
    Ok(outcome.map_err(|reason| report.leave_out(reason, position)).ok())
}

fn of_fields(
    mut fields: Fields<'_>,
    position: ExamplePosition,
    report: &mut DataReport,
) -> Result<std::result::Result<[Passage; 2], &'static str>> {
    fields.hide(|_, key| COMPLETION_KEYS.contains(&key));
    let [Some(chosen), Some(rejected)] =
        [CHOSEN_KEYS, REJECTED_KEYS].map(|keys| fields.first_non_blank(keys))
    else {
        return Ok(Err(INCOMPLETE));
    };
    let context = context(&fields, report)?;
    let [mut chosen_chat, mut rejected_chat] =
        [chat(&context, chosen, report)?, chat(&context, rejected, report)?];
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
            for chat in [&mut chosen_chat, &mut rejected_chat] {
                (0..)
                    .zip(&mut chat.messages)
                    .for_each(|(index, message)| message.masked = index < same);
            }
            match [
                formats::finish(chosen_chat, position, report)?,
                formats::finish(rejected_chat, position, report)?,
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

/// Returns the messages that the fields other than the two answers put before those.
fn context(fields: &Fields<'_>, report: &mut DataReport) -> Result<Chat> {
    // OpenAI's format has the messages and the tools in an object.
    let nested =
        fields.first_non_blank(&["input"]).filter(|input| input.value.get("messages").is_some());
    let nested = nested.and_then(|input| Fields::of(input.take()));
    let fields = nested.as_ref().unwrap_or(fields);
    let mut chat = formats::chat(fields, formats::message_list(fields), report)?;
    if let Some(turns) = chat.plain_prompt().and_then(transcript) {
        chat.messages = turns;
    }
    chat.messages.truncate(chat.prompt().len());
    Ok(chat)
}

/// Returns the whole chat that ends with one of the answers.
fn chat(context: &Chat, answer: &Field<'_>, report: &mut DataReport) -> Result<Chat> {
    let value = decoded(answer.take());
    let own = match answer.value.as_str().and_then(transcript) {
        Some(turns) => turns,
        // A table holds ShareGPT's single message as JSON text.
        None if is_message(&value) => {
            messages::list(answer.name, &Json::List(vec![value.into_owned()]), report)?
        }
        None => formats::turns(ASSISTANT, answer, report)?,
    };
    let is_whole = own.iter().any(|message| message.role == USER) && own[0].role != ASSISTANT;
    let precedes =
        |message: &&ChatMessage| !is_whole || message.role == SYSTEM && own[0].role != SYSTEM;
    let mut messages: Vec<_> = context.messages.iter().take_while(precedes).cloned().collect();
    messages.extend(own);
    Ok(Chat { messages, tools: context.tools.clone() })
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
