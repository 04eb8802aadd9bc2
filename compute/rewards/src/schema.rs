//! A validator for the assertions of JSON Schema (draft 2020-12) that describe structured output.
//!
//! A buyer's schema runs on strangers' machines and on the referee, so its cost must be bounded, and
//! its verdicts must never change. The available libraries promise neither.

use regex::Regex;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

const SCHEMA_BYTES_MAX: usize = 1 << 20;
const PATTERNS_MAX: usize = 64;
/// The number of keywords and comparisons that may be applied to one completion, and their nesting.
const STEPS_MAX: usize = 1_000_000;
const DEPTH_MAX: usize = 256;
const TYPES: [&str; 7] = ["null", "boolean", "object", "array", "number", "integer", "string"];
/// The keywords that assert something, but are not implemented. Unknown ones are annotations.
const UNSUPPORTED: [&str; 12] = [
    "$dynamicRef",
    "$recursiveRef",
    "additionalItems",
    "contains",
    "dependencies",
    "dependentRequired",
    "dependentSchemas",
    "if",
    "patternProperties",
    "propertyNames",
    "unevaluatedItems",
    "unevaluatedProperties",
];

#[derive(Clone)]
pub(crate) struct Schema {
    root: Value,
    patterns: BTreeMap<String, Regex>,
}

/// The validation of one value.
struct Validation<'a> {
    schema: &'a Schema,
    steps_left: usize,
}

/// The sign that a validation has exceeded its limits.
struct TooCostly;

impl Schema {
    /// Parses a schema, and refuses it if it has an invalid or an unsupported keyword.
    pub(crate) fn new(text: &str) -> Result<Self, String> {
        if text.len() > SCHEMA_BYTES_MAX {
            return Err(format!("a schema may have at most {SCHEMA_BYTES_MAX} bytes"));
        }
        let mut root: Value = serde_json::from_str(text)
            .map_err(|error| format!("the schema is not JSON: {error}"))?;
        root.sort_all_objects();
        let (mut patterns, mut pending) = (BTreeMap::new(), vec![&root]);
        let mut referenced = std::collections::BTreeSet::new();
        while let Some(schema) = pending.pop() {
            let keywords = match schema {
                Value::Bool(_) => continue,
                Value::Object(keywords) => keywords,
                _ => return Err("a schema must be a JSON object or a Boolean".to_owned()),
            };
            for (keyword, argument) in keywords {
                let invalid = || format!("the schema's keyword `{keyword}` has an invalid value");
                match (keyword.as_str(), argument) {
                    ("$ref", Value::String(path)) if referenced.insert(path) => {
                        pending.push(target(&root, path).ok_or_else(|| {
                            format!("the reference {path:?} does not point into the schema")
                        })?);
                    }
                    ("pattern", Value::String(pattern)) if patterns.len() < PATTERNS_MAX => {
                        patterns.insert(pattern.clone(), crate::pattern::compile(pattern)?);
                    }
                    ("pattern", Value::String(_)) => {
                        return Err(format!("a schema may have at most {PATTERNS_MAX} patterns"));
                    }
                    ("properties", Value::Object(schemas)) => pending.extend(schemas.values()),
                    ("allOf" | "anyOf" | "oneOf" | "prefixItems", Value::Array(all)) => {
                        pending.extend(all)
                    }
                    ("items" | "additionalProperties" | "not", _) => pending.push(argument),
                    _ if UNSUPPORTED.contains(&keyword.as_str()) => {
                        return Err(format!("the schema's keyword `{keyword}` is not supported"));
                    }
                    _ if is_valid_argument(keyword, argument) => {}
                    _ => return Err(invalid()),
                }
            }
        }
        Ok(Self { patterns, root })
    }

    /// Returns whether a value satisfies the schema, or fails if deciding that takes too long.
    pub(crate) fn accepts(&self, mut value: Value) -> Result<bool, String> {
        value.sort_all_objects();
        let verdict =
            Validation { schema: self, steps_left: STEPS_MAX }.holds(&self.root, &value, 0);
        verdict.map_err(|TooCostly| {
            "the schema is too deeply nested or too costly to apply".to_owned()
        })
    }
}

fn target<'a>(root: &'a Value, path: &str) -> Option<&'a Value> {
    root.pointer(path.strip_prefix('#')?)
}

/// Returns whether a keyword that has no subschema has a value of the right type.
fn is_valid_argument(keyword: &str, argument: &Value) -> bool {
    let is_type = |name: &Value| name.as_str().is_some_and(|name| TYPES.contains(&name));
    match keyword {
        "type" => {
            argument.as_array().map_or_else(|| is_type(argument), |all| all.iter().all(is_type))
        }
        "required" => argument.as_array().is_some_and(|names| names.iter().all(Value::is_string)),
        "enum" => argument.is_array(),
        "uniqueItems" => argument.is_boolean(),
        "$ref" => argument.is_string(),
        "multipleOf" => argument.as_f64() > Some(0.0),
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "minLength"
        | "maxLength" | "minItems" | "maxItems" | "minProperties" | "maxProperties" => {
            argument.is_number()
        }
        "pattern" | "properties" | "allOf" | "anyOf" | "oneOf" | "prefixItems" => false,
        _ => true,
    }
}

