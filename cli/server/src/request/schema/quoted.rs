//! The grammar of arguments in Gemma 4's syntax, which has bare keys and a token around strings.
//!
//! A value whose schema this syntax cannot express is written as JSON, which the parser accepts too.

use super::{Schema, elements::ANNOTATIONS};
use crate::error::ApiResult;
use matrixai_texts::tool_calls::quoted::is_bare_key;
use serde_json::Value;

/// The Lark rules for the arguments of several functions. They refer to the terminal `TEXT`.
pub(crate) struct QuotedRules {
    /// The expression for the delimiter of strings.
    quote: String,
    rules: Vec<String>,
}

impl QuotedRules {
    pub(crate) const fn new(quote: String) -> Self {
        Self { quote, rules: Vec::new() }
    }

    /// Adds the rules for a function's arguments, and returns the name of their rule.
    pub(crate) fn arguments(&mut self, schema: &Schema, is_lenient: bool) -> ApiResult<String> {
        // This also checks the schema. A reference has no meaning in a part of it.
        let whole = schema.to_lark(is_lenient)?;
        if schema.root.to_string().contains("\"$ref\"") {
            return Ok(self.add(whole));
        }
        self.value(schema, &schema.root, is_lenient)
    }

    pub(crate) fn into_text(self) -> String {
        let rules = self.rules.iter().enumerate();
        rules.map(|(index, rule)| format!("quoted_{index}: {rule}\n")).collect()
    }

    fn add(&mut self, expression: String) -> String {
        self.rules.push(expression);
        format!("quoted_{}", self.rules.len() - 1)
    }

    /// Adds the rules for a subschema of `owner`, and returns the name of its rule.
    fn value(&mut self, owner: &Schema, schema: &Value, is_lenient: bool) -> ApiResult<String> {
        let has_only = |keywords: &[&str]| {
            let is_known = |name: &str| keywords.contains(&name) || ANNOTATIONS.contains(&name);
            schema.as_object().is_some_and(|all| all.keys().all(|key| is_known(key)))
        };
        let quote = self.quote.clone();
        let expression = match schema["type"].as_str().unwrap_or_default() {
            "string" if has_only(&["type"]) => Some(format!("{quote} TEXT? {quote}")),
            "string" if has_only(&["type", "enum"]) => {
                let values = schema["enum"].as_array().into_iter().flatten();
                let texts: Vec<_> = values.filter_map(Value::as_str).map(literal).collect();
                (!texts.is_empty()).then(|| format!("{quote} ({}) {quote}", texts.join(" | ")))
            }
            "array" if has_only(&["type", "items"]) && schema["items"].is_object() => {
                let item = self.value(owner, &schema["items"], is_lenient)?;
                Some(format!("\"[\" ({item} (\",\" {item})*)? \"]\""))
            }
            "object" if has_only(&["type", "properties", "required", "additionalProperties"]) => {
                self.object(owner, schema, is_lenient)?
            }
            _ => None,
        };
        let as_json = || {
            let (path, root) = (owner.path.clone(), schema.clone());
            Schema { path, root, version: owner.version }.to_lark(is_lenient)
        };
        Ok(self.add(expression.map_or_else(as_json, Ok)?))
    }

    /// Returns the expression for an object with only its listed properties. They are in the order in
    /// which the model's template prints them, which is alphabetical.
    fn object(
        &mut self,
        owner: &Schema,
        schema: &Value,
        is_lenient: bool,
    ) -> ApiResult<Option<String>> {
        let Some(properties) = schema["properties"].as_object() else { return Ok(None) };
        let required = schema["required"].as_array().map_or(&[][..], Vec::as_slice);
        let is_listed = |name: &Value| name.as_str().is_some_and(|of| properties.contains_key(of));
        let is_closed = match schema.get("additionalProperties") {
            Some(further) => further == false,
            None => !properties.is_empty(),
        };
        if !is_closed
            || !required.iter().all(is_listed)
            || !properties.iter().all(|(name, child)| is_bare_key(name) && child.is_object())
        {
            return Ok(None);
        }
        let mut sorted: Vec<_> = properties.iter().collect();
        sorted.sort_by_key(|(name, _)| name.to_lowercase());
        // These expressions match the remaining properties and the closing brace, at the start of the
        // object and after a property.
        let (mut first, mut later) = (literal("}"), literal("}"));
        for (name, child) in sorted.into_iter().rev() {
            let value = self.value(owner, child, is_lenient)?;
            let member = format!("{} {value} {later}", literal(&format!("{name}:")));
            let member = self.add(member);
            (first, later) = if required.iter().any(|other| other == name) {
                (member.clone(), self.add(format!("\",\" {member}")))
            } else {
                let either = self.add(format!("{member} | {first}"));
                (either, self.add(format!("\",\" {member} | {later}")))
            };
        }
        Ok(Some(format!("\"{{\" {first}")))
    }
}

/// Returns the Lark expression that matches exactly this text.
pub(crate) fn literal(text: &str) -> String {
    Value::from(text).to_string()
}
