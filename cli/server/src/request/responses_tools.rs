//! The tools of the Responses API. A model knows only functions with plain names, so namespaces
//! and the other kinds of tool are translated into those, and their calls are translated back.

use crate::{
    error::ApiResult,
    limits::AGENT_TOOLS_MAX,
    request::{
        builtin_tools::{client_tool, leave_out},
        fields::{Fields, Param},
        messages::read_arguments,
        tools::{ToolChoice, ToolUse, check_name},
    },
};
use matrixai_texts::tool_calls::ToolCall;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The kinds of tool that a client runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ToolKind {
    Function,
    /// A tool whose input is free text, which the model writes as the argument `input`.
    Custom,
    Shell,
    LocalShell,
    ApplyPatch,
    /// A search for further tools, whose result has their definitions.
    Search,
}

/// The tool that one of the model's functions stands for.
#[derive(Clone, Debug)]
pub(crate) struct DeclaredTool {
    pub(crate) kind: ToolKind,
    namespace: Option<String>,
    name: String,
}

/// The tools of a request, by the names under which the model may call them.
pub(crate) type DeclaredTools = BTreeMap<String, DeclaredTool>;

/// The tools that a request has declared so far.
pub(super) struct ToolReader {
    tools: ToolUse,
    declared: DeclaredTools,
}

impl ToolKind {
    const ALL: [Self; 6] = [
        Self::Function,
        Self::Custom,
        Self::Shell,
        Self::LocalShell,
        Self::ApplyPatch,
        Self::Search,
    ];

    /// Returns the tool's type, the type of a call's item, and that item's field for the arguments.
    pub(crate) const fn names(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Function => ("function", "function_call", "arguments"),
            Self::Custom => ("custom", "custom_tool_call", "input"),
            Self::Shell => ("shell", "shell_call", "action"),
            Self::LocalShell => ("local_shell", "local_shell_call", "action"),
            Self::ApplyPatch => ("apply_patch", "apply_patch_call", "operation"),
            Self::Search => ("tool_search", "tool_search_call", "arguments"),
        }
    }

    /// Returns the kind of tool whose calls are items of this type.
    pub(super) fn of_call(item_type: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.names().1 == item_type)
    }

    /// Reads the item of an earlier call, in the form in which the model has written it.
    pub(super) fn read_call(self, item: &mut Fields) -> ApiResult<ToolCall> {
        let name = self.read_name(item)?;
        let written = item.require(self.names().2)?;
        let arguments = match self {
            Self::Custom => json!({ "input": written.string()? }).to_string(),
            _ => read_arguments(written)?,
        };
        item.accept(&["parsed_arguments", "execution", "environment", "caller", "created_by"]);
        Ok(ToolCall { name, arguments })
    }

    fn of_tool(kind: &Param) -> Option<Self> {
        Self::ALL.into_iter().find(|known| kind.value == known.names().0)
    }

    const fn has_name(self) -> bool {
        matches!(self, Self::Function | Self::Custom)
    }

    /// Reads the name of the model's function from a call or from `tool_choice`.
    fn read_name(self, fields: &mut Fields) -> ApiResult<String> {
        if !self.has_name() {
            return Ok(self.names().0.to_owned());
        }
        let namespace = fields.string("namespace")?;
        Ok(qualified(namespace.as_deref(), &fields.require("name")?.string()?))
    }
}

impl DeclaredTool {
    pub(crate) fn function(name: &str) -> Self {
        Self { kind: ToolKind::Function, namespace: None, name: name.to_owned() }
    }

    /// Returns the name under which the prompt shows the tool.
    pub(crate) fn qualified_name(&self) -> String {
        qualified(self.namespace.as_deref(), &self.name)
    }

    /// Returns the item of a call with these arguments, without its ids and its status.
    pub(crate) fn item(&self, arguments: &str) -> Value {
        let (_, item_type, field) = self.kind.names();
        let mut item = json!({ "type": item_type });
        if self.kind.has_name() {
            item["name"] = json!(self.name);
        }
        if let Some(namespace) = &self.namespace {
            item["namespace"] = json!(namespace);
        }
        let parsed = || {
            arguments.parse::<Value>().ok().filter(Value::is_object).unwrap_or_else(|| json!({}))
        };
        item[field] = match self.kind {
            ToolKind::Function => json!(arguments),
            // Without its argument, the call reaches the tool as it is, which reports the mistake.
            ToolKind::Custom => json!(parsed()["input"].as_str().unwrap_or(arguments)),
            _ => parsed(),
        };
        match self.kind {
            ToolKind::LocalShell => {
                item[field]["type"] = json!("exec");
                item[field]["env"] = json!({});
            }
            ToolKind::Search => item["execution"] = json!("client"),
            _ => {}
        }
        item
    }
}

impl ToolReader {
    /// Reads `tools` and `parallel_tool_calls`.
    pub(super) fn read(fields: &mut Fields) -> ApiResult<Self> {
        let tools = ToolUse::new(fields.boolean("parallel_tool_calls")?.unwrap_or(true));
        let mut reader = Self { tools, declared: DeclaredTools::new() };
        for tool in fields.list("tools", AGENT_TOOLS_MAX)? {
            reader.add(tool, false)?;
        }
        Ok(reader)
    }

