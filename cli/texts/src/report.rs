//! Records how a data file was read, and which of its parts are not used as written. The plans of
//! trainings and batches show all of this.

use crate::{
    error::{ExamplePosition, quoted},
    records::{ChatMessage, USER},
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum number of positions listed per tally. Further positions are only counted, and names
/// beyond `NAMES_MAX` are only indicated.
const POSITIONS_MAX: usize = 5;
const NAMES_MAX: usize = 64;
/// The maximum numbers of messages that are shown of a prompt, and of characters of each.
const SHOWN_MESSAGES_MAX: usize = 4;
const SHOWN_CHARS_MAX: usize = 200;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DataReport {
    /// The name of the file's format.
    pub format: &'static str,
    /// Fields that are used in some example.
    pub used: Names,
    /// Fields that have a value in some example, but are not used.
    pub unread: Names,
    /// Fields whose lists or objects are read as JSON text.
    pub as_json: Names,
    /// The examples that were skipped because they have nothing to train on, by reason.
    pub left_out: Vec<(&'static str, Tally)>,
    /// The chats whose messages after the last answer were dropped.
    pub shortened: Tally,
    /// Chats in which a message has no content.
    pub with_empty_message: Tally,
    /// Distinct sentences about the reading of the whole file.
    pub notes: Vec<String>,
    /// The beginning of the first prompt or text.
    pub first_prompt: Option<String>,
    /// The correct answers of the first prompt, if a reward compares completions with them.
    pub first_answers: Vec<String>,
}

/// A description of how a data file was read, for a plan, a result and their JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InputSummary {
    /// The name of the file's format, such as `CSV`.
    pub format: String,
    /// The columns or fields that are used, and those that have values but are not read.
    pub columns: Vec<String>,
    pub ignored_columns: Vec<String>,
    /// The first prompt or text. Long messages are shortened, and those of a chat have their roles.
    pub first_prompt: Option<String>,
    /// The beginnings of the first prompt's correct answers, if a reward of GRPO reads them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub first_answers: Vec<String>,
    pub notes: Vec<String>,
}

/// A list of distinct names for the data report, in the order of their first occurrence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    names: Vec<String>,
    has_more: bool,
}

/// A count of training examples, with the positions of the first few in the data file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    count: usize,
    first: Vec<ExamplePosition>,
}

/// The place of a part in the data: the number of lines or rows before it, and the number of its file if there are several.
pub type PartPlace = (usize, Option<usize>);

impl DataReport {
    /// Adds the report on a later part of the data.
    pub fn merge(&mut self, part: &Self, place: PartPlace) {
        self.format = if ["", part.format].contains(&self.format) { part.format } else { "mixed" };
        for (all, names) in [
            (&mut self.used, &part.used),
            (&mut self.unread, &part.unread),
            (&mut self.as_json, &part.as_json),
        ] {
            names.names.iter().for_each(|name| all.add(name));
            all.has_more |= names.has_more;
        }
        for (reason, tally) in &part.left_out {
            let position =
                self.left_out.iter().position(|(known, _)| known == reason).unwrap_or_else(|| {
                    self.left_out.push((reason, Tally::default()));
                    self.left_out.len() - 1
                });
            self.left_out[position].1.merge(tally, place);
        }
        self.shortened.merge(&part.shortened, place);
        self.with_empty_message.merge(&part.with_empty_message, place);
        part.notes.iter().for_each(|note| self.note(note));
    }

    /// Adds a sentence about the reading of the file, unless the report has it already.
    pub fn note(&mut self, sentence: &str) {
        if !self.notes.iter().any(|note| note == sentence) {
            self.notes.push(sentence.to_owned());
        }
    }

    #[must_use]
    pub fn summary(&self) -> InputSummary {
        InputSummary {
            format: self.format.to_owned(),
            columns: self.used.to_list(),
            ignored_columns: self.unread.to_list(),
            first_prompt: self.first_prompt.clone(),
            first_answers: self.first_answers.clone(),
            notes: self.notes.clone(),
        }
    }

