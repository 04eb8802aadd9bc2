//! Rewrites a `oneOf` as an `anyOf` where the alternatives exclude each other by their types, their
//! values or a tag. llguidance proves that only for inline schemas, whereas Pydantic writes a
//! discriminated union as a `oneOf` of references.

use serde_json::{Value, json};
use std::{collections::BTreeMap, mem};

/// The number of subschemas and values that are examined for one schema. The unions beyond it stay
/// as they are.
const STEPS_MAX: usize = 100_000;
/// The maximum number of references and nested unions between an alternative and its schemas.
const INDIRECTIONS_MAX: usize = 8;

/// A schema that is neither a reference nor a union.
struct Leaf<'a> {
    /// The index of the alternative to which the schema belongs.
    alternative: usize,
    pointer: String,
    schema: &'a Value,
}

struct UnionSearch<'a> {
    root: &'a Value,
    steps_left: usize,
    /// The pointers of the exclusive unions, each after those of the unions inside it.
    unions: Vec<String>,
    /// The pointers of the tagged objects, with the names of their tags.
    tags: Vec<(String, &'a str)>,
}

/// Rewrites the exclusive unions of a schema. A tag becomes required, because Pydantic leaves out a
/// tag with a default from `required`, but cannot read an object without it.
pub(super) fn rewrite(root: &mut Value) {
    // Renaming the keyword would break a reference into one of its alternatives.
    if root.to_string().contains("/oneOf/") {
        return;
    }
    let mut search =
        UnionSearch { root, steps_left: STEPS_MAX, unions: Vec::new(), tags: Vec::new() };
    search.visit(search.root, String::new());
    let UnionSearch { unions, tags, .. } = search;
    let tags: Vec<_> = tags.into_iter().map(|(pointer, tag)| (pointer, json!(tag))).collect();
    for (pointer, tag) in tags {
        if let Some(Value::Object(keywords)) = root.pointer_mut(&pointer)
            && let Value::Array(required) = keywords.entry("required").or_insert_with(|| json!([]))
            && !required.contains(&tag)
        {
            required.push(tag);
        }
    }
    for pointer in unions {
        if let Some(Value::Object(keywords)) = root.pointer_mut(&pointer) {
            let rename = |(keyword, value): (String, Value)| {
                (if keyword == "oneOf" { "anyOf".to_owned() } else { keyword }, value)
            };
            *keywords = mem::take(keywords).into_iter().map(rename).collect();
        }
    }
}

impl<'a> UnionSearch<'a> {
    fn visit(&mut self, schema: &'a Value, pointer: String) {
        for (keyword, value) in schema.as_object().into_iter().flatten() {
            match (keyword.as_str(), value) {
                (
                    "properties" | "patternProperties" | "$defs" | "definitions",
                    Value::Object(map),
                ) => {
                    for (name, child) in map {
                        let name = name.replace('~', "~0").replace('/', "~1");
                        self.visit(child, format!("{pointer}/{keyword}/{name}"));
                    }
                }
                ("allOf" | "anyOf" | "oneOf" | "prefixItems" | "items", Value::Array(list)) => {
                    for (index, child) in list.iter().enumerate() {
                        self.visit(child, format!("{pointer}/{keyword}/{index}"));
                    }
                }
                ("items" | "additionalItems" | "additionalProperties", child) => {
                    self.visit(child, format!("{pointer}/{keyword}"));
                }
                _ => {}
            }
        }
        if schema.get("anyOf").is_none() && self.prove_exclusive(schema, &pointer).is_some() {
            self.unions.push(pointer);
        }
    }

    /// Succeeds if a schema has a `oneOf` whose alternatives exclude each other, and records the tag
    /// that this needs.
    fn prove_exclusive(&mut self, schema: &'a Value, pointer: &str) -> Option<()> {
        let mut leaves = Vec::new();
        for (alternative, schema) in schema["oneOf"].as_array()?.iter().enumerate() {
            let leaf =
                Leaf { alternative, pointer: format!("{pointer}/oneOf/{alternative}"), schema };
            self.collect_leaves(leaf, 0, &mut leaves)?;
        }
        if self.check_disjoint(&leaves, None).is_some() {
            return Some(());
        }
        let objects = || leaves.iter().filter(|leaf| leaf.schema["type"] == "object");
        let first: &'a Value = objects().next()?.schema;
        // A tag that is already required comes before others, because it changes no object.
        let required = first["required"].as_array().into_iter().flatten();
        let named = [&schema["discriminator"]["propertyName"]].into_iter().chain(required);
        let properties = first["properties"].as_object()?.keys().map(String::as_str);
        let mut candidates = named.filter_map(Value::as_str).chain(properties);
        let tag = candidates.find(|tag| self.check_disjoint(&leaves, Some(tag)).is_some())?;
        self.tags.extend(objects().map(|leaf| (leaf.pointer.clone(), tag)));
        Some(())
    }

