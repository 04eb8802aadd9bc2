//! The `tools`, `tool_choice` and `parallel_tool_calls` of a request.

use crate::{
    error::{ApiError, ApiResult, excerpt},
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

/// The way in which a request wants its tools to be used.
pub(super) enum ToolChoice {
    None,
    Auto,
    Required,
    Named(String),
}

impl ToolUse {
    pub(super) const fn new(is_parallel: bool) -> Self {
        Self { definitions: Vec::new(), callable: Vec::new(), is_required: false, is_parallel }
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
            tools.add(definition, read_function(unwrap_function(param)?, "parameters")?)?;
        }
        tools.with_choice(match fields.take("tool_choice") {
            Some(param) if param.value.is_object() => ToolChoice::Named(read_chosen_name(param)?),
            named => ToolChoice::of_name(named)?,
        })
    }

    /// Adds a function whose fields are not wrapped in an object of their own, and whose schema is in the
    /// field `schema_name`. The prompt shows it like that of a chat completion.
    pub(super) fn add_unwrapped(&mut self, function: Fields, schema_name: &str) -> ApiResult<()> {
        let shown = [("name", "name"), ("description", "description"), ("parameters", schema_name)];
        let shown = shown.into_iter().map(|(name, own)| (name, function.peek(own).clone()));
        let shown: Value = shown.filter(|(_, value)| !value.is_null()).collect();
        self.add(
            json!({ "type": "function", "function": shown }),
            read_function(function, schema_name)?,
        )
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

/// Refuses a tool of a type that the provider of an API runs or defines itself.
pub(super) fn unsupported_tool(kind: &Param) -> ApiError {
    let message = format!(
        "The type {} is not supported, because this server knows only functions that the client defines and runs. \
         Switch that tool off in the client, or declare it as a function.",
        excerpt(&kind.value)
    );
    ApiError::of_param("unsupported_value", &kind.path, message)
}

fn read_function(mut function: Fields, schema_name: &str) -> ApiResult<Function> {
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
    let parameters = Schema::read_arguments(function.take(schema_name).unwrap_or_else(absent))?;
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
