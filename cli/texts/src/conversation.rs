//! Renders a conversation with tools as a prompt, for any chat model.
//!
//! The model's chat template is used as it is if it prints every message, tool and call. Otherwise
//! the conversation is adapted to the template's own format for tools or, as a last resort,
//! rewritten into messages that hold only text.

use crate::{
    adaptation::{self, REASONING_FIELD},
    answers,
    error::Result,
    json::{Json, Style},
    reasoning::ReasoningPhase,
    records::{ASSISTANT, ChatMessage, SYSTEM, TOOL, USER},
    template::{ChatTemplate, on_large_stack},
    template_settings::TemplateSettings,
    tokenizer::ModelTokenizer,
    tool_calls::{CallFormat, CallSyntax, ToolCall},
    version::FrontendVersion,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const TOOLS_INTRODUCTION: &str = "You can call the functions that these JSON schemas describe:";
const TOOLS_INSTRUCTION: &str = "If you need no function, answer in plain text. To call a \
                                 function, answer in this form:\n<tool_call>\n{\"name\": \
                                 \"function_name\", \"arguments\": {\"argument\": \
                                 \"value\"}}\n</tool_call>";

/// A message of a conversation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConversationTurn {
    /// The role of the author: [`SYSTEM`], [`USER`], [`ASSISTANT`] or [`TOOL`].
    pub role: &'static str,
    pub content: String,
    /// The reasoning that preceded an assistant's content. The template decides whether to print it.
    pub reasoning: String,
    /// The name of the author.
    pub name: Option<String>,
    /// The calls that an assistant made, each with its id.
    pub calls: Vec<(String, ToolCall)>,
    /// The id of the call whose result a tool's message holds.
    pub call_id: Option<String>,
}

/// The text after which a model writes its answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenderedPrompt {
    pub text: String,
    /// The format in which the prompt asks for tool calls.
    pub call_format: CallFormat,
    /// The phase in which the model begins its output.
    pub phase: ReasoningPhase,
}

/// A model's chat template, with what is known about its support for tools.
#[derive(Debug)]
pub struct ConversationRenderer {
    template: ChatTemplate,
    version: FrontendVersion,
    reasons: bool,
    /// The format in which the template prints calls, if it prints them in a known one.
    call_format: Option<CallFormat>,
    /// The same for a conversation with tools, for which the model may have another template.
    tool_call_format: Option<CallFormat>,
}

impl ConversationTurn {
    #[must_use]
    pub const fn new(role: &'static str, content: String) -> Self {
        Self {
            role,
            content,
            reasoning: String::new(),
            name: None,
            calls: Vec::new(),
            call_id: None,
        }
    }
}

impl ConversationRenderer {
    /// Compiles the tokenizer's chat template. This also adds the token with which the template
    /// ends answers to the tokenizer's EOS tokens.
    ///
    /// # Errors
    /// Fails if the template is not valid in the supported Jinja dialect.
    pub fn new(tokenizer: &mut ModelTokenizer) -> Result<Self> {
        let (template, version) = (tokenizer.template()?, tokenizer.version());
        tokenizer.add_answer_eos(&template);
        let call = ToolCall { name: "probe".to_owned(), arguments: "{\"a\": 1}".to_owned() };
        let answer = ChatMessage {
            tool_calls: vec![call_json(&call, &call_number(0))],
            ..ChatMessage::new(ASSISTANT, "")
        };
        let chat = [ChatMessage::new(USER, "?"), answer];
        let detect = |text: &str| {
            let own =
                template.traits.format.and_then(|of| CallFormat::of_output(of, text, &call.name));
            own.or_else(|| CallFormat::detect(text, &call.name, version))
        };
        let call_format = template.render(&chat, &[], false).ok().and_then(|text| detect(&text));
        let tool_call_format = if template.has_tool_template() {
            let tool = completed_tool(&json!({ "type": "function", "function": { "name": "f" } }));
            let rendered = template.render(&chat, &parse_tools(&[tool])?, false).ok();
            // A template for tools is also used if it prints only their definitions.
            rendered.and_then(|text| {
                if text.contains(&call.name) { detect(&text) } else { Some(CallFormat::FALLBACK) }
            })
        } else {
            call_format
        };
        Ok(Self { template, version, reasons: tokenizer.reasons(), call_format, tool_call_format })
    }

    /// Renders the prompt for the next answer. `tools` are definitions in the format of the OpenAI
    /// API.
    ///
    /// # Errors
    /// Fails if the template rejects even the rewritten conversation, or if a tool's definition is
    /// nested too deeply.
    pub fn render(
        &self,
        turns: &[ConversationTurn],
        tools: &[Value],
        settings: &TemplateSettings,
    ) -> Result<RenderedPrompt> {
        let renderer =
            Self { template: self.template.with_variables(&settings.variables), ..*self };
        let mut turns = turns.to_vec();
        if self.version >= FrontendVersion::V2 {
            sort_results(&mut turns);
        }
        let (mut text, call_format) = renderer.render_text(&turns, tools)?;
        let phase = settings.begin_answer(self.template.traits.format, self.reasons, &mut text);
        Ok(RenderedPrompt { text, call_format, phase })
    }