    /// Follows references and nested unions. The keywords beside them can only exclude more values.
    fn collect_leaves(
        &mut self,
        leaf: Leaf<'a>,
        depth: usize,
        leaves: &mut Vec<Leaf<'a>>,
    ) -> Option<()> {
        self.step().filter(|()| depth <= INDIRECTIONS_MAX)?;
        let Leaf { alternative, schema, .. } = leaf;
        if let Some(reference) = schema["$ref"].as_str() {
            let pointer = reference.strip_prefix('#')?.to_owned();
            let schema = self.root.pointer(&pointer)?;
            return self.collect_leaves(Leaf { alternative, pointer, schema }, depth + 1, leaves);
        }
        let union = ["oneOf", "anyOf"].into_iter().find(|keyword| schema[keyword].is_array());
        let Some(keyword) = union.filter(|_| schema.get("type").is_none()) else {
            leaves.push(leaf);
            return Some(());
        };
        schema[keyword].as_array()?.iter().enumerate().try_for_each(|(index, schema)| {
            let pointer = format!("{}/{keyword}/{index}", leaf.pointer);
            self.collect_leaves(Leaf { alternative, pointer, schema }, depth + 1, leaves)
        })
    }

    /// Succeeds if no value matches the leaves of two alternatives, given that objects have `tag`.
    fn check_disjoint(&mut self, leaves: &[Leaf<'a>], tag: Option<&str>) -> Option<()> {
        // The alternative that allows each value of a type. `None` stands for all its values.
        let mut owners: BTreeMap<(&str, Option<String>), usize> = BTreeMap::new();
        for Leaf { alternative, schema, .. } in leaves {
            self.step()?;
            let kind = schema["type"].as_str();
            let kind = kind.map(|kind| if kind == "integer" { "number" } else { kind });
            let keys: Vec<_> = match (kind, tag, self.constants(schema)) {
                (Some("object"), Some(tag), _) => {
                    let values = self.constants(&schema["properties"][tag])?.iter();
                    let key = |value| Some(("object", Some(scalar(value)?.1)));
                    values.map(key).collect::<Option<_>>()?
                }
                (_, _, Some(values)) => {
                    let key = |value| scalar(value).map(|(kind, text)| (kind, Some(text)));
                    values.iter().map(key).collect::<Option<_>>()?
                }
                (kind, ..) => vec![(kind?, None)],
            };
            for key in keys {
                self.step()?;
                if *owners.entry(key).or_insert(*alternative) != *alternative {
                    return None;
                }
            }
        }
        let is_shared = |((kind, _), owner): (&(&str, Option<String>), &usize)| {
            owners.get(&(*kind, None)).is_some_and(|other| other != owner)
        };
        (!owners.iter().any(is_shared)).then_some(())
    }

    /// Returns the values that a schema, or the target of its reference, enumerates.
    fn constants(&self, schema: &'a Value) -> Option<&'a [Value]> {
        let pointer = schema["$ref"].as_str().and_then(|reference| reference.strip_prefix('#'));
        [schema].into_iter().chain(pointer.and_then(|of| self.root.pointer(of))).find_map(
            |schema| {
                let listed = schema["enum"].as_array().map(Vec::as_slice);
                schema.get("const").map(std::slice::from_ref).or(listed)
            },
        )
    }

    fn step(&mut self) -> Option<()> {
        self.steps_left = self.steps_left.checked_sub(1)?;
        Some(())
    }
}

/// Returns the type of a scalar, and a text that is the same for equal values such as 1 and 1.0.
fn scalar(value: &Value) -> Option<(&'static str, String)> {
    match value {
        Value::Null => Some(("null", value.to_string())),
        Value::Bool(_) => Some(("boolean", value.to_string())),
        // Adding zero turns -0 into 0.
        Value::Number(number) => Some(("number", (number.as_f64()? + 0.0).to_string())),
        Value::String(_) => Some(("string", value.to_string())),
        Value::Array(_) | Value::Object(_) => None,
    }
}
