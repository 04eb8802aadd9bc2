//! Separates a model's reasoning from its answer, in text that arrives in pieces.
//!
//! Reasoning is a block between `<think>` and `</think>` at the very start of a model's output. The
//! same tags anywhere else are ordinary text. White space around the block belongs to neither part.

use crate::overlap::overlap;
use std::mem;

pub const REASONING_OPEN: &str = "<think>";
pub const REASONING_CLOSE: &str = "</think>";

/// The place of a model's output in relation to its reasoning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReasoningPhase {
    /// The output may still begin a block of reasoning.
    Undecided,
    Reasoning,
    /// The block has ended, and only white space has followed it.
    Gap,
    #[default]
    Answer,
}

/// The text that has become final, by its part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SplitText {
    pub reasoning: String,
    pub answer: String,
}

#[derive(Clone, Debug, Default)]
pub struct ReasoningSplitter {
    phase: ReasoningPhase,
    /// The text that may turn out to be a tag, or the white space before one.
    withheld: String,
    has_reasoning: bool,
}

impl ReasoningPhase {
    /// Returns the phase in which a reasoning model begins its output after this prompt.
    #[must_use]
    pub fn after(prompt: &str) -> Self {
        match prompt.trim_ascii_end() {
            prompt if prompt.ends_with(REASONING_OPEN) => Self::Reasoning,
            prompt if prompt.ends_with(REASONING_CLOSE) => Self::Answer,
            _ => Self::Undecided,
        }
    }
}

impl ReasoningSplitter {
    #[must_use]
    pub const fn new(phase: ReasoningPhase) -> Self {
        Self { phase, withheld: String::new(), has_reasoning: false }
    }

    #[must_use]
    pub const fn phase(&self) -> ReasoningPhase {
        self.phase
    }

    /// Returns the text of a special token if that is a tag of the block, and otherwise nothing.
    #[must_use]
    pub fn tag<'a>(&self, special: Option<&'a str>) -> &'a str {
        match (self.phase, special) {
            (ReasoningPhase::Undecided, Some(tag @ REASONING_OPEN))
            | (ReasoningPhase::Reasoning, Some(tag @ (REASONING_OPEN | REASONING_CLOSE))) => tag,
            _ => "",
        }
    }

    /// Whether the output so far ends inside what may be the closing tag.
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.phase == ReasoningPhase::Reasoning && overlap(&self.withheld, REASONING_CLOSE) > 0
    }

    pub fn push(&mut self, text: &str) -> SplitText {
        let mut split = SplitText::default();
        self.withheld.push_str(text);
        // A model may repeat the tag with which its template has opened the block.
        let is_at_start = self.phase == ReasoningPhase::Reasoning && !self.has_reasoning;
        if self.phase == ReasoningPhase::Undecided || is_at_start {
            let start = self.withheld.trim_ascii_start();
            if let Some(rest) = start.strip_prefix(REASONING_OPEN) {
                let rest = rest.to_owned();
                (self.phase, self.withheld) = (ReasoningPhase::Reasoning, String::new());
                return self.push(&rest);
            } else if REASONING_OPEN.starts_with(start) {
                return split;
            } else if is_at_start {
                self.withheld = start.to_owned();
            } else {
                self.phase = ReasoningPhase::Answer;
            }
        }
        if self.phase == ReasoningPhase::Reasoning {
            let close = self.withheld.find(REASONING_CLOSE);
            let end =
                close.unwrap_or(self.withheld.len() - overlap(&self.withheld, REASONING_CLOSE));
            split.reasoning = self.withheld[..end].trim_ascii_end().to_owned();
            self.has_reasoning |= !split.reasoning.is_empty();
            self.withheld
                .drain(..close.map_or(split.reasoning.len(), |at| at + REASONING_CLOSE.len()));
            self.phase = if close.is_some() { ReasoningPhase::Gap } else { self.phase };
        }
        if self.phase == ReasoningPhase::Gap {
            self.withheld = self.withheld.trim_ascii_start().to_owned();
            self.phase = if self.withheld.is_empty() { self.phase } else { ReasoningPhase::Answer };
        }
        if self.phase == ReasoningPhase::Answer {
            split.answer = mem::take(&mut self.withheld);
        }
        split
    }

    /// Returns the withheld text, once no more can follow. A block that was never closed is reasoning.
    pub fn finish(&mut self) -> SplitText {
        let text = mem::take(&mut self.withheld);
        match self.phase {
            ReasoningPhase::Reasoning => {
                let text = if self.has_reasoning { &text } else { text.trim_ascii_start() };
                SplitText { reasoning: text.trim_ascii_end().to_owned(), answer: String::new() }
            }
            _ => SplitText { reasoning: String::new(), answer: text },
        }
    }
}

impl SplitText {
    pub fn append(&mut self, next: &Self) {
        self.reasoning.push_str(&next.reasoning);
        self.answer.push_str(&next.answer);
    }
}

#[cfg(test)]
mod tests {
    use super::{ReasoningPhase::*, *};

    #[test]
    fn the_parts_do_not_depend_on_how_the_text_arrives() {
        for (phase, text, reasoning, answer) in [
            (
                Undecided,
                "\n<think>\nTwo and\n\ntwo.\n</think>\n\nIt is 4. ",
                "Two and\n\ntwo.",
                "It is 4. ",
            ),
            (
                Reasoning,
                "Two <é </thin two.</think>It is </think>.",
                "Two <é </thin two.",
                "It is </think>.",
            ),
            (Reasoning, "\n<think>\nAgain</think>4", "Again", "4"),
            (Reasoning, "\n</think>\n\n4", "", "4"),
            (Reasoning, " cut off </th", "cut off </th", ""),
            (Undecided, " Write <think>a</think>", "", " Write <think>a</think>"),
            (Undecided, " <thi", "", " <thi"),
            (Answer, "<think>a</think>", "", "<think>a</think>"),
        ] {
            let characters: Vec<char> = text.chars().collect();
            for size in 1..=characters.len() {
                let (mut splitter, mut all) = (ReasoningSplitter::new(phase), SplitText::default());
                for piece in characters.chunks(size) {
                    all.append(&splitter.push(&String::from_iter(piece)));
                }
                all.append(&splitter.finish());
                assert_eq!(
                    (&*all.reasoning, &*all.answer),
                    (reasoning, answer),
                    "{text:?} by {size}"
                );
            }
        }
    }
}
