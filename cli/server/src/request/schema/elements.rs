//! The grammar of arguments that are written as elements, as in Qwen3-Coder's calls.

use super::Schema;
use crate::error::ApiResult;
use matrixai_texts::tool_calls::elements::{PARAMETER_CLOSE, PARAMETER_OPEN};
use serde_json::Value;

/// The rule for a string, which is not quoted and therefore includes the tag that ends it.
pub(crate) const TEXT_RULE: &str = "element_text[lazy]: /(?s:.*)\\n<\\/parameter>\\n/\n";
/// The keywords that describe a value without constraining it.
pub(super) const ANNOTATIONS: [&str; 5] =
    ["$schema", "title", "description", "default", "examples"];
const JSON_TYPES: [&str; 5] = ["integer", "number", "boolean", "array", "object"];

impl Schema {
    /// Returns a Lark expression for the arguments as elements, which may refer to [`TEXT_RULE`].
    /// Returns `None` if elements cannot express the schema, as with references, with properties
    /// of several types, and with a strict function's constraints on a string. The schema must
    /// have passed the checks of [`Self::to_lark`].
    pub(crate) fn to_elements(&self, is_lenient: bool) -> ApiResult<Option<String>> {
        let root = &self.root;
        let has_only = |schema: &Value, keywords: &[&str]| {
            let is_known = |name: &str| keywords.contains(&name) || ANNOTATIONS.contains(&name);
            is_lenient || schema.as_object().is_some_and(|all| all.keys().all(|key| is_known(key)))
        };
        let required = root["required"].as_array().map_or(&[][..], Vec::as_slice);
        let Some(properties) = root["properties"].as_object() else { return Ok(None) };
        let is_listed = |name: &Value| name.as_str().is_some_and(|of| properties.contains_key(of));
        if root["additionalProperties"] != false
            || !required.iter().all(is_listed)
            || !has_only(root, &["type", "properties", "required", "additionalProperties"])
            || root.to_string().contains("\"$ref\"")
        {
            return Ok(None);
        }
        let literal = |text: String| Value::from(text).to_string();
        let closed = |text: &str| literal(format!("{text}\n{PARAMETER_CLOSE}\n"));
        let mut elements = Vec::new();
        for (name, schema) in properties {
            let kind = schema["type"].as_str().unwrap_or_default();
            let value = if name.contains('>') {
                return Ok(None);
            } else if JSON_TYPES.contains(&kind) {
                let own =
                    Self { path: self.path.clone(), root: schema.clone(), version: self.version };
                format!("{} {}", own.to_lark(is_lenient)?, closed(""))
            } else if kind != "string"
                || schema.get("const").is_some()
                || !has_only(schema, &["type", "enum"])
            {
                return Ok(None);
            } else if let Some(values) = schema["enum"].as_array() {
                let texts: Vec<_> = values.iter().filter_map(Value::as_str).map(closed).collect();
                if texts.is_empty() {
                    return Ok(None);
                }
                format!("({})", texts.join(" | "))
            } else {
                "element_text".to_owned()
            };
            let open = literal(format!("{PARAMETER_OPEN}{name}>\n"));
            let is_required = required.iter().any(|other| other == name);
            elements.push(format!("({open} {value}){}", if is_required { "" } else { "?" }));
        }
        Ok(Some(if elements.is_empty() { literal(String::new()) } else { elements.join(" ") }))
    }
}
