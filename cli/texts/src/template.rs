//! A model's chat template: a Jinja program that renders messages in the format that the model was
//! trained on. Templates are untrusted, so their length, time and memory are limited.

use crate::{
    error::{Result, TextError},
    jinja,
    json::Json,
    output_format::OutputFormat,
    records::{ChatMessage, USER},
    version::FrontendVersion,
};
use chrono::NaiveDateTime;
use minijinja::{Environment, Error, ErrorKind, Value, syntax::SyntaxConfig};
use std::{cell::Cell, panic, thread};

/// The chat template for models that have none. Each message follows a space, like the words in the
/// texts that tokenizers are trained on.
pub const PLAIN_TEMPLATE: &str = "{{ bos_token }}{% for message in messages %}{{ message['role'] \
                                  | capitalize }}: {{ message['content'] }}{% if message['role'] \
                                  == 'assistant' %}{{ eos_token }}{% endif %}{{ '\\n' }}{% endfor \
                                  %}{% if add_generation_prompt %}Assistant:{% endif %}";
/// The instruction budget of one rendering. Every 64 bytes of text produced count as one
/// instruction.
const FUEL: u64 = 500_000;
/// The maximum length of a template. Long published templates have about a quarter of it.
pub(crate) const SOURCE_BYTES_MAX: usize = 64 << 10;
/// The stack on which templates are compiled and rendered. The compiler recurses once for each
/// operator of an expression, and a value is dropped recursively, so the length and the fuel of a
/// template bound the depth. Only the pages that a template touches take memory.
const STACK_BYTES: usize = 256 << 20;
/// The factor by which the fuel and the stack grow if a template with an [`OutputFormat`] has run out
/// of fuel. Those templates take quadratic time, and an agent's conversation has hundreds of messages.
const RETRY_FACTOR: usize = 8;
const NAME: &str = "chat_template";
const TOOL_NAME: &str = "tool_use";

thread_local! {
    static HAS_LARGE_STACK: Cell<bool> = const { Cell::new(false) };
}

#[derive(Debug, Clone)]
pub struct ChatTemplate {
    environment: Environment<'static>,
    /// The result of compiling the model's template for tools, if it has one. An error concerns only
    /// the conversations that have tools.
    tool_template: Option<Result<()>>,
    /// Whether the template prints a message's content only if that is a list of parts.
    needs_parts: bool,
    pub(crate) traits: TemplateTraits,
}

/// The properties of a model that decide how messages are prepared for its template.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TemplateTraits {
    pub(crate) format: Option<OutputFormat>,
    /// Whether the model's decoder is extended.
    pub(crate) is_extended: bool,
}

impl ChatTemplate {
    /// Compiles a template with the Jinja settings of `transformers`. `special_tokens` become its
    /// variables, such as `eos_token`, and `now` is the local time that `strftime_now` reports in
    /// every rendering. `tool_source` replaces `source` for conversations with tools.
    pub(crate) fn new(
        source: &str,
        tool_source: Option<&str>,
        special_tokens: &[(&str, &str)],
        now: NaiveDateTime,
        version: FrontendVersion,
        traits: TemplateTraits,
    ) -> Result<Self> {
        let mut environment = Environment::new();
        environment.set_syntax(
            SyntaxConfig::builder()
                .trim_blocks(true)
                .lstrip_blocks(true)
                .build()
                .map_err(failed)?,
        );
        environment.set_fuel(Some(FUEL));
        environment
            .set_unknown_method_callback(minijinja_contrib::pycompat::unknown_method_callback);
        environment.add_function("raise_exception", |reason: String| {
            Err::<Value, _>(Error::new(ErrorKind::InvalidOperation, reason))
        });
        environment.add_function("strftime_now", move |format: &str| jinja::strftime(now, format));
        environment.add_filter("tojson", jinja::tojson);
        if version >= FrontendVersion::V3 {
            // Python cannot iterate over `None`, and Qwen3-Coder's template tests its tools so.
            environment.add_test("iterable", is_iterable);
        }
        environment.add_global("documents", ());
        for (name, token) in special_tokens {
            environment.add_global((*name).to_owned(), *token);
        }
        on_large_stack(move || {
            compile(&mut environment, NAME, source)?;
            let tool_template =
                tool_source.map(|source| compile(&mut environment, TOOL_NAME, source));
            let mut template = Self { environment, tool_template, needs_parts: false, traits };
            if version >= FrontendVersion::V3 && !template.prints_content() {
                template.needs_parts = true;
                template.needs_parts = template.prints_content();
            }
            Ok(template)
        })
    }

    fn prints_content(&self) -> bool {
        const PROBE: &str = "730194628507";
        self.render(&[ChatMessage::new(USER, PROBE)], &[], true).is_ok_and(|of| of.contains(PROBE))
    }

