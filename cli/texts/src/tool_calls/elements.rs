//! Reads a call in Qwen3-Coder's format, in which each argument is an element without a type.

use serde_json::Value;
use std::collections::BTreeSet;

/// The tags around a call, which this format shares with that of Hermes.
pub(super) const HERMES_OPEN: &str = "<tool_call>";
pub(super) const HERMES_CLOSE: &str = "</tool_call>";
pub const FUNCTION_OPEN: &str = "<function=";
pub const FUNCTION_CLOSE: &str = "</function>";
pub const PARAMETER_OPEN: &str = "<parameter=";
pub const PARAMETER_CLOSE: &str = "</parameter>";
/// The maximum number of subschemas that are searched for an argument's types. References may form
/// a cycle.
const SUBSCHEMAS_MAX: usize = 256;

/// Reads the parameter elements at the start of `text` as the arguments of a function with this
/// schema. Returns them as a JSON object, with the text after them.
pub(super) fn read_parameters<'a>(mut text: &'a str, schema: &Value) -> Option<(String, &'a str)> {
    let mut entries = Vec::new();
    while let Some(element) = text.trim_start().strip_prefix(PARAMETER_OPEN) {
        let (name, content) = element.split_once('>')?;
        let (value, rest) = split_value(content, schema)?;
        // The format adds one line break on each side. Further white space belongs to the value.
        let value = value.strip_prefix('\n').unwrap_or(value);
        let value = value.strip_suffix('\n').unwrap_or(value);
        let types = allowed_types(&schema["properties"][name], schema);
        entries.push(format!("{}: {}", Value::from(name), typed_json(value, &types)));
        text = rest;
    }
    Some((format!("{{{}}}", entries.join(", ")), text))
}

/// Splits the text after a parameter's opening tag into its value and the text after the element.
/// Values are not escaped, so a closing tag counts only if another tag of the call follows it.
fn split_value<'a>(text: &'a str, schema: &Value) -> Option<(&'a str, &'a str)> {
    let closed = text.match_indices(PARAMETER_CLOSE).find_map(|(offset, tag)| {
        let rest = &text[offset + tag.len()..];
        let is_end = [PARAMETER_OPEN, FUNCTION_CLOSE]
            .iter()
            .any(|next| rest.trim_start().starts_with(*next));
        is_end.then_some((&text[..offset], rest))
    });
    // Models sometimes omit the closing tag, before the end of the call or the next parameter.
    let begins_call = |rest: &str| {
        let rest = rest.trim_start().trim_start_matches(HERMES_CLOSE);
        rest.trim_start().trim_start_matches(HERMES_OPEN).trim_start().starts_with(FUNCTION_OPEN)
    };
    let mut call_ends = text.match_indices(FUNCTION_CLOSE).map(|(offset, _)| offset);
    let call_end = call_ends.find(|offset| begins_call(&text[offset + FUNCTION_CLOSE.len()..]));
    let closed = closed.filter(|(value, _)| call_end.is_none_or(|end| value.len() < end));
    let unclosed = || Some(text.split_at(call_end.or_else(|| text.find(FUNCTION_CLOSE))?));
    let (value, rest) = closed.or_else(unclosed)?;
    let next = value.match_indices(PARAMETER_OPEN).map(|(offset, _)| offset).find(|offset| {
        let name = value[offset + PARAMETER_OPEN.len()..].split_once('>');
        value[..*offset].ends_with('\n')
            && name.is_some_and(|(name, _)| !schema["properties"][name].is_null())
    });
    Some(next.map_or((value, rest), |offset| text.split_at(offset)))
}

/// Returns a value as JSON text. It is a string, unless it reads as another type that the schema
/// allows, or the schema does not name strings.
fn typed_json(value: &str, types: &BTreeSet<&str>) -> String {
    // The model's template prints earlier calls with Python's literals, which the model imitates.
    let json = match value.trim() {
        "True" => "true",
        "False" => "false",
        "None" => "null",
        other => other,
    };
    match json.parse::<Value>() {
        Ok(parsed)
            if !parsed.is_string()
                && (types.contains(type_name(&parsed)) || !types.contains("string")) =>
        {
            json.to_owned()
        }
        _ => Value::from(value).to_string(),
    }
}

/// Returns the types that a schema and its alternatives name. Integers count as numbers.
fn allowed_types<'a>(schema: &'a Value, root: &'a Value) -> BTreeSet<&'a str> {
    let (mut types, mut pending) = (BTreeSet::new(), vec![schema]);
    let items = |list: &'a Value| list.as_array().into_iter().flatten();
    for _ in 0..SUBSCHEMAS_MAX {
        let Some(schema) = pending.pop() else { break };
        let named = items(&schema["type"]).chain([&schema["type"]]).filter_map(Value::as_str);
        types.extend(named.map(|name| if name == "integer" { "number" } else { name }));
        for value in items(&schema["enum"]).chain(schema.get("const")) {
            types.insert(type_name(value));
        }
        for keyword in ["anyOf", "oneOf", "allOf"] {
            pending.extend(items(&schema[keyword]));
        }
        let pointer = schema["$ref"].as_str().and_then(|target| target.strip_prefix('#'));
        pending.extend(pointer.and_then(|pointer| root.pointer(pointer)));
    }
    types
}

const fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}
