//! The JSON schemas of a request, and the checks that precede their compilation.
//!
//! llguidance catches its own panics, but a release build aborts on a panic. A schema is therefore
//! checked here for the values on which llguidance's compiler overflows or fails to format an
//! error, and for the shapes on which it needs unbounded time or memory.

pub(crate) mod elements;
pub(crate) mod quoted;
mod unions;

use crate::{
    error::{ApiError, ApiResult, excerpt},
    limits::{SCHEMA_BYTES_MAX, SCHEMA_DEPTH_MAX},
    request::fields::Param,
};
use llguidance::{
    derivre::{RegexAst, RegexBuilder},
    regex_to_lark,
};
use matrixai_texts::FrontendVersion;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The largest magnitude of a number in a schema. llguidance computes with bounds as `i64`.
const MAGNITUDE_MAX: f64 = 1e18;
/// The largest bound on the length of a string, list or object.
const COUNT_MAX: u64 = i32::MAX as u64;
/// The largest common multiple of a schema's `multipleOf` values, in units of their last decimal
/// place. llguidance multiplies two such numbers as `u32`.
const COMMON_MULTIPLE_MAX: u64 = u16::MAX as u64;
const MULTIPLE_DECIMALS_MAX: i32 = 8;
/// The maximum number of an object's properties. llguidance needs quadratic time for them.
const PROPERTIES_MAX: usize = 2048;
/// The maximum number of an object's optional properties if the schema has `minProperties` or
/// `maxProperties`. llguidance then repeats the object for each of them, which takes cubic time.
const COUNTED_PROPERTIES_MAX: usize = 64;
/// The maximum number of subschemas and enumerated values, including the copies that llguidance
/// makes of a reference's target to combine it with other keywords.
const EXPANDED_SIZE_MAX: usize = 100_000;
/// The common keywords that make llguidance copy the target of a `$ref` that stands beside them.
const STRUCTURAL: [&str; 8] =
    ["type", "properties", "required", "additionalProperties", "items", "allOf", "anyOf", "oneOf"];
/// The keywords with which other schemas can add properties to an object.
const COMPOSING: [&str; 5] = ["allOf", "anyOf", "oneOf", "$ref", "patternProperties"];
/// The values of `format` that llguidance enforces. JSON Schema treats any other as an annotation.
const FORMATS: [&str; 10] =
    ["date-time", "time", "date", "duration", "email", "hostname", "ipv4", "ipv6", "uuid", "uri"];

/// A JSON schema of limited size and depth.
#[derive(Clone, Debug)]
pub(crate) struct Schema {
    /// The path of the parameter that holds the schema.
    path: String,
    root: Value,
    version: FrontendVersion,
}

impl Schema {
    pub(crate) fn any_object() -> Self {
        let (path, root) = ("response_format".to_owned(), json!({ "type": "object" }));
        Self { path, root, version: FrontendVersion::CURRENT }
    }

    pub(super) fn read(param: Param) -> ApiResult<Self> {
        if !param.value.is_object() {
            return Err(param.mistyped("a JSON schema, written as an object"));
        }
        if param.value.to_string().len() > SCHEMA_BYTES_MAX {
            return Err(param.invalid(format!("is larger than {SCHEMA_BYTES_MAX} bytes")));
        }
        if depth(&param.value) > SCHEMA_DEPTH_MAX {
            return Err(
                param.invalid(format!("is nested more than {SCHEMA_DEPTH_MAX} levels deep"))
            );
        }
        Ok(Self { path: param.path, root: param.value, version: param.version })
    }

    /// Reads the schema of a function's arguments, which are always an object. A function takes
    /// only the arguments that it lists, unless its schema says otherwise.
    pub(super) fn read_arguments(param: Param) -> ApiResult<Self> {
        let Self { path, mut root, version } = Self::read(param)?;
        if root.get("type").is_some_and(|kind| kind != "object") {
            return Err(ApiError::invalid(&path, "must have the type `object`"));
        }
        root["type"] = json!("object");
        let is_listed = |name: &Value| name.as_str().and_then(|name| root["properties"].get(name));
        let mut required = root["required"].as_array().into_iter().flatten();
        let lists_all = root["properties"].is_object()
            && required.all(|name| is_listed(name).is_some())
            && COMPOSING.iter().all(|keyword| root.get(keyword).is_none());
        if lists_all && root.get("additionalProperties").is_none() {
            root["additionalProperties"] = json!(false);
        }
        Ok(Self { path, root, version })
    }

    pub(crate) fn into_json(self) -> Value {
        self.root
    }