    pub(crate) fn leave_out(&mut self, reason: &'static str, position: ExamplePosition) {
        match self.left_out.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, tally)) => tally.add(position),
            None => self.left_out.push((reason, Tally { count: 1, first: vec![position] })),
        }
    }
}

impl InputSummary {
    /// Returns the labels and texts of the lines of a plan. No text can control a terminal.
    #[must_use]
    pub fn lines(&self) -> Vec<(&'static str, String)> {
        let list = |names: &[String]| (!names.is_empty()).then(|| names.join(", "));
        let mut lines = vec![("Format", self.format.clone())];
        lines.extend(list(&self.columns).map(|names| ("Columns", names)));
        lines.extend(list(&self.ignored_columns).map(|names| ("", format!("not read: {names}"))));
        lines.extend(self.notes.iter().map(|note| ("", note.clone())));
        let literal = |text: &String| text.replace('\\', "\\\\").replace('"', "\\\"");
        lines.extend(
            self.first_prompt.iter().map(|of| ("Prompt 1", format!("\"{}\"", literal(of)))),
        );
        let answers: Vec<String> =
            self.first_answers.iter().map(|of| format!("\"{}\"", literal(of))).collect();
        lines.extend((!answers.is_empty()).then(|| ("Answer 1", answers.join(" or "))));
        lines.into_iter().map(|(label, text)| (label, escaped(&text))).collect()
    }
}

impl Names {
    pub(crate) fn to_list(&self) -> Vec<String> {
        self.names.iter().cloned().chain(self.has_more.then(|| "and more".to_owned())).collect()
    }

    pub fn add(&mut self, name: &str) {
        let name = quoted(name);
        if self.names.contains(&name) {
            return;
        }
        if self.names.len() < NAMES_MAX {
            self.names.push(name);
        } else {
            self.has_more = true;
        }
    }

    /// Removes the names that the other list has.
    pub(crate) fn remove(&mut self, others: &Self) {
        self.names.retain(|name| !others.names.contains(name));
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.names.is_empty()
    }
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.names.join(", "), if self.has_more { ", and more" } else { "" })
    }
}

impl Tally {
    pub(crate) fn merge(&mut self, part: &Self, (offset, file): PartPlace) {
        self.count += part.count;
        let room = POSITIONS_MAX.saturating_sub(self.first.len());
        self.first
            .extend(part.first.iter().take(room).map(|position| position.shifted(offset, file)));
    }

    pub(crate) fn add(&mut self, position: ExamplePosition) {
        self.count += 1;
        if self.first.len() < POSITIONS_MAX {
            self.first.push(position);
        }
    }

    #[must_use]
    pub const fn count(&self) -> usize {
        self.count
    }
}

impl fmt::Display for Tally {
    /// Writes the recorded positions of the examples in the data file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let positions: Vec<String> = self.first.iter().map(ExamplePosition::to_string).collect();
        write!(
            f,
            "{}{}",
            positions.join(", "),
            if self.count > self.first.len() { ", …" } else { "" }
        )
    }
}

/// Returns the beginning of a text.
pub(crate) fn excerpt(text: &str) -> String {
    let end = text.char_indices().nth(SHOWN_CHARS_MAX);
    end.map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// Returns a prompt for display: a user's only message, or the last messages with their roles.
pub(crate) fn transcript(messages: &[ChatMessage]) -> String {
    if let [ChatMessage { role: USER, content, .. }] = messages {
        return excerpt(content);
    }
    let omitted = messages.len().saturating_sub(SHOWN_MESSAGES_MAX);
    let shown =
        messages[omitted..].iter().map(|of| format!("{}: {}", of.role, excerpt(&of.content)));
    (omitted > 0).then(|| "…".to_owned()).into_iter().chain(shown).collect::<Vec<_>>().join("\n")
}

/// Replaces control characters, line separators and bidirectional overrides by escape sequences.
fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}
