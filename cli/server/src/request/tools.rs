//! The `tools`, `tool_choice` and `parallel_tool_calls` of a chat request.

use crate::{
    error::{ApiError, ApiResult},
    limits::{TOOL_NAME_BYTES_MAX, TOOLS_MAX},
    request::{
        fields::{Fields, Param},
        schema::Schema,
    },
};
use serde_json::{Value, json};

/// The tools of a request, and how the model may use them.
#[derive(Debug)]
pub(crate) struct ToolUse {
    /// The definitions that the prompt shows, as the client wrote them.
    pub(crate) definitions: Vec<Value>,
    /// The functions that the answer may call.
    pub(crate) callable: Vec<Function>,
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

impl ToolUse {
    pub(super) fn read(fields: &mut Fields) -> ApiResult<Self> {
        let mut tools = Self {
            definitions: Vec::new(),
            callable: Vec::new(),
            is_required: false,
            is_parallel: fields.boolean("parallel_tool_calls")?.unwrap_or(true),
        };
        for param in fields.list("tools", TOOLS_MAX)? {
            let mut definition = param.value.clone();
            // This hint for other servers' caches must not reach the prompt.
            if let Some(entries) = definition.as_object_mut() {
                entries.retain(|name, hint| name != "cache_control" || hint.is_null());
            }
            tools.definitions.push(definition);
            let function = read_function(param)?;
            if tools.callable.iter().any(|other| other.name == function.name) {
                return Err(ApiError::invalid("tools", format!("defines {} twice", function.name)));
            }
            tools.callable.push(function);
        }
        match fields.take("tool_choice") {
            Some(param) if param.value.is_object() => {
                let name = read_chosen_name(param)?;
                tools.callable.retain(|function| function.name == name);
                (tools.is_required, tools.is_parallel) = (true, false);
            }
            Some(param) => match param.one_of(&["none", "auto", "required"])? {
                // A model that sees the tools would write calls anyway, so they are left out.
                "none" => (tools.definitions, tools.callable) = (Vec::new(), Vec::new()),
                choice => tools.is_required = choice == "required",
            },
            None => {}
        }
        if tools.is_required && tools.callable.is_empty() {
            return Err(ApiError::invalid("tool_choice", "demands a function that `tools` lacks"));
        }
        Ok(tools)
    }
}

fn read_function(param: Param) -> ApiResult<Function> {
    let mut function = unwrap_function(param)?;
    let name = function.require("name")?;
    let is_valid = |text: &str| {
        (1..=TOOL_NAME_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
    };
    if !name.value.as_str().is_some_and(is_valid) {
        return Err(name.invalid(format!(
            "must have 1 to {TOOL_NAME_BYTES_MAX} letters, digits, underscores, hyphens or dots"
        )));
    }
    function.string("description")?;
    let is_strict = function.boolean("strict")?.unwrap_or(false);
    let version = function.version;
    let absent = || Param { path: "tools".to_owned(), value: json!({ "properties": {} }), version };
    let parameters = Schema::read_arguments(function.take("parameters").unwrap_or_else(absent))?;
    function.finish()?;
    Ok(Function { name: name.string()?, parameters, is_strict })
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
