//! Splits an output in Harmony, the format of gpt-oss.
//!
//! The output is a sequence of messages such as
//! `<|start|>assistant<|channel|>commentary to=functions.f <|constrain|>json<|message|>{}<|end|>`.
//! The prompt has already written the first `<|start|>assistant`. A message with a recipient is a
//! call on any channel, the channel `analysis` holds reasoning, and all other text is the answer.

use super::trimmer::ReasoningTrimmer;
use crate::{
    output_format::{HARMONY_CHANNEL, HARMONY_CONSTRAIN, HARMONY_MESSAGE, OutputFormat},
    reasoning::SplitText,
    records::ASSISTANT,
    tool_calls::ToolCall,
};
use std::mem;

#[derive(Clone, Debug, Default)]
pub(super) struct HarmonySplitter {
    place: HarmonyPlace,
    /// The text of the current header, with a space in place of each marker.
    header: String,
    has_channel: bool,
    reasoning: ReasoningTrimmer,
    has_answer: bool,
    /// Whether the answer has text from an earlier message, and none from the current one.
    needs_gap: bool,
    calls: Vec<ToolCall>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum HarmonyPlace {
    #[default]
    Header,
    Reasoning,
    Answer,
    Call,
}

impl HarmonySplitter {
    pub(super) fn is_reasoning(&self) -> bool {
        self.place == HarmonyPlace::Reasoning
    }

    /// Appends a token's decoded text. `added` is the token's own text if it is an added token.
    pub(super) fn push(&mut self, text: &str, added: Option<&str>) -> SplitText {
        let marker = added.filter(|token| OutputFormat::Harmony.is_framing(token));
        let Some(marker) = marker else { return self.push_text(text) };
        let mut split = self.push_text(text.strip_suffix(marker).unwrap_or(text));
        match (marker, self.place) {
            (HARMONY_MESSAGE, HarmonyPlace::Header) => self.begin_body(),
            (HARMONY_CHANNEL | HARMONY_CONSTRAIN, HarmonyPlace::Header) => self.header.push(' '),
            (HARMONY_MESSAGE | HARMONY_CONSTRAIN, _) => {}
            // A new channel also ends a message, because models sometimes omit `<|end|>`.
            _ => split.append(&self.end_message()),
        }
        self.has_channel |= marker == HARMONY_CHANNEL;
        split
    }

    pub(super) fn finish(&mut self) -> (SplitText, Vec<ToolCall>) {
        (self.end_message(), mem::take(&mut self.calls))
    }

    fn recipient(&self) -> Option<&str> {
        let mut names = self.header.split_whitespace().filter_map(|word| word.strip_prefix("to="));
        names.find(|name| *name != ASSISTANT)
    }

    fn begin_body(&mut self) {
        self.place = if let Some(name) = self.recipient().map(str::to_owned) {
            self.calls.push(ToolCall { name, arguments: String::new() });
            HarmonyPlace::Call
        } else if self.header.split_whitespace().any(|word| word.starts_with("analysis")) {
            HarmonyPlace::Reasoning
        } else {
            HarmonyPlace::Answer
        };
    }

    fn end_message(&mut self) -> SplitText {
        let mut split = SplitText::default();
        // A model may answer without any header, so that its text has been taken for one.
        if self.place == HarmonyPlace::Header && !self.has_channel && self.recipient().is_none() {
            let header = mem::take(&mut self.header);
            self.place = HarmonyPlace::Answer;
            split = self.push_text(header.strip_prefix(ASSISTANT).unwrap_or(&header).trim());
        }
        self.header.clear();
        self.reasoning.end_block();
        (self.place, self.has_channel) = (HarmonyPlace::Header, false);
        self.needs_gap = self.has_answer;
        split
    }

    fn push_text(&mut self, text: &str) -> SplitText {
        let mut split = SplitText::default();
        match (self.place, self.calls.last_mut()) {
            _ if text.is_empty() => {}
            (HarmonyPlace::Header, _) => self.header.push_str(text),
            // The streams of all APIs have their reasoning before the answer.
            (HarmonyPlace::Reasoning, _) if self.has_answer => {}
            (HarmonyPlace::Reasoning, _) => split.reasoning = self.reasoning.push(text),
            (HarmonyPlace::Call, Some(call)) => call.arguments.push_str(text),
            (HarmonyPlace::Answer | HarmonyPlace::Call, _) => {
                let gap = if mem::take(&mut self.needs_gap) { "\n\n" } else { "" };
                (split.answer, self.has_answer) = (format!("{gap}{text}"), true);
            }
        }
        split
    }
}