    /// Adds the tools that a search has found, and returns the text that shows them to the model.
    pub(super) fn load(&mut self, found: Vec<Param>) -> ApiResult<String> {
        let mut lines = Vec::new();
        for tool in found {
            for name in self.add(tool, true)? {
                lines.push(self.tools.show_reference(&name));
            }
        }
        Ok(lines.join("\n"))
    }

    /// Applies `tool_choice`.
    pub(super) fn finish(mut self, choice: Option<Param>) -> ApiResult<(ToolUse, DeclaredTools)> {
        // Agents' instructions name their tools without the namespace, and so do some calls.
        let mut by_name = BTreeMap::<String, Vec<DeclaredTool>>::new();
        for tool in self.declared.values() {
            by_name.entry(tool.name.clone()).or_default().push(tool.clone());
        }
        for (name, tools) in by_name {
            if let [only] = tools.as_slice()
                && !self.declared.contains_key(&name)
            {
                self.tools.aliases.insert(name.clone(), only.qualified_name());
                self.declared.insert(name, only.clone());
            }
        }
        let choice = match choice {
            Some(param) if param.value.is_object() => {
                let mut choice = param.object()?;
                let kind = choice.require("type")?;
                choice.redirect(&[("function", "its fields directly in the tool")])?;
                let Some(known) = ToolKind::of_tool(&kind) else {
                    return Err(kind.invalid("must be the type of a tool that the client runs"));
                };
                let name = known.read_name(&mut choice)?;
                choice.finish()?;
                ToolChoice::Named(self.tools.aliases.get(&name).cloned().unwrap_or(name))
            }
            named => ToolChoice::of_name(named)?,
        };
        Ok((self.tools.with_choice(choice)?, self.declared))
    }

    /// Adds a tool or a namespace, and returns the names of its functions. `is_found` tells whether
    /// it is the result of a search, which may repeat a tool.
    fn add(&mut self, param: Param, is_found: bool) -> ApiResult<Vec<String>> {
        if param.value["type"] != "namespace" {
            return Ok(Vec::from_iter(self.add_tool(param, None, String::new(), is_found)?));
        }
        let mut fields = param.object()?;
        let namespace = check_name(fields.require("name")?)?;
        // The description can be long, so only the first function has it.
        let description = fields.string("description")?.filter(|text| !text.is_empty());
        let mut preface = description.map(|text| format!("{namespace}: {text}\n\n"));
        let mut names = Vec::new();
        for tool in fields.list("tools", AGENT_TOOLS_MAX)? {
            let preface = preface.take().unwrap_or_default();
            names.extend(self.add_tool(tool, Some(&namespace), preface, is_found)?);
        }
        fields.accept(&["type", "defer_loading"]);
        fields.finish().map(|()| names)
    }

    /// Adds a tool whose description follows `preface`, and returns its name unless it is left out.
    fn add_tool(
        &mut self,
        param: Param,
        namespace: Option<&str>,
        preface: String,
        is_found: bool,
    ) -> ApiResult<Option<String>> {
        let mut tool = param.object()?;
        let written = tool.require("type")?;
        tool.redirect(&[("function", "its fields directly in the tool")])?;
        let runs_at_client = |kind: &ToolKind| match kind {
            ToolKind::Search => tool.peek("execution") == "client",
            ToolKind::Shell => {
                tool.peek("environment")["type"].as_str().is_none_or(|place| place == "local")
            }
            _ => true,
        };
        let Some(kind) = ToolKind::of_tool(&written).filter(runs_at_client) else {
            return leave_out(&written).map(|()| None);
        };
        let mut description = preface + &tool.string("description")?.unwrap_or_default();
        if let Some((text, parameters)) = client_tool(&written) {
            description.push_str(text);
            tool = tool.with_value("parameters", parameters);
        }
        if kind == ToolKind::Custom {
            if let Some(grammar) = tool.peek("format")["definition"].as_str() {
                description.push_str("\n\nThe argument `input` must follow this grammar:\n");
                description.push_str(grammar);
            }
            let input = json!({ "input": { "type": "string" } });
            let schema = json!({ "type": "object", "properties": input, "required": ["input"] });
            tool = tool.with_value("parameters", schema);
            tool.accept(&["format"]);
        }
        if !description.is_empty() {
            tool = tool.with("description", &description);
        }
        let name = if kind.has_name() {
            check_name(tool.require("name")?)?
        } else {
            kind.names().0.to_owned()
        };
        let declared = DeclaredTool { kind, namespace: namespace.map(str::to_owned), name };
        let name = declared.qualified_name();
        if !(is_found && self.declared.contains_key(&name)) {
            let is_deferred = tool.boolean("defer_loading")? == Some(true) || is_found;
            tool.accept(&["output_schema", "allowed_callers", "execution", "environment"]);
            self.tools.add_unwrapped(name.clone(), tool, "parameters", is_deferred)?;
            self.declared.insert(name.clone(), declared);
        }
        Ok(Some(name))
    }
}

/// Joins a namespace and a name with two underscores, with which some namespaces end already.
fn qualified(namespace: Option<&str>, name: &str) -> String {
    match namespace.filter(|namespace| !namespace.is_empty()) {
        Some(namespace) => format!("{}__{name}", namespace.trim_end_matches("__")),
        None => name.to_owned(),
    }
}