    fn render_text(
        &self,
        turns: &[ConversationTurn],
        tools: &[Value],
    ) -> Result<(String, CallFormat)> {
        on_large_stack(|| {
            let parsed = parse_tools(tools)?;
            let uses_tools = !tools.is_empty() || turns.iter().any(|turn| turn.role == TOOL);
            let format = if tools.is_empty() { self.call_format } else { self.tool_call_format };
            if format.is_some() || !uses_tools {
                let traits = self.template.traits;
                let messages = adaptation::for_format(traits.format, native_messages(turns));
                let mut text = self.render_completely(&messages, &parsed).ok();
                if text.is_none() && uses_tools && self.version >= FrontendVersion::V2 {
                    text = self.render_adapted(messages.clone(), tools)?;
                }
                if text.is_none() && uses_tools && (traits.format.is_some() || traits.is_extended) {
                    text = self.render_strictly(&messages, tools, format)?;
                }
                if let Some(text) = text {
                    let call_format = format.unwrap_or(CallFormat::FALLBACK);
                    return Ok((text, call_format));
                }
            }
            let mut messages = plain_messages(turns, &parsed);
            let text = self.render_completely(&messages, &[]).or_else(|_| {
                // Some templates have no system role, or allow it only at the start.
                let system = messages.iter_mut().filter(|one| one.role == SYSTEM);
                system.for_each(|one| one.role = USER);
                self.render_completely(&merge_repeated_roles(messages), &[])
            })?;
            Ok((text, CallFormat::FALLBACK))
        })
    }

    /// Renders a conversation with the smallest change that lets the template print it, so that a
    /// tool loop stays in the model's own format. Returns `None` if no such change suffices.
    fn render_adapted(
        &self,
        messages: Vec<ChatMessage>,
        tools: &[Value],
    ) -> Result<Option<String>> {
        let completed: Vec<Value> = tools.iter().map(completed_tool).collect();
        let mut definitions = vec![parse_tools(tools)?, parse_tools(&completed)?];
        definitions.dedup();
        let calls_only = without_text_beside_calls(&messages);
        let (moved, both) = (system_in_last_user(&messages), system_in_last_user(&calls_only));
        let mut variants = vec![messages, moved, calls_only, both];
        // These families print a leading system message, which must stay in its place.
        if self.template.traits.format.is_some() || self.template.traits.is_extended {
            variants = variants.into_iter().step_by(2).collect();
        }
        variants.dedup();
        Ok(variants.iter().find_map(|messages| {
            definitions.iter().find_map(|tools| self.render_completely(messages, tools).ok())
        }))
    }

    /// Renders an agent's conversation for a template that accepts only some sequences of roles, or
    /// only some schemas.
    fn render_strictly(
        &self,
        messages: &[ChatMessage],
        tools: &[Value],
        format: Option<CallFormat>,
    ) -> Result<Option<String>> {
        let joins_results = format.is_some_and(|format| format.syntax == CallSyntax::Marked);
        let messages = adaptation::with_strict_roles(messages, joins_results);
        if let Some(text) = self.render_adapted(messages.clone(), tools)? {
            return Ok(Some(text));
        }
        let tools: Vec<Value> = tools.iter().map(adaptation::with_textual_defaults).collect();
        self.render_adapted(messages, &tools)
    }

    fn render_completely(&self, messages: &[ChatMessage], tools: &[Json]) -> Result<String> {
        let text = self.template.render(messages, tools, true)?;
        answers::check_complete(messages, tools, &self.template, true).map(|()| text)
    }
}

/// Puts the results that follow a turn into the order of its calls. Most templates print no ids, so a model
/// matches them by position.
fn sort_results(turns: &mut [ConversationTurn]) {
    for run in turns.chunk_by_mut(|_, next| next.role == TOOL) {
        if let [turn, results @ ..] = run {
            let position = |id: &String| turn.calls.iter().position(|(call_id, _)| call_id == id);
            results.sort_by_key(|result| {
                result.call_id.as_ref().and_then(position).unwrap_or(usize::MAX)
            });
        }
    }
}

/// Converts the turns into the messages that `transformers` documents for chat templates.
fn native_messages(turns: &[ConversationTurn]) -> Vec<ChatMessage> {
    // The calls are renumbered, so that an answer does not depend on their random ids.
    let (mut known, mut count) = (BTreeMap::new(), 0);
    let mut messages = Vec::new();
    for turn in turns {
        let mut message = ChatMessage::new(turn.role, &attributed_content(turn));
        for (id, call) in &turn.calls {
            message.tool_calls.push(call_json(call, &call_number(count)));
            known.insert(id, (count, &call.name));
            count += 1;
        }
        let answered = turn.call_id.as_ref().and_then(|id| known.get(id));
        let name = turn.name.as_ref().or(answered.map(|(_, name)| *name));
        message.further_fields.extend(name.map(|name| ("name", name.clone())));
        message.further_fields.extend(answered.map(|(n, _)| ("tool_call_id", call_number(*n))));
        if !turn.reasoning.is_empty() {
            message.further_fields.push((REASONING_FIELD, turn.reasoning.clone()));
        }
        messages.push(message);
    }
    messages
}

