//! Splits an output whose reasoning is a block between two tokens at its start.

use super::trimmer::ReasoningTrimmer;
use crate::{output_format::OutputFormat, reasoning::SplitText};
use std::mem;

#[derive(Clone, Debug)]
pub(super) struct BlockSplitter {
    format: OutputFormat,
    place: BlockPlace,
    reasoning: ReasoningTrimmer,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum BlockPlace {
    /// The answer has not begun, so a block may. Gemma 4 sometimes writes one although its prompt
    /// ends with an empty block.
    Start,
    /// The block has begun with this text, which may be the start of the format's label.
    Label(String),
    Reasoning,
    Answer,
}

impl BlockSplitter {
    pub(super) fn new(format: OutputFormat, is_open: bool) -> Self {
        let place = if is_open { BlockPlace::Reasoning } else { BlockPlace::Start };
        Self { format, place, reasoning: ReasoningTrimmer::default() }
    }

    pub(super) const fn is_reasoning(&self) -> bool {
        matches!(self.place, BlockPlace::Label(_) | BlockPlace::Reasoning)
    }

    /// Appends a token's decoded text. `added` is the token's own text if it is an added token, and
    /// `text` ends with it unless the token is special.
    pub(super) fn push(&mut self, text: &str, added: Option<&str>) -> SplitText {
        let markers = self.format.markers();
        // A model may begin a call without having closed its reasoning.
        let begins_call = |token: &str| markers.calls.first() == Some(&token);
        let is_marker = |token: &&str| self.format.is_framing(token) || begins_call(token);
        let Some(marker) = added.filter(is_marker) else { return self.push_text(text) };
        let (before, visible) = text.strip_suffix(marker).map_or((text, ""), |of| (of, marker));
        let mut split = self.push_text(before);
        if self.place == BlockPlace::Answer {
            split.answer.push_str(visible);
        } else if marker == markers.open {
            split.append(&self.finish());
            self.place = BlockPlace::Label(String::new());
        } else {
            split.append(&self.finish());
            self.place = BlockPlace::Start;
            if begins_call(marker) {
                split.append(&self.push_text(visible));
            }
        }
        split
    }

    /// Ends the current block. A block that was never closed is reasoning.
    pub(super) fn finish(&mut self) -> SplitText {
        let mut split = SplitText::default();
        if let BlockPlace::Label(text) = &self.place
            && text != self.format.markers().label.trim_ascii_end()
        {
            split.reasoning = self.reasoning.push(text);
        }
        self.reasoning.end_block();
        split
    }

    fn push_text(&mut self, text: &str) -> SplitText {
        let (mut split, label) = (SplitText::default(), self.format.markers().label);
        match &mut self.place {
            BlockPlace::Start if text.trim_ascii_start().is_empty() => {}
            BlockPlace::Start => {
                text.trim_ascii_start().clone_into(&mut split.answer);
                self.place = BlockPlace::Answer;
            }
            BlockPlace::Label(start) => {
                start.push_str(text);
                if start.len() >= label.len() || !label.starts_with(start.as_str()) {
                    let start = mem::take(start);
                    split.reasoning =
                        self.reasoning.push(start.strip_prefix(label).unwrap_or(&start));
                    self.place = BlockPlace::Reasoning;
                }
            }
            BlockPlace::Reasoning => split.reasoning = self.reasoning.push(text),
            BlockPlace::Answer => text.clone_into(&mut split.answer),
        }
        split
    }
}
