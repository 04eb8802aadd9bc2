//! Turns a tool's result into text. Agents send their whole history in every request, so a part
//! that the model cannot read must not fail the request, which would end the session.

use crate::{
    error::{ApiResult, excerpt},
    limits::CONTENT_PARTS_MAX,
    request::fields::Param,
};
use serde_json::Value;

/// Reads a string or a list of parts, which are joined by line breaks. `show_reference` returns the
/// text for a part that refers to the tool with a name.
pub(super) fn read_tool_output(
    param: Param,
    mut show_reference: impl FnMut(&str) -> String,
) -> ApiResult<String> {
    let mut texts = Vec::new();
    for part in param.one_or_list(CONTENT_PARTS_MAX)? {
        texts.push(match part.value["tool_name"].as_str() {
            Some(name) if part.value["type"] == "tool_reference" => show_reference(name),
            _ => part_text(&part.value),
        });
    }
    Ok(texts.join("\n"))
}

/// Returns the text of a part, or a note that names the type of a part without text.
pub(super) fn part_text(part: &Value) -> String {
    let source = &part["source"];
    let document = if source["type"] == "text" { &source["data"] } else { &source["content"] };
    // Search results and documents may consist of further parts.
    for content in [part, &part["text"], &part["content"], document, &part["resource"]["text"]] {
        match content {
            Value::String(text) => return text.clone(),
            Value::Array(parts) => {
                return parts.iter().map(part_text).collect::<Vec<_>>().join("\n");
            }
            _ => {}
        }
    }
    match part["type"].as_str() {
        Some(kind) => format!(
            "[Content of the type {} was left out, because you can read only text.]",
            excerpt(kind)
        ),
        None => part.to_string(),
    }
}
