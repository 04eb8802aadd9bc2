//! The `tools`, `tool_choice` and `parallel_tool_calls` of a request.

use crate::{
    error::{ApiError, ApiResult},
    limits::{AGENT_TOOLS_MAX, FORMER_TOOL_NAME_BYTES_MAX, TOOL_NAME_BYTES_MAX, TOOLS_MAX},
    request::{
        fields::{Fields, Param},
        schema::Schema,
    },
};
use matrixai_texts::FrontendVersion;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The tools of a request, and how the model may use them.
#[derive(Debug)]
pub(crate) struct ToolUse {
    /// The definitions that the prompt shows, as the client wrote them.
    pub(crate) definitions: Vec<Value>,
    /// The functions that the answer may call.
    pub(crate) callable: Vec<Function>,
    /// Further names by which the answer may call a function, each with that function's name.
    pub(crate) aliases: BTreeMap<String, String>,
    /// The functions whose definitions move into the first result that refers to them.
    deferred: BTreeSet<String>,
    /// Whether the answer must be a call.
    pub(crate) is_required: bool,
    /// Whether the answer may have several calls.
    pub(crate) is_parallel: bool,
}

#[derive(Debug)]
pub(crate) struct Function {
    pub(crate) name: String,
    pub(crate) parameters: Schema,
    pub(crate) is_strict: bool,
}

/// The way in which a request wants its tools to be used.
pub(super) enum ToolChoice {
    None,
    Auto,
    Required,
    Named(String),
}

impl ToolUse {
    pub(super) const fn new(is_parallel: bool) -> Self {
        Self {
            definitions: Vec::new(),
            callable: Vec::new(),
            aliases: BTreeMap::new(),
            deferred: BTreeSet::new(),
            is_required: false,
            is_parallel,
        }
    }

    /// Reads the tools of a chat completion.
    pub(super) fn read(fields: &mut Fields) -> ApiResult<Self> {
        let mut tools = Self::new(fields.boolean("parallel_tool_calls")?.unwrap_or(true));
        for param in fields.list("tools", TOOLS_MAX)? {
            let mut definition = param.value.clone();
            // This hint for other servers' caches must not reach the prompt.
            if let Some(entries) = definition.as_object_mut() {
                entries.retain(|name, hint| name != "cache_control" || hint.is_null());
            }
            let mut function = unwrap_function(param)?;
            let name = check_name(function.require("name")?)?;
            tools.add(definition, read_function(name, function, "parameters")?)?;
        }
        tools.with_choice(match fields.take("tool_choice") {
            Some(param) if param.value.is_object() => ToolChoice::Named(read_chosen_name(param)?),
            named => ToolChoice::of_name(named)?,
        })
    }

    /// Adds a function whose fields are not wrapped in an object of their own, and whose schema is in the
    /// field `schema_name`. The prompt shows it like that of a chat completion.
    pub(super) fn add_unwrapped(
        &mut self,
        name: String,
        function: Fields,
        schema_name: &str,
        is_deferred: bool,
    ) -> ApiResult<()> {
        if self.callable.len() == AGENT_TOOLS_MAX {
            let problem = format!("may have at most {AGENT_TOOLS_MAX} functions");
            return Err(ApiError::invalid("tools", problem));
        }
        let shown = [
            ("name", json!(name)),
            ("description", function.peek("description").clone()),
            ("parameters", function.peek(schema_name).clone()),
        ];
        let shown: Value = shown.into_iter().filter(|(_, value)| !value.is_null()).collect();
        if is_deferred {
            self.deferred.insert(name.clone());
        }
        self.add(
            json!({ "type": "function", "function": shown }),
            read_function(name, function, schema_name)?,
        )?;
        // Deferred functions come last. Claude Code moves one within its list after a tool search, which
        // would otherwise invalidate the prefix cache.
        if !is_deferred {
            let first_deferred = self.definitions.len().saturating_sub(self.deferred.len() + 1);
            self.definitions[first_deferred..].rotate_right(1);
        }
        Ok(())
    }

