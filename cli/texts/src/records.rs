//! Training examples as texts and chats, each with its position in the data file.
//! [`crate::datafile`] reads them from JSON and tables.

use crate::{error::ExamplePosition, json::Json};

pub const SYSTEM: &str = "system";
pub const USER: &str = "user";
pub const ASSISTANT: &str = "assistant";
pub const TOOL: &str = "tool";
/// The explanation with which an image, audio or video part of a message is refused.
pub const MEDIA_REFUSAL: &str = "MatrixAI runs only the text model, also of a multimodal model. \
                                 Remove the image, audio or video, or describe it in text";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChatMessage {
    /// The role of the message's author: [`SYSTEM`], [`USER`], [`ASSISTANT`] or [`TOOL`].
    pub role: &'static str,
    pub content: String,
    /// Whether the message has loss weight 0, so that an answer serves only as context.
    pub(crate) masked: bool,
    /// The tool calls of an answer, in the format that `transformers` documents for chat templates.
    pub(crate) tool_calls: Vec<Json>,
    /// The `name` and `tool_call_id` of a tool's result, or the `reasoning_content` of an answer.
    pub(crate) further_fields: Vec<(&'static str, String)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Chat {
    pub messages: Vec<ChatMessage>,
    /// The definitions of the tools that the model may call.
    pub(crate) tools: Vec<Json>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Passage {
    /// Plain text, which is split into several examples if it exceeds the sequence length.
    Prose(String),
    /// A single text that is one training example, all of whose tokens contribute to the loss.
    Text(String),
    /// A single example in which only the answers contribute to the loss. Its last message is an
    /// answer.
    Chat(Chat),
    /// A single example without a chat template, in which only the answer contributes to the loss.
    Continuation { prompt: String, answer: String },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextRecord {
    /// The position at which the training record starts in its data file.
    pub position: ExamplePosition,
    pub passage: Passage,
}

impl ChatMessage {
    #[must_use]
    pub fn new(role: &'static str, content: &str) -> Self {
        Self {
            role,
            content: content.to_owned(),
            masked: false,
            tool_calls: Vec::new(),
            further_fields: Vec::new(),
        }
    }

    /// Whether the message is an answer that the model should learn.
    pub(crate) fn is_target(&self) -> bool {
        self.role == ASSISTANT && !self.masked && !self.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.content.trim().is_empty() && self.tool_calls.is_empty()
    }
}

impl Chat {
    /// Returns the messages before the chat's final answer.
    #[must_use]
    pub fn prompt(&self) -> &[ChatMessage] {
        let last = self.messages.iter().rposition(|message| message.role != ASSISTANT);
        &self.messages[..last.map_or(0, |last| last + 1)]
    }
}

impl TextRecord {
    #[must_use]
    pub const fn is_chat(&self) -> bool {
        matches!(self.passage, Passage::Chat(_))
    }
}

/// Whether a content part of this type, such as `image_url` or `input_audio`, is not text but a medium.
#[must_use]
pub fn is_media(kind: &str) -> bool {
    ["image", "audio", "video"].iter().any(|medium| kind.contains(medium))
}

/// Splits a text into one record per paragraph, or one per line if it has no blank lines.
#[must_use]
pub fn split_prose(text: &str) -> Vec<TextRecord> {
    let by_line = !text.trim().lines().any(|line| line.trim().is_empty());
    let (mut records, mut open) = (Vec::new(), false);
    for (line, text) in (1..).zip(text.lines()) {
        let blank = text.trim().is_empty();
        match records.last_mut() {
            _ if blank => {}
            Some(TextRecord { passage: Passage::Prose(paragraph), .. }) if open => {
                paragraph.extend(["\n", text])
            }
            _ => records.push(TextRecord {
                position: ExamplePosition::Line(line),
                passage: Passage::Prose(text.to_owned()),
            }),
        }
        open = !blank && !by_line;
    }
    records
}
