//! Regular expressions with a bounded cost.

use regex::{Regex, RegexBuilder};

/// The maximum size of a pattern, and of its automaton, which bounds the time for each byte of text.
const PATTERN_BYTES_MAX: usize = 16 << 10;
const AUTOMATON_BYTES_MAX: usize = 4 << 20;

/// Compiles a pattern, whose matching takes time linear in the text.
pub(crate) fn compile(pattern: &str) -> Result<Regex, String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!("a pattern may have at most {PATTERN_BYTES_MAX} bytes"));
    }
    RegexBuilder::new(pattern).size_limit(AUTOMATON_BYTES_MAX).build().map_err(|error| {
        // The library draws the place of a syntax error above the line that names it.
        let text = error.to_string();
        let reason = text.lines().next_back().unwrap_or_default().trim_start_matches("error: ");
        format!("the pattern is invalid: {reason}")
    })
}