    /// Returns the schema as a Lark expression for llguidance. A lenient schema skips the keywords
    /// that cannot be enforced, instead of failing to compile.
    pub(crate) fn to_lark(&self, is_lenient: bool) -> ApiResult<String> {
        let mut root = self.root.clone();
        adapt(&mut root, is_lenient, self.version);
        if self.version >= FrontendVersion::V2 {
            unions::rewrite(&mut root);
        }
        check(&root).map_err(|problem| ApiError {
            code: "invalid_json_schema",
            ..ApiError::invalid(&self.path, format!("is not a supported schema: {problem}"))
        })?;
        // Small models fill their token limit with white space if they may, so the only white space
        // is an optional space after a comma or a colon.
        root["x-guidance"] = json!({
            "whitespace_flexible": false,
            "item_separator": ", ?",
            "key_separator": ": ?",
            "lenient": is_lenient,
        });
        Ok(format!("%json {root}"))
    }
}

/// Narrows the bounds that exceed llguidance's range, such as those that schema generators write
/// for 64-bit types. Every value that the result allows is valid for the original schema too. The
/// keywords that constrain nothing are removed, and a lenient schema also loses the patterns that
/// llguidance cannot compile.
fn adapt(schema: &mut Value, is_lenient: bool, version: FrontendVersion) {
    let Value::Object(keywords) = schema else { return };
    if version >= FrontendVersion::V2 {
        keywords.retain(|keyword, value| !constrains_nothing(keyword, value));
    }
    let pattern = keywords.get("pattern").and_then(Value::as_str).filter(|_| is_lenient);
    let regex = pattern.map(|pattern| RegexAst::SearchRegex(regex_to_lark(pattern, "dw")));
    if regex.is_some_and(|regex| RegexBuilder::new().mk(&regex).is_err()) {
        keywords.retain(|keyword, _| keyword != "pattern");
    }
    for (keyword, value) in keywords {
        let number = value.as_f64().unwrap_or(0.0);
        match (keyword.as_str(), value) {
            ("minimum" | "exclusiveMinimum", bound) if number < -MAGNITUDE_MAX => {
                *bound = json!(-MAGNITUDE_MAX);
            }
            ("maximum" | "exclusiveMaximum", bound) if number > MAGNITUDE_MAX => {
                *bound = json!(MAGNITUDE_MAX);
            }
            ("maxLength" | "maxItems" | "maxProperties", bound) if number > COUNT_MAX as f64 => {
                *bound = json!(COUNT_MAX);
            }
            ("properties" | "patternProperties" | "$defs" | "definitions", Value::Object(map)) => {
                map.values_mut().for_each(|child| adapt(child, is_lenient, version));
            }
            ("allOf" | "anyOf" | "oneOf" | "prefixItems" | "items", Value::Array(list)) => {
                list.iter_mut().for_each(|child| adapt(child, is_lenient, version));
            }
            ("items" | "additionalItems" | "additionalProperties", child) => {
                adapt(child, is_lenient, version);
            }
            _ => {}
        }
    }
}

/// Whether a keyword that llguidance would refuse allows every value.
fn constrains_nothing(keyword: &str, value: &Value) -> bool {
    let is_empty = *value == json!({});
    match keyword {
        "format" => value.as_str().is_some_and(|format| !FORMATS.contains(&format)),
        "uniqueItems" => value == false,
        // Zod writes this for every record.
        "propertyNames" => is_empty || value == true || *value == json!({ "type": "string" }),
        "unevaluatedProperties" | "unevaluatedItems" => is_empty || value == true,
        "dependencies" | "dependentRequired" | "dependentSchemas" => is_empty,
        _ => false,
    }
}