    /// Returns the text by which a tool search's result refers to a function. A deferred function's
    /// definition moves there, because the prompt begins with the list of tools, and a new entry in
    /// that list would invalidate the whole prefix cache.
    pub(super) fn show_reference(&mut self, name: &str) -> String {
        let find = || self.definitions.iter().position(|tool| tool["function"]["name"] == name);
        let position = self.deferred.remove(name).then(find).flatten();
        match position.map(|index| self.definitions.remove(index)) {
            Some(tool) => format!("You can call the function {name}: {}", tool["function"]),
            None => format!("You can call the function {name}."),
        }
    }

    fn add(&mut self, definition: Value, function: Function) -> ApiResult<()> {
        if self.callable.iter().any(|other| other.name == function.name) {
            return Err(ApiError::invalid("tools", format!("defines {} twice", function.name)));
        }
        self.definitions.push(definition);
        self.callable.push(function);
        Ok(())
    }

    pub(super) fn with_choice(mut self, choice: ToolChoice) -> ApiResult<Self> {
        match choice {
            // A model that sees the tools would write calls anyway, so they are left out.
            ToolChoice::None => (self.definitions, self.callable) = (Vec::new(), Vec::new()),
            ToolChoice::Auto => {}
            ToolChoice::Required => self.is_required = true,
            ToolChoice::Named(name) => {
                self.callable.retain(|function| function.name == name);
                (self.is_required, self.is_parallel) = (true, false);
            }
        }
        if self.is_required && self.callable.is_empty() {
            return Err(ApiError::invalid("tool_choice", "demands a function that `tools` lacks"));
        }
        Ok(self)
    }
}

impl ToolChoice {
    /// Reads one of OpenAI's names for a choice.
    pub(super) fn of_name(param: Option<Param>) -> ApiResult<Self> {
        Ok(match param.map(|param| param.one_of(&["none", "auto", "required"])).transpose()? {
            Some("none") => Self::None,
            Some("required") => Self::Required,
            _ => Self::Auto,
        })
    }
}

/// Reads the name of a function or of a namespace.
pub(super) fn check_name(name: Param) -> ApiResult<String> {
    let bytes_max = if name.version >= FrontendVersion::V3 {
        TOOL_NAME_BYTES_MAX
    } else {
        FORMER_TOOL_NAME_BYTES_MAX
    };
    let is_valid = |text: &str| {
        (1..=bytes_max).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
    };
    if !name.value.as_str().is_some_and(is_valid) {
        return Err(name.invalid(format!(
            "must have 1 to {bytes_max} letters, digits, underscores, hyphens or dots"
        )));
    }
    name.string()
}

/// Reads the fields of a function other than its name.
fn read_function(name: String, mut function: Fields, schema_name: &str) -> ApiResult<Function> {
    function.string("description")?;
    let is_strict = function.boolean("strict")?.unwrap_or(false);
    let version = function.version;
    let absent = || Param { path: "tools".to_owned(), value: json!({ "properties": {} }), version };
    let parameters = Schema::read_arguments(function.take(schema_name).unwrap_or_else(absent))?;
    function.finish()?;
    Ok(Function { name, parameters, is_strict })
}

fn read_chosen_name(param: Param) -> ApiResult<String> {
    let mut function = unwrap_function(param)?;
    let name = function.require("name")?.string()?;
    function.finish().map(|()| name)
}

/// Returns the inner object of `{"type": "function", "function": {...}}`.
fn unwrap_function(param: Param) -> ApiResult<Fields> {
    let mut fields = param.object()?;
    fields.require("type")?.one_of(&["function"])?;
    let function = fields.require("function")?.object()?;
    fields.drop_any("cache_control");
    fields.finish().map(|()| function)
}
