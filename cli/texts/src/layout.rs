//! The user's choices for reading training data: the columns that hold the parts of an example, and
//! whether prompts are continued as plain text.

use crate::{
    content::DataContent,
    correct_answers::{ANSWER_KEYS, REWARD_MODEL_KEYS},
    error::{Result, TextError, quoted},
    fields::{Fields, normalise_key},
    formats::{self, CHOSEN_KEYS, COMPLETION_KEYS, CONTEXT_KEYS, REJECTED_KEYS, SYSTEM_KEYS},
    header::is_same_name,
    json::Json,
    records::{ASSISTANT, ChatMessage, Passage, USER},
    report::{DataReport, Names},
};

/// The fields for which a column can be named. Each is also a key that the readers know.
const FIELDS: [&str; 8] =
    ["prompt", "answer", "chosen", "rejected", "system", "context", "messages", "text"];

/// The way in which the examples of a data file are read. The default recognises the columns by their
/// names, and formats prompts with the chat template.
#[derive(Debug, Clone, Default)]
pub struct DataLayout {
    /// Each of [`FIELDS`] that the user has assigned, with the name of its column.
    columns: Vec<(&'static str, String)>,
    /// Whether an answer continues its prompt as plain text, without a chat template.
    pub is_raw: bool,
}

impl DataLayout {
    /// Creates a layout from pairs of a field, such as `prompt`, and the name of its column.
    ///
    /// # Errors
    /// Fails if a field is unknown, or if a field or a column occurs twice.
    pub fn new(named: &[(String, String)], is_raw: bool) -> Result<Self> {
        let mut columns: Vec<(&'static str, String)> = Vec::new();
        for (field, name) in named {
            let key = normalise_key(field);
            let key = if ["completion", "response"].contains(&key.as_str()) {
                "answer"
            } else {
                key.as_str()
            };
            let Some(known) = FIELDS.into_iter().find(|known| *known == key) else {
                return Err(TextError::new(format!(
                    "--column takes FIELD=NAME, and the field `{}` is not one of {}",
                    quoted(field),
                    FIELDS.join(", ")
                )));
            };
            if columns.iter().any(|(other, column)| *other == known || column == name) {
                return Err(TextError::new(format!(
                    "--column {known}={} repeats a field or a column: name each of them once",
                    quoted(name)
                )));
            }
            columns.push((known, name.clone()));
        }
        Ok(Self { columns, is_raw })
    }

    /// Returns a text as a table or as JSON if the named columns show that it is one.
    ///
    /// # Errors
    /// Fails like [`DataContent::detect`].
    pub fn recognise(&self, content: DataContent) -> Result<DataContent> {
        match (content, self.header_column()) {
            (DataContent::Text(text), column @ Some(_)) => DataContent::detect(text, "", column),
            (content, _) => Ok(content),
        }
    }

    /// Checks that each named column occurs in some example.
    ///
    /// # Errors
    /// Names the missing column and those that exist, or the line or row that is malformed.
    pub fn check(&self, content: &DataContent) -> Result<()> {
        if self.columns.is_empty() {
            return Ok(());
        }
        let mut missing: Vec<&str> = self.columns.iter().map(|(_, name)| name.as_str()).collect();
        let (mut found, mut report) = (Names::default(), DataReport::default());
        let read =
            content.for_each_example(self.header_column(), &mut report, &mut |example, _, _| {
                let fields = Fields::of(example);
                for field in fields.iter().flat_map(Fields::iter) {
                    missing.retain(|name| !is_same_name(field.name, name));
                    found.add(field.name);
                }
                // The error ends the reading.
                if missing.is_empty() { Err(TextError::new("")) } else { Ok(()) }
            });
        let Some(name) = missing.first() else { return Ok(()) };
        read?;
        let remedy = match found.is_empty() {
            true => "the data has no columns, so remove --column".to_owned(),
            false => format!("give --column one of these: {found}"),
        };
        Err(TextError::new(format!("there is no column `{}`; {remedy}", quoted(name))))
    }

    /// Returns a name by which the header of a table can be found.
    pub(crate) fn header_column(&self) -> Option<&str> {
        self.columns.first().map(|(_, name)| name.as_str())
    }

    /// Returns the fields of an example, or `None` if it is not an object. A named column takes the
    /// place of all others with its meaning, and keeps its own name in reports.
    pub(crate) fn fields<'a>(&self, example: &'a Json) -> Option<Fields<'a>> {
        let mut fields = Fields::of(example)?;
        let mut named: Vec<(usize, &str)> = Vec::new();
        for (field, name) in &self.columns {
            let exact = fields.iter().position(|of| of.name == name.as_str());
            let index = exact.or_else(|| fields.iter().position(|of| is_same_name(of.name, name)));
            named.extend(index.map(|index| (index, *field)));
        }
        fields.hide(|_, key| named.iter().any(|(_, field)| replaces(field, key)));
        for (index, field) in named {
            fields.rename(index, field);
        }
        Some(fields)
    }

    /// Returns an example in the form in which it is tokenized.
    pub(crate) fn formatted(&self, passage: Passage) -> Result<Passage> {
        match passage {
            Passage::Chat(chat) if self.is_raw => match chat.messages.as_slice() {
                [
                    ChatMessage { role: USER, content: prompt, .. },
                    ChatMessage { role: ASSISTANT, content: answer, tool_calls, .. },
                ] if chat.tools.is_empty() && tool_calls.is_empty() => {
                    Ok(Passage::Continuation { prompt: prompt.clone(), answer: answer.clone() })
                }
                _ => Err(needs_template()),
            },
            other => Ok(other),
        }
    }
}

/// Returns the error for a chat that has no form as plain text.
pub(crate) fn needs_template() -> TextError {
    TextError::new(
        "a system message, tools or several turns need the chat template: remove --raw, or write \
         the prompt as one text",
    )
}

/// Whether a column that is named for `field` takes the place of one with this normalised name.
fn replaces(field: &str, key: &str) -> bool {
    let is_answer = [COMPLETION_KEYS, ANSWER_KEYS, REWARD_MODEL_KEYS, CHOSEN_KEYS, REJECTED_KEYS]
        .iter()
        .any(|keys| keys.contains(&key));
    match field {
        "prompt" | "messages" => formats::is_prompt_key(key),
        "answer" => is_answer,
        "chosen" => CHOSEN_KEYS.contains(&key),
        "rejected" => REJECTED_KEYS.contains(&key),
        "system" => SYSTEM_KEYS.contains(&key),
        "context" => CONTEXT_KEYS.contains(&key),
        _ => is_answer || formats::is_known_key(key),
    }
}