/// Checks the keywords of a schema, of its subschemas and of the targets of its references.
fn check(root: &Value) -> Result<(), String> {
    // Each pending schema has a flag that tells whether `allOf` combines it with other schemas.
    let mut pending = vec![(root, false)];
    let (mut references, mut multiples) = (BTreeSet::new(), Vec::new());
    let (mut has_inner_id, mut counts_properties) = (false, false);
    let (mut size, mut optional_max) = (0, 0);
    while let Some((schema, is_combined)) = pending.pop() {
        size += 1 + schema["enum"].as_array().map_or(0, Vec::len);
        if size > EXPANDED_SIZE_MAX {
            return Err("a `$ref` that is combined with other keywords is recursive, or expands \
                        to too many subschemas"
                .to_owned());
        }
        let Some(keywords) = schema.as_object() else { continue };
        for (keyword, value) in keywords {
            if !is_well_formed(keyword, value) {
                return Err(format!("`{keyword}` cannot be {}", excerpt(value)));
            }
            match (keyword.as_str(), value) {
                ("properties" | "patternProperties", Value::Object(map)) => {
                    if map.len() > PROPERTIES_MAX {
                        return Err(format!("an object has more than {PROPERTIES_MAX} properties"));
                    }
                    let required = schema["required"].as_array().into_iter().flatten();
                    let required: BTreeSet<&str> = required.filter_map(Value::as_str).collect();
                    let optional = map.keys().filter(|name| !required.contains(name.as_str()));
                    optional_max = optional.count().max(optional_max);
                    pending.extend(map.values().map(|child| (child, false)));
                }
                ("allOf" | "anyOf" | "oneOf" | "prefixItems" | "items", Value::Array(list)) => {
                    let combines = keyword == "allOf" && list.len() > 1;
                    pending.extend(list.iter().map(|child| (child, combines)));
                }
                ("items" | "additionalItems" | "additionalProperties", _) => {
                    pending.push((value, false));
                }
                ("minProperties" | "maxProperties", _) => counts_properties = true,
                ("multipleOf", _) => multiples.extend(value.as_f64()),
                ("$id" | "id", _) => has_inner_id |= !std::ptr::eq(schema, root),
                ("$ref", Value::String(reference)) => {
                    let is_copied =
                        is_combined || STRUCTURAL.iter().any(|key| keywords.contains_key(*key));
                    if references.insert(reference) || is_copied {
                        pending.push((resolve(root, reference)?, false));
                    }
                }
                _ => {}
            }
        }
    }
    if has_inner_id && !references.is_empty() {
        return Err("`$ref` cannot be combined with an `$id` in a subschema".to_owned());
    }
    if counts_properties && optional_max > COUNTED_PROPERTIES_MAX {
        return Err(format!(
            "with `minProperties` or `maxProperties`, an object may have at most \
             {COUNTED_PROPERTIES_MAX} optional properties"
        ));
    }
    multiples.sort_by(f64::total_cmp);
    multiples.dedup();
    match common_multiple(&multiples) {
        Some(_) => Ok(()),
        None => Err("the values of `multipleOf` have too many digits".to_owned()),
    }
}

/// Returns the target of a reference. llguidance decodes no escape sequence, so with one it would
/// compile another target than the one that has been checked.
fn resolve<'a>(root: &'a Value, reference: &str) -> Result<&'a Value, String> {
    let pointer = reference.strip_prefix('#').filter(|rest| !rest.contains(['%', '~']));
    let pointer = pointer.map(|rest| if rest == "/" { "" } else { rest });
    pointer.and_then(|rest| root.pointer(rest)).ok_or_else(|| {
        format!(
            "`$ref` must point into the schema without `%` or `~`, unlike {}",
            excerpt(reference)
        )
    })
}

fn is_well_formed(keyword: &str, value: &Value) -> bool {
    match keyword {
        "minimum" | "maximum" => value.is_number() && has_small_numbers(value),
        "exclusiveMinimum" | "exclusiveMaximum" => {
            value.is_boolean() || (value.is_number() && has_small_numbers(value))
        }
        "multipleOf" => value.as_f64().is_some_and(|number| number > 0.0),
        "minLength" | "maxLength" | "minItems" | "maxItems" | "minProperties" | "maxProperties" => {
            value.as_u64().is_some_and(|count| count <= COUNT_MAX)
        }
        "pattern" | "format" | "$ref" => value.is_string(),
        "properties" | "patternProperties" => value.is_object(),
        "allOf" | "anyOf" | "oneOf" | "prefixItems" => value.is_array(),
        "required" => value.as_array().is_some_and(|names| names.iter().all(Value::is_string)),
        "enum" => value.is_array() && has_small_numbers(value),
        "const" => has_small_numbers(value),
        _ => true,
    }
}

/// Returns the least common multiple of decimal numbers in units of their last decimal place, or
/// `None` if it exceeds the limit.
fn common_multiple(numbers: &[f64]) -> Option<u64> {
    let scale = (0..=MULTIPLE_DECIMALS_MAX)
        .map(|decimals| 10_f64.powi(decimals))
        .find(|scale| numbers.iter().all(|number| (number * scale).round() / scale == *number))?;
    numbers.iter().try_fold(1, |common: u64, number| {
        let units = (number * scale).round() as u64;
        let mut multiples = (1..=COMMON_MULTIPLE_MAX / units.max(1)).map(|factor| factor * units);
        multiples.find(|multiple| multiple.is_multiple_of(common))
    })
}

fn has_small_numbers(value: &Value) -> bool {
    value.as_f64().is_none_or(|number| number.abs() <= MAGNITUDE_MAX)
        && children(value).all(has_small_numbers)
}

fn depth(value: &Value) -> usize {
    children(value).map(|child| 1 + depth(child)).max().unwrap_or(0)
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let members = value.as_object().into_iter().flat_map(|map| map.values());
    value.as_array().into_iter().flatten().chain(members)
}