fn parse_tools(tools: &[Value]) -> Result<Vec<Json>> {
    tools.iter().map(|tool| Json::parse(&tool.to_string())).collect()
}

/// Adds the optional fields of a tool's definition, without which Hermes's template fails.
fn completed_tool(tool: &Value) -> Value {
    let mut tool = tool.clone();
    if let Some(function) = tool.get_mut("function").filter(|function| function.is_object()) {
        let no_parameters = json!({ "type": "object", "properties": {} });
        for (name, default) in [("description", json!("")), ("parameters", no_parameters)] {
            if function[name].is_null() {
                function[name] = default;
            }
        }
    }
    tool
}

/// Moves the system messages to the start of the last user message. Mistral's older templates print
/// them there, but omit them once a tool's result follows that message.
fn system_in_last_user(messages: &[ChatMessage]) -> Vec<ChatMessage> {
    let (system, mut others): (Vec<_>, Vec<_>) =
        messages.iter().cloned().partition(|message| message.role == SYSTEM);
    let Some(user) = others.iter_mut().rfind(|message| message.role == USER) else {
        return messages.to_vec();
    };
    let texts: Vec<&str> = system.iter().chain([&*user]).map(|of| of.content.as_str()).collect();
    user.content = texts.join("\n\n");
    others
}

/// Removes the text of the messages that have calls, as Mistral's and Llama 3's templates do.
fn without_text_beside_calls(messages: &[ChatMessage]) -> Vec<ChatMessage> {
    let mut messages = messages.to_vec();
    let with_calls = messages.iter_mut().filter(|message| !message.tool_calls.is_empty());
    with_calls.for_each(|message| message.content.clear());
    messages
}

/// Converts the turns into messages that hold only text, with the tools described in the system
/// message.
fn plain_messages(turns: &[ConversationTurn], tools: &[Json]) -> Vec<ChatMessage> {
    let format = CallFormat::FALLBACK;
    let mut messages = Vec::new();
    for turn in turns {
        let mut content = attributed_content(turn);
        for (_, call) in &turn.calls {
            let gap = if content.is_empty() { "" } else { "\n" };
            let arguments = arguments_json(call).to_text(&Style::default());
            let head = format.head(&call.name);
            content.extend([gap, format.start, &head, " ", &arguments, "}", format.close]);
        }
        messages.push(match turn.role {
            TOOL => {
                ChatMessage::new(USER, &format!("<tool_response>\n{content}\n</tool_response>"))
            }
            role => ChatMessage::new(role, &content),
        });
    }
    if !tools.is_empty() {
        let schemas: Vec<String> = tools
            .iter()
            .map(|tool| tool.get("function").unwrap_or(tool).to_text(&Style::default()))
            .collect();
        let text = format!("{TOOLS_INTRODUCTION}\n{}\n\n{TOOLS_INSTRUCTION}", schemas.join("\n"));
        let position = messages.iter().take_while(|message| message.role == SYSTEM).count();
        messages.insert(position, ChatMessage::new(SYSTEM, &text));
    }
    merge_repeated_roles(messages)
}

/// Joins consecutive messages with the same role, because many templates demand alternating roles.
pub(crate) fn merge_repeated_roles(mut messages: Vec<ChatMessage>) -> Vec<ChatMessage> {
    messages.dedup_by(|next, previous| {
        let is_repeated = next.role == previous.role;
        if is_repeated {
            previous.content.extend(["\n\n", &next.content]);
        }
        is_repeated
    });
    messages
}

/// Puts a user's name before the text, because hardly any template prints names. An assistant's
/// name is left to the template, because the model would imitate the prefix in its answer.
fn attributed_content(turn: &ConversationTurn) -> String {
    match &turn.name {
        Some(name) if turn.role == USER => format!("{name}: {}", turn.content),
        _ => turn.content.clone(),
    }
}

/// Returns the id of a call. Mistral's templates demand exactly nine letters or digits.
fn call_number(number: usize) -> String {
    format!("call{number:05}")
}

fn call_json(call: &ToolCall, id: &str) -> Json {
    let name = Json::String(call.name.clone());
    Json::object([
        ("type", Json::String("function".to_owned())),
        ("function", Json::object([("name", name), ("arguments", arguments_json(call))])),
        ("id", Json::String(id.to_owned())),
    ])
}

/// Parses a call's arguments. Invalid JSON stays a string, because clients send failed calls back
/// for the model to correct.
fn arguments_json(call: &ToolCall) -> Json {
    Json::parse(&call.arguments).unwrap_or_else(|_| Json::String(call.arguments.clone()))
}