impl Validation<'_> {
    fn spend(&mut self, steps: usize) -> Result<(), TooCostly> {
        self.steps_left = self.steps_left.checked_sub(steps).ok_or(TooCostly)?;
        Ok(())
    }

    fn holds(&mut self, schema: &Value, value: &Value, depth: usize) -> Result<bool, TooCostly> {
        self.spend(if depth < DEPTH_MAX { 1 } else { usize::MAX })?;
        let Value::Object(keywords) = schema else { return Ok(*schema != Value::Bool(false)) };
        for (keyword, argument) in keywords {
            self.spend(1 + argument.as_array().map_or(0, Vec::len))?;
            if !self.applicator(keywords, (keyword, argument), value, depth + 1)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Applies a keyword of the schema `siblings`.
    fn applicator(
        &mut self,
        siblings: &Map<String, Value>,
        (keyword, argument): (&str, &Value),
        value: &Value,
        depth: usize,
    ) -> Result<bool, TooCostly> {
        let list = argument.as_array().map_or(&[][..], Vec::as_slice);
        let pairs: Vec<(&Value, &Value)> = match (keyword, value) {
            ("$ref", _) => {
                let path = argument.as_str().unwrap_or_default();
                target(&self.schema.root, path).map(|schema| (schema, value)).into_iter().collect()
            }
            ("not", _) => vec![(argument, value)],
            ("allOf" | "anyOf" | "oneOf", _) => list.iter().map(|schema| (schema, value)).collect(),
            ("prefixItems", Value::Array(items)) => list.iter().zip(items).collect(),
            ("items", Value::Array(items)) => {
                let listed =
                    siblings.get("prefixItems").and_then(Value::as_array).map_or(0, Vec::len);
                items.iter().skip(listed).map(|item| (argument, item)).collect()
            }
            ("properties" | "additionalProperties", Value::Object(fields)) => {
                self.spend(fields.len())?;
                let named = |name: &str| siblings.get("properties").and_then(|of| of.get(name));
                let schema_of = |name: &str| match keyword {
                    "properties" => named(name),
                    _ => named(name).is_none().then_some(argument),
                };
                fields.iter().filter_map(|(name, field)| Some((schema_of(name)?, field))).collect()
            }
            _ => return self.assertion(keyword, argument, value),
        };
        let mut holding = 0;
        for (schema, value) in &pairs {
            holding += usize::from(self.holds(schema, value, depth)?);
        }
        Ok(match keyword {
            "not" => holding == 0,
            "anyOf" => holding > 0,
            "oneOf" => holding == 1,
            _ => holding == pairs.len(),
        })
    }

    /// Applies a keyword that has no subschema.
    fn assertion(
        &mut self,
        keyword: &str,
        argument: &Value,
        value: &Value,
    ) -> Result<bool, TooCostly> {
        let list = argument.as_array().map_or(std::slice::from_ref(argument), Vec::as_slice);
        let (limit, number) = (argument.as_f64().unwrap_or(0.0), value.as_f64().unwrap_or(0.0));
        let is_within = |size: usize| match keyword.starts_with("min") {
            true => size as f64 >= limit,
            false => size as f64 <= limit,
        };
        self.spend(value.as_str().map_or(0, |text| text.len() / 16))?;
        Ok(match (keyword, value) {
            ("type", _) => {
                list.iter().any(|name| has_type(value, name.as_str().unwrap_or_default()))
            }
            ("const", _) => self.contains(std::slice::from_ref(argument), value)?,
            ("enum", _) => self.contains(list, value)?,
            ("minimum", Value::Number(_)) => number >= limit,
            ("maximum", Value::Number(_)) => number <= limit,
            ("exclusiveMinimum", Value::Number(_)) => number > limit,
            ("exclusiveMaximum", Value::Number(_)) => number < limit,
            // The tolerance makes 0.3 a multiple of 0.1.
            ("multipleOf", Value::Number(_)) => {
                (number / limit - (number / limit).round()).abs() < 1e-9
            }
            ("minLength" | "maxLength", Value::String(text)) => is_within(text.chars().count()),
            ("minItems" | "maxItems", Value::Array(items)) => is_within(items.len()),
            ("minProperties" | "maxProperties", Value::Object(fields)) => is_within(fields.len()),
            ("pattern", Value::String(text)) => {
                self.schema.patterns[argument.as_str().unwrap_or_default()].is_match(text)
            }
            ("required", Value::Object(fields)) => {
                list.iter().filter_map(Value::as_str).all(|name| fields.contains_key(name))
            }
            ("uniqueItems", Value::Array(items)) if *argument == Value::Bool(true) => {
                for (index, item) in items.iter().enumerate() {
                    if self.contains(&items[..index], item)? {
                        return Ok(false);
                    }
                }
                true
            }
            _ => true,
        })
    }

    fn contains(&mut self, list: &[Value], value: &Value) -> Result<bool, TooCostly> {
        let mut steps = 0;
        let is_found = list.iter().any(|other| is_equal(other, value, &mut steps));
        self.spend(steps).map(|()| is_found)
    }
}

fn has_type(value: &Value, name: &str) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Object(_) => name == "object",
        Value::Array(_) => name == "array",
        Value::String(_) => name == "string",
        Value::Number(number) => {
            name == "number"
                || name == "integer" && number.as_f64().is_some_and(|of| of.fract() == 0.0)
        }
    }
}

/// Compares values whose objects are sorted, such that 1 equals 1.0, and counts the comparisons.
fn is_equal(one: &Value, other: &Value, steps: &mut usize) -> bool {
    *steps += 1;
    match (one, other) {
        (Value::Number(a), Value::Number(b)) if a.is_f64() || b.is_f64() => {
            a.as_f64() == b.as_f64()
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_equal(a, b, steps))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len()
                && a.iter().zip(b).all(|(a, b)| a.0 == b.0 && is_equal(a.1, b.1, steps))
        }
        _ => one == other,
    }
}
