//! Reads the arguments of a call in Gemma 4's format, such as `{city:<|"|>Oslo<|"|>,days:[1,2]}`.
//!
//! Keys have no quotes, and strings have no escape sequences. JSON's own strings are accepted too,
//! because a grammar uses them for the values that the format cannot constrain.

use crate::{
    json::{DEPTH_MAX, Json, Style},
    output_format::GEMMA_QUOTE,
};

/// The text between the opening token of a call and the function's name.
pub const CALL_PREFIX: &str = "call:";
/// The maximum length of a key without quotes.
const KEY_BYTES_MAX: usize = 256;

/// Reads the object at the start of `text`, and returns it as JSON with the text after it.
pub(super) fn read_arguments(text: &str) -> Option<(String, &str)> {
    let (object, rest) = read_object(text.strip_prefix('{')?, 0)?;
    Some((object.to_text(&Style::default()), rest))
}

/// Whether a key can be written without quotes.
#[must_use]
pub fn is_bare_key(key: &str) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len()) && key.chars().all(is_key_character)
}

fn is_key_character(character: char) -> bool {
    character.is_alphanumeric() || "_-.$@/".contains(character)
}

/// Reads the members of an object, from the text after its opening brace.
fn read_object(mut text: &str, depth: usize) -> Option<(Json, &str)> {
    let mut entries = Vec::new();
    loop {
        if let Some(rest) = text.trim_start().strip_prefix('}') {
            return Some((Json::Object(entries), rest));
        }
        let (key, rest) = read_key(text, |character| !"{}[],:\"<\n".contains(character))?;
        let (value, rest) = read_value(rest, '}', depth)?;
        entries.push((key, value));
        text = after_member(rest, '}')?;
    }
}

fn read_list(mut text: &str, depth: usize) -> Option<(Json, &str)> {
    let mut items = Vec::new();
    loop {
        if let Some(rest) = text.trim_start().strip_prefix(']') {
            return Some((Json::List(items), rest));
        }
        let (item, rest) = read_value(text, ']', depth)?;
        items.push(item);
        text = after_member(rest, ']')?;
    }
}

/// Skips the comma after a member. Only the closing bracket may take its place.
fn after_member(text: &str, close: char) -> Option<&str> {
    let text = text.trim_start();
    text.strip_prefix(',').or_else(|| text.starts_with(close).then_some(text))
}

/// Reads a key and its colon. A key without quotes consists of the allowed characters.
fn read_key(text: &str, is_allowed: fn(char) -> bool) -> Option<(String, &str)> {
    let text = text.trim_start();
    let (key, rest) = if let Some(quoted) = text.strip_prefix(GEMMA_QUOTE) {
        quoted.split_once(GEMMA_QUOTE).map(|(key, rest)| (key.to_owned(), rest))?
    } else if text.starts_with('"') {
        read_json_string(text)?
    } else {
        let (key, rest) = text.split_at(text.find(|character| !is_allowed(character))?);
        (!key.is_empty()).then(|| (key.trim_end().to_owned(), rest))?
    };
    Some((key, rest.trim_start().strip_prefix(':')?))
}

/// Reads a member of the object or list that ends with `close`.
fn read_value(text: &str, close: char, depth: usize) -> Option<(Json, &str)> {
    let text = text.trim_start();
    if depth >= DEPTH_MAX {
        None
    } else if let Some(rest) = text.strip_prefix('{') {
        read_object(rest, depth + 1)
    } else if let Some(rest) = text.strip_prefix('[') {
        read_list(rest, depth + 1)
    } else if let Some(quoted) = text.strip_prefix(GEMMA_QUOTE) {
        // The model sometimes writes the delimiter for a quotation mark within the string.
        let mut ends = quoted.match_indices(GEMMA_QUOTE).map(|(offset, _)| offset);
        let end = ends.find(|end| ends_member(&quoted[end + GEMMA_QUOTE.len()..], close))?;
        let string = quoted[..end].replace(GEMMA_QUOTE, "\"");
        Some((Json::String(string), &quoted[end + GEMMA_QUOTE.len()..]))
    } else if text.starts_with('"') {
        read_json_string(text).map(|(string, rest)| (Json::String(string), rest))
    } else {
        read_bare(text, close)
    }
}

/// Reads a number, a literal, or a string that lacks one or both delimiters.
fn read_bare(text: &str, close: char) -> Option<(Json, &str)> {
    let (word, rest) = text.split_at(text.find([',', close])?);
    // The model's template prints `null` as Python does, which the model imitates.
    let literal = match word.trim_end() {
        "None" => "null",
        "True" => "true",
        "False" => "false",
        other => other,
    };
    if let Ok(value) = Json::parse(literal) {
        return Some((value, rest));
    }
    // The next delimiter closes this string, unless it opens a later one.
    if let Some((string, rest)) = text.split_once(GEMMA_QUOTE)
        && !string.trim_end().ends_with([':', ',', '['])
        && ends_member(rest, close)
    {
        return Some((Json::String(string.to_owned()), rest));
    }
    let is_word = !literal.is_empty() && !literal.contains(['<', '{', '}', '[', ']']);
    is_word.then(|| (Json::String(literal.to_owned()), rest))
}

/// Whether a text continues an object or a list after one of its members.
fn ends_member(text: &str, close: char) -> bool {
    let text = text.trim_start();
    let Some(next) = text.strip_prefix(',') else { return text.starts_with(close) };
    close == ']' || next.trim_start().starts_with(close) || begins_with_key(next)
}

/// Whether a text begins with a key. A key with spaces counts only directly after the comma, where
/// prose and source code would have a space.
fn begins_with_key(text: &str) -> bool {
    read_key(text, is_key_character).is_some()
        || !text.starts_with(' ')
            && read_key(text, |of| of == ' ' || is_key_character(of)).is_some()
}

fn read_json_string(text: &str) -> Option<(String, &str)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<String>();
    let string = values.next()?.ok()?;
    Some((string, &text[values.byte_offset()..]))
}
