//! A model's chat template: a Jinja program that renders messages in the format that the model was
//! trained on. Templates are untrusted, so their length, time and memory are limited.

use crate::{
    error::{Result, TextError},
    jinja,
    json::Json,
    records::ChatMessage,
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
            Ok(Self { environment, tool_template })
        })
    }

    /// Returns a copy that has further variables, such as `enable_thinking`.
    pub(crate) fn with_variables(&self, variables: &[(String, Json)]) -> Self {
        let mut template = self.clone();
        for (name, value) in variables {
            template.environment.add_global(name.clone(), jinja::value_of(value));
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
            ("messages", messages.iter().map(message_value).collect()),
            ("tools", tools),
            ("add_generation_prompt", Value::from(add_generation_prompt)),
        ]);
        on_large_stack(move || {
            let template = self.environment.get_template(name);
            template.and_then(|template| template.render(context)).map_err(failed)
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
    thread::scope(|scope| {
        let spawned = thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, || {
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
fn message_value(message: &ChatMessage) -> Value {
    let mut fields = vec![
        ("role", Value::from(message.role)),
        ("content", Value::from(message.content.as_str())),
    ];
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
