//! Separates the reasoning, the answer and Harmony's calls in a model's tokens, in any format.

mod block;
mod harmony;
mod trimmer;

use self::{block::BlockSplitter, harmony::HarmonySplitter};
use crate::{
    output_format::OutputFormat,
    reasoning::{ReasoningPhase, ReasoningSplitter, SplitText},
    tokenizer::ModelTokenizer,
    tool_calls::ToolCall,
};

#[derive(Clone, Debug)]
pub struct OutputSplitter(SplitterKind);

#[derive(Clone, Debug)]
enum SplitterKind {
    Tags(ReasoningSplitter),
    Block(BlockSplitter),
    Harmony(HarmonySplitter),
}

impl OutputSplitter {
    /// Creates a splitter for an output in this format, or with `<think>` tags if there is none.
    #[must_use]
    pub fn new(format: Option<OutputFormat>, phase: ReasoningPhase) -> Self {
        Self(match format {
            None => SplitterKind::Tags(ReasoningSplitter::new(phase)),
            Some(OutputFormat::Harmony) => SplitterKind::Harmony(HarmonySplitter::default()),
            Some(format) => {
                SplitterKind::Block(BlockSplitter::new(format, phase == ReasoningPhase::Reasoning))
            }
        })
    }

    #[must_use]
    pub fn is_reasoning(&self) -> bool {
        match &self.0 {
            SplitterKind::Tags(tags) => tags.phase() == ReasoningPhase::Reasoning,
            SplitterKind::Block(block) => block.is_reasoning(),
            SplitterKind::Harmony(harmony) => harmony.is_reasoning(),
        }
    }

    /// Appends the token `id`, whose decoding has produced `text`.
    pub fn push(&mut self, tokenizer: &ModelTokenizer, id: u32, text: &str) -> SplitText {
        let added = tokenizer.added_text(id);
        match &mut self.0 {
            SplitterKind::Tags(tags) => {
                let tag = tags.tag(tokenizer.skipped_text(id));
                tags.push(&format!("{text}{tag}"))
            }
            SplitterKind::Block(block) => block.push(text, added),
            SplitterKind::Harmony(harmony) => harmony.push(text, added),
        }
    }

    /// Appends the last text, and returns all that has been withheld. The second result has
    /// Harmony's messages with a recipient, whose names and arguments have not been checked.
    pub fn finish(&mut self, text: &str) -> (SplitText, Vec<ToolCall>) {
        let (mut split, (rest, calls)) = match &mut self.0 {
            SplitterKind::Tags(tags) => (tags.push(text), (tags.finish(), Vec::new())),
            SplitterKind::Block(block) => (block.push(text, None), (block.finish(), Vec::new())),
            SplitterKind::Harmony(harmony) => (harmony.push(text, None), harmony.finish()),
        };
        split.append(&rest);
        (split, calls)
    }
}
