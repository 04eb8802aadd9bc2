//! Finds the end of a streamed text that may turn out to be the beginning of a marker.

/// Returns the length in bytes of the longest proper prefix of `pattern` with which `text` ends.
#[must_use]
pub fn overlap(text: &str, pattern: &str) -> usize {
    let mut lengths = pattern.char_indices().rev().map(|(length, _)| length);
    lengths.find(|length| text.ends_with(&pattern[..*length])).unwrap_or(0)
}
