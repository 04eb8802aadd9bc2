//! Finds the correct answers of a prompt of reinforcement learning, in the columns and structures that
//! public data sets use.

use crate::{
    error::{Result, TextError, quoted},
    fields::Fields,
    formats::{self, COMPLETION_KEYS},
    json::{Json, Style},
    messages::{self, decoded, is_message},
    records::ASSISTANT,
    report::DataReport,
};

/// The fields that hold a prompt's correct answers, which take precedence over [`COMPLETION_KEYS`].
pub(crate) const ANSWER_KEYS: &[&str] =
    &["answer", "answers", "groundtruth", "finalanswer", "expected", "label"];
/// The object in which verl's data sets keep the ground truth.
pub(crate) const REWARD_MODEL_KEYS: &[&str] = &["rewardmodel"];
/// Further fields of an object that hold the answer, as in TriviaQA and SQuAD.
const VALUE_KEYS: &[&str] = &["value", "text"];
/// The fields in which a text may be an encoded structure, as it must be in a table. In other fields,
/// such a text is itself the reply that is wanted.
const STRUCTURE_KEYS: &[&str] = &["answers", "groundtruth", "targets", "aliases"];

/// Returns the correct answers of a row, and marks their field as used.
///
/// # Errors
/// Fails if the answer is a structure in which no answer can be found.
pub(crate) fn of_row(fields: &Fields<'_>) -> Result<Vec<String>> {
    if let Some(field) = fields.first_non_blank(ANSWER_KEYS) {
        return of_value(field.name, &field.key, field.take());
    }
    if let Some(field) = fields.first_non_blank(REWARD_MODEL_KEYS)
        && let Some(truth) = decoded(field.value).get("ground_truth")
    {
        field.take();
        return of_value(&format!("{}.ground_truth", field.name), "groundtruth", truth);
    }
    if let Some(field) = fields.first_non_blank(COMPLETION_KEYS) {
        return of_value(field.name, &field.key, field.take());
    }
    formats::message_list(fields).map_or(Ok(Vec::new()), |of| last_answer(of.name, of.value))
}

/// Returns the answers in a value. `name` is its path for messages, and `key` its normalised name.
fn of_value(name: &str, key: &str, value: &Json) -> Result<Vec<String>> {
    match value {
        _ if value.is_blank() => Ok(Vec::new()),
        Json::String(text) => {
            let structure = decoded(value);
            let is_encoded = match &*structure {
                // A text such as `[1, 2]` is more often an interval than two answers.
                Json::List(items) => {
                    key == "answers" || items.iter().all(|item| item.as_str().is_some())
                }
                other => Fields::of(other).is_some_and(|fields| has_answer(&fields)),
            };
            if is_encoded && STRUCTURE_KEYS.contains(&key) {
                of_value(name, key, &structure)
            } else {
                Ok(vec![text.clone()])
            }
        }
        Json::List(items) if items.first().is_some_and(is_message) => last_answer(name, value),
        // Several inner lists are the rows of a matrix or the parts of an answer, not alternatives.
        Json::List(items) if items.len() > 1 && matches!(items[0], Json::List(_)) => {
            Err(not_understood(name))
        }
        Json::List(items) => {
            let mut answers = Vec::new();
            for item in items {
                answers.extend(of_value(name, "", item)?);
            }
            Ok(answers)
        }
        Json::Object(_) if is_message(value) => last_answer(name, &Json::List(vec![value.clone()])),
        Json::Object(_) => {
            let fields =
                Fields::of(value).filter(has_answer).ok_or_else(|| not_understood(name))?;
            let main = [ANSWER_KEYS, COMPLETION_KEYS, VALUE_KEYS]
                .iter()
                .find_map(|keys| fields.first_non_blank(keys));
            let mut answers = Vec::new();
            for field in main.into_iter().chain(fields.first_non_blank(&["aliases"])) {
                let path = format!("{name}.{}", field.name);
                answers.extend(of_value(&path, &field.key, field.value)?);
            }
            Ok(answers)
        }
        Json::Null | Json::Bool(_) | Json::Number(_) => Ok(vec![value.to_text(&Style::default())]),
    }
}

fn has_answer(fields: &Fields<'_>) -> bool {
    [ANSWER_KEYS, COMPLETION_KEYS, VALUE_KEYS].iter().any(|keys| fields.has(keys))
}

/// Returns the last message of a chat if it is an answer.
fn last_answer(name: &str, chat: &Json) -> Result<Vec<String>> {
    let last = messages::list(name, chat, &mut DataReport::default())?.pop();
    let answer = last.filter(|last| last.role == ASSISTANT && !last.content.trim().is_empty());
    Ok(answer.map(|answer| answer.content).into_iter().collect())
}

fn not_understood(name: &str) -> TextError {
    TextError::new(format!(
        "`{}` is a structure in which no correct answer can be found: store the answer as a text or \
         a list of texts, or name another column with --column answer=NAME",
        quoted(name)
    ))
}
