//! The tools that a request names only by their type, because the API's provider defines them.
//!
//! Tools that the client runs are offered to the model as functions. Hosted tools are left out,
//! because agents declare them in every request without being asked to.

use crate::{
    error::{ApiError, ApiResult, excerpt},
    request::fields::Param,
};
use serde_json::{Value, json};

/// The tools that a provider runs itself, and those that need a model which can see screenshots.
const UNAVAILABLE: [&str; 13] = [
    "advisor",
    "browser",
    "code_execution",
    "code_interpreter",
    "computer",
    "file_search",
    "image_generation",
    "mcp",
    "programmatic_tool_calling",
    "shell",
    "tool_search",
    "web_fetch",
    "web_search",
];

/// Returns whether a type names a tool of this family, as `web_search_20250305` does.
fn is_of_family(kind: &Param, family: &str) -> bool {
    let version = kind.value.as_str().and_then(|kind| kind.strip_prefix(family));
    version.is_some_and(|version| version.is_empty() || version.starts_with('_'))
}

/// Accepts the type of a tool that is left out of the prompt, and refuses an unknown one.
pub(super) fn leave_out(kind: &Param) -> ApiResult<()> {
    if UNAVAILABLE.iter().any(|family| is_of_family(kind, family)) {
        return Ok(());
    }
    let message = format!(
        "This server does not know tools of the type {}. Switch that tool off in the client, or \
         declare it as a function.",
        excerpt(&kind.value)
    );
    Err(ApiError::of_param("unsupported_value", &kind.path, message))
}

/// Returns the description and the parameters of a tool that the client runs, in either API.
pub(super) fn client_tool(kind: &Param) -> Option<(&'static str, Value)> {
    let (text, integer) = (json!({ "type": "string" }), json!({ "type": "integer" }));
    let list = |items: &Value| json!({ "type": "array", "items": items });
    let one_of = |names: &[&str]| json!({ "type": "string", "enum": names });
    let is = |family: &str| is_of_family(kind, family);
    let (description, properties, required) = if is("bash") {
        (
            "Runs a command in a persistent Bash session, or restarts that session.",
            json!({ "command": text, "restart": { "type": "boolean" } }),
            json!([]),
        )
    } else if is("text_editor") {
        (
            "Views a file or a directory, creates a file from `file_text`, replaces the only \
             occurrence of `old_str` with `new_str`, or inserts `insert_text` after `insert_line`.",
            json!({
                "command": one_of(&["view", "create", "str_replace", "insert"]),
                "path": text, "view_range": list(&integer), "file_text": text,
                "old_str": text, "new_str": text, "insert_line": integer, "insert_text": text,
            }),
            json!(["command", "path"]),
        )
    } else if is("memory") {
        (
            "Views and edits the files below /memories, which are kept between conversations.",
            json!({
                "command": one_of(&["view", "create", "str_replace", "insert", "delete", "rename"]),
                "path": text, "view_range": list(&integer), "file_text": text,
                "old_str": text, "new_str": text, "insert_line": integer, "insert_text": text,
                "old_path": text, "new_path": text,
            }),
            json!(["command"]),
        )
    } else if is("shell") {
        (
            "Runs shell commands, and returns their output.",
            json!({ "commands": list(&text), "timeout_ms": integer }),
            json!(["commands"]),
        )
    } else if is("local_shell") {
        (
            "Runs a program, and returns its output. `command` lists the program and its arguments.",
            json!({ "command": list(&text), "working_directory": text, "timeout_ms": integer }),
            json!(["command"]),
        )
    } else if is("apply_patch") {
        (
            "Creates, updates or deletes a file. In `diff`, a hunk of an update begins with `@@`, \
             and its lines with a space, `-` or `+`. Every line of a new file begins with `+`.",
            json!({
                "type": one_of(&["create_file", "update_file", "delete_file"]),
                "path": text, "diff": text,
            }),
            json!(["type", "path"]),
        )
    } else {
        return None;
    };
    Some((description, json!({ "type": "object", "properties": properties, "required": required })))
}
