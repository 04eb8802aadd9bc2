//! Removes the white space around reasoning that arrives in pieces.

/// Passes reasoning through without the white space at either end, and separates its blocks by an
/// empty line.
#[derive(Clone, Debug, Default)]
pub(super) struct ReasoningTrimmer {
    has_text: bool,
    is_in_block: bool,
    /// The white space at the end of the text so far.
    withheld: String,
}

impl ReasoningTrimmer {
    pub(super) fn push(&mut self, text: &str) -> String {
        self.withheld.push_str(if self.is_in_block { text } else { text.trim_ascii_start() });
        let end = self.withheld.trim_ascii_end().len();
        if end == 0 {
            return String::new();
        }
        let gap = if self.has_text && !self.is_in_block { "\n\n" } else { "" };
        (self.has_text, self.is_in_block) = (true, true);
        gap.chars().chain(self.withheld.drain(..end)).collect()
    }

    pub(super) fn end_block(&mut self) {
        self.withheld.clear();
        self.is_in_block = false;
    }
}