    /// Returns a copy that has further variables, such as `enable_thinking`.
    pub(crate) fn with_variables(&self, variables: &[(String, Json)]) -> Self {
        let mut template = self.clone();
        for (name, value) in variables {
            let is_level =
                name == "reasoning_effort" && self.traits.format == Some(OutputFormat::Harmony);
            // gpt-oss was trained with three levels.
            let value = match value.as_str().filter(|_| is_level) {
                Some("none" | "minimal") => Value::from("low"),
                Some("xhigh" | "max") => Value::from("high"),
                _ => jinja::value_of(value),
            };
            template.environment.add_global(name.clone(), value);
        }
        template
    }

    pub(crate) const fn has_tool_template(&self) -> bool {
        self.tool_template.is_some()
    }

    /// Renders a chat. With `add_generation_prompt`, the text ends with the prefix of an answer.
    ///
    /// # Errors
    /// Fails if the template rejects the messages or exceeds its instruction budget.
    pub(crate) fn render(
        &self,
        messages: &[ChatMessage],
        tools: &[Json],
        add_generation_prompt: bool,
    ) -> Result<String> {
        let name = match self.tool_template.as_ref().filter(|_| !tools.is_empty()) {
            Some(compiled) => compiled.clone().map(|()| TOOL_NAME)?,
            None => NAME,
        };
        let tools = if tools.is_empty() {
            Value::from(())
        } else {
            tools.iter().map(jinja::value_of).collect()
        };
        let context = Value::from_pairs([
            ("messages", messages.iter().map(|of| message_value(of, self.needs_parts)).collect()),
            ("tools", tools),
            ("add_generation_prompt", Value::from(add_generation_prompt)),
        ]);
        let render = |environment: &Environment<'static>| {
            environment.get_template(name).and_then(|template| template.render(context.clone()))
        };
        on_large_stack(|| match render(&self.environment) {
            Err(error) if error.kind() == ErrorKind::OutOfFuel && self.traits.format.is_some() => {
                let mut environment = self.environment.clone();
                environment.set_fuel(Some(FUEL * RETRY_FACTOR as u64));
                on_stack(STACK_BYTES * RETRY_FACTOR, || render(&environment).map_err(failed))
            }
            rendered => rendered.map_err(failed),
        })
    }
}

/// Runs `work` on a stack that suffices for any template. Nested calls share one thread, so code
/// that renders many times should call this once around all of them.
///
/// # Errors
/// Fails if `work` fails, or if no thread can be started.
pub fn on_large_stack<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    if HAS_LARGE_STACK.get() {
        return work();
    }
    on_stack(STACK_BYTES, work)
}

fn on_stack<T: Send>(bytes: usize, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    thread::scope(|scope| {
        let spawned = thread::Builder::new().stack_size(bytes).spawn_scoped(scope, || {
            HAS_LARGE_STACK.set(true);
            work()
        });
        let thread = spawned.map_err(|error| {
            TextError::new(format!("cannot start a thread for the chat template: {error}"))
        })?;
        thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))
    })
}

fn compile(environment: &mut Environment<'static>, name: &'static str, source: &str) -> Result<()> {
    if source.len() > SOURCE_BYTES_MAX {
        return Err(TextError::new(format!(
            "the model's chat template has {} bytes, and may have at most {SOURCE_BYTES_MAX}: \
             replace it with a shorter one",
            source.len()
        )));
    }
    // `transformers` has a custom `generation` tag that marks answers and simply prints its content.
    let mut source = source.to_owned();
    for open in ["{% ", "{%- "] {
        for (tag, plain) in [("generation ", "if true "), ("endgeneration ", "endif ")] {
            source = source.replace(&format!("{open}{tag}"), &format!("{open}{plain}"));
        }
    }
    environment.add_template_owned(name, source).map_err(failed)
}

fn is_iterable(value: &Value) -> bool {
    !value.is_none() && value.try_iter().is_ok()
}

/// Converts a message into a Jinja value. Absent fields have no key, because templates test for
/// them with `in`.
fn message_value(message: &ChatMessage, as_parts: bool) -> Value {
    let mut content = Value::from(message.content.as_str());
    if as_parts {
        let part = Value::from_pairs([("type", Value::from("text")), ("text", content)]);
        content = std::iter::once(part).collect();
    }
    let mut fields = vec![("role", Value::from(message.role)), ("content", content)];
    if !message.tool_calls.is_empty() {
        fields.push(("tool_calls", message.tool_calls.iter().map(jinja::value_of).collect()));
    }
    fields.extend(
        message.further_fields.iter().map(|(name, value)| (*name, Value::from(value.as_str()))),
    );
    Value::from_pairs(fields)
}

fn failed(error: Error) -> TextError {
    TextError::new(format!("the model's chat template fails: {error}"))
}
