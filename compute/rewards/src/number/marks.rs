//! Finds the part of a text that is marked as its answer.

use super::notation::{
    ANSWER_BYTES_MAX, LIST_SEPARATORS, is_digit, is_letter, normalise, split_group, split_while,
};

/// The opening and closing tags of an answer, in lower case.
const TAGS: [(&str, &str); 4] = [
    ("<answer>", "</answer>"),
    ("<final_answer>", "</final_answer>"),
    ("<solution>", "</solution>"),
    ("<|begin_of_box|>", "<|end_of_box|>"),
];
/// The most occurrences of `####` and of "answer" that are examined, from the end of a text.
const CANDIDATES_MAX: usize = 64;
const BOXES: [&str; 3] = [r"\boxed", r"\fbox", r"\framebox"];
/// The words that may stand between "answer" and its value.
const FILLERS: [&str; 7] =
    ["is", "therefore", "thus", "about", "approximately", "exactly", "indeed"];

/// A marked answer in normalised notation.
#[derive(Debug)]
pub(super) enum Mark {
    /// The content of a box, all of which is the answer. It is empty if the box is never closed, or
    /// ends a list of different boxes.
    Boxed(String),
    /// A line that begins with the answer, and may continue with other text.
    Line(String),
}

/// Returns the text within the last answer tags. The closing tag may be missing, because it is often a
/// stop sequence.
pub(super) fn tagged(text: &str) -> Option<&str> {
    let lower = text.to_ascii_lowercase();
    TAGS.iter().find_map(|(open, close)| {
        let end = lower.rfind(close).unwrap_or(text.len());
        let start = lower[..end].rfind(open)? + open.len();
        Some(&text[start..end])
    })
}

/// Returns the last box, or else the last line after `####`, or else the last phrase like "The answer is".
pub(super) fn find(text: &str) -> Option<Mark> {
    let line = || after_hashes(text).or_else(|| after_phrase(text));
    boxed(text).map(Mark::Boxed).or_else(|| line().map(Mark::Line))
}

/// Returns whether a normalised text begins with a formula instead of a word.
pub(super) fn begins_with_formula(text: &str) -> bool {
    let (word, rest) = split_while(text.trim_ascii_start(), is_letter);
    match word {
        "" => !rest.is_empty(),
        "I" | "A" | "a" if rest.trim_ascii_start().starts_with(is_letter) => false,
        _ => word.len() == 1 && !rest.starts_with('\''),
    }
}

fn boxed(text: &str) -> Option<String> {
    // A model may quote the empty box of its instructions.
    let mut boxes = text.rmatch_indices('\\').filter_map(|(start, _)| {
        let rest = BOXES.iter().find_map(|name| text[start..].strip_prefix(name))?;
        let (content, rest) = match rest.trim_ascii_start().strip_prefix('{') {
            Some(group) => split_group(group).unzip(),
            None => Some(split_while(limited(rest), |c| c != '$' && c != '\n')).unzip(),
        };
        let is_empty = content.is_some_and(|content| content.trim_ascii().is_empty());
        (!is_empty).then_some((start, content.unwrap_or_default(), rest.unwrap_or_default()))
    });
    let (start, content, _) = boxes.next()?;
    let is_list = boxes.next().is_some_and(|(_, earlier, rest)| {
        let between = rest.len().checked_sub(text.len() - start).and_then(|end| rest.get(..end));
        let between = normalise(between.unwrap_or_default());
        earlier != content && LIST_SEPARATORS.contains(&between.trim_ascii())
    });
    Some(if is_list { String::new() } else { normalise(content) })
}

/// Returns the answer in the style of GSM8K. Markdown's headings have the same mark, so a line that
/// other text follows must begin with a formula.
fn after_hashes(text: &str) -> Option<String> {
    let text = text.trim_ascii_end();
    text.rmatch_indices("####").take(CANDIDATES_MAX).find_map(|(start, mark)| {
        let rest = &text[start + mark.len()..];
        let (line, is_last) = first_line(rest)?;
        let is_answer = begins_with_formula(&line) || (is_last && !line.contains(is_digit));
        let is_heading = is_list_item(&line) && !line.ends_with('.');
        (is_answer && !is_heading).then_some(line)
    })
}

fn after_phrase(text: &str) -> Option<String> {
    text.to_ascii_lowercase().rmatch_indices("answer").take(CANDIDATES_MAX).find_map(
        |(start, mark)| {
            let (mut rest, mut is_stated) = (limited(&text[start + mark.len()..]), false);
            loop {
                let (punctuation, next) = split_while(rest, |c| " :：=,*\"".contains(c));
                let (word, after) = split_while(next, is_letter);
                is_stated |= punctuation.contains([':', '：', '=']) || word == "is";
                if !FILLERS.contains(&word) {
                    let (line, _) = first_line(next).filter(|_| is_stated)?;
                    let is_list = next.starts_with(['\r', '\n']) && is_list_item(&line);
                    return (begins_with_formula(&line) && !is_list).then_some(line);
                }
                rest = after;
            }
        },
    )
}

/// Returns the first line that is not blank in normalised notation, and whether it ends the text.
fn first_line(text: &str) -> Option<(String, bool)> {
    let normalised = normalise(limited(text));
    let rest = normalised.trim_ascii();
    let line = rest.lines().next()?;
    Some((line.to_owned(), line.len() == rest.len() && text.len() <= ANSWER_BYTES_MAX))
}

/// Returns whether a line begins like `1. Add the numbers` or `- Add the numbers`.
fn is_list_item(line: &str) -> bool {
    let rest = match split_while(line, is_digit) {
        ("", rest) => rest.strip_prefix(|c: char| !c.is_ascii() || c == '-' || c == '*'),
        (number, rest) => rest.strip_prefix(['.', ')', ':']).filter(|_| number.len() == 1),
    };
    rest.is_some_and(|rest| rest.starts_with(' ') && rest.trim_ascii().starts_with(is_letter))
}

fn limited(text: &str) -> &str {
    let end = (0..=ANSWER_BYTES_MAX).rfind(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}
