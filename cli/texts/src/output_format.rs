//! The formats in which dedicated tokens mark a model's reasoning and calls, as data.
//!
//! A marker is recognised only as a token. The same characters in ordinary tokens are text, so a
//! model can write about its own format. `<think>` is not such a format, because some models spell
//! it with several tokens: see [`crate::reasoning`].

use crate::reasoning::ReasoningPhase;

pub const GEMMA_CALL_OPEN: &str = "<|tool_call>";
pub const GEMMA_CALL_CLOSE: &str = "<tool_call|>";
/// The delimiter on both sides of a string in Gemma 4's calls.
pub const GEMMA_QUOTE: &str = "<|\"|>";
/// The token with which Gemma 4 ends its calls and waits for their results.
pub const GEMMA_RESPONSE: &str = "<|tool_response>";
pub const HARMONY_START: &str = "<|start|>";
pub const HARMONY_CHANNEL: &str = "<|channel|>";
pub const HARMONY_CONSTRAIN: &str = "<|constrain|>";
pub const HARMONY_MESSAGE: &str = "<|message|>";
/// The token that ends one of Harmony's messages, but not the output.
pub const HARMONY_END: &str = "<|end|>";
pub const HARMONY_CALL: &str = "<|call|>";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputFormat {
    /// Magistral and Ministral 3 write `[THINK]…[/THINK]` before the answer.
    Mistral,
    /// Gemma 4 writes `<|channel>thought…<channel|>` before the answer.
    Gemma,
    /// gpt-oss writes a sequence of messages, each with a header that names its channel.
    Harmony,
}

/// The tokens of an [`OutputFormat`].
#[derive(Debug)]
pub struct FormatMarkers {
    /// The tokens around the reasoning, or around the channel in Harmony's header.
    pub open: &'static str,
    pub close: &'static str,
    /// The text that follows `open`, and is not a part of the reasoning.
    pub label: &'static str,
    /// The tokens that the parser of calls receives as text. The first one begins a call.
    pub calls: &'static [&'static str],
    /// The further tokens that only structure the output.
    pub framing: &'static [&'static str],
    /// The tokens that end the output, although a model's files may not list them.
    pub ends: &'static [&'static str],
    /// The text that is appended to the prompt to skip the reasoning. It is empty if the template
    /// has a switch of its own.
    pub skip: &'static str,
}

const MISTRAL: FormatMarkers = FormatMarkers {
    open: "[THINK]",
    close: "[/THINK]",
    label: "",
    calls: &["[TOOL_CALLS]"],
    framing: &[],
    ends: &[],
    skip: "[THINK][/THINK]",
};
const GEMMA: FormatMarkers = FormatMarkers {
    open: "<|channel>",
    close: "<channel|>",
    label: "thought\n",
    calls: &[GEMMA_CALL_OPEN, GEMMA_CALL_CLOSE, GEMMA_QUOTE],
    framing: &[],
    ends: &["<turn|>", GEMMA_RESPONSE],
    skip: "",
};
const HARMONY: FormatMarkers = FormatMarkers {
    open: HARMONY_CHANNEL,
    close: HARMONY_MESSAGE,
    label: "",
    calls: &[],
    framing: &[HARMONY_START, HARMONY_END, HARMONY_CONSTRAIN],
    ends: &["<|return|>", HARMONY_CALL],
    skip: "<|channel|>analysis<|message|><|end|><|start|>assistant",
};

impl OutputFormat {
    /// Returns the format that a chat template writes, if the vocabulary has that format's tokens.
    pub(crate) fn detect(template: &str, is_token: impl Fn(&str) -> bool) -> Option<Self> {
        [Self::Harmony, Self::Gemma, Self::Mistral].into_iter().find(|format| {
            let FormatMarkers { open, close, .. } = format.markers();
            let has_framing = *format != Self::Harmony || is_token(HARMONY_END);
            has_framing && [open, close].iter().all(|of| template.contains(**of) && is_token(of))
        })
    }

    #[must_use]
    pub const fn markers(self) -> &'static FormatMarkers {
        match self {
            Self::Mistral => &MISTRAL,
            Self::Gemma => &GEMMA,
            Self::Harmony => &HARMONY,
        }
    }

    /// Whether the token with this text structures the output, and is not a part of any call.
    #[must_use]
    pub fn is_framing(self, token: &str) -> bool {
        let markers = self.markers();
        [markers.open, markers.close].contains(&token) || markers.framing.contains(&token)
    }

    /// Returns the phase in which a model begins after its prompt. If reasoning is switched off, the
    /// prompt is extended so that the model's reasoning has already ended.
    pub(crate) fn begin_answer(self, is_off: bool, prompt: &mut String) -> ReasoningPhase {
        let markers = self.markers();
        let end = prompt.trim_ascii_end();
        let before_label = end.strip_suffix(markers.label.trim_ascii_end()).unwrap_or(end);
        let is_open = self != Self::Harmony && before_label.ends_with(markers.open);
        let is_closed = self != Self::Harmony && end.ends_with(markers.close);
        match (is_off, is_open) {
            _ if is_closed => {}
            (true, true) => prompt.push_str(markers.close),
            (true, false) if !markers.skip.is_empty() => prompt.push_str(markers.skip),
            (false, true) => return ReasoningPhase::Reasoning,
            (_, false) => return ReasoningPhase::Undecided,
        }
        ReasoningPhase::Answer
    }
}
